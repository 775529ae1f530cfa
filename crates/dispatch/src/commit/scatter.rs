//! [`ScatterGatherRound`]: splits reads by range, and has the leaders execute them in one round trip. The reads of an event loop iteration
//! are batched into a *round*, which sends one message to each range.
//!
//! The leaders read at different moments, yet their replies must form a consistent snapshot. So each message carries a timestamp that its
//! range had applied before any message was sent, and a leader answers a command only if its keys have not changed since. All values that a
//! request gets were therefore current at the time of sending.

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
use crate::divide::{self, DividedCommand, ReplyMerge, split_read_by_range};

/// After this many failed attempts to have the range leaders execute a read, the coordinator executes the read itself. One attempt is not
/// enough, because this node's knowledge of the ranges' timestamps may be stale at first.
const SCATTER_ATTEMPTS_MAX: u32 = 3;

/// The outcome of one scatter-gather read.
pub(super) enum ScatterOutcome {
    Done(BatchMember, Vec<Done>),
    /// The read has failed and must be retried. It may use scatter-gather again unless `BatchMember::rounds` has reached
    /// `SCATTER_ATTEMPTS_MAX`.
    Failed(BatchMember),
}

impl ScatterOutcome {
    /// Records in the request's latency breakdown that it spent `period` waiting for `leader` to answer.
    pub(super) fn record_leader_wait(&self, period: Range<Time>, leader: Option<NodeId>) {
        let (ScatterOutcome::Done(member, _) | ScatterOutcome::Failed(member)) = self;
        member.inner.request.batch.stopwatch.note_answer(period, leader, &[]);
    }

    /// Returns the request's commands if the read has succeeded.
    pub(super) fn commands_if_succeeded(&self) -> Option<&Batch> {
        if let ScatterOutcome::Done(member, _) = self { Some(&member.inner.request.batch) } else { None }
    }
}

/// A read request that waits for its per-range replies.
#[derive(Debug)]
struct PendingRead {
    member: BatchMember,
    /// How to assemble the reply to each of the request's commands. An entry holds the rule for merging the ranges' replies, the positions
    /// of those replies in [`PendingRead::shares`], and the order of the command's keys.
    items: Vec<(ReplyMerge, Range<usize>, Vec<usize>)>,
    /// For each per-range subcommand of the request, the position of its reply in [`ScatterGatherRound::pieces`].
    shares: Vec<Range<usize>>,
    missing: usize,
    is_outdated: bool,
}

/// The commands that a scatter-gather read sends to one range.
#[derive(Debug)]
struct RangeRequest {
    participant: Participant,

    is_remote: bool,
    commands: Vec<Read>,
    /// Where the reply to each command belongs: the request's index in `ScatterGatherRound::readers`, and an index into that request's
    /// `PendingRead::shares`.
    senders: Vec<(usize, usize)>,
}

/// One round of scatter-gather reads: the requests, the commands for each range, and the replies so far.
#[derive(Debug)]
pub(super) struct ScatterGatherRound {
    pub(super) id: Id,
    pub(super) began: Time,
    /// The client requests that are being read together. An entry becomes `None` when its request ends.
    readers: Vec<Option<PendingRead>>,
    /// The commands for each range, sorted by range id. Once they are sent, only the ranges that have yet to answer remain.
    ranges: Vec<RangeRequest>,
    pieces: Vec<Bytes>,
}

impl ScatterGatherRound {
    pub(super) fn new(now: Time, outbox: &mut Outbox<'_>) -> ScatterGatherRound {
        let asked = |range: &RangeId| {
            Some(RangeRequest {
                participant: outbox.ranges.participant(*range)?,
                is_remote: outbox.ranges.local_applied_timestamp(*range).is_none(),
                commands: Vec::new(),
                senders: Vec::new(),
            })
        };
        let mut ranges = Vec::from_iter(outbox.ranges.ids_in_key_order().iter().filter_map(asked));
        ranges.sort_by_key(|asked| asked.participant.range);
        ScatterGatherRound {
            id: outbox.next_transaction_id(),
            began: now,
            readers: Vec::new(),
            ranges,
            pieces: Vec::new(),
        }
    }

