//! [`ScatterGatherRound`]: splits reads by range, and has the leaders execute them in one round trip. The reads of an event loop iteration
//! are batched into a *round*, which sends one message to each range.
//!
//! The leaders read at different moments, yet their replies must form a consistent snapshot. So each message carries a timestamp that its
//! range had applied before any message was sent, and a leader answers a command only if its keys have not changed since. All values that a
//! request gets were therefore current at the time of sending.
//!
//! An MGET over many ranges has only a key or two in each. So GET and MGET do not travel as commands: a round sends each range one list
//! with the keys of them all.

use std::ops::Range;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_resp::{CommandId, Reply};
use dstore_storage::RangeId;
use dstore_storage::layout::key;
use dstore_transaction::messages::read::{OUTDATED, Read, Reads, Replies, StringKeys, StringValue, StringValues};
use dstore_transaction::messages::{Action, Id, Participant, TransactionName};
use dstore_wire::{Batch, Command, Done, Item, Work};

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
    /// How to assemble the reply to each of the request's commands.
    items: Vec<Assembly>,
    /// For each per-range subcommand of the request, the position of its reply in [`ScatterGatherRound::pieces`].
    shares: Vec<Range<usize>>,
    /// For each listed key of the request, its string or a null. None until it is answered, or if the key holds another type.
    strings: Vec<Option<Reply>>,
    /// The number of subcommands and listed keys that have no answer yet.
    missing: usize,
    is_outdated: bool,
}

/// How the reply to a command is made of the ranges' answers.
#[derive(Debug)]
enum Assembly {
    /// It is the next of [`PendingRead::strings`].
    Get,
    /// It is an array of so many of them.
    MGet(usize),
    /// It merges the replies at these positions of [`PendingRead::shares`]. `order` is [`DividedCommand::order`].
    Merged { merge: ReplyMerge, shares: Range<usize>, order: Vec<usize> },
}

/// Where an answer belongs.
#[derive(Clone, Copy, Debug)]
struct Receiver {
    /// The request's index in [`ScatterGatherRound::readers`].
    reader: usize,
    /// An index into that request's [`PendingRead::shares`] or [`PendingRead::strings`].
    place: usize,
}

/// What a scatter-gather read asks of one range.
#[derive(Debug)]
struct RangeRequest {
    participant: Participant,
    is_remote: bool,
    commands: Vec<Read>,
    command_receivers: Vec<Receiver>,
    keys: StringKeys,
    key_receivers: Vec<Receiver>,
}

/// One round of scatter-gather reads: the requests, what they ask of each range, and the replies so far.
#[derive(Debug)]
pub(super) struct ScatterGatherRound {
    pub(super) id: Id,
    pub(super) began: Time,
    /// The client requests that are being read together. An entry becomes `None` when its request ends.
    readers: Vec<Option<PendingRead>>,
    /// The requests to the ranges, sorted by range id. Once they are sent, only the ranges that have yet to answer remain.
    ranges: Vec<RangeRequest>,
    pieces: Vec<Bytes>,
}

/// A request whose ranges are known, as indexes into [`ScatterGatherRound::ranges`].
struct Located {
    /// The range of each listed key.
    key_ranges: Vec<usize>,
    /// The commands whose keys are not listed.
    divided: Vec<DividedCommand>,
}

