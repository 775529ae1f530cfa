//! [`Holds`]: locks in a leader's memory, which let a transaction or a long write succeed after a conflict.
//!
//! A hold may end at any time: validation does not rely on it unless it still exists. Coordinators wait for holds in the order of
//! the ranges, and each range grants them in the order of arrival. So nobody starves. A coordinator that has asked ahead gives its later holds
//! back while it is queued, so no circle of waits lasts.
//!
//! A hold that waits behind long work is *parked*: it keeps its place, but others may pass it until that work ends.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dstore_raft::Time;
use dstore_storage::layout::Stamp;
use dstore_transaction::messages::{Id, Subject};
use dstore_transaction::{LockBag, Locks};

use super::locks::{Holder, LockOwner, LockTable};
use crate::job::Token;

/// More holds and waits than the clients of a cluster can ask for. Further ones are refused.
const HOLDS_MAX: usize = 1 << 20;

/// A hold is parked at most so often. Otherwise long transactions that overlap would starve it.
const PARKINGS_MAX: u32 = 4;

/// How far a hold is.
#[derive(Debug, Default)]
pub(super) enum HoldState {
    /// It is about to be queued or granted.
    #[default]
    New,
    /// It waits for these locks.
    Queued(Locks),
    /// It waits for data, as the blocked client with this token.
    Blocked(Token),
    /// It has its locks. Its keys have not changed behind this stamp.
    Granted(Stamp),
    /// It keeps a woken client's turn: see [`LockOwner::Turn`].
    Turn,
}

#[derive(Debug, Default)]
struct Hold {
    /// Unused for a long write, which gets no answers.
    subject: Subject,
    state: HoldState,
    renewed_at: Time,
    /// Whether it was renewed after its grant.
    is_lasting: bool,
    /// The portions that were staged under it.
    portions: u64,
    is_for_batch: bool,
    /// Its draft waits for the entries up to this stamp.
    needs: Stamp,
    /// The long work that it is parked behind.
    parked_behind: Option<LockOwner>,
    parkings: u32,
}

/// The holds of one leader.
#[derive(Debug, Default)]
pub(super) struct Holds {
    all: BTreeMap<Holder, Hold>,
    /// The queued holds in the order of arrival, and the locks of those that are not parked.
    queue: VecDeque<Holder>,
    queued: LockBag,
}

impl Holds {
    /// Whether a hold with this id can be added.
    pub(super) fn accepts(&self, id: Id) -> bool {
        self.all.len() < HOLDS_MAX && !self.all.contains_key(&id.into())
    }

    /// Adds the hold of a transaction. The caller then [sets](Holds::set) its state.
    pub(super) fn begin(&mut self, now: Time, subject: Subject, is_for_batch: bool) {
        let hold = Hold { subject, renewed_at: now, is_for_batch, ..Hold::default() };
        self.all.insert(subject.id.into(), hold);
    }

    /// Changes the state of a hold that is not queued, or adds the hold of a long write.
    pub(super) fn set(&mut self, holder: Holder, state: HoldState) {
        if let HoldState::Queued(locks) = &state {
            mark!(HoldQueued);
            self.queued.add(locks);
            self.queue.push_back(holder);
        }
        self.all.entry(holder).or_default().state = state;
    }

    /// The subject of the answers about a transaction's hold, which must exist.
    pub(super) fn subject(&self, id: Id) -> Subject {
        self.all[&id.into()].subject
    }

    /// Whether a hold is for a batch.
    pub(super) fn is_for_batch(&self, id: Id) -> bool {
        self.all.get(&id.into()).is_some_and(|hold| hold.is_for_batch)
    }

    /// The draft of a granted hold needs the entries up to this stamp.
    pub(super) fn set_needs(&mut self, id: Id, stamp: Stamp) {
        self.all.entry(id.into()).and_modify(|hold| hold.needs = stamp);
    }

    /// Whether a transaction may wait for an entry behind this stamp.
    pub(super) fn need_more_than(&self, stamp: Stamp) -> bool {
        self.all.values().any(|hold| match hold.state {
            HoldState::New | HoldState::Blocked(_) => false,
            HoldState::Granted(_) => hold.needs > stamp,
            HoldState::Queued(_) | HoldState::Turn => true,
        })
    }

    /// The state of a hold.
    pub(super) fn get(&self, holder: Holder) -> Option<&HoldState> {
        self.all.get(&holder).map(|hold| &hold.state)
    }

    /// Its coordinator still needs a hold.
    pub(super) fn renew(&mut self, now: Time, id: Id) {
        self.all
            .entry(id.into())
            .and_modify(|hold| (hold.renewed_at, hold.is_lasting) = (now, matches!(hold.state, HoldState::Granted(_))));
    }

