//! Tells a slow command from a dead leader.
//!
//! A batch fails `request_timeout` after the last sign of progress. The gateway names its slow batches to their leader ([`AWAITED`]),
//! which names those that it works on ([`WORKING`]). Each side gives a batch up when the other falls silent.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_rpc::NodeId;
use dstore_storage::RangeId;
#[cfg(doc)]
use dstore_wire::messages::WORKING;
use dstore_wire::messages::{AWAITED, Awaited};
use dstore_wire::{Now, SessionId, planted};
use prost::Message as _;

use super::state::{DEADLINE_INTERVAL, Gateway};
use crate::at::At;
use crate::output::Output;
use crate::session::{Place, Session};

/// The leader is asked about a batch after this long without a sign of progress, or after a quarter of a shorter timeout.
const ASK_INTERVAL: Duration = Duration::from_millis(250);

impl Gateway {
    /// Asks about slow batches, and answers the clients whose batch has timed out.
    pub(super) fn check_deadlines(&mut self, at: At<'_>) {
        self.next_expiry = at.now.mono + DEADLINE_INTERVAL;
        for ((leader, range), mut connections) in self.slow_batches(at.now) {
            connections.sort_unstable();
            let awaited = Awaited { range: range.0, incarnation: self.identity.incarnation.0, connections };
            if leader == self.identity.node.0 {
                self.handle_working(at.now, &at.node.working_on(at.now, &awaited));
            } else {
                let body = awaited.encode_to_vec().into();
                self.outputs.push_back(Output::Send { to: NodeId(leader), method: AWAITED.number, body });
            }
        }
        let is_late = |session: &&Session| {
            session.outstanding.as_ref().is_some_and(|outstanding| outstanding.deadline <= at.now.mono)
        };
        let late: Vec<SessionId> = self.sessions.iter().filter(is_late).map(|session| session.id).collect();
        late.into_iter().for_each(|id| self.time_out(at, id));
    }

    /// The connections to ask about now, by leader and range.
    fn slow_batches(&mut self, now: Now) -> BTreeMap<(u64, RangeId), Vec<u64>> {
        let timeout = self.limits.request_timeout;
        let interval = ASK_INTERVAL.min(timeout / 4);
        let mut slow: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for session in self.sessions.iter_mut() {
            let Some(outstanding) = &mut session.outstanding else { continue };
            let is_slow = outstanding.deadline.since(now.mono) + interval <= timeout;
            let leader = match outstanding.place {
                Place::Here if is_slow => self.identity.node.0,
                Place::Sent { leader, .. } if is_slow => leader,
                Place::Kept(answer) => answer.node,
                Place::Here | Place::Sent { .. } | Place::Held => continue,
            };
            if now.mono.since(outstanding.asked_at) >= interval {
                outstanding.asked_at = now.mono;
                slow.entry((leader, outstanding.range)).or_default().push(session.id.client());
            }
        }
        slow
    }

    /// A leader works on the batches of these connections: their timeouts begin again.
    pub fn handle_working(&mut self, now: Now, working: &Awaited) {
        if working.incarnation != self.identity.incarnation.0 {
            return;
        }
        let is_meant = |session: &&mut Session| working.connections.binary_search(&session.id.client()).is_ok();
        for outstanding in self.sessions.iter_mut().filter(is_meant).filter_map(|session| session.outstanding.as_mut())
        {
            mark!(BatchProlonged);
            outstanding.deadline = outstanding.deadline.max(now.mono + self.limits.request_timeout);
        }
    }

    fn time_out(&mut self, at: At<'_>, id: SessionId) {
        let Some(outstanding) = self.sessions.get(id).and_then(|session| session.outstanding.as_ref()) else { return };
        let timeout_ms = self.limits.request_timeout.as_millis();
        let under_way = outstanding.place != Place::Held && outstanding.batch.writes();
        if (under_way || outstanding.maybe_executed) && !planted!(self, CallUncertainNotExecuted) {
            mark!(BatchToldUncertain);
            let text = format!(
                "UNCERTAIN whether the command was executed is unknown: no answer within {timeout_ms} ms; the \
                 connection closes"
            );
            self.give_up(at, id, &text, true);
        } else {
            mark!(BatchToldNotExecuted);
            let text = format!("NOQUORUM not executed: no quorum of nodes answered within {timeout_ms} ms");
            self.give_up(at, id, &text, false);
        }
    }
}
