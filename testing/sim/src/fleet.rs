//! Runs several seeds in parallel, each on its own thread. Seeds do not affect each other, and their results are
//! reported in order.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;

use crate::options::Options;
use crate::run::{self, Outcome};

/// Runs `seeds` seeds, starting with that of the options, `jobs` at a time. `tell` gets each result in order and returns whether to continue.
pub fn run(options: &Options, seeds: u64, jobs: usize, mut tell: impl FnMut(u64, Outcome) -> bool) {
    let next = AtomicU64::new(0);
    let stopped = AtomicBool::new(false);
    let (send, receive) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            let (next, stopped, send) = (&next, &stopped, send.clone());
            scope.spawn(move || {
                while !stopped.load(Ordering::Relaxed) {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= seeds {
                        return;
                    }
                    let seed = options.seed.wrapping_add(number);
                    let outcome = run::run(Options { seed, ..options.clone() });
                    if send.send((number, outcome)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(send);
        let (mut waiting, mut told) = (BTreeMap::new(), 0);
        for (number, outcome) in receive {
            waiting.insert(number, outcome);
            while let Some(outcome) = waiting.remove(&told) {
                let goes_on = tell(options.seed.wrapping_add(told), outcome);
                told += 1;
                if !goes_on {
                    stopped.store(true, Ordering::Relaxed);
                    return;
                }
            }
        }
    });
}
