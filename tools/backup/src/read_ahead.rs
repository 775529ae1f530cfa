//! [`read_files_in_order`] hides the latency of storage by reading several files ahead in parallel. Their contents are
//! delivered in order, and the memory for read-ahead is bounded.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::panic::resume_unwind;
use std::thread;

use crate::error::StoreError;

/// Number of parallel reads. They overlap the latency of a bucket and the CPU time of decompression.
const READER_THREADS: usize = 4;
/// Maximum size of a file that is read ahead. Only a single huge record or entry makes a larger one.
pub(crate) const READ_AHEAD_BYTES_MAX: u64 = 16 << 20;

/// Reads files in parallel, and passes their contents to `take` in order. The second argument of `read` is a size limit. To bound memory, a
/// file larger than [`READ_AHEAD_BYTES_MAX`] is not read ahead, but only when `take` needs it, with the limit `bytes_max`.
pub(crate) fn read_files_in_order<N: Sync, E: From<StoreError>>(
    names: &[N],
    bytes_max: u64,
    read: impl Fn(&N, u64) -> Result<Vec<u8>, StoreError> + Sync,
    mut take: impl FnMut(&N, Vec<u8>) -> Result<ControlFlow<()>, E>,
) -> Result<(), E> {
    let ahead = |name: &N| match read(name, READ_AHEAD_BYTES_MAX) {
        Err(error) if error.is_too_large() && bytes_max > READ_AHEAD_BYTES_MAX => Ok(None),
        content => content.map(Some),
    };
    let mut turns = names.iter();
    read_ahead_in_order(names, ahead, |content| {
        let name = turns.next().expect("each name has one result");
        take(name, content.map_or_else(|| read(name, bytes_max), Ok)?)
    })
}

/// Reads all `names` with `read`, some of them ahead, and passes the results to `take` in order, until `take` returns `Break`.
fn read_ahead_in_order<N: Sync, T: Send, R: Send, E: From<R>>(
    names: &[N],
    read: impl Fn(&N) -> Result<T, R> + Sync,
    mut take: impl FnMut(T) -> Result<ControlFlow<()>, E>,
) -> Result<(), E> {
    thread::scope(|scope| {
        let read = &read;
        let (mut names, mut readers) = (names.iter(), VecDeque::new());
        loop {
            readers.extend(
                names.by_ref().take(READER_THREADS - readers.len()).map(|name| scope.spawn(move || read(name))),
            );
            let Some(next) = readers.pop_front() else { return Ok(()) };
            if take(next.join().unwrap_or_else(|panic| resume_unwind(panic))?)?.is_break() {
                return Ok(());
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn everything_comes_in_order_until_it_breaks_or_fails() {
        let read = AtomicUsize::new(0);
        let names: Vec<usize> = (0..100).collect();
        let run = |until: usize, fails: usize| {
            let mut taken = Vec::new();
            let result = read_ahead_in_order(
                &names,
                |name| {
                    read.fetch_add(1, Ordering::Relaxed);
                    if *name == fails { Err("no") } else { Ok(*name) }
                },
                |name| {
                    taken.push(name);
                    Ok::<_, &str>(if name == until { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
                },
            );
            assert!(taken.iter().copied().eq(0..taken.len()));
            (result, taken.len())
        };
        assert_eq!(run(100, 100), (Ok(()), 100));
        assert_eq!(run(9, 100), (Ok(()), 10));
        assert_eq!(run(100, 50), (Err("no"), 50));
        assert!(read.load(Ordering::Relaxed) < 200, "what is not needed is not read");
    }
}
