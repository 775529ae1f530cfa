//! [`Session`]: the state of one connected client: its pending replies, in order, and its commands in progress.
//!
//! ```text
//!  request ──plan──> Slot::Ready                                   (answered here)
//!               └──> Slot::Pending + Item in `unsent` ──batch──> outstanding ──outcome──> reply
//! ```
//!
//! Invariants: each pending slot belongs to one item of `outstanding` or `unsent`, in the same order. A reply is sent
//! when its slot is the first. Only one batch is outstanding at a time.
//!
//! A session can stand still for several reasons:
//!
//! | state | begins | ends | meanwhile |
//! |---|---|---|---|
//! | `paused` | too much waits, or a password must wait | little waits | its socket is not read |
//! | `barrier` | a blocking command, a change of users, or EXEC with one or with commands that change the session | their reply | requests wait in `backlog` |
//! | `rest` | see [`Rest`] | `Gateway::wake_one`, or an event | the same |
//! | `postponed` | CLIENT PAUSE | `Gateway::end_pause` | the same |
//! | `stalled` | the client reads slowly | `Gateway::go_on` | no batch is formed |
//! | `closes_behind_reply` | CLIENT KILL of itself | the reply | it then becomes `closing` |
//! | `closing` | QUIT, an error, the node stops | the last reply | no request is accepted |
//!
//! A session with work is in one of the gateway's lists: `ready` or `later` (`queued` is set), then, if its batch cannot
//! be sent or its outcome is lost, `held`, `retried` or `doomed`.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dstore_acl::User;
use dstore_raft::Time;
use dstore_resp::{ARG_OVERHEAD_BYTES, CommandSpec, ProtocolVersion, Reply};
use dstore_storage::{RangeId, Term};
use dstore_wire::large_answer::KeptAnswer;
use dstore_wire::{Batch, Item, SessionId, Watched, Work, bytes_of, publishes};

use crate::facts::ClientAddress;
use crate::latest::ask_first;
use crate::message_order::Unfenced;
use crate::rest::Rest;
use crate::routes::Routes;
use crate::slot::Slot;
use crate::topics::Listening;
use crate::tracking::Tracking;

