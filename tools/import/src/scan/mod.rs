//! Imports a server that refuses replicas, as many managed services and Kvrocks do.
//!
//! The import finds keys with SCAN, and copies each as a whole, with its real expiry time. Keyspace events name the keys to copy again. They
//! do not show every write, so the result rests on a comparison of all keys, and on evidence that it is still valid:
//!
//! | since the last comparison of all keys began | the last comparison reads |
//! |---|---|
//! | the source's [counters] show no write | only the keys that differed |
//! | it publishes all events, and the counters show no write without one | also the keys that events have named |
//! | anything else | all keys |
//!
//! The same counters show that the source stays unwritten afterwards. If they cannot, the summary has a doubt.

mod copier;
mod counters;
mod events;

use std::time::Duration;

use anyhow::{bail, ensure};
use bytes::Bytes;
use dstore_transfer::command::Key;
use dstore_transfer::key_set::{KEYS_PER_READ_BATCH, SpillingKeySet};
use dstore_transfer::links::CHANGED_LINKS_MESSAGE;

use self::copier::ScanCopier;
use self::counters::WriteCounters;
use self::events::{KeyspaceEvents, has_all_events};
use crate::applier::{CHECKPOINT_KEY, TransactionApplier};
use crate::checkpoint::{Checkpoint, check_not_cut_over};
use crate::collector::{ChangeCollector, Changes};
use crate::compare::KeyComparer;
use crate::cutover::{accept_unreachable_source, is_server_stopped_error, renew_pause};
use crate::deadlines::{ExpiryPostponer, PostponedExpiryKinds};
use crate::expiry::restore_postponed_expiries;
use crate::follow::POLL_INTERVAL;
use crate::options::Options;
use crate::preflight;
use crate::progress::{CappedListing, DoubtKind, ImportOperator, ImportPhase, ImportSummary, ReplicationProgress};
use crate::report::ImportReport;
use crate::settings::copy_settings;
use crate::source::SourceServer;
use crate::write_pause::{QUIET_TIME_MIN, STILL_WRITTEN_MESSAGE, WritePause};

/// The last comparison is repeated at most so often before the source counts as still written.
const FINAL_COMPARISONS_MAX: usize = 3;
/// The time between two looks at the source after `ready`, and at the obstacle of a blocked switch.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

/// What the source tells of its writes at one moment.
struct Observation {
    /// The counters of each primary, if all have some.
    counters: Option<Vec<WriteCounters>>,
    /// Whether all primaries are known to publish all keyspace events to the import.
    has_events: bool,
}

impl Observation {
    fn all_counters(&self, earlier: &Observation, holds: fn(&WriteCounters, &WriteCounters) -> bool) -> bool {
        let pairs = self.counters.as_ref().zip(earlier.counters.as_ref());
        pairs.is_some_and(|(now, earlier)| now.iter().zip(earlier).all(|(now, earlier)| holds(now, earlier)))
    }

    /// Whether keyspace events have named every key that was written since `earlier`, if any was.
    fn knows_changes_since(&self, earlier: &Observation) -> bool {
        self.all_counters(earlier, WriteCounters::is_unwritten_since)
            || (self.has_events
                && earlier.has_events
                && self.all_counters(earlier, WriteCounters::has_no_silent_write_since))
    }
}

/// Whether selected keys were written in some period.
#[derive(Clone, Copy, PartialEq)]
enum Writes {
    None,
    Some,
    Unknown,
}

/// The result of comparing keys, and copying those that differed.
#[derive(Default)]
struct Round {
    is_of_all_keys: bool,
    has_copied: bool,
    different: CappedListing,
}

struct ScanImport<'a> {
    options: &'a Options,
    operator: &'a mut dyn ImportOperator,
    report: ImportReport,
    copier: ScanCopier<'a>,
    changes: ChangeCollector,
    /// Whether the import has subscribed, and the source has said at the start that it publishes all events.
    has_events: bool,
    pauses: bool,
    /// The source when the last comparison of all keys began. None if there was none, or events were lost since.
    compared_from: Option<Observation>,
    /// The keys that still differed in the last round.
    different: SpillingKeySet,
    /// The keys that only the cluster had in the last comparison of all keys.
    extra: SpillingKeySet,
}

