//! Configuration: each setting is both a command-line flag and a key of the TOML file.
//!
//! Flags take precedence over the file, the file over the defaults. Unknown keys and invalid values are errors that
//! name their location, since a silently ignored setting is worse than a node that does not start.

mod announce;
mod backups;
mod cluster;
mod config_set;
mod file;
mod home;
mod io_threads;
mod level;
mod listen;
mod password;
mod peer;
mod period;
mod pod;
mod redis_access;
mod redis_conf;
mod redis_directives;
mod redis_modules;
mod redis_values;
mod row;
mod settings;
mod size;
mod socket;
mod tls;

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::bail;

use self::announce::AnnounceConfig;
pub use self::backups::BackupConfig;
pub use self::cluster::ClusterConfig;
pub use self::level::LogLevel;
pub(crate) use self::password::Password;
pub use self::peer::PeerAddress;
pub use self::period::Period;
pub use self::pod::PodConfig;
pub use self::redis_conf::RedisConf;
pub use self::settings::{AuthClients, CertificateUser, Compression, NodeConfig, Reads, Settings};
pub use self::size::ByteSize;
pub(crate) use self::socket::SocketConfig;
pub(crate) use self::tls::TlsConfig;
pub use self::tls::TlsFiles;
use crate::space::SpaceConfig;

/// The effective settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// The values that come straight from the settings' rows.
    pub node: NodeConfig,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The address for Redis clients without TLS; none if there is only one with TLS, or a Unix socket.
    pub listen: Option<SocketAddr>,
    /// The Unix socket for Redis clients.
    pub socket: Option<SocketConfig>,
    /// The names and ports that clients are told.
    pub announce: AnnounceConfig,
    /// TLS towards clients.
    pub tls: Option<TlsConfig>,
    /// Disk space to keep free.
    pub space: SpaceConfig,
    /// Threads that serve the sockets of clients; 0 if the loop does.
    pub io_threads: usize,
    /// The codec of most data files, if one is chosen.
    pub compression: Option<Compression>,
    /// The cluster settings.
    pub cluster: ClusterConfig,
    /// The backups that the nodes take; none without `backup_to`.
    pub backups: Option<BackupConfig>,
    /// The address for metrics and health checks.
    pub admin_listen: Option<SocketAddr>,
    /// The password for clients.
    pub requirepass: Option<Password>,
    /// The file that it is from.
    pub requirepass_file: Option<PathBuf>,
    /// The first values of the settings that CONFIG SET changes for one node, by name.
    pub config_set: Vec<(String, String)>,
    /// File for the audit log.
    pub audit_log: Option<PathBuf>,
}

impl Settings {
    /// Applies the defaults and validates the settings.
    ///
    /// # Errors
    ///
    /// There is no data directory, or a value is out of range.
    pub fn resolve(mut self) -> anyhow::Result<Config> {
        self.expand_paths()?;
        let cluster = ClusterConfig::resolve(&self)?;
        let backups = BackupConfig::resolve(&self)?;
        let tls = TlsConfig::resolve(&self)?;
        let announce = AnnounceConfig::resolve(&self)?;
        let tls_listen = tls.as_ref().and_then(|tls| tls.listen);
        let socket = SocketConfig::resolve(&self)?;
        // A plain port beside the one with TLS, or beside the socket, would be a surprise.
        let usual =
            || (tls_listen.is_none() && socket.is_none()).then(|| SocketAddr::from(([127, 0, 0, 1], 6379)).into());
        let listen = self.listen.clone().or_else(usual).map(|listen| listen.look_up("listen")).transpose()?;
        let requirepass = self.password()?;
        if requirepass.is_none() && self.protected_mode()? {
            let of_tls = tls_listen.filter(|_| tls.as_ref().is_some_and(|tls| !tls.authenticates_clients()));
            listen.into_iter().chain(of_tls).try_for_each(check_exposure)?;
        }
        let Some(data_dir) = self.data_dir.clone() else {
            bail!("no data directory: give --data-dir DIR, or data_dir in the configuration file");
        };
        let config = Config {
            node: NodeConfig::resolve(&self)?,
            data_dir,
            listen,
            socket,
            announce,
            tls,
            space: SpaceConfig {
                floor: self.free_bytes_floor.map(|size| size.0),
                ballast: self.ballast_bytes.map(|size| size.0),
            },
            compression: self.compression,
            io_threads: io_threads::resolve(self.io_threads)?,
            cluster,
            backups,
            admin_listen: self.admin_listen.map(|address| address.look_up("admin_listen")).transpose()?,
            audit_log: self.audit_log,
            requirepass,
            requirepass_file: self.requirepass_file,
            config_set: config_set::resolve(&self.config_set.unwrap_or_default())?,
        };
        config.check()?;
        Ok(config)
    }
}