/// The state of one client.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: SessionId,
    pub(crate) address: ClientAddress,
    pub(crate) connected_us: u64,
    pub(crate) active_us: u64,
    pub(crate) db: u8,
    pub(crate) resp: ProtocolVersion,
    pub(crate) name: Bytes,
    pub(crate) lib_name: Bytes,
    pub(crate) lib_version: Bytes,
    /// Whether it may send commands: it has authenticated, or needs not.
    pub(crate) authenticated: bool,
    /// Whose rights it has.
    pub(crate) user: Arc<User>,
    pub(crate) last_command: Option<&'static CommandSpec>,
    pub(crate) multi: Option<Multi>,
    /// Watched keys, each with the number of its transaction.
    pub(crate) watched: Vec<(u64, Watched)>,
    /// Incremented by each transaction and UNWATCH, so that keys watched earlier do not affect later transactions.
    pub(crate) transaction: u64,
    /// WATCH commands without a reply yet.
    pub(crate) watches_pending: usize,
    /// Replies still owed, in request order.
    pub(crate) slots: VecDeque<Slot>,
    /// Memory of the invalidations among them.
    pub(crate) void_bytes: usize,
    /// Work that is not in a batch yet, in order.
    pub(crate) unsent: VecDeque<Unsent>,
    /// The batch in progress.
    pub(crate) outstanding: Option<Outstanding>,
    /// When the last batch finished: the timeout of the requests queued behind it starts then.
    pub(crate) answered: Time,
    /// The number for the next piece of work.
    pub(crate) next_number: u64,
    /// Whether the session is in the gateway's queue.
    pub(crate) queued: bool,
    /// Whether the client reads too slowly: none of its work is started.
    pub(crate) stalled: bool,
    /// Bytes of replies sent in turn `burst_turn` of the loop.
    pub(crate) burst_bytes: usize,
    pub(crate) burst_turn: u64,
    /// Whether the session or its rights may change before the work in progress ends. Until then requests wait in `backlog`.
    pub(crate) barrier: bool,
    pub(crate) backlog: VecDeque<Vec<Bytes>>,
    /// The error for invalid input that came behind them.
    pub(crate) refusal: Option<Reply>,
    /// Memory of owed replies and waiting requests.
    pub(crate) bytes: usize,
    /// Whether reading is paused because too much waits; see [`Session::waits_too_much`].
    pub(crate) paused: bool,
    /// The CLIENT REPLY mode, and whether the current request gets no reply.
    pub(crate) replies: Replies,
    pub(crate) muted: bool,
    /// Set while the session rests; its requests wait in `backlog`.
    pub(crate) rest: Option<Rest>,
    /// Whether the pause before its password check is over.
    pub(crate) may_guess: bool,
    /// When the gateway must look at it again.
    pub(crate) wakes_at: Option<Time>,
    /// Whether CLIENT PAUSE holds its requests, also in `backlog`.
    pub(crate) postponed: bool,
    /// Its subscriptions.
    pub(crate) listening: Listening,
    /// The paths on which its messages may still travel.
    pub(crate) unfenced: Unfenced,
    /// Its CLIENT TRACKING options, if enabled.
    pub(crate) tracking: Option<Box<Tracking>>,
    /// Whether it is in MONITOR mode.
    pub(crate) monitors: bool,
    /// CLIENT NO-EVICT: it is evicted last when clients use too much memory.
    pub(crate) no_evict: bool,
    /// Whether it closes after the reply to the current request.
    pub(crate) closes_behind_reply: bool,
    /// Whether it accepts no more requests and closes after the last reply, as after QUIT.
    pub(crate) closing: bool,
    /// Whether the client has closed its sending side. It is probably gone, so it must not wait for data any more.
    pub(crate) end_announced: bool,
    /// Whether a leader on another node may have a request record or a blocked command of this session.
    pub(crate) recorded: bool,
}

/// A session's requests are no longer read when this many replies are owed. Deep enough for usual pipelines; small
/// enough that a flood of requests costs only kilobytes.
const SLOTS_MAX: usize = 4096;

/// The same limit for the memory of those replies and their requests.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// Estimated overhead of a waiting request or reply, in bytes.
const WAITING_OVERHEAD_BYTES: usize = 256;

/// Maximum bytes of arguments and items in a batch; a single larger item is allowed. The rest goes into the next batch.
const BATCH_BYTES_MAX: usize = 1 << 20;
const BATCH_ITEMS_MAX: usize = 1024;

/// A MULTI that is being queued.
#[derive(Debug, Default)]
pub(crate) struct Multi {
    pub(crate) commands: Vec<(&'static CommandSpec, Vec<Bytes>)>,
    pub(crate) bytes: usize,
    /// Number of arguments of all commands.
    pub(crate) args: usize,
    /// Their total weight: commands on several keys count more than once.
    pub(crate) weight: usize,
    /// Whether a command could not be queued: EXEC returns EXECABORT.
    pub(crate) aborted: bool,
}

impl Multi {
    /// Whether it has a PUBLISH.
    pub(crate) fn publishes(&self) -> bool {
        self.commands.iter().any(|(spec, _)| publishes(spec))
    }
}

/// The mode of CLIENT REPLY.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replies {
    /// Send all replies.
    On,
    /// Send no replies.
    Off,
    /// Skip the reply to the next request.
    SkipNext,
}

/// Work that waits for a batch.
#[derive(Debug)]
pub(crate) struct Unsent {
    pub(crate) item: Item,
    /// For a block: the transaction whose watched keys it checks.
    pub(crate) transaction: Option<u64>,
}

