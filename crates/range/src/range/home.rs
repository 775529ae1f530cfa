//! What the batches of this node's coordinator need of a range besides its data.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_storage::Engine;
use dstore_transaction::messages::{Id, Subject};
use dstore_transaction::{Coordinator, Member, Waiter, Waiters};
use dstore_wire::{Command, Hint, Now, Refused};

use super::{Range, serving};
use crate::error::NodeError;
use crate::eval::decided::Decided;
use crate::leader::Leader;
use crate::leader::guests::destination;
use crate::scheduler::Task;

impl<E: Engine> Range<E> {
    /// The prepared parts whose outcome is known: to the leader, if that is here, or as `known` tells.
    pub(crate) fn decided(&self, known: impl Fn(Id) -> Option<bool>) -> Decided {
        let outcome = |id| known(id).or_else(|| self.leader.as_ref()?.outcome(id, &self.replica));
        self.replica.state().ownership().map(|ownership| Decided::of(ownership, outcome)).unwrap_or_default()
    }

    /// The clients that are blocked on the keys of a batch at this home, by data key. For a key of another range, these are the home's own guests.
    pub(crate) fn waiters(&self, members: &[Member], coordinator: &Coordinator) -> BTreeMap<Bytes, Waiters> {
        let (mut all, home, me) = (BTreeMap::new(), self.id(), self.replica.raft().id().0);
        let has_any = |leader: &&Leader| leader.has_blocked_clients() || coordinator.has_blocked_guests(home);
        let leader = self.serving_leader().filter(|_| self.executor.has_homes()).filter(has_any);
        let Some((leader, ownership)) = leader.zip(self.replica.state().ownership()) else { return all };
        let guest = |subject: Subject| coordinator.waiter(home, subject.connection).filter(|_| subject.id.node == me);
        let writing = members.iter().flat_map(|member| member.request.batch.commands()).filter(|it| it.spec.writes());
        let mut keys = Vec::from_iter(writing.flat_map(Command::data_keys));
        while let Some(key) = keys.pop() {
            if all.contains_key(&key[..]) {
                continue;
            }
            let waiters = match ownership.has(&key) {
                true => leader.waiters(&key, guest, &self.scheduler),
                false => coordinator.waiters(home, &key),
            };
            keys.extend(waiters.iter().flat_map(|it| &it.first).filter_map(|it| destination(&it.member.request.batch)));
            all.extend(waiters.map(|waiters| (Bytes::copy_from_slice(&key), waiters)));
        }
        all
    }

    /// Keeps the ticket of a guest that waits for data. False if it has ended.
    pub fn renew_ticket(&mut self, now: Now, guest: &Member) -> bool {
        self.leader.as_mut().is_some_and(|leader| leader.renew_ticket(now.mono, guest))
    }

    /// Hands the blocked clients that a draft has served to the coordinator. Does nothing and returns false unless all of them still wait.
    pub fn hand_over_woken(&mut self, now: Now, woken: &[Waiter]) -> bool {
        serving(&mut self.leader, &self.replica).is_some_and(|it| it.hand_over_woken(now, woken, &mut self.scheduler))
    }

    /// Takes such a client back, because its batch has failed.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn take_back(&mut self, now: Now, woken: Member) -> Result<(), NodeError> {
        if self.leader.as_mut().is_some_and(|leader| leader.takes_back(&woken)) {
            return self.handle_request(now, woken.request);
        }
        let hint = Hint { has_waited: true, ..Hint::default() };
        self.scheduler.refuse_with(Task::new(woken.request), Refused::NotLeader, hint);
        Ok(())
    }
}
