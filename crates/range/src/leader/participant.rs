//! [`Participant`]: the parts of transactions that a leader has logged, those that it will never log, and the answers that wait for a commit.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dstore_raft::{NodeId, Time};
use dstore_storage::Engine;
use dstore_storage::layout::Stamp;
use dstore_transaction::messages::batch::Guest;
use dstore_transaction::messages::{Answer, Id, InDoubt, Record};
use dstore_transaction::{LockOwner, LockTable, Locks, Overdue, PreparedPart};
use dstore_wire::{Origin, planted};

use crate::error::NodeError;
use crate::eval::ownership::stored_transactions;
use crate::output::Output;
use crate::replica::Replica;
use crate::replica::commits::Uncommitted;
use crate::scheduler::Scheduler;

/// More coordinators than a term sees: a peer that names more is faulty.
const FENCES_MAX: usize = 100_000;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Participant {
    /// The range's records in log order, each with the time at which it is overdue.
    records: BTreeMap<Id, (Record, Time)>,
    /// The prepared ones that have guests.
    hosting: Vec<Id>,
    /// The guests of aborted parts, until the entry with this stamp is applied. A deposed leader may abort what its successor has committed.
    aborting: VecDeque<(Stamp, Guest)>,
    /// The stamp of the last Finish that has woken blocked clients. Nobody may see its changes without what those have taken.
    woke_at: Stamp,
    /// The highest id of each node that was voted on in this term. No Prepare up to it is accepted any more. A Prepare is valid in one term
    /// only, so a No is final without being logged.
    fences: BTreeMap<NodeId, Id>,
    /// Each is sent when the entry with its stamp is applied.
    answers: VecDeque<(Stamp, NodeId, Box<Answer>)>,
    /// The same for the answers to Finish and Forget, if no client waits for them.
    receipts: VecDeque<(Stamp, NodeId, Box<Answer>)>,
}

impl Participant {
    /// Takes over the records of earlier terms, and rebuilds their locks.
    pub(super) fn inherit(
        &mut self,
        now: Time,
        locks: &mut LockTable,
        replica: &Replica<impl Engine>,
    ) -> Result<(), NodeError> {
        for (id, record) in stored_transactions(replica.id(), replica.state().engine())? {
            if !record.is_committed && !planted!(replica, ForgetPrepared) {
                mark!(PreparedInherited);
                locks.lock(LockOwner::Prepared(id), Locks::of(&record.part));
            }
            self.insert(now, id, record);
        }
        Ok(())
    }

    /// Takes over the votes of this term, when the leader starts anew within it.
    pub(super) fn keep_fences(&mut self, before: Participant) {
        self.fences = before.fences;
    }

    /// Whether the range has no record of any transaction.
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(super) fn has(&self, id: Id) -> bool {
        self.records.contains_key(&id)
    }

    pub(super) fn get(&self, id: Id) -> Option<&Record> {
        self.records.get(&id).map(|(record, _)| record)
    }

    pub(super) fn insert(&mut self, now: Time, id: Id, record: Record) {
        let overdue_at = now + Duration::from_millis(record.part.timeout_ms);
        self.put(id, record, overdue_at);
    }

    fn put(&mut self, id: Id, record: Record, overdue_at: Time) {
        self.hosting.extend((!record.part.guests.is_empty()).then_some(id));
        self.records.insert(id, (record, overdue_at));
    }

    /// Whether a prepared part has a request of this connection, with the item of this number or a later one.
    #[inline]
    pub(super) fn has_guest(&self, origin: Origin, number: u64) -> bool {
        let prepared = self.hosting.iter().flat_map(|id| &self.records[id].0.part.guests);
        let mut guests = prepared.chain(self.aborting.iter().map(|(_, guest)| guest));
        guests.any(|guest| guest.origin == origin && number < guest.end)
    }

    /// A connection is closed, so the Finish of its prepared request need not store a record that nobody would delete.
    pub(super) fn forget_guest(&mut self, origin: Origin) {
        for id in &self.hosting {
            let guests = self.records.get_mut(id).into_iter().flat_map(|(record, _)| &mut record.part.guests);
            guests.filter(|guest| guest.origin == origin).for_each(|guest| guest.record = None);
        }
    }

    /// The entry with this stamp aborts a part with these guests.
    pub(super) fn note_aborted(&mut self, stamp: Stamp, guests: Vec<Guest>) {
        self.aborting.extend(guests.into_iter().map(|guest| (stamp, guest)));
    }

