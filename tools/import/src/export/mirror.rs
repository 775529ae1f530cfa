//! [`Mirror`]: keeps the target up to date with the cluster, and finds the keys that differ.
//!
//! A key that was found equal stays equal until the log names it. So all keys are compared once while the cluster is written, and afterwards
//! only those that are copied. If the log names nothing during such a round, the round has found every difference.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use bytes::Bytes;
use dstore_resp_client::{RETRY_TIMEOUT, cluster_time_ms, info_field};
use dstore_transfer::command::Key;
use dstore_transfer::key_set::SpillingKeySet;
use dstore_transfer::rate_limit::RateLimit;
use dstore_transfer::scan::{KeyspaceScan, delete_selected_keys};
use dstore_transfer::target::read_type_names;

use super::batches::{Batch, ParallelBatches};
use super::capabilities::check_no_eviction;
use super::copier::{CopyResult, KeyCopier, TEMPORARY_KEY_PREFIX};
use super::costly::CostlyKeys;
use super::libraries::copy_libraries;
use super::options::ExportOptions;
use super::preflight::count_all_keys;
use super::progress::{ExportLag, ExportOperator, ExportPhase, LiveExportSummary};
use super::receipts::copy_receipts;
use super::search::SearchCopier;
use crate::collector::{ChangeCollector, Changes};
use crate::follow::POLL_INTERVAL;
use crate::progress::CappedListing;

/// With at most this many changed keys left, the last comparison is short enough to run while writes are paused.
const PAUSED_KEYS_MAX: u64 = 200;
/// Without a pause, the last round is repeated at most so often, until the cluster is not written during one.
const UNPAUSED_ROUNDS_MAX: usize = 10;
/// No further one of these rounds begins after this time, because each copies the large changed keys again.
const UNPAUSED_ROUNDS_TIME_MAX: Duration = Duration::from_secs(10);
/// After so many different messages about single keys, further ones are left to the summary.
const KEY_MESSAGES_MAX: usize = 100;
/// The progress line names so many of the keys that lengthen the pause.
const COSTLY_KEYS_SHOWN_MAX: usize = 3;
/// In the pause, a changed key is copied and then compared, which takes about as long again.
const PAUSE_TO_COPY_TIME_RATIO: u32 = 2;
/// A node may still commit a write that it accepted just before the pause. The last comparison waits at least so long for it.
pub(super) const PAUSE_SETTLE_TIME: Duration = Duration::from_millis(200);

/// While the cluster's writes are paused, a failing side is retried only for this time, which is enough for an election.
const PAUSED_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// What shows whether the target has lost keys by itself.
#[derive(PartialEq, Eq)]
struct TargetState {
    run_id: Option<String>,
    evicted_keys: Option<String>,
    is_replica: bool,
}

/// See the [module](self).
pub(super) struct Mirror<'a> {
    options: &'a ExportOptions,
    pub(super) sides: KeyCopier,
    pub(super) changes: ChangeCollector,
    pub(super) operator: &'a mut dyn ExportOperator,
    search: SearchCopier,
    /// The function libraries that this export has added to the target.
    loaded_libraries: BTreeSet<Bytes>,
    costly: CostlyKeys,
    target_state: TargetState,
    /// Whether the export waits for the operator to begin the switch, and shows its lag meanwhile.
    is_following: bool,
    /// Whether the comparison of all keys has begun. From then on, each copied key is added to `unverified`.
    is_verifying: bool,
    /// Whether the cluster's writes are paused, so that nothing may take long.
    is_paused: bool,
    /// Why the next round must copy all keys, after a round has failed.
    loss: Option<&'static str>,
    /// The keys that were copied after their last comparison, or differed in it.
    unverified: SpillingKeySet,
    /// Keys that were found only in the target. Somebody else may have written them, so they are not deleted.
    extra: SpillingKeySet,
    /// The target has all writes before this time, except those of deferred keys.
    complete_until: Instant,
    /// The time that the small keys took in the last round of changes.
    round_time: Duration,
    told: BTreeSet<String>,
    summary: LiveExportSummary,
}

