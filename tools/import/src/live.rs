//! Imports a running server or Redis Cluster, from loading its RDB to the cutover, when applications switch to the target cluster.
//!
//! The cutover pauses the source's writes, so it must be short. Work that grows with the data is therefore done before the pause where
//! possible. Until the cutover, expiry times are *postponed* (shifted into the far future), so that only the source expires keys.
//!
//! | step | writes at the source | expiry times in the cluster |
//! |---|---|---|
//! | load the RDB, replicate, compare keys | accepted | postponed |
//! | restore expiry times, compare all keys, then those written meanwhile | accepted | being restored |
//! | compare the last written keys | paused | real |
//! | ready: the operator switches the applications | paused | real |
//!
//! Once expiry times are real, the cluster may expire a key before a command that extends its TTL arrives. That command counts as a write,
//! so the key is compared with the source and copied again.
//!
//! If the primaries of a source Redis Cluster change, the current step restarts with the new ones. In the last step, the import fails
//! instead.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use dstore_resp_client::{FailedSide, RETRY_TIMEOUT, is_permanent_error};
use dstore_transfer::command::Command;
use dstore_transfer::key_set::SpillingKeySet;
use dstore_transfer::replicated::SILENT_CHANGES_MESSAGE;

use crate::applier::TransactionApplier;
use crate::checkpoint::Checkpoint;
use crate::compare::KeyComparer;
use crate::cutover::await_cutover;
use crate::deadlines::{ExpiryPostponer, PostponedExpiryKinds};
use crate::expiry::{ExpiryRestorer, restore_postponed_expiries};
use crate::follow::{POLL_INTERVAL, ReplicationFollower};
use crate::options::Options;
use crate::progress::{CappedListing, DoubtKind, ImportOperator, ImportPhase, ImportSummary};
use crate::report::ImportReport;
use crate::source::{PsyncRefused, ReplicationLink, SourceServer};
use crate::verify::KeyVerificationRound;
use crate::write_pause::{NO_PAUSE_MESSAGE, PauseScope, QUIET_TIME_MIN, STILL_WRITTEN_MESSAGE, WritePause};
use crate::{attach, indexes, preflight, scan};

/// With at most this many unverified keys left, the final comparison is short enough to run while writes are paused.
const CUTOVER_UNVERIFIED_KEYS_MAX: u64 = 200;
/// Maximum attempts at the final comparison. It is repeated if the source has accepted writes despite the pause.
const FINAL_COMPARISONS_MAX: usize = 5;
/// Time between two attempts at a blocked cutover.
const CUTOVER_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which the slot map of a Redis Cluster is refreshed.
const SLOT_MAP_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// If a step of the import has run this long before it fails, the failure counts as new, and the retry timeout starts again.
const RETRY_TIMEOUT_RESET_AFTER: Duration = Duration::from_secs(150);

struct LiveImport<'a> {
    options: &'a Options,
    deadlines: &'a ExpiryPostponer,
    operator: &'a mut dyn ImportOperator,
    report: ImportReport,
    sides: KeyComparer,
    follower: ReplicationFollower<'a>,
    /// The keys that were found in the target cluster but not in the source.
    extra: SpillingKeySet,
    /// Whether the source permits the commands, such as SCAN and DUMP, that the import needs to compare its keys with the cluster's.
    can_compare: bool,
    /// Whether the cutover pauses the source's writes. Otherwise the operator stops the writers of the selected keys.
    pauses: bool,
}

