//! `dstore restore`: writes the data directory of a new cluster's first node from a backup, and from the log that was archived after it.
//!
//! The node bootstraps like the first node of any new cluster, except that its storage engine already holds data. It inherits no Raft log,
//! membership or node id from the old cluster. The directory is marked as incomplete until the end, so no node starts on partial data.
//!
//! If the backup has several ranges, their logs are replayed up to a consistent snapshot, and the ranges are [merged](merge) into one
//! range of keys. Alternatively, each of several nodes restores a [subset](part) of the ranges.

mod data;
mod definitions;
mod level_20;
mod merge;
mod moment;
mod part;
pub(crate) mod partial;
mod running;
mod selection;
mod unsplit;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use dstore_backup::{
    AccessMode, ConsistentLogPrefixes, Manifest, ReplayPlan, RestorePoint, Store, StoreError, StoreLocation,
    TransactionResolution, try_map_in_parallel,
};
use dstore_client::outcome::Outcome;
use dstore_config::data_dir::DataDir;
use dstore_config::identity::{Identity, Membership, Plan, node_text, plan_alone};
use dstore_config::terminal::{complain, say};
use dstore_node::offline::{NewRange, begin_system};
use dstore_node::{Entry, EntryError, LEVEL_MAX, LocalDescriptor, USER_RANGE, decode_level, first_ranges, ranges_in};
use dstore_storage::date::time;
use dstore_storage::layout::{Stamp, local};
use dstore_storage::{Engine, EngineError, Reader};
use dstore_storage_rocksdb::{RocksEngine, RocksOptions};
use indicatif::{HumanBytes, HumanCount};

pub(crate) use self::data::{OfflineView, ViewAtHead, with_limited_read_context, with_read_context};
pub(crate) use self::definitions::SearchDefinitions;
use self::merge::{MultiRangeRestore, key_count};
pub(crate) use self::moment::TimestampCutoff;
use self::part::NodeRestorePart;
pub(crate) use self::running::copy_running_cluster;
pub(crate) use self::selection::{BackupSelection, name_prefix};
use self::unsplit::SingleRangeRestore;
use crate::debug::recover::write_batch_with_retries;
use crate::key_file::{KeyFileArg, place_arguments};
use crate::progress::ProgressLine;

/// The arguments of `dstore restore`.
#[derive(Args)]
pub struct Restore {
    /// Directory or s3://BUCKET/PREFIX with backups
    #[arg(value_name = "PLACE")]
    place: StoreLocation,

    #[command(flatten)]
    key: KeyFileArg,

    #[command(flatten)]
    source: BackupSelection,

    /// Directory for the data of the node; it must be empty, or not exist
    #[arg(long, value_name = "DIR", required_unless_present = "nodes")]
    data_dir: Option<PathBuf>,

    /// Only print the commands that restore onto so many nodes, each with a part of the ranges
    #[arg(long, value_name = "N", conflicts_with_all = ["data_dir", "part"], value_parser = clap::value_parser!(u16).range(1..))]
    nodes: Option<u16>,

    /// Restore only this part, as --nodes has printed it
    #[arg(long, value_name = "PART", conflicts_with_all = ["at", "to", "cluster"])]
    part: Option<NodeRestorePart>,
}

/// Why records could not be restored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error(transparent)]
    Backup(#[from] StoreError),
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("an archived log entry cannot be read: {0}")]
    Entry(#[from] EntryError),
    #[error("the backup is damaged: {0}")]
    Damaged(String),
    #[error("the backup needs a newer version of dstore: it has feature level {0}, and this version knows {LEVEL_MAX}")]
    Level(u32),
    #[error("the restore was cancelled")]
    Cancelled,
}

/// The backup to restore, and how much of the archived log to replay on top of it.
pub(crate) struct RestorePlan {
    /// The name of the backup.
    pub name: String,
    /// The backup's manifest, which lists its ranges and their chunks.
    pub manifest: Manifest,
    /// Where the replay goes on with restore points, if it begins before the cluster's first split and ends after it.
    continuation: Option<Manifest>,
    replay: LogReplayExtent,
    /// The losses that the user has accepted.
    pub accepted: Outcome,
}

/// How far the archived log is replayed after the backup.
enum LogReplayExtent {
    Nothing,
    /// For an unsplit cluster: replay the entries up to this time, in milliseconds since the Unix epoch.
    ToTime(u64),
    /// For a cluster with several ranges, the replay ends at a restore point: an archived set of log positions, one for each range. If
    /// these positions do not form a consistent snapshot, the second field says how to resolve the unfinished transactions.
    ToPoint(ReplayPlan, Option<TransactionResolution>),
    BetweenPoints(Box<ConsistentLogPrefixes>),
}

