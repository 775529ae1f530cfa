//! [`Later`]: reads from the archive the newer changes that no version in the cluster shows: deletions, and the work of consumer groups.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use dstore_backup::{Store, Tail};
use dstore_config::terminal::say;
use dstore_storage::date::time;

use super::old_state::OldState;

/// The pause between two reads. It is longer after a slow read, by this factor.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_FACTOR: u32 = 4;

/// See the [module](self).
pub(super) struct Later<'a> {
    pub(super) store: &'a Store,
    pub(super) state: &'a OldState,
    /// One for the running cluster, and one for that of the backup if it is another.
    pub(super) tails: Vec<Tail>,
}

impl Later<'_> {
    fn read(&mut self) -> anyhow::Result<()> {
        self.tails.iter_mut().try_for_each(|tail| tail.read(self.store, &mut |change| self.state.note_later(change)))
    }

    /// Reads before `work` and while it runs. A failure stops the work.
    pub(super) fn around(
        mut self,
        is_stopped: &AtomicBool,
        work: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.read()?;
        let ((working, ended), later) = (channel::<()>(), &mut self);
        let result = std::thread::scope(|threads| {
            let reader = threads.spawn(move || {
                let mut pause = PAUSE_MIN;
                while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                    let began = Instant::now();
                    later.read().inspect_err(|_| is_stopped.store(true, Ordering::Relaxed))?;
                    pause = PAUSE_MIN.max(began.elapsed() * PAUSE_FACTOR);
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
