//! The settings of `dstore start`, one row each: flag, key of the TOML file, help, default, bounds and Redis's name.
//!
//! `row.rs` explains the parts of a row. Rules that span several settings are in `Settings::resolve`.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use serde::Deserialize;

use super::announce::AnnouncedAddress;
use super::cluster::PEERS_MAX;
use super::file::{decode, parse};
use super::home::expand;
use super::level::LogLevel;
use super::listen::ListenAddress;
use super::password::Password;
use super::period::Period;
use super::redis_conf::{RedisConf, is_redis_conf};
use super::redis_values::{self, Conversion, path, port};
use super::row::settings;
use super::size::{ByteSize, mib, tib};
use super::socket::SocketMode;
use super::{Config, USUAL_VALUE_BYTES_MAX, clients_bytes_max, segment_bytes_for, value_bytes_for};
use crate::memory;
use crate::private::{check_private, read_secret};
use crate::token::JoinToken;

/// The section of `--help` with the settings for clusters.
const CLUSTER: &str = "Cluster";

/// The section with the first policy of a cluster.
const PLACEMENT: &str = "Placement in a new cluster (later: dstore cluster placement)";

/// The section with the settings for backups.
const BACKUPS: &str = "Backups";

const DAY_MS: u64 = 86_400_000;

/// The section with the settings for TLS.
const TLS: &str = "TLS";

