//! [`Session`]: one connected client, the replies that it is owed, and its requests that have not started.
//!
//! ```text
//!  request ──> backlog (while blocked) ──> Slot::Ready                    answered here
//!                                     └──> Slot::Pending ──outcome──>     its work is in the dispatcher
//! ```
//!
//! Invariants: each pending slot belongs to one item in the dispatcher, in the same order. A reply is sent when its slot is
//! the first.

mod client;
pub(crate) mod level_20;
mod library;
mod paths;
mod pauses;
mod replica_handshake;
mod slot;
mod table;
mod transaction;
mod wait;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dstore_acl::{PasswordHash, User};
use dstore_raft::Time;
use dstore_resp::{CommandFlags, CommandId, CommandSpec, ProtocolVersion, Reply, resolve};
use dstore_wire::messages::Administer;
use dstore_wire::{SessionId, bytes_of};

pub(crate) use self::client::Client;
pub use self::client::ClientAddress;
pub(crate) use self::level_20::ChunkedRequest;
pub(crate) use self::library::Library;
pub(crate) use self::paths::MessagePaths;
pub(crate) use self::pauses::Held;
pub(crate) use self::replica_handshake::{RdbFilter, ReplicaHandshake};
use self::slot::Slot;
pub(crate) use self::slot::{Expects, Invalidation, Pending, Ready};
pub(crate) use self::table::Sessions;
pub(crate) use self::transaction::{Multi, MultiState, OnceOptions, Step};
pub(crate) use self::wait::Wait;
use crate::output::{Outbox, Output};
use crate::reply::{OrError, SYNTAX, fail};
use crate::run::ReplyRun;

/// A session's requests are no longer read when this many replies are owed. Deep enough for usual pipelines; small
/// enough that a flood of requests costs only kilobytes.
const SLOTS_MAX: usize = 4096;
/// The same limit for the memory of those replies and their requests.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// Estimated overhead of a waiting request or reply, in bytes.
const WAITING_OVERHEAD_BYTES: usize = 256;
/// Maximum memory of invalidations that wait behind a client's replies.
const INVALIDATION_BYTES_MAX: usize = 1 << 20;

/// Why a session starts no further request. Its earlier requests go on; later ones wait in its backlog.
#[derive(Debug, PartialEq)]
pub(crate) enum Blocked {
    /// The session or its rights may change before its last request is answered: see [`Expects::is_barrier`].
    Barrier,
    /// CLIENT PAUSE or KV.PAUSE holds the next request.
    Paused,
    /// The next request is SYNC, or concerns pub/sub: all earlier ones must be answered, and the turn must have time for it.
    EarlierReplies,
    /// The next request may send messages on another path than earlier ones, which must arrive first.
    Fence,
    /// The next request needs data, and the cluster migrates.
    Migration,
    /// The next request has a password, and wrong ones have come from the same address.
    Backoff,
    /// No leader has confirmed this node's users yet: see [`crate::auth::Gate`].
    UsersUnknown,
    /// Its change of users is not in force on all nodes yet.
    UserChange,
    /// Its subscription is not known to all nodes yet.
    Subscribing,
    /// Other nodes have not answered its command about all clients yet, or the inquiry before its next request.
    ClientQuery,
    /// The next request is an INFO, and leaders have not sent their figures yet.
    Figures,
    /// The next request is a SENTINEL, and this node is about to learn the primary.
    PrimaryUnknown,
    /// The node is about to close the connection, and will not execute the next request.
    Handover,
    /// Another thread carries out a step of its backup.
    Backup,
    /// Another thread answers its SYNC. Once the file has begun, the client must get nothing else.
    Rdb { has_begun: bool },
    /// Its FT.CURSOR READ waits for rows from a temporary file.
    CursorRead,
    /// The next request is an EXEC, and the rows for its FT.CURSOR READ have not arrived yet.
    CursorPrefetch,
    /// The node has not answered this KV.SHARDING or KV.CLUSTER yet. The text is audited if it succeeds.
    Operator(Option<Box<str>>),
    /// DEBUG SLEEP.
    Sleep,
    /// WAIT or WAITAOF.
    Wait(Box<Wait>),
}