/// Copies a server by SCAN, and follows it until the operator has moved the applications. `pauses` says whether the switch should pause its
/// writes.
pub(crate) fn import_by_scan(
    options: &Options,
    server: &SourceServer,
    pauses: bool,
    applier: &mut TransactionApplier,
    deadlines: &ExpiryPostponer,
    operator: &mut dyn ImportOperator,
) -> anyhow::Result<ImportSummary> {
    let (report, mut sides) =
        (applier.report().clone(), KeyComparer::new(server, options, applier.string_bytes_max())?);
    preflight::check_eviction_is_accepted(options, &mut sides.cluster, &report)?;
    check_not_cut_over(applier.checkpoint_state())?;
    let events =
        KeyspaceEvents::subscribe(sides.source.members().iter().map(|member| member.server.clone()).collect())?;
    let has_events = events.is_subscribed() && publishes_all_events(&mut sides)?;
    if !has_events {
        report.print_message(
            "warning: the source is not known to publish all keyspace events (notify-keyspace-events KA). Writes must stop while the switch compares all keys",
        );
    }
    let pauses = pauses && can_pause(options, &mut sides, &report)?;
    let changes = ChangeCollector::start(Box::new(events), &options.selection, &options.directory)?;
    let was_interrupted = applier.checkpoint_state().is_some();
    applier.begin_import(options)?;
    copy_settings(&mut sides.source, applier)?;
    if applier.keeps_existing_keys() {
        report.record_doubt(
            DoubtKind::Outdated,
            "with --existing keep, a key that the source deletes during an import by SCAN may remain in the cluster",
        );
        if was_interrupted {
            restore_postponed_expiries(&options.target, PostponedExpiryKinds::KeysAndFields, applier, operator)?;
        }
    }
    let copier = ScanCopier::new(options, sides, applier, deadlines)?;
    let (different, extra) = (SpillingKeySet::new(&options.directory)?, SpillingKeySet::new(&options.directory)?);
    ScanImport { options, operator, report, copier, changes, has_events, pauses, compared_from: None, different, extra }
        .run()
}

fn publishes_all_events(sides: &mut KeyComparer) -> anyhow::Result<bool> {
    let lacks_some = |setting: Option<Bytes>| setting.is_none_or(|setting| !has_all_events(&setting)).then_some(());
    Ok(sides.source.find_map(|server| Ok(lacks_some(server.config_get("notify-keyspace-events")?)))?.is_none())
}

fn can_pause(options: &Options, sides: &mut KeyComparer, report: &ImportReport) -> anyhow::Result<bool> {
    let refusal = sides
        .source
        .find_map(|server| Ok(server.call_if_supported(&["CLIENT", "PAUSE", "0", "WRITE"])?.is_none().then_some(())))?;
    if refusal.is_some() {
        ensure!(options.pauses.is_none(), "the source refuses CLIENT PAUSE: remove --pause all");
        report.print_message("the switch will pause no writes, because the source refuses CLIENT PAUSE. It will ask you to stop the writers");
    }
    Ok(refusal.is_none())
}

