//! [`Settings`]: what a gateway was started with, and the [`Config`] that CONFIG SET changes.

use std::net::SocketAddr;

use dstore_kv::{Limits, Shared, parse_bytes};
use dstore_resp::parse_i64;
use dstore_rpc::Identity;
use dstore_wire::NodeLimits;

use crate::env::ServerInfo;
use crate::output::{Outbox, Output};
use crate::reply::either;

/// Redis settings with a fixed value here, for clients that ask for them.
const CONSTANT: &[(&str, &str)] = &[
    ("aclfile", ""),
    ("activedefrag", "no"),
    ("cluster-enabled", "no"),
    ("daemonize", "no"),
    ("hz", "10"),
    ("io-threads", "1"),
    ("maxmemory-clients", "0"),
    ("replicaof", ""),
    ("slaveof", ""),
    ("stop-writes-on-bgsave-error", "yes"),
    ("tls-port", "0"),
    ("unixsocket", ""),
];
/// Settings for OBJECT ENCODING and the node size of XTRIM: name, former name, default.
const ENCODINGS: [(&str, &str, i64); 11] = [
    ("hash-max-listpack-entries", "hash-max-ziplist-entries", 512),
    ("hash-max-listpack-value", "hash-max-ziplist-value", 64),
    ("list-max-listpack-size", "list-max-ziplist-size", -2),
    ("set-max-intset-entries", "", 512),
    ("set-max-listpack-entries", "", 128),
    ("set-max-listpack-value", "", 64),
    ("zset-max-listpack-entries", "zset-max-ziplist-entries", 128),
    ("zset-max-listpack-value", "zset-max-ziplist-value", 64),
    ("hll-sparse-max-bytes", "", 3000),
    ("stream-node-max-entries", "", 100),
    ("stream-node-max-bytes", "", 4096),
];
/// Settings that are accepted and have no effect, because what they tune does not exist here: name, former name, default.
const IDLE: [(&str, &str, i64); 5] = [
    ("busy-reply-threshold", "lua-time-limit", 5000),
    ("client-query-buffer-limit", "", 1 << 30),
    ("list-compress-depth", "", 0),
    ("maxmemory-samples", "", 5),
    ("repl-backlog-size", "", 1 << 20),
];
/// Settings that may be given with a unit, such as `10mb`.
const SIZES: [&str; 4] =
    ["client-query-buffer-limit", "hll-sparse-max-bytes", "repl-backlog-size", "stream-node-max-bytes"];

/// The settings that can be changed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Config {
    /// Values in the order of [`ENCODINGS`].
    encodings: [i64; ENCODINGS.len()],
    /// Commands that take longer, in microseconds, go to the slow log; none if negative.
    pub(crate) slow_log_slower_us: i64,
    pub(crate) slow_log_len_max: i64,
    /// Maximum entries of ACL LOG.
    pub(crate) acl_log_len_max: i64,
    /// Commands that take at least this many milliseconds are recorded by LATENCY; none if 0.
    pub(crate) latency_threshold_ms: i64,
    /// Idle clients are closed after this many seconds; never if 0.
    pub(crate) idle_timeout_s: i64,
    pub(crate) latency_tracking: bool,
    pub(crate) percentiles: Vec<f64>,
    /// Values in the order of [`IDLE`].
    idle: [i64; IDLE.len()],
    /// `save`, which has no effect either: an answered write is on disk.
    save: String,
    /// Maximum number of keys that clients may cache; 0 for no limit.
    pub(crate) tracked_keys_max: i64,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            encodings: ENCODINGS.map(|(.., usual)| usual),
            slow_log_slower_us: 10_000,
            slow_log_len_max: 128,
            acl_log_len_max: 128,
            latency_threshold_ms: 0,
            idle_timeout_s: 0,
            latency_tracking: true,
            percentiles: vec![50.0, 99.0, 99.9],
            idle: IDLE.map(|(.., usual)| usual),
            save: String::new(),
            tracked_keys_max: 1_000_000,
        }
    }
}

