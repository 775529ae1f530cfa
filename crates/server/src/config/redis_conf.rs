//! [`RedisConf`]: the configuration of a Redis or Valkey, and the TOML that corresponds to it.
//!
//! Every directive is accounted for: as a setting, in a note, or in the list of those that are left out. Passwords are never printed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use dstore_resp::{Decoded, Limits, RequestDecoder, glob_matches};
use toml::{Table, Value};

use super::file::decode;
use super::size::ByteSize;

/// Ends a file that includes itself.
const INCLUDE_DEPTH_MAX: usize = 16;
const NAMES_PER_LINE: usize = 4;
const PASSWORD_FILE: &str = "/etc/dstore/password";

/// One of these begins a line of nearly every such file.
const TYPICAL: &str = "bind port dir save appendonly maxmemory maxmemory-policy requirepass daemonize include protected-mode \
    tls-port loglevel replicaof cluster-enabled aclfile sentinel";

/// Settings that keep their names and are set in the running cluster, each group with its heading.
const BY_CONFIG_SET: [(&str, &str); 2] = [
    (
        "Run these once the cluster serves, after any import:",
        "maxmemory maxmemory-policy notify-keyspace-events acl-pubsub-default maxmemory-samples stream-node-max-entries \
        stream-node-max-bytes stream-idmp-duration stream-idmp-maxsize hash-max-listpack-entries hash-max-listpack-value \
        set-max-intset-entries set-max-listpack-entries set-max-listpack-value zset-max-listpack-entries \
        zset-max-listpack-value list-max-listpack-size hll-sparse-max-bytes",
    ),
    (
        "These hold for one node, until it restarts:",
        "timeout slowlog-log-slower-than slowlog-max-len latency-monitor-threshold acllog-max-len",
    ),
];

/// Directives, and what takes their place.
const ADVICE: [(&str, &str); 10] = [
    ("aclfile user", "the cluster stores its users. Load their lines once: redis-cli -x KV.LOADUSERS < users.acl"),
    ("save appendfsync", "every acknowledged write is on disk. For copies, use dstore backup or dstore export"),
    ("replicaof slaveof cluster-enabled", "nodes form a cluster with the settings peers and cluster_secret_file"),
    ("rename-command", "NOT in effect. Forbid commands with ACL SETUSER"),
    ("loadmodule", "NOT in effect. There are no modules"),
    ("unixsocket", "NOT in effect. Clients connect by TCP"),
    ("tls-key-file-pass", "the key must have no password; openssl pkey removes it"),
    ("tls-ca-cert-dir", "put these certificates into one file, and name it in tls_ca_cert_file"),
    ("logfile syslog-enabled", "the log goes to standard error"),
    ("daemonize", "a node runs in the foreground"),
];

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

/// See the [module](self).
#[derive(Default)]
pub struct RedisConf {
    /// The last arguments of each directive that is not translated yet.
    directives: BTreeMap<String, String>,
    settings: Vec<String>,
    notes: Vec<String>,
}

