//! [`Rpc`]: the channels and connections of one loop, and their sockets.
//!
//! Every channel and every accepted connection is a slot with a key. The key is part of its [`LinkId`]s, so the ids of
//! requests and streams tell which slot they belong to. A slot is *touched* when something was done to it;
//! `turn::settle` then delivers its events to the application, carries out its actions, and sends its output. `settle`
//! never runs inside a callback of the application, so callbacks do not nest.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use async_task::Task;
use bytes::Bytes;
use dstore_net::{Application, ConnectionId, Net, Target, TimerId};
use prost::Message;

use super::remote::{Commands, Pending, Remote};
use super::slot::{CHANNEL_SHIFT, Side, Slot, key_of};
use super::tasks::Tasks;
use crate::channel::{Channel, ChannelState, Route};
use crate::config::{Admission, Config};
use crate::connection::{CallId, CallOptions, Connection, LinkId, SendError, StreamId, TraceId};
use crate::entropy::Entropy;
use crate::identity::{Incarnation, Lane, NodeId};
use crate::keys::{PublicKey, Secret};
use crate::metrics::Metrics;
use crate::peer::{Peer, Refusal};
use crate::service::{Answer, CallMethod, MessageMethod, Outcome};
use crate::status::{Code, Execution, Status};

/// Callback that receives the result of a call.
type Done<A> = Box<dyn FnOnce(&mut A, &mut Net<A>, Result<Bytes, Status>)>;

/// A named peer, and the keys of its two channels.
#[derive(Debug)]
pub(super) struct Named {
    pub(super) target: Target,
    messages: u64,
    bulk: u64,
    /// The latest process of the peer that was connected: its incarnation and process number.
    latest: Option<(Incarnation, u64)>,
}

/// State of a peer, for operators.
#[derive(Clone, Debug)]
pub struct PeerState {
    /// Its address.
    pub target: Target,
    /// The channel for calls and messages.
    pub messages: ChannelState,
    /// The channel for streams.
    pub bulk: ChannelState,
}

/// Handle of a call made with [`Rpc::call`], for cancelling it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallHandle {
    pub(super) key: u64,
    pub(super) call: CallId,
}

/// The channels and connections of one loop. See the [module](super).
pub struct Rpc<A: Application> {
    pub(super) config: Arc<Config>,
    admission: Admission,
    entropy: Entropy,
    pub(super) slots: BTreeMap<u64, Slot>,
    pub(super) peers: BTreeMap<NodeId, Named>,
    channels: u64,
    accepted: u64,
    pub(super) waiting: BTreeMap<CallHandle, Done<A>>,
    /// Calls that could not be started.
    pub(super) failed: VecDeque<(Done<A>, Status)>,
    pub(super) touched: Vec<u64>,
    /// Slots with output that does not fit into their socket's queue.
    pub(super) blocked: BTreeSet<u64>,
    /// Number of turns that have ended.
    pub(super) turn: u64,
    pub(super) timer: Option<(TimerId, Instant)>,
    /// Whether the timer may have to be rearmed.
    pub(super) timer_stale: bool,
    pub(super) tasks: Tasks,
    pub(super) commands: Rc<Commands>,
    /// Calls made by futures, by their token.
    pub(super) remote_calls: BTreeMap<u64, CallHandle>,
    pub(super) sleeps: BTreeMap<(Instant, u64), Rc<Pending<()>>>,
    pub(super) sleepers: BTreeMap<u64, Instant>,
    /// The answer sent to clients that speak another protocol.
    pub(super) answer_to_others: Bytes,
    /// Counters of slots that no longer exist.
    pub(super) ended: Metrics,
}

impl<A: Application> Rpc<A> {
    /// Creates an `Rpc` without peers. `seed` comes from the operating system's random source; `admission` is shared
    /// with the other loops of the node.
    pub fn new(config: Config, admission: Admission, seed: [u8; 32], now: Instant) -> Rpc<A> {
        Rpc {
            config: Arc::new(config),
            admission,
            entropy: Entropy::new(seed),
            slots: BTreeMap::new(),
            peers: BTreeMap::new(),
            channels: 0,
            accepted: 0,
            waiting: BTreeMap::new(),
            failed: VecDeque::new(),
            touched: Vec::new(),
            blocked: BTreeSet::new(),
            turn: 0,
            timer: None,
            timer_stale: false,
            tasks: Tasks::new(),
            commands: Commands::new(now),
            remote_calls: BTreeMap::new(),
            sleeps: BTreeMap::new(),
            sleepers: BTreeMap::new(),
            answer_to_others: Bytes::new(),
            ended: Metrics::default(),
        }
    }

