//! [`RedisConf`]: the configuration of a Redis or Valkey, and the TOML that corresponds to it.
//!
//! Every directive is accounted for: as a setting, in a note, or in the list of those that are left out. Passwords are never printed.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::ensure;
use dstore_kv::Tuning;
use toml::{Table, Value};

use super::redis_access::Access;
use super::redis_directives::{Directives, memory};
use super::redis_modules::ModuleSettings;
use super::settings::CONVERSIONS;
use super::size::ByteSize;

const NAMES_PER_LINE: usize = 4;

/// One of these begins a line of nearly every such file.
const TYPICAL: &str = "bind port dir save appendonly maxmemory maxmemory-policy requirepass daemonize include protected-mode \
    tls-port loglevel replicaof cluster-enabled aclfile sentinel unixsocket user rename-command";

/// Settings that keep their names and are set in the running cluster, in the order of the output. A new row of [`Tuning`] needs no entry:
/// it follows these.
const OF_CLUSTER: &str = "maxmemory maxmemory-policy notify-keyspace-events acl-pubsub-default maxmemory-samples lfu-decay-time lfu-log-factor \
    stream-node-max-entries stream-node-max-bytes stream-idmp-duration stream-idmp-maxsize hash-max-listpack-entries \
    hash-max-listpack-value set-max-intset-entries set-max-listpack-entries set-max-listpack-value \
    zset-max-listpack-entries zset-max-listpack-value list-max-listpack-size hll-sparse-max-bytes";

/// Settings that keep their names in `config_set`.
const OF_NODE: &str = "timeout slowlog-log-slower-than slowlog-max-len latency-monitor-threshold acllog-max-len";

/// Directives, and what takes their place.
const ADVICE: [(&str, &str); 7] = [
    ("save appendfsync", "every acknowledged write is on disk. For copies, use dstore backup or dstore export"),
    ("replicaof cluster-enabled", "nodes form a cluster with the settings peers and cluster_secret_file"),
    ("tls-ciphers tls-ciphersuites", "NOT in effect. A node takes AES-GCM and ChaCha20, with forward secrecy"),
    ("tls-key-file-pass", "the key must have no password; openssl pkey removes it"),
    ("tls-ca-cert-dir", "put these certificates into one file, and name it in tls_ca_cert_file"),
    ("logfile syslog-enabled", "the log goes to standard error"),
    ("daemonize", "a node runs in the foreground"),
];

/// The directives of `ADVICE` whose purpose a node meets without any setting.
const NEEDLESS: [&str; 2] = ["save", "appendfsync"];

/// Whether the text is meant for Redis.
pub(super) fn is_redis_conf(text: &str) -> bool {
    let is_typical = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [name, value, ..] => {
            !value.starts_with('=') && TYPICAL.split(' ').any(|known| name.eq_ignore_ascii_case(known))
        }
        _ => false,
    };
    text.lines().any(is_typical) && !text.lines().any(|line| line.parse::<Table>().is_ok_and(|table| !table.is_empty()))
}

/// A `redis.conf`, translated into a node's settings.
pub struct RedisConf {
    directives: Directives,
    settings: Vec<String>,
    notes: Vec<String>,
    /// The directives that the settings lack, wholly or in part. A note explains each.
    left_out: BTreeSet<String>,
}

impl RedisConf {
    /// Reads a file and those that it includes.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or Redis would refuse it.
    pub fn read(path: &Path) -> anyhow::Result<RedisConf> {
        let mut conf = RedisConf {
            directives: Directives::read(path)?,
            settings: Vec::new(),
            notes: Vec::new(),
            left_out: BTreeSet::new(),
        };
        ensure!(
            conf.directives.take_all("sentinel").is_empty(),
            "{} configures a Sentinel, and none is needed: every node answers its commands",
            path.display()
        );
        conf.translate_data()?;
        conf.translate_access()?;
        conf.translate_limits()?;
        conf.translate_modules();
        conf.explain_rest();
        Ok(conf)
    }

