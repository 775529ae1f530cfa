//! What the batches of this node's coordinator need of a range besides its data.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_storage::Engine;
use dstore_transaction::Member;
use dstore_transaction::messages::Id;
use dstore_wire::{Now, Refused};

use super::{Range, serving};
use crate::error::NodeError;
use crate::eval::decided::Decided;
use crate::leader::guests::Waiters;
use crate::scheduler::Task;

impl<E: Engine> Range<E> {
    /// The prepared parts whose outcome is known: to the leader, if that is here, or as `known` tells.
    pub(crate) fn decided(&self, known: impl Fn(Id) -> Option<bool>) -> Decided {
        let outcome = |id| known(id).or_else(|| self.leader.as_ref()?.outcome(id, &self.replica));
        self.replica.state().ownership().map(|ownership| Decided::of(ownership, outcome)).unwrap_or_default()
    }

    /// The clients that are blocked on the keys of these members, by data key.
    pub(crate) fn waiters(&self, members: &[Member]) -> BTreeMap<Bytes, Waiters> {
        let mut all = BTreeMap::new();
        let Some(leader) = self.serving_leader().filter(|it| it.has_blocked_clients() && self.executor.has_homes()) else {
            return all;
        };
        for key in members.iter().flat_map(|member| member.request.batch.data_keys()) {
            if !all.contains_key(&key[..])
                && let Some(waiters) = leader.waiters(&key, &self.scheduler)
            {
                all.insert(Bytes::copy_from_slice(&key), waiters);
            }
        }
        all
    }

    /// Hands the blocked clients that a draft has served to the coordinator. Does nothing and returns false unless all of them still wait.
    pub fn hand_over_woken(&mut self, now: Now, woken: &[Member]) -> bool {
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
        self.scheduler.refuse(Task::new(woken.request), Refused::NotLeader);
        Ok(())
    }
}
