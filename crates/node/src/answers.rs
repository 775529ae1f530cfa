//! [`Answers`]: encodes the outcomes for gateways on other nodes, and keeps [large ones](dstore_wire::large_answer) until they are fetched.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::ScriptCalls;
use dstore_raft::{NodeId, Time};
use dstore_resp::HAND_OVER_BYTES_MIN;
use dstore_rpc::Identity;
use dstore_wire::large_answer::{Fetch, Fetched, KeptAnswer, take_front};
use dstore_wire::messages::Awaited;
use dstore_wire::waits::Cause;
use dstore_wire::{Done, Executed, Hint, NodeLimits, Origin, Outcome, Refused, ReplyBudget, ReplyTo, Told};

/// An answer of which nothing is fetched is dropped after so many request timeouts, even if its gateway still waits. So one
/// gateway that lacks memory cannot keep this node's from all others.
const UNFETCHED_TIMEOUTS_MAX: u32 = 12;

/// See the [module](self).
pub(crate) struct Answers {
    budget: ReplyBudget,
    part_bytes: usize,
    timeout: Duration,
    last: KeptAnswer,
    kept: BTreeMap<u64, Kept>,
}

struct Kept {
    origin: Origin,
    /// The bytes that were fetched, and the rest.
    offset: u64,
    pieces: VecDeque<Bytes>,
    fetched_at: Time,
    /// When its gateway last showed that it waits.
    awaited_at: Time,
}

/// What was told about the next outcome for another node, and travels with it.
#[derive(Default)]
pub(crate) struct Notes {
    calls: Option<Box<ScriptCalls>>,
    hint: Option<Box<Hint>>,
}

impl Notes {
    /// Returns what is no such note.
    #[inline]
    pub(crate) fn keep(&mut self, told: Told) -> Option<Told> {
        match told {
            Told::ScriptCalls(ReplyTo::Peer { .. }, calls) => self.calls = Some(calls),
            Told::Hint(ReplyTo::Peer { .. }, hint) => self.hint = Some(hint),
            told => return Some(told),
        }
        None
    }
}

impl Answers {
    pub(crate) fn new(me: Identity, limits: &NodeLimits, budget: ReplyBudget) -> Answers {
        Answers {
            budget,
            part_bytes: limits.answer_part_bytes,
            timeout: limits.request_timeout,
            last: KeptAnswer { node: me.node.0, incarnation: me.incarnation.0, number: 0 },
            kept: BTreeMap::new(),
        }
    }

    /// The answer to an EXECUTE call. For `fetches_above`, see [`ReplyTo::Peer`]. For `stamp`, see [`Executed::stamp`].
    pub(crate) fn encode(
        &mut self,
        now: Time,
        outcome: Outcome,
        Notes { calls, hint }: Notes,
        fetches_above: Option<u32>,
        stamp: u64,
    ) -> Bytes {
        let Outcome { origin, batch, result, .. } = outcome;
        let here = NodeId(self.last.node);
        let explained = |answer: Bytes| match batch.stopwatch.is_late(now) {
            true => Executed::with_stamp(Executed::with_waits(&answer, batch.stopwatch.report(now, here)), stamp),
            false => Executed::with_stamp(answer, stamp),
        };
        let done = match result {
            Ok(done) => done,
            Err(why) => {
                if matches!(why, Refused::NotLeader | Refused::Lost) {
                    batch.stopwatch.note_until(now, Cause::Leader, None);
                }
                return explained(
                    hint.map_or_else(|| Executed::encode_refusal(why), |it| Executed::encode_hint(why, it)),
                );
            }
        };
        if fetches_above
            .is_none_or(|above| done.iter().map(Done::bytes).sum::<usize>() <= self.part_bytes.min(above as usize))
        {
            let answer = explained(Executed::with_calls(Executed::encode_results(&batch, &done), calls));
            return if answer.len() < HAND_OVER_BYTES_MIN { answer } else { self.budget.charged(answer) };
        }
        mark!(AnswerKept);
        self.last.number += 1;
        let (answer, pieces) = Executed::encode_kept(&batch, done, self.last);
        let pieces = pieces.into_iter().map(|piece| self.budget.kept(piece)).collect();
        self.kept.insert(self.last.number, Kept { origin, offset: 0, pieces, fetched_at: now, awaited_at: now });
        explained(Executed::with_calls(answer, calls))
    }

    /// Gives out the next part of an answer.
    pub(crate) fn fetch(&mut self, now: Time, from: NodeId, fetch: &Fetch) -> Fetched {
        let part_bytes = self.part_bytes;
        let Some(kept) = self.find(from, fetch.answer).filter(|kept| kept.offset == fetch.offset) else {
            return Fetched::default();
        };
        let pieces = take_front(&mut kept.pieces, part_bytes);
        (kept.offset, kept.fetched_at, kept.awaited_at) = (kept.offset + part_bytes as u64, now, now);
        if kept.pieces.is_empty() {
            self.kept.remove(&fetch.answer.number);
        }
        Fetched { pieces }
    }

    /// Drops an answer that its gateway no longer needs.
    pub(crate) fn discard(&mut self, from: NodeId, answer: KeptAnswer) {
        if self.find(from, answer).is_some() {
            self.kept.remove(&answer.number);
        }
    }

    /// Keeps the answers that a gateway still waits for.
    pub(crate) fn renew(&mut self, now: Time, from: NodeId, awaited: &Awaited) {
        self.kept.values_mut().filter(|kept| awaited.has(from, kept.origin)).for_each(|kept| kept.awaited_at = now);
    }

    /// Drops the answers of gateways that have fallen silent.
    pub(crate) fn expire(&mut self, now: Time) {
        let timeout = self.timeout;
        self.kept.retain(|_, kept| {
            now.since(kept.awaited_at) < timeout && now.since(kept.fetched_at) < UNFETCHED_TIMEOUTS_MAX * timeout
        });
    }

    fn find(&mut self, from: NodeId, answer: KeptAnswer) -> Option<&mut Kept> {
        let is_of_this_start = answer.incarnation == self.last.incarnation;
        self.kept.get_mut(&answer.number).filter(|kept| is_of_this_start && kept.origin.node == from)
    }
}
