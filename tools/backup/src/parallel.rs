//! [`try_map_in_parallel`] processes several ranges on a few threads. Results keep the order of the input, and the first error
//! cancels the remaining work.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

/// Number of ranges that are read or written in parallel.
const WORKER_THREADS: usize = 4;
/// The interval at which the calling thread checks the progress of the worker threads.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Calls `work` for each item on a small pool of threads, and returns the results in the order of the items. Each thread passes its own
/// state `S` to `work`. Meanwhile the calling thread calls `watch` periodically.
///
/// # Errors
///
/// The first failure of `work` or `watch`. A failure sets the flag that is passed to `work`, and `work` should then return soon.
pub fn try_map_in_parallel<I: Sync, S: Default, T: Send, E: Send>(
    items: &[I],
    work: impl Fn(&mut S, &I, &AtomicBool) -> Result<T, E> + Sync,
    mut watch: impl FnMut() -> Result<(), E>,
) -> Result<Vec<T>, E> {
    let (next, has_failed, work) = (&AtomicUsize::new(0), &AtomicBool::new(false), &work);
    let mut done = thread::scope(|scope| {
        let (sender, results) = channel();
        for sender in std::iter::repeat_n(sender, WORKER_THREADS.min(items.len())) {
            scope.spawn(move || {
                let mut state = S::default();
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(result) = items.get(at).map(|item| work(&mut state, item, has_failed)) else { return };
                    let is_last = result.is_err();
                    if sender.send((at, result)).is_err() || is_last {
                        return;
                    }
                }
            });
        }
        let (mut done, mut watched) = (Vec::new(), Instant::now());
        let fail = |_: &E| has_failed.store(true, Ordering::Relaxed);
        loop {
            match results.recv_timeout(PROGRESS_POLL_INTERVAL) {
                Ok((at, result)) => done.push((at, result.inspect_err(fail)?)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(done),
            }
            if watched.elapsed() >= PROGRESS_POLL_INTERVAL {
                watch().inspect_err(fail)?;
                watched = Instant::now();
            }
        }
    })?;
    done.sort_by_key(|(at, _)| *at);
    Ok(done.into_iter().map(|(_, result)| result).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_in_order_and_a_failure_stops_the_other_threads() {
        let items = Vec::from_iter(0..100);
        assert_eq!(
            try_map_in_parallel(&items, |(): &mut (), item, _| Ok::<_, u8>(*item), || Ok(())),
            Ok(items.clone())
        );
        let fail = |(): &mut (), item: &u8, has_failed: &AtomicBool| {
            while *item != 2 && !has_failed.load(Ordering::Relaxed) {
                thread::yield_now();
            }
            Err::<(), _>(*item)
        };
        assert_eq!(try_map_in_parallel(&items, fail, || Ok(())), Err(2));
    }
}
