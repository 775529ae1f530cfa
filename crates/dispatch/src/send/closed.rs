//! [`ClosedConnections`] tells the leaders which client connections have closed. The leaders then drop the deduplication records and
//! blocked commands of those connections.

use std::collections::BTreeMap;

use dstore_storage::RangeId;
use dstore_wire::LaneId;
use dstore_wire::messages::{FORGET, FORGET_MAX, Forget};

use super::{ClientNotice, Sender, Target};

/// The maximum number of closed connections that wait to be reported to ranges without a leader. Each range gets an equal share.
/// Connections beyond the limit are not reported, so their deduplication records stay until this node restarts.
const UNREPORTED_DISCONNECTS_MAX: usize = 1 << 20;

/// The closed connections that are still to be reported to leaders.
#[derive(Default)]
pub(super) struct ClosedConnections {
    pub(super) new: Vec<LaneId>,
    /// Whether a newly closed connection was waiting in a blocking command. If so, the leaders must be told quickly, so that they pop no
    /// data for that connection.
    pub(super) is_urgent: bool,
    /// The closed connections that could not be reported to each range while it had no leader.
    missed: BTreeMap<RangeId, Vec<LaneId>>,
}

impl Sender {
    /// Tells the leaders which connections are closed. A range without a leader is told when it has one again.
    pub fn report_closed_connections(&mut self) {
        let ClosedConnections { mut new, mut missed, .. } = std::mem::take(&mut self.closed);
        let (epoch, incarnation, ranges) = (self.epoch, self.incarnation.0, self.router.ranges.ids_in_key_order());
        // Any range may have inherited the deduplication records of a removed range, so tell all ranges.
        new.extend(missed.extract_if(.., |range, _| !ranges.contains(range)).flat_map(|(_, closed)| closed));
        for &range in ranges {
            let mut missed = missed.remove(&range).unwrap_or_default();
            let Some((leader, term)) = self.router.ranges.route(range).leader else {
                missed
                    .extend(new.iter().take((UNREPORTED_DISCONNECTS_MAX / ranges.len()).saturating_sub(missed.len())));
                self.closed.missed.insert(range, missed);
                continue;
            };
            for closed in missed.chunks(FORGET_MAX).chain(new.chunks(FORGET_MAX)) {
                let forget = Forget {
                    range: range.0,
                    term: term.0,
                    epoch,
                    incarnation,
                    connections: closed.iter().map(|lane| lane.encode()).collect(),
                };
                if leader == self.node {
                    self.out.notify(Target::Range(range), ClientNotice::Forget(forget));
                } else {
                    self.out.send(leader, FORGET.number, &forget);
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
    use crate::cache::Route;
    use crate::send::SenderOutput;

    #[test]
    fn a_range_without_a_leader_causes_no_repetition_and_a_bounded_backlog() {
        let (mut sender, now) = (crate::send::tests::sender(), Time::default());
        let led = Route { leader: Some((dstore_raft::NodeId(0), Term(1))), ..Route::default() };
        sender.ranges_mut().update_span(RangeId(3), (&"m".into(), &"".into()), 1);
        sender.set_route(now, RangeId(1), led);
        let close = |sender: &mut Sender, count: usize| {
            let mut told = [0, 0];
            sender.closed.new.extend((0..count as u64).map(LaneId::decode));
            sender.report_closed_connections();
            while let Some(SenderOutput::Notice(Target::Range(range), ClientNotice::Forget(forget))) =
                sender.poll_output()
            {
                told[usize::from(range == RangeId(3))] += forget.connections.len();
            }
            told
        };
        assert_eq!(
            [UNREPORTED_DISCONNECTS_MAX / 2, 7].map(|count| close(&mut sender, count)),
            [[UNREPORTED_DISCONNECTS_MAX / 2, 0], [7, 0]]
        );
        sender.set_route(now, RangeId(3), led);
        assert_eq!([1, 1].map(|count| close(&mut sender, count)), [[1, UNREPORTED_DISCONNECTS_MAX / 2 + 1], [1, 1]]);
    }
}