/// Copies a running server into the cluster, and keeps replicating its writes until the operator has moved the applications to the cluster.
pub(crate) fn run_live_import(
    options: &Options,
    server: &SourceServer,
    applier: &mut TransactionApplier,
    deadlines: &ExpiryPostponer,
    operator: &mut dyn ImportOperator,
) -> anyhow::Result<ImportSummary> {
    let report = applier.report().clone();
    let mut sides = KeyComparer::new(server, options, applier.string_bytes_max())?;
    let denied_command = sides.source.find_map(preflight::find_denied_compare_command)?;
    let pauses = options.pauses.unwrap_or(!sides.has_other_keys()?);
    report_preflight_findings(&mut sides, pauses, &report)?;
    if !options.scans {
        let replicated = match denied_command {
            // Without DUMP a replica cannot compare, so find out first whether the import would be one.
            Some("DUMP") if options.compares => ReplicationLink::open(server, None, &options.directory).map(drop),
            _ => Ok(()),
        }
        .and_then(|()| replicate(options, (sides, denied_command, pauses), applier, deadlines, operator));
        match replicated {
            Err(error) if error.is::<PsyncRefused>() && !applier.has_written() => {
                report.print_message(&format!("{error:#}. Its keys are copied by SCAN"));
            }
            result => return result,
        }
    }
    if let Some(command) = denied_command.filter(|command| *command != "DUMP") {
        bail!("the source refuses {command}, which an import by SCAN needs");
    }
    scan::import_by_scan(options, server, pauses, applier, deadlines, operator)
}

/// Imports a server as its replica. `denied_command` is one that the comparison needs, and the source refuses.
fn replicate(
    options: &Options,
    (mut sides, denied_command, pauses): (KeyComparer, Option<&str>, bool),
    applier: &mut TransactionApplier,
    deadlines: &ExpiryPostponer,
    operator: &mut dyn ImportOperator,
) -> anyhow::Result<ImportSummary> {
    let report = applier.report().clone();
    if let Some(command) = denied_command {
        ensure!(!sides.source.is_cluster(), "the source refuses {command}, which the import of a Redis Cluster needs");
        ensure!(
            !options.compares,
            "the source refuses {command}, which the comparison needs: allow it, or use --no-compare"
        );
        let may_continue = applier.checkpoint_state().and_then(Checkpoint::parse).is_some();
        ensure!(!may_continue, "the source refuses {command}, which an interrupted import needs to continue");
    }
    if denied_command.is_some() {
        preflight::check_eviction_is_accepted(options, &mut sides.cluster, &report)?;
    }
    let (follower, loaded_keys) = attach::start_replication(options, &mut sides.source, applier, deadlines, operator)?;
    let (extra, can_compare) = (SpillingKeySet::new(&options.directory)?, denied_command.is_none());
    let mut live = LiveImport { options, deadlines, operator, report, sides, follower, extra, can_compare, pauses };
    let is_continued = loaded_keys.is_none();
    if is_continued && !live.follower.is_cut_over() {
        // The cluster may have refused a function library in the earlier run.
        live.with_retries(LiveImport::load_missing_functions)?;
    }
    // Compare all keys with the source once now, to find errors well before the cutover.
    live.follower.unverified_keys().is_all |= options.compares;
    live.with_retries(LiveImport::follow_until_cutover)?;
    let has_doubts = is_continued
        || live.report.refused_commands().count + live.report.lost_reply_count() > 0
        || live.follower.unverified_keys().has_moved_slots();
    let compares_all = can_compare && (options.compares || has_doubts);
    let (hold, summary) = live.with_retries(|live| live.cut_over(compares_all))?;
    let source = &mut live.sides.source.clone_fail_fast();
    let source_goes_on = await_cutover(options, source, &mut live.follower, hold.as_ref(), &summary, live.operator)
        .inspect_err(|error| {
            live.report.print_message(&format!("not ready: {error:#}"));
        })?;
    Ok(ImportSummary {
        keys: loaded_keys.unwrap_or(0),
        is_compared: compares_all,
        source_goes_on,
        has_paused: live.pauses,
        ..summary
    })
}