    /// Adds a read-only request to this scatter-gather round. Hands the request back, for the coordinator to execute, if it has failed too
    /// often, cannot be divided by range, or needs only local replicas.
    pub(super) fn add(&mut self, member: BatchMember, cache: &RangeCache) -> Option<BatchMember> {
        if member.rounds >= SCATTER_ATTEMPTS_MAX {
            return Some(member);
        }
        let locate =
            |key: &[u8]| self.ranges.binary_search_by_key(&cache.owner_of(key)?, |asked| asked.participant.range).ok();
        let items = member.inner.request.batch.items.iter().map(|item| split_read_by_range(item, locate));
        let is_remote = |item: &DividedCommand| item.shares.iter().any(|share| self.ranges[share.range].is_remote);
        let Some(divided) = items.collect::<Option<Vec<_>>>().filter(|all| all.iter().any(is_remote)) else {
            return Some(member);
        };
        let (mut items, mut count) = (Vec::with_capacity(divided.len()), 0);
        for DividedCommand { merge, shares, order } in divided {
            items.push((merge, count..count + shares.len(), order));
            for share in shares {
                self.ranges[share.range].commands.push(share.read);
                self.ranges[share.range].senders.push((self.readers.len(), count));
                count += 1;
            }
        }
        self.readers.push(Some(PendingRead {
            member,
            items,
            shares: vec![0..0; count],
            missing: count,
            is_outdated: false,
        }));
        None
    }

    /// Sends each range's leader the read commands for that range. `name` identifies this scatter-gather round in the leaders' answers.
    pub(super) fn send(&mut self, name: TransactionName, outbox: &mut Outbox<'_>) {
        self.ranges.retain(|asked| !asked.commands.is_empty());
        for RangeRequest { participant, commands, .. } in &mut self.ranges {
            mark!(ReadsScattered);
            let reads = Reads {
                since: outbox.ranges.known_applied_timestamp(participant.range),
                commands: std::mem::take(commands),
            };
            outbox.send(*participant, (self.id, name), Action::Read(reads));
        }
    }

    /// Whether all ranges have answered.
    pub(super) fn has_ended(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the requests that have no result yet. Each is paired with the first entry of `ranges`, as a guess at the range that it waits
    /// for.
    pub(super) fn pending_requests(&self) -> impl Iterator<Item = (Option<RangeId>, &BatchMember)> {
        let range = self.ranges.first().map(|asked| asked.participant.range);
        self.readers.iter().flatten().map(move |reader| (range, &reader.member))
    }

    /// Handles a range's answer; `replies` is `None` if the range refused all commands. Returns the requests that this completes.
    pub(super) fn handle_replies(&mut self, range: RangeId, replies: Option<Replies>) -> Vec<ScatterOutcome> {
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
            // If the read used a stale timestamp, still wait for the other leaders, so that its retry has fresh timestamps for all ranges.
            waiting.is_outdated |= count == Some(OUTDATED);
            let is_refused = first == self.pieces.len() && count != Some(OUTDATED);
            if waiting.missing == 0 || is_refused {
                ended.extend(self.readers[reader].take().map(|reader| reader.into_outcome(is_refused, &self.pieces)));
            }
        }
        ended
    }

    /// Fails every read that is still waiting for a leader's reply.
    pub(super) fn abort_pending_reads(self) -> impl Iterator<Item = ScatterOutcome> {
        self.readers.into_iter().flatten().map(|reader| reader.into_outcome(true, &[]))
    }
}

impl PendingRead {
    fn into_outcome(self, is_refused: bool, pieces: &[Bytes]) -> ScatterOutcome {
        let PendingRead { member, items, shares, is_outdated, .. } = self;
        if is_outdated && !is_refused {
            mark!(ReadOutdated);
            return ScatterOutcome::Failed(BatchMember { rounds: member.rounds + 1, ..member });
        }
        let mut of_item = Vec::new();
        let done = items.into_iter().map(|(merge, places, order)| {
            of_item.clear();
            of_item.extend(shares[places].iter().map(|share| &pieces[share.clone()]));
            divide::merge_replies(merge, &order, &of_item).map(Done::Reply)
        });
        match (!is_refused).then(|| done.collect()).flatten() {
            Some(done) => ScatterOutcome::Done(member, done),
            None => ScatterOutcome::Failed(BatchMember { rounds: SCATTER_ATTEMPTS_MAX, ..member }),
        }
    }
}
