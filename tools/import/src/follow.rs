//! [`ReplicationFollower`] applies the source's replication stream to the cluster, and tracks which keys the stream writes. It commits each
//! batch of commands together with the replication offsets reached, so that an interrupted import can resume.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use dstore_resp::Reply;
use dstore_resp_client::FailedSide;
use dstore_transfer::command::{Command, Key};
use dstore_transfer::links::UNSELECTED_SOURCE_MESSAGE;
use dstore_transfer::pages::PageSource as _;
use dstore_transfer::selection::Inseparable;

use crate::applier::{CHECKPOINT_KEY, TRANSACTION_TARGET_BYTES, TransactionApplier};
use crate::checkpoint::Checkpoint;
use crate::deadlines::ExpiryPostponer;
use crate::definitions;
use crate::moves::{add_replace_option, fails_if_repeated};
use crate::progress::{DoubtKind, ReplicationProgress};
use crate::translate::{DELETES_KEPT_KEYS_ERROR, select_command, translate_replicated_command};
use crate::unverified::UnverifiedKeys;
use crate::upstream::ReplicationUpstream;

/// The import sends replicated commands to the cluster once it has collected this many. It may collect more to avoid splitting a source
/// transaction.
const APPLY_BATCH_TARGET_COMMANDS: usize = 256;
/// Interval at which the operator's input is polled.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The cluster counts as nearly caught up if no replication stream has more than this many unread bytes. With so little lag, few keys
/// differ between the source and the cluster.
const CAUGHT_UP_LAG_BYTES_MAX: u64 = 64 << 10;
/// How long the import waits for outstanding changes from a silent Redis Cluster primary. After this time, the import suspects that a
/// failover has replaced the primary.
const PRIMARY_SILENCE_MAX: Duration = Duration::from_secs(10);

/// While the source writes only keys that are not selected, the checkpoint still advances at this interval. Otherwise the source's backlog
/// would soon not reach back to it.
const IDLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// A deletion counts as an expiry if the cluster would expire the same within this time. The clocks may differ by so much.
const EXPIRY_LEAD_MS_MAX: i64 = 2_000;

/// Applies the replication streams of all source servers to the cluster, and checkpoints their offsets.
///
/// An error marked [`FailedSide::Source`] can be retried: all decoded commands have been applied, and the follower remains usable.
pub(crate) struct ReplicationFollower<'a> {
    upstreams: Vec<ReplicationUpstream>,
    /// The checkpoint that was last written to the cluster.
    checkpoint: Checkpoint,
    applier: &'a mut TransactionApplier,
    deadlines: &'a ExpiryPostponer,
    applied: u64,
    /// The number of commands so far that wrote selected keys, without those that may be an expiry.
    writes: u64,
    checkpointed_at: Instant,
    unverified: UnverifiedKeys,
    /// The keys that the import is about to repair, once it has caught up with the source. A key is dropped from this set if the source
    /// writes it in the meantime.
    unwritten: BTreeSet<Key>,
}

