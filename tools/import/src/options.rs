//! [`Options`]: the source, the target cluster and the policies of an import.

use std::path::PathBuf;

use dstore_resp_client::Target;
use dstore_transfer::selection::Selection;

use crate::source::SourceServer;

/// The server or file that an import reads.
#[derive(Clone)]
pub enum Source {
    /// A running server that applications are using. If the server is a node of a Redis Cluster, the import copies from all primaries of
    /// that Redis Cluster.
    Server(SourceServer),
    /// An `.rdb` file, an append-only file, a manifest or its directory; `-` for standard input.
    File(PathBuf),
}

/// What to do with keys and search indexes that the cluster has already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExistingDataPolicy {
    /// Fail before importing anything if the cluster has data.
    Refuse,
    /// Delete the existing data first.
    Delete,
    /// Keep the existing keys and indexes, unless the source has one of the same name.
    Keep,
    /// Keep all existing keys and indexes, and add only the missing ones from a snapshot of the source.
    Prefer,
}

/// The settings of one import.
#[derive(Clone)]
pub struct Options {
    /// The server or file to import.
    pub source: Source,
    /// The cluster to import into.
    pub target: Target,
    /// The keys to copy, and their databases in the cluster.
    pub selection: Selection,
    /// Whether the switch pauses all writes of the source. By default it does, unless the source has keys that are not selected.
    pub pauses: Option<bool>,
    /// Whether a server is read with SCAN even if it allows replicas.
    pub scans: bool,
    /// The policy for selected keys that the cluster already has.
    pub existing: ExistingDataPolicy,
    /// Number of connections that load keys.
    pub connections: usize,
    /// Directory for temporary files, such as the buffered replication stream.
    pub directory: PathBuf,
    /// Whether the source and the cluster are compared before the cutover.
    pub compares: bool,
    /// Whether keys that are never compared may be loaded into a cluster that evicts.
    pub accepts_eviction: bool,
    /// Whether a source that becomes unreachable after the cutover counts as stopped. Otherwise the import fails, and can be continued.
    pub accepts_unreachable_source: bool,
}
