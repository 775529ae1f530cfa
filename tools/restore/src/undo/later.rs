//! [`ArchiveWatcher`]: keeps an undo from reverting the changes that clients make as it runs. The undo detects most such changes by a key's
//! higher version. Deletions and consumer group updates raise no version, so the watcher looks for them in the archived Raft log.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use dstore_backup::{ChangeReader, Store};
use dstore_config::terminal::say;
use dstore_storage::date::time;

use super::old_state::KeyspaceAtCutoff;

/// The minimum pause between two polls of the archived log. After a slow poll the pause is longer: the poll's duration times
/// `PAUSE_TO_POLL_TIME_RATIO`.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_TO_POLL_TIME_RATIO: u32 = 4;

/// Polls the archived Raft log for keys that clients delete, and streams that they update, during an undo. Marks these keys so that the
/// undo leaves them alone.
pub(super) struct ArchiveWatcher<'a> {
    pub(super) store: &'a Store,
    pub(super) state: &'a KeyspaceAtCutoff,
    /// One log archive reader for each cluster involved: the running cluster and, if different, the one that was backed up.
    pub(super) tails: Vec<ChangeReader>,
}

impl ArchiveWatcher<'_> {
    fn poll_archive(&mut self) -> anyhow::Result<()> {
        self.tails.iter_mut().try_for_each(|tail| {
            tail.read_new_changes(self.store, &mut |change| self.state.record_change_to_preserve(change))
        })
    }

    /// Runs `work`, and checks the archived log for new client writes both beforehand and, on a background thread, until `work` returns. If
    /// a background check fails, it sets `is_stopped` to stop the undo.
    pub(super) fn poll_archive_while_running(
        mut self,
        is_stopped: &AtomicBool,
        work: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.poll_archive()?;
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
        let end_ms = self.tails.iter().map(|tail| tail.end_ms).max().unwrap_or(0);
        say(&format!("Newer deletions are known from the archive, which was read until {} UTC.\n", time(end_ms)));
        result
    }
}
