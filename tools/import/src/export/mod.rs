//! Copies a running cluster into a running Redis, Valkey or other DSTORE, the *target*: `dstore export redis://HOST`.
//!
//! The export notes the end of the cluster's logs, and copies all keys. From then on it copies each key that the logs name, as a whole and
//! with the value that it has by then. Three things follow:
//!
//! - The order of changes does not matter, repeated changes cost one copy, and every write to the target can be repeated.
//! - Expiry times stay the real ones, unlike in an import. If the target expires a key while its renewal is on the way, the renewal
//!   copies the key again.
//! - The target has no state of one moment until the cluster's writes are paused.
//!
//! | module | contents |
//! |---|---|
//! | `options`, `progress` | the interface to the command line |
//! | `capabilities`, `preflight` | what the target can hold; the checks and warnings at the start |
//! | `copier`, `writes` | copy and compare keys; send writes to the target |
//! | `batches` | works on several batches of keys at a time |
//! | `libraries`, `search` | function libraries; search indexes, aliases and dictionaries |
//! | `receipts` | the receipts of KV.ONCE, for another DSTORE |
//! | `costly` | large keys, which are copied less often and lengthen the pause |
//! | `mirror` | keeps the target up to date, and finds the keys that differ |
//! | `cutover` | pauses the cluster's writes for the switch |
//!
//! Start with [`export`].

mod batches;
mod capabilities;
mod copier;
mod costly;
mod cutover;
mod libraries;
mod mirror;
mod options;
mod preflight;
mod progress;
mod receipts;
mod search;
mod writes;

use dstore_resp_client::Connection;
use dstore_transfer::changes::ChangeLog;

use self::capabilities::TargetCapabilities;
use self::copier::KeyCopier;
use self::mirror::Mirror;
pub use self::options::ExportOptions;
pub use self::progress::{ExportLag, ExportOperator, ExportPhase, LiveExportSummary};
use crate::collector::ChangeCollector;

/// Copies the cluster into the target. With [`ExportOptions::follows`], it goes on until the operator has moved the applications.
///
/// # Errors
///
/// The target is unfit or full, a side cannot be reached for minutes, or the cluster has accepted a write during the switch.
pub fn export(
    options: &ExportOptions,
    log: Box<dyn ChangeLog>,
    operator: &mut dyn ExportOperator,
) -> anyhow::Result<LiveExportSummary> {
    preflight::check_different_servers(options)?;
    let mut cluster = Connection::to_cluster(&options.cluster).with_wait_notices(operator.messenger());
    let mut target = Connection::to_export_target(&options.target).with_wait_notices(operator.messenger());
    let needed =
        options.selection.named_databases().map(|(_, to)| to + 1).fold(cluster.count_cluster_databases()?, u64::max);
    let capabilities = TargetCapabilities::probe(&mut target, needed)?;
    preflight::check_and_warn(options, &mut cluster, &mut target, &capabilities, operator)?;
    // The log is read before the target is emptied, so that a missing right destroys nothing.
    let changes = ChangeCollector::start(log, &options.selection, &options.directory)?;
    if options.deletes_existing {
        preflight::delete_existing_data(&mut target, &capabilities, &options.selection)?;
    }
    let sides = KeyCopier {
        cluster,
        target,
        capabilities,
        selection: options.selection.clone(),
        directory: options.directory.clone(),
    };
    let mut mirror = Mirror::new(options, sides, changes, operator)?;
    mirror.copy_everything()?;
    if options.follows {
        mirror.follow_until_next_step()?;
    }
    let missing_users = preflight::find_missing_users(&mut mirror.sides.cluster, &mut mirror.sides.target)?;
    let summary = if options.follows {
        cutover::switch(options, &mut mirror)?
    } else {
        mirror.verify_everything()?;
        mirror.verify_without_pause()?
    };
    let has_downgraded_streams = mirror.sides.capabilities.values.has_downgraded_streams();
    Ok(LiveExportSummary { missing_users, has_downgraded_streams, ..summary })
}
