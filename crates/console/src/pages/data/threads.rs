//! The threads that read data for the console: how many run, and whose turn it is.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_config::YIELDING;

/// Work that takes longer loses its turn. It probably waits for a range that is unavailable.
const TURN_MAX: Duration = Duration::from_millis(250);

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Limits a number of threads: each holds a reference to the name of its user.
#[derive(Default)]
pub(super) struct Threads(Mutex<Vec<Weak<Bytes>>>);

impl Threads {
    /// A running thread cannot give way. So beyond `threads_max`, as many places again are kept for users that have no thread.
    fn take_place(&self, user: Bytes, threads_max: usize) -> Option<Arc<Bytes>> {
        let mut places = lock(&self.0);
        places.retain(|place| place.strong_count() > 0);
        let has_thread = places.iter().filter_map(Weak::upgrade).any(|name| *name == user);
        if places.len() >= if has_thread { threads_max } else { 2 * threads_max } {
            return None;
        }
        let place = Arc::new(user);
        places.push(Arc::downgrade(&place));
        Some(place)
    }

    /// Runs a user's work on a new thread. False if there is no place for it, or if the system has no thread.
    pub(super) fn spawn(&self, user: Bytes, threads_max: usize, work: impl FnOnce() + Send + 'static) -> bool {
        let Some(place) = self.take_place(user, threads_max) else { return false };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_threads_of_one_user_leave_a_place_for_others() {
        let threads = Threads::default();
        let places = ["a", "a", "a", "b", "b", "c", "d"].map(|user| threads.take_place(user.into(), 2));
        assert_eq!(places.map(|place| place.is_some()), [true, true, false, true, false, true, false]);
        assert!(threads.take_place("a".into(), 2).is_some());
    }
}
