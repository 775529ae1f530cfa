//! [`Scatter`]: scatter-gather reads, which the leaders execute in one round trip. All reads of a loop turn share one step for each range.
//!
//! Each step names a stamp that its range had applied before any step was sent. A leader answers a command only if its keys have not
//! changed since. So all values that a request gets were current together, at the moment of sending.

use std::ops::Range;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_storage::RangeId;
use dstore_transaction::messages::read::{OUTDATED, Read, Reads, Replies};
use dstore_transaction::messages::{Action, Id, Participant, TransactionName};
use dstore_wire::{Batch, Done};

use super::clients::BatchMember;
use super::outbox::Outbox;
use crate::cache::RangeCache;
use crate::divide::{self, Divided, Merge, divide};

/// After this many scatter attempts, the coordinator evaluates a read itself. The first attempt may use a stamp that is long outdated.
const ROUNDS_MAX: u32 = 3;

/// The outcome of one scatter-gather read.
pub(super) enum Scattered {
    Done(BatchMember, Vec<Done>),
    /// The request has no result. `BatchMember::rounds` decides whether it may be scattered again.
    Failed(BatchMember),
}

impl Scattered {
    /// Notes that the request has waited for a leader's answer.
    pub(super) fn note_wait(&self, period: Range<Time>, leader: Option<NodeId>) {
        let (Scattered::Done(member, _) | Scattered::Failed(member)) = self;
        member.inner.request.batch.stopwatch.note_answer(period, leader, &[]);
    }

    /// The request's work, if the read has succeeded.
    pub(super) fn done(&self) -> Option<&Batch> {
        if let Scattered::Done(member, _) = self { Some(&member.inner.request.batch) } else { None }
    }
}

/// A request whose commands are under way.
#[derive(Debug)]
struct Reader {
    member: BatchMember,
    /// For each item: how the replies of its per-range commands merge, their positions in [`Reader::shares`], and the order of its keys.
    items: Vec<(Merge, Range<usize>, Vec<usize>)>,
    /// For each per-range command, the positions of its reply fragments in [`Scatter::pieces`].
    shares: Vec<Range<usize>>,
    missing: usize,
    is_outdated: bool,
}

/// A range that gets commands.
#[derive(Debug)]
struct Asked {
    participant: Participant,

    is_remote: bool,
    commands: Vec<Read>,
    /// For each command, its positions in `Scatter::readers` and in `Reader::shares`.
    senders: Vec<(usize, usize)>,
}

/// One round of scatter-gather reads: the requests, the commands for each range, and the replies so far.
#[derive(Debug)]
pub(super) struct Scatter {
    pub(super) id: Id,
    pub(super) began: Time,
    /// The requests of this round. An entry becomes none when its request ends.
    readers: Vec<Option<Reader>>,
    /// The ranges with a leader, in the order of their ids.
    ranges: Vec<Asked>,
    pieces: Vec<Bytes>,
}

impl Scatter {
    pub(super) fn new(now: Time, outbox: &mut Outbox<'_>) -> Scatter {
        let asked = |range: &RangeId| {
            Some(Asked {
                participant: outbox.ranges.participant(*range)?,
                is_remote: outbox.ranges.applied(*range).is_none(),
                commands: Vec::new(),
                senders: Vec::new(),
            })
        };
        let mut ranges = Vec::from_iter(outbox.ranges.ids().iter().filter_map(asked));
        ranges.sort_by_key(|asked| asked.participant.range);
        Scatter { id: outbox.next_id(), began: now, readers: Vec::new(), ranges, pieces: Vec::new() }
    }

