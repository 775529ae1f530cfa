//! [`Settings`]: what a gateway was started with, and the [`Config`] that CONFIG SET changes.

use std::net::SocketAddr;
use std::time::Duration;

use dstore_kv::{NumberForm, Shared, Tuning};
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
    ("unixsocketperm", "0"),
];
/// Settings that tune what does not exist here. Any value's promise to clients is kept, so they are accepted: name, default, form.
const IDLE: [(&str, i64, NumberForm); 3] = [
    (BUSY_NAMES[0], 5000, COUNT),
    ("list-compress-depth", 0, COUNT),
    ("repl-backlog-size", 1 << 20, NumberForm::Size(0)),
];
/// The name of the first, and its former name.
const BUSY_NAMES: [&str; 2] = ["busy-reply-threshold", "lua-time-limit"];
const COUNT: NumberForm = NumberForm::Integer(0, i64::MAX);
const REQUEST_LIMIT: &str = "client-query-buffer-limit";

/// Declares [`Config`], one row for each field: `field: Type = default`.
///
/// An integer's row goes on with Redis's name and the bounds, which is all that CONFIG GET, CONFIG SET and `config_set` need.
macro_rules! config {
    ($($(#[$doc:meta])* $vis:vis $field:ident: $type:ty = $default:expr $(, $name:literal, $form:expr)?;)*) => {
        /// The settings that can be changed for one node.
        #[derive(Clone, Debug, PartialEq)]
        pub(crate) struct Config {
            $($(#[$doc])* $vis $field: $type,)*
            /// Values in the order of [`IDLE`].
            idle: [i64; IDLE.len()],
        }

        impl Default for Config {
            fn default() -> Config {
                Config { $($field: $default,)* idle: IDLE.map(|(_, usual, _)| usual) }
            }
        }

        impl Config {
            fn numbers(&mut self) -> Vec<(&'static str, &mut i64, NumberForm)> {
                let mut numbers = vec![$($(($name, &mut self.$field, $form),)?)*];
                numbers.extend(IDLE.iter().zip(&mut self.idle).map(|((name, _, form), value)| (*name, value, *form)));
                numbers
            }
        }
    };
}

config! {
    /// Set while some node was too old for the cluster to store them.
    tuning: Tuning = Tuning::default();
    /// A client with a longer request is closed. The limit from the node's start applies in any case.
    pub(crate) request_bytes_max: Option<usize> = None;
    /// Commands that take longer, in microseconds, go to the slow log; none if negative.
    pub(crate) slow_log_slower_us: i64 = 10_000, "slowlog-log-slower-than", NumberForm::Integer(-1, i64::MAX);
    pub(crate) slow_log_len_max: i64 = 128, "slowlog-max-len", COUNT;
    /// Maximum entries of ACL LOG.
    pub(crate) acl_log_len_max: i64 = 128, "acllog-max-len", COUNT;
    /// Commands that take at least this many milliseconds are recorded by LATENCY; none if 0.
    pub(crate) latency_threshold_ms: i64 = 0, "latency-monitor-threshold", COUNT;
    /// Idle clients are closed after this many seconds; never if 0.
    pub(crate) idle_timeout_s: i64 = 0, "timeout", NumberForm::Integer(0, i32::MAX.into());
    pub(crate) latency_tracking: bool = true;
    pub(crate) percentiles: Vec<f64> = vec![50.0, 99.0, 99.9];
    /// `save`, which has no effect either: an answered write is on disk.
    save: String = String::new();
    /// Maximum number of keys that clients may cache; 0 for no limit.
    pub(crate) tracked_keys_max: i64 = 1_000_000, "tracking-table-max-keys", COUNT;
}

impl Config {
    /// The duration from which on a request is slow; none if no request is.
    pub(crate) fn slow_after(&self) -> Option<Duration> {
        u64::try_from(self.slow_log_slower_us).ok().map(Duration::from_micros)
    }

    /// All settings, as shown by CONFIG GET.
    fn list(&self) -> Vec<(&'static str, String)> {
        let mut copy = self.clone();
        let mut list: Vec<_> = copy.numbers().into_iter().map(|(name, value, ..)| (name, value.to_string())).collect();
        list.push((BUSY_NAMES[1], self.idle[0].to_string()));
        let percentiles: Vec<String> = self.percentiles.iter().map(f64::to_string).collect();
        list.push(("save", self.save.clone()));
        list.push(("latency-tracking", if self.latency_tracking { "yes" } else { "no" }.to_owned()));
        list.push(("latency-tracking-info-percentiles", percentiles.join(" ")));
        list
    }

    /// Changes a setting. `None` if there is no such setting; an error if the value is invalid.
    pub(crate) fn set(&mut self, name: &str, value: &[u8]) -> Option<Result<(), String>> {
        let name = if name == BUSY_NAMES[1] { BUSY_NAMES[0] } else { name };
        if let Some((_, place, form)) = self.numbers().into_iter().find(|(known, ..)| *known == name) {
            return Some(form.parse(value).map(|number| *place = number));
        }
        let yes_or_no = || either(value, "yes", "no").map_err(|_| "argument must be 'yes' or 'no'".to_owned());
        match name {
            "latency-tracking" => Some(yes_or_no().map(|is_on| self.latency_tracking = is_on)),
            "save" => Some(save_points(value).map(|points| self.save = points)),
            "latency-tracking-info-percentiles" => Some(percentiles(value).map(|new| self.percentiles = new)),
            REQUEST_LIMIT => {
                let bytes = NumberForm::Size(0).parse(value);
                Some(bytes.map(|bytes| self.request_bytes_max = Some(bytes.max(1 << 20) as usize)))
            }
            _ => self.tuning.set(name, value),
        }
    }
}

/// Checks a value that a node is to start with, for a setting that CONFIG SET changes on one node.
///
/// # Errors
///
/// It is another kind of setting, or the value is invalid.
pub fn check_setting(name: &str, value: &str) -> Result<(), String> {
    if name == "requirepass" || Shared::default().set(name, value.as_bytes()).is_some() {
        return Err("the cluster stores this setting, so it lasts by itself: send CONFIG SET once".to_owned());
    }
    Config::default()
        .set(name, value.as_bytes())
        .unwrap_or_else(|| Err("CONFIG SET cannot change a setting of this name".to_owned()))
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
        let mut config = Config::default();
        for (name, value) in &info.config_set {
            assert_eq!(config.set(name, value.as_bytes()), Some(Ok(())), "{name} has passed `check_setting`");
        }
        Settings { identity, info, limits, config }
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
        config.tuning.apply(&mut self.limits.commands);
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

    /// Whether protected mode lets a client in: it is on this machine, or has had to show a certificate.
    pub(crate) fn trusts(&self, remote: &str, local: &str) -> bool {
        let has_tls = self.is_tls_port(local) || matches!(self.info.listeners[..], [("tls", _)]);
        remote.parse::<SocketAddr>().is_ok_and(|remote| remote.ip().to_canonical().is_loopback())
            || (has_tls && self.at_start("tls-auth-clients") == Some("yes"))
    }

    fn at_start(&self, name: &str) -> Option<&str> {
        self.info.settings.iter().find(|(known, _)| *known == name).map(|(_, value)| value.as_str())
    }

    /// The limit that is in force.
    fn request_bytes_max(&self) -> usize {
        let at_start = self.at_start(REQUEST_LIMIT).and_then(|bytes| bytes.parse().ok());
        let at_start: usize = at_start.unwrap_or(dstore_resp::Limits::default().request_bytes_max);
        self.config.request_bytes_max.map_or(at_start, |set| set.min(at_start))
    }

    /// The full output of CONFIG GET, ordered by name.
    pub(crate) fn list(&self, shared: &Shared, has_password: bool) -> Vec<(&'static str, String)> {
        let mut list = self.config.list();
        list.extend(shared.list());
        list.push((Shared::DATABASES, shared.databases.get().to_string()));
        list.push(("maxmemory-db", shared.database_quotas.to_string()));
        list.push(("order-by-key", shared.order_by_key.clone()));
        list.extend(shared.list_module_settings());
        list.extend(shared.tuning.list(&self.limits.commands));
        list.push((REQUEST_LIMIT, self.request_bytes_max().to_string()));
        let is_protected = shared.protected_mode.unwrap_or(self.info.protected_mode);
        list.push(("protected-mode", if is_protected { "yes" } else { "no" }.to_owned()));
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