/// How near a session is to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Open,
    /// The current request has killed its own client or deleted its user.
    LastRequest,
    /// It accepts no more requests and closes after the last reply, as after QUIT.
    Closing,
}

/// How a session came to be its user.
#[derive(Debug, Default)]
pub(crate) struct Login {
    /// The time as of which it was judged: when it connected, or when the users that accepted its password were confirmed.
    pub(crate) at: Time,
    /// The name and the password that it gave, if any.
    pub(crate) credentials: Option<(Bytes, PasswordHash)>,
    /// Whether it was judged by users that no leader has confirmed. It may then only ask for the node's status.
    pub(crate) is_provisional: bool,
}

/// The question about the users that a session's requests last waited for.
#[derive(Debug, Default)]
pub(crate) struct Confirmation {
    pub(crate) question: u64,
    pub(crate) wanted_at: Time,
    /// The number of requests that have arrived since. The answer proves nothing for them.
    pub(crate) later_requests: usize,
}

/// The mode of CLIENT REPLY.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplyMode {
    On,
    Off,
    SkipNext,
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Session {
    id: SessionId,
    pub(crate) client: Client,
    pub(crate) transaction: MultiState,
    pub(crate) paths: MessagePaths,
    pub(crate) login: Login,
    pub(crate) confirmation: Confirmation,
    /// The number of its last item that was answered, apart from those in lanes.
    pub(crate) last_answered: u64,
    user: Arc<User>,
    /// Whether it may send commands: it has authenticated, or needs not.
    is_authenticated: bool,
    phase: Phase,
    blocked: Option<Blocked>,
    backlog: VecDeque<Vec<Bytes>>,
    /// Whether the backlog was dropped after commands were sent ahead, so that these must not return to it.
    has_dropped_backlog: bool,
    /// The error for invalid input that came behind the backlog.
    protocol_error: Option<Reply>,
    /// Replies still owed, in request order.
    slots: VecDeque<Slot>,
    /// Memory of owed replies and unanswered requests, and of the invalidations among the slots.
    bytes: usize,
    invalidation_bytes: usize,
    is_reading: bool,
    /// See [`Output::BufferInput`].
    buffers_input: bool,
    /// The CLIENT REPLY mode, and whether the current request gets no reply.
    reply_mode: ReplyMode,
    is_muted: bool,
    schedule: table::Schedule,
    /// The change by KV.CLUSTER that was audited last, until it is done.
    operation: Option<Box<Administer>>,
}

impl Session {
    fn new(id: SessionId, client: Client, user: &Arc<User>) -> Session {
        Session {
            id,
            client,
            transaction: MultiState::default(),
            paths: MessagePaths::default(),
            login: Login::default(),
            confirmation: Confirmation::default(),
            last_answered: 0,
            user: user.clone(),
            is_authenticated: user.is_open(),
            phase: Phase::Open,
            blocked: None,
            backlog: VecDeque::new(),
            has_dropped_backlog: false,
            protocol_error: None,
            slots: VecDeque::new(),
            bytes: 0,
            invalidation_bytes: 0,
            is_reading: true,
            buffers_input: false,
            reply_mode: ReplyMode::On,
            is_muted: false,
            schedule: table::Schedule::default(),
            operation: None,
        }
    }

    pub(crate) fn id(&self) -> SessionId {
        self.id
    }

    /// The user whose rights it has.
    pub(crate) fn user(&self) -> &Arc<User> {
        &self.user
    }

    /// The database of its next command. Inside MULTI, a queued SELECT counts.
    pub(crate) fn next_db(&self) -> u8 {
        self.transaction.selected().unwrap_or(self.client.db)
    }

    /// Whether its user may run INFO.
    pub(crate) fn may_see_info(&self) -> bool {
        self.user.check(CommandSpec::of(CommandId::Info), &[Bytes::from_static(b"INFO")], self.client.db).is_ok()
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        self.is_authenticated
    }

    pub(crate) fn set_user(&mut self, user: &Arc<User>, is_authenticated: bool) {
        if user.name() != self.user.name() {
            self.end_operation();
        }
        (self.user, self.is_authenticated) = (user.clone(), is_authenticated);
    }