    /// Whether readers may take a transaction for committed that the applied state shows as prepared. An abort counts only when it is applied.
    pub(super) fn is_committed(&self, id: Id, applied: Stamp) -> bool {
        self.woke_at <= applied && self.records.get(&id).is_some_and(|(record, _)| record.is_committed)
    }

    pub(super) fn note_woken(&mut self, stamp: Stamp) {
        self.woke_at = stamp;
    }

    /// Whether a Finish behind this stamp has woken blocked clients.
    pub(super) fn has_woken_behind(&self, stamp: Stamp) -> bool {
        self.woke_at > stamp
    }

    /// Puts a record back that could not be finished. It is in doubt.
    pub(super) fn put_back(&mut self, now: Time, id: Id, record: Record) {
        self.put(id, record, now);
    }

    /// Removes a record if it is in this state.
    pub(super) fn take(&mut self, id: Id, is_committed: bool) -> Option<Record> {
        self.records.get(&id).filter(|(record, _)| record.is_committed == is_committed)?;
        self.hosting.retain(|hosting| *hosting != id);
        self.records.remove(&id).map(|(record, _)| record)
    }

    pub(super) fn prepared(&self) -> impl Iterator<Item = PreparedPart<'_>> {
        let prepared = self.records.iter().filter(|(_, (record, _))| !record.is_committed);
        prepared.map(|(id, (record, overdue_at))| PreparedPart { id: *id, part: &record.part, overdue_at: *overdue_at })
    }

    pub(super) fn is_ahead_of_fence(&self, id: Id) -> bool {
        self.fences.get(&id.node).map_or(self.fences.len() < FENCES_MAX, |fence| *fence < id)
    }

    /// Records a vote. True if it is the first on this id or a later one.
    pub(super) fn raise_fence(&mut self, id: Id) -> bool {
        let is_first = self.is_ahead_of_fence(id);
        if is_first {
            self.fences.insert(id.node, id);
        }
        is_first
    }

    /// Asks the node to recover the transactions that are overdue. Returns those that are only prepared.
    pub(super) fn report_overdue(&self, now: Time, scheduler: &mut Scheduler) -> Vec<Id> {
        let mut in_doubt = Vec::new();
        for (&id, (Record { part, is_committed, .. }, _)) in self.records.iter().filter(|(_, (_, at))| *at <= now) {
            in_doubt.extend((!is_committed).then_some(id));
            let (parties, is_revocable) = (part.parties.clone(), part.is_revocable);
            scheduler.push(Output::Overdue(Overdue { id, parties, is_committed: *is_committed, is_revocable }));
        }
        in_doubt
    }

    /// An overdue transaction that these locks would wait for.
    pub(super) fn in_doubt(&self, wanted: &Locks, locks: &LockTable) -> Option<InDoubt> {
        let id = locks.in_doubt_before(wanted)?;
        Some(InDoubt { id, parties: self.records.get(&id)?.0.part.parties.clone() })
    }

    /// Holds an answer back until the entry with this stamp is applied.
    pub(super) fn answer_at(&mut self, stamp: Stamp, to: NodeId, answer: Box<Answer>, is_awaited: bool) {
        if is_awaited { &mut self.answers } else { &mut self.receipts }.push_back((stamp, to, answer));
    }

    /// Adds the answers that clients wait for to the writers. The log ends at `sealed`. True if the open entry has a Finish or a Forget.
    pub(super) fn count(&self, sealed: Stamp, load: &mut Uncommitted) -> bool {
        let sealed_answers = self.answers.partition_point(|(stamp, ..)| *stamp <= sealed);
        load.sealed_writers += sealed_answers;
        load.open_writers += self.answers.len() - sealed_answers;
        self.receipts.back().is_some_and(|(stamp, ..)| *stamp > sealed)
    }

    /// Sends the answers whose entries are applied.
    #[inline]
    pub(super) fn release(&mut self, applied: Stamp, scheduler: &mut Scheduler) {
        while self.aborting.pop_front_if(|(stamp, _)| *stamp <= applied).is_some() {}
        for answers in [&mut self.answers, &mut self.receipts] {
            while let Some((_, to, answer)) = answers.pop_front_if(|(stamp, ..)| *stamp <= applied) {
                scheduler.push(Output::Answer(to, answer));
            }
        }
    }
}