impl Config {
    /// The first address for clients: the plain one if there is one.
    pub fn client_address(&self) -> Option<SocketAddr> {
        self.listen.or(self.tls.as_ref().and_then(|tls| tls.listen))
    }

    /// Checks settings that depend on each other.
    fn check(&self) -> anyhow::Result<()> {
        if self.node.clients_max == 0 {
            bail!("clients_max is 0: nobody could connect");
        }
        if self.node.value_bytes_max > self.node.request_bytes_max {
            bail!("value_bytes_max is larger than request_bytes_max: no request could carry such a value");
        }
        if self.node.request_bytes_max > self.clients_bytes_max() / 2 {
            bail!(
                "request_bytes_max is {}; with memory_bytes_max {} all clients together may take {}, and one request half of it",
                ByteSize(self.node.request_bytes_max as u64),
                ByteSize(self.node.memory_bytes_max as u64),
                ByteSize(self.clients_bytes_max() as u64)
            );
        }
        let logged_value_bytes = self.node.value_bytes_max.min(USUAL_VALUE_BYTES_MAX);
        let segment_bytes_min = segment_bytes_for(logged_value_bytes);
        if (self.node.log_segment_bytes as u64) < segment_bytes_min {
            bail!(
                "log_segment_bytes is {}; with a value_bytes_max of {} or more it must be at least {}",
                ByteSize(self.node.log_segment_bytes as u64),
                ByteSize(logged_value_bytes as u64),
                ByteSize(segment_bytes_min)
            );
        }
        Ok(())
    }

    /// The part of the memory for all clients together: incoming and waiting requests, queued transactions, and unread
    /// replies.
    pub fn clients_bytes_max(&self) -> usize {
        clients_bytes_max(self.node.memory_bytes_max, self.node.value_bytes_max)
    }

    /// The size of the largest reply. The client of a larger one would be disconnected before it could read it.
    pub fn reply_bytes_max(&self) -> usize {
        self.clients_bytes_max().min(REPLY_BYTES_MAX)
    }

    /// The longest value that fits into one log entry, and into one message between nodes.
    pub fn payload_bytes_max(&self) -> usize {
        (self.node.log_segment_bytes / 2).saturating_sub(VALUE_OVERHEAD_BYTES)
    }
}

/// The lengths of replies travel as 32 bits, with room to spare for their encoding.
const REPLY_BYTES_MAX: usize = 2 << 30;

/// Room for what may share a value's request or log entry.
const VALUE_OVERHEAD_BYTES: usize = 4 << 20;

/// By default, every node takes values of this size, and a log entry has room for one.
const USUAL_VALUE_BYTES_MAX: usize = 64 << 20;

/// The longest value for which the clients' share of this memory need not grow, but at least the usual one.
fn value_bytes_for(memory_bytes_max: usize) -> usize {
    (memory_bytes_max / 8).saturating_sub(VALUE_OVERHEAD_BYTES).max(USUAL_VALUE_BYTES_MAX)
}

/// A quarter of the memory, but at least enough for two values of maximum size.
fn clients_bytes_max(memory_bytes_max: usize, value_bytes_max: usize) -> usize {
    (memory_bytes_max / 4).max(2 * (value_bytes_max + VALUE_OVERHEAD_BYTES))
}

/// The smallest log file size whose largest entry (half of the file) fits a value of maximum size and what may share its entry.
fn segment_bytes_for(value_bytes_max: usize) -> u64 {
    2 * (value_bytes_max + VALUE_OVERHEAD_BYTES) as u64
}