settings! {
    |given: &Settings, config: &Config|

    /// Directory for this node's data; created if it does not exist.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf;

    /// Address for Redis clients; port 0 selects a free port. [default: 127.0.0.1:6379, or none with tls-listen or unixsocket]
    #[arg(long, value_name = "HOST:PORT")]
    listen: ListenAddress,
        redis "port", get port(config.listen);

    /// Unix socket for Redis clients, instead of the port, or beside it if listen is given too. [default: none]
    #[arg(long, value_name = "PATH")]
    unixsocket: PathBuf,
        redis "unixsocket", get path(config.socket.as_ref().map(|socket| &socket.path));

    /// Permissions of that socket, in octal; clients need the right to write. [default: 700]
    #[arg(long, value_name = "MODE")]
    unixsocketperm: SocketMode,
        redis "unixsocketperm", get config.socket.as_ref().map(|socket| socket.mode).unwrap_or_default();

    /// Name or address, and port, that clients are told for this node; needed behind mapped ports. [default: those in listen]
    #[arg(long, value_name = "HOST[:PORT]")]
    announce: AnnouncedAddress;

    /// Clients reach all nodes by one address: call this node a primary, and move no client to another. [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    behind_proxy: bool => bool, default false;

    /// Log level: error, warn, info, debug or trace. [default: info]
    #[arg(long, value_name = "LEVEL", ignore_case = true)]
    log_level: LogLevel => LogLevel, default LogLevel::Info,
        redis "loglevel", convert redis_values::log_level;

    /// Memory of the node. The cache of records gets 3/8 of the first GiB and 5/8 of the rest. [default: a quarter of the machine's or the container's, at most 16GiB]
    #[arg(long, value_name = "SIZE")]
    memory_bytes_max: ByteSize => usize, default default_memory(given), within mib(16)..=tib(64),
        redis "memory-bytes-max", get config.node.memory_bytes_max;

    /// Maximum number of connected clients. [default: 10000]
    #[arg(long, value_name = "N")]
    clients_max: usize => usize, default 10_000,
        redis "maxclients", get config.node.clients_max, convert redis_values::count;

    /// Maximum size of a value, and of a single argument of a command. [default: nearly an eighth of the memory, from 64MiB to 512MiB]
    #[arg(long, value_name = "SIZE")]
    value_bytes_max: ByteSize => usize, default default_value(given)?, within mib(1)..=mib(512),
        limit commands.value_bytes_max = config.node.value_bytes_max,
        redis "proto-max-bulk-len", get config.node.value_bytes_max;

    /// Maximum size of a request with all its arguments, and of the commands queued by one MULTI. [default: half of the clients' memory, at most 1GiB]
    #[arg(long, value_name = "SIZE")]
    request_bytes_max: ByteSize => usize, default default_request(given)?, within mib(1)..=mib(1024),
        limit multi_bytes_max = config.node.request_bytes_max,
        redis "client-query-buffer-limit", get config.node.request_bytes_max;

    /// A client's requests are not read while it has more unsent replies than this. [default: 1MiB]
    #[arg(long, value_name = "SIZE")]
    output_bytes_high_water: ByteSize => usize, default mib(1), within ByteSize(16 << 10)..=mib(1024);

    /// While the unanswered requests of all clients exceed this, each client can have only one. [default: 64MiB]
    #[arg(long, value_name = "SIZE")]
    inflight_bytes_max: ByteSize => usize, default mib(64), within mib(1)..=tib(1);

    /// Size of a log file; an entry may fill half of it. [default: 136MiB, or room for one value of --value-bytes-max]
    #[arg(long, value_name = "SIZE")]
    log_segment_bytes: ByteSize => usize, default default_segment(given)?, within mib(1)..=mib(2048);

    /// Fill new log files with zeros, which makes later syncs quicker except on ZFS, btrfs and tmpfs. [default: true]
    #[arg(long, value_name = "BOOL", env = "DSTORE_LOG_ZERO_FILL")]
    log_zero_fill: bool => bool, default true;

    /// Codec of most data files: lz4 reads faster, zstd takes less space. [default: what the data directory had; lz4 for a new one]
    #[arg(long, value_name = "CODEC", ignore_case = true)]
    compression: Compression;

    /// Size at which the data is flushed and the log is cut; bounds the replay at a restart. [default: 256MiB]
    #[arg(long, value_name = "SIZE")]
    log_bytes_max: ByteSize => usize, default mib(256), within mib(4)..=tib(64),
        limit write_buffer_written_bytes_max = config.node.log_bytes_max / 4;

    /// Size up to which the log may grow while the archive lags; never more than half of the free disk space. [default: 10GiB, or four times
    /// `log_bytes_max` if that is more]
    #[arg(long, value_name = "SIZE")]
    archive_log_bytes_max: ByteSize => usize, default ByteSize((4 * given.log_bytes_max()?.0).max(10 << 30)), within mib(1)..=tib(256),
        limit archive_log_bytes_max = config.node.archive_log_bytes_max as u64;

    /// Free disk space below which writes that grow the data are refused; 0 for none. [default: 256MiB, or 5 % of a smaller disk]
    #[arg(long, value_name = "SIZE")]
    free_bytes_floor: ByteSize;

    /// Size of a reserve file that is deleted when the disk is full. [default: 64MiB, or 2 % of a smaller disk]
    #[arg(long, value_name = "SIZE")]
    ballast_bytes: ByteSize;

    /// A disk write that takes longer means that the disk is stalled, and another node should lead. [default: 300]
    #[arg(long, value_name = "MS")]
    // With a lower limit, normal pauses of a shared disk would cost a leader.
    disk_stall_ms: u64 => u64, default 300, within 50..=60_000,
        limit disk_stall = Duration::from_millis(config.node.disk_stall_ms);

    /// Threads that serve the sockets of clients and answer simple reads; 0: one thread does everything. [default: 0 with up to three
    /// cores, else half of them, at most 8]
    #[arg(long, value_name = "N", env = "DSTORE_IO_THREADS")]
    io_threads: usize,
        // Redis counts its main thread.
        redis "io-threads", get config.io_threads + 1, convert redis_values::threads;

    /// Read and write the sockets of many clients in one system call, where the kernel allows io_uring. [default: true]
    #[arg(long, value_name = "BOOL")]
    io_uring: bool => bool, default true;

    /// Give real-time priority to the thread that writes the log, where the kernel allows it. [default: true]
    #[arg(long, value_name = "BOOL")]
    realtime_writer: bool => bool, default true;

    /// Peer addresses of all founding nodes, including this one, in the same order on each of them. Without it the node
    /// forms a cluster of its own.
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', help_heading = CLUSTER)]
    peers: Vec<String>;

    /// Members of an existing cluster that a new node asks to join, in this order until one answers. Has no effect on a
    /// node that is a member already.
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', help_heading = CLUSTER)]
    join: Vec<String>;

    /// Token of an invitation (`dstore cluster invite`), for a new node that does not know the cluster's secret. It is told the secret,
    /// and stores it in the file for it.
    #[arg(long, value_name = "TOKEN", help_heading = CLUSTER)]
    join_token: JoinToken;

    /// Run as a pod of this StatefulSet: found or join its cluster, follow its number of replicas, and on SIGTERM wait until the
    /// cluster can spare this node. The Helm chart sets it.
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    stateful_set: String;

    /// The Kubernetes node that runs this pod. Its zone and its name become the place.
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    kubernetes_node: String;

    /// Address for other nodes, as they reach it; a new address if the node has moved. [default: where it was before;
    /// with peers, the only one of them whose address is this machine's]
    #[arg(long, value_name = "HOST:PORT", help_heading = CLUSTER)]
    peer_listen: String;

    /// File with the secret shared by all nodes of the cluster, at least 16 bytes. Required with peers, join and
    /// peer-listen. [default: SECRET in the data directory, where a node that was invited stores it]
    #[arg(long, value_name = "FILE", help_heading = CLUSTER)]
    cluster_secret_file: PathBuf;

    /// Maximum time for a command to wait for a leader and a quorum before it fails. [default: 5000]
    #[arg(long, value_name = "MS", help_heading = CLUSTER)]
    request_timeout_ms: u64, default 5000, within 100..=600_000,
        limit request_timeout = config.cluster.request_timeout;

    /// Time without a leader after which another is elected; the same on all nodes. [default: 700]
    #[arg(long, value_name = "MS", help_heading = CLUSTER)]
    // With a lower timeout, normal pauses of a shared machine would cause elections.
    election_timeout_ms: u64, default 700, within 100..=60_000,
        limit election_timeout = config.cluster.election_timeout,
        limit heartbeat_interval = config.cluster.heartbeat_interval(),
        limit lease = config.cluster.lease();

    /// How a leader confirms its leadership before it answers a read. [default: read-index]
    #[arg(long, value_name = "HOW", ignore_case = true, help_heading = CLUSTER)]
    reads: Reads, default Reads::ReadIndex,
        limit lease_reads = config.cluster.reads == Reads::Lease;

    /// Answer reads on followers, after asking the leader for its commit index. [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = CLUSTER)]
    follower_reads: bool, default false,
        limit follower_reads = config.cluster.follower_reads;

    /// Let a new cluster be split into ranges; with false it needs `dstore cluster enable-sharding` first. [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = CLUSTER)]
    sharding: bool, default true,
        limit allows_sharding = config.cluster.sharding;

    /// Migrate a cluster whose upgrade to 0.2.0 is not final. Stop all its nodes first. [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = CLUSTER)]
    migrate: bool => bool, default false;

    /// Maximum number of voters in the ranges that every node holds; the same on all nodes. [default: 3]
    #[arg(long, value_name = "N", help_heading = CLUSTER)]
    voters_max: usize, default 3, within 1..=PEERS_MAX,
        limit voters_max = config.cluster.voters_max;

    /// Maximum rate of all snapshots that this node sends, per second; 0 for no limit. [default: 64MiB; with sharding, the
    /// rate of moves]
    #[arg(long, value_name = "SIZE", help_heading = CLUSTER)]
    snapshot_bytes_per_second: ByteSize;

    /// Where this node is, from the widest place to the narrowest: zone=a,host=m1. Copies of a range avoid sharing a place.
    #[arg(long, value_name = "NAME=VALUE,...", value_delimiter = ',', help_heading = CLUSTER)]
    place: Vec<String>,
        limit place = config.cluster.place.clone(),
        redis "availability-zone", get config.cluster.zone().unwrap_or_default();

    /// Voting copies of each range. [default: voters-max; 5 with five or six founders, and so on]
    #[arg(long, value_name = "N", help_heading = PLACEMENT)]
    replicas: u32;

    /// The replicas of a node that is silent for so long are copied elsewhere. [default: 5m]
    #[arg(long, value_name = "TIME", help_heading = PLACEMENT)]
    repair_after: Period;

    /// A larger range is split. [default: 4GiB, and only if the cluster needs the room]
    #[arg(long, value_name = "SIZE", help_heading = PLACEMENT)]
    range_bytes_max: ByteSize;

    /// No split for balance makes a smaller range. [default: 32MiB]
    #[arg(long, value_name = "SIZE", help_heading = PLACEMENT)]
    range_bytes_min: ByteSize;

    /// Maximum rate at which each node sends ranges to others; 0 for no limit. [default: 128MiB]
    #[arg(long, value_name = "SIZE", help_heading = PLACEMENT)]
    move_bytes_per_second: ByteSize;

    /// Do not split, merge, balance or repair without a command. [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = PLACEMENT)]
    placement_paused: bool, default false;

    /// Where the nodes keep backups and an archive of all writes: s3://BUCKET/PREFIX, or a directory that they share. The same on all
    /// nodes. [default: none]
    #[arg(long, value_name = "PLACE", help_heading = BACKUPS)]
    backup_to: PathBuf;

    /// File with the key that encrypts the backups, readable only by its owner. [default: none]
    #[arg(long, value_name = "FILE", help_heading = BACKUPS)]
    backup_key_file: PathBuf;

    /// Peer address or id of the only node that takes backups; for a directory that the nodes do not share. [default: any node]
    #[arg(long, value_name = "NODE", help_heading = BACKUPS)]
    backup_node: String;

    /// Time between two backups. [default: 1d]
    #[arg(long, value_name = "TIME", help_heading = BACKUPS)]
    backup_every: Period, default Period(DAY_MS);

    /// Backups and archived writes are removed unless they are needed to go back by this time. [default: 7d]
    #[arg(long, value_name = "TIME", help_heading = BACKUPS)]
    backup_keep_for: Period, default Period(7 * DAY_MS);

    /// Bytes of data that a backup reads per second; 0 for no limit. [default: 64MiB]
    #[arg(long, value_name = "SIZE", help_heading = BACKUPS)]
    backup_bytes_per_second: ByteSize, default mib(64);

    /// Address for metrics and health checks over HTTP. [default: none]
    #[arg(long, value_name = "HOST:PORT")]
    admin_listen: ListenAddress;

    /// Address for Redis clients with TLS, instead of the plain one, or beside it if listen is given too. [default: none]
    #[arg(long, value_name = "HOST:PORT", help_heading = TLS)]
    tls_listen: ListenAddress,
        redis "tls-port", get port(config.tls.as_ref().and_then(|tls| tls.listen));

    /// Name or address, and port, that clients with TLS are told for this node. [default: from announce, or those in tls-listen]
    #[arg(long, value_name = "HOST[:PORT]", help_heading = TLS)]
    tls_announce: AnnouncedAddress;

    /// File with the node's certificate, and those of intermediate authorities, in PEM format. A new file is noticed
    /// within seconds. `dstore cert` makes certificates.
    #[arg(long, value_name = "FILE", help_heading = TLS)]
    tls_cert_file: PathBuf,
        redis "tls-cert-file", get path(config.tls.as_ref().map(|tls| &tls.files.certificate));

    /// File with its key, readable only by its owner.
    #[arg(long, value_name = "FILE", help_heading = TLS)]
    tls_key_file: PathBuf,
        redis "tls-key-file", get path(config.tls.as_ref().map(|tls| &tls.files.key));

    /// File with the authorities whose certificates clients may have. Required unless tls-auth-clients is no.
    #[arg(long, value_name = "FILE", help_heading = TLS)]
    tls_ca_cert_file: PathBuf,
        redis "tls-ca-cert-file", get path(config.tls.as_ref().and_then(|tls| tls.files.authority.as_ref()));

    /// Whether clients need certificates. [default: yes]
    #[arg(long, value_name = "WHETHER", ignore_case = true, help_heading = TLS)]
    tls_auth_clients: AuthClients, default AuthClients::Yes,
        redis "tls-auth-clients", get config.tls.as_ref().map_or(AuthClients::Yes, |tls| tls.files.auth_clients).name();

    /// The field of a client's certificate that names its user. Such a client needs no password. [default: off]
    #[arg(long, value_name = "FIELD", ignore_case = true, help_heading = TLS)]
    tls_auth_clients_user: CertificateUser, default CertificateUser::Off,
        redis "tls-auth-clients-user", get config.tls.as_ref().map_or(CertificateUser::Off, |tls| tls.files.user).name();

    /// Refuse clients that speak only TLS 1.2. [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = TLS)]
    tls13_only: bool, default false;

    /// Use TLS for metrics and health checks too. [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", help_heading = TLS)]
    admin_tls: bool, default false;

    /// A setting that CONFIG SET changes for one node, to apply at each start: "timeout 300". Repeat it for each. [default: none]
    #[arg(long, value_name = "NAME VALUE")]
    config_set: Vec<String>;

    /// File for logins, refused commands and changes of users and settings, as lines of JSON. [default: none]
    #[arg(long, value_name = "FILE")]
    audit_log: PathBuf;

    /// File with the password for clients, readable only by its owner. Comment lines and surrounding white space are ignored. A new
    /// password is noticed within seconds.
    #[arg(long, value_name = "FILE")]
    requirepass_file: PathBuf;

    /// The password for clients. A file is safer: until the node has started, every user of the machine can read this
    /// flag, and the shell stores it in its history.
    #[arg(long, value_name = "PASSWORD", conflicts_with = "requirepass_file")]
    requirepass: Password;

    /// Refuse to listen on public addresses without a password. [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    protected_mode: bool => bool, default true;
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
        for path in self.paths_mut() {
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
    pub fn or(self, mut fallback: Settings) -> Settings {
        // Either form of the password replaces both forms of the fallback.
        if self.requirepass.is_some() || self.requirepass_file.is_some() {
            fallback.requirepass = None;
            fallback.requirepass_file = None;
        }
        self.merge(fallback)
    }
}

fn default_memory(given: &Settings) -> ByteSize {
    ByteSize(if given.stateful_set.is_some() { memory::share_in_pod() } else { memory::share() })
}

/// One request may take half of the clients' memory at most.
fn default_request(given: &Settings) -> anyhow::Result<ByteSize> {
    let clients_bytes = clients_bytes_max(given.memory_bytes_max()?.try_into()?, given.value_bytes_max()?.try_into()?);
    Ok(mib(1024).min(ByteSize(clients_bytes as u64 / 2)))
}

fn default_segment(given: &Settings) -> anyhow::Result<ByteSize> {
    let value_bytes = given.value_bytes_max.map_or(Ok(USUAL_VALUE_BYTES_MAX), TryInto::try_into)?;
    Ok(ByteSize(segment_bytes_for(value_bytes)))
}

/// Redis's limit, as far as the memory and a given size of requests allow it.
fn default_value(given: &Settings) -> anyhow::Result<ByteSize> {
    let bytes = value_bytes_for(given.memory_bytes_max()?.try_into()?) as u64;
    let request_bytes = given.request_bytes_max.map_or(u64::MAX, |size| size.0.max(USUAL_VALUE_BYTES_MAX as u64));
    Ok(mib(512).min(ByteSize(bytes.min(request_bytes))))
}

/// How a leader makes sure, before it answers a read, that no other leader was elected.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Reads {
    /// By a lease: a quorum has promised not to elect another leader for a while. Reads can be stale if a clock stops.
    Lease,
    /// By hearing from a quorum after the read has arrived. Does not rely on clocks.
    ReadIndex,
}

