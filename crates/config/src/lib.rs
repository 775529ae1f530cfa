//! A node's settings, identity, data directory, secrets and TLS files, and the limits of its machine.
//!
//! The node and the operators' tools share this code, so both read the same files by the same rules. It imports no tool.
//! Read [`Settings`] first, which resolves to a [`Config`], and then [`data_dir::DataDir`].

mod cgroup;
pub mod clock;
mod config;
pub mod data_dir;
pub mod descriptors;
pub mod identity;
pub mod memory;
pub mod non_member;
pub mod ports;
pub mod private;
pub mod processors;
pub mod random;
pub mod realtime;
pub mod secret_text;
pub mod secrets;
pub mod shell;
pub mod socket_file;
pub mod space;
pub mod terminal;
pub mod tls;
pub mod token;

pub use self::config::{
    AuthClients, BackupConfig, ByteSize, CertificateUser, ClusterConfig, Compression, Config, LogLevel, NodeConfig,
    PeerAddress, Period, PodConfig, Reads, RedisConf, Settings, TlsFiles,
};

/// By how much threads for searches, browsing, snapshots, backups and checksums lower their priority. They still get a quarter of a busy processor.
pub const YIELDING: i32 = 5;
