//! The rules for blocked clients: when a command such as BLPOP waits, what it waits for, and whether the clients queued
//! behind it may be served.
//!
//! Range leaders, transaction coordinators and batched transactions all serve blocked clients. They share these stateless rules.

use dstore_resp::{CommandId, Group, Reply};
use dstore_storage::layout::head::{Head, Kind};
use dstore_storage::layout::key::KeyBuf;
use dstore_wire::{Batch, Command, Done, Work};

/// Why a client stays blocked after an attempt to run its blocking command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StillBlockedReason {
    /// The keys have no data, neither for this client nor for the clients queued behind it.
    Nothing,
    /// The keys have no data for this client, but may have some for later clients, such as stream readers at other ids.
    NothingForItself,
    /// A key has the wrong type, but the client keeps waiting because a later write may replace the key. If the key is the destination of a
    /// [move](is_blocking_move), the client gets the error instead.
    WrongType,
}

impl StillBlockedReason {
    /// Why the client keeps waiting after the result `done`; `None` if `done` should be sent as the reply. A WRONGTYPE error keeps the
    /// client waiting only if it was blocked before (`has_waited`).
    #[inline]
    pub fn from_result(work: &Work, done: &Done, has_waited: bool) -> Option<StillBlockedReason> {
        match (done, work) {
            (Done::Reply(Reply::Null | Reply::NullArray), Work::One(command)) if command.may_wait() => {
                let shares_data =
                    matches!(command.spec.id, CommandId::XRead | CommandId::XReadGroup | CommandId::KvWatch);
                Some(if shares_data { StillBlockedReason::NothingForItself } else { StillBlockedReason::Nothing })
            }
            (Done::Reply(Reply::Error(text)), Work::One(command)) if has_waited && command.may_wait() => {
                (text.starts_with(b"WRONGTYPE") && !is_consumer_group_read(command))
                    .then_some(StillBlockedReason::WrongType)
            }
            _ => None,
        }
    }
}

/// The null reply that a blocked client gets at its timeout, matching the type of its empty result `done`.
pub fn timeout_reply(done: &Done) -> Reply {
    if matches!(done, Done::Reply(Reply::Null)) { Reply::Null } else { Reply::NullArray }
}

/// The condition that wakes a blocked client. A coordinator sends it to the leaders, which do not see the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeCondition {
    /// Any change of a key, even its deletion.
    AnyChange,
    /// A key holds a value of this type, given as the number of its [`Kind`].
    Kind(u32),
    /// A new record in a change feed, the log of key changes that KV.WATCH reads.
    Feed,
}

impl WakeCondition {
    /// What a blocking command on keys waits for.
    pub fn for_command(command: &Command) -> WakeCondition {
        match command.spec.group {
            Group::List => WakeCondition::Kind(Kind::List as u32),
            Group::SortedSet => WakeCondition::Kind(Kind::SortedSet as u32),
            _ if command.spec.id == CommandId::XRead => WakeCondition::Kind(Kind::Stream as u32),
            _ => WakeCondition::AnyChange,
        }
    }

    /// Encodes the condition as the number in a [`Wait`](dstore_transaction::messages::Wait).
    pub fn encode(self) -> u32 {
        match self {
            WakeCondition::AnyChange => 0,
            WakeCondition::Kind(kind) => kind,
            WakeCondition::Feed => u32::MAX,
        }
    }

    pub(crate) fn decode(number: u32) -> WakeCondition {
        match number {
            0 => WakeCondition::AnyChange,
            u32::MAX => WakeCondition::Feed,
            kind => WakeCondition::Kind(kind),
        }
    }

    /// Whether a change to a key should wake the client. `record` is the key's new main record, which holds the value's type, or `None` if
    /// the key was deleted.
    pub(crate) fn is_met_by(self, record: Option<&[u8]>) -> bool {
        self == WakeCondition::AnyChange
            || value_kind(record).is_some_and(|kind| self == WakeCondition::Kind(kind as u32))
    }

    /// Whether the woken client may change the key. False for XREAD, which consumes nothing.
    pub(crate) fn waiter_may_write(self) -> bool {
        self != WakeCondition::Kind(Kind::Stream as u32)
    }
}

/// Whether `record`, a key's main record, describes a list, sorted set or stream. Blocking commands wait for these types.
pub fn may_serve_blocked_client(record: Option<&[u8]>) -> bool {
    matches!(value_kind(record), Some(Kind::List | Kind::SortedSet | Kind::Stream))
}

fn value_kind(record: Option<&[u8]>) -> Option<Kind> {
    Some(Head::decode(record?).ok()?.kind)
}

/// Whether the command is XREADGROUP, whose blocked client gets an error as soon as the stream is deleted or replaced.
pub(crate) fn is_consumer_group_read(command: &Command) -> bool {
    command.spec.id == CommandId::XReadGroup
}

/// Whether a blocking command pushes its element to another key, as BLMOVE does.
pub fn is_blocking_move(command: &Command) -> bool {
    matches!(command.spec.id, CommandId::BLMove | CommandId::BRPopLPush)
}

/// The destination key of a BLMOVE or BRPOPLPUSH.
pub fn blocking_move_destination(batch: &Batch) -> Option<KeyBuf> {
    batch.commands().find(|command| is_blocking_move(command))?.data_keys().last()
}
