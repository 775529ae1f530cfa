//! [`Closed`]: the closed connections that leaders may still have request records or blocked commands of.

use std::collections::BTreeSet;

use dstore_storage::RangeId;
use dstore_wire::messages::{FORGET, FORGET_MAX, Forget};

use super::Router;
use crate::output::{Notice, Outbox, Output};

/// So many are kept for ranges without a leader. The records of further ones stay until this node restarts.
const UNTOLD_MAX: usize = 1 << 16;

/// See the [module](self).
#[derive(Default)]
pub(super) struct Closed {
    pub(super) new: Vec<u64>,
    /// Whether one of the new ones was blocked: leaders must learn quickly that it takes no more data.
    pub(super) is_urgent: bool,
    /// The ranges that had no leader when the others were told, and the connections that they have missed.
    missed_by: BTreeSet<RangeId>,
    untold: Vec<u64>,
}

impl Router {
    /// Tells the leaders which connections are closed. A range without a leader is told when it has one again.
    pub(crate) fn send_forgets(&mut self, out: &mut Outbox) {
        let Closed { new, missed_by, mut untold, .. } = std::mem::take(&mut self.closed);
        let (epoch, incarnation) = (self.epoch, self.incarnation);
        // Any range may have inherited the records of one that is gone.
        let is_any_gone = missed_by.iter().any(|range| !self.map.ranges().contains(range));
        for &range in self.map.ranges() {
            let Some((leader, term)) = self.map.route(range).leader else {
                self.closed.missed_by.insert(range);
                continue;
            };
            let missed = if is_any_gone || missed_by.contains(&range) { &untold[..] } else { &[] };
            for closed in missed.chunks(FORGET_MAX).chain(new.chunks(FORGET_MAX)) {
                let forget = Forget { range: range.0, term: term.0, epoch, incarnation, connections: closed.to_vec() };
                if leader == self.node {
                    out.push(Output::Notice(range, Notice::Forget(forget)));
                } else {
                    out.send(leader, FORGET.number, &forget);
                }
            }
        }
        if !self.closed.missed_by.is_empty() {
            untold.extend(new.iter().take(UNTOLD_MAX - untold.len()));
            self.closed.untold = untold;
        }
    }
}

#[cfg(test)]
mod tests {
    use dstore_raft::Time;
    use dstore_storage::Term;

    use super::*;
    use crate::router::Route;

    #[test]
    fn a_range_without_a_leader_causes_no_repetition_and_a_bounded_backlog() {
        let (mut router, now) = (Router::default(), Time::default());
        let led = Route { leader: Some((0, Term(1))), ..Route::default() };
        router.set_spans(now, [("".into(), RangeId(1)), ("m".into(), RangeId(3))].into());
        router.set_route(now, RangeId(1), led);
        let close = |router: &mut Router, count: usize| {
            let (mut out, mut told) = (Outbox::default(), [0, 0]);
            router.closed.new.extend(0..count as u64);
            router.send_forgets(&mut out);
            while let Some(Output::Notice(range, Notice::Forget(forget))) = out.pop() {
                told[usize::from(range == RangeId(3))] += forget.connections.len();
            }
            told
        };
        assert_eq!([UNTOLD_MAX, 7].map(|count| close(&mut router, count)), [[UNTOLD_MAX, 0], [7, 0]]);
        router.set_route(now, RangeId(3), led);
        assert_eq!([1, 1].map(|count| close(&mut router, count)), [[1, UNTOLD_MAX + 1], [1, 1]]);
    }
}
