//! `dstore undo`: restores keys in a running cluster to the values that they had at an earlier time.
//!
//! ```text
//! backup, archived log ──load──> KeyspaceAtCutoff (temporary RocksDB) ──apply──> KeyReverter ──> cluster
//! ```
//!
//! That earlier time is the *target time*, or *cutoff*. The undo first rebuilds the selected keys locally as of the cutoff, and writes
//! nothing to the cluster until this is complete. It then writes them back as an ordinary client, and skips keys that clients have changed
//! since the undo began. With `--merge` it adds the missing elements to such keys instead, and with `--into-db` it puts the old values
//! beside them.

mod apply;
mod beside;
mod definitions;
mod later;
mod load;
mod marks;
mod next_step;
mod old_state;
mod removals;
pub(crate) mod revert;
mod scope;
mod tally;
mod work_dir;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use clap::builder::{OsStringValueParser, PossibleValuesParser, TypedValueParser as _};
use dstore_backup::{ChangeReader, Manifest, Store, StoreLocation, sha256};
use dstore_client::link::ClusterConnection;
use dstore_client::outcome::Outcome;
use dstore_config::shell;
use dstore_config::terminal::say;
use dstore_resp::DatabaseCount;
use dstore_resp_client::Target;
use dstore_storage::date::time;
use dstore_storage::layout::Stamp;
use dstore_storage_rocksdb::{RocksEngine, RocksOptions};
use dstore_transfer::ValueType;
use dstore_transfer::key_set::SpillingKeySet;
use dstore_transfer::merge::UndoSource as _;
use indicatif::{HumanBytes, HumanCount};
use signal_hook::consts::{SIGINT, SIGTERM};

use self::apply::{Relocation, UndoWritePhase};
use self::definitions::{DefinitionPlan, DefinitionReport};
use self::later::ArchiveWatcher;
use self::load::OldStateLoader;
use self::next_step::UndoCommand;
use self::old_state::KeyspaceAtCutoff;
use self::removals::RemovalTracker;
use self::scope::UndoKeyFilter;
use self::tally::OutcomeCounts;
use self::work_dir::WorkDir;
use crate::archive_access::{ArchiveAccess, archived_by_ms};
use crate::archive_losses::ArchiveLosses;
use crate::archive_wait::{STALE_ARCHIVE_MS, wait_for_cluster_time};
use crate::cluster_choice::{ClusterArg, ClusterChoice};
use crate::definition_name::DefinitionName;
use crate::progress::ProgressLine;
use crate::restore::{TimestampCutoff, backup_by_name_prefix, name_prefix, newest_backup_at_or_before, partial};
use crate::undo::revert::{
    MergeScope, UndoOptions, has_eviction_enabled, read_cluster_id_and_time, read_database_count,
};

/// The flag that accepts keys and definitions which are not set back.
const SKIP_CHANGED: &str = "--skip-changed";
/// With several ranges, the log is read from this long before the target time, because a range's clock may be behind the others.
const CLOCK_MARGIN_MS: u64 = 1000;

/// The arguments of `dstore undo`.
#[derive(Args)]
pub struct Undo {
    /// Directory or s3://BUCKET/PREFIX with backups [default: the cluster's backup_to]
    #[arg(value_name = "PLACE")]
    place: Option<StoreLocation>,

    /// Bring keys back as they were at this time, in UTC unless it has an offset. `dstore backup events` prints exact values
    #[arg(long, value_name = "YYYY-MM-DD HH:MM:SS", required_unless_present = "at")]
    to: Option<TimestampCutoff>,

    /// Or as they are in this backup: its name, or the beginning of it, for the newest of these
    #[arg(long, value_name = "BACKUP", conflicts_with = "to")]
    at: Option<String>,

    /// Only the keys of this database [default: all databases]
    #[arg(long, value_name = "N")]
    db: Option<u8>,

    /// Only the keys that match this pattern, as in SCAN: 'tenant:42:*'
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<OsString>,

