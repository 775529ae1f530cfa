//! [`ImportReport`] tells the operator about each refused command and each repaired or overwritten key, and counts them for the final
//! summary.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use anyhow::ensure;
use bytes::Bytes;
use dstore_resp_client::Connection;
use dstore_transfer::command::{Command, Key, format_key_name};

use crate::counts::{ImportCounters, SkipReason};
use crate::overwrites::{ExistenceByKey, OverwriteDetector};
use crate::progress::{CappedListing, Doubt, DoubtKind, ImportEventObserver, ImportSummary};

/// After this many messages of one kind, only one message per [`THROTTLED_LINE_INTERVAL`] is printed.
const UNTHROTTLED_LINES_MAX: u64 = 1000;
const THROTTLED_LINE_INTERVAL: Duration = Duration::from_secs(10);

/// The messages and counters of an import. All its threads share them through clones of this handle.
#[derive(Clone)]
pub(crate) struct ImportReport {
    observer: Arc<dyn ImportEventObserver>,
    state: Arc<Mutex<ReportState>>,
    /// Detects writes to keys that the cluster had before the import. It is set only if the import may overwrite such keys.
    overwrites: Arc<OnceLock<OverwriteDetector>>,
}

#[derive(Default)]
struct ReportState {
    /// The refused commands that affect only keys. The import can make up for them by comparing keys with the source and copying those that
    /// differ.
    repairable: CappedListing,
    /// The refused commands and skipped data that the import cannot make up for by copying keys from the source again.
    lost: CappedListing,
    /// The number of refused FUNCTION LOAD commands, which `lost` also counts. A resumed import tries to load these libraries again.
    lost_libraries: u64,
    lost_replies: u64,
    told: Vec<&'static str>,
    doubts: Vec<Doubt>,
    /// The search indexes that the cluster had before the import.
    earlier_indexes: Vec<Bytes>,
    has_silently_changing_keys: bool,
    overwritten: CappedListing,
    kept: CappedListing,
    loaded_or_kept: u64,
    counts: ImportCounters,
    /// The number of commands that the cluster has refused. It excludes those reported through `record_refused_key`, which other threads
    /// may call at any time.
    refusals: u64,
    overwrite_lines: MessageQuota,
    refusal_lines: MessageQuota,
    repair_lines: MessageQuota,
    retry_lines: MessageQuota,
    source_lines: MessageQuota,
}

#[derive(Default)]
struct MessageQuota {
    count: u64,
    printed_at: Option<Instant>,
}

impl MessageQuota {
    fn print_throttled(&mut self, lines_max: u64, observer: &dyn ImportEventObserver, line: &str) {
        self.count += 1;
        if self.count <= lines_max {
            observer.tell(line);
        } else if self.printed_at.is_none_or(|at| at.elapsed() >= THROTTLED_LINE_INTERVAL) {
            self.printed_at = Some(Instant::now());
            observer.tell(&format!("{line} ({} so far; not all are printed)", self.count));
        }
    }
}

