//! The part of `dstore undo` that writes to the cluster. It restores keys to their earlier values while clients continue to write.
//!
//! To avoid overwriting a client's write, each key is updated by compare-and-set: read it, decide, and write only if its version is
//! unchanged. After a conflict or a lost reply, the key is read again. An interrupted undo therefore needs no record of the keys it has
//! finished.
//!
//! A key that is in use would never pass that check. It is merged instead, by commands that only add what is missing.

mod definitions;
mod in_place;
mod merge;
mod writer;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) use self::definitions::{Definition, DefinitionContent, DefinitionState, DefinitionWriter};
pub(crate) use self::merge::MergeCounts;
pub(crate) use self::writer::KeyReverter;
use anyhow::Context as _;
use dstore_resp::{DatabaseCount, Reply};
use dstore_resp_client::{Connection, Target, cluster_time_ms, info_field, is_permanent_error};

/// The prefix of the temporary keys that an undo creates in the cluster.
pub(crate) const TEMPORARY_KEY_PREFIX: &str = "dstore:undo:";

/// The keys that an undo merges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MergeScope {
    /// Every key that differs from its old value.
    All,
    /// Only the keys that were deleted or replaced as a whole.
    Recreated,
}

/// The options of an undo, which decide the keys that it may change.
#[derive(Clone)]
pub(crate) struct UndoOptions {
    /// Whether the undo may overwrite an existing key with its old value.
    pub(crate) overwrites: bool,
    /// The keys that get their missing old elements, if any.
    pub(crate) merges: Option<MergeScope>,
    /// Whether this is a dry run, which writes nothing.
    pub(crate) is_dry: bool,
    /// The undo never changes a key whose current version has at least the time of this one, so that newer writes are kept.
    pub(crate) protected_version: u64,
    /// The undo's id, which follows [`TEMPORARY_KEY_PREFIX`] in temporary keys. It is the same in all runs of one undo.
    pub(crate) id: String,
    /// A directory for anonymous temporary files.
    pub(crate) directory: PathBuf,
    /// When this flag is set, the undo stops with an error.
    pub(crate) is_stopped: Arc<AtomicBool>,
}

impl UndoOptions {
    fn check_interrupt(&self) -> anyhow::Result<()> {
        anyhow::ensure!(!self.is_stopped.load(Ordering::Relaxed), "interrupted");
        Ok(())
    }
}

/// The outcome of an undo for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyOutcome {
    /// The key was missing, and is restored.
    Added,
    /// The key had changed, and has its old value again.
    Replaced,
    /// The key is in use, and has got the old elements that it lacked.
    Merged(MergeCounts),
    /// The old value is in another database, and the key itself is left alone.
    Beside,
    /// The undo deletes the key, because it did not exist at the undo's target time.
    Removed,
    /// The key already matches the earlier state.
    Same,
    /// The old value has expired by now, so the key is left alone.
    Expired,
    /// The key has changed, and [`UndoOptions::overwrites`] is off.
    Differs,
    /// The key is left alone, because a newer write or deletion must be kept.
    Protected,
    /// The key could not be written, for the given reason.
    Failed(String),
}

/// Whether a database has no keys. False if the user may not look.
///
/// # Errors
///
/// The cluster cannot be reached for minutes.
pub(crate) fn is_database_empty(target: &Target, database: u8) -> anyhow::Result<bool> {
    match Connection::to_cluster(target).run_with_retries(database.into(), |client| client.call(&["DBSIZE"])) {
        Err(error) if is_permanent_error(&error) => Ok(false),
        reply => Ok(reply? == Reply::Integer(0)),
    }
}

/// Reads how many databases the cluster has.
///
/// # Errors
///
/// The cluster cannot be reached for minutes.
pub(crate) fn read_database_count(target: &Target) -> anyhow::Result<DatabaseCount> {
    let count = Connection::to_cluster(target).count_cluster_databases()?;
    Ok(DatabaseCount::MAX.database(count.saturating_sub(1)).map_or(DatabaseCount::MAX, DatabaseCount::up_to))
}

/// Reads the cluster's id, and its time in milliseconds since the Unix epoch.
///
/// # Errors
///
/// The server denies TIME or INFO, cannot be reached for minutes, or is not DSTORE.
pub(crate) fn read_cluster_id_and_time(target: &Target) -> anyhow::Result<(String, u64)> {
    let mut cluster = Connection::to_cluster(target);
    let (now_ms, info) = (cluster.run_with_retries(0, cluster_time_ms)?, cluster.info("raft")?);
    let id = info_field(&info, "raft_cluster").context("--connect names no node of dstore")?;
    Ok((id.to_owned(), now_ms.try_into()?))
}

/// Whether writes to a database may evict other keys.
///
/// # Errors
///
/// The cluster denies INFO, or cannot be reached for minutes.
pub(crate) fn has_eviction_enabled(target: &Target, database: u8) -> anyhow::Result<bool> {
    let mut cluster = Connection::to_cluster(target);
    if let Some(own) = info_field(&cluster.info("databases")?, &format!("dstore_db{database}")) {
        return Ok(!own.split(',').any(|part| ["maxmemory=0", "policy=noeviction"].contains(&part)));
    }
    let shared = cluster.info("memory")?;
    Ok(info_field(&shared, "maxmemory") != Some("0") && info_field(&shared, "maxmemory_policy") != Some("noeviction"))
}