    /// Add the missing members, fields, samples, entries and groups to the hashes, sets, sorted sets, time series and streams that have changed since. Newer ones win. With =recreated, only to those that were deleted and created again
    #[arg(long, value_name = "KEYS", num_args = 0..=1, require_equals = true, default_missing_value = "all",
        value_parser = PossibleValuesParser::new(["all", "recreated"]).map(parse_merge_scope))]
    merge: Option<MergeScope>,

    /// Put the old keys into this database, and leave their own one alone. With --merge, only those that are not set back or merged
    #[arg(long, value_name = "N", conflicts_with_all = ["overwrite", "remove_newer"])]
    into_db: Option<u8>,

    /// Bring back index:NAME (also an alias), dictionary:NAME, library:NAME, user:NAME or setting:NAME. Without --db or --match, no key is changed. May be repeated
    #[arg(long = "definition", value_name = "KIND:NAME", value_parser = OsStringValueParser::new().try_map(DefinitionName::parse))]
    definitions: Vec<DefinitionName>,

    /// Also set back the keys and the named definitions that have changed since
    #[arg(long)]
    overwrite: bool,

    /// Also delete the keys that were created since
    #[arg(long)]
    remove_newer: bool,

    /// Also bring back the keys whose deadlines have passed since, without a deadline
    #[arg(long)]
    persist_expired: bool,

    /// Leave every key alone that was written or deleted after this time [default: when the undo began]
    #[arg(long, value_name = "YYYY-MM-DD HH:MM:SS")]
    keep_after: Option<TimestampCutoff>,

    /// Accept that keys and definitions which have changed since do not get their old values
    #[arg(long)]
    skip_changed: bool,

    #[command(flatten)]
    losses: ArchiveLosses,

    /// Change nothing, and list what would happen
    #[arg(long)]
    dry_run: bool,

    /// List what happens to each key
    #[arg(long)]
    list: bool,

    #[command(flatten)]
    access: ArchiveAccess,

    #[command(flatten)]
    choice: ClusterArg,

    /// Connections that write keys
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=64))]
    connections: u8,

    /// Directory for a copy of the old keys [default: the one for temporary files]
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,

    /// Accept that a database with an eviction policy may evict other keys to make room
    #[arg(long)]
    allow_eviction: bool,

    /// Accept a backup of another cluster
    #[arg(long)]
    other_cluster: bool,

    /// Go on even if some ranges end earlier in the archive, and lack their parts of transactions
    #[arg(long)]
    i_know_that_transactions_are_torn: bool,
}

/// The backup and the target time from which an undo takes the old values.
struct UndoBackupAndCutoff {
    store: Store,
    name: String,
    backup: Manifest,
    moment: TimestampCutoff,
}

fn parse_merge_scope(word: String) -> MergeScope {
    if word == "recreated" { MergeScope::Recreated } else { MergeScope::All }
}

fn end_of_millisecond(ms: u64) -> TimestampCutoff {
    TimestampCutoff::before(Stamp::from_ms(ms.saturating_add(1).min(Stamp::MS_MAX)))
}

/// Returns a flag that the first SIGINT or SIGTERM sets. A second signal ends the process at once.
fn register_stop_signals() -> std::io::Result<Arc<AtomicBool>> {
    let is_stopped = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_default(signal, is_stopped.clone())?;
        signal_hook::flag::register(signal, is_stopped.clone())?;
    }
    Ok(is_stopped)
}

fn describe_missing_database(db: u8, count: DatabaseCount) -> String {
    let needed = DatabaseCount::up_to(db).get();
    format!("the cluster has no database {db}: its last is {}. CONFIG SET databases {needed} adds it", count.last())
}