impl ScanImport<'_> {
    fn run(mut self) -> anyhow::Result<ImportSummary> {
        let start = self.observe()?;
        self.copier.copy_indexes()?;
        let keys = self.copier.load_all_keys(self.operator)?;
        self.follow(|changes, refused| {
            ImportPhase::Following(ReplicationProgress { changes, bytes_behind: 0, refused })
        })?;
        self.wait_until_unblocked()?;
        self.run_round()?;
        let (hold, different, quiet_from) = self.cut_over()?;
        if quiet_from.counters.is_some()
            && !quiet_from.all_counters(&start, |now, earlier| now.rule_calls == earlier.rule_calls)
        {
            self.report.record_doubt(DoubtKind::Outdated, CHANGED_LINKS_MESSAGE);
        }
        let KeyComparer { source, cluster, .. } = &mut self.copier.sides;
        let summary = ImportSummary {
            keys,
            refused: if different.count == 0 {
                self.report.unrepairable_commands()
            } else {
                self.report.refused_commands()
            },
            different,
            is_compared: true,
            keeps_keys: self.copier.applier.keeps_existing_keys(),
            missing_users: source.find_map(|server| preflight::find_missing_users(server, cluster))?,
            has_paused: self.pauses,
            ..ImportSummary::default()
        };
        if summary.has_all_data() {
            self.copier.applier.apply_in_transactions(Vec::new(), Some(&Checkpoint::after_scan().to_text()))?;
        }
        let source_goes_on = self
            .await_operator(hold.as_ref(), &quiet_from, &summary)
            .inspect_err(|error| self.report.print_message(&format!("not ready: {error:#}")))?;
        Ok(ImportSummary { source_goes_on, ..summary })
    }

    fn observe(&mut self) -> anyhow::Result<Observation> {
        let sides = &mut self.copier.sides;
        sides.source.refresh_slot_map()?;
        let counters = sides.source.members().iter_mut().map(|member| WriteCounters::read(&mut member.connection));
        let counters = counters.collect::<anyhow::Result<_>>()?;
        Ok(Observation { counters, has_events: self.has_events && publishes_all_events(sides)? })
    }

    /// Takes the keys that events have named so far, and passes them on in batches.
    fn take_changed_keys(
        &mut self,
        mut visit: impl FnMut(&mut Self, u64, &[Bytes]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let Changes { mut keys, loss, .. } = self.changes.take()?;
        if let Some(why) = loss {
            self.report.print_message(&format!("warning: {why}. The switch compares all keys"));
            self.compared_from = None;
        }
        for batch in keys.drain_batches()? {
            let (database, names) = batch?;
            visit(self, self.options.selection.destination(database).unwrap_or(database), &names)?;
        }
        Ok(())
    }

    /// Copies changed keys until the operator asks for the next step. `phase` gets the numbers of changes and of refusals.
    fn follow(&mut self, phase: fn(u64, u64) -> ImportPhase) -> anyhow::Result<()> {
        loop {
            self.operator.show(&phase(self.report.applied_change_count(), self.report.refused_commands().count));
            if self.operator.wants_next_step() {
                return Ok(());
            }
            self.take_changed_keys(|import, database, names| {
                import.copier.copy_keys(database, names)?;
                // A key that is copied after the comparison of all keys has yet to be compared.
                for name in names.iter().filter(|_| import.compared_from.is_some()) {
                    import.different.insert(Key { database, name: name.clone() })?;
                }
                Ok(())
            })?;
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn wait_until_unblocked(&mut self) -> anyhow::Result<()> {
        let KeyComparer { source, cluster, .. } = &mut self.copier.sides;
        while let Some(obstacle) = source.find_map(|server| {
            Ok(preflight::replica_or_sentinel_warning(server, self.pauses)?
                .or(preflight::cluster_clock_ahead_warning(server, cluster)?))
        })? {
            self.operator.show(&ImportPhase::Blocked(obstacle.clone()));
            std::thread::sleep(WATCH_INTERVAL);
            ensure!(!self.operator.wants_next_step(), "the import has ended without a switch: {obstacle}");
        }
        Ok(())
    }

    /// Compares every key that may differ, and copies those that do.
    fn run_round(&mut self) -> anyhow::Result<Round> {
        let (now, mut round) = (self.observe()?, Round::default());
        self.changes.catch_up()?;
        self.take_changed_keys(|import, database, names| {
            Ok(names.iter().try_for_each(|name| import.different.insert(Key { database, name: name.clone() }))?)
        })?;
        for batch in self.different.drain_batches()? {
            let (database, names) = batch?;
            self.compare_and_copy(database, &names, &mut round)?;
        }
        if !self.compared_from.as_ref().is_some_and(|earlier| now.knows_changes_since(earlier)) {
            round = Round { is_of_all_keys: true, has_copied: round.has_copied, ..Round::default() };
            self.compare_all_keys(&mut round)?;
            self.compared_from = Some(now);
        }
        for batch in self.extra.drain_batches()? {
            let (database, names) = batch?;
            for difference in self.copier.compare(database, &names)? {
                round.different.push(difference.to_string());
                self.extra.insert(difference.key)?;
            }
        }
        self.copier.copy_libraries()?;
        self.copier.copy_indexes()?;
        Ok(round)
    }

    fn compare_all_keys(&mut self, round: &mut Round) -> anyhow::Result<()> {
        let (mut scan, mut keys) = (self.copier.sides.scan_source()?, 0);
        while let Some((database, names)) = self.copier.sides.next_source_page(&mut scan)? {
            keys += names.len() as u64;
            self.operator
                .show(&ImportPhase::Comparing { keys, keys_total: scan.keys_total.map(|total| total.max(keys)) });
            names.chunks(KEYS_PER_READ_BATCH).try_for_each(|names| self.compare_and_copy(database, names, round))?;
        }
        self.extra = SpillingKeySet::new(&self.options.directory)?;
        let (mut scan, mut keys) = (self.copier.applier.scan_of_selected_keys(), 0);
        while !self.copier.applier.keeps_existing_keys()
            && let Some((database, mut names)) = scan.next_key_page(&mut self.copier.sides.cluster)?
        {
            names.retain(|name| database != 0 || name != CHECKPOINT_KEY);
            keys += names.len() as u64;
            self.operator.show(&ImportPhase::ScanningCluster { keys });
            let exist = self.copier.sides.exist_in_source(database, &names)?;
            let absent = names.into_iter().zip(exist).filter(|(_, exists)| !exists).map(|(name, _)| name);
            for name in absent {
                self.extra.insert(Key { database, name })?;
            }
        }
        // No event may have told that the source has deleted a key.
        round.has_copied |= self.copier.delete_written_keys(&self.extra)?;
        Ok(())
    }

    fn compare_and_copy(&mut self, database: u64, names: &[Bytes], round: &mut Round) -> anyhow::Result<()> {
        let (has_copied, remaining) = self.copier.compare_and_copy(database, names)?;
        round.has_copied |= has_copied;
        for difference in remaining {
            round.different.push(difference.to_string());
            self.different.insert(difference.key)?;
        }
        Ok(())
    }

    /// Stops the writes, and runs the last comparison. Returns the keys that differ, and the source as it was before that comparison.
    fn cut_over(&mut self) -> anyhow::Result<(Option<WritePause>, CappedListing, Observation)> {
        // Another team's keys may have appeared since the start.
        self.pauses = self.pauses && (self.options.pauses.is_some() || !self.copier.sides.has_other_keys()?);
        while !self.pauses {
            self.follow(|_, _| ImportPhase::StoppingWriters)?;
            match self.verify_last_writes()? {
                Some((different, quiet_from)) => return Ok((None, different, quiet_from)),
                None => self.report.print_message(STILL_WRITTEN_MESSAGE),
            }
        }
        if self.has_events {
            // This shortens the pause by the keys that were written during the comparison of all keys.
            self.run_round()?;
        }
        self.wait_until_unblocked()?;
        let hold = WritePause::begin(&mut self.copier.sides.source)?;
        match self.verify_last_writes() {
            Ok(Some((different, quiet_from))) => Ok((Some(hold), different, quiet_from)),
            failed => {
                hold.resume_writes();
                failed?;
                bail!("the source accepts writes although it was told to hold them back")
            }
        }
    }

    /// Returns `None` if the selected keys are still written.
    fn verify_last_writes(&mut self) -> anyhow::Result<Option<(CappedListing, Observation)>> {
        for _ in 0..FINAL_COMPARISONS_MAX {
            let (before, round) = (self.observe()?, self.run_round()?);
            if !self.pauses {
                std::thread::sleep(QUIET_TIME_MIN);
            }
            match self.find_writes_since(&before)? {
                Writes::None => return Ok(Some((round.different, before))),
                Writes::Unknown if round.is_of_all_keys && !round.has_copied => {
                    return Ok(Some((round.different, before)));
                }
                Writes::Some if !self.pauses => break,
                Writes::Some | Writes::Unknown => {}
            }
        }
        Ok(None)
    }

    fn find_writes_since(&mut self, earlier: &Observation) -> anyhow::Result<Writes> {
        let now = self.observe()?;
        self.changes.catch_up_within(QUIET_TIME_MIN)?;
        let ScanImport { changes, copier, options, .. } = self;
        let has_writes = changes.has_writes(&mut |database, names| {
            let differences = copier.compare(options.selection.destination(database).unwrap_or(database), names)?;
            Ok(differences.into_iter().map(|difference| difference.key.name).collect())
        })?;
        Ok(if has_writes {
            Writes::Some
        } else if now.all_counters(earlier, WriteCounters::is_unwritten_since) {
            Writes::None
        } else if now.counters.is_some() && (self.pauses || !self.copier.sides.has_other_keys()?) {
            Writes::Some
        } else if now.knows_changes_since(earlier) {
            Writes::None
        } else {
            Writes::Unknown
        })
    }

    /// Shows the result, and watches the source until the operator ends the import. Returns whether the source is still reachable.
    fn await_operator(
        &mut self,
        hold: Option<&WritePause>,
        quiet_from: &Observation,
        summary: &ImportSummary,
    ) -> anyhow::Result<bool> {
        self.copier.sides.source = self.copier.sides.source.clone_fail_fast();
        let mut is_over = false;
        loop {
            let mut members = self.copier.sides.source.members().iter_mut().filter(|_| hold.is_some());
            let renewed = members.try_for_each(|member| renew_pause(&mut member.connection, is_over));
            match renewed.and_then(|()| self.find_writes_since(quiet_from)) {
                Ok(Writes::None) => {}
                Ok(Writes::Some) => {
                    let first = self.changes.take_listing()?.lines.into_iter().next();
                    let which = first.map(|first| format!(". They changed {first}")).unwrap_or_default();
                    bail!("the source has accepted writes again, and the cluster lacks them{which}");
                }
                Ok(Writes::Unknown) => self.report.record_doubt(
                    DoubtKind::Outdated,
                    "the source does not show whether the copied keys are still written. The copy is exact only if all their writers had stopped",
                ),
                Err(error) if is_server_stopped_error(&error) && !self.copier.sides.source.is_cluster() => {
                    return accept_unreachable_source(self.options, &self.report, summary.has_all_data()).map(|()| false);
                }
                Err(error) => return Err(error.context("the source may have accepted writes again")),
            }
            if is_over {
                return Ok(true);
            }
            self.operator.show(&summary.final_phase(hold.map(WritePause::age)));
            std::thread::sleep(WATCH_INTERVAL);
            is_over = self.operator.wants_next_step();
        }
    }
}
