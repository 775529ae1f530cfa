//! The transaction of a blocking command, such as BLPOP, while it finds no data.

use dstore_raft::Time;
use dstore_resp::{CommandId, Group, Reply};
use dstore_storage::layout::{Kind, key};
use dstore_wire::Done;

use super::{Phase, Transaction};
use crate::coordinator::Context;
use crate::draft::Draft;
use crate::messages::{Action, Part, Party, Wait};

/// The state of a blocking command.
#[derive(Debug, Default)]
pub(super) struct Blocking {
    /// It is answered without data from this time on.
    pub(super) until: Time,
    /// Instead with an error: CLIENT UNBLOCK.
    pub(super) fails: bool,
    /// It has found nothing before. What that has changed, such as a new consumer, is committed.
    pub(super) has_found_nothing: bool,
}

impl Transaction {
    /// Whether a blocking command has found no data.
    pub(super) fn has_nothing(&self, draft: &Draft) -> bool {
        let Some(command) = self.request.batch.waiting_command() else { return false };
        let stays_on_wrong_type =
            !matches!(command.spec.id, CommandId::XReadGroup | CommandId::BLMove | CommandId::BRPopLPush);
        match &draft.done[0] {
            Done::Reply(Reply::Error(text)) => {
                self.blocking.has_found_nothing && stays_on_wrong_type && text.starts_with(b"WRONGTYPE")
            }
            done => matches!(done, Done::Reply(Reply::Null | Reply::NullArray)),
        }
    }

    pub(super) fn goes_on_waiting(&self, draft: &Draft, context: &Context) -> bool {
        context.now < self.blocking.until && self.has_nothing(draft)
    }

    /// Puts the client in line for its keys.
    pub(super) fn block(&mut self, parties: &[Party], draft: &mut Draft, context: &mut Context) {
        let command = self.request.batch.waiting_command().expect("it has found nothing");
        self.holding.end_turn(&mut context.post);
        let names = dstore_kv::Wait::of(command.spec, &command.args).map_or(&[][..], |wait| wait.keys);
        let kind = match command.spec.group {
            Group::List => Kind::List as u32,
            Group::SortedSet => Kind::SortedSet as u32,
            _ if command.spec.id == CommandId::XRead => Kind::Stream as u32,
            _ => 0,
        };
        let claim_interval_ms =
            dstore_kv::claim_interval(command.spec, &command.args).map(|interval| interval.as_millis() as u32);
        let waited_us = context.now.since(self.item().arrived).as_micros() as u64;
        for (party, (locks, part)) in parties.iter().zip(draft.parts.values_mut()) {
            let keys =
                names.iter().map(|name| key::encode(command.db, name)).filter(|key| locks.reads.has(key)).collect();
            let wait = Wait {
                part: Part { changes: Vec::new(), ..std::mem::take(part) },
                keys,
                kind,
                waited_us,
                claim_interval_ms,
            };
            self.holding.ask(*party, Action::Wait(wait.into()), &mut context.post);
        }
        (self.phase, self.blocking.has_found_nothing) = (Phase::Blocked, true);
    }

    pub(in crate::coordinator) fn unblock(&mut self, with_error: bool, context: &Context) {
        (self.blocking.until, self.blocking.fails) = (context.now, with_error);
        self.deadline = self.deadline.min(context.now + context.request_timeout);
    }
}