impl ImportReport {
    pub(crate) fn new(observer: Arc<dyn ImportEventObserver>) -> ImportReport {
        ImportReport { observer, state: Arc::default(), overwrites: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, ReportState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn print_message(&self, line: &str) {
        self.observer.tell(line);
    }

    pub(crate) fn print_message_once(&self, line: &'static str) {
        let mut state = self.state();
        if !state.told.contains(&line) {
            state.told.push(line);
            self.observer.tell(line);
        }
    }

    /// Records for the summary that the cluster may lack something. Tells the operator at once too, since an import may take days.
    pub(crate) fn record_doubt(&self, kind: DoubtKind, what: &str) {
        let (doubt, mut state) = (Doubt { kind, what: what.to_owned() }, self.state());
        if !state.doubts.contains(&doubt) {
            state.doubts.push(doubt);
            self.observer.tell(&format!("warning: {what}"));
        }
    }

    pub(crate) fn set_postponing_expiries(&self, is_postponing: bool) {
        self.observer.set_postponing(is_postponing);
    }

    /// Fails if the operator has interrupted the import.
    pub(crate) fn check_interrupt(&self) -> anyhow::Result<()> {
        ensure!(!self.observer.is_interrupted(), "the import was interrupted");
        Ok(())
    }

    /// Notes a command that was not executed.
    pub(crate) fn record_refused_command(&self, command: &Command, why: &str) {
        self.state().refusals += 1;
        self.print_and_list_refusal(command, why);
    }

    /// Returns the number of refused commands, not counting the single commands that each load one key from an RDB. Those are left out
    /// because other threads may report them at any time, through [`ImportReport::record_refused_key`].
    pub(crate) fn refused_command_count(&self) -> u64 {
        self.state().refusals
    }

    /// Records that a key from an RDB was not loaded, because the single command that creates the key was refused.
    pub(crate) fn record_refused_key(&self, command: &Command, why: &str) {
        self.record_skipped_key(SkipReason::Refused);
        self.print_and_list_refusal(command, why);
    }

    /// Records that the import has skipped a key from an RDB, for the reason `why`.
    pub(crate) fn record_skipped_key(&self, why: SkipReason) {
        self.state().counts.count_skipped_key(why);
    }

    pub(crate) fn empty_key_count(&self) -> u64 {
        self.state().counts.empty_keys
    }

    /// Counts one source transaction as applied, and tags `commands` with the transaction's number. If the cluster later refuses one of the
    /// commands, the tag lets the report remove the transaction from the count.
    pub(crate) fn assign_change_number(&self, commands: &mut [Command]) {
        if commands.is_empty() {
            return;
        }
        let number = self.state().counts.next_change_number();
        for command in commands {
            command.change = Some(number);
        }
    }

    /// Counts keys that were copied again because they had changed.
    pub(crate) fn count_changed_keys(&self, count: usize) {
        self.state().counts.last_change += count as u64;
    }

    /// Returns how many of the source's commands and transactions the cluster has applied in full. A transaction counts as one.
    pub(crate) fn applied_change_count(&self) -> u64 {
        self.state().counts.applied_change_count()
    }

    fn print_and_list_refusal(&self, command: &Command, why: &str) {
        let (line, mut state) = (format!("{command}: {why}"), self.state());
        state.refusal_lines.print_throttled(UNTHROTTLED_LINES_MAX, &*self.observer, &format!("refused: {line}"));
        if let Some(number) = command.change {
            state.counts.count_refused_change(number);
        }
        if command.changes_only_keys() && !command.sets_what_comparisons_miss() {
            state.repairable.push(line);
        } else {
            let loads = command.args.get(1).is_some_and(|word| word.eq_ignore_ascii_case(b"LOAD"));
            state.lost_libraries += u64::from(command.has_name_in(&["FUNCTION"]) && loads);
            state.lost.push(line);
        }
    }

    /// Reports data other than keys and commands, such as a search index, that was not copied.
    pub(crate) fn report_uncopied_data(&self, line: &str) {
        let mut state = self.state();
        state.refusal_lines.print_throttled(UNTHROTTLED_LINES_MAX, &*self.observer, &format!("refused: {line}"));
        state.lost.push(line.to_owned());
    }

    /// The number of refused commands whose effects neither recopying keys nor resuming the import can restore.
    pub(crate) fn unrepairable_command_count(&self) -> u64 {
        let state = self.state();
        state.lost.count - state.lost_libraries
    }

    /// Records that `count` commands were refused before the import was interrupted, and that copying keys again cannot make up for them.
    pub(crate) fn restore_unrepairable_count(&self, count: u64) {
        if count > 0 {
            self.print_message(&format!(
                "refused: {count} commands before the interruption, which no repair makes up for"
            ));
            let lines = vec!["a command that was named before the interruption".to_owned()];
            self.state().lost.append(CappedListing { count, lines });
        }
    }

    pub(crate) fn record_silently_changing_key(&self) {
        self.state().has_silently_changing_keys = true;
    }

    /// Whether the source has sent a key that it may change without replicating the change.
    pub(crate) fn has_silently_changing_keys(&self) -> bool {
        self.state().has_silently_changing_keys
    }

    pub(crate) fn set_preexisting_indexes(&self, names: Vec<Bytes>) {
        self.state().earlier_indexes = names;
    }

    /// Tells the operator if `commands` replace a search index that the cluster had before the import. `commands` must be the translation
    /// of one source command, such as FT.CREATE.
    pub(crate) fn record_search_definition(&self, commands: &[Command]) {
        let Some(last) = commands.last().filter(|last| last.has_name_in(&["FT.CREATE", "FT.DROPINDEX"])) else {
            return;
        };
        let earlier = self.state().earlier_indexes.extract_if(.., |name| *name == last.args[1]).next();
        if let Some(name) = earlier.filter(|_| last.has_name_in(&["FT.CREATE"])) {
            self.print_message(&format!(
                "replaced: the search index {}: the source has one of this name",
                format_key_name(&name)
            ));
        }
    }

    pub(crate) fn is_preexisting_index(&self, name: &Bytes) -> bool {
        self.state().earlier_indexes.contains(name)
    }

    /// Turns on the reporting of existing keys that the import overwrites.
    pub(crate) fn enable_overwrite_detection(&self, overwrites: OverwriteDetector) {
        self.overwrites.get_or_init(|| overwrites);
    }

    /// For each key that the import writes for the first time in `commands`, checks whether the cluster already has the key. Call this
    /// before sending the commands, and pass the result to [`ImportReport::record_overwritten_keys`].
    pub(crate) fn probe_preexisting_keys(
        &self,
        commands: &[Command],
        cluster: &mut Connection,
    ) -> anyhow::Result<ExistenceByKey> {
        self.overwrites
            .get()
            .map_or(Ok(ExistenceByKey::new()), |overwrites| overwrites.probe_keys_before_first_write(commands, cluster))
    }

    /// Notes the keys of the cluster that a command has overwritten.
    pub(crate) fn record_overwritten_keys(
        &self,
        command: &Command,
        first_writes: &ExistenceByKey,
    ) -> anyhow::Result<()> {
        let Some(overwrites) = self.overwrites.get() else { return Ok(()) };
        for key in overwrites.record_written_keys(command, first_writes)? {
            let mut state = self.state();
            state.overwrite_lines.print_throttled(
                UNTHROTTLED_LINES_MAX,
                &*self.observer,
                &format!("overwritten: {key}"),
            );
            state.overwritten.push(key.to_string());
        }
        Ok(())
    }

    /// Records that a key was not imported because it already exists in the cluster. `is_repeated` means that the command was a retry. Such
    /// a key is counted separately, since the first attempt may have created it.
    pub(crate) fn record_kept_existing_key(&self, key: &Key, is_repeated: bool) {
        if is_repeated {
            self.state().loaded_or_kept += 1;
        } else {
            self.state().kept.push(key.to_string());
        }
    }

    /// Returns `summary` with this report's counters filled in. Reduces `summary.keys` from the keys read to the keys loaded, by
    /// subtracting those that were skipped or already existed in the cluster.
    pub(crate) fn add_counters_to_summary(&self, summary: ImportSummary) -> ImportSummary {
        let ReportState { overwritten, kept, loaded_or_kept, counts, doubts, .. } = &*self.state();
        let summary = counts.apply_counts_to_summary(summary);
        let keys = summary.keys.saturating_sub(kept.count + loaded_or_kept);
        ImportSummary {
            keys,
            overwritten: overwritten.clone(),
            kept: kept.clone(),
            doubts: doubts.clone(),
            loaded_or_kept: *loaded_or_kept,
            ..summary
        }
    }

    /// Tells the operator that a key differed from the source and was copied again.
    pub(crate) fn record_repaired_key(&self, difference: &str) {
        self.state().repair_lines.print_throttled(
            UNTHROTTLED_LINES_MAX,
            &*self.observer,
            &format!("repaired: {difference}"),
        );
    }

    /// Reports that the cluster is temporarily unavailable.
    pub(crate) fn report_cluster_unavailable(&self, error: &anyhow::Error) {
        self.state().retry_lines.print_throttled(1, &*self.observer, &format!("waiting for the cluster: {error:#}"));
    }

    /// Prints a rate-limited message that a source primary is temporarily unavailable.
    pub(crate) fn report_source_unavailable(&self, error: &anyhow::Error) {
        self.state().source_lines.print_throttled(
            1,
            &*self.observer,
            &format!("waiting for the source's primaries: {error:#}"),
        );
    }

    /// Notes an executed transaction whose reply was lost. Some of its commands may have failed.
    pub(crate) fn record_lost_reply(&self) {
        self.state().lost_replies += 1;
    }

    pub(crate) fn lost_reply_count(&self) -> u64 {
        self.state().lost_replies
    }

    /// All refused commands.
    pub(crate) fn refused_commands(&self) -> CappedListing {
        let mut refused = self.unrepairable_commands();
        refused.append(self.state().repairable.clone());
        refused
    }

    /// The refused commands whose effects cannot be repaired by copying keys again.
    pub(crate) fn unrepairable_commands(&self) -> CappedListing {
        self.state().lost.clone()
    }
}