impl<'a> Mirror<'a> {
    pub(super) fn new(
        options: &'a ExportOptions,
        mut sides: KeyCopier,
        changes: ChangeCollector,
        operator: &'a mut dyn ExportOperator,
    ) -> anyhow::Result<Mirror<'a>> {
        Ok(Mirror {
            options,
            target_state: read_target_state(&mut sides)?,
            sides,
            changes,
            operator,
            search: SearchCopier::default(),
            loaded_libraries: BTreeSet::new(),
            costly: CostlyKeys::default(),
            is_following: false,
            is_verifying: false,
            is_paused: false,
            loss: None,
            unverified: SpillingKeySet::new(&options.directory)?,
            extra: SpillingKeySet::new(&options.directory)?,
            complete_until: Instant::now(),
            round_time: Duration::ZERO,
            told: BTreeSet::new(),
            summary: LiveExportSummary::default(),
        })
    }

    /// Records whether the cluster's writes are paused. Meanwhile, a round fails rather than waiting for minutes or copying all keys.
    pub(super) fn set_paused(&mut self, is_paused: bool) {
        let patience = if is_paused { PAUSED_RETRY_TIMEOUT } else { RETRY_TIMEOUT };
        self.is_paused = is_paused;
        self.changes.patience = patience;
        self.sides.cluster.set_patience(patience);
        self.sides.target.set_patience(patience);
    }

    /// Makes the next round copy all keys, because a round that has failed has lost its list of changes.
    pub(super) fn start_over(&mut self) {
        self.loss = Some("the switch has failed");
        self.is_verifying = false;
    }

    fn tell_once(&mut self, line: String) {
        if self.told.len() < KEY_MESSAGES_MAX && !self.told.contains(&line) {
            self.operator.tell(&line);
            self.told.insert(line);
        }
    }

    /// Copies the definitions and all keys that the cluster has. Its receipts come with the next changes.
    pub(super) fn copy_everything(&mut self) -> anyhow::Result<()> {
        if self.options.copies_receipts && self.sides.capabilities.is_dstore {
            self.collect_receipts()?;
        }
        self.copy_definitions()?;
        let keys_total = count_all_keys(&mut self.sides.cluster, &self.options.selection)?;
        self.summary.keys = 0;
        self.operator.show(&ExportPhase::Copying { keys: 0, keys_total });
        self.copy_databases(KeyspaceScan::of_cluster(&self.options.selection), &mut |mirror, keys| {
            mirror.summary.keys += keys;
            mirror.operator.show(&ExportPhase::Copying { keys: mirror.summary.keys, keys_total });
        })
    }

    /// Reads the stored receipts at the allowed rate. Below feature level 21, the cluster may send all its data with them.
    fn collect_receipts(&mut self) -> anyhow::Result<()> {
        let rate = self.rate_limit();
        let (mut began, mut bytes) = (Instant::now(), 0);
        self.changes.include_receipts(&mut |reply_bytes| {
            bytes += reply_bytes;
            self.operator.show(&ExportPhase::ReadingReceipts { bytes });
            rate.wait(began, reply_bytes);
            began = Instant::now();
        })
    }

    fn rate_limit(&self) -> RateLimit {
        RateLimit::new(if self.is_verifying { 0 } else { self.options.bytes_per_second })
    }

    /// Copies the keys that a scan of the cluster finds, at the allowed rate. `count` gets the number of copied keys after each batch.
    ///
    /// It stops early if the target has lost keys. The next `check_target` notices that too.
    fn copy_databases(&mut self, scan: KeyspaceScan, count: &mut dyn FnMut(&mut Self, u64)) -> anyhow::Result<()> {
        let rate = self.rate_limit();
        let copy = move |sides: &mut KeyCopier, batch: &Batch| {
            let began = Instant::now();
            sides.copy(batch.database, &batch.names).inspect(|result| rate.wait(began, result.bytes))
        };
        let mut batches = ParallelBatches::new(scan, |sides| &mut sides.cluster, copy);
        while let Some((Batch { database, names }, result)) = batches.next_result(&mut self.sides)? {
            self.record_copy(database, &names, &result)?;
            count(self, (names.len() - result.refused.len()) as u64);
            if read_target_state(&mut self.sides)? != self.target_state {
                break;
            }
        }
        Ok(())
    }

    fn copy_keys(&mut self, database: u64, names: &[Bytes]) -> anyhow::Result<CopyResult> {
        let result = self.sides.copy(database, names)?;
        self.record_copy(database, names, &result).map(|()| result)
    }

    fn record_copy(&mut self, database: u64, names: &[Bytes], result: &CopyResult) -> anyhow::Result<()> {
        for (name, why) in &result.refused {
            self.tell_once(format!("not copied: {}: {why}", Key { database, name: name.clone() }));
        }
        if self.is_verifying {
            names.iter().try_for_each(|name| self.unverified.insert(Key { database, name: name.clone() }))?;
        }
        Ok(())
    }

    fn copy_definitions(&mut self) -> anyhow::Result<Vec<String>> {
        let mut losses =
            copy_libraries(&mut self.sides, &mut self.loaded_libraries, self.options.has_other_strings_in_redis)?;
        losses.extend(self.search.copy(&mut self.sides)?);
        losses.iter().for_each(|loss| self.tell_once(format!("not copied: {loss}")));
        Ok(losses)
    }

    /// Copies changes until the operator asks for the switch.
    pub(super) fn follow_until_next_step(&mut self) -> anyhow::Result<()> {
        let mut has_told_failure = false;
        self.is_following = true;
        loop {
            self.copy_collected_changes()?;
            self.show_lag();
            if self.operator.wants_next_step() {
                self.is_following = false;
                return Ok(());
            }
            let failure = self.changes.read_failure();
            if let Some(why) = failure.as_ref().filter(|_| !has_told_failure) {
                self.operator.tell(&format!("cannot read the cluster's log, trying again: {why}"));
            }
            has_told_failure = failure.is_some();
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn show_lag(&mut self) {
        let costs = self.costly.by_cost();
        let copy_time = self.round_time + costs.iter().map(|(_, cost)| *cost).sum::<Duration>();
        let shown = costs.iter().take(COSTLY_KEYS_SHOWN_MAX);
        self.operator.show(&ExportPhase::Following(ExportLag {
            changes: self.summary.changes,
            behind: self.costly.outdated_since().unwrap_or(self.complete_until).min(self.complete_until).elapsed(),
            pause: PAUSE_SETTLE_TIME.max(copy_time * PAUSE_TO_COPY_TIME_RATIO),
            costly_keys: shown.map(|(key, cost)| (key.to_string(), *cost * PAUSE_TO_COPY_TIME_RATIO)).collect(),
        }));
    }

    /// Copies the changes that were read from the log so far.
    pub(super) fn copy_collected_changes(&mut self) -> anyhow::Result<()> {
        let Changes { mut keys, receipts, flushed_databases, has_definitions, loss, complete_until, .. } =
            self.changes.take()?;
        let mut loss = self.check_target()?.or(loss).or(self.loss.take());
        if loss.is_none() {
            // The log does not tell how many databases FLUSHALL has emptied.
            let count = if flushed_databases.is_empty() { 0 } else { self.sides.cluster.count_cluster_databases()? };
            for &database in flushed_databases.range(..count) {
                self.copy_flush(database)?;
            }
            if has_definitions || flushed_databases.contains(&0) {
                self.copy_definitions()?;
            }
        }
        while let Some(why) = loss {
            ensure!(!self.is_paused, "{why}");
            self.operator.tell(&format!("starting over: {why}. All keys are copied again"));
            self.search.forget_indexes();
            self.copy_everything()?;
            self.visit_keys_only_in_target(&mut |mirror, database, names| mirror.copy_keys(database, names).map(drop))?;
            loss = self.check_target()?;
        }
        self.copy_changed_keys(&mut keys)?;
        if let Some(refusal) = copy_receipts(&mut self.sides, receipts)? {
            self.tell_once(format!(
                "not copied: receipts of KV.ONCE, so the target would execute a repeat again: {refusal}"
            ));
            self.summary.receipts_refusal = Some(refusal);
        }
        self.complete_until = complete_until;
        Ok(())
    }

    /// Returns the reason if the target may have lost its keys. Fails if it would keep losing some.
    fn check_target(&mut self) -> anyhow::Result<Option<&'static str>> {
        let before = std::mem::replace(&mut self.target_state, read_target_state(&mut self.sides)?);
        ensure!(!self.target_state.is_replica, "the target has become a replica: start again with its primary");
        if self.sides.capabilities.is_dstore {
            check_no_eviction(&mut self.sides.target)?;
        }
        if before.run_id != self.target_state.run_id {
            return Ok(Some("the target has restarted"));
        }
        ensure!(
            before == self.target_state,
            "the target is full, and has evicted keys: raise its maxmemory, and start again"
        );
        Ok(None)
    }

    /// Whether the target has restarted since it was last written.
    pub(super) fn has_target_restarted(&mut self) -> anyhow::Result<bool> {
        Ok(read_target_state(&mut self.sides)?.run_id != self.target_state.run_id)
    }

    /// Deletes the selected keys of a database in the target. Keys that were written after the cluster's flush may already have been copied, so the cluster's
    /// database is copied again.
    fn copy_flush(&mut self, database: u64) -> anyhow::Result<()> {
        let (selection, destination) = (&self.options.selection, self.sides.destination(database));
        if destination < self.sides.capabilities.databases {
            delete_selected_keys(&mut self.sides.target, [destination], &selection.at_destination())?;
        }
        self.copy_databases(KeyspaceScan::new([database], selection), &mut |mirror, keys| {
            mirror.summary.changes += keys
        })
    }

    fn copy_changed_keys(&mut self, keys: &mut SpillingKeySet) -> anyhow::Result<()> {
        let (began, has_keys, mut costly_time) = (Instant::now(), keys.count() > 0, Duration::ZERO);
        for batch in keys.drain_batches()? {
            let (database, mut names) = batch?;
            names.retain(|name| !self.costly.defer(&Key { database, name: name.clone() }, self.complete_until));
            costly_time += self.copy_and_record_costs(database, &names)?;
            if self.is_following {
                self.show_lag();
            }
        }
        if has_keys {
            self.round_time = began.elapsed().saturating_sub(costly_time);
        }
        for Key { database, name } in self.costly.take_due(Instant::now(), self.is_verifying) {
            self.copy_and_record_costs(database, &[name])?;
        }
        Ok(())
    }

    /// Copies keys that have changed. Returns the time that the large ones took.
    fn copy_and_record_costs(&mut self, database: u64, names: &[Bytes]) -> anyhow::Result<Duration> {
        let mut total = Duration::ZERO;
        self.summary.changes += names.len() as u64;
        for (name, cost) in self.copy_keys(database, names)?.costs {
            self.costly.record_copy(Instant::now(), Key { database, name }, cost);
            total += cost;
        }
        Ok(total)
    }

    /// Scans the target, and passes the keys that the cluster lacks to `visit`.
    fn visit_keys_only_in_target(&mut self, visit: &mut VisitKeys<'_, 'a>) -> anyhow::Result<()> {
        let scan = KeyspaceScan::new(0..self.sides.capabilities.databases, &self.options.selection.at_destination());
        let read_types = |sides: &mut KeyCopier, batch: &Batch| {
            read_type_names(&mut sides.cluster, sides.selection.origin(batch.database), &batch.names)
        };
        let (mut batches, mut keys) = (ParallelBatches::new(scan, |sides| &mut sides.target, read_types), 0);
        while let Some((Batch { database: destination, names }, types)) = batches.next_result(&mut self.sides)? {
            keys += names.len() as u64;
            self.operator.show(&ExportPhase::ScanningTarget { keys });
            let absent = names.into_iter().zip(types).filter(|(_, type_name)| type_name == "none");
            visit(self, self.options.selection.origin(destination), &Vec::from_iter(absent.map(|(name, _)| name)))?;
        }
        Ok(())
    }

    /// Compares all keys, and then the changed ones until few are left or their number stops falling.
    pub(super) fn verify_everything(&mut self) -> anyhow::Result<()> {
        self.changes.catch_up()?;
        self.copy_collected_changes()?;
        self.is_verifying = true;
        self.compare_all_keys()?;
        let mut before = u64::MAX;
        loop {
            self.copy_and_verify_changes()?;
            let left = self.changes.key_count();
            if left <= PAUSED_KEYS_MAX || left > before - before / 4 {
                return Ok(());
            }
            before = left;
        }
    }

    /// Compares all keys, and queues those that differ for `copy_and_verify_changes`.
    fn compare_all_keys(&mut self) -> anyhow::Result<()> {
        let (mut keys, keys_total) = (0, count_all_keys(&mut self.sides.cluster, &self.options.selection)?);
        self.operator.show(&ExportPhase::Comparing { keys, keys_total });
        let compare = |sides: &mut KeyCopier, batch: &Batch| sides.compare(batch.database, &batch.names);
        let scan = KeyspaceScan::of_cluster(&self.options.selection);
        let mut batches = ParallelBatches::new(scan, |sides| &mut sides.cluster, compare);
        while let Some((Batch { database, names }, differences)) = batches.next_result(&mut self.sides)? {
            keys += names.len() as u64;
            self.operator.show(&ExportPhase::Comparing { keys, keys_total });
            for (name, _) in differences {
                self.unverified.insert(Key { database, name })?;
            }
        }
        drop(batches);
        self.visit_keys_only_in_target(&mut |mirror, database, names| {
            for name in names {
                // A temporary key is left if the target failed while a large value was built.
                let is_ours = name.starts_with(TEMPORARY_KEY_PREFIX.as_bytes());
                let set = if is_ours { &mut mirror.unverified } else { &mut mirror.extra };
                set.insert(Key { database, name: name.clone() })?;
            }
            Ok(())
        })
    }

    /// Copies all changes so far, compares the unverified keys, and repairs these. Returns the differences that no write explains.
    fn copy_and_verify_changes(&mut self) -> anyhow::Result<CappedListing> {
        self.changes.catch_up()?;
        self.copy_collected_changes()?;
        let mut different = CappedListing::default();
        for batch in self.unverified.drain_batches()? {
            let (database, names) = batch?;
            self.verify_and_repair(database, &names, &mut different)?;
        }
        Ok(different)
    }

    fn verify_and_repair(
        &mut self,
        database: u64,
        names: &[Bytes],
        different: &mut CappedListing,
    ) -> anyhow::Result<()> {
        let names = Vec::from_iter(self.sides.compare(database, names)?.into_iter().map(|(name, _)| name));
        self.changes.watch(names.iter().map(|name| Key { database, name: name.clone() }).collect());
        let mut refused = self.sides.copy(database, &names)?.refused;
        let remaining = self.sides.compare(database, &names)?;
        if remaining.iter().any(|(name, _)| !refused.contains_key(name)) {
            self.changes.catch_up()?;
        }
        for (name, what) in remaining {
            let (refusal, key) = (refused.remove(&name), Key { database, name });
            if refusal.is_some() || self.changes.is_unchanged(&key) {
                different.push(format!("{key}: {}", refusal.unwrap_or(what)));
            }
            self.unverified.insert(key)?;
        }
        Ok(())
    }

    /// Ends an export that pauses nothing. If the cluster is written during each of the last rounds, the result names these writes.
    pub(super) fn verify_without_pause(&mut self) -> anyhow::Result<LiveExportSummary> {
        let (began, mut summary) = (Instant::now(), self.verify_remaining_keys()?);
        for _ in 1..UNPAUSED_ROUNDS_MAX {
            if summary.exact_at_ms.is_some() || began.elapsed() >= UNPAUSED_ROUNDS_TIME_MAX {
                break;
            }
            summary = self.verify_remaining_keys()?;
        }
        if summary.exact_at_ms.is_none() {
            summary.written_meanwhile = self.changes.take_listing()?;
        }
        Ok(summary)
    }

    /// Whether the target lacks a change that was read from the log so far. Both sides expire keys and fields by themselves.
    pub(super) fn lacks_writes(&mut self) -> anyhow::Result<bool> {
        let Mirror { changes, sides, .. } = self;
        changes.has_writes(&mut |database, names| {
            Ok(sides.compare(database, names)?.into_iter().map(|(name, _)| name).collect())
        })
    }

    /// Copies and compares changes until the operator says that the writers of the selected keys have stopped.
    pub(super) fn follow_until_writers_stop(&mut self) -> anyhow::Result<()> {
        loop {
            self.operator.show(&ExportPhase::StoppingWriters);
            if self.operator.wants_next_step() {
                return Ok(());
            }
            if self.changes.key_count() > PAUSED_KEYS_MAX {
                self.copy_and_verify_changes()?;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs one more round, and returns the result. It is exact unless the cluster was written meanwhile.
    pub(super) fn verify_remaining_keys(&mut self) -> anyhow::Result<LiveExportSummary> {
        let mut different = self.copy_and_verify_changes()?;
        let mut extra = CappedListing::default();
        for batch in self.extra.drain_batches()? {
            let (database, names) = batch?;
            for (name, what) in self.sides.compare(database, &names)? {
                let key = Key { database, name };
                extra.push(format!("{key}: {what}"));
                self.extra.insert(key)?;
            }
        }
        self.copy_definitions()?.into_iter().for_each(|loss| different.push(loss));
        let time_ms = self.sides.cluster.run_with_retries(0, cluster_time_ms)?.cast_unsigned();
        self.changes.catch_up()?;
        if let Some(why) = self.check_target()? {
            bail!("{why} during the last comparison, and may have lost keys");
        }
        let exact_at_ms = (!self.lacks_writes()?).then_some(time_ms);
        // While the cluster is written, a key that it has just deleted is only in the target too.
        if exact_at_ms.is_some() {
            different.append(extra);
        }
        Ok(LiveExportSummary { different, exact_at_ms, ..self.summary.clone() })
    }
}

/// A callback that gets the names of some keys in one database.
type VisitKeys<'f, 'a> = dyn FnMut(&mut Mirror<'a>, u64, &[Bytes]) -> anyhow::Result<()> + 'f;

fn read_target_state(sides: &mut KeyCopier) -> anyhow::Result<TargetState> {
    // The nodes of a DSTORE keep their data when they restart, and each has its own id and counters.
    let info = if sides.capabilities.is_dstore { String::new() } else { sides.target.info("default")? };
    let field = |name| info_field(&info, name).map(str::to_owned);
    let is_replica = info_field(&info, "role") == Some("slave");
    Ok(TargetState { run_id: field("run_id"), evicted_keys: field("evicted_keys"), is_replica })
}
