//! Copies data into a DSTORE cluster from a running Redis or Valkey server, a whole Redis Cluster, or RDB and AOF files.
//!
//! The import is a client of both sides: the *source* (Redis) and the *cluster* (DSTORE). It connects to the source as a replica, so it
//! receives an RDB snapshot and then every later write, while applications keep using the source. It ends with the *cutover*: the source's
//! writes are paused, the cluster catches up, and the operator switches the applications over.
//!
//! ```text
//! source --> ReplicationLink --> disk queue --RDB-------> ParallelKeyLoader ----RESTORE, in parallel------> cluster
//!                                          \--commands--> ReplicationFollower --MULTI ... EXEC, in order--> cluster
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `live`, `cutover`, `replay` | the steps of an import from a server, and from files (which `files` finds) |
//! | `scan` | the import from a server that refuses replicas |
//! | `primaries`, `layout`, `attach` | the servers of the source, which of them has a key, and a link to each |
//! | `source`, `spool`, `upstream` | a replication link, and the queue on disk between it and the cluster |
//! | `snapshot`, `value`, `load` | keys of the RDB: small ones restored as they are, large collections piece by piece |
//! | `changes`, `translate`, `follow` | commands after the RDB |
//! | `indexes`, `definitions` | search indexes in the RDB and in commands |
//! | [`dstore_transfer`] | read, write, stage and compare values; one file for each type |
//! | `moves`, `slots` | the slots of a Redis Cluster whose keys need a comparison because they have moved |
//! | `applier`, `checkpoint`, `presence` | execute each transaction exactly once, despite failures; allow one import at a time |
//! | `deadlines`, `expiry` | postpone expiry times (*deadlines*), so that only the source expires keys; restore them at the end |
//! | `unverified`, `verify`, `compare`, `download` | compare both sides while the source changes, and repair what differs |
//! | [`export`] | the opposite direction, from a cluster into a running server; it shares the comparison and the write pause too |
//! | `counts` | the keys and changes that were read, but not loaded |
//! | `overwrites`, `missing` | the cluster's own keys: count those that are overwritten; add only what it lacks |
//! | `settings` | the settings of modules, and whether CLUSTER answers |
//! | `shared` | keep an import of selected keys away from the libraries and indexes of other applications |
//! | `collector` | collect the names of changed keys, on a thread of its own |
//! | `databases` | add the databases that the cluster lacks |
//! | `write_pause`, `preflight` | pause writes at the source; find out whether that is safe |
//!
//! Start with [`import`].

mod applier;
mod attach;
mod changes;
mod checkpoint;
mod collector;
mod compare;
mod counts;
mod cutover;
mod databases;
mod deadlines;
mod definitions;
mod download;
mod expiry;
pub mod export;
mod files;
mod follow;
mod indexes;
mod layout;
mod live;
mod load;
mod missing;
mod moves;
mod options;
mod overwrites;
mod preflight;
mod presence;
mod primaries;
mod progress;
mod replay;
mod report;
mod scan;
mod settings;
mod shared;
mod slots;
mod snapshot;
mod source;
mod spool;
mod translate;
mod unverified;
mod upstream;
mod value;
mod verify;
mod write_pause;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use anyhow::anyhow;
use dstore_resp_client::{FIRST_CONNECT_TIMEOUT, Target};

pub use self::applier::CHECKPOINT_KEY;
pub use self::missing::IMPORT_TEMPORARY_KEY_PREFIX;
pub use self::options::{ExistingDataPolicy, Options, Source};
pub use self::progress::{
    CappedListing, Doubt, DoubtKind, ImportEventObserver, ImportOperator, ImportPhase, ImportSummary, RdbLoadProgress,
    ReplicationProgress,
};
pub use self::source::SourceServer;

use self::applier::TransactionApplier;
use self::deadlines::{ExpiryPostponer, PostponedExpiryKinds};
use self::report::ImportReport;

/// Imports a file, or follows a server until the operator has moved the applications to the cluster.
///
/// If the import fails while it follows a server, calling this function again resumes from the last checkpoint.
///
/// # Errors
///
/// The source or the cluster cannot be reached for minutes, the source sends something unknown, or the cluster's data is not this import's.
pub fn import(
    options: &Options,
    operator: &mut dyn ImportOperator,
    observer: Arc<dyn ImportEventObserver>,
) -> anyhow::Result<ImportSummary> {
    let report = ImportReport::new(observer);
    let mut applier = TransactionApplier::new(&options.target, &report)?;
    applier.select(&options.selection)?;
    let deadlines = ExpiryPostponer::new(&report);
    let run = || match &options.source {
        Source::File(path) => replay::import_files(options, path, &mut applier, &deadlines, operator),
        Source::Server(server) if options.existing == ExistingDataPolicy::Prefer => {
            live::copy_snapshot(options, server, &mut applier, &deadlines, operator)
        }
        Source::Server(server) => live::run_live_import(options, server, &mut applier, &deadlines, operator),
    };
    // A panic must not leave expiry times postponed either.
    let result = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err(anyhow!("the import has crashed")));
    if result.is_ok() {
        return applier.finish_import().and(result).map(|summary| report.add_counters_to_summary(summary));
    }
    if let count @ 1.. = report.add_counters_to_summary(ImportSummary::default()).overwritten.count {
        report.print_message(&format!("{count} keys of the cluster were overwritten so far"));
    }
    if deadlines.postponed_expiry_kinds() != PostponedExpiryKinds::Nothing {
        // Restore expiry times even on failure: if the source is gone for good, the operator may use the partial import.
        let restored = options.target.connect_within(FIRST_CONNECT_TIMEOUT).and_then(|_| {
            expiry::restore_postponed_expiries(
                &options.target,
                deadlines.postponed_expiry_kinds(),
                &mut applier,
                operator,
            )
        });
        if let Err(error) = restored {
            report.print_message(&format!(
                "imported keys do not expire yet ({error:#}): continue the import, or run dstore import --restore-deadlines"
            ));
            return result;
        }
    }
    applier.abandon_import();
    result
}

/// Restores the original expiry times of keys and hash fields, which a killed import has left shifted into the far future.
///
/// # Errors
///
/// The cluster cannot be reached for minutes, or refuses the commands.
pub fn restore_deadlines(
    target: &Target,
    operator: &mut dyn ImportOperator,
    observer: Arc<dyn ImportEventObserver>,
) -> anyhow::Result<()> {
    let mut applier = TransactionApplier::new(target, &ImportReport::new(observer))?;
    expiry::restore_postponed_expiries(target, PostponedExpiryKinds::KeysAndFields, &mut applier, operator)?;
    applier.finish_import()
}

#[cfg(test)]
mod tests {
    use dstore_transfer::command::Command;

    /// Splits a line at its spaces into a command for database 0.
    pub(crate) fn command(line: &str) -> Command {
        Command::new(0, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }
}
