//! [`Line`]: the requests that contend for the keys of one range. They run in batches, one behind the other, so they never conflict.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_transaction::Locks;
use dstore_transaction::messages::TransactionName;

use super::clients::Seat;
use super::holding::BatchHolds;
use super::outbox::Outbox;
use super::regulars::{CLIENTS_MAX, Regulars};

/// Names a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LineId {
    /// The line for the contended keys of a range.
    Home(RangeId),
    /// The line for this node's own writes while they meet many conflicts. Its batches reserve their keys in all ranges.
    Reserving,
}

impl LineId {
    pub(super) fn home(self) -> Option<RangeId> {
        if let LineId::Home(range) = self { Some(range) } else { None }
    }
}

/// A key of another range that has caused two conflicts within this time is held by all batches, for as long again.
const CONTENDED_FOR: Duration = Duration::from_secs(1);

/// Further keys are not remembered.
const CONTENDED_MAX: usize = 64;

/// After so many batches that needed no other range, plain writes stop joining. They are cheaper in their range.
const SINGLE_BATCHES_MAX: u32 = 4;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Line {
    pub(super) waiting: VecDeque<Seat>,
    /// The batch that the next one waits for.
    pub(super) running: Option<TransactionName>,
    /// Whether the last batch has met a conflict.
    pub(super) has_conflicted: bool,
    /// By how many members its batches are smaller than they could be. On a saturated node, a large batch is too slow and falls apart.
    pub(super) shrinkage: usize,
    /// The next batch holds these keys too.
    wanted: BTreeMap<RangeId, Locks>,
    /// The keys of recent conflicts, each with the time at which it is forgotten, and whether it had several.
    contended: BTreeMap<Bytes, (Time, bool)>,
    /// The ranges of the last batch.
    ranges: Vec<RangeId>,
    /// How many batches in a row had only one.
    single_batches: u32,
    regulars: Regulars,
}

impl Line {
    /// Whether it has nothing to do and nothing to remember.
    pub(super) fn is_unused(&mut self, now: Time) -> bool {
        self.contended.retain(|_, (until, _)| now < *until);
        self.waiting.is_empty() && self.running.is_none() && self.contended.is_empty()
    }

    /// The time until which all its requests wait for others to join them, if they do.
    pub(super) fn rests_until(&self, now: Time) -> Option<Time> {
        let first = self.waiting.front()?;
        let of_blocking = self.waiting.iter().all(|seat| now < seat.rests_until).then_some(first.rests_until);
        of_blocking.or_else(|| self.regulars.pause(now, writers(&self.waiting)))
    }

    /// The batch with this name begins.
    pub(super) fn begin(&mut self, now: Time, name: TransactionName, seats: &[Seat]) {
        self.running = Some(name);
        self.regulars.note_begun(now, writers(seats));
    }

    /// A batch has answered its members.
    pub(super) fn note_success(&mut self, now: Time) {
        self.has_conflicted = false;
        self.regulars.note_answered(now, writers(&self.waiting));
    }

    /// A draft had parts in these ranges.
    pub(super) fn note_ranges(&mut self, ranges: Vec<RangeId>) {
        self.single_batches = if ranges.len() == 1 { self.single_batches.saturating_add(1) } else { 0 };
        self.ranges = ranges;
    }

    /// A key has caused a conflict, so the next batch holds it. True if that has happened shortly before too.
    pub(super) fn note_conflict(&mut self, now: Time, data_key: &Bytes, outbox: &Outbox<'_>) -> bool {
        hold(&mut self.wanted, data_key, outbox);
        let is_repeated = self.contended.get(data_key).is_some_and(|(until, _)| now < *until);
        if is_repeated || self.contended.len() < CONTENDED_MAX {
            // A copy: the key may share its memory with a large message.
            self.contended.insert(Bytes::copy_from_slice(data_key), (now + CONTENDED_FOR, is_repeated));
        }
        is_repeated
    }

    /// A key can be held no more.
    pub(super) fn forget(&mut self, data_key: &Bytes) {
        self.contended.remove(data_key);
    }

    /// The next batch holds all of these keys.
    pub(super) fn want(&mut self, locks: &BTreeMap<RangeId, Locks>) {
        locks.iter().for_each(|(range, locks)| self.wanted.entry(*range).or_default().join(locks));
    }

    /// What a batch of these members needs before its draft. It holds their keys in the line's own range, which is mostly led here.
    /// Otherwise a plain write of a hot key would always come between its draft and its Prepare.
    pub(super) fn holds(&mut self, now: Time, id: LineId, seats: &[Seat], outbox: &Outbox<'_>) -> BatchHolds {
        let mut wanted = std::mem::take(&mut self.wanted);
        self.contended.retain(|_, (until, _)| now < *until);
        self.contended
            .iter()
            .filter(|(_, (_, is_repeated))| *is_repeated)
            .for_each(|(key, _)| hold(&mut wanted, key, outbox));
        let is_reservation = id == LineId::Reserving && outbox.has_isolation;
        let is_held =
            |range: &RangeId| id == LineId::Home(*range) || (is_reservation && outbox.ranges.leader(*range).is_some());
        for command in seats.iter().flat_map(|seat| seat.member.request.batch.commands()) {
            for key in command.data_keys() {
                let Some(owner) = outbox.ranges.owner_of(&key).filter(is_held) else { continue };
                let locks = wanted.entry(owner).or_default();
                locks.reads.add_record(&key);
                if command.spec.writes() {
                    locks.writes.add_record(&key);
                }
            }
        }
        let heard = |range: &RangeId| Some((*range, outbox.ranges.state(*range)?.heard));
        BatchHolds {
            wanted,
            is_reservation,
            inviting: id.home().filter(|_| self.single_batches < SINGLE_BATCHES_MAX),
            after: std::mem::take(&mut self.ranges).iter().filter_map(heard).collect(),
        }
    }
}

/// The number of these requests that do not block, as far as it matters to [`Regulars`].
fn writers<'a>(seats: impl IntoIterator<Item = &'a Seat>) -> usize {
    seats.into_iter().filter(|seat| seat.member.request.batch.taker().is_none()).take(CLIENTS_MAX + 1).count()
}

fn hold(wanted: &mut BTreeMap<RangeId, Locks>, data_key: &[u8], outbox: &Outbox<'_>) {
    if let Some(Locks { reads, writes }) =
        outbox.ranges.owner_of(data_key).map(|range| wanted.entry(range).or_default())
    {
        [reads, writes].into_iter().for_each(|keys| keys.add(data_key));
    }
}