impl Undo {
    /// Runs the undo: restores the selected keys in the running cluster to their state at the target time.
    ///
    /// # Errors
    ///
    /// The time is not archived, the backup is damaged, or the cluster refuses.
    pub fn run(self) -> anyhow::Result<Outcome> {
        let target = self.access.target()?;
        // Fail fast on a wrong address or password, which later steps would retry for minutes.
        ClusterConnection::connect(target.clone())?.call_with_retries(&[b"PING"], false)?;
        let (cluster, now_ms) = read_cluster_id_and_time(&target)?;
        let store = self.access.open(self.place.as_ref())?;
        if let Some(moment) = self.to {
            ensure!(
                moment.physical_ms() <= now_ms + STALE_ARCHIVE_MS,
                "{moment} UTC is not archived: it is only {} UTC now. Give a local time with its offset, such as +01:00",
                time(now_ms)
            );
            wait_for_cluster_time(&store, &cluster, moment.physical_ms(), now_ms)?;
        }
        let origin = self.choose_backup_and_cutoff(store, &cluster)?;
        let count = read_database_count(&target)?;
        if let Some(db) = self.db.max(self.into_db).filter(|db| *db > count.last()) {
            bail!("{}", describe_missing_database(db, count));
        }
        let scope = self.key_filter(count);
        // The id stays the same when the cluster gets more databases, so that the next run keeps the same writes.
        let sum =
            sha256(format!("{cluster} {} {:?}", origin.moment, self.key_filter(DatabaseCount::default())).as_bytes());
        let id = format!("{:016x}", u64::from_be_bytes(sum.as_chunks().0[0]));
        let (parent, is_stopped) = (self.work_dir.clone().unwrap_or_else(std::env::temp_dir), register_stop_signals()?);
        let work = WorkDir::create(&parent, &id)
            .with_context(|| format!("cannot work in {} (--work-dir)", parent.display()))?;

        let now = end_of_millisecond(now_ms);
        let keep_after = self.init_keep_after_time(&work, now)?.in_era_of(&origin.backup);
        let rules = UndoOptions {
            overwrites: self.overwrite,
            merges: self.merge,
            is_dry: self.dry_run,
            protected_version: keep_after.end.as_u64(),
            id,
            directory: work.path.clone(),
            is_stopped,
        };
        let is_same_cluster = origin.backup.cluster_id() == cluster;
        let engine = RocksEngine::open(&work.path.join("data"), &RocksOptions::default())?;
        let state = KeyspaceAtCutoff::new(engine, origin.moment, Stamp::from_ms(now.physical_ms()), is_same_cluster);
        let needs_all_definitions = scope.is_everything() || !self.definitions.is_empty();
        // The backup's cluster may have had more databases.
        let loaded = self.key_filter(DatabaseCount::MAX);
        let loader = OldStateLoader::new(&origin.store, &loaded, needs_all_definitions, &rules.is_stopped);
        let mut outcome = self.load_keyspace_at_cutoff(&origin, loader, &state)?;
        Undo::check_old_databases(&state, loaded, count)?;
        if self.persist_expired {
            state.remove_passed_deadlines(&scope)?;
        }
        let later = self.watch_archive(&origin, &cluster, &state, keep_after)?;
        let reverted = self.revert_cluster(&target, &scope, later, (&rules, &self.next_command(&origin, keep_after)));
        outcome.include(reverted.inspect_err(|_| {
            say(&format!("If you change --to, --db or --match for the next run, add --keep-after '{keep_after}'.\n"));
        })?);
        if !self.dry_run {
            work.remove_undo_start_time();
        }
        Ok(outcome)
    }

    /// The selected keys of a cluster with `count` databases.
    fn key_filter(&self, count: DatabaseCount) -> UndoKeyFilter {
        if !self.definitions.is_empty() && self.db.is_none() && self.pattern.is_none() {
            return UndoKeyFilter::none();
        }
        UndoKeyFilter::new(self.db, count, self.pattern.as_ref().map(|pattern| pattern.as_bytes().to_vec()))
    }

    /// Fails if any of the `loaded` keys is in a database that the cluster lacks.
    fn check_old_databases(
        state: &KeyspaceAtCutoff,
        mut loaded: UndoKeyFilter,
        count: DatabaseCount,
    ) -> anyhow::Result<()> {
        loaded.databases.retain(|db| *db > count.last());
        if let Some((db, _)) = Undo::count_old_keys(state, &loaded)?.0.pop_last() {
            bail!("database {db} had keys at {} UTC, but {}", state.moment, describe_missing_database(db, count));
        }
        Ok(())
    }

