//! Checks at a start that data, log and key belong together, before anything of the data is changed or deleted.

use anyhow::{Context, ensure};
use dstore_config::data_dir::{DataDir, KEY};
use dstore_node::offline::{check_log, is_known_by_another_key};
use dstore_rpc::NodeId;
use dstore_storage::{Log, MemoryEngine, MemoryLog, Reader, SegmentLog};
use dstore_storage_rocksdb::Checked;

/// Opens the log with `open`, and refuses it unless it continues the data.
///
/// # Errors
///
/// The log is lost or damaged, or the data lacks entries that the log no longer has.
pub fn open_log(
    dir: &DataDir,
    data: &Checked,
    open: impl FnOnce() -> anyhow::Result<SegmentLog>,
) -> anyhow::Result<SegmentLog> {
    let nothing = MemoryEngine::new();
    let reader = data.view().map_or(&nothing as &dyn Reader, |view| view);
    let (manifest, log_dir) = (data.manifest().unwrap_or_else(|| dir.engine_dir()), dir.log_dir());
    let mismatch = || format!("{} and {} do not match", manifest.display(), log_dir.display());
    let check = |log: &dyn Log| check_log(reader, log).with_context(mismatch);
    // A new log would be in the way when the lost one is put back.
    if std::fs::read_dir(&log_dir).is_ok_and(|mut files| files.next().is_none()) {
        check(&MemoryLog::new())?;
    }
    let log = open()?;
    check(&log)?;
    Ok(log)
}

/// Refuses a node with another key than its cluster knows. No member would talk to it.
///
/// # Errors
///
/// The key differs, or the data cannot be read.
pub fn check_key(dir: &DataDir, data: &Checked, log: &dyn Log, node: NodeId) -> anyhow::Result<()> {
    let Some(view) = data.view() else { return Ok(()) };
    ensure!(
        !is_known_by_another_key(view, log, node.0, &dir.key().public().0)?,
        "{} was lost or replaced: the cluster knows this node by another key. Restore the file, or replace the node",
        dir.path().join(KEY).display()
    );
    Ok(())
}