impl ScatterGatherRound {
    pub(super) fn new(now: Time, outbox: &mut Outbox<'_>) -> ScatterGatherRound {
        let asked = |range: &RangeId| {
            Some(RangeRequest {
                participant: outbox.ranges.participant(*range)?,
                is_remote: outbox.ranges.local_applied_timestamp(*range).is_none(),
                commands: Vec::new(),
                command_receivers: Vec::new(),
                keys: StringKeys::default(),
                key_receivers: Vec::new(),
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
        let batch = &member.inner.request.batch;
        let located = (member.rounds < SCATTER_ATTEMPTS_MAX).then(|| self.locate(batch, cache)).flatten();
        let Some(Located { key_ranges, divided }) = located else { return Some(member) };
        let (reader, mut divided) = (self.readers.len(), divided.into_iter());
        let (mut items, mut key_count, mut share_count) = (Vec::with_capacity(batch.items.len()), 0, 0);
        for item in &batch.items {
            if let Some(Command { spec, args, db, .. }) = Self::listed_command(item) {
                items.push(if spec.id == CommandId::Get { Assembly::Get } else { Assembly::MGet(args.len() - 1) });
                for name in &args[1..] {
                    let asked = &mut self.ranges[key_ranges[key_count]];
                    asked.keys.push(*db, name);
                    asked.key_receivers.push(Receiver { reader, place: key_count });
                    key_count += 1;
                }
                continue;
            }
            let DividedCommand { merge, shares, order } = divided.next().expect("each other command was divided");
            items.push(Assembly::Merged { merge, shares: share_count..share_count + shares.len(), order });
            for share in shares {
                let asked = &mut self.ranges[share.range];
                asked.commands.push(share.read);
                asked.command_receivers.push(Receiver { reader, place: share_count });
                share_count += 1;
            }
        }
        self.readers.push(Some(PendingRead {
            member,
            items,
            shares: vec![0..0; share_count],
            strings: std::iter::repeat_with(|| None).take(key_count).collect(),
            missing: share_count + key_count,
            is_outdated: false,
        }));
        None
    }

    /// The command of an item, if its keys go into the ranges' lists.
    #[inline]
    fn listed_command(item: &Item) -> Option<&Command> {
        let Work::One(command) = &item.work else { return None };
        let reads_strings = matches!(command.spec.id, CommandId::Get | CommandId::MGet);
        (reads_strings && !item.no_touch && command.user.is_none()).then_some(command)
    }

    /// Finds the ranges of a request. None if it cannot be divided by range, or needs only local replicas.
    fn locate(&self, batch: &Batch, cache: &RangeCache) -> Option<Located> {
        let range_of =
            |key: &[u8]| self.ranges.binary_search_by_key(&cache.owner_of(key)?, |asked| asked.participant.range).ok();
        let key_count = batch.commands().map(|command| command.args.len() - 1).sum();
        let mut located = Located { key_ranges: Vec::with_capacity(key_count), divided: Vec::new() };
        for item in &batch.items {
            let Some(command) = Self::listed_command(item) else {
                located.divided.push(split_read_by_range(item, range_of)?);
                continue;
            };
            for name in &command.args[1..] {
                located.key_ranges.push(range_of(&key::encode_buf(command.db, name))?);
            }
        }
        let shares = located.divided.iter().flat_map(|command| &command.shares).map(|share| &share.range);
        let needs_remote = located.key_ranges.iter().chain(shares).any(|range| self.ranges[*range].is_remote);
        needs_remote.then_some(located)
    }

    /// Sends each range's leader the commands and keys for that range. `name` identifies this scatter-gather round in the leaders' answers.
    pub(super) fn send(&mut self, name: TransactionName, outbox: &mut Outbox<'_>) {
        self.ranges.retain(|asked| !asked.commands.is_empty() || !asked.key_receivers.is_empty());
        for RangeRequest { participant, commands, keys, key_receivers, .. } in &mut self.ranges {
            mark!(ReadsScattered);
            let reads = Reads {
                since: outbox.ranges.known_applied_timestamp(participant.range),
                commands: std::mem::take(commands),
                strings: (!key_receivers.is_empty()).then(|| Box::new(std::mem::take(keys))),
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
        let (asked, mut replies, mut ended) = (self.ranges.remove(at), replies.unwrap_or_default(), Vec::new());
        self.take_strings(&asked.key_receivers, *replies.strings.take().unwrap_or_default(), &mut ended);
        self.take_command_replies(&asked.command_receivers, replies, &mut ended);
        ended
    }

    fn take_strings(&mut self, receivers: &[Receiver], values: StringValues, ended: &mut Vec<ScatterOutcome>) {
        let mut values = values.into_values();
        for &Receiver { reader, place } in receivers {
            let value = values.next().unwrap_or(StringValue::Refused);
            let Some(waiting) = &mut self.readers[reader] else { continue };
            let mut is_refused = false;
            match value {
                StringValue::Found(string) => waiting.strings[place] = Some(Reply::Bulk(string)),
                StringValue::Missing => waiting.strings[place] = Some(Reply::Null),
                StringValue::OtherType => {}
                // A request that is first in the list would exceed the limit in the next round too.
                StringValue::OverLimit if reader == receivers[0].reader => is_refused = true,
                StringValue::OverLimit | StringValue::Outdated => waiting.is_outdated = true,
                StringValue::Refused => is_refused = true,
            }
            self.count_answer(reader, is_refused, ended);
        }
    }

    fn take_command_replies(&mut self, receivers: &[Receiver], replies: Replies, ended: &mut Vec<ScatterOutcome>) {
        let (mut counts, mut lengths, mut data) =
            (replies.counts.into_iter(), replies.lengths.into_iter(), replies.data);
        for &Receiver { reader, place } in receivers {
            let (count, first) = (counts.next(), self.pieces.len());
            let pieces = lengths.by_ref().take(count.map_or(0, |count| count.max(0) as usize));
            self.pieces
                .extend(pieces.map_while(|len| (len as usize <= data.len()).then(|| data.split_to(len as usize))));
            let Some(waiting) = &mut self.readers[reader] else { continue };
            waiting.shares[place] = first..self.pieces.len();
            waiting.is_outdated |= count == Some(OUTDATED);
            self.count_answer(reader, first == self.pieces.len() && count != Some(OUTDATED), ended);
        }
    }

    /// Ends a request at its last answer, or at a refusal. A request that has used a stale timestamp still waits for the other leaders, so
    /// that its retry has fresh timestamps for all ranges.
    #[inline]
    fn count_answer(&mut self, reader: usize, is_refused: bool, ended: &mut Vec<ScatterOutcome>) {
        let has_ended = |waiting: &mut PendingRead| {
            waiting.missing -= 1;
            waiting.missing == 0 || is_refused
        };
        if let Some(read) = self.readers[reader].take_if(has_ended) {
            ended.push(read.into_outcome(is_refused, &self.pieces));
        }
    }

    /// Fails every read that is still waiting for a leader's reply.
    pub(super) fn abort_pending_reads(self) -> impl Iterator<Item = ScatterOutcome> {
        self.readers.into_iter().flatten().map(|reader| reader.into_outcome(true, &[]))
    }
}

impl PendingRead {
    fn into_outcome(self, is_refused: bool, pieces: &[Bytes]) -> ScatterOutcome {
        let PendingRead { member, items, shares, strings, is_outdated, .. } = self;
        if is_outdated && !is_refused {
            mark!(ReadOutdated);
            return ScatterOutcome::Failed(BatchMember { rounds: member.rounds + 1, ..member });
        }
        let (mut of_item, mut strings) = (Vec::new(), strings.into_iter());
        let done = items.into_iter().map(|assembly| {
            let reply = match assembly {
                // For a key of another type, the evaluation gives the error.
                Assembly::Get => strings.next()??,
                Assembly::MGet(count) => {
                    Reply::Array(strings.by_ref().take(count).map(|string| string.unwrap_or(Reply::Null)).collect())
                }
                Assembly::Merged { merge, shares: places, order } => {
                    of_item.clear();
                    of_item.extend(shares[places].iter().map(|share| &pieces[share.clone()]));
                    divide::merge_replies(merge, &order, &of_item)?
                }
            };
            Some(Done::Reply(reply))
        });
        match (!is_refused).then(|| done.collect()).flatten() {
            Some(done) => ScatterOutcome::Done(member, done),
            None => ScatterOutcome::Failed(BatchMember { rounds: SCATTER_ATTEMPTS_MAX, ..member }),
        }
    }
}
