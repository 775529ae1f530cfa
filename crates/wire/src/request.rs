//! [`Request`]: a batch sent to a range; and [`Outcome`], its result.

use std::sync::Arc;

use bytes::Bytes;
use dstore_call::{Message, ScriptCalls};
use dstore_resp::CommandId;
use dstore_rpc::RequestId;

use crate::batch::{Batch, Command, Done, publishes};
use crate::channels::Cause;
use crate::execute::Hint;
use crate::origin::{Origin, SessionLane};
use crate::placement::FinishedPart;
use crate::refusal::Refused;
use crate::reply_budget::Charge;

/// The receiver of an outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyTo {
    /// A lane of one of this node's sessions.
    Session(SessionLane),
    /// A call from another node's gateway.
    Peer {
        /// The call.
        request: RequestId,
        /// The gateway wants to fetch an answer of more bytes than this as a [large one](crate::large_answer). None if its version cannot.
        fetches_above: Option<u32>,
    },
}

/// A gateway's request to a range to execute a batch.
#[derive(Clone, Debug)]
pub struct Request {
    /// The receiver of the outcome.
    pub reply_to: ReplyTo,
    /// The connection that it comes from.
    pub origin: Origin,
    /// Whether the range keeps a record of the result, since the batch may be resent through another path.
    pub is_remembered: bool,
    /// Why it goes to this receiver.
    pub routing: Routing,
    /// The work.
    pub batch: Arc<Batch>,
}

/// Why a gateway sends a request to its receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Routing {
    /// A range has all keys that it names; or none has, and the receiver is the coordinator.
    #[default]
    Direct,
    /// It needs several ranges, and contends with other work. The range is their *home*: it gives all of it to its node's coordinator.
    ToHome,
    /// A range has returned it, so the coordinator does not send it to another.
    Returned,
    /// It is one write that is too long for the event loop, and the receiver is the coordinator.
    Long,
}

/// A range's answer to a request.
#[derive(Debug)]
pub struct Outcome {
    /// The receiver.
    pub reply_to: ReplyTo,
    /// The connection that the batch came from.
    pub origin: Origin,
    /// The requested batch.
    pub batch: Arc<Batch>,
    /// The results of the first items, at least one; or why nothing was done, as far as the range knows.
    pub result: Result<Vec<Done>, Refused>,
    /// Counts results that have waited for their entry, until the receiver counts them.
    pub charge: Option<Arc<Charge>>,
}

/// What a range tells its node's gateway besides outcomes.
#[derive(Debug)]
pub enum Told {
    /// Publish this message to the subscribers of its channel.
    Message(Box<Outgoing>),
    /// This message will not be published, although its write may be committed.
    Lost(Box<Message>),
    /// Entries have changed keys. The node decides what its own clients and other nodes must hear.
    Applied(AppliedChanges),
    /// A client has flushed databases that were empty: clients at all nodes drop their caches, as after any flush.
    FlushedNothing,
    /// The leader has proposed an entry that changes these keys, each for one connection.
    Proposed(dstore_storage::Position, Vec<(Bytes, Origin)>),
    /// Scripts have called these commands. Told before their outcome, which goes to this receiver.
    ScriptCalls(ReplyTo, Box<ScriptCalls>),
    /// Told before the refusal that goes to this receiver.
    Hint(ReplyTo, Box<Hint>),
}

/// A message, and the work that has sent it.
#[derive(Clone, Debug)]
pub struct Outgoing {
    /// The message.
    pub message: Message,
    /// None if no client has caused it, as for a key that expires.
    pub cause: Option<Cause>,
}

impl From<Message> for Outgoing {
    fn from(message: Message) -> Outgoing {
        Outgoing { message, cause: None }
    }
}

impl Request {
    /// Its outcome with this result.
    pub fn outcome(self, result: Result<Vec<Done>, Refused>) -> Outcome {
        Outcome { reply_to: self.reply_to, origin: self.origin, batch: self.batch, result, charge: None }
    }

    /// Names item `at` of the batch as the cause of these messages, which must be all of its messages.
    pub fn sign(&self, at: usize, messages: &mut [Outgoing]) {
        let may_be_copied = self.publishing(at).next().is_some();
        for (place, outgoing) in (1..).zip(messages) {
            outgoing.cause = Some(self.cause(at, if may_be_copied { place } else { 0 }));
        }
    }

    /// Copies of what the PUBLISH commands of item `at` have sent. It has run earlier with this result, and its leader may have
    /// stopped before it could send them.
    pub fn copies(&self, at: usize, done: &Done) -> Vec<Outgoing> {
        if !matches!(done, Done::Block(Some(_))) {
            return Vec::new();
        }
        let copy = |(place, Command { spec, args, .. }): (u64, &Command)| {
            let is_shard = spec.id == CommandId::SPublish;
            let message = Message { is_shard, channel: args[1].clone(), payload: args[2].clone() };
            Outgoing { message, cause: Some(Cause { is_copy: true, ..self.cause(at, place) }) }
        };
        (1..).zip(self.publishing(at)).map(copy).collect()
    }

    fn publishing(&self, at: usize) -> impl Iterator<Item = &Command> {
        self.batch.items[at].work.commands().iter().filter(|command| publishes(command.spec))
    }

    fn cause(&self, at: usize, place: u64) -> Cause {
        let (node, incarnation, connection) =
            (self.origin.node.0, self.origin.incarnation.0, self.origin.lane.encode());
        Cause { node, incarnation, connection, item: self.batch.first + at as u64, place, is_copy: false }
    }
}

impl Cause {
    /// The connection that has sent the message.
    pub fn origin(&self) -> Origin {
        Origin::from_numbers(self.node, self.incarnation, self.connection)
    }
}

/// What a replica has applied in a turn, for clients that cache keys.
#[derive(Debug, Default)]
pub struct AppliedChanges {
    /// The entries that have changed keys or finished transactions.
    pub entries: Vec<AppliedEntry>,
    /// Whether it has skipped entries, as with a snapshot.
    pub has_gap: bool,
    /// Whether this node leads, or led when some of them were committed. Then it must tell the other nodes.
    pub are_led: bool,
}

/// The changes of one log entry.
#[derive(Debug)]
pub struct AppliedEntry {
    /// Its index.
    pub index: dstore_storage::LogIndex,
    /// All its changes.
    pub touched: Touched,
    /// The transactions that it finishes. Their keys come first, in this order.
    pub finished: Vec<FinishedPart>,
}

/// Keys changed by applied entries, for clients that cache keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Touched {
    /// The head records of written and deleted keys, each with the connection that changed it if that is known and the only one.
    pub keys: Vec<(Bytes, Option<Origin>)>,
    /// Whether any key may have changed.
    pub all: bool,
}

impl Touched {
    /// Adds later changes.
    pub fn append(&mut self, later: Touched) {
        self.keys.extend(later.keys);
        self.all |= later.all;
    }
}
