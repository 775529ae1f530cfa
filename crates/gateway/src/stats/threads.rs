//! What is counted outside of the gateway, and added to its statistics later.

use dstore_resp::{CommandSpec, Reply};

use super::{Stats, is_nothing};
use crate::env::Traffic;

/// Reads that an I/O thread has answered.
#[derive(Default)]
pub(crate) struct ReadCounts {
    calls: Vec<(&'static CommandSpec, u64)>,
    hits: u64,
    misses: u64,
}

impl ReadCounts {
    pub(crate) fn count(&mut self, spec: &'static CommandSpec, reply: &Reply) {
        match self.calls.iter_mut().find(|(known, _)| known.id == spec.id) {
            Some((_, calls)) => *calls += 1,
            None => self.calls.push((spec, 1)),
        }
        if spec.has_one_key() {
            *(if is_nothing(reply) { &mut self.misses } else { &mut self.hits }) += 1;
        }
    }
}

impl Stats {
    pub(crate) fn count_traffic(&mut self, traffic: Traffic) {
        self.counters.totals.traffic += traffic;
    }

    /// They have waited for nothing, and count as 0 microseconds.
    pub(crate) fn add_reads(&mut self, reads: ReadCounts, tracks_latency: bool) {
        let counters = &mut self.counters;
        counters.hits += reads.hits;
        counters.misses += reads.misses;
        for (spec, calls) in reads.calls {
            counters.totals.commands += calls;
            counters.totals.thread_reads += calls;
            counters.calls.note_instant(spec.id, calls, tracks_latency);
            let times = &mut self.command_us[spec.kind() as usize];
            times.buckets[0] += calls;
            times.count += calls;
        }
    }
}