    /// Adds a read-only request. Returns it if it must be evaluated instead: it has failed too often, does not divide, or needs only local replicas,
    /// where an evaluation moves no values between nodes.
    pub(super) fn add(&mut self, member: BatchMember, cache: &RangeCache) -> Option<BatchMember> {
        if member.rounds >= ROUNDS_MAX {
            return Some(member);
        }
        let locate =
            |key: &[u8]| self.ranges.binary_search_by_key(&cache.owner_of(key)?, |asked| asked.participant.range).ok();
        let items = member.inner.request.batch.items.iter().map(|item| divide(item, locate));
        let is_remote = |item: &Divided| item.shares.iter().any(|share| self.ranges[share.range].is_remote);
        let Some(divided) = items.collect::<Option<Vec<_>>>().filter(|all| all.iter().any(is_remote)) else {
            return Some(member);
        };
        let (mut items, mut count) = (Vec::with_capacity(divided.len()), 0);
        for Divided { merge, shares, order } in divided {
            items.push((merge, count..count + shares.len(), order));
            for share in shares {
                self.ranges[share.range].commands.push(share.read);
                self.ranges[share.range].senders.push((self.readers.len(), count));
                count += 1;
            }
        }
        self.readers.push(Some(Reader {
            member,
            items,
            shares: vec![0..0; count],
            missing: count,
            is_outdated: false,
        }));
        None
    }

    /// Sends each range its commands. The answers will carry `name`.
    pub(super) fn send(&mut self, name: TransactionName, outbox: &mut Outbox<'_>) {
        self.ranges.retain(|asked| !asked.commands.is_empty());
        for Asked { participant, commands, .. } in &mut self.ranges {
            mark!(ReadsScattered);
            let reads =
                Reads { since: outbox.ranges.known_stamp(participant.range), commands: std::mem::take(commands) };
            outbox.send(*participant, (self.id, name), Action::Read(reads));
        }
    }

    /// Whether all ranges have answered.
    pub(super) fn has_ended(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The requests without a result, each with a range that it may wait for.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (Option<RangeId>, &BatchMember)> {
        let range = self.ranges.first().map(|asked| asked.participant.range);
        self.readers.iter().flatten().map(move |reader| (range, &reader.member))
    }

    /// Takes the answer of a range; none if it has refused all commands. Returns the requests that this completes.
    pub(super) fn handle_replies(&mut self, range: RangeId, replies: Option<Replies>) -> Vec<Scattered> {
        let Some(at) = self.ranges.iter().position(|asked| asked.participant.range == range) else { return Vec::new() };
        let Replies { counts, lengths, mut data } = replies.unwrap_or_default();
        let (mut counts, mut lengths, mut ended) = (counts.into_iter(), lengths.into_iter(), Vec::new());
        for (reader, share) in self.ranges.remove(at).senders {
            let (count, first) = (counts.next(), self.pieces.len());
            let pieces = lengths.by_ref().take(count.map_or(0, |count| count.max(0) as usize));
            self.pieces
                .extend(pieces.map_while(|len| (len as usize <= data.len()).then(|| data.split_to(len as usize))));
            let Some(waiting) = &mut self.readers[reader] else { continue };
            (waiting.shares[share], waiting.missing) = (first..self.pieces.len(), waiting.missing - 1);
            // The request is sent again only when all its leaders have told their stamps.
            waiting.is_outdated |= count == Some(OUTDATED);
            let is_refused = first == self.pieces.len() && count != Some(OUTDATED);
            if waiting.missing == 0 || is_refused {
                ended.extend(self.readers[reader].take().map(|reader| reader.end(is_refused, &self.pieces)));
            }
        }
        ended
    }

    /// Ends the requests that still wait.
    pub(super) fn give_up(self) -> impl Iterator<Item = Scattered> {
        self.readers.into_iter().flatten().map(|reader| reader.end(true, &[]))
    }
}

impl Reader {
    fn end(self, is_refused: bool, pieces: &[Bytes]) -> Scattered {
        let Reader { member, items, shares, is_outdated, .. } = self;
        if is_outdated && !is_refused {
            mark!(ReadOutdated);
            return Scattered::Failed(BatchMember { rounds: member.rounds + 1, ..member });
        }
        let mut of_item = Vec::new();
        let done = items.into_iter().map(|(merge, places, order)| {
            of_item.clear();
            of_item.extend(shares[places].iter().map(|share| &pieces[share.clone()]));
            divide::merge(merge, &order, &of_item).map(Done::Reply)
        });
        match (!is_refused).then(|| done.collect()).flatten() {
            Some(done) => Scattered::Done(member, done),
            None => Scattered::Failed(BatchMember { rounds: ROUNDS_MAX, ..member }),
        }
    }
}
