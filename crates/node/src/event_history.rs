//! [`EventHistory`]: this node's copy of the cluster's events, so that they outlive the nodes that have observed them.
//!
//! Every node sends its new events to all others once a second. A node that has started, or has missed a report, asks the sender for
//! all of its events. It asks one peer a second, and answers one.

use std::collections::BTreeMap;

use dstore_raft::NodeId;
use dstore_wire::Now;
use dstore_wire::events::{ClusterEvent, ClusterEvents, EventReport};

/// A complete report has at most so many bytes of events. It is encoded on the loop.
const REPORT_BYTES_MAX: usize = 256 << 10;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct EventHistory {
    events: ClusterEvents,
    /// The number of events that this node has reported.
    total: u64,
    /// The same for each peer of which no report is missing.
    heard: BTreeMap<NodeId, u64>,
    /// The last peer in this second of which a report was missing, and the last one that has asked for all events.
    to_ask: Option<NodeId>,
    to_answer: Option<NodeId>,
    /// The peer that got all events at the last tick. Its repeated request may have crossed them, and must not displace another's.
    answered: Option<NodeId>,
}

/// What to send in one second.
pub(crate) struct Reports {
    pub(crate) usual: EventReport,
    /// One peer gets this report instead.
    pub(crate) complete: Option<(NodeId, EventReport)>,
}

impl EventHistory {
    pub(crate) fn events(&self) -> &ClusterEvents {
        &self.events
    }

    /// Keeps the events that this node has observed. To be called once a second.
    pub(crate) fn tick(&mut self, now: Now, mut observed: Vec<ClusterEvent>, peers: &[NodeId]) -> Reports {
        self.heard.retain(|peer, _| peers.contains(peer));
        // The first observer has sent a known event to all nodes already.
        observed.retain(|event| self.events.add(now.wall_ms(), event.clone()));
        self.total += observed.len() as u64;
        let wanted_from = self.to_ask.take().map_or(0, |peer| peer.0);
        let usual = EventReport { events: observed, total: self.total, is_complete: false, wanted_from };
        self.answered = self.to_answer.take();
        let complete = self.answered.map(|peer| {
            (peer, EventReport { events: self.events.newest(REPORT_BYTES_MAX), is_complete: true, ..usual })
        });
        Reports { usual, complete }
    }

    /// Takes in a peer's report.
    pub(crate) fn hear(&mut self, now: Now, me: NodeId, from: NodeId, report: EventReport) {
        let expected = self.heard.remove(&from).and_then(|total| total.checked_add(report.events.len() as u64));
        if report.is_complete || expected == Some(report.total) {
            self.heard.insert(from, report.total);
            self.to_ask.take_if(|peer| *peer == from);
        } else {
            self.to_ask = Some(from);
        }
        if report.wanted_from == me.0 && self.answered != Some(from) {
            self.to_answer = Some(from);
        }
        for event in report.events {
            self.events.add(now.wall_ms(), event);
        }
    }
}