    /// Sets the answer sent to clients that speak another protocol, before their connection is closed. It should be an
    /// error message in the protocol they are likely to speak. By default nothing is sent.
    pub fn set_answer_to_others(&mut self, answer: Bytes) {
        self.answer_to_others = answer;
    }

    /// Adds a peer, or changes its address. A new address takes effect at once: connections to the old one are closed.
    pub fn set_peer(&mut self, now: Instant, node: NodeId, target: impl Into<Target>) {
        let target = target.into();
        if let Some(named) = self.peers.get_mut(&node) {
            if named.target != target {
                named.target = target;
                for key in [named.messages, named.bulk] {
                    self.with_channel(key, |channel| channel.readdress(now));
                }
            }
            return;
        }
        let (messages, bulk) = (self.add_channel(node, Lane::Messages), self.add_channel(node, Lane::Bulk));
        self.peers.insert(node, Named { target, messages, bulk, latest: None });
    }

    /// Forgets that this start of a peer is its latest. The caller has found that it runs on a copy, so an earlier start that still
    /// runs on the original may connect again.
    pub fn disown(&mut self, node: NodeId, incarnation: Incarnation) {
        if let Some(named) = self.peers.get_mut(&node) {
            named.latest.take_if(|(latest, _)| *latest == incarnation);
        }
    }

    /// Binds a node's id to its key. From now on, nobody can connect in its name with another. Connections that have done so end.
    pub fn set_key(&mut self, now: Instant, node: NodeId, key: PublicKey) {
        self.config.known_keys.set(node, key);
        let forged = |slot: &Slot| {
            let peer = slot.connection().and_then(Connection::peer);
            peer.is_some_and(|peer| peer.identity.node == node && peer.key != key)
        };
        let forged: Vec<u64> = self.slots.iter().filter(|(_, slot)| forged(slot)).map(|(key, _)| *key).collect();
        for slot in forged {
            self.refuse(now, slot, Refusal::Key(node));
            self.with_channel(slot, |channel| channel.shut(now, &Refusal::Key(node).to_string()));
        }
    }

    /// Replaces the secrets of guests.
    pub fn set_invitations(&mut self, secrets: Vec<Secret>) {
        self.config.invitations.replace(secrets);
    }

    /// Handles a connection that `node` has dialed.
    pub(super) fn peer_is_back(&mut self, now: Instant, node: NodeId) {
        if let Some(named) = self.peers.get(&node) {
            self.with_channel(named.messages, |channel| channel.peer_is_back(now));
        }
    }

    fn add_channel(&mut self, node: NodeId, lane: Lane) -> u64 {
        self.channels += 1;
        let key = self.channels << CHANNEL_SHIFT;
        let route = Route { lane, expected: Some(node), links_above: LinkId(key) };
        let channel = Channel::new(self.config.clone(), self.admission.clone(), self.entropy.fork(), route);
        self.slots.insert(key, Slot::new(Side::Dialing(Box::new(channel)), Some(node), Some(lane)));
        key
    }

    /// Removes a peer. Its calls end.
    pub fn remove_peer(&mut self, now: Instant, node: NodeId) {
        if let Some(named) = self.peers.remove(&node) {
            for key in [named.messages, named.bulk] {
                self.with_channel(key, |channel| channel.shut(now, "the peer was removed"));
                if let Some(slot) = self.slots.get_mut(&key) {
                    slot.retired = true;
                }
            }
        }
    }