/// Checks that a node without a password is not reachable from other machines.
///
/// # Errors
///
/// It would listen on a public address.
fn check_exposure(listen: SocketAddr) -> anyhow::Result<()> {
    if !listen.ip().is_loopback() {
        bail!(
            "{listen} can be reached from other machines and there is no password: set one (--requirepass-file FILE, or \
             requirepass_file in the configuration), or listen on 127.0.0.1, or allow everybody with --protected-mode false"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> anyhow::Result<Config> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("dstore.toml");
        std::fs::write(&path, text)?;
        Settings::read(&path)?.resolve()
    }

    #[test]
    fn a_misspelt_key_is_refused_with_its_line() {
        let error = parse("data_dir = \"x\"\nlissten = \"127.0.0.1:1\"\n").unwrap_err().to_string();
        assert!(error.contains("line 2"), "{error}");
        assert!(error.contains("unknown field `lissten`"), "{error}");
        assert!(!error.contains('\n'), "one line: {error}");
    }

    #[test]
    fn a_setting_of_the_cluster_is_refused_with_its_command() {
        let error = parse("data_dir = \"x\"\nmaxmemory-policy = \"allkeys-lru\"\n").unwrap_err().to_string();
        assert!(error.contains("use CONFIG SET maxmemory-policy"), "{error}");
    }

    #[test]
    fn a_malformed_value_is_refused_with_its_line() {
        let error = parse("data_dir = \"x\"\n\nmemory_bytes_max = \"lots\"\n").unwrap_err().to_string();
        assert!(error.contains("line 3"), "{error}");
    }

    #[test]
    fn a_flag_wins_over_the_file_and_the_file_over_the_default() {
        let file: Settings = toml::from_str("data_dir = \"x\"\nclients_max = 5\nlog_bytes_max = \"8MiB\"").unwrap();
        let flags = Settings { clients_max: Some(7), ..Settings::default() };
        let config = flags.or(file).resolve().unwrap();
        assert_eq!(config.node.clients_max, 7);
        assert_eq!(config.node.log_bytes_max, 8 << 20);
        assert_eq!(config.listen.unwrap().port(), 6379);
    }

    #[test]
    fn rows_set_the_limits_of_the_core() {
        let text = "data_dir = 'x'\nvalue_bytes_max = '2MiB'\nelection_timeout_ms = 1000\nreads = 'lease'";
        let limits = parse(text).unwrap().limits();
        assert_eq!(limits.commands.value_bytes_max, 2 << 20);
        assert_eq!((limits.election_timeout.as_millis(), limits.lease.as_millis()), (1000, 500));
        assert!(limits.lease_reads);
    }

    #[test]
    fn one_request_takes_half_of_what_clients_may_take_at_most() {
        let config = parse("data_dir = \"x\"\nmemory_bytes_max = \"4GiB\"").unwrap();
        assert_eq!((config.clients_bytes_max(), config.node.request_bytes_max), (1 << 30, 512 << 20));
        let config = parse("data_dir = \"x\"\nmemory_bytes_max = \"16GiB\"").unwrap();
        assert_eq!(config.node.request_bytes_max, 1 << 30);
        let config = parse("data_dir = \"x\"\nmemory_bytes_max = \"64MiB\"").unwrap();
        assert_eq!((config.clients_bytes_max(), config.node.request_bytes_max), (136 << 20, 68 << 20));
        let error = parse("data_dir = \"x\"\nmemory_bytes_max = \"512MiB\"\nrequest_bytes_max = \"256MiB\"")
            .unwrap_err()
            .to_string();
        assert!(error.contains("memory_bytes_max 512MiB all clients together may take 136MiB"), "{error}");
    }

    #[test]
    fn the_longest_value_follows_the_memory_and_only_a_given_one_enlarges_the_log() {
        for (settings, expected_mib) in [
            ("memory_bytes_max = '256MiB'", [64, 136, 64]),
            ("memory_bytes_max = '2GiB'", [252, 136, 64]),
            ("memory_bytes_max = '8GiB'", [512, 136, 64]),
            ("memory_bytes_max = '8GiB'\nrequest_bytes_max = '100MiB'", [100, 136, 64]),
            ("memory_bytes_max = '8GiB'\nvalue_bytes_max = '256MiB'", [256, 520, 256]),
        ] {
            let config = parse(&format!("data_dir = 'x'\n{settings}")).unwrap();
            let sizes = [config.node.value_bytes_max, config.node.log_segment_bytes, config.payload_bytes_max()];
            assert_eq!(sizes.map(|bytes| bytes >> 20), expected_mib, "{settings}");
        }
    }

    #[test]
    fn sizes_out_of_range_and_a_missing_directory_are_refused() {
        assert!(parse("").unwrap_err().to_string().contains("--data-dir"));
        let error = parse("data_dir = \"x\"\nlog_segment_bytes = 5").unwrap_err().to_string();
        assert_eq!(error, "log_segment_bytes is 5B; it must be between 1MiB and 2GiB");
        let error =
            parse("data_dir = 'x'\nvalue_bytes_max = '64MiB'\nlog_segment_bytes = '64MiB'").unwrap_err().to_string();
        assert_eq!(
            error,
            "log_segment_bytes is 64MiB; with a value_bytes_max of 64MiB or more it must be at least 136MiB"
        );
        let error = parse("data_dir = \"x\"\nvalue_bytes_max = \"64MiB\"\nrequest_bytes_max = \"32MiB\"")
            .unwrap_err()
            .to_string();
        assert!(error.contains("no request could carry"), "{error}");
    }

    #[test]
    fn a_password_comes_from_one_place() {
        let scratch = tempfile::tempdir().unwrap();
        let file = scratch.path().join("password");
        std::fs::write(&file, "from a file\n").unwrap();
        std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        let in_file = |more: &str| -> Settings {
            toml::from_str(&format!("data_dir = \"x\"\nrequirepass_file = {file:?}\n{more}")).unwrap()
        };
        let password = |settings: Settings| settings.resolve().unwrap().requirepass.unwrap().reveal().to_owned();
        assert_eq!(password(in_file("")), "from a file");
        let flag = Settings { requirepass: Some("from a flag".parse().unwrap()), ..Settings::default() };
        assert_eq!(password(flag.or(in_file(""))), "from a flag");
        let error = in_file("requirepass = \"x\"").resolve().unwrap_err().to_string();
        assert!(error.contains("contradict each other"), "{error}");
        std::fs::write(&file, " \n").unwrap();
        assert!(in_file("").resolve().unwrap_err().to_string().contains("is empty"));
    }

    #[test]
    fn a_configuration_with_a_password_is_its_owners_alone() {
        let error = parse("data_dir = \"x\"\nrequirepass = \"x\"").unwrap_err().to_string();
        assert!(error.contains("other users can read") && error.contains("chmod 600"), "{error}");
    }

    #[test]
    fn a_password_is_never_printed() {
        let settings: Settings = toml::from_str("requirepass = \"hunter2\"").unwrap();
        assert_eq!(settings.requirepass.as_ref().map(Password::reveal), Some("hunter2"));
        assert!(!format!("{settings:?}").contains("hunter2"));
        let error = toml::from_str::<Settings>("requirepass = 4711").unwrap_err();
        assert_eq!(error.message(), "a password is a text in quotes");
    }

    #[test]
    fn beyond_this_machine_only_with_a_password_or_on_request() {
        let check = |text: &str, listen: &str| {
            let settings: Settings =
                toml::from_str(&format!("data_dir = \"d\"\nlisten = \"{listen}\"\n{text}")).unwrap();
            settings.resolve().map_err(|error| error.to_string())
        };
        check("", "127.0.0.1:1").unwrap();
        check("", "[::1]:1").unwrap();
        check("requirepass = \"x\"", "0.0.0.0:1").unwrap();
        check("protected_mode = false", "0.0.0.0:1").unwrap();
        for listen in ["0.0.0.0:1", "10.0.0.1:1", "[::]:1"] {
            let error = check("", listen).unwrap_err();
            assert!(
                error.contains(listen) && error.contains("requirepass") && error.contains("protected-mode"),
                "{error}"
            );
        }
        assert!(check("requirepass = \"\"", "127.0.0.1:1").is_err());
    }
}