/// How most data files are compressed.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Compression {
    /// Reads of uncached data and compactions take less processor time.
    Lz4,
    /// The files are smaller.
    Zstd,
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

impl AuthClients {
    fn name(self) -> &'static str {
        match self {
            AuthClients::No => "no",
            AuthClients::Optional => "optional",
            AuthClients::Yes => "yes",
        }
    }
}

/// The field of a client's certificate that names its user.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum CertificateUser {
    /// None: a client logs in with a password.
    Off,
    /// The common name of its subject.
    #[serde(rename = "CN", alias = "cn")]
    #[value(name = "CN")]
    CommonName,
}

impl CertificateUser {
    fn name(self) -> &'static str {
        match self {
            CertificateUser::Off => "off",
            CertificateUser::CommonName => "CN",
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use clap::{Args, Command};

    use super::*;

    /// The keys in the reference's tables, with their defaults.
    fn reference() -> BTreeMap<&'static str, &'static str> {
        let page = include_str!("../../../../docs/reference/configuration.md");
        let tables = page.split("\n\n").filter(|block| block.starts_with("| key | default |"));
        let key_and_default = |line: &'static str| {
            let cells = Vec::from_iter(line.split('|').map(|cell| cell.trim_matches([' ', '`'])));
            (cells[1], cells[2])
        };
        tables.flat_map(|table| table.lines().skip(2)).map(key_and_default).collect()
    }

