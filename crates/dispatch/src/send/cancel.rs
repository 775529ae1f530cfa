//! Ends a session's commands early, because its client has left or CLIENT UNBLOCK has named it.

use dstore_raft::NodeId;
use dstore_wire::messages::{UNBLOCK, Unblock};
use dstore_wire::{SessionId, SessionLane};

use super::output::Outputs;
use super::queue::{Queue, SubBatch, SubBatchLocation};
use super::{ClientNotice, Sender, Target};
use crate::cache::RangeCache;

impl Sender {
    /// Cancels a client's commands in flight if they are at a range or the transaction coordinator on this node.
    pub(super) fn cancel_local_sub_batch(&mut self, id: SessionLane, sub_batch: &SubBatch) {
        if sub_batch.place == SubBatchLocation::Here {
            self.out.notify(sub_batch.target, ClientNotice::Leave(self.origin(id)));
        }
    }

    /// Drops all unanswered commands of a session. Commands that are already in flight may still take effect.
    pub fn cancel_session_work(&mut self, session: SessionId) {
        for id in self.queues.end_parallel_run(session).into_iter().chain([session.first_lane()]) {
            let Some(sub_batch) = self.update_queue(id, Queue::clear) else { continue };
            self.cancel_local_sub_batch(id, &sub_batch);
            if sub_batch.batch.items_before_waiting().len() < sub_batch.batch.items.len() {
                // Notify the remote leader immediately, before it pops an element for the cancelled command.
                self.closed.is_urgent = true;
                if self.queues.get_mut(id).is_some_and(|queue| std::mem::take(&mut queue.has_remote_state)) {
                    self.closed.new.push(id.id());
                }
            }
        }
    }

    /// Drops a closed session, and schedules a notice that lets the leaders delete their state for it.
    pub fn remove_session(&mut self, id: SessionId) {
        self.cancel_session_work(id);
        self.closed.new.extend(self.queues.remove(id));
    }

    /// Reports closed connections to the leaders immediately if one was in a blocking command, so that no leader pops data for a client
    /// that has left.
    #[inline]
    pub fn report_closed_blocked_clients(&mut self) {
        if self.closed.is_urgent {
            self.report_closed_connections();
        }
    }

    /// Asks the leader to end a session's blocking command; the client is answered then. False if the session has no such command.
    pub fn unblock(&mut self, id: SessionId, with_error: bool) -> bool {
        let Some(queue) = self.queues.own.get_mut(id) else { return false };
        let is_blocked = queue.unblock(with_error);
        if let Some(sub_batch) = queue.sub_batch() {
            send_unblock((self.node, id.first_lane()), sub_batch, &self.router.ranges, &mut self.out);
        }
        is_blocked
    }
}

/// Passes a pending CLIENT UNBLOCK to the leader or transaction coordinator at which the client's command is blocked.
pub(super) fn send_unblock(
    (node, id): (NodeId, SessionLane),
    sub_batch: &SubBatch,
    ranges: &RangeCache,
    out: &mut Outputs,
) {
    let Some(with_error) = sub_batch.unblocked else { return };
    match sub_batch.target {
        Target::Range(range) if ranges.leader(range) != Some(node) => {
            let Some(leader) = ranges.leader(range) else { return };
            out.send(leader, UNBLOCK.number, &Unblock { range: range.0, connection: id.id().encode(), with_error });
        }
        here => out.notify(here, ClientNotice::Unblock { lane: id.id(), with_error }),
    }
}