/// The batch in progress.
#[derive(Debug)]
pub(crate) struct Outstanding {
    /// The range that it is for, until its result is known.
    pub(crate) range: RangeId,
    pub(crate) batch: Arc<Batch>,
    pub(crate) bytes: usize,
    /// The client gets an error at this time if there is no result.
    pub(crate) deadline: Time,
    /// When its leader was last asked about it.
    pub(crate) asked_at: Time,
    pub(crate) place: Place,
    /// Whether a leader that never answered may have executed it.
    pub(crate) maybe_executed: bool,
    /// Whether it was sent to another node, which may have a request record.
    pub(crate) travelled: bool,
    /// Whether it needs the leader because a follower could not answer it.
    pub(crate) needs_leader: bool,
    /// The client's actual request, if this batch only looks something up for it: see [`super::latest`].
    pub(crate) then: Option<Item>,
}

/// The location of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// Held: no leader is known.
    Held,
    /// At a range on this node.
    Here,
    /// At the leader of a term on another node.
    Sent { token: u64, leader: u64, term: Term },
    /// Executed. Another node keeps the answer until it is fetched.
    Kept(KeptAnswer),
}

impl Session {
    pub(crate) fn new(id: SessionId, address: ClientAddress, now_us: u64, user: &Arc<User>) -> Session {
        Session {
            id,
            address,
            connected_us: now_us,
            active_us: now_us,
            db: 0,
            resp: ProtocolVersion::Resp2,
            name: Bytes::new(),
            lib_name: Bytes::new(),
            lib_version: Bytes::new(),
            authenticated: user.is_open(),
            user: user.clone(),
            last_command: None,
            multi: None,
            watched: Vec::new(),
            transaction: 0,
            watches_pending: 0,
            slots: VecDeque::new(),
            void_bytes: 0,
            unsent: VecDeque::new(),
            outstanding: None,
            answered: Time::default(),
            next_number: 1,
            queued: false,
            stalled: false,
            burst_bytes: 0,
            burst_turn: 0,
            barrier: false,
            backlog: VecDeque::new(),
            refusal: None,
            bytes: 0,
            paused: false,
            replies: Replies::On,
            muted: false,
            rest: None,
            may_guess: false,
            wakes_at: None,
            postponed: false,
            listening: Listening::default(),
            unfenced: Unfenced::default(),
            tracking: None,
            monitors: false,
            no_evict: false,
            closes_behind_reply: false,
            closing: false,
            end_announced: false,
            recorded: false,
        }
    }

    /// Whether a new request must wait.
    pub(crate) fn holds(&self) -> bool {
        self.barrier || self.postponed || self.rest.is_some()
    }

    /// Whether it is a RESP2 client with subscriptions: messages could not be distinguished from replies.
    pub(crate) fn takes_messages_alone(&self) -> bool {
        self.resp == ProtocolVersion::Resp2 && self.listening.is_any()
    }

    /// Whether its batch in progress is a blocking command.
    pub(crate) fn waits_in_line(&self) -> bool {
        self.outstanding.as_ref().is_some_and(|outstanding| outstanding.batch.waiting_command().is_some())
    }

    /// Whether it is blocked: by a command that waits for data or for time, or by CLIENT PAUSE.
    pub(crate) fn is_blocked(&self) -> bool {
        self.rest.is_some() || self.postponed || self.waits_in_line()
    }

    /// For a session that waits for data: whether its reply may bring a copy of a key that is no longer tracked.
    pub(crate) fn may_get_copies(&self) -> bool {
        self.outstanding.as_ref().is_some_and(|outstanding| !outstanding.batch.writes())
    }

    /// Whether no reply is owed and no request waits.
    pub(crate) fn is_done(&self) -> bool {
        self.slots.is_empty() && self.backlog.is_empty() && self.rest.is_none() && self.refusal.is_none()
    }

    /// Begins the next request: decides whether it gets a reply.
    pub(crate) fn begin_request(&mut self) {
        self.muted = self.replies != Replies::On;
        if self.replies == Replies::SkipNext {
            self.replies = Replies::On;
        }
    }

    /// Whether reading must stop. Before authentication only one request may wait.
    pub(crate) fn waits_too_much(&self) -> bool {
        let many = self.slots.len() + self.backlog.len() >= SLOTS_MAX || self.bytes >= WAITING_BYTES_MAX;
        many || (!self.authenticated && !self.backlog.is_empty())
    }

