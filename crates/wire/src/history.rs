//! [`Samples`]: what the clients of all nodes have done in the last hour; and [`HISTORY`], by which every node has a copy of that.

use std::collections::BTreeMap;
use std::sync::Arc;

use dstore_rpc::service::MessageMethod;

use crate::events::EventReport;
use crate::overview::{SAMPLE_S, Sample, SlowCommand};

/// A node's latest sample, once a second; or earlier samples of all nodes, on request.
pub const HISTORY: MessageMethod<HistoryReport> = MessageMethod::new(36, "history");

/// Older samples are dropped.
pub const KEPT_S: u64 = 3600;

/// The memory of all samples. Beyond it, the oldest are dropped early.
const BYTES_MAX: usize = 16 << 20;

/// No node makes a larger sample.
const SAMPLE_BYTES_MAX: usize = 16 << 10;

/// Samples from further in the future are ignored: their node's clock is wrong.
const AHEAD_S_MAX: u64 = 60;

/// See [`HISTORY`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct HistoryReport {
    /// Samples of any nodes.
    #[prost(message, repeated, tag = "1")]
    pub samples: Vec<Sample>,
    /// The time of the oldest sample that the sender has.
    #[prost(uint64, optional, tag = "2")]
    pub oldest_s: Option<u64>,
    /// The sender asks for the samples up to this time.
    #[prost(uint64, optional, tag = "3")]
    pub wanted_until_s: Option<u64>,
    /// The cluster's events, with the sender's latest sample.
    #[prost(message, optional, tag = "4")]
    pub events: Option<EventReport>,
}

#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct SampleId {
    at_s: u64,
    node: u64,
    incarnation: u64,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Samples {
    all: BTreeMap<SampleId, Arc<Sample>>,
    bytes: usize,
}

impl Samples {
    /// Adds a sample, unless a later revision of it is known. Drops the samples that are too old.
    pub fn add(&mut self, now_s: u64, sample: Arc<Sample>) {
        let id = SampleId { at_s: sample.at_s, node: sample.node, incarnation: sample.incarnation };
        let is_new = self.all.get(&id).is_none_or(|known| known.revision < sample.revision);
        if is_new && id.at_s <= now_s + AHEAD_S_MAX && memory_bytes(&sample) <= SAMPLE_BYTES_MAX {
            self.bytes += memory_bytes(&sample);
            self.bytes -= self.all.insert(id, sample).map_or(0, |replaced| memory_bytes(&replaced));
        }
        while let Some(oldest) = self.all.first_entry()
            && (self.bytes > BYTES_MAX || oldest.key().at_s + KEPT_S < now_s)
        {
            self.bytes -= memory_bytes(&oldest.remove());
        }
    }

    /// The samples, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Sample>> {
        self.all.values()
    }

    /// The time of the oldest sample.
    pub fn oldest_s(&self) -> Option<u64> {
        self.all.keys().next().map(|id| id.at_s)
    }

    /// Whether a node whose samples begin at `oldest_s` has some that are missing here, and would be kept.
    pub fn lacks(&self, now_s: u64, oldest_s: u64) -> bool {
        let kept_s = oldest_s.max((now_s + SAMPLE_S).saturating_sub(KEPT_S));
        self.bytes < BYTES_MAX / 4 * 3 && self.oldest_s().is_some_and(|own_s| kept_s < own_s)
    }

    /// The latest samples up to a time: those of that time, and about `bytes_max` of earlier ones.
    pub fn page(&self, until_s: u64, bytes_max: usize) -> Vec<Sample> {
        let end = SampleId { at_s: until_s.saturating_add(1), ..SampleId::default() };
        let mut page: Vec<Sample> = Vec::new();
        let mut bytes = 0;
        for (id, sample) in self.all.range(..end).rev() {
            if bytes >= bytes_max && page.last().is_some_and(|last| last.at_s != id.at_s) {
                break;
            }
            bytes += if id.at_s < until_s { memory_bytes(sample) } else { 0 };
            page.push(Sample::clone(sample));
        }
        page
    }
}

fn memory_bytes(sample: &Sample) -> usize {
    let of_slow = |slow: &SlowCommand| {
        let texts = slow.command.len() + slow.client.len() + slow.key.as_ref().map_or(0, |key| key.len());
        size_of_val(slow) + size_of_val(&*slow.waits) + texts
    };
    let lists = size_of_val(&*sample.reads) + size_of_val(&*sample.writes) + size_of_val(&*sample.slow_waits);
    2 * size_of::<SampleId>() + size_of_val(sample) + lists + sample.slowest.iter().map(of_slow).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at_s: u64, node: u64, revision: u64) -> Arc<Sample> {
        Arc::new(Sample { at_s, node, revision, reads: vec![1; 32], ..Sample::default() })
    }

    #[test]
    fn the_latest_revision_is_kept_for_an_hour_and_a_wrong_clock_drops_nothing() {
        let mut samples = Samples::default();
        for (at_s, revision) in [(1000, 1), (1000, 3), (1000, 2), (u64::MAX, 9)] {
            samples.add(1000 + KEPT_S, sample(at_s, 1, revision));
        }
        assert_eq!(Vec::from_iter(samples.iter().map(|sample| sample.revision)), [3]);
        samples.add(1001 + KEPT_S, sample(4600, 1, 4));
        assert_eq!(samples.oldest_s(), Some(4600));
    }

    #[test]
    fn memory_is_bounded_and_a_page_has_whole_periods() {
        let mut samples = Samples::default();
        (0..360 * 200).for_each(|number| samples.add(KEPT_S, sample(number / 200 * SAMPLE_S, number % 200, 1)));
        assert!(samples.bytes <= BYTES_MAX && samples.oldest_s() > Some(0) && !samples.lacks(KEPT_S, 0));
        assert_eq!(samples.page(3500, 1).len(), 2 * 200);
    }
}