/// The time of the restored state, and the number of log entries that were replayed.
pub(crate) struct RestoreSummary {
    /// The newest write timestamp in the restored data.
    pub last: Stamp,
    /// The point in time that the restored data represents, in milliseconds since the Unix epoch.
    pub state_ms: u64,
    entries: u64,
}

impl RestorePlan {
    fn new(store: &Store, name: String, manifest: Manifest, until_ms: Option<u64>) -> anyhow::Result<RestorePlan> {
        let continuation = until_ms.map_or(Ok(None), |ms| store.continuation(&manifest, ms))?;
        let start = continuation.as_ref().unwrap_or(&manifest);
        let replay = match until_ms {
            Some(ms) if start.uses_restore_points() => {
                let route = store.plan_replay(start, ms)?;
                if let Some(prefixes) = store.find_consistent_log_prefixes((start, &route), ms)? {
                    LogReplayExtent::BetweenPoints(Box::new(prefixes))
                } else {
                    let settlement = store.plan_transaction_resolution((start, &route))?;
                    LogReplayExtent::ToPoint(route, settlement)
                }
            }
            Some(ms) => LogReplayExtent::ToTime(ms),
            None => LogReplayExtent::Nothing,
        };
        Ok(RestorePlan { name, manifest, continuation, replay, accepted: Outcome::complete() })
    }

    /// The log positions at which `replay` begins.
    fn replay_start(&self) -> &Manifest {
        self.continuation.as_ref().unwrap_or(&self.manifest)
    }

    /// If the restored data will not be consistent across ranges, returns which ranges' logs end early and which transactions are
    /// unfinished.
    fn inconsistency_at_restore_point(&self) -> Option<&TransactionResolution> {
        match &self.replay {
            LogReplayExtent::ToPoint(_, settlement) => settlement.as_ref(),
            LogReplayExtent::BetweenPoints(prefixes) => Some(&prefixes.settlement)
                .filter(|it| !it.behind.is_empty() || !it.undecided.is_empty() || !it.torn.is_empty()),
            LogReplayExtent::Nothing | LogReplayExtent::ToTime(_) => None,
        }
    }

    /// Restores the backup and its log into an empty engine, as a single range.
    ///
    /// # Errors
    ///
    /// The backup is damaged, or the engine has failed.
    pub(crate) fn restore_as_single_range(
        &self,
        store: &Store,
        engine: &RocksEngine,
        line: &mut ProgressLine,
    ) -> anyhow::Result<RestoreSummary> {
        let (manifest, mut merged, mut unsplit_entries) = (&self.manifest, MultiRangeRestore::new(engine), 0);
        if manifest.uses_restore_points() {
            merged.restore_range_snapshots(store, manifest, line)?;
        } else {
            let [range] = &manifest.ranges[..] else { bail!("the backup is damaged: it does not have one range") };
            let mut restoring = SingleRangeRestore::new(store, (manifest, range), engine)?;
            let Some(next) = &self.continuation else {
                let entries = restoring.run(&self.replay, line)?;
                return Ok(RestoreSummary { last: restoring.last, state_ms: restoring.state_ms, entries });
            };
            unsplit_entries = restoring.run_until_split(next, line)?;
            merged.begin_at_first_split(next)?;
        }
        let restored = self.replay_ranges(store, &mut merged, line)?;
        merged.finish()?;
        Ok(RestoreSummary { entries: unsplit_entries + restored.entries, ..restored })
    }

    fn replay_ranges(
        &self,
        store: &Store,
        merged: &mut MultiRangeRestore<'_>,
        line: &mut ProgressLine,
    ) -> Result<RestoreSummary, RestoreError> {
        let mut entries = 0;
        let apply = |range, entry: Entry| {
            entries += 1;
            show_replay_progress(line, entry.stamp);
            merged.apply_log_entry(range, entry)
        };
        match &self.replay {
            LogReplayExtent::ToPoint(route, settlement) => {
                store.replay((self.replay_start(), route), apply)?;
                settlement.iter().try_for_each(|settlement| partial::roll_forward_transactions(settlement, merged))?;
            }
            LogReplayExtent::BetweenPoints(prefixes) => {
                store.replay_logs_to_cutoff((self.replay_start(), prefixes), apply)?;
                partial::roll_forward_transactions(&prefixes.settlement, merged)?;
            }
            LogReplayExtent::Nothing | LogReplayExtent::ToTime(_) => {}
        }
        if let Some(settlement) = self.inconsistency_at_restore_point() {
            line.print_message(&partial::describe_restore_inconsistency(settlement, |range| merged.span_of(range)));
        }
        Ok(RestoreSummary { last: merged.checked_newest_timestamp()?, state_ms: self.restore_point_time_ms(), entries })
    }

