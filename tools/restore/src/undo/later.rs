//! [`ArchiveWatcher`]: keeps an undo from reverting the changes that clients make as it runs. The undo detects most such changes by a key's
//! higher version. Deletions and consumer group updates raise no version, so the watcher looks for them in the archived Raft log.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use dstore_backup::{ChangeReader, Store, TailItem};
use dstore_config::terminal::say;
use dstore_import::undo::UndoSource as _;
use dstore_storage::date::time;

use super::old_state::KeyspaceAtCutoff;
use super::removals::RemovalTracker;
use crate::archive_wait::STALE_ARCHIVE_MS;

/// The minimum pause between two polls of the archived log. After a slow poll the pause is longer: the poll's duration times
/// `PAUSE_TO_POLL_TIME_RATIO`.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_TO_POLL_TIME_RATIO: u32 = 4;
/// A merge waits this long for the archive to reach the undo's start. An archive that takes longer is idle, or not written any more.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Polls the archived Raft log for keys that clients delete, and streams that they update, during an undo. Marks these keys so that the
/// undo leaves them alone.
pub(super) struct ArchiveWatcher<'a> {
    pub(super) store: &'a Store,
    pub(super) state: &'a KeyspaceAtCutoff,
    /// One log archive reader for each cluster involved: the running cluster and, if different, the one that was backed up.
    pub(super) tails: Vec<ChangeReader>,
    /// Only a merge needs to know which elements are removed.
    pub(super) removals: Option<RemovalTracker<'a>>,
}

impl ArchiveWatcher<'_> {
    fn poll_archive(&mut self) -> anyhow::Result<()> {
        self.tails.iter_mut().try_for_each(|tail| {
            tail.read_new_changes(self.store, &mut |item| match (item, &mut self.removals) {
                (TailItem::Change(change), _) => self.state.record_change_to_preserve(change),
                (TailItem::Entry(stamp, ops), Some(removals)) => removals.apply_entry(stamp, ops),
                (TailItem::Gap, Some(removals)) => removals.forget_records(),
                (TailItem::Entry(..) | TailItem::Gap, None) => Ok(()),
            })
        })
    }

    fn end_ms(&self) -> u64 {
        self.tails.iter().map(|tail| tail.end_ms).max().unwrap_or(0)
    }

    /// Reads the archive. Before a merge, waits for the latest removals, which may be of elements that an interrupted run has just added.
    fn catch_up(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        self.poll_archive()?;
        while self.removals.is_some() && self.end_ms() < self.state.now_ms() && began.elapsed() < CATCH_UP_TIMEOUT {
            std::thread::sleep(POLL_PAUSE_MIN);
            self.poll_archive()?;
        }
        if self.removals.is_some() && self.end_ms() + STALE_ARCHIVE_MS < self.state.now_ms() {
            say(&format!(
                "Warning: the archive ends at {} UTC. A merge brings back the elements that were removed since.\n",
                time(self.end_ms())
            ));
        }
        Ok(())
    }

    /// Runs `work`, and checks the archived log for new client writes both beforehand and, on a background thread, until `work` returns. If
    /// a background check fails, it sets `is_stopped` to stop the undo.
    pub(super) fn poll_archive_while_running<T>(
        mut self,
        is_stopped: &AtomicBool,
        work: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.catch_up()?;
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
        for gap in self.tails.iter().flat_map(|tail| &tail.gaps) {
            say(&format!(
                "Deletions from {} to {} UTC are NOT kept: the archive has a gap.\n",
                time(gap.from_ms),
                time(gap.to_ms)
            ));
        }
        let end_ms = self.end_ms();
        say(&format!("Newer deletions are known from the archive, which was read until {} UTC.\n", time(end_ms)));
        result
    }
}