impl Config {
    /// Copies the settings that affect evaluation into `limits`.
    fn apply(&self, limits: &mut Limits) {
        let value = |name| self.encodings[ENCODINGS.iter().position(|row| row.0 == name).expect("it is in the table")];
        let (count, size) = (|name| value(name).unsigned_abs(), |name| value(name).unsigned_abs() as usize);
        limits.hash_max_listpack_entries = count("hash-max-listpack-entries");
        limits.hash_max_listpack_value = size("hash-max-listpack-value");
        limits.list_max_listpack_size = value("list-max-listpack-size");
        limits.set_max_intset_entries = count("set-max-intset-entries");
        limits.set_max_listpack_entries = count("set-max-listpack-entries");
        limits.set_max_listpack_value = size("set-max-listpack-value");
        limits.zset_max_listpack_entries = count("zset-max-listpack-entries");
        limits.zset_max_listpack_value = size("zset-max-listpack-value");
        limits.hll_sparse_max_bytes = size("hll-sparse-max-bytes");
        limits.stream_node_max_entries = count("stream-node-max-entries");
        limits.stream_node_max_bytes = size("stream-node-max-bytes");
    }

    fn numbers(&mut self) -> Vec<(&'static str, &mut i64, i64, i64)> {
        let least = |name: &str| if name == "list-max-listpack-size" { i32::MIN.into() } else { 0 };
        let encodings = ENCODINGS.iter().zip(&mut self.encodings);
        let mut numbers: Vec<_> =
            encodings.map(|((name, ..), value)| (*name, value, least(name), i64::from(i32::MAX))).collect();
        numbers.extend([
            ("acllog-max-len", &mut self.acl_log_len_max, 0, i64::MAX),
            ("latency-monitor-threshold", &mut self.latency_threshold_ms, 0, i64::MAX),
            ("slowlog-log-slower-than", &mut self.slow_log_slower_us, -1, i64::MAX),
            ("slowlog-max-len", &mut self.slow_log_len_max, 0, i64::MAX),
            ("tracking-table-max-keys", &mut self.tracked_keys_max, 0, i64::MAX),
            ("timeout", &mut self.idle_timeout_s, 0, i32::MAX.into()),
        ]);
        numbers.extend(IDLE.iter().zip(&mut self.idle).map(|((name, ..), value)| (*name, value, 0, i64::MAX)));
        numbers
    }

    /// All settings, as shown by CONFIG GET.
    fn list(&self) -> Vec<(&'static str, String)> {
        let mut copy = self.clone();
        let mut list: Vec<_> = copy.numbers().into_iter().map(|(name, value, ..)| (name, value.to_string())).collect();
        let tables = ENCODINGS.iter().zip(&self.encodings).chain(IDLE.iter().zip(&self.idle));
        let former = tables.filter(|((_, former, _), _)| !former.is_empty());
        list.extend(former.map(|((_, former, _), value)| (*former, value.to_string())));
        let percentiles: Vec<String> = self.percentiles.iter().map(f64::to_string).collect();
        list.push(("save", self.save.clone()));
        list.push(("latency-tracking", if self.latency_tracking { "yes" } else { "no" }.to_owned()));
        list.push(("latency-tracking-info-percentiles", percentiles.join(" ")));
        list
    }

    /// Changes a setting. `None` if there is no such setting; an error if the value is invalid.
    pub(crate) fn set(&mut self, name: &str, value: &[u8]) -> Option<Result<(), String>> {
        let name = ENCODINGS.iter().chain(&IDLE).find(|(_, former, _)| *former == name).map_or(name, |(name, ..)| name);
        if let Some((_, place, least, most)) = self.numbers().into_iter().find(|(known, ..)| *known == name) {
            let size = || parse_bytes(value).filter(|_| SIZES.contains(&name))?.try_into().ok();
            let number = match parse_i64(value).or_else(size) {
                Some(number) if (least..=most).contains(&number) => Ok(number),
                Some(_) => Err(format!("argument must be between {least} and {most} inclusive")),
                None => Err("argument couldn't be parsed into an integer".to_owned()),
            };
            return Some(number.map(|number| *place = number));
        }
        let yes_or_no = || either(value, "yes", "no").map_err(|_| "argument must be 'yes' or 'no'".to_owned());
        match name {
            "latency-tracking" => Some(yes_or_no().map(|is_on| self.latency_tracking = is_on)),
            "save" => Some(save_points(value).map(|points| self.save = points)),
            "latency-tracking-info-percentiles" => Some(percentiles(value).map(|new| self.percentiles = new)),
            _ => None,
        }
    }
}