    /// The log positions at which the replay of a multi-range backup ends. None for a single range, or without replay.
    fn restore_point(&self) -> Option<&RestorePoint> {
        match &self.replay {
            LogReplayExtent::ToPoint(route, _) => route.last_restore_point(),
            LogReplayExtent::BetweenPoints(prefixes) => Some(&prefixes.end),
            LogReplayExtent::Nothing | LogReplayExtent::ToTime(_) => None,
        }
    }

    /// The time to which a multi-range backup is restored, in milliseconds since the Unix epoch.
    fn restore_point_time_ms(&self) -> u64 {
        self.replay_start().snapshot_time_ms().max(self.restore_point().map_or(0, |point| point.at_ms))
    }
}

/// Returns a callback that takes a number of newly written bytes, and shows the progress towards `all` bytes. It fails if the work was cancelled.
fn byte_progress_callback(line: &mut ProgressLine, all: u64) -> impl FnMut(u64) -> Result<(), RestoreError> {
    let mut written = 0;
    move |bytes| {
        written += bytes;
        line.show(|_| {
            let share = written * 100 / all.max(1);
            format!("{} of {} are written ({share} %)", HumanBytes(written), HumanBytes(all))
        });
        if line.is_cancelled() { Err(RestoreError::Cancelled) } else { Ok(()) }
    }
}

/// Updates the progress line with the time that the replay of the archived log has reached.
pub(crate) fn show_replay_progress(line: &mut ProgressLine, at: Stamp) {
    line.show(|_| format!("replaying the log: {} UTC", time(at.ms())));
}

impl Restore {
    /// Restores the backup.
    ///
    /// # Errors
    ///
    /// The backup is damaged, or the directory is in use or cannot be written.
    pub fn run(mut self) -> anyhow::Result<Outcome> {
        self.place = self.key.attach_to(&self.place)?;
        match (&self.data_dir, &self.part) {
            (Some(path), None) => self.restore_onto_single_node(path),
            (Some(path), Some(part)) => self.restore_one_node_of_cluster(path, part),
            (None, _) => self.print_per_node_restore_plan(self.nodes.unwrap_or(1)),
        }
    }

    fn restore_onto_single_node(&self, path: &Path) -> anyhow::Result<Outcome> {
        let (store, choice) = self.source.open(&self.place)?;
        let RestorePlan { name, manifest, .. } = &choice;
        let (node, plan) = plan_alone("")?;
        let identity = Identity { node, membership: Membership::Member(plan.clone()) };
        let (RestoreSummary { state_ms, entries, .. }, keys) =
            restore_into_data_dir(path, identity, |engine, line| {
                let restored = choice.restore_as_single_range(&store, engine, line)?;
                let level = engine.get(&local::level_key(USER_RANGE))?.as_deref().map_or(0, decode_level);
                if !level_20::begin_only_range(engine, node.0, (restored.last, level))? {
                    // The system range stays empty, so the node founds it with its own settings.
                    begin_ranges(engine, &founding_ranges(node.0), (restored.last, level), line)?;
                }
                Ok(restored)
            })?;
        say(&format!(
            "The state of {} UTC is restored: {} keys, from the backup {name} ({}) and {} log entries.\n\
             It is node {} of the new cluster {}. Start it, without --peers; then let new nodes join it:\n  \
             dstore start --data-dir {} ...\n",
            time(state_ms),
            HumanCount(keys),
            HumanBytes(manifest.uncompressed_bytes()),
            HumanCount(entries),
            node_text(node),
            plan.cluster,
            path.display()
        ));
        Ok(choice.accepted)
    }

