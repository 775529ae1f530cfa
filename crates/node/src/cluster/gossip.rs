//! [`Gossip`]: tells all nodes about the ranges that are led here, and notes who was heard when.
//!
//! Each node tells everything in rounds. A new term, shape or set of members is told at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dstore_raft::{NodeId, Time};
use dstore_range::SYSTEM_RANGE;
use dstore_storage::{LogIndex, RangeId};
use dstore_wire::Now;
use dstore_wire::placement::{NODE_REPORT, NodeReport, RangeReport};
use prost::Message as _;

use super::far_lag::FarLag;
use crate::NodeError;
use crate::cluster::store::Store;
use crate::output::{Outbox, Output};

/// Interval between two rounds, unless the election timeout is shorter. The planner takes a silence of a few seconds for a failure.
const ROUND_INTERVAL: Duration = Duration::from_millis(700);

/// A leader is unknown again after so many election timeouts without a report.
const SILENT_TIMEOUTS_MAX: u32 = 3;

/// Reports are sent in messages of about this size at most.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Gossip {
    next_round: Time,
    /// Ranges whose report cannot wait for it.
    urgent: BTreeSet<RangeId>,
    heard: BTreeMap<NodeId, Heard>,
    far_lag: FarLag,
}

/// What a node has last told about itself.
#[derive(Debug, Default)]
struct Heard {
    /// When that was, or when it was first expected.
    at: Time,
    free_bytes: Option<u64>,
    /// None until its first report.
    system_index: Option<LogIndex>,
}

impl Gossip {
    /// Tells a range's report in this turn, if it is led here.
    pub(crate) fn hurry(&mut self, range: RangeId) {
        self.urgent.insert(range);
    }

    /// Begins the next round now.
    pub(super) fn hurry_all(&mut self) {
        self.next_round = Time::default();
    }

    #[inline]
    pub(super) fn is_due(&self, now: Time) -> bool {
        now >= self.next_round || !self.urgent.is_empty()
    }

    /// Names the nodes whose lag the next reports tell; none without a second site.
    pub(super) fn set_far_nodes(&mut self, nodes: Option<Vec<NodeId>>, ranges: &impl Store) {
        self.far_lag.refresh(nodes, ranges);
    }

    /// Sends the reports that are due.
    pub(super) fn tell(
        &mut self,
        now: Now,
        peers: &[NodeId],
        free_bytes: Option<u64>,
        ranges: &mut impl Store,
        out: &mut Outbox,
    ) -> Result<(), NodeError> {
        let (mut ids, is_complete) = (Vec::from_iter(std::mem::take(&mut self.urgent)), now.mono >= self.next_round);
        if is_complete {
            let timeout = ranges.limits().election_timeout;
            (ids, self.next_round) = (ranges.led(), now.mono + timeout.min(ROUND_INTERVAL));
            ranges.reports_mut().expire(now.mono, SILENT_TIMEOUTS_MAX * timeout);
            peers
                .iter()
                .for_each(|peer| _ = self.heard.entry(*peer).or_insert(Heard { at: now.mono, ..Heard::default() }));
        }
        let mut report = NodeReport {
            ranges: Vec::new(),
            is_complete,
            system_index: system_index(ranges).0,
            free_bytes,
            metadata: ranges.metadata_report(now.mono),
        };
        for id in ids {
            let Some(range) = ranges.range_report(now, id)? else { continue };
            report.ranges.push(RangeReport { far: self.far_lag.measure(now.mono, id, ranges), ..range });
        }
        if is_complete || !report.ranges.is_empty() {
            send(&report, peers, out);
            self.hear(now, ranges.me(), report, ranges);
        }
        Ok(())
    }

    /// Takes in a node's report.
    pub(super) fn hear(&mut self, now: Now, from: NodeId, report: NodeReport, ranges: &mut impl Store) {
        self.heard.insert(
            from,
            Heard { at: now.mono, free_bytes: report.free_bytes, system_index: Some(LogIndex(report.system_index)) },
        );
        ranges.hear_metadata(now, from, report.metadata.unwrap_or_default());
        if report.is_complete {
            let led = BTreeSet::from_iter(report.ranges.iter().map(|range| range.range));
            ranges.reports_mut().doubt(|reported| reported.leader == from && !led.contains(&reported.report.range));
        }
        for range in report.ranges {
            if !ranges.is_gone(RangeId(range.range)) {
                ranges.reports_mut().learn(now.mono, from, range);
            }
        }
    }

    /// For how long a node has been silent, and the free space that it last told.
    pub(super) fn last_heard(&self, now: Time, node: NodeId) -> (Duration, Option<u64>) {
        self.heard.get(&node).map_or((Duration::ZERO, None), |heard| (now.since(heard.at), heard.free_bytes))
    }

    /// Whether this node has the latest assignments. Silence proves nothing, so it must have heard lately from the leader of the system range, or
    /// from more than half of its voters; and no peer may be ahead of it.
    pub(super) fn is_informed(&self, now: Time, ranges: &impl Store) -> bool {
        let told = |heard: &Heard| heard.system_index.filter(|_| now.since(heard.at) <= super::SILENT_AFTER);
        let is_heard = |node: &NodeId| *node == ranges.me() || self.heard.get(node).and_then(told).is_some();
        let hears_voters = ranges.status(SYSTEM_RANGE).is_some_and(|system| {
            let voters = system.members.voters();
            2 * voters.iter().filter(|voter| is_heard(voter)).count() > voters.len()
        });
        (hears_voters || ranges.leader(SYSTEM_RANGE).as_ref().is_some_and(is_heard))
            && self.heard.values().filter_map(told).all(|index| index <= system_index(ranges))
    }
}

fn system_index(ranges: &impl Store) -> LogIndex {
    ranges.status(SYSTEM_RANGE).map_or(LogIndex::ZERO, |system| system.applied.position.index)
}

fn send(report: &NodeReport, peers: &[NodeId], out: &mut Outbox) {
    if report.ranges.len() > 1 && report.encoded_len() > MESSAGE_BYTES_MAX {
        let halves = report.ranges.chunks(report.ranges.len().div_ceil(2));
        return halves.for_each(|half| {
            send(
                &NodeReport { ranges: half.to_vec(), is_complete: false, metadata: report.metadata.clone(), ..*report },
                peers,
                out,
            )
        });
    }
    let body = NODE_REPORT.encode(report);
    out.extend(peers.iter().map(|to| Output::Send { to: *to, method: NODE_REPORT.number, body: body.clone() }));
}