/// Takes one RDB snapshot of a running server, and copies only the keys that the cluster lacks. This implements `--existing prefer`.
pub(crate) fn copy_snapshot(
    options: &Options,
    server: &SourceServer,
    applier: &mut TransactionApplier,
    deadlines: &ExpiryPostponer,
    operator: &mut dyn ImportOperator,
) -> anyhow::Result<ImportSummary> {
    let (report, mut sides) =
        (applier.report().clone(), KeyComparer::new(server, options, applier.string_bytes_max())?);
    ensure!(
        !sides.source.is_cluster(),
        "--existing prefer copies one snapshot, and would miss keys that move between the primaries of a Redis Cluster: import a dump \
         of each primary, taken while no slots move"
    );
    ensure!(!options.scans, "--existing prefer needs one snapshot, which SCAN does not give");
    preflight::check_eviction_is_accepted(options, &mut sides.cluster, &report)?;
    let keys = attach::load_rdb_without_replicating(options, &mut sides.source, applier, deadlines, operator)?;
    report.record_doubt(DoubtKind::Snapshot, "what the source has accepted since the import began is not copied");
    Ok(ImportSummary { keys, refused: report.refused_commands(), ..ImportSummary::default() })
}

/// Prints, at the start of an import, what is copied, what is not, and what would block the cutover.
fn report_preflight_findings(
    KeyComparer { source, cluster, .. }: &mut KeyComparer,
    pauses: bool,
    report: &ImportReport,
) -> anyhow::Result<()> {
    if !pauses {
        report.print_message(NO_PAUSE_MESSAGE);
    }
    if source.is_cluster() {
        report.print_message(&format!(
            "the source is a Redis Cluster. All its primaries are imported: {}",
            source.format_addresses()
        ));
    }
    let obstacles = [
        source.find_map(|server| preflight::replica_or_sentinel_warning(server, pauses))?,
        source.find_map(|server| preflight::cluster_clock_ahead_warning(server, cluster))?,
    ];
    for obstacle in obstacles.into_iter().flatten() {
        report.print_message(&format!("warning: {obstacle}"));
    }
    preflight::warn_of_eviction(cluster, report)?;
    if let Some(message) = source.find_map(|server| preflight::find_missing_users(server, cluster))? {
        report.print_message(&message);
    }
    preflight::report_uncopied_scripts_and_config(&mut source.members()[0].connection, cluster, report)
}

