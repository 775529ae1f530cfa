//! The settings as given by the user: flags of `dstore start` and keys of the TOML file.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use clap::Args;
use serde::Deserialize;

use super::announce::AnnouncedAddress;
use super::file::{decode, parse};
use super::home::expand;
use super::level::LogLevel;
use super::listen::ListenAddress;
use super::password::Password;
use super::period::Period;
use super::redis_conf::{RedisConf, is_redis_conf};
use super::size::ByteSize;
use super::socket::SocketMode;
use crate::private::{check_private, read_secret};
use crate::token::JoinToken;

/// The section of `--help` with the settings for clusters.
const CLUSTER: &str = "Cluster";

/// The section with the first policy of a cluster.
const PLACEMENT: &str = "Placement in a new cluster (later: dstore cluster placement)";

/// The section with the settings for TLS.
const TLS: &str = "TLS";

/// The settings as given by the user; `None` if absent.
#[derive(Args, Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// Directory for this node's data; created if it does not exist.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,

    /// Address for Redis clients; port 0 selects a free port. [default: 127.0.0.1:6379, or none with tls-listen or unixsocket]
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: Option<ListenAddress>,

    /// Unix socket for Redis clients, instead of the port, or beside it if listen is given too. [default: none]
    #[arg(long, value_name = "PATH")]
    pub unixsocket: Option<PathBuf>,

    /// Permissions of that socket, in octal; clients need the right to write. [default: 700]
    #[arg(long, value_name = "MODE")]
    pub unixsocketperm: Option<SocketMode>,

    /// Name or address, and port, that clients are told for this node; needed behind mapped ports. [default: those in listen]
    #[arg(long, value_name = "HOST[:PORT]")]
    pub announce: Option<AnnouncedAddress>,

    /// Clients reach all nodes by one address: call this node a primary, and move no client to another. [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub behind_proxy: Option<bool>,

    /// Log level: error, warn, info, debug or trace. [default: info]
    #[arg(long, value_name = "LEVEL", ignore_case = true)]
    pub log_level: Option<LogLevel>,

    /// Memory of the node. The cache of records gets 3/8 of the first GiB and 5/8 of the rest. [default: a quarter of the machine's or the container's, at most 16GiB]
    #[arg(long, value_name = "SIZE")]
    pub memory_bytes_max: Option<ByteSize>,

    /// Maximum number of connected clients. [default: 10000]
    #[arg(long, value_name = "N")]
    pub clients_max: Option<usize>,

    /// Maximum size of a value, and of a single argument of a command. [default: 64MiB]
    #[arg(long, value_name = "SIZE")]
    pub value_bytes_max: Option<ByteSize>,

    /// Maximum size of a request with all its arguments, and of the commands queued by one MULTI. [default: 256MiB]
    #[arg(long, value_name = "SIZE")]
    pub request_bytes_max: Option<ByteSize>,

    /// A client's requests are not read while it has more unsent replies than this. [default: 1MiB]
    #[arg(long, value_name = "SIZE")]
    pub output_bytes_high_water: Option<ByteSize>,

    /// No further requests are read while more writes than this, of all clients together, are in flight. [default: 64MiB]
    #[arg(long, value_name = "SIZE")]
    pub inflight_bytes_max: Option<ByteSize>,

    /// Size of a log file; an entry may fill half of it. [default: room for one largest value, 136MiB]
    #[arg(long, value_name = "SIZE")]
    pub log_segment_bytes: Option<ByteSize>,

    /// Size at which the data is flushed and the log is cut; bounds the replay at a restart. [default: 256MiB]
    #[arg(long, value_name = "SIZE")]
    pub log_bytes_max: Option<ByteSize>,

    /// Free disk space below which writes that grow the data are refused; 0 for none. [default: 256MiB, or 5 % of a smaller disk]
    #[arg(long, value_name = "SIZE")]
    pub free_bytes_floor: Option<ByteSize>,

    /// Size of a reserve file that is deleted when the disk is full. [default: 64MiB, or 2 % of a smaller disk]
    #[arg(long, value_name = "SIZE")]
    pub ballast_bytes: Option<ByteSize>,

    /// A disk write that takes longer means that the disk is stalled, and another node should lead. [default: 300]
    #[arg(long, value_name = "MS")]
    pub disk_stall_ms: Option<u64>,

    /// Threads that serve the sockets of clients and answer simple reads; 0: one thread does everything. [default: 0 with up to three
    /// cores, else half of them, at most 8]
    #[arg(long, value_name = "N", env = "DSTORE_IO_THREADS")]
    pub io_threads: Option<usize>,

    /// Read and write the sockets of many clients in one system call, where the kernel allows io_uring. [default: true]
    #[arg(long, value_name = "BOOL")]
    pub io_uring: Option<bool>,

    /// Give real-time priority to the thread that writes the log, where the kernel allows it. [default: true]
    #[arg(long, value_name = "BOOL")]
    pub realtime_writer: Option<bool>,

    /// Peer addresses of all founding nodes, including this one, in the same order on each of them. Without it the node
    /// forms a cluster of its own.
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', help_heading = CLUSTER)]
    pub peers: Option<Vec<String>>,

    /// Members of an existing cluster that a new node asks to join, in this order until one answers. Has no effect on a
    /// node that is a member already.
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', help_heading = CLUSTER)]
    pub join: Option<Vec<String>>,

    /// Token of an invitation (`dstore cluster invite`), for a new node that does not know the cluster's secret. It is told the secret,
    /// and stores it in the file for it.
    #[arg(long, value_name = "TOKEN", help_heading = CLUSTER)]
    pub join_token: Option<JoinToken>,

    /// Run as a pod of this StatefulSet: found or join its cluster, follow its number of replicas, and on SIGTERM wait until the
    /// cluster can spare this node. The Helm chart sets it.
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    pub stateful_set: Option<String>,

    /// The Kubernetes node that runs this pod. Its zone and its name become the place.
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    pub kubernetes_node: Option<String>,

    /// Address for other nodes, as they reach it; a new address if the node has moved. [default: where it was before;
    /// with peers, the only one of them whose address is this machine's]
    #[arg(long, value_name = "HOST:PORT", help_heading = CLUSTER)]
    pub peer_listen: Option<String>,

    /// File with the secret shared by all nodes of the cluster, at least 16 bytes. Required with peers, join and
    /// peer-listen. [default: SECRET in the data directory, where a node that was invited stores it]
    #[arg(long, value_name = "FILE", help_heading = CLUSTER)]
    pub cluster_secret_file: Option<PathBuf>,

    /// Maximum time for a command to wait for a leader and a quorum before it fails. [default: 5000]
    #[arg(long, value_name = "MS", help_heading = CLUSTER)]
    pub request_timeout_ms: Option<u64>,

    /// Time without a leader after which another is elected; the same on all nodes. [default: 700]
    #[arg(long, value_name = "MS", help_heading = CLUSTER)]
    pub election_timeout_ms: Option<u64>,

    /// How a leader confirms its leadership before it answers a read. [default: lease]
    #[arg(long, value_name = "HOW", ignore_case = true, help_heading = CLUSTER)]
    pub reads: Option<Reads>,

    /// Answer reads on followers, after asking the leader for its commit index. [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = CLUSTER)]
    pub follower_reads: Option<bool>,

    /// Let a new cluster be split into ranges; with false it needs `dstore cluster enable-sharding` first. [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = CLUSTER)]
    pub sharding: Option<bool>,

    /// Maximum number of voters in the ranges that every node holds; the same on all nodes. [default: 3]
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    pub voters_max: Option<usize>,

    /// Maximum rate of all snapshots that this node sends, per second; 0 for no limit. [default: 64MiB; with sharding, the
    /// rate of moves]
    #[arg(long, value_name = "SIZE", help_heading = CLUSTER)]
    pub snapshot_bytes_per_second: Option<ByteSize>,

    /// Where this node is, from the widest place to the narrowest: zone=a,host=m1. Copies of a range avoid sharing a place.
    #[arg(long, value_name = "NAME=VALUE,...", value_delimiter = ',', help_heading = CLUSTER)]
    pub place: Option<Vec<String>>,

    /// Voting copies of each range. [default: voters-max]
    #[arg(long, value_name = "N", help_heading = PLACEMENT)]
    pub replicas: Option<u32>,

    /// The replicas of a node that is silent for so long are copied elsewhere. [default: 5m]
    #[arg(long, value_name = "TIME", help_heading = PLACEMENT)]
    pub repair_after: Option<Period>,

    /// A larger range is split. [default: 4GiB, and only if the cluster needs the room]
    #[arg(long, value_name = "SIZE", help_heading = PLACEMENT)]
    pub range_bytes_max: Option<ByteSize>,

    /// No split for balance makes a smaller range. [default: 32MiB]
    #[arg(long, value_name = "SIZE", help_heading = PLACEMENT)]
    pub range_bytes_min: Option<ByteSize>,

    /// Maximum rate at which each node sends ranges to others; 0 for no limit. [default: 128MiB]
    #[arg(long, value_name = "SIZE", help_heading = PLACEMENT)]
    pub move_bytes_per_second: Option<ByteSize>,

    /// Do not split, merge, balance or repair without a command. [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = PLACEMENT)]
    pub placement_paused: Option<bool>,

    /// Address for metrics and health checks over HTTP. [default: none]
    #[arg(long, value_name = "HOST:PORT")]
    pub admin_listen: Option<ListenAddress>,

    /// Address for Redis clients with TLS, instead of the plain one, or beside it if listen is given too. [default: none]
    #[arg(long, value_name = "HOST:PORT", help_heading = TLS)]
    pub tls_listen: Option<ListenAddress>,

    /// Name or address, and port, that clients with TLS are told for this node. [default: from announce, or those in tls-listen]
    #[arg(long, value_name = "HOST[:PORT]", help_heading = TLS)]
    pub tls_announce: Option<AnnouncedAddress>,

    /// File with the node's certificate, and those of intermediate authorities, in PEM format. A new file is noticed
    /// within seconds. `dstore cert` makes certificates.
    #[arg(long, value_name = "FILE", help_heading = TLS)]
    pub tls_cert_file: Option<PathBuf>,

    /// File with its key, readable only by its owner.
    #[arg(long, value_name = "FILE", help_heading = TLS)]
    pub tls_key_file: Option<PathBuf>,

    /// File with the authorities whose certificates clients may have. Required unless tls-auth-clients is no.
    #[arg(long, value_name = "FILE", help_heading = TLS)]
    pub tls_ca_cert_file: Option<PathBuf>,

    /// Whether clients need certificates. [default: yes]
    #[arg(long, value_name = "WHETHER", ignore_case = true, help_heading = TLS)]
    pub tls_auth_clients: Option<AuthClients>,

    /// Refuse clients that speak only TLS 1.2. [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = TLS)]
    pub tls13_only: Option<bool>,

    /// Use TLS for metrics and health checks too. [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = TLS)]
    pub admin_tls: Option<bool>,

    /// A setting that CONFIG SET changes for one node, to apply at each start: "timeout 300". Repeat it for each. [default: none]
    #[arg(long, value_name = "NAME VALUE")]
    pub config_set: Option<Vec<String>>,

    /// File for logins, refused commands and changes of users and settings, as lines of JSON. [default: none]
    #[arg(long, value_name = "FILE")]
    pub audit_log: Option<PathBuf>,

    /// File with the password for clients, readable only by its owner. Comment lines and surrounding white space are ignored. A new
    /// password is noticed within seconds.
    #[arg(long, value_name = "FILE")]
    pub requirepass_file: Option<PathBuf>,

    /// The password for clients. A file is safer: until the node has started, every user of the machine can read this
    /// flag, and the shell stores it in its history.
    #[arg(long, value_name = "PASSWORD", conflicts_with = "requirepass_file")]
    pub requirepass: Option<Password>,

    /// Refuse to listen on public addresses without a password. [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub protected_mode: Option<bool>,
}