    /// Whether reading may resume.
    pub(crate) fn waits_little(&self) -> bool {
        let few = self.slots.len() + self.backlog.len() < SLOTS_MAX / 2 && self.bytes < WAITING_BYTES_MAX / 2;
        let guesses = matches!(self.rest, Some(Rest::Guess(_)));
        few && !guesses && (self.authenticated || self.backlog.is_empty())
    }

    /// Approximate memory of its requests, replies and queued transaction.
    pub(crate) fn memory_bytes(&self) -> usize {
        let waiting = self.slots.len() + self.backlog.len() + self.unsent.len();
        let queued = self.multi.as_ref().map_or(0, |multi| {
            multi.bytes + multi.args * ARG_OVERHEAD_BYTES + multi.commands.len() * WAITING_OVERHEAD_BYTES
        });
        let watched: usize = self.watched.iter().map(|(_, watched)| watched.key.len() + size_of::<Watched>()).sum();
        let tracking = self.tracking.as_ref().map_or(0, |tracking| tracking.bytes());
        self.bytes + waiting * WAITING_OVERHEAD_BYTES + queued + watched + self.listening.bytes + tracking
    }

    /// Drops the queued commands and watched keys.
    pub(crate) fn end_transaction(&mut self) {
        self.multi = None;
        self.unwatch();
    }

    /// Drops the keys watched for the next transaction. A transaction in progress keeps its own.
    pub(crate) fn unwatch(&mut self) {
        let current = self.transaction;
        self.watched.retain(|(transaction, _)| *transaction != current);
        self.transaction += 1;
    }

    /// Whether keys are watched, or about to be, for the next transaction.
    pub(crate) fn watches(&self) -> bool {
        self.watches_pending > 0 || self.watched.iter().any(|(transaction, _)| *transaction == self.transaction)
    }

    /// Whether a transaction still needs the keys watched under number `transaction`.
    pub(crate) fn awaits_watched(&self, transaction: u64) -> bool {
        transaction == self.transaction || self.unsent.iter().any(|unsent| unsent.transaction == Some(transaction))
    }

    /// Forms the next batch, for one range, if there is work and no batch in progress.
    pub(crate) fn take_batch(&mut self, timeout: std::time::Duration, routes: &Routes) -> bool {
        if self.stalled || self.outstanding.is_some() || self.unsent.is_empty() {
            return false;
        }
        let mut items = Vec::with_capacity(self.unsent.len().min(BATCH_ITEMS_MAX));
        let (mut bytes, mut has_watch) = (0, false);
        let mut deadline = None;
        let range = routes.range_of(&self.unsent[0].item.work);
        while let Some(next) = self.unsent.front() {
            let more = next.item.work.bytes();
            let wait = match &next.item.work {
                Work::One(command) => command.waits().map(|wait| wait.timeout),
                _ => None,
            };
            let full = items.len() >= BATCH_ITEMS_MAX || (bytes > 0 && bytes + more > BATCH_BYTES_MAX);
            // A blocking command gets its own batch, since it has its own timeout.
            let full = full || (wait.is_some() && !items.is_empty());
            let full = full || (!items.is_empty() && routes.range_of(&next.item.work) != range);
            // The versions for a transaction must be known before it is sent.
            if full || (has_watch && next.transaction.is_some()) {
                break;
            }
            let Some(Unsent { mut item, transaction }) = self.unsent.pop_front() else { break };
            if wait.is_some() {
                // Its timeout starts when the requests before it are answered.
                item.arrived = item.arrived.max(self.answered);
            }
            deadline.get_or_insert(item.arrived.max(self.answered) + timeout + wait.unwrap_or_default());
            bytes += more;
            has_watch |= matches!(item.work, Work::Watch { .. });
            if let (Work::Block { watched, .. }, Some(wanted)) = (&mut item.work, transaction) {
                watched.extend(self.watched.extract_if(.., |(of, _)| *of == wanted).map(|(_, watched)| watched));
            }
            items.push(item);
            if wait.is_some() {
                break;
            }
        }
        let then = ask_first(&mut items);
        let batch = Arc::new(Batch { first: self.next_number, items });
        self.outstanding = Some(Outstanding {
            range,
            batch,
            bytes,
            deadline: deadline.expect("there was work"),
            asked_at: Time::default(),
            place: Place::Held,
            maybe_executed: false,
            travelled: false,
            needs_leader: false,
            then,
        });
        true
    }