impl LiveImport<'_> {
    /// Runs a step of the import, and retries it after a failover or resharding of the source Redis Cluster.
    fn with_retries<T>(&mut self, mut step: impl FnMut(&mut Self) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let mut failing_since = None;
        loop {
            let began = Instant::now();
            let error = match step(self) {
                Err(error) if self.sides.source.is_cluster() && is_transient_source_error(&error) => error,
                result => return result,
            };
            let since =
                failing_since.filter(|_| began.elapsed() < RETRY_TIMEOUT_RESET_AFTER).unwrap_or_else(Instant::now);
            let has_changed = self.reconnect_to_primaries(error, since + RETRY_TIMEOUT)?;
            failing_since = (!has_changed).then_some(since);
        }
    }

    /// Waits until all source primaries answer, and resumes replication from them. Returns whether the set of primaries has changed.
    fn reconnect_to_primaries(&mut self, error: anyhow::Error, until: Instant) -> anyhow::Result<bool> {
        let mut found = self.sides.source.rediscover();
        while let Err(why) = &found {
            self.report.report_source_unavailable(why);
            self.report.check_interrupt()?;
            if Instant::now() >= until {
                break;
            }
            std::thread::sleep(SLOT_MAP_REFRESH_INTERVAL);
            found = self.sides.source.rediscover();
        }
        let mut found = found?;
        let has_changed = !found.has_same_members(&self.sides.source);
        if has_changed {
            self.report
                .print_message(&format!("the primaries of the source have changed: {}", found.format_addresses()));
        } else {
            self.follower.upstreams().iter().try_for_each(|upstream| upstream.check_link())?;
            if Instant::now() >= until {
                return Err(error);
            }
            self.report.report_source_unavailable(&error);
            std::thread::sleep(SLOT_MAP_REFRESH_INTERVAL);
        }
        attach::update_replication_links(&mut self.follower, &mut found, self.options, self.operator)?;
        self.sides.source = found;
        Ok(has_changed)
    }

    /// Applies the replication stream until the operator asks for the cutover.
    fn follow_until_cutover(&mut self) -> anyhow::Result<()> {
        let mut refreshed_at = Instant::now();
        loop {
            self.operator.show(&ImportPhase::Following(self.follower.progress()));
            if self.operator.wants_next_step() {
                return Ok(());
            }
            self.follower.apply_next_replication_chunks(POLL_INTERVAL)?;
            if refreshed_at.elapsed() >= SLOT_MAP_REFRESH_INTERVAL {
                self.sides.source.refresh_slot_map()?;
                refreshed_at = Instant::now();
            }
            if self.follower.is_nearly_caught_up() && self.follower.unverified_keys().poll_key_comparison_due() {
                self.run_comparison_round(true)?;
            }
        }
    }

    /// Performs the cutover. Returns when the selected keys are no longer written, and all its changes are applied.
    fn cut_over(&mut self, compares_all: bool) -> anyhow::Result<(Option<WritePause>, ImportSummary)> {
        self.catch_up_with_source()?;
        if self.can_compare {
            self.prepare_cutover(compares_all)?;
        }
        // Another team's keys may have appeared since the start.
        self.pauses = self.pauses && (self.options.pauses.is_some() || !self.sides.has_other_keys()?);
        while !self.pauses {
            self.follow_until_writers_stop()?;
            match self.apply_and_verify_final_changes()? {
                Some(summary) => return Ok((None, summary)),
                None => self.report.print_message(STILL_WRITTEN_MESSAGE),
            }
        }
        let hold = self.pause_writes()?;
        let summary = (0..FINAL_COMPARISONS_MAX).find_map(|_| self.apply_and_verify_final_changes().transpose());
        match summary
            .unwrap_or_else(|| Err(anyhow!("the source accepts writes although it was told to hold them back")))
        {
            Ok(summary) => Ok((Some(hold), summary)),
            Err(error) => {
                hold.resume_writes();
                Err(error)
            }
        }
    }

    /// Applies and compares changes until the operator says that the writers of the selected keys have stopped.
    fn follow_until_writers_stop(&mut self) -> anyhow::Result<()> {
        while let Some(obstacle) =
            self.sides.source.find_map(|server| preflight::replica_or_sentinel_warning(server, false))?
        {
            self.wait_on_blocked_cutover(obstacle)?;
        }
        loop {
            self.operator.show(&ImportPhase::StoppingWriters);
            if self.operator.wants_next_step() {
                return Ok(());
            }
            self.follower.apply_next_replication_chunks(POLL_INTERVAL)?;
            if self.follower.unverified_keys().keys.count() > CUTOVER_UNVERIFIED_KEYS_MAX {
                self.reverify_recently_written_keys()?;
            }
        }
    }

    /// Loads the source's function libraries that the cluster lacks. To rule out replication lag, this loads a library only if it is
    /// missing both before and after catching up with the source.
    fn load_missing_functions(&mut self) -> anyhow::Result<()> {
        let functions = self.missing_function_load_commands()?;
        self.catch_up_with_source()?;
        let still_missing = self.missing_function_load_commands()?;
        self.follower
            .applier()
            .apply_in_transactions(functions.into_iter().filter(|load| still_missing.contains(load)).collect(), None)
    }

    fn missing_function_load_commands(&mut self) -> anyhow::Result<Vec<Command>> {
        let mut missing = Vec::new();
        for member in self.sides.source.members() {
            for load in preflight::missing_function_load_commands(&mut member.connection, &mut self.sides.cluster)? {
                if !missing.contains(&load) {
                    missing.push(load);
                }
            }
        }
        Ok(missing)
    }

    /// Makes the cluster hold the union of all primaries' function libraries. One primary may have deleted or replaced a library that
    /// another still has.
    fn merge_function_libraries(&mut self) -> anyhow::Result<()> {
        if self.sides.source.is_cluster()
            && !self.follower.is_cut_over()
            && !self.missing_function_load_commands()?.is_empty()
        {
            self.load_missing_functions()?;
            if !self.missing_function_load_commands()?.is_empty() {
                self.report.record_doubt(
                    DoubtKind::Outdated,
                    "the cluster lacks a library of functions as one primary has it. The primaries may differ",
                );
            }
        }
        Ok(())
    }

    fn cluster_clock_ahead_warning(&mut self) -> anyhow::Result<Option<String>> {
        let KeyComparer { source, cluster, .. } = &mut self.sides;
        source.find_map(|server| preflight::cluster_clock_ahead_warning(server, cluster))
    }

    /// Resets postponed expiry times to their original values, and compares the cluster's keys with the source's. These steps are the slow
    /// part of the cutover, so they run before the source's writes are paused.
    fn prepare_cutover(&mut self, compares_all: bool) -> anyhow::Result<()> {
        // Wait as long as the cluster's clock is too far ahead of the source's. Otherwise keys would expire early and stay lost.
        while let Some(obstacle) = self.cluster_clock_ahead_warning()? {
            self.wait_on_blocked_cutover(obstacle)?;
        }
        self.follower.unverified_keys().begin_cutover();
        self.follower.unverified_keys().is_all |= compares_all || self.report.has_silently_changing_keys();
        self.deadlines.set_postponing(false);
        let mut restorer =
            ExpiryRestorer::new(&self.options.target, self.deadlines.postponed_expiry_kinds(), self.follower.applier());
        while restorer.restore_next_scan_page(self.follower.applier(), self.operator)? {
            self.follower.apply_next_replication_chunks(Duration::ZERO)?;
        }
        self.reverify_recently_written_keys()
    }

    /// Compares keys between the source and the cluster, then repeats this for the keys that were written meanwhile. Stops once few keys
    /// are left, or when their number falls by less than a quarter.
    fn reverify_recently_written_keys(&mut self) -> anyhow::Result<()> {
        let mut before = u64::MAX;
        while self.can_compare {
            self.run_comparison_round(true)?;
            self.catch_up_with_source()?;
            let left = self.follower.unverified_keys().keys.count();
            if left <= CUTOVER_UNVERIFIED_KEYS_MAX || left > before - before / 4 {
                break;
            }
            before = left;
        }
        Ok(())
    }

    /// Pauses the source's writes, as soon as that is safe.
    fn pause_writes(&mut self) -> anyhow::Result<WritePause> {
        loop {
            self.sides.source.refresh_slot_map()?;
            let heard = self
                .follower
                .has_recent_sentinel_hello()
                .then(|| preflight::SENTINEL_BLOCKS_CUTOVER_MESSAGE.to_owned());
            let obstacle = match self
                .sides
                .source
                .find_map(|server| preflight::replica_or_sentinel_warning(server, true))?
                .or(heard)
                .or(self.cluster_clock_ahead_warning()?)
            {
                Some(obstacle) => obstacle,
                None => match WritePause::begin(&mut self.sides.source) {
                    Err(error) if is_permanent_error(&error) => format!(
                        "the source cannot hold back writes (Redis 6.2 or later can): stop its clients, then end this program ({error:#})"
                    ),
                    hold => return hold,
                },
            };
            let waited = self.wait_on_blocked_cutover(obstacle);
            // Repair differences even if the operator has given up on the cutover.
            self.reverify_recently_written_keys()?;
            waited?;
        }
    }

    /// Shows why the cutover is blocked, and applies changes for `CUTOVER_RETRY_INTERVAL`. Fails if the operator gives up.
    fn wait_on_blocked_cutover(&mut self, obstacle: String) -> anyhow::Result<()> {
        self.operator.show(&ImportPhase::Blocked(obstacle.clone()));
        let since = Instant::now();
        while since.elapsed() < CUTOVER_RETRY_INTERVAL {
            self.follower.apply_next_replication_chunks(POLL_INTERVAL)?;
        }
        let gives_up = self.operator.wants_next_step();
        self.catch_up_with_source()?;
        ensure!(!gives_up, "the import has ended without a switch: {obstacle}");
        Ok(())
    }

    /// Applies the source's last writes to the cluster, and checks that the written keys match on both sides. Returns `None` if the source
    /// has written selected keys meanwhile.
    fn apply_and_verify_final_changes(&mut self) -> anyhow::Result<Option<ImportSummary>> {
        self.catch_up_with_source()?;
        let writes = self.follower.write_count(self.pauses);
        let different = self.run_final_comparisons()?;
        self.merge_function_libraries()?;
        let KeyComparer { source, cluster, .. } = &mut self.sides;
        let missing_users = source.find_map(|server| preflight::find_missing_users(server, cluster))?;
        let missing_indexes = match self.options.selection.takes_search() {
            true => source.find_map(|server| indexes::find_missing_indexes(server, cluster))?,
            false => None,
        };
        if self.pauses {
            source.members().iter_mut().try_for_each(|member| PauseScope::AllKeys.pause(&mut member.connection))?;
        } else {
            std::thread::sleep(QUIET_TIME_MIN);
        }
        source.refresh_slot_map()?;
        self.catch_up_with_source()?;
        if self.follower.write_count(self.pauses) != writes {
            ensure!(self.can_compare, "the source has accepted writes while deadlines were restored");
            return Ok(None);
        }
        self.deadlines.set_postponed_expiry_kinds(PostponedExpiryKinds::Nothing);
        ensure!(
            self.can_compare || self.report.lost_reply_count() == 0,
            "replies were lost when a node failed, so commands may have been refused unnoticed: give the source's user the rights \
                 for a comparison, and start the import again"
        );
        let is_repaired = self.can_compare && different.count == 0;
        let mut refused =
            if is_repaired { self.report.unrepairable_commands() } else { self.report.refused_commands() };
        refused.append(missing_indexes.unwrap_or_default());
        let keeps_keys = self.follower.applier().keeps_existing_keys();
        Ok(Some(ImportSummary { refused, different, keeps_keys, missing_users, ..ImportSummary::default() }))
    }

    fn run_final_comparisons(&mut self) -> anyhow::Result<CappedListing> {
        if !self.can_compare {
            if self.report.has_silently_changing_keys() {
                self.report.record_doubt(DoubtKind::Outdated, SILENT_CHANGES_MESSAGE);
            }
            restore_postponed_expiries(
                &self.options.target,
                self.deadlines.postponed_expiry_kinds(),
                self.follower.applier(),
                self.operator,
            )?;
            return Ok(CappedListing::default());
        }
        let mut different = self.run_comparison_round(true)?;
        if different.count > 0 {
            // Compare again: a key may have expired on the leader, but not yet on the node that was read.
            std::thread::sleep(CUTOVER_RETRY_INTERVAL);
            different = self.run_comparison_round(true)?;
        }
        if self.sides.cluster.has_eviction_enabled()? {
            // In a cluster that evicts, any write or repair may have evicted any key, so all keys are compared again.
            self.follower.unverified_keys().is_all = true;
            different = self.run_comparison_round(false)?;
        }
        Ok(different)
    }

    /// Applies to the cluster all writes that the source has accepted so far.
    fn catch_up_with_source(&mut self) -> anyhow::Result<()> {
        self.follower
            .catch_up_and_filter_unchanged(&self.sides.source.fetch_replication_offsets()?, BTreeSet::new())
            .map(drop)
    }

    fn run_comparison_round(&mut self, repairs: bool) -> anyhow::Result<CappedListing> {
        let LiveImport { sides, follower, extra, deadlines, options, operator, .. } = self;
        let repairs = repairs && !follower.is_cut_over();
        let result = KeyVerificationRound {
            sides,
            follower,
            deadlines,
            directory: &options.directory,
            operator: *operator,
            extra,
            repairs,
        }
        .run();
        if result.is_err() {
            follower.unverified_keys().mark_all_unverified();
        }
        result
    }
}

/// Whether the error is a transient failure of a source server.
fn is_transient_source_error(error: &anyhow::Error) -> bool {
    error.downcast_ref::<FailedSide>() == Some(&FailedSide::Source) && !is_permanent_error(error)
}
