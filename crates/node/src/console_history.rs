//! [`ConsoleHistory`]: this node's copy of the samples of all nodes, so that the web console can show those of a node that has died.
//!
//! Every node sends its current sample to all others once a second, with the time of the oldest sample that it has. A node that has
//! restarted learns from this that it lacks earlier samples, and asks one peer a second for a page of them.

use std::sync::Arc;

use dstore_raft::NodeId;
use dstore_wire::Now;
use dstore_wire::history::{HISTORY, HistoryReport, Samples};
use dstore_wire::overview::Sample;

use crate::output::{Outbox, Output};

/// A page has samples of about so much memory. It is encoded on the loop.
const PAGE_BYTES: usize = 256 << 10;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct ConsoleHistory {
    samples: Samples,
    /// Whether this node has asked for a page in this second, and whether it has sent one.
    has_asked: bool,
    has_answered: bool,
}

impl ConsoleHistory {
    pub(crate) fn samples(&self) -> &Samples {
        &self.samples
    }

    /// Keeps this node's current sample, and sends it to the peers. To be called once a second.
    pub(crate) fn tick(&mut self, now: Now, own: Sample, peers: &[NodeId], out: &mut Outbox) {
        self.has_asked = false;
        self.has_answered = false;
        self.samples.add(now.wall_ms() / 1000, Arc::new(own.clone()));
        let report = HistoryReport { samples: vec![own], oldest_s: self.samples.oldest_s(), wanted_until_s: None };
        send(peers, &report, out);
    }

    /// Takes in a peer's message.
    pub(crate) fn hear(&mut self, now: Now, from: NodeId, report: HistoryReport, out: &mut Outbox) {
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