impl Settings {
    /// Reads a configuration file.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or is not valid TOML as described in `docs/reference/configuration.md`; the message names the line.
    pub fn read(path: &Path) -> anyhow::Result<Settings> {
        let cannot = || format!("cannot read the configuration {}", path.display());
        let mut file = File::open(path).with_context(cannot)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).with_context(cannot)?;
        let shown = path.display();
        let text = decode(&bytes).map_err(|why| anyhow!("{shown} {why}"))?;
        if is_redis_conf(&text) {
            bail!(
                "{shown} is a configuration of Redis. In TOML it is: {}. `dstore convert {shown} > dstore.toml` writes that, with notes \
                 on the other directives",
                RedisConf::read(path)?.settings().join(", ")
            );
        }
        let settings: Settings = parse(&text).map_err(|why| anyhow!("{shown} {why}"))?;
        if settings.requirepass.is_some() {
            check_private(&file, path, "configuration with the password")?;
        }
        Ok(settings)
    }

    /// Puts the home directory in place of `~`.
    pub(super) fn expand_paths(&mut self) -> anyhow::Result<()> {
        let tls = [&mut self.tls_cert_file, &mut self.tls_key_file, &mut self.tls_ca_cert_file];
        let others =
            [&mut self.data_dir, &mut self.cluster_secret_file, &mut self.requirepass_file, &mut self.audit_log];
        for path in tls.into_iter().chain(others).chain([&mut self.unixsocket]).flatten() {
            *path = expand(path, std::env::home_dir().as_deref())?;
        }
        Ok(())
    }

    /// The password for clients, from the flag or the file.
    pub(super) fn password(&self) -> anyhow::Result<Option<Password>> {
        let (password, from) = match (&self.requirepass, &self.requirepass_file) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => bail!("requirepass and requirepass_file contradict each other: give one of them"),
            (Some(password), None) => (password.clone(), "requirepass".to_owned()),
            (None, Some(path)) => {
                let text = String::from_utf8(read_secret(path, "password")?);
                let text = text.ok().with_context(|| format!("the password {} is no text", path.display()))?;
                (Password::from(text), path.display().to_string())
            }
        };
        if password.reveal().is_empty() {
            bail!("the password is empty ({from}): leave it out for no password");
        }
        Ok(Some(password))
    }

    /// These settings, with those of `fallback` where they are absent.
    pub fn or(self, fallback: Settings) -> Settings {
        Settings {
            data_dir: self.data_dir.or(fallback.data_dir),
            listen: self.listen.or(fallback.listen),
            unixsocket: self.unixsocket.or(fallback.unixsocket),
            unixsocketperm: self.unixsocketperm.or(fallback.unixsocketperm),
            announce: self.announce.or(fallback.announce),
            behind_proxy: self.behind_proxy.or(fallback.behind_proxy),
            log_level: self.log_level.or(fallback.log_level),
            memory_bytes_max: self.memory_bytes_max.or(fallback.memory_bytes_max),
            clients_max: self.clients_max.or(fallback.clients_max),
            value_bytes_max: self.value_bytes_max.or(fallback.value_bytes_max),
            request_bytes_max: self.request_bytes_max.or(fallback.request_bytes_max),
            output_bytes_high_water: self.output_bytes_high_water.or(fallback.output_bytes_high_water),
            inflight_bytes_max: self.inflight_bytes_max.or(fallback.inflight_bytes_max),
            log_segment_bytes: self.log_segment_bytes.or(fallback.log_segment_bytes),
            log_bytes_max: self.log_bytes_max.or(fallback.log_bytes_max),
            free_bytes_floor: self.free_bytes_floor.or(fallback.free_bytes_floor),
            ballast_bytes: self.ballast_bytes.or(fallback.ballast_bytes),
            disk_stall_ms: self.disk_stall_ms.or(fallback.disk_stall_ms),
            io_threads: self.io_threads.or(fallback.io_threads),
            io_uring: self.io_uring.or(fallback.io_uring),
            realtime_writer: self.realtime_writer.or(fallback.realtime_writer),
            peers: self.peers.or(fallback.peers),
            join: self.join.or(fallback.join),
            join_token: self.join_token.or(fallback.join_token),
            stateful_set: self.stateful_set.or(fallback.stateful_set),
            kubernetes_node: self.kubernetes_node.or(fallback.kubernetes_node),
            peer_listen: self.peer_listen.or(fallback.peer_listen),
            cluster_secret_file: self.cluster_secret_file.or(fallback.cluster_secret_file),
            request_timeout_ms: self.request_timeout_ms.or(fallback.request_timeout_ms),
            election_timeout_ms: self.election_timeout_ms.or(fallback.election_timeout_ms),
            reads: self.reads.or(fallback.reads),
            follower_reads: self.follower_reads.or(fallback.follower_reads),
            sharding: self.sharding.or(fallback.sharding),
            voters_max: self.voters_max.or(fallback.voters_max),
            snapshot_bytes_per_second: self.snapshot_bytes_per_second.or(fallback.snapshot_bytes_per_second),
            place: self.place.or(fallback.place),
            replicas: self.replicas.or(fallback.replicas),
            repair_after: self.repair_after.or(fallback.repair_after),
            range_bytes_max: self.range_bytes_max.or(fallback.range_bytes_max),
            range_bytes_min: self.range_bytes_min.or(fallback.range_bytes_min),
            move_bytes_per_second: self.move_bytes_per_second.or(fallback.move_bytes_per_second),
            placement_paused: self.placement_paused.or(fallback.placement_paused),
            admin_listen: self.admin_listen.or(fallback.admin_listen),
            tls_listen: self.tls_listen.or(fallback.tls_listen),
            tls_announce: self.tls_announce.or(fallback.tls_announce),
            tls_cert_file: self.tls_cert_file.or(fallback.tls_cert_file),
            tls_key_file: self.tls_key_file.or(fallback.tls_key_file),
            tls_ca_cert_file: self.tls_ca_cert_file.or(fallback.tls_ca_cert_file),
            tls_auth_clients: self.tls_auth_clients.or(fallback.tls_auth_clients),
            tls13_only: self.tls13_only.or(fallback.tls13_only),
            admin_tls: self.admin_tls.or(fallback.admin_tls),
            config_set: self.config_set.or(fallback.config_set),
            audit_log: self.audit_log.or(fallback.audit_log),
            // Either form of the password replaces both forms of the fallback.
            requirepass_file: self
                .requirepass_file
                .clone()
                .or(fallback.requirepass_file.filter(|_| self.requirepass.is_none())),
            requirepass: self.requirepass.or(fallback.requirepass.filter(|_| self.requirepass_file.is_none())),
            protected_mode: self.protected_mode.or(fallback.protected_mode),
        }
    }
}

