//! [`ConsoleHistory`]: this node's copy of the samples of all nodes, so that the web console can show those of a node that has died.
//!
//! Every node sends its current sample to all others once a second, with the time of the oldest sample that it has. A node that has
//! restarted learns from this that it lacks earlier samples, and asks one peer a second for a page of them. The same message carries
//! the reports of the [`EventHistory`].

use std::sync::Arc;

use dstore_raft::NodeId;
use dstore_wire::Now;
use dstore_wire::events::{ClusterEvent, ClusterEvents};
use dstore_wire::history::{HISTORY, HistoryReport, Samples};
use dstore_wire::overview::Sample;

use crate::event_history::{EventHistory, Reports};
use crate::output::{Outbox, Output};

/// A page has samples of about so much memory. It is encoded on the loop.
const PAGE_BYTES: usize = 256 << 10;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct ConsoleHistory {
    samples: Samples,
    events: EventHistory,
    /// Whether this node has asked for a page in this second, and whether it has sent one.
    has_asked: bool,
    has_answered: bool,
}

impl ConsoleHistory {
    pub(crate) fn samples(&self) -> &Samples {
        &self.samples
    }

    pub(crate) fn events(&self) -> &ClusterEvents {
        self.events.events()
    }

    /// Keeps this node's current sample and the events that it has observed, and sends them to the peers. To be called once a second.
    pub(crate) fn tick(
        &mut self,
        now: Now,
        own: Sample,
        observed: Vec<ClusterEvent>,
        peers: &[NodeId],
        out: &mut Outbox,
    ) {
        self.has_asked = false;
        self.has_answered = false;
        self.samples.add(now.wall_ms() / 1000, Arc::new(own.clone()));
        let Reports { usual, complete } = self.events.tick(now, observed, peers);
        let oldest_s = self.samples.oldest_s();
        let report = HistoryReport { samples: vec![own], oldest_s, wanted_until_s: None, events: Some(usual) };
        let Some((asker, complete)) = complete.filter(|(asker, _)| peers.contains(asker)) else {
            return send(peers, &report, out);
        };
        send(&Vec::from_iter(peers.iter().copied().filter(|peer| *peer != asker)), &report, out);
        send(&[asker], &HistoryReport { events: Some(complete), ..report }, out);
    }

    /// Takes in a peer's message.
    pub(crate) fn hear(&mut self, now: Now, me: NodeId, from: NodeId, report: HistoryReport, out: &mut Outbox) {
        if let Some(events) = report.events {
            self.events.hear(now, me, from, events);
        }
        let now_s = now.wall_ms() / 1000;
        for sample in report.samples {
            self.samples.add(now_s, Arc::new(sample));
        }
        if !self.has_asked && report.oldest_s.is_some_and(|oldest_s| self.samples.lacks(now_s, oldest_s)) {
            self.has_asked = true;
            send(&[from], &HistoryReport { wanted_until_s: self.samples.oldest_s(), ..HistoryReport::default() }, out);
        }
        if let Some(until_s) = report.wanted_until_s.filter(|_| !self.has_answered) {
            self.has_answered = true;
            let samples = self.samples.page(until_s, PAGE_BYTES);
            send(&[from], &HistoryReport { samples, ..HistoryReport::default() }, out);
        }
    }
}

fn send(peers: &[NodeId], report: &HistoryReport, out: &mut Outbox) {
    let body = HISTORY.encode(report);
    out.extend(peers.iter().map(|&to| Output::Send { to, method: HISTORY.number, body: body.clone() }));
}
