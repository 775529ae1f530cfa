//! The cluster's side of `dstore undo`: gives keys the values of an earlier state, while clients write.
//!
//! Each key goes through one loop: look at it, decide, and write under a condition that the cluster checks. If the condition fails or
//! the reply is lost, the loop begins again. So no write is repeated blindly, and nothing needs to be remembered between two runs.
//!
//! | module | contents |
//! |---|---|
//! | `writer` | the loop |
//! | `old_value` | an old value as a payload, as commands, and as a digest |

mod old_value;
mod writer;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use bytes::Bytes;
use dstore_rdb::{Element, Kind, StreamExtras};
use dstore_resp::Reply;

pub use self::writer::Writer;
use crate::connection::{Connection, field};
use crate::survey::cluster_time_ms;
use crate::target::Target;

/// The names of all temporary keys begin with this.
pub const TEMPORARY_PREFIX: &str = "dstore:undo:";

/// Takes the elements of a collection.
pub type ElementSink<'a> = dyn FnMut(Element<'_>) -> anyhow::Result<()> + 'a;

/// The earlier state. It is a trait because this crate knows neither the engine nor evaluation.
pub trait Past {
    /// The reply to a command that only reads.
    ///
    /// # Errors
    ///
    /// The data cannot be read, or the reply is an error.
    fn call(&self, database: u64, args: &[Bytes]) -> anyhow::Result<Reply>;

    /// Passes the elements of a collection to `sink`, without keeping them.
    ///
    /// # Errors
    ///
    /// The data cannot be read, or `sink` has failed.
    fn each_element(
        &self,
        database: u64,
        name: &[u8],
        sink: &mut ElementSink<'_>,
    ) -> anyhow::Result<Option<StreamExtras>>;
}

/// What an undo may do.
pub struct Rules {
    /// Whether changed keys are set back.
    pub overwrites: bool,
    /// Whether it only looks.
    pub is_dry: bool,
    /// A key with this version or a higher one is never changed.
    pub protected_version: u64,
    /// Follows [`TEMPORARY_PREFIX`]. It is the same in all runs of one undo.
    pub id: String,
    /// A directory for files without names.
    pub directory: PathBuf,
    /// Ends the work with an error when it is set.
    pub is_stopped: Arc<AtomicBool>,
}

impl Rules {
    fn check_interrupt(&self) -> anyhow::Result<()> {
        anyhow::ensure!(!self.is_stopped.load(Ordering::Relaxed), "interrupted");
        Ok(())
    }
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueType {
    /// A string.
    String,
    /// A hash, list, set, sorted set or stream.
    Collection(Kind),
    /// A JSON document.
    Document,
    /// A dictionary of suggestions.
    Suggestions,
    /// A vector set.
    VectorSet,
}

/// A key in the earlier state.
#[derive(Clone, Copy, Debug)]
pub struct OldKey {
    /// Its type.
    pub value_type: ValueType,
    /// Its version, if an equal version in the cluster proves an equal value.
    pub version: Option<u64>,
    /// When it expires, in milliseconds since the Unix epoch.
    pub deadline_ms: Option<i64>,
    /// The size of its records.
    pub bytes: u64,
    /// Whether the archive has a newer change that must stay, and that no version shows.
    pub is_protected: bool,
}

/// What has become of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It was missing, and is back.
    Added,
    /// It had changed, and is set back.
    Replaced,
    /// It did not exist then, and is deleted.
    Removed,
    /// It is as it was.
    Same,
    /// Its old deadline has passed, so it is left alone.
    Expired,
    /// It has changed, and [`Rules::overwrites`] is off.
    Differs,
    /// A protected write or deletion wins.
    Protected,
    /// It could not be written, for this reason.
    Failed(String),
}

/// The id of a cluster, and its time in milliseconds since the Unix epoch.
///
/// # Errors
///
/// It denies that, cannot be reached for minutes, or is another kind of server.
pub fn identify(target: &Target) -> anyhow::Result<(String, u64)> {
    let mut cluster = Connection::to_cluster(target);
    let (now_ms, info) = (cluster.run(0, cluster_time_ms)?, cluster.info("raft")?);
    let id = field(&info, "raft_cluster").context("--connect names no node of dstore")?;
    Ok((id.to_owned(), now_ms.try_into()?))
}

/// Whether writes to a database may evict other keys.
///
/// # Errors
///
/// The cluster denies INFO, or cannot be reached for minutes.
pub fn evicts(target: &Target, database: u8) -> anyhow::Result<bool> {
    let mut cluster = Connection::to_cluster(target);
    if let Some(own) = field(&cluster.info("databases")?, &format!("dstore_db{database}")) {
        return Ok(!own.split(',').any(|part| ["maxmemory=0", "policy=noeviction"].contains(&part)));
    }
    let shared = cluster.info("memory")?;
    Ok(field(&shared, "maxmemory") != Some("0") && field(&shared, "maxmemory_policy") != Some("noeviction"))
}