    fn print_per_node_restore_plan(&self, count: u16) -> anyhow::Result<Outcome> {
        let (_, choice) = self.source.open(&self.place)?;
        let parts = NodeRestorePart::plan_for_nodes(count, (&choice.name, &choice.manifest), choice.restore_point())?;
        say(&format!(
            "To restore the state of {} UTC, run one of these commands on each machine:\n",
            time(choice.restore_point_time_ms())
        ));
        let flags = self.source.consent_flags();
        for part in parts {
            say(&format!("  dstore restore {} --part {part}{flags} --data-dir DIR\n", place_arguments(&self.place)));
        }
        if let Some(settlement) = choice.inconsistency_at_restore_point() {
            complain(&format!("note: {}", partial::describe_restore_inconsistency(settlement, |_| None)));
        }
        complain("note: the placement policy is not restored: give the node of part 1 its flags, such as --replicas");
        Ok(choice.accepted)
    }

    fn restore_one_node_of_cluster(&self, path: &Path, part: &NodeRestorePart) -> anyhow::Result<Outcome> {
        let (store, (name, point_ms)) =
            (Store::open(&self.place, AccessMode::Reads)?, part.backup_name_and_replay_ms());
        let mut choice = RestorePlan::new(&store, name.to_owned(), store.read_manifest(name)?, point_ms)?;
        self.source.check_ranges_end_together(&mut choice)?;
        let (all, node) = (part.assign_ranges_to_nodes(&choice.manifest)?, part.node_id());
        ensure!(
            choice.restore_point().map(|point| point.at_ms) == point_ms,
            "the time of this part is not archived in {}",
            self.place
        );
        let own = Vec::from_iter(all.iter().filter(|range| range.node == node.0).cloned());
        let cluster = part.new_cluster_id(&choice.manifest, choice.restore_point());
        let (membership, how) = if part.is_for_first_node() {
            (Membership::Member(Plan::alone(cluster, node, "")), "first, without --peers")
        } else {
            (Membership::Expected(cluster), "with --join and the address of the first node")
        };
        let (restored, keys) = restore_into_data_dir(path, Identity { node, membership }, |engine, line| {
            let mut merged = MultiRangeRestore::for_ranges(engine, &own);
            merged.restore_range_snapshots(&store, &choice.manifest, line)?;
            let restored = choice.replay_ranges(&store, &mut merged, line)?;
            let level = merged.feature_level();
            begin_ranges(engine, &own, (restored.last, level), line)?;
            if part.is_for_first_node() {
                write_batch_with_retries(engine, &begin_system(engine, node.0, &all, level)?)?;
            }
            Ok(restored)
        })?;
        let flag = if part.is_for_first_node() { "--placement-paused true" } else { "--join FIRST_NODE" };
        say(&format!(
            "A part of the state of {} UTC is restored: {} keys. The cluster needs all parts.\n\
             It is node {} of the new cluster {cluster}. Start it {how}:\n  \
             dstore start --data-dir {} --peer-listen HOST:PORT --cluster-secret-file FILE {flag} ...\n\
             When all parts have joined:\n  \
             dstore cluster placement --resume --connect HOST:PORT\n",
            time(restored.state_ms),
            HumanCount(keys),
            node_text(node),
            path.display()
        ));
        Ok(choice.accepted)
    }
}

/// The range of keys and the metadata range with which `node` would found a cluster.
fn founding_ranges(node: u64) -> Vec<NewRange> {
    let spans = first_ranges(&[]).into_iter().filter_map(|(range, span)| Some((range, span?)));
    spans.map(|(range, span)| NewRange { range, shape: LocalDescriptor::at_bootstrap(span), node }).collect()
}

/// Writes the first records of ranges whose data is restored. `last` is the last timestamp in the data, and `level` its feature level.
fn begin_ranges(
    engine: &RocksEngine,
    ranges: &[NewRange],
    (last, level): (Stamp, u32),
    line: &mut ProgressLine,
) -> anyhow::Result<()> {
    let begin = |(): &mut (), range: &NewRange, _: &_| {
        write_batch_with_retries(engine, &range.begin_restored(engine, last, level)?)
    };
    try_map_in_parallel(ranges, begin, || {
        line.show(|_| "counting the keys".to_owned());
        Ok(())
    })?;
    Ok(())
}