    /// Notes a change by KV.CLUSTER. False if the client only repeats the one that is not done.
    pub(crate) fn begin_operation(&mut self, request: &Administer) -> bool {
        self.operation.replace(Box::new(request.clone())).as_deref() != Some(request)
    }

    pub(crate) fn end_operation(&mut self) {
        self.operation = None;
    }

    pub(crate) fn blocked(&self) -> Option<&Blocked> {
        self.blocked.as_ref()
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.phase == Phase::Closing
    }

    pub(crate) fn is_reading(&self) -> bool {
        self.is_reading
    }

    /// Whether its next command would start at once, by itself, count as a use of its keys, and get a reply.
    pub(crate) fn is_ordinary(&self) -> bool {
        self.blocked.is_none() && self.backlog.is_empty() && self.has_ordinary_modes()
    }

    /// The same but for the barrier of its last command, which is a blocking one.
    pub(crate) fn is_ordinary_behind_barrier(&self) -> bool {
        matches!(self.slots.back(), Some(Slot::Pending(Pending { expects: Expects::Unblocked, .. })))
            && self.blocked == Some(Blocked::Barrier)
            && !self.client.is_half_closed
            && self.has_ordinary_modes()
    }

    #[inline]
    fn has_ordinary_modes(&self) -> bool {
        let is_admitted = self.is_authenticated && self.phase == Phase::Open && !self.login.is_provisional;
        is_admitted && !self.transaction.is_open() && self.reply_mode == ReplyMode::On && !self.client.no_touch
    }

    pub(crate) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    pub(crate) fn backlog_len(&self) -> usize {
        self.backlog.len()
    }

    pub(crate) fn replies_owed(&self) -> usize {
        self.slots.len()
    }

