//! Decides whether a node may start on data below [`LEVEL_MIN`], and takes the first step of its migration.
//!
//! After a migration, no program before 0.2.0 runs in the cluster. A node with peers cannot know that they have stopped, so it needs the
//! setting `migrate`. The fence in `IDENTITY` records that consent: an interrupted migration continues without the setting.

use std::path::Path;

use anyhow::{anyhow, bail, ensure};
use dstore_config::Config;
use dstore_config::data_dir::DataDir;
use dstore_config::identity::{Membership, node_text};
use dstore_node::offline::{last_level, last_member_count};
use dstore_node::{LEVEL_MAX, LEVEL_MIN, SYSTEM_RANGE};
use dstore_rpc::NodeId;
use dstore_storage::log::inspect::inspect;
use dstore_storage::{Log, MemoryEngine, Reader};
use dstore_storage_rocksdb::{Checked, RocksOptions};

/// Refuses a data directory that needs a migration without consent. Changes nothing.
///
/// # Errors
///
/// The directory is refused, is in use, or cannot be read.
pub fn check(config: &Config) -> anyhow::Result<()> {
    // `DataDir::open` reports an identity that cannot be read.
    let Ok(Some((identity, fence))) = DataDir::peek(&config.data_dir) else { return Ok(()) };
    if matches!(identity.membership, Membership::Planned(_)) && fence < LEVEL_MAX {
        return Err(unfinished_founding(&config.data_dir));
    }
    let (Membership::Member(plan) | Membership::Joined(plan)) = identity.membership else { return Ok(()) };
    if fence >= LEVEL_MIN || config.cluster.migrate {
        return Ok(());
    }
    let look = DataDir::look(&config.data_dir)?;
    if !look.log_dir().exists() {
        return Ok(());
    }
    let log = inspect(&look.log_dir())?;
    let (checked, nothing) = (Checked::new(&look.engine_dir(), &RocksOptions::default())?, MemoryEngine::new());
    let data = checked.view().map_or(&nothing as &dyn Reader, |view| view);
    let Some(level) = last_level(data, &log)?.filter(|level| *level < LEVEL_MIN) else { return Ok(()) };
    if last_member_count(data, &log)?.unwrap_or(plan.founders.len()) > 1 {
        bail!(
            "data directory {} is at feature level {level}, and this version serves from level {LEVEL_MIN} on. Nothing was changed. \
             Either run 0.2.0 on all nodes, run `dstore cluster upgrade --finalize`, and then upgrade as usual; or stop all nodes, \
             and start them with --migrate. If the other nodes have migrated already, start only this one with --migrate",
            look.path().display()
        );
    }
    Ok(())
}

/// Refuses a founder of an older version whose log has not begun. Only that log would tell which ranges its peers have founded.
///
/// # Errors
///
/// The directory is refused, or cannot be read.
pub fn check_founder(dir: &DataDir, founders: usize, log: &dyn Log) -> anyhow::Result<()> {
    let is_old = DataDir::peek(dir.path())?.is_some_and(|(_, fence)| fence < LEVEL_MAX);
    let has_begun = log.ranges().into_iter().any(|range| range != SYSTEM_RANGE);
    if is_old && founders > 1 && !has_begun { Err(unfinished_founding(dir.path())) } else { Ok(()) }
}

fn unfinished_founding(path: &Path) -> anyhow::Error {
    anyhow!(
        "an older version has begun to found the cluster of data directory {}. Let that version finish, and then upgrade; or, if \
         the cluster has never served, remove the data directories of all its nodes",
        path.display()
    )
}

/// Makes programs below [`LEVEL_MIN`] refuse the data directory, before this program adds to its log or data.
///
/// # Errors
///
/// The identity cannot be read or written.
pub fn fence(dir: &DataDir) -> anyhow::Result<()> {
    let is_old = DataDir::peek(dir.path())?.is_some_and(|(_, fence)| fence < LEVEL_MIN);
    if is_old && has_data(&dir.engine_dir()) {
        tracing::info!(
            "migrating {} to feature level {LEVEL_MIN}: versions before 0.2.0 cannot open it from now on",
            dir.path().display()
        );
    }
    DataDir::fence(dir.path(), LEVEL_MIN)?;
    Ok(())
}

fn has_data(dir: &Path) -> bool {
    std::fs::read_dir(dir).is_ok_and(|mut files| files.next().is_some())
}

/// Refuses to become a member of a cluster below [`LEVEL_MIN`]. The cluster tells its `level` only when it has recorded the node.
///
/// # Errors
///
/// The level is too low.
pub fn check_joined_level(level: u32, node: NodeId) -> anyhow::Result<()> {
    ensure!(
        level >= LEVEL_MIN,
        "the cluster is below feature level {LEVEL_MIN}, so this version cannot join it. Run `dstore cluster remove {}`, finalize the \
         cluster's upgrade to 0.2.0, and start this node again with an empty data directory",
        node_text(node)
    );
    Ok(())
}