/// Fills a new data directory by calling `restore`. Stores the node's identity last, so that no node starts on partial data. Also returns
/// the number of keys.
fn restore_into_data_dir(
    path: &Path,
    identity: Identity,
    restore: impl FnOnce(&RocksEngine, &mut ProgressLine) -> anyhow::Result<RestoreSummary>,
) -> anyhow::Result<(RestoreSummary, u64)> {
    let mut dir = open_empty_data_dir(path)?;
    dir.set_identity(Identity { node: identity.node, membership: Membership::Restoring })?;
    let engine = RocksEngine::open(&dir.engine_dir(), &RocksOptions::default())?;
    let (restored, mut keys) = (restore(&engine, &mut ProgressLine::new())?, 0);
    for range in ranges_in(&engine)? {
        keys += (0..=u8::MAX).map(|db| key_count(&engine, range, db)).sum::<Result<u64, _>>()?;
        DataDir::fence(path, engine.get(&local::level_key(range))?.as_deref().map_or(0, decode_level))?;
    }
    engine.flush()?;
    drop(engine);
    // Reopen RocksDB to drop the intermediate states from its MANIFEST. If that file were truncated later, RocksDB could fall back to a
    // half-restored state, with no Raft log yet to reveal the loss.
    drop(RocksEngine::open(&dir.engine_dir(), &RocksOptions::default())?);
    dir.set_identity(identity)?;
    Ok((restored, keys))
}

/// Opens a data directory. Removes what an interrupted restore has left.
fn open_empty_data_dir(path: &Path) -> anyhow::Result<DataDir> {
    let dir = DataDir::open(path)?;
    match dir.identity().map(|identity| &identity.membership) {
        None => {}
        Some(Membership::Restoring) => {
            for path in [dir.engine_dir(), dir.log_dir()] {
                fs::remove_dir_all(&path).with_context(|| format!("cannot empty {}", path.display()))?;
            }
        }
        Some(_) => bail!(
            "{} has the data of a node already: give an empty directory, or one that does not exist",
            path.display()
        ),
    }
    Ok(dir)
}

/// The name and manifest of the newest backup that is no later than `until_ms` and satisfies `fits`.
///
/// # Errors
///
/// No backup matches, or its log archive does not reach the time.
pub(crate) fn newest_backup_at_or_before(
    store: &Store,
    until_ms: u64,
    fits: impl Fn(&Manifest) -> bool,
) -> anyhow::Result<(String, Manifest)> {
    let mut resumes_ms = None;
    for name in store.list_backup_names()?.into_iter().rev() {
        let manifest = store.read_manifest(&name)?;
        // Compare the snapshot time, not the time in the backup's name: a later backup can hold older data if it is of a cluster that was
        // itself restored.
        if manifest.snapshot_time_ms() > until_ms {
            resumes_ms = Some(manifest.snapshot_time_ms().min(resumes_ms.unwrap_or(u64::MAX)));
        } else if fits(&manifest) {
            check_log_archived_until(store, &manifest, until_ms, resumes_ms)?;
            return Ok((name, manifest));
        }
    }
    bail!("there is no backup in {} from before {} UTC", store.location(), time(until_ms))
}

/// The name and manifest of the newest backup whose name starts with `beginning`, and that satisfies `fits`.
///
/// # Errors
///
/// No backup matches, or its manifest is damaged.
pub(crate) fn backup_by_name_prefix(
    store: &Store,
    beginning: &str,
    fits: impl Fn(&Manifest) -> bool,
) -> anyhow::Result<(String, Manifest)> {
    let (beginning, shown) = (name_prefix(beginning), store.location());
    for name in store.list_backup_names()?.into_iter().rev().filter(|name| name.starts_with(&beginning)) {
        let manifest = store.read_manifest(&name)?;
        if fits(&manifest) {
            return Ok((name, manifest));
        }
    }
    match &beginning[..] {
        "" => bail!("there is no backup in {shown}"),
        _ => bail!("there is no backup {beginning} in {shown}"),
    }
}

/// Checks that the log archive reaches `until_ms`, so that a restore fails before it writes anything. `resumes_ms` is the time of the next
/// backup, for the error message.
fn check_log_archived_until(
    store: &Store,
    manifest: &Manifest,
    until_ms: u64,
    resumes_ms: Option<u64>,
) -> anyhow::Result<()> {
    let resumes = resumes_ms.map(|ms| format!("; the archive resumes at {} UTC", time(ms))).unwrap_or_default();
    let next = store.continuation(manifest, until_ms)?;
    let manifest = next.as_ref().unwrap_or(manifest);
    if manifest.uses_restore_points() {
        let end_ms =
            store.plan_replay_until_gap(manifest, u64::MAX)?.end_ms().unwrap_or(0).max(manifest.snapshot_time_ms());
        ensure!(
            end_ms >= until_ms,
            "{} UTC is not archived: the log ends at {} UTC{resumes}",
            time(until_ms),
            time(end_ms)
        );
        return Ok(());
    }
    unsplit::check_log_archived_until(store, manifest, until_ms, &resumes)
}