    #[test]
    fn the_reference_has_a_row_for_each_setting_and_no_other() {
        let command = Settings::augment_args(Command::new("start"));
        let declared = BTreeSet::from_iter(command.get_arguments().map(|flag| flag.get_id().as_str()));
        let documented = BTreeSet::from_iter(reference().into_keys());
        let differing = Vec::from_iter(declared.symmetric_difference(&documented));
        assert!(differing.is_empty(), "add or remove the rows of {differing:?} in docs/reference/configuration.md");
    }

    #[test]
    fn a_default_from_the_reference_leaves_the_node_config_as_it_is() {
        let base = Settings { memory_bytes_max: Some(mib(4096)), ..Settings::default() };
        let expected = NodeConfig::resolve(&base).unwrap();
        let mut checked = 0;
        for (key, default) in reference() {
            // A default that is described in words is not TOML.
            if let Ok(given) = toml::from_str::<Settings>(&format!("{key} = {default}")) {
                assert_eq!(NodeConfig::resolve(&given.or(base.clone())).unwrap(), expected, "{key}");
                checked += 1;
            }
        }
        assert!(checked >= 10, "only {checked} defaults were read");
    }

    #[test]
    fn paths_are_found_by_their_type() {
        let mut given: Settings = toml::from_str("data_dir = 'a'\nstateful_set = 'b'\naudit_log = 'c'").unwrap();
        assert_eq!(Vec::from_iter(given.paths_mut().map(|path| path.display().to_string())), ["a", "c"]);
    }
}
