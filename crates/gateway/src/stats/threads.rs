//! What is counted outside of the gateway, and added to its statistics later.

use dstore_resp::{CommandSpec, Reply};
use dstore_wire::Command;

use super::Stats;
use crate::env::Traffic;
use crate::lookups::Lookups;

/// Reads that an I/O thread has answered.
#[derive(Default)]
pub(crate) struct ReadCounts {
    calls: Vec<(&'static CommandSpec, u64)>,
    lookups: Lookups,
}

impl ReadCounts {
    pub(crate) fn count(&mut self, command: &Command, reply: &Reply) {
        let spec = command.spec;
        match self.calls.iter_mut().find(|(known, _)| known.id == spec.id) {
            Some((_, calls)) => *calls += 1,
            None => self.calls.push((spec, 1)),
        }
        self.lookups.count(command, reply);
    }
}

impl Stats {
    pub(crate) fn count_traffic(&mut self, traffic: Traffic) {
        self.counters.totals.traffic += traffic;
    }

    /// They have waited for nothing, and count as 0 microseconds.
    pub(crate) fn add_reads(&mut self, reads: ReadCounts, tracks_latency: bool) {
        let counters = &mut self.counters;
        counters.totals.lookups.add(&reads.lookups);
        for (spec, calls) in reads.calls {
            counters.totals.commands += calls;
            counters.totals.thread_reads += calls;
            counters.calls.note_many(spec.id, tracks_latency.then_some(0), calls, 0);
            let times = &mut self.command_us[spec.kind() as usize];
            times.buckets[0] += calls;
            times.count += calls;
        }
    }
}