/// Checks pairs of seconds and changes.
fn save_points(value: &[u8]) -> Result<String, String> {
    let words: Vec<&[u8]> = value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect();
    let is_sound =
        words.len().is_multiple_of(2) && words.iter().all(|word| parse_i64(word).is_some_and(|number| number >= 0));
    is_sound
        .then(|| String::from_utf8_lossy(&words.join(&b' ')).into_owned())
        .ok_or_else(|| "Invalid save parameters".to_owned())
}

/// INFO reckons each for every command.
const PERCENTILES_MAX: usize = 20;

fn percentiles(value: &[u8]) -> Result<Vec<f64>, String> {
    let text = String::from_utf8_lossy(value);
    let numbers: Option<Vec<f64>> = text.split_whitespace().map(|word| word.parse().ok()).collect();
    let numbers = numbers.ok_or("Invalid latency-tracking-info-percentiles parameters")?;
    if numbers.len() > PERCENTILES_MAX {
        return Err(format!("there may be {PERCENTILES_MAX} percentiles"));
    }
    let sound = numbers.iter().all(|number| (0.0..=100.0).contains(number));
    let why = "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]";
    sound.then_some(numbers).ok_or_else(|| why.to_owned())
}

/// See the [module](self). The node is told whenever the limits of commands change.
pub(crate) struct Settings {
    identity: Identity,
    info: ServerInfo,
    limits: NodeLimits,
    config: Config,
}

impl Settings {
    pub(crate) fn new(identity: Identity, info: ServerInfo, limits: NodeLimits) -> Settings {
        Settings { identity, info, limits, config: Config::default() }
    }

    pub(crate) fn identity(&self) -> Identity {
        self.identity
    }

    pub(crate) fn info(&self) -> &ServerInfo {
        &self.info
    }

    pub(crate) fn limits(&self) -> &NodeLimits {
        &self.limits
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) fn set_config(&mut self, config: Config, out: &mut Outbox) {
        config.apply(&mut self.limits.commands);
        self.config = config;
        out.push(Output::Limits(Box::new(self.limits.commands.clone())));
    }

    /// Sets the address that clients connect to, once it is known.
    pub(crate) fn set_client_address(&mut self, address: SocketAddr) {
        self.info.client_address = address.to_string();
        self.info.port = address.port();
        for (name, value) in &mut self.info.settings {
            if *name == "port" {
                *value = address.port().to_string();
            }
        }
    }

    /// Sets the address of the listener with TLS beside a plain one, once it is known.
    pub(crate) fn set_tls_listener(&mut self, address: Option<SocketAddr>) {
        self.info.tls_beside_plain = address;
    }

    /// Whether a client has come to a port with TLS beside a plain one. It is then told such ports of all nodes.
    pub(crate) fn is_tls_port(&self, local: &str) -> bool {
        let both = self.info.tls_beside_plain.zip(local.parse::<SocketAddr>().ok());
        both.is_some_and(|(tls, local)| tls == local || (tls.ip().is_unspecified() && tls.port() == local.port()))
    }

    /// The full output of CONFIG GET, ordered by name.
    pub(crate) fn list(&self, shared: &Shared, has_password: bool) -> Vec<(&'static str, String)> {
        let mut list = self.config.list();
        list.extend(shared.list());
        list.push(("requirepass", if has_password { "(redacted)" } else { "" }.to_owned()));
        for (name, value) in
            self.info.settings.iter().cloned().chain(CONSTANT.iter().map(|(name, value)| (*name, (*value).to_owned())))
        {
            if !list.iter().any(|(known, _)| *known == name) {
                list.push((name, value));
            }
        }
        list.sort_unstable_by_key(|(name, _)| *name);
        list
    }
}
