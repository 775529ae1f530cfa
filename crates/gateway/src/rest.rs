//! [`Rest`]: why the requests of a connection are held.

use dstore_raft::Time;
use dstore_resp::{CommandId, Reply};
use dstore_storage::RangeId;

use crate::gathered::Gathered;
use crate::topics::Topic;

/// Why a connection rests.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Rest {
    /// DEBUG SLEEP, until this time.
    Sleep(Time),
    /// WAIT or WAITAOF for this many replicas, at most until this time.
    Wait {
        command: CommandId,
        replicas: u64,
        until: Time,
        /// The last log entry of each range when everything before the WAIT was answered.
        target: Option<Vec<(RangeId, u64)>>,
    },
    /// CLIENT UNBLOCK has ended a WAIT.
    Ended { command: CommandId, with_error: bool },
    /// The first held request is a pub/sub command: everything before it must be answered first, and this turn must
    /// have time for it.
    Turn,
    /// The first held request waits at a [fence](crate::message_order) for so many nodes, at most until this time.
    Fence { number: u64, senders: usize, until: Time },
    /// A subscription that is confirmed when all nodes know this version, or at this time.
    Subscribe { command: CommandId, topics: Vec<Topic>, version: u64, until: Time },
    /// A change of users, which is answered when all nodes obey it, or at this time.
    Obeyed { reply: Reply, changes: u64, until: Time },
    /// A step of a backup, which another thread carries out.
    BackUp,
    /// The node has just started and does not know the users yet.
    Users,
    /// A command that waits for the answers of other nodes about their clients.
    Gather(Gathered),
    /// The first held request has a password, which is checked at this time.
    Guess(Time),
}

/// CLIENT PAUSE: which commands are held, and until when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    pub(crate) writes_only: bool,
    pub(crate) until: Time,
}
