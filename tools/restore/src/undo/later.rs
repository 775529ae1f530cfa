//! [`ArchiveWatcher`]: keeps an undo from reverting the changes that clients have made after `--keep-after`, or make as it runs. The undo
//! detects most such changes by a key's higher version. Deletions and consumer group updates raise no version, so the watcher looks for
//! them in the archived Raft log.

use std::collections::BTreeSet;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::ensure;
use dstore_backup::{ChangeReader, ClientChange, Store, TailItem};
use dstore_client::outcome::Outcome;
use dstore_config::terminal::say;
use dstore_storage::date::time;
use dstore_storage::layout::{Stamp, key};
use dstore_transfer::merge::UndoSource as _;

use super::old_state::KeyspaceAtCutoff;
use super::removals::RemovalTracker;
use crate::archive_losses::{ArchiveEnd, ArchiveLosses};
use crate::archive_wait::wait_for_archive_end;
use crate::restore::TimestampCutoff;

/// The minimum pause between two polls of the archived log. After a slow poll the pause is longer: the poll's duration times
/// `PAUSE_TO_POLL_TIME_RATIO`.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_TO_POLL_TIME_RATIO: u32 = 4;

/// Polls the archived Raft log for keys that clients delete, and streams that they update, during an undo. Marks these keys so that the
/// undo leaves them alone.
pub(super) struct ArchiveWatcher<'a> {
    pub(super) store: &'a Store,
    pub(super) state: &'a KeyspaceAtCutoff,
    /// One log archive reader for each cluster involved: first the running cluster and, if different, the one that was backed up.
    pub(super) tails: Vec<ChangeReader>,
    /// Only a merge needs to know which elements are removed.
    pub(super) removals: Option<RemovalTracker<'a>>,
    pub(super) keep_after: TimestampCutoff,
    /// Whether the user has given `keep_after`. The running cluster's archive is then read from the target time on.
    pub(super) has_end_of_mistake: bool,
    /// The time that the archive must reach to have the cluster's last write before the undo began.
    pub(super) written_ms: u64,
    /// Whether the cluster's time was reset after its last backup in `store`, which has ended the archive there.
    pub(super) has_ended_at_reset: bool,
    pub(super) losses: ArchiveLosses,
    /// The databases that the undo has old keys for.
    pub(super) databases: BTreeSet<u8>,
    /// The timestamp of the last flush of one of `databases` after `keep_after`.
    pub(super) last_flush: Option<Stamp>,
}

impl ArchiveWatcher<'_> {
    fn poll_archive(&mut self) -> anyhow::Result<()> {
        self.tails.iter_mut().try_for_each(|tail| {
            tail.read_new_changes(self.store, &mut |item| match (item, &mut self.removals) {
                (TailItem::Change(stamp, change), _) if stamp >= self.keep_after.end => {
                    if let ClientChange::Flushed(span) = &change
                        && key::databases_in(span.start, span.end)
                            .into_iter()
                            .flatten()
                            .any(|db| self.databases.contains(&db))
                    {
                        self.last_flush = self.last_flush.max(Some(stamp));
                    }
                    self.state.record_change_to_preserve(change)
                }
                (TailItem::Change(stamp, change), _) => self.state.record_change_in_mistake(stamp, change),
                (TailItem::Entry(stamp, ops), Some(removals)) if stamp >= self.state.moment.end => {
                    removals.apply_entry(stamp, ops)
                }
                (TailItem::Gap, Some(removals)) => removals.forget_records(),
                (TailItem::Entry(..) | TailItem::Gap, _) => Ok(()),
            })
        })
    }

    /// The time until which the undo must know all deletions before it writes. It is 0 if the undo keeps no earlier ones.
    fn needed_ms(&self) -> u64 {
        if self.has_end_of_mistake || self.removals.is_some() { self.written_ms } else { 0 }
    }

    /// Which deletions the undo should keep, but cannot know of.
    fn judge_archive(&self) -> Outcome {
        let gaps = self.tails.iter().flat_map(|tail| &tail.gaps).copied();
        let gaps = gaps.filter(|gap| self.removals.is_some() || gap.to_ms >= self.keep_after.physical_ms());
        let end = if self.has_ended_at_reset && self.needed_ms() > 0 {
            ArchiveEnd::Reset
        } else {
            ArchiveEnd::At(self.tails[0].end_ms)
        };
        self.losses.judge("deletions", &Vec::from_iter(gaps), end, self.needed_ms())
    }

    /// Reads the archive, and waits for the deletions that the undo must keep. Fails if some stay unknown, unless `is_dry`.
    pub(super) fn catch_up(&mut self, is_stopped: &AtomicBool, is_dry: bool) -> anyhow::Result<()> {
        let awaited_ms = if self.losses.allow_unarchived || self.has_ended_at_reset { 0 } else { self.needed_ms() };
        wait_for_archive_end(self.store, awaited_ms, self.state.now_ms(), || {
            ensure!(!is_stopped.load(Ordering::Relaxed), "interrupted");
            self.poll_archive().map(|()| self.tails[0].end_ms)
        })?;
        let unknown = self.judge_archive();
        ensure!(
            is_dry || unknown.is_complete(),
            "nothing was changed, because what was deleted on purpose could come back: {}",
            Vec::from_iter(unknown.report()).join("; ")
        );
        if let [own] = &self.tails[..]
            && self.has_end_of_mistake
            && own.gaps.is_empty()
            && own.end_ms >= self.keep_after.physical_ms()
        {
            self.state.set_mistake_known();
        }
        Ok(())
    }

    /// Runs `work`, and checks the archived log for new client writes on a background thread until `work` returns. If a check fails, it
    /// sets `is_stopped` to stop the undo. Records in `outcome` which deletions have stayed unknown.
    pub(super) fn poll_archive_while_running<T>(
        mut self,
        is_stopped: &AtomicBool,
        outcome: &mut Outcome,
        work: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let ((working, ended), later) = (channel::<()>(), &mut self);
        let result = std::thread::scope(|threads| {
            let reader = threads.spawn(move || {
                let mut pause = POLL_PAUSE_MIN;
                while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                    let began = Instant::now();
                    later.poll_archive().inspect_err(|_| is_stopped.store(true, Ordering::Relaxed))?;
                    pause = POLL_PAUSE_MIN.max(began.elapsed() * PAUSE_TO_POLL_TIME_RATIO);
                }
                Ok(())
            });
            let result = work();
            drop(working);
            reader.join().unwrap_or_else(|panic| resume_unwind(panic)).and(result)
        });
        outcome.include(self.judge_archive());
        let end_ms = self.tails.iter().map(|tail| tail.end_ms).max().unwrap_or(0);
        say(&format!("Newer deletions are known from the archive, which was read until {} UTC.\n", time(end_ms)));
        if let Some(flush) = self.last_flush {
            let after = TimestampCutoff::before(Stamp::from_u64(flush.as_u64() + 1));
            say(&format!(
                "The flush at {} UTC is kept, so the keys of its databases stay away. If it was a mistake too, give --keep-after '{after}'.\n",
                time(flush.ms())
            ));
        }
        result
    }
}