    /// The first `done` items of the batch are finished; the rest returns to the front of the queue. Returns the bytes
    /// of the finished items.
    pub(crate) fn finish_batch(&mut self, outstanding: &Outstanding, done: usize) -> usize {
        let (items, rest) = outstanding.batch.items.split_at(done);
        self.next_number = outstanding.batch.first + done as u64;
        for item in rest.iter().rev() {
            self.unsent.push_front(Unsent { item: item.clone(), transaction: None });
        }
        let bytes = items.iter().map(|item| item.work.bytes()).sum();
        self.bytes -= bytes;
        bytes
    }

    /// Resets the session to its initial state, for RESET. Replies still owed are kept.
    pub(crate) fn reset(&mut self, default: &Arc<User>) {
        (self.authenticated, self.user) = (default.is_open(), default.clone());
        self.db = 0;
        self.resp = ProtocolVersion::Resp2;
        self.name = Bytes::new();
        (self.replies, self.muted) = (Replies::On, false);
        (self.monitors, self.no_evict) = (false, false);
        self.end_transaction();
    }

    /// Forgets the requests that wait: the client has said goodbye before them.
    pub(crate) fn drop_backlog(&mut self) {
        self.bytes -= self.backlog.drain(..).map(|args| bytes_of(&args)).sum::<usize>();
        self.refusal = None;
    }

    /// Holds a request before all others that wait.
    pub(crate) fn hold_first(&mut self, args: Vec<Bytes>) {
        self.bytes += bytes_of(&args);
        self.backlog.push_front(args);
    }

    /// Holds a request after those that wait.
    pub(crate) fn hold(&mut self, args: Vec<Bytes>) {
        self.bytes += bytes_of(&args);
        self.backlog.push_back(args);
    }
}

/// The sessions of a node; lookup by id in constant time.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    slots: slab::Slab<Session>,
    last_client: u64,
}

impl Sessions {
    /// Creates the table for a node. Client ids begin with twenty bits of the node's id, so they are unique in the
    /// cluster. They stay below 2^53, the limit of exact integers in JavaScript.
    pub(crate) fn of_node(node: u64) -> Sessions {
        Sessions { slots: slab::Slab::new(), last_client: node >> 44 << 32 }
    }

    pub(crate) fn open(&mut self, address: ClientAddress, now_us: u64, user: &Arc<User>) -> SessionId {
        self.last_client += 1;
        let entry = self.slots.vacant_entry();
        let slot = u32::try_from(entry.key()).expect("connections are bounded far below 2^32");
        let id = SessionId::new(slot, self.last_client);
        entry.insert(Session::new(id, address, now_us, user));
        id
    }

    pub(crate) fn close(&mut self, id: SessionId) -> Option<Session> {
        self.get(id).is_some().then(|| self.slots.remove(id.slot()))
    }

    pub(crate) fn get(&self, id: SessionId) -> Option<&Session> {
        self.slots.get(id.slot()).filter(|session| session.id == id)
    }

    pub(crate) fn get_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        self.slots.get_mut(id.slot()).filter(|session| session.id == id)
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// All sessions in arbitrary order, including those that are closing.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Session> {
        self.slots.iter().map(|(_, session)| session)
    }

    /// The same, to change them.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Session> {
        self.slots.iter_mut().map(|(_, session)| session)
    }

    /// All sessions in the order in which they connected.
    pub(crate) fn by_age(&self) -> Vec<&Session> {
        let mut all: Vec<_> = self.iter().collect();
        all.sort_by_key(|session| session.id.client());
        all
    }
}