/// How a leader makes sure, before it answers a read, that no other leader was elected.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Reads {
    /// By a lease: a quorum has promised not to elect another leader for a while. Relies on clocks that run at the same rate.
    Lease,
    /// By asking a quorum each time. Does not rely on clocks.
    ReadIndex,
}

/// Whether clients need certificates.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum AuthClients {
    /// They are not asked for one.
    No,
    /// A client may have none, but one that it has must be valid.
    Optional,
    /// Clients without a valid certificate are refused.
    Yes,
}

/// The size that was given, or the default. It must be within these limits.
pub(super) fn bytes_in(name: &str, given: Option<ByteSize>, default: u64, min: u64, max: u64) -> anyhow::Result<usize> {
    let bytes = given.map_or(default, |size| size.0);
    if !(min..=max).contains(&bytes) {
        bail!("{name} is {}; it must be between {} and {}", ByteSize(bytes), ByteSize(min), ByteSize(max));
    }
    Ok(usize::try_from(bytes)?)
}

/// The same for a duration in milliseconds.
pub(super) fn ms_in(name: &str, given: Option<u64>, default: u64, min: u64, max: u64) -> anyhow::Result<Duration> {
    let ms = given.unwrap_or(default);
    if !(min..=max).contains(&ms) {
        bail!("{name} is {ms}; it must be between {min} and {max}");
    }
    Ok(Duration::from_millis(ms))
}
