//! [`Options`]: what to import, and how.

use std::path::PathBuf;

use crate::source::Server;
use crate::target::Target;

/// Where data comes from.
#[derive(Clone)]
pub enum Source {
    /// A server that applications still use. A node of a Redis Cluster stands for all its primaries.
    Server(Server),
    /// An `.rdb` file, an append-only file, a manifest or its directory; `-` for standard input.
    File(PathBuf),
}

/// What to do with keys and search indexes that the cluster has already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// Refuse to begin.
    Refuse,
    /// Delete them first.
    Delete,
    /// Keep those that the source does not have.
    Keep,
    /// Keep all of them, and add those of a snapshot that are missing.
    Prefer,
}

/// How to import.
#[derive(Clone)]
pub struct Options {
    /// Where data comes from.
    pub source: Source,
    /// Where it goes.
    pub target: Target,
    /// What happens to keys of the cluster.
    pub existing: Existing,
    /// Number of connections that load keys.
    pub connections: usize,
    /// Directory for what the source sends while the cluster is busy.
    pub directory: PathBuf,
    /// Whether both sides are compared before the switch.
    pub compares: bool,
}