    /// Prepares to follow the archive of the running cluster, and that of the backup's cluster if it is another one.
    fn watch_archive<'a>(
        &self,
        origin: &'a UndoBackupAndCutoff,
        cluster: &str,
        state: &'a KeyspaceAtCutoff,
        mut keep_after: TimestampCutoff,
    ) -> anyhow::Result<ArchiveWatcher<'a>> {
        let (store, has_end_of_mistake) = (&origin.store, self.keep_after.is_some());
        let running = self.access.fetch_running_cluster().filter(|running| running.id == cluster);
        let last_stamp = running.and_then(|running| running.last_stamp);
        let has_ended_at_reset = last_stamp.map_or(Ok(false), |stamp| store.has_ended_at_reset(cluster, stamp))?;
        if has_ended_at_reset && !has_end_of_mistake {
            // The whole archive precedes the undo, although its last writes have a date in the future.
            keep_after = TimestampCutoff::before(keep_after.end.with_ms(Stamp::MS_MAX));
        }
        let mut removals = self.merge.map(|_| RemovalTracker::new(state, keep_after.end));
        let mistake = origin.moment.end;
        let has_several_clocks =
            origin.backup.uses_restore_points() || store.continuation(&origin.backup, mistake.ms())?.is_some();
        let margin_ms = if has_several_clocks { CLOCK_MARGIN_MS } else { 0 };
        let first_ms = mistake.ms().saturating_sub(margin_ms).max(origin.backup.snapshot_time_ms() + 1);
        let before_mistake = if margin_ms == 0 { mistake } else { mistake.with_ms(first_ms).min(mistake) };
        let own = ChangeReader::new(cluster, if has_end_of_mistake { before_mistake } else { keep_after.end });
        let mut tails = vec![if removals.is_some() { own.with_entries_from(origin.moment.end) } else { own }];
        if origin.backup.cluster_id() != cluster {
            tails.push(ChangeReader::new(origin.backup.cluster_id(), keep_after.end));
            removals.as_mut().map_or(Ok(()), RemovalTracker::forget_records)?;
        }
        Ok(ArchiveWatcher {
            store,
            state,
            tails,
            removals,
            keep_after,
            has_end_of_mistake,
            written_ms: last_stamp.map_or(u64::MAX, archived_by_ms).min(state.now_ms()),
            has_ended_at_reset,
            losses: self.losses,
            databases: BTreeSet::new(),
            last_flush: None,
        })
    }

    /// Returns the time after which the undo must keep all client writes: `--keep-after`, or else the time when this undo was first
    /// started. Except in a dry run, saves that start time so that a rerun after an interruption uses it too.
    fn init_keep_after_time(&self, work: &WorkDir, now: TimestampCutoff) -> anyhow::Result<TimestampCutoff> {
        let began = work.read_undo_start_time().unwrap_or(now);
        if !self.dry_run {
            work.save_undo_start_time(began)?;
        }
        let keep_after = self.keep_after.unwrap_or(began).min(now);
        let why =
            if self.keep_after.is_none() && began < now { ", when an unfinished run of this undo began" } else { "" };
        say(&format!("Writes after {keep_after} UTC are kept{why}.\n"));
        Ok(keep_after)
    }

    fn choose_backup_and_cutoff(&self, store: Store, cluster: &str) -> anyhow::Result<UndoBackupAndCutoff> {
        let prefix = name_prefix(self.at.as_deref().unwrap_or_default());
        let is_earlier = |backup: &Manifest| {
            self.to.is_none_or(|to| {
                backup.snapshot_time_ms() <= to.physical_ms() && backup.precedes(to.in_era_of(backup).end)
            })
        };
        let mut clusters = ClusterChoice::read(&store, |name, backup| name.starts_with(&prefix) && is_earlier(backup))?;
        let chosen = clusters.take(&store, self.choice.cluster.as_deref(), Some(cluster))?;
        let is_chosen =
            |backup: &Manifest| chosen.as_ref().is_none_or(|(_, it)| it.cluster_id() == backup.cluster_id());
        // Both fail if a newer manifest is unreadable, which the choice passes over.
        let (name, backup) = match self.to {
            Some(moment) => {
                newest_backup_at_or_before(&store, moment.physical_ms(), |it| is_chosen(it) && is_earlier(it))?
            }
            None => backup_by_name_prefix(&store, &prefix, is_chosen)?,
        };
        ensure!(
            self.other_cluster || backup.cluster_id() == cluster,
            "the backup {name} is of cluster {}, but --connect names cluster {cluster}. If that is meant, add --other-cluster",
            backup.cluster_id()
        );
        let moment = self.to.unwrap_or_else(|| end_of_millisecond(backup.snapshot_time_ms()));
        if self.keep_after.is_some_and(|after| after <= moment) {
            bail!("--keep-after must be later than {moment} UTC, and later than the mistake");
        }
        Ok(UndoBackupAndCutoff { moment: moment.in_era_of(&backup), store, name, backup })
    }

    /// Rebuilds the selected keys in `state` as they were at the undo's target time, from the backup and the archived log. Prints how much
    /// was read.
    fn load_keyspace_at_cutoff(
        &self,
        origin: &UndoBackupAndCutoff,
        mut loader: OldStateLoader<'_>,
        state: &KeyspaceAtCutoff,
    ) -> anyhow::Result<Outcome> {
        let (UndoBackupAndCutoff { name, backup, moment, .. }, mut outcome) = (origin, Outcome::complete());
        let (read_bytes, mut notes) = (loader.load_keys_from_backup(backup, &state.engine)?, String::new());
        if self.to.is_some()
            && let Some(settlement) = loader.replay(backup, *moment, &state.engine)?.settlement
        {
            partial::check_torn_transactions(&settlement, self.i_know_that_transactions_are_torn)?;
            notes += &format!("{}\n", partial::describe_restore_inconsistency(&settlement, |_| None));
            outcome.lacks_unless_accepted(
                "some ranges end earlier in the archive, so their keys may lack writes from before --to",
                "--i-know-that-transactions-are-torn",
                self.i_know_that_transactions_are_torn,
            );
        }
        let entries = loader.entries;
        drop(loader);
        say(&format!(
            "Read {} of {} ({:.1} %) of the backup {name}, and {} log entries.\n{notes}",
            HumanBytes(read_bytes),
            HumanBytes(backup.uncompressed_bytes()),
            read_bytes as f64 * 100.0 / backup.uncompressed_bytes().max(1) as f64,
            HumanCount(entries)
        ));
        Ok(outcome)
    }

    /// Counts the old keys of each database that has any. Also returns whether any has a type that can be merged.
    fn count_old_keys(state: &KeyspaceAtCutoff, scope: &UndoKeyFilter) -> anyhow::Result<(BTreeMap<u8, u64>, bool)> {
        let (mut counts, mut has_mergeable) = (BTreeMap::new(), false);
        let mut line = ProgressLine::new();
        for db in scope.databases.iter().copied() {
            state.for_each_key(scope, db, |_, old| {
                has_mergeable |= ValueType::of(old.kind).is_mergeable();
                *counts.entry(db).or_default() += 1;
                line.show(|_| format!("counting the keys: {} so far", HumanCount(counts.values().sum())));
                Ok(())
            })?;
        }
        Ok((counts, has_mergeable))
    }

    /// Checks `--into-db` against the databases that have old keys.
    fn choose_relocation(&self, used: &BTreeSet<u8>) -> anyhow::Result<Option<Relocation>> {
        let Some((into_db, &from_db)) = self.into_db.zip(used.first()) else { return Ok(None) };
        ensure!(
            used.len() == 1,
            "--into-db takes the keys of one database, but {used:?} had keys: choose one with --db"
        );
        ensure!(from_db != into_db, "--into-db names database {into_db}, which the keys are from: choose another one");
        Ok(Some(Relocation { from_db, into_db }))
    }

    fn check_eviction(&self, target: &Target, db: u8, outcome: &mut Outcome) -> anyhow::Result<()> {
        if has_eviction_enabled(target, db)? {
            let danger = format!("database {db} evicts keys when it is full, so the old keys may push newer ones out");
            ensure!(
                self.allow_eviction || self.dry_run,
                "{danger}. Check its room in INFO databases, and add --allow-eviction"
            );
            outcome.lacks_unless_accepted(danger, "--allow-eviction", self.allow_eviction);
        }
        Ok(())
    }

    /// Writes the old keys and definitions to the cluster, and prints the summary. `command` is used to suggest the next undo.
    fn revert_cluster(
        &self,
        target: &Target,
        scope: &UndoKeyFilter,
        mut later: ArchiveWatcher<'_>,
        (rules, command): (&UndoOptions, &UndoCommand),
    ) -> anyhow::Result<Outcome> {
        let (state, only_copies) = (later.state, self.into_db.is_some() && self.merge.is_none());
        let definitions = DefinitionPlan::new(state, &self.definitions, (!only_copies).then_some(scope))?;
        let (counts, has_mergeable) = Undo::count_old_keys(state, scope)?;
        later.removals = later.removals.filter(|_| has_mergeable);
        let (used, old_keys) = (BTreeSet::from_iter(counts.keys().copied()), counts.values().sum());
        later.databases.clone_from(&used);
        let (relocation, mut outcome) = (self.choose_relocation(&used)?, Outcome::complete());
        for db in used.iter().copied().filter(|_| !only_copies).chain(relocation.map(|it| it.into_db)) {
            self.check_eviction(target, db, &mut outcome)?;
        }
        if !scope.databases.is_empty() {
            say(&format!("Keys at {} UTC: {}\n", state.moment, HumanCount(old_keys)));
        }
        later.catch_up(&rules.is_stopped, self.dry_run)?;
        let tally = Mutex::new(OutcomeCounts::new(old_keys, self.list || self.dry_run));
        let connections = self.connections.into();
        let linked_keys = Mutex::new(SpillingKeySet::new(&rules.directory)?);
        let apply = UndoWritePhase { target, state, scope, rules, relocation, connections, tally: &tally, linked_keys };
        let result = later.poll_archive_while_running(&rules.is_stopped, &mut outcome, || {
            apply.run(self.remove_newer)?;
            definitions.run(target, state, rules)
        });
        let tally = tally.into_inner().unwrap_or_else(PoisonError::into_inner);
        let result = result.and_then(|report| {
            let failures = tally.failed_key_count();
            ensure!(failures == 0, "the cluster has refused {} of the keys", HumanCount(failures));
            ensure!(!report.has_failure, "the cluster has refused a definition, which is marked FAILED above");
            Ok(report)
        });
        if scope.databases.is_empty() {
            outcome.include(self.judge_definitions(&result?));
            return Ok(outcome);
        }
        if let Ok(report) = &result {
            outcome.include(tally.judge(self.skip_changed));
            outcome.include(self.judge_definitions(report));
            if old_keys == 0 && !tally.has_removed_keys() && (scope.pattern.is_some() || !report.has_written) {
                outcome.lacks(format!("No such key existed at {} UTC: check the time, --db and --match", state.moment));
            }
        }
        let mut leftovers = tally.print(match result {
            Err(_) if self.dry_run => {
                "Nothing was changed, and the dry run is NOT complete. So far, these keys would be:"
            }
            Ok(_) if self.dry_run => "Nothing was changed. Without --dry-run, these keys would be:",
            Ok(_) if outcome.is_complete() => "Done:",
            Ok(_) => "Done, but NOT all is back:",
            Err(_) => "NOT complete; the same command goes on. Confirmed so far:",
        });
        leftovers.mergeable.extend(result?.needs_merge.then_some(0));
        say(&leftovers.describe_next_step(command, target, &used)?);
        Ok(outcome)
    }

    fn judge_definitions(&self, report: &DefinitionReport) -> Outcome {
        let mut outcome = Outcome::complete();
        if report.unrestored > 0 {
            let what =
                format!("{} definitions stay different or missing, as named above", HumanCount(report.unrestored));
            outcome.lacks_unless_accepted(what, SKIP_CHANGED, self.skip_changed);
        }
        outcome
    }

    /// The command line of an undo that goes on where this one stops, and keeps the same writes.
    fn next_command(&self, origin: &UndoBackupAndCutoff, keep_after: TimestampCutoff) -> UndoCommand {
        let chosen = self.choice.cluster.as_ref().map(|_| origin.backup.cluster_id());
        let mut words = vec![self.access.undo_command(&origin.store, chosen)];
        words.push(match self.to {
            Some(moment) => format!("--to '{moment}'"),
            None => format!("--at {}", shell::quote(&origin.name)),
        });
        // With `=`, the pattern may begin with a dash.
        words.extend(self.pattern.iter().map(|pattern| format!("--match={}", shell::quote(pattern.as_bytes()))));
        words.extend(
            self.work_dir.iter().map(|path| format!("--work-dir {}", shell::quote(path.as_os_str().as_bytes()))),
        );
        let switches = [
            (self.persist_expired, "--persist-expired"),
            (self.allow_eviction, "--allow-eviction"),
            (self.losses.allow_gap, "--allow-gap"),
            (self.losses.allow_unarchived, "--allow-unarchived"),
            (self.other_cluster, "--other-cluster"),
            (self.i_know_that_transactions_are_torn, "--i-know-that-transactions-are-torn"),
        ];
        words.extend(switches.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned()));
        if !self.dry_run || self.keep_after.is_some() {
            words.push(format!("--keep-after '{keep_after}'"));
        }
        let merge_flag = if self.merge == Some(MergeScope::Recreated) { "--merge=recreated" } else { "--merge" };
        UndoCommand { shared: words.join(" "), db: self.db, merge_flag }
    }
}
