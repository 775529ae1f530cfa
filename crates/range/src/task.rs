//! [`Task`]: a batch on the leader, and the ways in which a piece of it can end.

use std::sync::Arc;

use dstore_kv::{Meter, ScriptCalls};
use dstore_resp::{CommandId, Reply};
use dstore_storage::Term;
use dstore_wire::{Batch, Charge, Command, Done, Item, Origin, ReplyTo, Request, Work};

use crate::gateways::Life;
use crate::replica::{Evaluated, Order};
use crate::view::Patience;

/// After this many rehearsals, a piece of work waits for the disk on the loop.
const REHEARSALS_MAX: u8 = 3;

/// Conditions under which a writing batch may start. They must still hold when it resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Conditions {
    /// The term in which it arrived. In a later term another leader may have executed it.
    pub(crate) term: Term,
    /// The life of its gateway, if that is on another node. In a later life a copy may have been executed and its record deleted.
    pub(crate) life: Option<Life>,
}

/// A batch to be executed on this node.
#[derive(Clone, Debug)]
pub(crate) struct Task {
    pub(crate) request: Request,
    /// How many times its data was missing and was then read into memory.
    pub(crate) rehearsals: u8,
    /// What its scripts have called, when they have ended.
    pub(crate) script_calls: Option<Box<ScriptCalls>>,
    /// Counts its results while they wait for their entry.
    pub(crate) charge: Option<Arc<Charge>>,
}

impl Task {
    pub(crate) fn new(request: Request) -> Task {
        Task { request, rehearsals: 0, script_calls: None, charge: None }
    }

    pub(crate) fn batch(&self) -> &Batch {
        &self.request.batch
    }

    /// The connection it came from. Each has one batch in progress at a time.
    pub(crate) fn origin(&self) -> Origin {
        self.request.origin
    }

    /// The connection whose record it updates, if it may be retried through another path.
    pub(crate) fn remembered(&self) -> Option<Origin> {
        self.request.is_remembered.then_some(self.request.origin)
    }

    /// Whether its client is connected to this node.
    pub(crate) fn is_local(&self) -> bool {
        matches!(self.request.reply_to, ReplyTo::Session(_))
    }

    /// Whether it may wait for the disk by now.
    pub(crate) fn patience(&self) -> Patience {
        patience(self.rehearsals)
    }
}

/// Whether work may wait for the disk after this many rehearsals.
pub(crate) fn patience(rehearsals: u8) -> Patience {
    if rehearsals < REHEARSALS_MAX { Patience::MustNotWait } else { Patience::Waits }
}

/// How a piece of work is run: over which state, whether it waits for the disk, and how much it may read.
#[derive(Clone, Copy)]
pub(crate) struct Way<'a> {
    pub(crate) order: Order,
    pub(crate) patience: Patience,
    pub(crate) meter: &'a Meter<'a>,
}

/// The result of a piece of work, or the reason why nothing of it was done.
pub(crate) enum Tried {
    /// Its result, and whether it changed anything.
    Done(Done, bool),
    /// Retry with [`Order::Logged`].
    NeedsTime,
    /// Retry when its data is in memory.
    NotInMemory,
    /// It would read more than allowed.
    TooMuch,
    /// Retry with a new entry.
    EntryFull,
    /// Retry when its keys are unlocked.
    Locked,
}

impl Tried {
    pub(crate) fn of(evaluated: Evaluated, done: impl FnOnce(Reply) -> Done) -> Tried {
        match evaluated {
            Evaluated::Done(reply, changed) => Tried::Done(done(reply), changed),
            Evaluated::NeedsTime => Tried::NeedsTime,
            Evaluated::EntryFull => Tried::EntryFull,
            Evaluated::Locked => Tried::Locked,
        }
    }
}

/// Whether a blocking command has found no data.
pub(crate) fn has_nothing(item: &Item, outcome: &Done) -> bool {
    let found_none = matches!(outcome, Done::Reply(Reply::Null | Reply::NullArray));
    found_none && matches!(&item.work, Work::One(command) if command.waits().is_some())
}

/// What scripts have called, without the errors that the client gets: these are counted as replies.
pub(crate) fn without_returned(mut calls: Box<ScriptCalls>, done: &Done) -> Box<ScriptCalls> {
    let replies = match done {
        Done::Reply(reply) => std::slice::from_ref(reply),
        Done::Block(Some(replies)) => replies,
        Done::Block(None) | Done::Versions(_) => &[],
    };
    for reply in replies {
        if let Reply::Error(error) = reply {
            calls.return_error(error);
        }
    }
    calls
}

/// Whether it has emptied a database, or found it empty.
pub(crate) fn has_flushed(work: &Work, done: &Done) -> bool {
    let flushes = |command: &Command| matches!(command.spec.id, CommandId::FlushAll | CommandId::FlushDb);
    let succeeded = matches!(done, Done::Reply(reply) if *reply == Reply::OK) || matches!(done, Done::Block(Some(_)));
    succeeded && work.commands().iter().any(flushes)
}