    /// The lines of TOML, without notes.
    pub(super) fn settings(&self) -> &[String] {
        &self.settings
    }

    /// The whole file.
    pub fn toml(&self) -> String {
        let notes = self.notes.iter().map(|note| format!("# {}\n", note.replace(char::is_control, " ")));
        format!("{}\n\n{}", self.settings.join("\n"), notes.collect::<String>())
    }

    /// The names of the directives that a node with this file does not follow, or follows only in part.
    pub fn left_out(&self) -> impl Iterator<Item = &str> {
        self.left_out.iter().map(String::as_str)
    }

    fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.settings.push(format!("{key} = {}", value.into()));
    }

    fn translate_data(&mut self) -> anyhow::Result<()> {
        // A node refuses a directory with other files.
        let dir = self.directives.dir().to_owned();
        self.set("data_dir", dir.join("dstore").display().to_string());
        let (dump, log) = (self.directives.take_text("dbfilename"), self.directives.take_text("appenddirname"));
        let file = match self.directives.take_choice("appendonly", &["yes", "no"])? {
            Some("yes") => log.as_deref().unwrap_or("appendonlydir"),
            _ => dump.as_deref().unwrap_or("dump.rdb"),
        };
        self.notes.push(format!(
            "Copy the data: dstore import redis://HOST:PORT, or dstore import {}",
            dir.join(file).display()
        ));
        Ok(())
    }

    fn translate_access(&mut self) -> anyhow::Result<()> {
        let Access { settings, notes, left_out } = Access::translate(&mut self.directives)?;
        settings.into_iter().for_each(|(key, value)| self.set(&key, value));
        self.notes.extend(notes);
        self.left_out.extend(left_out.into_iter().map(str::to_owned));
        Ok(())
    }

    fn translate_limits(&mut self) -> anyhow::Result<()> {
        for conversion in CONVERSIONS {
            if let Some(value) = (conversion.convert)(&mut self.directives, conversion.directive)? {
                self.set(conversion.key, value);
            }
        }
        let size = |text: &str| memory(text).or_else(|| Some(text.parse::<ByteSize>().ok()?.0));
        if let Some(bytes) = self.directives.take_as("proto-max-bulk-len", "a size such as 512mb", size)? {
            let size = ByteSize(bytes.clamp(1 << 20, 512 << 20));
            self.set("value_bytes_max", size.to_string());
            if size.0 > 256 << 20 {
                self.set("request_bytes_max", size.to_string());
            }
            if size.0 < bytes {
                self.left_out.insert("proto-max-bulk-len".to_owned());
                self.notes.push(format!("proto-max-bulk-len {}: a value has at most {size}", ByteSize(bytes)));
            }
        }
        if let Some(count @ 17..) = self.directives.take_number::<u32>("databases")? {
            self.left_out.insert("databases".to_owned());
            let title = "Run this once the cluster serves, before any import:";
            self.note_list(title, vec![format!("  redis-cli CONFIG SET databases {}", count.min(256))]);
            self.notes.extend((count > 256).then(|| format!("databases {count}: a cluster has at most 256")));
        }
        if self.directives.names().any(|name| name == "maxmemory") {
            self.notes.push(
                "maxmemory: it limits the data, which is on disk. A node's memory is memory_bytes_max".to_owned(),
            );
        }
        Ok(())
    }

    fn translate_modules(&mut self) {
        let ModuleSettings { values, notes, left_out } = ModuleSettings::translate(&mut self.directives);
        let commands = values.iter().map(|(name, value)| format!("  redis-cli CONFIG SET {name} '{value}'")).collect();
        // The commands of a live import or an append-only file depend on these, as a repeated sample does on its policy.
        self.note_list("Run these once the cluster serves, before any import:", commands);
        self.notes.extend(notes);
        self.left_out.extend(left_out);
    }

    fn explain_rest(&mut self) {
        let unmatched = self.directives.unmatched();
        self.left_out.extend((!unmatched.is_empty()).then(|| "include".to_owned()));
        self.notes
            .extend(unmatched.iter().map(|pattern| format!("include {pattern}: NO file matches on this machine")));
        let is_on = |value: String| !["no", "off", "no one"].iter().any(|off| value.eq_ignore_ascii_case(off));
        for (names, advice) in ADVICE {
            let found =
                Vec::from_iter(names.split(' ').filter(|name| self.directives.take_text(name).is_some_and(is_on)));
            self.notes.extend((!found.is_empty()).then(|| format!("{}: {advice}", found.join(", "))));
            self.left_out.extend(found.into_iter().filter(|name| !NEEDLESS.contains(name)).map(str::to_owned));
        }
        let present = Vec::from_iter(self.directives.names().map(str::to_owned));
        self.left_out.extend(present.iter().filter(|name| !OF_NODE.split(' ').any(|own| own == *name)).cloned());
        let tuned = present.iter().map(String::as_str).filter(|&name| Tuning::name_of(name) == Some(name));
        let command = |name| Some(format!("  redis-cli CONFIG SET {name} '{}'", self.directives.take_text(name)?));
        let commands = OF_CLUSTER.split(' ').chain(tuned).filter_map(command).collect();
        self.note_list("Run these once the cluster serves, after any import:", commands);
        let entry = |name| Some(format!("{name} {}", self.directives.take_text(name)?));
        let entries: Vec<String> = OF_NODE.split(' ').filter_map(entry).collect();
        if !entries.is_empty() {
            self.set("config_set", entries);
        }
        let names = Vec::from_iter(self.directives.names());
        let lines = names.chunks(NAMES_PER_LINE).map(|names| format!("  {}", names.join(" "))).collect();
        self.note_list("Left out:", lines);
    }

    fn note_list(&mut self, title: &str, lines: Vec<String>) {
        self.notes.extend((!lines.is_empty()).then(|| title.to_owned()));
        self.notes.extend(lines);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    fn convert(text: &str) -> anyhow::Result<RedisConf> {
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("redis.conf"), text)?;
        std::fs::write(dir.path().join("more-1.conf"), "port 7000\n")?;
        RedisConf::read(&dir.path().join("redis.conf"))
    }

    #[test]
    fn directives_become_settings() {
        for (text, expected) in [
            ("save ''", r#"listen = "127.0.0.1:6379""#),
            ("PORT 1\r\ninclude more-*.conf\r\nbind 127.0.0.1 -::1 # it", r#"listen = "127.0.0.1:7000""#),
            ("protected-mode no", r#"listen = "0.0.0.0:6379"; protected_mode = false"#),
            (
                "protected-mode no\naclfile a\nbind ::1 fd00::1",
                r#"listen = "[fd00::1]:6379"; requirepass_file = "/etc/dstore/password""#,
            ),
            ("port 0\ntls-port 1\ntls-key-file \"a b\"", r#"tls_listen = "127.0.0.1:1"; tls_key_file = "a b""#),
            (
                "port 0\nunixsocket /s\nloglevel warning\nmaxclients 9",
                r#"unixsocket = "/s"; log_level = "warn"; clients_max = 9"#,
            ),
            ("port 0\nunixsocket /s\nio-threads 4", r#"unixsocket = "/s"; io_threads = 3"#),
            (
                "port 0\nunixsocket /s\nproto-max-bulk-len 1gb",
                r#"unixsocket = "/s"; value_bytes_max = "512MiB"; request_bytes_max = "512MiB""#,
            ),
            ("port 1\nproto-max-bulk-len 2M", r#"listen = "127.0.0.1:1"; value_bytes_max = "2000000B""#),
            ("port 1\nslave-announce-ip a\nreplica-announce-port 2", r#"listen = "127.0.0.1:1"; announce = "a:2""#),
            (
                "dir /a\ndir b\nunixsocket s\nunixsocketperm 0770",
                r#"listen = "127.0.0.1:6379"; unixsocket = "/a/b/s"; unixsocketperm = "770""#,
            ),
            ("bind 127.0.0.1\nuser default on nopass sanitize-payload ~* &* +@all", r#"listen = "127.0.0.1:6379""#),
        ] {
            let conf = convert(text).unwrap();
            assert!(is_redis_conf(text) && !is_redis_conf(&conf.toml()), "{text}");
            assert_eq!(conf.settings[1..].join("; "), expected);
            toml::from_str::<Settings>(&conf.toml()).unwrap();
        }
    }

    #[test]
    fn nobody_reaches_the_node_who_could_not_reach_redis() {
        for (text, expected) in [
            ("bind ''|unixsocket /s|unixsocketperm 0", "unixsocket /s"),
            ("bind|unixsocket /s|unixsocketperm 770|unixsocketgroup g", "unixsocket /s|unixsocketperm 700"),
            ("bind * -::*", "listen 127.0.0.1:6379"),
            ("bind 10.0.0.1 ::1", "listen [::1]:6379"),
            ("bind 10.0.0.1|port 0|tls-port 1", "tls_listen 10.0.0.1:1|password"),
            ("bind 0.0.0.0|port 0|tls-port 1|tls-auth-clients YES", "tls_listen 127.0.0.1:1|tls_auth_clients yes"),
            ("port 0|tls-port 1|tls-auth-clients-user cn", "tls_listen 127.0.0.1:1|tls_auth_clients_user CN"),
            ("bind ::*|requirepass a", "listen [::1]:6379|password"),
            ("bind '-10.0.0.2 :: 10.0.0.1'|requirepass a", "listen 10.0.0.1:6379|password"),
            ("bind *|bind 127.0.0.2|requirepass a", "listen 127.0.0.2:6379|password"),
            ("port 0|tls-port 1|tls-protocols TLSv1.3", "tls_listen 127.0.0.1:1|tls13_only true"),
            ("port 0|tls-port 1|tls-protocols 'TLSv1.2 TLSv1.3'", "tls_listen 127.0.0.1:1"),
            ("requirepass a", "listen 0.0.0.0:6379|password"),
            ("requirepass a|requirepass ''", "listen 127.0.0.1:6379"),
            ("port 1|# a\rprotected-mode no", "listen 127.0.0.1:1"),
            ("protected-mode no|PROTECTED-MODE Yes", "listen 127.0.0.1:6379"),
            ("protected-mode no|rename-command flushall ''", "listen 0.0.0.0:6379|password"),
            ("protected-mode no|user default on nopass ~* &* +get", "listen 0.0.0.0:6379|password"),
            ("user a on >b", "listen 127.0.0.1:6379|password"),
            ("requirepass a|user default on >b NOPASS", "listen 127.0.0.1:6379|password"),
            ("requirepass a|aclfile /absent", "listen 127.0.0.1:6379|password"),
            ("user default on nopass #5e88", "listen 0.0.0.0:6379|password"),
        ] {
            let settings = convert(&text.replace('|', "\n")).unwrap().settings[1..].join("|");
            let short = settings.replace(" =", "").replace('"', "").replace("requirepass_file /etc/dstore/", "");
            assert_eq!(short, expected, "{text}");
        }
    }

    #[test]
    fn each_directive_that_the_file_lacks_is_left_out() {
        for (text, expected) in [
            ("port 1|bind 127.0.0.1|requirepass a|save 60 1|appendonly yes|timeout 9|daemonize no", ""),
            ("hz 10|maxmemory 1gb|databases 20|loadmodule a.so", "databases hz loadmodule maxmemory"),
            ("bind 127.0.0.1 ::1|user a on >b|rename-command keys ''", "bind rename-command user"),
            ("proto-max-bulk-len 1gb|unixsocket /s|unixsocketgroup g", "proto-max-bulk-len unixsocketgroup"),
        ] {
            assert_eq!(Vec::from_iter(convert(&text.replace('|', "\n")).unwrap().left_out()).join(" "), expected);
        }
    }

    #[test]
    fn the_settings_of_modules_come_along_or_are_named() {
        let text = "loadmodule /lib/redistimeseries.so duplicate_policy LAST OSS_GLOBAL_PASSWORD hunter RETENTION_POLICY 5 ENCODING x\n\
            loadmodule redisearch.so NOGC MAXSEARCHRESULTS 7 SAFEMODE OSS_GLOBAL_PASSWORD hunter DEFAULT_DIALECT 3 MINPREFIX\n\
            loadmodule redisbloom.so ERROR_RATE 0.001 CF_MAX_EXPANSIONS 4\nloadmodule /lib/other.so hunter\n\
            search-default-dialect 2\nsearch-min-stem-len 9\nts-chunk-size-bytes 128\ncf-bucket-size 4\nts-num-threads 2";
        let conf = convert(text).unwrap();
        let toml = conf.toml();
        for part in [
            "before any import:\n#   redis-cli CONFIG SET bf-error-rate '0.001'\n",
            "SET cf-max-expansions '4'",
            "SET cf-bucket-size '4'",
            "SET ts-duplicate-policy 'LAST'",
            "SET ts-retention-policy '5'",
            "SET ts-chunk-size-bytes '128'",
            "SET search-default-dialect '2'",
            "SET search-max-search-results '7'",
            "SET search-no-gc 'yes'",
            "loadmodule redistimeseries.so OSS_GLOBAL_PASSWORD ...: NOT in effect",
            "loadmodule redistimeseries.so ENCODING: NOT in effect. Invalid encoding",
            "loadmodule redisearch.so SAFEMODE ...: NOT in effect",
            "loadmodule redisearch.so DEFAULT_DIALECT: NOT in effect. The file also has search-default-dialect",
            "loadmodule redisearch.so MINPREFIX: NOT in effect",
            "loadmodule other.so: NOT in effect",
            "search-min-stem-len: NOT in effect. only the value '4'",
            "Left out:\n#   ts-num-threads\n",
        ] {
            assert!(toml.contains(part) && !toml.contains("hunter"), "{part} in {toml}");
        }
        assert!(["loadmodule", "search-default-dialect"].iter().all(|name| conf.left_out().any(|left| left == *name)));
        assert_eq!(convert("loadmodule rejson.so\nloadmodule redisbloom.so").unwrap().left_out().count(), 0);
    }

    #[test]
    fn the_rest_is_named_without_passwords() {
        let text = "requirepass hunter\nmasterauth hunter\nuser a >hunter\nrename-command CONFIG hunter\nmaxmemory 1gb\nhz 10\n\
            rename-command hunter b\nrename-command KEYS ''\nhash-max-ziplist-value 9\ninclude none/*\ntimeout 300";
        let toml = convert(text).unwrap().toml();
        for part in [
            "KV.LOADUSERS",
            "rename-command: NOT",
            "NAME -config -keys\n",
            "listpack-value '9'",
            "NO file",
            "config_set = [\"timeout 300\"]",
            "CONFIG SET maxmemory '1gb'",
            "#   hz masterauth\n",
        ] {
            assert!(toml.contains(part) && !toml.contains("hunter"), "{toml}");
        }
        for (text, cause) in [
            ("", "no directives"),
            ("include redis.conf", "itself"),
            ("sentinel x y", "Sentinel"),
            ("\nport = 1", "line 2"),
            ("port 0", "listen nowhere"),
            ("port 65536", "line 1: port must be"),
            ("protected-mode false", "yes or no"),
            ("requirepass a b", "one value"),
            ("include absent", "no such file"),
        ] {
            assert!(convert(text).err().unwrap().to_string().contains(cause), "{text}");
        }
    }
}
