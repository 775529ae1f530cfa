//! The threads that read data for the console: how many run, and whose turn it is.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::workers::YIELDING;

/// Work that takes longer loses its turn. It probably waits for a range that is unavailable.
const TURN_MAX: Duration = Duration::from_millis(250);

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Limits a number of threads: each holds a reference.
#[derive(Default)]
pub(super) struct Threads(Arc<()>);

impl Threads {
    /// Runs work on a new thread. False if there are `threads_max` already, or if the system has none.
    pub(super) fn spawn(&self, threads_max: usize, work: impl FnOnce() + Send + 'static) -> bool {
        let place = self.0.clone();
        if Arc::strong_count(&place) - 1 > threads_max {
            return false;
        }
        let run = move || {
            // On Linux, this is about the calling thread. Without it, the work is done as well.
            let _ = rustix::process::setpriority_process(None, YIELDING);
            work();
            drop(place);
        };
        std::thread::Builder::new().name("browse".to_owned()).spawn(run).is_ok()
    }
}

/// Lets threads work one at a time, but none keeps the others waiting for more than [`TURN_MAX`].
#[derive(Default)]
pub(super) struct Turns {
    /// When the current turn began.
    begun: Mutex<Option<Instant>>,
    ended: Condvar,
}

impl Turns {
    pub(super) fn take<T>(&self, work: impl FnOnce() -> T) -> T {
        let mut begun = lock(&self.begun);
        while let Some(rest) = begun.and_then(|at| TURN_MAX.checked_sub(at.elapsed())) {
            begun = self.ended.wait_timeout(begun, rest).unwrap_or_else(PoisonError::into_inner).0;
        }
        let own = *begun.insert(Instant::now());
        drop(begun);
        let result = work();
        lock(&self.begun).take_if(|at| *at == own);
        self.ended.notify_one();
        result
    }
}