impl<'a> ReplicationFollower<'a> {
    /// Creates a follower that starts at the current position of each replication stream, and writes these positions to the checkpoint in
    /// the cluster. `is_switched` says whether applications may already be using the cluster.
    pub(crate) fn new(
        upstreams: Vec<ReplicationUpstream>,
        unverified: UnverifiedKeys,
        is_switched: bool,
        applier: &'a mut TransactionApplier,
        deadlines: &'a ExpiryPostponer,
    ) -> anyhow::Result<ReplicationFollower<'a>> {
        let checkpoint =
            Checkpoint { is_switched, keeps_keys: Some(applier.keeps_existing_keys()), ..Checkpoint::default() };
        let mut follower = ReplicationFollower {
            upstreams,
            checkpoint,
            applier,
            deadlines,
            applied: 0,
            writes: 0,
            checkpointed_at: Instant::now(),
            unverified,
            unwritten: BTreeSet::new(),
        };
        follower.apply_with_checkpoint(Vec::new())?;
        Ok(follower)
    }

    pub(crate) fn applier(&mut self) -> &mut TransactionApplier {
        self.applier
    }

    pub(crate) fn unverified_keys(&mut self) -> &mut UnverifiedKeys {
        &mut self.unverified
    }

    /// Borrows the fields that loading an RDB needs.
    pub(crate) fn borrow_for_rdb_load(
        &mut self,
    ) -> (&mut TransactionApplier, &'a ExpiryPostponer, &mut UnverifiedKeys) {
        (self.applier, self.deadlines, &mut self.unverified)
    }

    /// The replication streams: one for each member of `Primaries`, in the same order.
    pub(crate) fn upstreams(&mut self) -> &mut Vec<ReplicationUpstream> {
        &mut self.upstreams
    }

    pub(crate) fn progress(&self) -> ReplicationProgress {
        ReplicationProgress {
            changes: self.applied,
            bytes_behind: self.upstreams.iter().map(ReplicationUpstream::unread_bytes).sum(),
            refused: self.applier.report().refused_commands().count,
        }
    }

    /// A number that grows with each write that a switch must wait for. A source that is not paused goes on expiring keys.
    pub(crate) fn write_count(&self, is_paused: bool) -> u64 {
        if is_paused { self.applied } else { self.writes }
    }

    pub(crate) fn is_nearly_caught_up(&self) -> bool {
        self.upstreams.iter().all(|upstream| upstream.unread_bytes() <= CAUGHT_UP_LAG_BYTES_MAX)
    }

    pub(crate) fn has_recent_sentinel_hello(&self) -> bool {
        self.upstreams.iter().any(ReplicationUpstream::has_recent_sentinel_hello)
    }

    pub(crate) fn is_cut_over(&self) -> bool {
        self.checkpoint.is_switched
    }

    /// Records in the checkpoint that the import has reached the cutover (also called the *switch*). From now on, applications may be using
    /// the cluster.
    pub(crate) fn record_cutover(&mut self) -> anyhow::Result<()> {
        self.checkpoint.is_switched = true;
        self.apply_with_checkpoint(Vec::new())
    }

    /// Reads the next chunk of each source server's replication stream, and applies its commands to the cluster. Waits up to `patience` if
    /// no data has arrived.
    pub(crate) fn apply_next_replication_chunks(&mut self, patience: Duration) -> anyhow::Result<()> {
        self.poll_upstreams_and_apply(0, patience)
    }

    fn poll_upstreams_and_apply(&mut self, awaited: usize, patience: Duration) -> anyhow::Result<()> {
        self.applier.report().check_interrupt()?;
        let is_idle = self.upstreams.iter().all(|upstream| upstream.unread_bytes() == 0);
        for (at, upstream) in self.upstreams.iter_mut().enumerate() {
            match upstream.feed_next_chunk_to_decoder(if is_idle && at == awaited { patience } else { Duration::ZERO })
            {
                Err(error) if self.unverified.moves.is_some() => return Err(error.context(FailedSide::Source)),
                received => received?,
            };
        }
        self.apply_received_changes()
    }

    /// Applies all commands received so far from the source server with the index `at`, even if the connection to that server has closed.
    pub(crate) fn apply_backlog_from_source(&mut self, at: usize) -> anyhow::Result<()> {
        let mut left = self.upstreams[at].unread_bytes();
        self.apply_received_changes()?;
        while left > 0 {
            self.applier.report().check_interrupt()?;
            left = left.saturating_sub(self.upstreams[at].feed_next_chunk_to_decoder(Duration::ZERO)?);
            self.apply_received_changes()?;
        }
        Ok(())
    }

    fn apply_received_changes(&mut self) -> anyhow::Result<()> {
        let (mut batch, mut bytes, mut has_skipped) = (Vec::new(), 0, false);
        for at in 0..self.upstreams.len() {
            while let Some(change) = self.upstreams[at].next()? {
                let mut selected = self.select_commands(at, change.commands)?;
                has_skipped |= selected.is_empty();
                self.applied += u64::from(!selected.is_empty());
                self.applier.report().assign_change_number(&mut selected);
                for command in selected {
                    self.writes +=
                        u64::from(!command.may_be_expiry() && !command.has_name_in(&["PUBLISH", "SPUBLISH"]));
                    let commands = self.track_and_translate_command(at, command)?;
                    bytes += commands.iter().map(Command::memory_bytes).sum::<usize>();
                    batch.extend(commands);
                }
                if batch.len() >= APPLY_BATCH_TARGET_COMMANDS || bytes >= TRANSACTION_TARGET_BYTES {
                    self.apply_with_checkpoint(std::mem::take(&mut batch))?;
                    bytes = 0;
                }
            }
        }
        if !batch.is_empty() || (has_skipped && self.checkpointed_at.elapsed() >= IDLE_CHECKPOINT_INTERVAL) {
            self.apply_with_checkpoint(batch)?;
        }
        self.upstreams.iter().for_each(ReplicationUpstream::acknowledge_applied_offset);
        Ok(())
    }

    /// Returns what the commands of the source server with the index `at` mean for the selected keys. If one cannot be repeated, the next
    /// comparison copies the keys that it wrote.
    fn select_commands(&mut self, at: usize, commands: Vec<Command>) -> anyhow::Result<Vec<Command>> {
        if self.applier.selection().is_everything() {
            return Ok(commands);
        }
        let mut selected = Vec::new();
        for command in commands {
            if self.unverified.moves.as_ref().is_some_and(|moves| moves.slots_emptied_by(at, &command).is_some()) {
                selected.push(command);
                continue;
            }
            match select_command(&command, self.applier.selection()) {
                Ok(commands) => selected.extend(commands),
                Err(Inseparable { why, keys }) => {
                    self.applier.report().record_refused_command(&command, why);
                    if command.links_keys() {
                        self.applier.report().record_doubt(DoubtKind::Outdated, UNSELECTED_SOURCE_MESSAGE);
                    }
                    (self.applied, self.writes) = (self.applied + 1, self.writes + 1);
                    for key in keys {
                        self.applier.check_database_exists(key.database)?;
                        self.unwritten.remove(&key);
                        self.unverified.keys.insert(key)?;
                    }
                }
            }
        }
        Ok(selected)
    }

    /// Applies each source server's replication stream up to that server's offset in `offsets`. Returns `keys` without the keys that the
    /// applied commands have written.
    pub(crate) fn catch_up_and_filter_unchanged(
        &mut self,
        offsets: &[u64],
        keys: BTreeSet<Key>,
    ) -> anyhow::Result<BTreeSet<Key>> {
        self.unwritten = keys;
        // A primary that reports a lower offset than it has already sent has lost writes. Fail now, so that no repair copies its stale
        // keys.
        if self.unverified.moves.is_some()
            && self.upstreams.iter().zip(offsets).any(|(upstream, sent)| upstream.offset() > *sent)
        {
            return Err(anyhow!("a primary has lost changes that it had sent").context(FailedSide::Source));
        }
        let began = Instant::now();
        for (at, offset) in offsets.iter().enumerate() {
            while self.upstreams[at].offset() < *offset {
                let is_silent =
                    began.elapsed() >= PRIMARY_SILENCE_MAX && self.upstreams[at].is_silent_for(PRIMARY_SILENCE_MAX);
                if is_silent && self.unverified.moves.is_some() {
                    return Err(anyhow!("a primary does not send its changes").context(FailedSide::Source));
                }
                self.poll_upstreams_and_apply(at, POLL_INTERVAL)?;
            }
        }
        Ok(std::mem::take(&mut self.unwritten))
    }

    /// Returns the first replicated write of selected keys that the cluster lacks, without applying it. Searches all data received so far, and
    /// waits for more until each source server's stream has reached that server's offset in `offsets`.
    pub(crate) fn find_unapplied_write(&mut self, offsets: &[u64]) -> anyhow::Result<Option<Command>> {
        for (upstream, offset) in self.upstreams.iter_mut().zip(offsets) {
            let mut left = upstream.unread_bytes();
            while upstream.offset() < *offset || left > 0 {
                self.applier.report().check_interrupt()?;
                left = left.saturating_sub(upstream.feed_next_chunk_to_decoder(POLL_INTERVAL)?);
                while let Some(change) = upstream.next()? {
                    for command in change.commands {
                        if lacks_write(self.applier, &command)? {
                            return Ok(Some(command));
                        }
                    }
                }
            }
        }
        Ok(None)
    }

    /// Translates a replicated command from the source server with the index `at` into commands for the cluster. Also records the keys that
    /// the command writes, in case they must be compared with the source later.
    fn track_and_translate_command(&mut self, at: usize, command: Command) -> anyhow::Result<Vec<Command>> {
        let Some(moves) = &mut self.unverified.moves else {
            if self.unverified.has_cutover_begun() || !self.unwritten.is_empty() {
                self.record_written_keys(at, &command)?;
            }
            return Ok(translate_replicated_command(command, self.deadlines, self.applier));
        };
        // Fail if the source writes after the cutover: a migrating key could end up wrong, and repairs are no longer allowed.
        ensure!(
            !self.checkpoint.is_switched,
            "the source has accepted writes since an earlier import was ready, and applications may have moved to the cluster. The \
             first one is {command}. To begin anew, delete the key {CHECKPOINT_KEY} in the cluster, and use --existing delete"
        );
        if let Some(slots) = moves.slots_emptied_by(at, &command) {
            if self.applier.keeps_existing_keys() && !command.has_name_in(&["TRIMSLOTS"]) {
                self.applier.report().record_refused_command(&command, DELETES_KEPT_KEYS_ERROR);
            } else {
                moves.mark_slots_possibly_stale(slots);
            }
            self.unwritten.clear();
            return Ok(Vec::new());
        }
        self.record_written_keys(at, &command)?;
        let mut commands = translate_replicated_command(command, self.deadlines, self.applier);
        commands.iter_mut().for_each(add_replace_option);
        Ok(commands)
    }

    fn record_written_keys(&mut self, at: usize, command: &Command) -> anyhow::Result<()> {
        let keys = match definitions::translate_search_definition(command) {
            Some(commands) => (!commands.iter().any(definitions::drops_index_with_documents)).then(Vec::new),
            None => command.written_keys(),
        };
        let Some(keys) = keys else {
            self.unwritten.clear();
            self.unverified.is_all |= self.unverified.has_cutover_begun();
            return Ok(());
        };
        for key in &keys {
            self.unwritten.remove(key);
            self.unverified.record_key_write(at, key)?;
        }
        Ok(())
    }

    /// Executes the commands in `batch` on the cluster, together with a checkpoint of the current replication offsets. `batch` must include
    /// every command that is decoded but not yet applied, because the checkpoint covers them all.
    pub(crate) fn apply_with_checkpoint(&mut self, batch: Vec<Command>) -> anyhow::Result<()> {
        self.checkpointed_at = Instant::now();
        self.checkpoint.cursors = self.upstreams.iter().map(ReplicationUpstream::cursor).collect();
        self.checkpoint.lost = self.applier.report().unrepairable_command_count();
        let unverified = &self.unverified;
        if let Some(moves) = &unverified.moves {
            self.checkpoint.moved.update(moves.moved_slots());
        }
        // Tolerate errors on a migrating key, which can be missing or stale for a while. A later comparison checks the key.
        let may_fail = |command: &Command| {
            let has_moved = |keys: Vec<Key>| keys.iter().any(|key| unverified.is_key_in_moved_slot(key));
            unverified.moves.is_some() && (fails_if_repeated(command) || command.written_keys().is_some_and(has_moved))
        };
        self.applier.apply_tolerating_errors(batch, Some(&self.checkpoint.to_text()), &may_fail)?;
        // The checkpoint counts unrepairable commands, so rewrite it if the cluster has just refused more.
        if self.checkpoint.lost != self.applier.report().unrepairable_command_count() {
            return self.apply_with_checkpoint(Vec::new());
        }
        self.upstreams.iter().for_each(ReplicationUpstream::acknowledge_applied_offset);
        Ok(())
    }
}

/// Whether the cluster would differ from the source without this command. Both sides expire keys and fields by themselves, which the source
/// replicates as deletions.
fn lacks_write(applier: &mut TransactionApplier, command: &Command) -> anyhow::Result<bool> {
    let Ok(selected) = select_command(command, applier.selection()) else { return Ok(true) };
    for command in selected.iter().filter(|command| !command.has_name_in(&["PUBLISH", "SPUBLISH"])) {
        let Some(read) = command.read_of_times_left() else { return Ok(true) };
        let times_left = match applier.reader().call_unchecked(&read)? {
            Reply::Array(times) => times,
            other => vec![other],
        };
        if !times_left.iter().all(|ms| matches!(ms, Reply::Integer(-2 | 0..=EXPIRY_LEAD_MS_MAX))) {
            return Ok(true);
        }
    }
    Ok(false)
}
