//! [`RunningBatches`]: the batches of a queue that are in flight, and which of its waiting requests may begin beside them.
//!
//! A batch takes a round trip for its reservations and a commit for its parts. Requests on other keys need not wait for that. But a small
//! batch costs almost as many messages and log entries as a large one, so a further batch waits until it has enough requests.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use dstore_transaction::messages::TransactionName;

use super::clients::BatchMember;

/// The most batches of one queue that are in flight at once.
const OVERLAPPING_BATCHES_MAX: usize = 4;

#[derive(Debug)]
struct RunningBatch {
    name: TransactionName,
    member_count: usize,
    /// The sorted hashes of the keys that its members declare.
    key_hashes: Vec<u64>,
}

/// The batches of one queue that are in flight.
#[derive(Debug, Default)]
pub(super) struct RunningBatches {
    all: Vec<RunningBatch>,
    /// Whether no further batch begins until one has ended: a batch is exclusive, too many run, or most requests need their keys.
    is_closed: bool,
}

impl RunningBatches {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Adds a batch that no other may overlap.
    pub(super) fn add_exclusive(&mut self, name: TransactionName) {
        self.all.push(RunningBatch { name, member_count: 0, key_hashes: Vec::new() });
        self.is_closed = true;
    }

    /// Adds a batch that batches on other keys may overlap.
    pub(super) fn add(&mut self, name: TransactionName, members: &[BatchMember]) {
        let mut key_hashes = Vec::from_iter(members.iter().flat_map(key_hashes));
        key_hashes.sort_unstable();
        self.all.push(RunningBatch { name, member_count: members.len(), key_hashes });
        self.is_closed = self.all.len() >= OVERLAPPING_BATCHES_MAX;
    }

    pub(super) fn remove(&mut self, name: TransactionName) {
        if self.all.extract_if(.., |batch| batch.name == name).count() > 0 {
            self.is_closed = false;
        }
    }

    /// Moves the requests that may begin now to the front of `waiting`, and returns their number, up to `members_max`.
    ///
    /// A request may begin if it shares no key with a running batch, or with an earlier request that must wait. None begins
    /// until the waiting requests are as many as the running ones, or fill a batch.
    pub(super) fn admit(&mut self, waiting: &mut VecDeque<BatchMember>, members_max: usize) -> usize {
        let members_min = self.all.iter().map(|batch| batch.member_count).sum::<usize>().min(members_max);
        let candidates = waiting.len().min(members_max);
        if self.is_closed || candidates < members_min {
            return 0;
        } else if self.all.is_empty() {
            return candidates;
        }
        let (mut free, mut held_back, mut awaited) = (Vec::new(), Vec::new(), BTreeSet::new());
        for member in waiting.drain(..candidates) {
            if key_hashes(&member).any(|hash| self.has_key(hash) || awaited.contains(&hash)) {
                awaited.extend(key_hashes(&member));
                held_back.push(member);
            } else {
                free.push(member);
            }
        }
        // A few requests on the keys of running batches do not stop the others. Many do, or each arrival would search the queue again.
        self.is_closed = held_back.len() > free.len();
        let count = if self.is_closed { 0 } else { free.len() };
        free.into_iter().chain(held_back).rev().for_each(|member| waiting.push_front(member));
        count
    }

    fn has_key(&self, hash: u64) -> bool {
        self.all.iter().any(|batch| batch.key_hashes.binary_search(&hash).is_ok())
    }
}

fn key_hashes(member: &BatchMember) -> impl Iterator<Item = u64> {
    member.inner.request.batch.data_keys().map(|key| BuildHasherDefault::<DefaultHasher>::default().hash_one(&key[..]))
}