    /// The peers that were added and not removed.
    pub fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers.keys().copied()
    }

    /// State of the channels to a peer.
    pub fn peer_state(&self, node: NodeId) -> Option<PeerState> {
        let named = self.peers.get(&node)?;
        let state = |key: u64| match &self.slots.get(&key)?.side {
            Side::Dialing(channel) => Some(channel.state()),
            Side::Accepted(_) => None,
        };
        let (messages, bulk) = (state(named.messages)?, state(named.bulk)?);
        Some(PeerState { target: named.target.clone(), messages, bulk })
    }

    /// Connects to a peer without waiting for the first call.
    pub fn connect(&mut self, now: Instant, node: NodeId) {
        if let Some(key) = self.peers.get(&node).map(|named| named.messages) {
            self.with_channel(key, |channel| channel.connect(now));
        }
    }

    /// Counters of all connections, open and closed.
    pub fn metrics(&self) -> Metrics {
        let mut metrics = self.ended.clone();
        self.slots.values().for_each(|slot| metrics.merge(&slot.metrics()));
        metrics
    }

    /// Number of calls in flight.
    pub fn calls_inflight(&self) -> usize {
        self.waiting.len() + self.failed.len()
    }

    /// Number of accepted connections, established or in the handshake.
    pub fn accepted_connections(&self) -> usize {
        self.slots.values().filter(|slot| matches!(slot.side, Side::Accepted(_))).count()
    }

    /// Calls a peer. `done` gets the result, but never from within this function. Returns `None` if there is no such
    /// peer; `done` then gets `Unavailable`.
    pub fn call<Q, R>(
        &mut self,
        now: Instant,
        node: NodeId,
        method: CallMethod<Q, R>,
        request: &Q,
        options: CallOptions,
        done: impl FnOnce(&mut A, &mut Net<A>, Result<R, Status>) + 'static,
    ) -> Option<CallHandle>
    where
        Q: Message + Default + 'static,
        R: Message + Default + 'static,
    {
        let decode = move |app: &mut A, net: &mut Net<A>, result| done(app, net, method.decode_reply(result));
        self.call_raw(now, node, method.number, method.encode(request), options, decode)
    }

    /// As [`Rpc::call`], with request and reply as bytes.
    pub fn call_raw(
        &mut self,
        now: Instant,
        node: NodeId,
        method: u32,
        body: Bytes,
        options: CallOptions,
        done: impl FnOnce(&mut A, &mut Net<A>, Result<Bytes, Status>) + 'static,
    ) -> Option<CallHandle> {
        let done: Done<A> = Box::new(done);
        let key = self.peers.get(&node).map(|named| named.messages);
        let called = key.and_then(|key| {
            let call = self.with_channel(key, |channel| channel.call(now, method, body, options))?;
            Some(CallHandle { key, call })
        });
        match called {
            Some(handle) => drop(self.waiting.insert(handle, done)),
            None => {
                let message = format!("there is no peer {node}");
                self.failed.push_back((done, Status::new(Code::Unavailable, Execution::NotExecuted, message)));
            }
        }
        called
    }

    /// Cancels a call. Its `done` is told, unless the call has already ended.
    pub fn cancel(&mut self, now: Instant, call: CallHandle) {
        self.with_channel(call.key, |channel| channel.cancel(now, call.call));
    }

    /// Sends a one-way message. Returns false if it was dropped.
    pub fn send<M: Message + Default>(
        &mut self,
        now: Instant,
        node: NodeId,
        method: MessageMethod<M>,
        message: &M,
        trace: TraceId,
    ) -> bool {
        self.send_raw(now, node, method.number, method.encode(message), trace)
    }

    /// As [`Rpc::send`], with the body as bytes.
    pub fn send_raw(&mut self, now: Instant, node: NodeId, method: u32, body: Bytes, trace: TraceId) -> bool {
        let Some(key) = self.peers.get(&node).map(|named| named.messages) else { return false };
        self.with_channel(key, |channel| channel.send(now, method, body, trace)).unwrap_or(false)
    }

    /// Answers a request. Returns false if the caller no longer waits.
    pub fn answer(&mut self, now: Instant, answer: Answer) -> bool {
        let Answer { request, result } = answer;
        let key = key_of(request.link());
        let Some(slot) = self.touch(key) else { return false };
        match &mut slot.side {
            Side::Dialing(channel) => channel.answer(now, request, result),
            Side::Accepted(connection) => connection.answer(now, request, result),
        }
    }

    /// Carries out the outcome of a service's dispatch.
    pub fn finish(&mut self, now: Instant, outcome: Option<Outcome>) {
        match outcome {
            Some(Outcome::Answer(answer)) => drop(self.answer(now, answer)),
            Some(Outcome::Reset(stream, status)) => self.stream_reset(now, stream, status),
            None => {}
        }
    }

    /// Opens a stream to a peer, on the bulk connection. Its events are delivered to
    /// [`Host::on_stream`](super::Host::on_stream). Returns `None` if there is no such peer.
    pub fn open_stream<M: Message + Default>(
        &mut self,
        now: Instant,
        node: NodeId,
        method: MessageMethod<M>,
        head: &M,
        trace: TraceId,
    ) -> Option<StreamId> {
        self.open_stream_raw(now, node, method.number, method.encode(head), trace)
    }

    /// As [`Rpc::open_stream`], with the body as bytes.
    pub fn open_stream_raw(
        &mut self,
        now: Instant,
        node: NodeId,
        method: u32,
        head: Bytes,
        trace: TraceId,
    ) -> Option<StreamId> {
        let key = self.peers.get(&node).map(|named| named.bulk)?;
        self.with_channel(key, |channel| channel.open_stream(now, method, head, trace))
    }

    /// Bytes that the stream can send now.
    pub fn stream_credit(&self, stream: StreamId) -> usize {
        let slot = self.slots.get(&key_of(stream.link()));
        slot.and_then(Slot::connection).map_or(0, |connection| connection.stream_credit(stream))
    }

    /// As [`Connection::stream_send`].
    pub fn stream_send(&mut self, now: Instant, stream: StreamId, body: Bytes) -> Result<(), SendError> {
        match self.touch(key_of(stream.link())).map(|slot| &mut slot.side) {
            Some(Side::Dialing(channel)) => channel.stream_send(now, stream, body),
            Some(Side::Accepted(connection)) => connection.stream_send(stream, body),
            None => Err(SendError::Closed),
        }
    }

    /// As [`Connection::stream_end`].
    pub fn stream_end(&mut self, now: Instant, stream: StreamId) -> Result<(), SendError> {
        match self.touch(key_of(stream.link())).map(|slot| &mut slot.side) {
            Some(Side::Dialing(channel)) => channel.stream_end(now, stream),
            Some(Side::Accepted(connection)) => connection.stream_end(stream),
            None => Err(SendError::Closed),
        }
    }

    /// As [`Connection::stream_consumed`].
    pub fn stream_consumed(&mut self, now: Instant, stream: StreamId, bytes: usize) {
        match self.touch(key_of(stream.link())).map(|slot| &mut slot.side) {
            Some(Side::Dialing(channel)) => channel.stream_consumed(now, stream, bytes),
            Some(Side::Accepted(connection)) => connection.stream_consumed(stream, bytes),
            None => {}
        }
    }

    /// As [`Connection::stream_reset`].
    pub fn stream_reset(&mut self, now: Instant, stream: StreamId, status: Status) {
        match self.touch(key_of(stream.link())).map(|slot| &mut slot.side) {
            Some(Side::Dialing(channel)) => channel.stream_reset(now, stream, status),
            Some(Side::Accepted(connection)) => connection.stream_reset(stream, status),
            None => {}
        }
    }

    /// A handle with which futures can call the peer.
    pub fn remote(&self, node: NodeId) -> Remote {
        Remote::new(node, self.commands.clone())
    }

    /// Runs a future on this loop, starting at the end of this turn. Dropping the task cancels it; `detach` lets it run on.
    pub fn spawn<T: 'static>(&mut self, future: impl Future<Output = T> + 'static) -> Task<T> {
        self.tasks.spawn(future)
    }

    /// Sets how to wake the loop when a task is woken from another thread: a post to its mailbox. May be set only once.
    pub fn set_bell(&mut self, bell: impl Fn() + Send + Sync + 'static) {
        self.tasks.set_bell(bell);
    }

    /// Adds a connection accepted from a peer.
    pub(super) fn accepted(&mut self, now: Instant, socket: ConnectionId) -> LinkId {
        self.accepted += 1;
        assert!(self.accepted < 1 << CHANNEL_SHIFT, "four billion connections accepted by one loop");
        let link = LinkId(self.accepted);
        let (config, admission) = (self.config.clone(), self.admission.clone());
        let connection = Connection::accept(config, admission, now, link, self.entropy.nonce());
        let mut slot = Slot::new(Side::Accepted(Box::new(connection)), None, None);
        slot.socket = Some((link, socket));
        self.slots.insert(link.0, slot);
        link
    }

    pub(super) fn handle_input(&mut self, now: Instant, link: LinkId, bytes: &[u8]) {
        match self.slots.get_mut(&key_of(link)).map(|slot| &mut slot.side) {
            Some(Side::Dialing(channel)) => channel.handle_input(now, link, bytes),
            Some(Side::Accepted(connection)) => connection.handle_input(now, bytes),
            None => {}
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant, link: LinkId) {
        if let Some(slot) = self.slots.get_mut(&key_of(link))
            && slot.socket.is_some_and(|(current, _)| current == link)
        {
            slot.armed = None;
            slot.handle_timeout(now);
        }
    }

    pub(super) fn handle_lost(&mut self, now: Instant, link: LinkId, why: &str) {
        match self.slots.get_mut(&key_of(link)).map(|slot| &mut slot.side) {
            Some(Side::Dialing(channel)) => channel.handle_lost(now, link, why),
            Some(Side::Accepted(connection)) => connection.handle_lost(now, why),
            None => {}
        }
    }

    pub(super) fn close(&mut self, now: Instant, link: LinkId, why: &str) {
        match self.slots.get_mut(&key_of(link)).map(|slot| &mut slot.side) {
            Some(Side::Dialing(channel)) => channel.shut(now, why),
            Some(Side::Accepted(connection)) => connection.close(now, why),
            None => {}
        }
    }

    /// Whether the process at the other end of a new connection is the latest with its node id, and the only one, as far as this loop
    /// knows. A data directory counts its starts, and only one process uses it at a time, so a second process must be running on a copy. A
    /// process that has just died may seem connected until its silence is noticed; its successor is refused until then, and retries.
    pub(super) fn knows_as_latest(&mut self, key: u64, peer: &Peer) -> bool {
        let (node, process) = (peer.identity.node, peer.process);
        if process == 0 {
            return true;
        }
        let elsewhere = self.slots.iter().filter(|(other, _)| **other != key);
        let elsewhere = elsewhere.filter_map(|(_, slot)| slot.connection()?.peer());
        let same_id = elsewhere.filter(|other| other.identity.node == node && other.process != 0);
        let connected: Vec<u64> = same_id.map(|other| other.process).collect();
        let is_taken = !connected.is_empty() && !connected.contains(&process);
        let this = (peer.identity.incarnation, process);
        let Some(named) = self.peers.get_mut(&node) else { return !is_taken };
        let is_past = named.latest.is_some_and(|latest| latest != this && latest.0 >= this.0);
        if !is_taken && !is_past {
            named.latest = Some(this);
        }
        !is_taken && !is_past
    }

    /// Closes an accepted connection, and sends the peer the reason.
    pub(super) fn refuse(&mut self, now: Instant, key: u64, refusal: Refusal) {
        if let Some(Side::Accepted(connection)) = self.touch(key).map(|slot| &mut slot.side) {
            connection.refuse(now, refusal);
        }
    }

    fn with_channel<R>(&mut self, key: u64, does: impl FnOnce(&mut Channel) -> R) -> Option<R> {
        match &mut self.touch(key)?.side {
            Side::Dialing(channel) => Some(does(channel)),
            Side::Accepted(_) => None,
        }
    }

    /// The slot. It is marked to be settled at the end of the turn at the latest.
    pub(super) fn touch(&mut self, key: u64) -> Option<&mut Slot> {
        let slot = self.slots.get_mut(&key)?;
        if !std::mem::replace(&mut slot.touched, true) {
            self.touched.push(key);
        }
        Some(slot)
    }
}
