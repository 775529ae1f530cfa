//! [`Closed`]: the closed connections that leaders may still have request records or blocked commands of.

use std::collections::BTreeMap;

use dstore_storage::RangeId;
use dstore_wire::messages::{FORGET, FORGET_MAX, Forget};

use super::Router;
use crate::output::{Notice, Outbox, Output};

/// So many are kept for ranges without a leader, in equal shares. The records of further ones stay until this node restarts.
const MISSED_MAX: usize = 1 << 20;

/// See the [module](self).
#[derive(Default)]
pub(super) struct Closed {
    pub(super) new: Vec<u64>,
    /// Whether one of the new ones was blocked: leaders must learn quickly that it takes no more data.
    pub(super) is_urgent: bool,
    /// Those that each range has missed while it had no leader.
    missed: BTreeMap<RangeId, Vec<u64>>,
}

impl Router {
    /// Tells the leaders which connections are closed. A range without a leader is told when it has one again.
    pub(crate) fn send_forgets(&mut self, out: &mut Outbox) {
        let Closed { mut new, mut missed, .. } = std::mem::take(&mut self.closed);
        let (epoch, incarnation, ranges) = (self.epoch, self.incarnation, self.map.ranges());
        // Any range may have inherited the records of one that is gone.
        new.extend(missed.extract_if(.., |range, _| !ranges.contains(range)).flat_map(|(_, closed)| closed));
        for &range in ranges {
            let mut missed = missed.remove(&range).unwrap_or_default();
            let Some((leader, term)) = self.map.route(range).leader else {
                missed.extend(new.iter().take((MISSED_MAX / ranges.len()).saturating_sub(missed.len())));
                self.closed.missed.insert(range, missed);
                continue;
            };
            for closed in missed.chunks(FORGET_MAX).chain(new.chunks(FORGET_MAX)) {
                let forget = Forget { range: range.0, term: term.0, epoch, incarnation, connections: closed.to_vec() };
                if leader == self.node {
                    out.push(Output::Notice(range, Notice::Forget(forget)));
                } else {
                    out.send(leader, FORGET.number, &forget);
                }
            }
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
        assert_eq!([MISSED_MAX / 2, 7].map(|count| close(&mut router, count)), [[MISSED_MAX / 2, 0], [7, 0]]);
        router.set_route(now, RangeId(3), led);
        assert_eq!([1, 1].map(|count| close(&mut router, count)), [[1, MISSED_MAX / 2 + 1], [1, 1]]);
    }
}
