//! [`Sampler`]: what this node's clients have done in the current ten seconds, for the web console.

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_resp::{CommandSpec, Kind};
use dstore_storage::PowerHistogram;
use dstore_wire::overview::{SAMPLE_S, Sample, SlowCommand};
use dstore_wire::waits::{Stopwatch, micros};
use dstore_wire::{Item, Now, Work};

use super::slowlog::{shortened, shown_name};
use crate::session::Client;

/// A sample keeps so many of its slow commands, and only counts the others. So a flood displaces nothing of other samples.
const SLOWEST_MAX: usize = 4;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    /// It lacks the reads and writes. Its time is 0 before the first second.
    current: Sample,
    /// What was counted before the current sample.
    before: Totals,
}

/// Commands since the start: reads, and everything that may write.
type Totals = [PowerHistogram; 2];

fn totals(command_us: &[PowerHistogram]) -> Totals {
    let mut totals = Totals::default();
    for kind in Kind::ALL {
        match kind {
            Kind::Read => totals[0].add(&command_us[kind as usize]),
            Kind::Write | Kind::Script | Kind::Transaction => totals[1].add(&command_us[kind as usize]),
            Kind::Message | Kind::Other => {}
        }
    }
    totals
}

/// The commands between two totals.
fn between(before: &PowerHistogram, after: &PowerHistogram) -> Vec<u64> {
    let counts = before.buckets.iter().zip(after.buckets).map(|(before, after)| after - before);
    let mut counts: Vec<u64> = counts.collect();
    counts.truncate(counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1));
    counts
}

impl Sampler {
    pub(crate) fn new(node: NodeId) -> Sampler {
        Sampler { current: Sample { node: node.0, ..Sample::default() }, ..Sampler::default() }
    }

    /// The current sample so far. Begins the next one if its time is over. To be called once per second.
    pub(crate) fn take(&mut self, now: Now, command_us: &[PowerHistogram]) -> Sample {
        let at_s = now.wall_us / 1_000_000 / SAMPLE_S * SAMPLE_S;
        if self.current.at_s == 0 {
            self.current.at_s = at_s;
        }
        self.current.revision += 1;
        let totals = totals(command_us);
        let [reads, writes] = [0, 1].map(|part| between(&self.before[part], &totals[part]));
        let sample = Sample { reads, writes, is_partial: self.current.at_s == at_s, ..self.current.clone() };
        if !sample.is_partial {
            self.current = Sample { at_s, node: sample.node, revision: sample.revision, ..Sample::default() };
            self.before = totals;
        }
        sample
    }

    /// Counts a slow request, and keeps it if it is among the slowest.
    #[cold]
    pub(crate) fn note_slow(&mut self, now: Now, item: &Item, stopwatch: &Stopwatch, client: &Client) {
        let Sample { node, slow_count, slow_waits, slowest, .. } = &mut self.current;
        *slow_count += 1;
        stopwatch.explain(item.arrived, now.mono, NodeId(*node), slow_waits);
        let took_us = micros(now.mono.since(item.arrived));
        let place = slowest.partition_point(|kept| kept.took_us >= took_us);
        if place >= SLOWEST_MAX {
            return;
        }
        let key = first_key(&item.work);
        let mut slow = SlowCommand {
            at_s: now.wall_us / 1_000_000,
            took_us,
            command: match &item.work {
                Work::One(command) => shown_name(command.spec),
                Work::Block { .. } => "EXEC".to_owned(),
                Work::Watch { .. } => "WATCH".to_owned(),
            },
            key: key.map(|(_, name)| shortened(name)),
            db: key.map(|(db, _)| db.into()),
            client: client.address.remote.clone(),
            waits: Vec::new(),
        };
        stopwatch.explain(item.arrived, now.mono, NodeId(*node), &mut slow.waits);
        slowest.truncate(SLOWEST_MAX - 1);
        slowest.insert(place, slow);
    }

    /// The same for a command that the gateway has answered itself. It has no duration, so it displaces no other.
    #[cold]
    pub(crate) fn note_local(&mut self, now: Now, spec: &CommandSpec, client: &Client) {
        self.current.slow_count += 1;
        if self.current.slowest.len() < SLOWEST_MAX {
            self.current.slowest.push(SlowCommand {
                at_s: now.wall_us / 1_000_000,
                command: shown_name(spec),
                client: client.address.remote.clone(),
                ..SlowCommand::default()
            });
        }
    }
}

/// The first key that work names, with its database.
fn first_key(work: &Work) -> Option<(u8, &Bytes)> {
    if let Work::Watch { db, keys } = work {
        return Some((*db, keys.first()?));
    }
    work.commands().iter().find_map(|command| Some((command.db, command.keys().next()?)))
}

#[cfg(test)]
mod tests {
    use dstore_raft::Time;

    use super::*;

    #[test]
    fn a_sample_has_the_commands_of_ten_seconds() {
        let (mut sampler, mut command_us) = (Sampler::default(), [PowerHistogram::default(); Kind::ALL.len()]);
        let mut complete = Vec::new();
        for second in 1001..=1025 {
            command_us[Kind::Read as usize].record(3);
            command_us[Kind::Write as usize].record(1000);
            command_us[Kind::Other as usize].record(1000);
            let sample = sampler.take(Now { wall_us: second * 1_000_000, mono: Time::default() }, &command_us);
            complete.extend((!sample.is_partial).then_some((sample.at_s, sample.reads, sample.writes)));
        }
        assert_eq!(complete, [1000, 1010].map(|at_s| (at_s, vec![0, 0, 10], [vec![0; 10], vec![10]].concat())));
    }
}
