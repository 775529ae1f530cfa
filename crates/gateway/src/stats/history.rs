//! [`History`]: what clients have done in the last hour, for the web console.

use std::collections::VecDeque;

use dstore_resp::Kind;
use dstore_storage::PowerHistogram;
use dstore_wire::Now;
use dstore_wire::overview::{SAMPLE_S, Sample};

/// Samples of an hour. Each takes half a kilobyte at most.
const SAMPLES_MAX: usize = 3600 / SAMPLE_S as usize;

/// The samples, oldest first.
#[derive(Debug, Default)]
pub(crate) struct History {
    samples: VecDeque<Sample>,
    /// When the current sample began, in seconds since 1970, and what was counted until then.
    current: Option<(u64, Totals)>,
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

impl History {
    /// Ends the current sample if its time is over. To be called once per second.
    pub(crate) fn note(&mut self, now: Now, command_us: &[PowerHistogram]) {
        let at_s = now.wall_us / 1_000_000 / SAMPLE_S * SAMPLE_S;
        if self.current.as_ref().is_some_and(|(since_s, _)| *since_s == at_s) {
            return;
        }
        let totals = totals(command_us);
        if let Some((since_s, before)) = self.current.take() {
            // The clock may have been set back.
            self.samples.retain(|sample| sample.at_s < since_s);
            let [reads, writes] = [0, 1].map(|part| between(&before[part], &totals[part]));
            self.samples.push_back(Sample { at_s: since_s, reads, writes });
            if self.samples.len() > SAMPLES_MAX {
                self.samples.pop_front();
            }
        }
        self.current = Some((at_s, totals));
    }

    /// The samples that begin after a time.
    pub(crate) fn after(&self, after_s: u64) -> Vec<Sample> {
        self.samples.iter().filter(|sample| sample.at_s > after_s).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use dstore_raft::Time;

    use super::*;

    #[test]
    fn an_hour_is_kept_in_samples_of_ten_seconds() {
        let (mut history, mut command_us) = (History::default(), [PowerHistogram::default(); Kind::ALL.len()]);
        for second in 1..=5000 {
            command_us[Kind::Read as usize].record(3);
            command_us[Kind::Write as usize].record(1000);
            command_us[Kind::Other as usize].record(1000);
            history.note(Now { wall_us: second * 1_000_000, mono: Time::default() }, &command_us);
        }
        let samples = history.after(0);
        assert_eq!((samples.len(), samples[0].at_s), (SAMPLES_MAX, 4990 - 3590));
        let last = Sample { at_s: 4990, reads: vec![0, 0, 10], writes: [vec![0; 10], vec![10]].concat() };
        assert_eq!(history.after(4980), [last]);
    }
}