    /// Bytes of owed replies and unanswered requests.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.bytes
    }

    /// Approximate memory of its requests, replies and transaction, with `queued` items in the dispatcher.
    pub(crate) fn memory_bytes(&self, queued: usize) -> usize {
        let waiting = self.slots.len() + self.backlog.len() + queued;
        self.bytes + waiting * WAITING_OVERHEAD_BYTES + self.transaction.memory_bytes()
    }

    /// Whether it waits for the reply to its own change of users.
    pub(crate) fn changes_users(&self) -> bool {
        let changes = |slot: &Slot| matches!(slot, Slot::Pending(Pending { expects: Expects::Users { .. }, .. }));
        self.blocked == Some(Blocked::UserChange) || self.slots.iter().any(changes)
    }

    /// Adds a request to the backlog.
    pub(crate) fn hold(&mut self, args: Vec<Bytes>, out: &mut Outbox) {
        self.bytes += bytes_of(&args);
        self.backlog.push_back(args);
        self.maybe_stop_reading(out);
    }

    /// Keeps the error for invalid input until the backlog has started.
    pub(crate) fn hold_error(&mut self, error: Reply) {
        self.protocol_error = Some(error);
    }

    /// The next request of the backlog or the error behind it, unless the session is blocked.
    #[inline]
    pub(crate) fn next_held(&mut self) -> Option<OrError<Vec<Bytes>>> {
        if self.blocked.is_some() {
            return None;
        }
        if self.phase == Phase::LastRequest {
            self.drop_backlog();
        }
        let Some(args) = self.backlog.pop_front() else { return self.protocol_error.take().map(Err) };
        self.bytes -= bytes_of(&args);
        Some(Ok(args))
    }

    /// Takes the first request of the backlog although the session is blocked, if `accept` returns something for it.
    pub(crate) fn take_held_if<T>(&mut self, accept: impl FnOnce(&[Bytes]) -> Option<T>) -> Option<(T, Vec<Bytes>)> {
        let (accepted, args) = (accept(self.backlog.front()?)?, self.backlog.pop_front()?);
        self.bytes -= bytes_of(&args);
        self.has_dropped_backlog = false;
        Some((accepted, args))
    }

    /// The number of its commands that were [sent ahead](Expects::Ahead).
    #[inline]
    pub(crate) fn slots_ahead(&self) -> usize {
        self.slots.iter().rev().take_while(|slot| slot.is_ahead()).count()
    }

    /// Returns the last command that was sent ahead to the backlog.
    pub(crate) fn take_back(&mut self, args: Vec<Bytes>) {
        let Some(Slot::Pending(Pending { expects: Expects::Ahead, request_bytes, .. })) = self.slots.pop_back() else {
            panic!("no command was sent ahead");
        };
        self.bytes -= request_bytes;
        if !self.has_dropped_backlog {
            self.bytes += bytes_of(&args);
            self.backlog.push_front(args);
        }
    }

    pub(crate) fn drop_backlog(&mut self) {
        self.bytes -= self.backlog.drain(..).map(|args| bytes_of(&args)).sum::<usize>();
        self.protocol_error = None;
        self.has_dropped_backlog = true;
    }

    /// Begins the next request: decides whether it gets a reply.
    pub(crate) fn begin_request(&mut self) {
        self.is_muted = self.reply_mode != ReplyMode::On;
        if self.reply_mode == ReplyMode::SkipNext {
            self.reply_mode = ReplyMode::On;
        }
    }

    /// CLIENT REPLY ON|OFF|SKIP. Only ON has a reply.
    pub(crate) fn set_reply_mode(&mut self, mode: &[u8]) -> OrError<Option<Reply>> {
        match mode.to_ascii_uppercase().as_slice() {
            b"ON" => (self.reply_mode, self.is_muted) = (ReplyMode::On, false),
            b"SKIP" if self.reply_mode != ReplyMode::Off => self.reply_mode = ReplyMode::SkipNext,
            b"OFF" | b"SKIP" => self.reply_mode = ReplyMode::Off,
            _ => return fail(SYNTAX),
        }
        Ok((self.reply_mode == ReplyMode::On).then_some(Reply::OK))
    }

    /// The protocol version for the reply to the current request; none if the client wants no reply.
    pub(crate) fn reply_version(&self) -> Option<ProtocolVersion> {
        (!self.is_muted).then_some(self.client.resp)
    }

    /// Whether the next outcome belongs to the drop of an index in chunks, but not to its first command.
    pub(crate) fn continues_index_drop(&self) -> bool {
        let Some(Slot::Pending(Pending { expects: Expects::Chunk(request), .. })) = self.slots.front() else {
            return false;
        };
        request.continues_index_drop()
    }

    /// Adds a slot for the reply to the current request, which a range executes.
    #[inline]
    pub(crate) fn expect(&mut self, expects: Expects, mut request_bytes: usize, out: &mut Outbox) {
        if expects.is_barrier() {
            if let Expects::Chunk(deletion) = &expects {
                request_bytes += deletion.memory_bytes();
            }
            self.blocked = Some(Blocked::Barrier);
        }
        self.bytes += request_bytes;
        self.slots.push_back(Slot::Pending(Pending { expects, version: self.reply_version(), request_bytes }));
        self.maybe_stop_reading(out);
    }

    /// Queues the reply to the current request behind those still owed. Returns it if it need not wait.
    pub(crate) fn queue_reply(&mut self, reply: Reply, out: &mut Outbox) -> Option<Reply> {
        if self.slots.is_empty() || self.is_muted {
            return Some(reply);
        }
        self.bytes += reply.bytes_len();
        self.slots.push_back(Slot::Ready(Ready::Reply(reply, self.client.resp)));
        self.maybe_stop_reading(out);
        None
    }

    /// Queues an invalidation behind the replies still owed. If too many wait, the client drops everything instead.
    pub(crate) fn queue_invalidation(&mut self, mut keys: Invalidation) {
        if matches!(self.slots.back(), Some(Slot::Ready(Ready::Invalidation(Invalidation::All)))) {
            return;
        }
        if self.invalidation_bytes + keys.bytes_len() > INVALIDATION_BYTES_MAX {
            self.slots.retain(|slot| !matches!(slot, Slot::Ready(Ready::Invalidation(_))));
            (self.invalidation_bytes, keys) = (0, Invalidation::All);
        }
        self.invalidation_bytes += keys.bytes_len();
        // The ranges of one command report one by one, and Redis sends a single message for each prefix.
        if let Invalidation::Prefixed(prefix, names) = &mut keys
            && let Some(earlier) = self.queued_with_prefix(prefix)
        {
            earlier.append(names);
            self.invalidation_bytes -= keys.bytes_len();
        } else {
            self.slots.push_back(Slot::Ready(Ready::Invalidation(keys)));
        }
    }

    /// The keys of the invalidation for a prefix that is queued behind the last reply.
    fn queued_with_prefix(&mut self, prefix: &Bytes) -> Option<&mut Vec<Bytes>> {
        let mut last = self.slots.iter_mut().rev().map_while(|slot| match slot {
            Slot::Ready(Ready::Invalidation(Invalidation::Prefixed(prefix, names))) => Some((prefix, names)),
            _ => None,
        });
        last.find(|(known, _)| *known == prefix).map(|(_, names)| names)
    }

    /// Removes the first slot, unless it waits for an outcome.
    #[inline]
    pub(crate) fn pop_ready(&mut self) -> Option<Ready> {
        let Slot::Ready(ready) = self.slots.pop_front_if(|slot| matches!(slot, Slot::Ready(_)))? else { return None };
        match &ready {
            Ready::Reply(reply, _) => self.bytes -= reply.bytes_len(),
            Ready::Invalidation(keys) => self.invalidation_bytes -= keys.bytes_len(),
        }
        Some(ready)
    }

    /// Removes the first slot, whose outcome has come.
    #[inline]
    pub(crate) fn pop_pending(&mut self) -> Pending {
        let Some(Slot::Pending(pending)) = self.slots.pop_front() else {
            panic!("an outcome came that no reply waits for");
        };
        self.bytes -= pending.request_bytes;
        if pending.expects.is_barrier() && !self.slots.front().is_some_and(Slot::is_ahead) {
            self.blocked = None;
        }
        pending
    }

    /// Sends a reply that no earlier one is owed before.
    #[inline]
    pub(crate) fn send(&mut self, reply: Reply, version: ProtocolVersion, out: &mut Outbox) {
        let bytes = out.reply(self.id, reply, version);
        self.schedule.count_reply(out.turn(), bytes);
    }

    /// The protocol version of the first `count` slots, if each waits for nothing but a command's reply, and they have the same version.
    #[inline]
    pub(crate) fn version_of_plain_replies(&self, count: usize) -> Option<ProtocolVersion> {
        let version_of = |slot: &Slot| match slot {
            Slot::Pending(Pending { expects: Expects::Reply, version, .. }) => *version,
            Slot::Pending(_) | Slot::Ready(_) => None,
        };
        let first = version_of(self.slots.front().filter(|_| (1..=self.slots.len()).contains(&count))?)?;
        self.slots.range(1..count).all(|slot| version_of(slot) == Some(first)).then_some(first)
    }

    /// Sends the replies of the first slots, which must be [plain](Session::version_of_plain_replies).
    #[inline]
    pub(crate) fn send_run(&mut self, run: ReplyRun, out: &mut Outbox) {
        for _ in &run.replies {
            self.pop_pending();
        }
        self.schedule.count_reply(out.turn(), run.bytes);
        out.reply_run(self.id, run);
    }

    /// Sends a message outside the order of replies. It is dropped during SYNC, where it would corrupt the file.
    pub(crate) fn push(&self, reply: Reply, out: &mut Outbox) {
        if !matches!(self.blocked, Some(Blocked::Rdb { .. })) {
            out.push(Output::Reply { session: self.id, reply, version: self.client.resp });
        }
    }

    /// Whether the limits, divided by `divisor`, are reached. Before authentication and during a backoff only one
    /// request may wait.
    #[inline]
    fn is_full(&self, divisor: usize) -> bool {
        self.slots.len() + self.backlog.len() >= SLOTS_MAX / divisor
            || self.bytes >= WAITING_BYTES_MAX / divisor
            || (!self.backlog.is_empty() && (!self.is_authenticated || self.blocked == Some(Blocked::Backoff)))
    }

    #[inline]
    fn maybe_stop_reading(&mut self, out: &mut Outbox) {
        if self.is_full(1) && std::mem::take(&mut self.is_reading) {
            out.push(Output::Pause { session: self.id });
        }
        if !self.is_reading {
            self.review_buffering(out);
        }
    }

    /// A client that waits for data must not take any once it has closed its connection. The end of the connection arrives only behind
    /// all its requests. So these are buffered while the session is paused, up to the size of a request.
    #[cold]
    fn review_buffering(&mut self, out: &mut Outbox) {
        let is_blocking = |args: &Vec<Bytes>| resolve(args).is_ok_and(|spec| spec.flags.has(CommandFlags::BLOCKING));
        let waits_for_data = match (&self.blocked, self.slots.back()) {
            (Some(Blocked::Barrier), Some(Slot::Pending(last))) => {
                matches!(last.expects, Expects::Unblocked | Expects::Ahead)
            }
            (Some(Blocked::Paused), _) => self.backlog.front().is_some_and(is_blocking),
            _ => false,
        };
        let is_on = waits_for_data && !self.is_reading;
        if std::mem::replace(&mut self.buffers_input, is_on) != is_on {
            out.push(Output::BufferInput { session: self.id, is_on });
        }
    }

    /// After replies were sent: reads again if little waits, and closes if they were the last.
    pub(crate) fn after_replies(&mut self, out: &mut Outbox) {
        if !self.is_reading {
            if !self.is_full(2) {
                self.is_reading = true;
                out.push(Output::Resume { session: self.id });
            }
            self.review_buffering(out);
        }
        if self.phase != Phase::Open {
            self.hang_up(out);
        }
    }

    /// Makes the current request the last one.
    pub(crate) fn close_after_request(&mut self) {
        self.phase = self.phase.max(Phase::LastRequest);
        self.drop_backlog();
    }

    /// Accepts no more requests. [`Session::after_replies`] closes it after the last reply.
    pub(crate) fn close_after_replies(&mut self) {
        self.phase = Phase::Closing;
    }

    /// Hangs up if the current request was the last one.
    pub(crate) fn end_request(&mut self, out: &mut Outbox) {
        if self.phase == Phase::LastRequest {
            self.hang_up(out);
        }
    }

    /// Accepts no more requests, and closes after the last reply.
    pub(crate) fn hang_up(&mut self, out: &mut Outbox) {
        self.phase = Phase::Closing;
        if self.slots.is_empty() && self.backlog.is_empty() && self.blocked.is_none() && self.protocol_error.is_none() {
            out.push(Output::Close { session: self.id });
        }
    }

    /// Closes without sending the replies still owed.
    pub(crate) fn abort(&mut self, out: &mut Outbox) {
        self.drop_backlog();
        self.slots.clear();
        (self.blocked, self.bytes, self.invalidation_bytes) = (None, 0, 0);
        self.hang_up(out);
    }

    /// RESET. Replies still owed are kept.
    pub(crate) fn reset(&mut self, default: &Arc<User>) {
        self.set_user(default, default.is_open());
        let client = &mut self.client;
        (client.db, client.resp, client.name, client.no_evict) = (0, ProtocolVersion::Resp2, Bytes::new(), false);
        client.no_touch = false;
        (self.reply_mode, self.is_muted) = (ReplyMode::On, false);
        self.transaction.end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session() -> Session {
        Session::new(SessionId::new(0, 1), Client::default(), &Arc::new(User::default_user(None)))
    }

    #[test]
    fn only_its_own_reply_lifts_a_barrier() {
        let (mut session, out) = (session(), &mut Outbox::default());
        session.expect(Expects::Exec(vec![Step::Range]), 5, out);
        session.expect(Expects::Unblocked, 7, out);
        session.hold(vec!["PING".into()], out);
        session.pop_pending();
        assert_eq!(session.next_held(), None);
        session.pop_pending();
        assert_eq!((session.next_held(), session.waiting_bytes()), (Some(Ok(vec!["PING".into()])), 0));
    }

    #[test]
    fn reading_stops_at_the_limit_and_resumes_below_half_of_it() {
        let (mut session, out) = (session(), &mut Outbox::default());
        (0..SLOTS_MAX).for_each(|_| session.expect(Expects::Reply, 1, out));
        while !session.is_reading() {
            session.pop_pending();
            session.after_replies(out);
        }
        assert_eq!(session.replies_owed(), SLOTS_MAX / 2 - 1);
    }
}