impl RedisConf {
    /// Reads a file and those that it includes.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or Redis would refuse it.
    pub fn read(path: &Path) -> anyhow::Result<RedisConf> {
        let mut conf = RedisConf::default();
        conf.include(path, 0)?;
        ensure!(!conf.directives.is_empty(), "{} has no directives", path.display());
        ensure!(
            conf.take("sentinel").is_none(),
            "{} configures a Sentinel, and none is needed: every node answers its commands",
            path.display()
        );
        conf.translate_data();
        conf.translate_access()?;
        conf.translate_limits()?;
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

    fn include(&mut self, path: &Path, depth: usize) -> anyhow::Result<()> {
        let shown = path.display();
        ensure!(depth < INCLUDE_DEPTH_MAX, "{shown} includes itself");
        let bytes = std::fs::read(path).with_context(|| format!("cannot read {shown}"))?;
        let text = decode(&bytes).map_err(|why| anyhow!("{shown} {why}"))?.replace('\u{a0}', " ");
        for (line, number) in
            text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
        {
            let Some((name, value)) = directive(line) else {
                bail!("{shown} line {number}: this is no directive of Redis, which has a name, a space, and values")
            };
            if name == "include" {
                included(&path.with_file_name(value))?.iter().try_for_each(|file| self.include(file, depth + 1))?;
            } else {
                self.directives.insert(name, value);
            }
        }
        Ok(())
    }

    fn take(&mut self, name: &str) -> Option<String> {
        self.directives.remove(name).filter(|value| !value.is_empty())
    }

    fn take_word(&mut self, name: &str) -> String {
        self.take(name).unwrap_or_default().to_ascii_lowercase()
    }

    fn take_number(&mut self, name: &str) -> anyhow::Result<Option<u32>> {
        self.take(name)
            .map(|text| text.parse().ok().with_context(|| format!("{name} {text}: this is no number")))
            .transpose()
    }

    fn set(&mut self, key: &str, value: impl Into<Value>) {
        self.settings.push(format!("{key} = {}", value.into()));
    }

    fn translate_data(&mut self) {
        // A node refuses a directory with other files.
        let dir = PathBuf::from(self.take("dir").unwrap_or_default());
        self.set("data_dir", dir.join("dstore").display().to_string());
        let (dump, log) = (self.take("dbfilename"), self.take("appenddirname"));
        let file = match &*self.take_word("appendonly") {
            "yes" => log.as_deref().unwrap_or("appendonlydir"),
            _ => dump.as_deref().unwrap_or("dump.rdb"),
        };
        self.notes.push(format!(
            "Copy the data: dstore import redis://HOST:PORT, or dstore import {}",
            dir.join(file).display()
        ));
    }

    fn translate_access(&mut self) -> anyhow::Result<()> {
        // Until its users are loaded, a node without a password would let everybody in.
        let has_users =
            ["aclfile", "user"].iter().any(|name| self.directives.get(*name).is_some_and(|it| !it.is_empty()));
        let has_password = self.take("requirepass").is_some() || has_users;
        let is_protected = self.take_word("protected-mode") != "no";
        let host = self.host(has_password || !is_protected);
        let (port, tls_port) = (self.take_number("port")?.unwrap_or(6379), self.take_number("tls-port")?.unwrap_or(0));
        if port != 0 {
            self.set("listen", format!("{host}:{port}"));
        }
        if tls_port != 0 {
            self.set("tls_listen", format!("{host}:{tls_port}"));
            for name in ["tls-cert-file", "tls-key-file", "tls-ca-cert-file", "tls-auth-clients"] {
                if let Some(value) = self.take(name) {
                    self.set(&name.replace('-', "_"), value);
                }
            }
        }
        let hosts = ["cluster-announce-hostname", "cluster-announce-ip", "replica-announce-ip"];
        if let Some(host) = hosts.iter().find_map(|name| self.take(name)) {
            let port = ["cluster-announce-port", "replica-announce-port"].iter().find_map(|name| self.take(name));
            let port = port.filter(|port| port != "0").map(|port| format!(":{port}"));
            self.set("announce", bracketed(&host) + &port.unwrap_or_default());
        }
        if has_password {
            self.set("requirepass_file", PASSWORD_FILE);
            self.notes.push(format!("Write the password of the user default into {PASSWORD_FILE}, and chmod 600 it"));
        } else if !is_protected {
            self.set("protected_mode", false);
        }
        Ok(())
    }

    /// The one address to listen on. Redis has several.
    fn host(&mut self, serves_others: bool) -> String {
        let bind = self.take("bind").unwrap_or_else(|| if serves_others { "*" } else { "127.0.0.1" }.to_owned());
        let hosts = Vec::from_iter(bind.split(' ').map(|host| match host.trim_start_matches('-') {
            "*" => "0.0.0.0",
            "::*" => "::",
            host => host,
        }));
        let is_local = |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        if hosts.len() > 1 {
            self.notes.push(format!("bind {bind}: a node listens on one address; 0.0.0.0 stands for all"));
        }
        bracketed(hosts.iter().find(|host| !is_local(host)).unwrap_or(&hosts[0]))
    }

    fn translate_limits(&mut self) -> anyhow::Result<()> {
        match &*self.take_word("loglevel") {
            "debug" | "verbose" => self.set("log_level", "debug"),
            "warning" => self.set("log_level", "warn"),
            "nothing" => self.set("log_level", "error"),
            _ => {}
        }
        if let Some(clients) = self.take_number("maxclients")? {
            self.set("clients_max", clients);
        }
        // Redis counts its main thread.
        if let Some(threads @ 2..) = self.take_number("io-threads")? {
            self.set("io_threads", (threads - 1).min(64));
        }
        if let Some(text) = self.take("proto-max-bulk-len") {
            let ByteSize(bytes) = text.parse().map_err(|why| anyhow!("proto-max-bulk-len: {why}"))?;
            let size = ByteSize(bytes.clamp(1 << 20, 512 << 20));
            self.set("value_bytes_max", size.to_string());
            if size.0 > 256 << 20 {
                self.set("request_bytes_max", size.to_string());
            }
            if size.0 < bytes {
                self.notes.push(format!("proto-max-bulk-len {text}: a value has at most {size}"));
            }
        }
        if let Some(count @ 17..) = self.take_number("databases")? {
            self.notes.push(format!("databases {count}: NOT in effect. There are 16"));
        }
        if self.directives.contains_key("maxmemory") {
            self.notes.push(
                "maxmemory: it limits the data, which is on disk. A node's memory is memory_bytes_max".to_owned(),
            );
        }
        Ok(())
    }

    fn explain_rest(&mut self) {
        for (names, advice) in ADVICE {
            let found = Vec::from_iter(names.split(' ').filter(|name| !matches!(&*self.take_word(name), "" | "no")));
            self.notes.extend((!found.is_empty()).then(|| format!("{}: {advice}", found.join(", "))));
        }
        for (title, names) in BY_CONFIG_SET {
            let command = |name| Some(format!("  redis-cli CONFIG SET {name} '{}'", self.take(name)?));
            let commands = names.split(' ').filter_map(command).collect();
            self.note_list(title, commands);
        }
        let names = Vec::from_iter(self.directives.keys().map(String::as_str));
        let lines = names.chunks(NAMES_PER_LINE).map(|names| format!("  {}", names.join(" "))).collect();
        self.note_list("Left out:", lines);
    }

    fn note_list(&mut self, title: &str, lines: Vec<String>) {
        self.notes.extend((!lines.is_empty()).then(|| title.to_owned()));
        self.notes.extend(lines);
    }
}

/// The name and the arguments. They are quoted as in an inline command.
fn directive(line: &str) -> Option<(String, String)> {
    let decoded = RequestDecoder::new(Limits::default()).decode(format!("{line}\n").as_bytes());
    let Ok(Decoded::Message(words, _)) = decoded else { return None };
    let words = Vec::from_iter(words.iter().map(|word| String::from_utf8_lossy(word)));
    let [name, first, rest @ ..] = &words[..] else { return None };
    let count = 1 + rest.iter().take_while(|word| !word.starts_with('#')).count();
    let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    (is_name && first != "=").then(|| (name.to_ascii_lowercase(), words[1..=count].join(" ")))
}

/// The files that an `include` names, in order.
fn included(pattern: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let name = pattern.file_name().unwrap_or_default().as_encoded_bytes();
    if !name.iter().any(|byte| b"*?[".contains(byte)) {
        return Ok(vec![pattern.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in pattern.with_file_name(".").read_dir().with_context(|| format!("cannot read {}", pattern.display()))? {
        let entry = entry?;
        files.extend(glob_matches(name, entry.file_name().as_encoded_bytes()).then(|| entry.path()));
    }
    files.sort();
    Ok(files)
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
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
            ("port 0\nloglevel warning\nmaxclients 9", r#"log_level = "warn"; clients_max = 9"#),
            ("port 0\nio-threads 4", "io_threads = 3"),
            ("port 0\nproto-max-bulk-len 1gb", r#"value_bytes_max = "512MiB"; request_bytes_max = "512MiB""#),
        ] {
            let conf = convert(text).unwrap();
            assert!(is_redis_conf(text) && !is_redis_conf(&conf.toml()), "{text}");
            assert_eq!(conf.settings[1..].join("; "), expected);
            toml::from_str::<Settings>(&conf.toml()).unwrap();
        }
    }

    #[test]
    fn the_rest_is_named_without_passwords() {
        let text =
            "requirepass hunter\nmasterauth hunter\nuser a >hunter\nrename-command CONFIG hunter\nmaxmemory 1gb\nhz 10";
        let toml = convert(text).unwrap().toml();
        for part in ["KV.LOADUSERS", "rename-command: NOT", "CONFIG SET maxmemory '1gb'", "#   hz masterauth\n"] {
            assert!(toml.contains(part) && !toml.contains("hunter"), "{toml}");
        }
        for (text, cause) in [
            ("", "no directives"),
            ("include redis.conf", "itself"),
            ("sentinel x y", "Sentinel"),
            ("\nport = 1", "line 2"),
        ] {
            assert!(convert(text).err().unwrap().to_string().contains(cause), "{text}");
        }
    }
}