    /// Whether a draft that takes long has a hold.
    pub(super) fn has_lasting(&self) -> bool {
        self.all.values().any(|hold| hold.is_lasting)
    }

    /// The number of portions that were staged under a hold; 0 once it has ended.
    pub(super) fn portions(&self, id: Id) -> u64 {
        self.all.get(&id.into()).map_or(0, |hold| hold.portions)
    }

    /// Counts one more, and renews the hold.
    pub(super) fn count_portion(&mut self, now: Time, id: Id) {
        self.all.entry(id.into()).and_modify(|hold| (hold.portions, hold.renewed_at) = (hold.portions + 1, now));
    }

    /// Whether these locks would pass a hold that waits for them.
    pub(super) fn are_awaited(&self, locks: &Locks) -> bool {
        self.queued.conflicts_with(locks)
    }

    /// Whether one key of these locks is the reason.
    pub(super) fn await_key(&self, data_key: &[u8], locks: &Locks) -> bool {
        self.queued.forbids(data_key, locks)
    }

    /// The long write or long transaction that these locks would wait for.
    pub(super) fn long_owner(&self, locks: &Locks, table: &LockTable) -> Option<LockOwner> {
        let is_long = |owner: &LockOwner| match owner {
            LockOwner::Hold(Holder::LongWrite(_)) => true,
            LockOwner::Hold(id) => self.all.get(id).is_some_and(|hold| hold.is_lasting && !hold.is_for_batch),
            LockOwner::Prepared(_) | LockOwner::Turn(_) => false,
        };
        table.owners().find(|(owner, held)| is_long(owner) && held.conflict_with(locks)).map(|(owner, _)| *owner)
    }

    /// Parks a queued hold, if it waits for long work.
    pub(super) fn maybe_park(&mut self, id: Id, table: &mut LockTable) {
        if let Some(Hold { state: HoldState::Queued(locks), parked_behind: None, parkings: ..PARKINGS_MAX, .. }) =
            self.all.get(&id.into())
            && let owner @ Some(_) = self.long_owner(locks, table)
        {
            self.queued.remove(locks);
            self.all
                .entry(id.into())
                .and_modify(|hold| (hold.parked_behind, hold.parkings) = (owner, hold.parkings + 1));
            table.wake();
        }
    }

    /// Nobody may pass the holds any more whose long work has ended.
    fn unpark(&mut self, table: &LockTable) {
        for id in &self.queue {
            if let Some(Hold { state: HoldState::Queued(locks), parked_behind, .. }) = self.all.get_mut(id)
                && parked_behind.take_if(|owner| table.of(*owner).is_none()).is_some()
            {
                self.queued.add(locks);
            }
        }
    }

    /// Ends a hold and releases its locks.
    pub(super) fn end(&mut self, id: Holder, table: &mut LockTable) -> Option<HoldState> {
        let Hold { state, parked_behind, is_lasting, .. } = self.all.remove(&id)?;
        table.release(if matches!(state, HoldState::Turn) { LockOwner::Turn(id) } else { LockOwner::Hold(id) });
        if let HoldState::Queued(locks) = &state {
            if parked_behind.is_none() {
                self.queued.remove(locks);
            }
            self.queue.retain(|queued| *queued != id);
            table.wake();
        } else if is_lasting {
            self.unpark(table);
        }
        Some(state)
    }

    /// Takes the holds out of the queue whose turn it is. The caller grants them all.
    pub(super) fn dequeue(&mut self, table: &LockTable) -> Vec<(Holder, Locks)> {
        self.unpark(table);
        let (mut ahead, mut ready) = (LockBag::default(), Vec::new());
        self.queue.retain(|id| {
            let Hold { state: HoldState::Queued(locks), parked_behind: None, .. } = &self.all[id] else {
                return true;
            };
            let waits = ahead.conflicts_with(locks) || table.conflicts_with(locks);
            ahead.add(locks);
            if !waits {
                self.queued.remove(locks);
                ready.push((*id, locks.clone()));
            }
            waits
        });
        ready
    }

    /// The holds of transactions that were not renewed for so long.
    pub(super) fn expired(&self, now: Time, timeout: Duration) -> Vec<Id> {
        let silent = self.all.iter().filter(|(_, hold)| now.since(hold.renewed_at) > timeout);
        let expired: Vec<Id> = silent
            .filter_map(|(holder, _)| if let Holder::Transaction(id) = holder { Some(*id) } else { None })
            .collect();
        if !expired.is_empty() {
            mark!(HoldExpired);
        }
        expired
    }
}
