//! The simple reads that an I/O thread holds until a round of heartbeats has confirmed this node as the leader of their range.
//!
//! Invariant: a read is released only by a round that the thread has asked for after the read had arrived. The thread numbers its turns,
//! and asks at the end of each for the ranges of that turn's reads.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use dstore_storage::RangeId;

use super::messages::Key;

pub(super) struct HeldRead {
    pub(super) args: Vec<Bytes>,
    /// The length of the request as it was sent.
    pub(super) bytes: u64,
    pub(super) range: RangeId,
    /// The turn in which it arrived.
    turn: u64,
}

impl HeldRead {
    /// About its bytes in memory.
    fn weight(&self) -> u64 {
        self.bytes + (size_of::<HeldRead>() + size_of_val(&self.args[..])) as u64
    }
}

/// The held reads of one client, in order of arrival. They are its latest requests, and all earlier ones are answered.
#[derive(Default)]
pub(super) struct HeldReads {
    queue: VecDeque<HeldRead>,
    weight: u64,
}

impl HeldReads {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn weight(&self) -> u64 {
        self.weight
    }

    pub(super) fn has_range(&self, range: RangeId) -> bool {
        self.queue.iter().any(|read| read.range == range)
    }

    pub(super) fn has_arrived_before(&self, turn: u64) -> bool {
        self.queue.front().is_some_and(|read| read.turn < turn)
    }

    /// Takes the oldest read, if a round has released it.
    pub(super) fn pop_confirmed(&mut self, rounds: &Rounds) -> Option<HeldRead> {
        let is_confirmed = |read: &mut HeldRead| rounds.confirmed.get(&read.range).is_some_and(|at| read.turn <= *at);
        self.queue.pop_front_if(is_confirmed).inspect(|read| self.weight -= read.weight())
    }

    pub(super) fn take_all(&mut self) -> VecDeque<HeldRead> {
        std::mem::take(self).queue
    }
}

/// The rounds that one thread waits for.
#[derive(Default)]
pub(super) struct Rounds {
    /// The number of the present turn. Only turns in which reads were held are counted.
    turn: u64,
    /// The ranges of the reads that were held in this turn.
    wanted: BTreeSet<RangeId>,
    /// For each range, the last turn whose reads are confirmed.
    confirmed: BTreeMap<RangeId, u64>,
    /// The clients that may have held reads. A key may be gone, used again, or listed twice.
    clients: Vec<Key>,
}

impl Rounds {
    pub(super) fn turn(&self) -> u64 {
        self.turn
    }

    pub(super) fn has_clients(&self) -> bool {
        !self.clients.is_empty()
    }

    /// Adds a read of `bytes` bytes to `held`, the reads of the client `key`.
    pub(super) fn hold(&mut self, (key, held): (Key, &mut HeldReads), range: RangeId, args: Vec<Bytes>, bytes: u64) {
        if held.is_empty() {
            self.clients.push(key);
        }
        self.wanted.insert(range);
        let read = HeldRead { args, bytes, range, turn: self.turn };
        held.weight += read.weight();
        held.queue.push_back(read);
    }

    /// Ends the turn. Returns its number and the ranges to confirm, if reads were held in it.
    pub(super) fn end_turn(&mut self) -> Option<(u64, BTreeSet<RangeId>)> {
        if self.wanted.is_empty() {
            return None;
        }
        self.turn += 1;
        Some((self.turn - 1, std::mem::take(&mut self.wanted)))
    }

    /// Releases the reads of a range up to those of `turn`.
    pub(super) fn confirm(&mut self, range: RangeId, turn: u64) {
        self.confirmed.insert(range, turn);
    }

    /// The clients that may have held reads. The caller passes those that still have some to [`Rounds::put_back`].
    pub(super) fn take_clients(&mut self) -> Vec<Key> {
        self.clients.sort_unstable();
        self.clients.dedup();
        std::mem::take(&mut self.clients)
    }

    pub(super) fn put_back(&mut self, clients: Vec<Key>) {
        if clients.is_empty() {
            self.confirmed.clear();
        }
        self.clients = clients;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn released(held: &mut HeldReads, rounds: &Rounds) -> Vec<u64> {
        std::iter::from_fn(|| held.pop_confirmed(rounds)).map(|read| read.bytes).collect()
    }

    #[test]
    fn a_round_releases_only_earlier_reads_of_its_range_and_keeps_their_order() {
        let (mut rounds, mut held) = (Rounds::default(), HeldReads::default());
        let (left, right) = (RangeId(1), RangeId(3));
        rounds.hold((0, &mut held), left, Vec::new(), 1);
        rounds.hold((0, &mut held), right, Vec::new(), 2);
        rounds.hold((0, &mut held), left, Vec::new(), 3);
        assert_eq!(rounds.end_turn(), Some((0, [left, right].into())));
        assert_eq!(rounds.end_turn(), None);
        rounds.hold((0, &mut held), left, Vec::new(), 4);
        assert!(released(&mut held, &rounds).is_empty());
        rounds.confirm(left, 0);
        assert_eq!(released(&mut held, &rounds), [1]);
        rounds.confirm(right, 0);
        assert_eq!(released(&mut held, &rounds), [2, 3]);
        assert_eq!(rounds.end_turn(), Some((1, [left].into())));
        rounds.confirm(left, 1);
        assert_eq!((released(&mut held, &rounds), held.weight()), (vec![4], 0));
    }
}
