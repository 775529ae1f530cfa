//! [`IoThreads`]: the loop's end of its I/O threads, and the order in which the core takes their clients' requests.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use dstore_net::{Application, ConnectionId, Delegated, Mailbox, Net, TlsServer};
use dstore_node::{ClientAddress, Node, ReplyRun, RoundTicket, SessionId, ThreadReader};
use dstore_resp::{ProtocolVersion, Reply};
use dstore_storage::{Engine, RangeId};
use slab::Slab;

use super::messages::{Events, Input, Key, Order, Orders, run_weight};
use super::proxy::Proxy;
use super::thread::IoParts;
use crate::clients::{Census, ClientLimits, STEP, Share};

/// See the [module](self). Dropping it stops the threads.
#[derive(Default)]
pub(crate) struct IoThreads {
    threads: Vec<Handle>,
    high_bytes: usize,
    proxies: Slab<Proxy>,
    /// By session slot.
    keys: Vec<Option<Key>>,
    /// These lists are hints: a key in them may be gone, or used again.
    queue: VecDeque<Key>,
    throttled: Vec<Key>,
    to_ack: Vec<Key>,
    /// Clients that their threads have closed, until the end of the turn.
    closed: Vec<Key>,
    /// The census in progress, and the number of threads that have not answered.
    census: Option<(Census, usize)>,
}

struct Handle {
    mailbox: Mailbox<Orders>,
    orders: Vec<Order>,
    clients: usize,
    /// The weight of replies that are not known to be encoded.
    unencoded: usize,
    gathered_bytes: Arc<AtomicU64>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        // The thread may be waiting for this figure.
        self.gathered_bytes.store(u64::MAX, Relaxed);
        self.mailbox.stop(Duration::ZERO);
    }
}

impl IoThreads {
    /// Starts a thread for each reader.
    pub(crate) fn start<E>(
        readers: Vec<ThreadReader<E>>,
        limits: ClientLimits,
        to_loop: impl Fn(Events) + Clone + Send + 'static,
        mut spawn: impl FnMut(IoParts<E>) -> std::io::Result<Mailbox<Orders>>,
    ) -> std::io::Result<IoThreads> {
        let step_bytes = (limits.clients_bytes_max / STEP / readers.len()).max(1) as u64;
        let mut threads = Vec::new();
        for (number, reader) in readers.into_iter().enumerate() {
            let gathered_bytes = Arc::<AtomicU64>::default();
            let (to_loop, seen_bytes) = (Box::new(to_loop.clone()), gathered_bytes.clone());
            let mailbox = spawn(IoParts { number, to_loop, reader, limits, step_bytes, seen_bytes })?;
            threads.push(Handle { mailbox, orders: Vec::new(), clients: 0, unencoded: 0, gathered_bytes });
        }
        Ok(IoThreads { threads, high_bytes: limits.output_high_bytes, ..IoThreads::default() })
    }

    /// Whether the node has I/O threads.
    #[inline]
    pub(crate) fn are_used(&self) -> bool {
        !self.threads.is_empty()
    }

    /// The sockets that the threads have, including those that they are to close.
    pub(crate) fn sockets(&self) -> usize {
        self.proxies.len()
    }

    fn key(&self, session: SessionId) -> Option<Key> {
        *self.keys.get(session.slot())?
    }

    fn order(&mut self, key: Key, order: Order) {
        self.threads[self.proxies[key].thread].orders.push(order);
    }

    // The life of a client.

    /// Gives a new client to the thread that has the fewest.
    pub(crate) fn add(
        &mut self,
        stub: ConnectionId,
        address: ClientAddress,
        socket: (Delegated, Option<TlsServer>),
    ) -> Key {
        let thread = (0..self.threads.len()).min_by_key(|thread| self.threads[*thread].clients).unwrap_or(0);
        let key = self.proxies.insert(Proxy::new(thread, stub, address));
        self.threads[thread].clients += 1;
        self.order(key, Order::Serve(key, Box::new(socket)));
        key
    }

    /// None if the loop has dropped the client.
    pub(crate) fn stub(&self, key: Key) -> Option<ConnectionId> {
        self.proxies.get(key)?.stub
    }

    pub(crate) fn session(&self, key: Key) -> Option<SessionId> {
        self.proxies.get(key)?.session
    }

    pub(crate) fn take_address(&mut self, key: Key) -> ClientAddress {
        std::mem::take(&mut self.proxies[key].address)
    }

    pub(crate) fn open(&mut self, key: Key, session: SessionId) {
        self.keys.resize(self.keys.len().max(session.slot() + 1), None);
        (self.keys[session.slot()], self.proxies[key].session) = (Some(key), Some(session));
        self.ack_later(key);
    }

    pub(crate) fn close(&mut self, session: SessionId) {
        self.key(session).into_iter().for_each(|key| self.order(key, Order::Close(key)));
    }

    /// The loop drops a client. Returns its session.
    pub(crate) fn abort(&mut self, key: Key) -> Option<SessionId> {
        self.order(key, Order::Abort(key));
        self.proxies[key].stub = None;
        self.proxies[key].session.take().inspect(|session| self.keys[session.slot()] = None)
    }

    /// Its thread has closed a client. Returns its session.
    pub(crate) fn note_closed(&mut self, key: Key) -> Option<SessionId> {
        self.closed.push(key);
        self.session(key)
    }

    pub(crate) fn pop_closed(&mut self) -> Option<Key> {
        self.closed.pop()
    }

    /// Forgets such a client. Returns its session.
    pub(crate) fn remove(&mut self, key: Key) -> Option<SessionId> {
        let proxy = self.proxies.remove(key);
        self.threads[proxy.thread].clients -= 1;
        proxy.session.inspect(|session| self.keys[session.slot()] = None)
    }

    // Requests.

    pub(crate) fn push(&mut self, key: Key, input: Input) {
        self.proxies[key].push(input);
        self.enqueue(key);
    }

    pub(crate) fn announce_end(&mut self, key: Key) {
        self.proxies[key].has_ended = true;
    }

    /// A session whose client has closed its sending side behind input that waits. Once for each such news.
    pub(crate) fn poll_hidden_end(&mut self, key: Key) -> Option<SessionId> {
        let proxy = self.proxies.get_mut(key).filter(|proxy| proxy.is_paused || proxy.is_throttled)?;
        proxy.session.filter(|_| std::mem::take(&mut proxy.has_ended))
    }

    fn enqueue(&mut self, key: Key) {
        let proxy = &mut self.proxies[key];
        if proxy.has_input() && !std::mem::replace(&mut proxy.is_queued, true) {
            self.queue.push_back(key);
        }
    }

    /// Whether clients wait for the core. They do not count while a thread lags behind its replies.
    pub(crate) fn has_input(&self) -> bool {
        !self.queue.is_empty() && !self.lags()
    }

    /// Whether a thread lags behind its replies.
    pub(crate) fn lags(&self) -> bool {
        self.threads.iter().any(|thread| thread.unencoded > self.high_bytes / 2)
    }

    /// See [`ClientEvent::AwaitsAck`](super::ClientEvent::AwaitsAck).
    pub(crate) fn note_awaits_ack(&mut self, key: Key) {
        self.proxies[key].awaits_ack = true;
        if self.proxies[key].needs_ack() {
            self.ack_later(key);
        }
    }

    /// The client that has waited longest. The caller takes all that [`IoThreads::pop`] has for it.
    pub(crate) fn next_client(&mut self) -> Option<Key> {
        let key = self.has_input().then(|| self.queue.pop_front())??;
        self.proxies.get_mut(key).into_iter().for_each(|proxy| proxy.is_queued = false);
        Some(key)
    }

    /// A client's next input. A run has no more commands than `quota_left` allows, but at least one.
    pub(crate) fn pop(
        &mut self,
        key: Key,
        quota_left: impl FnOnce(SessionId) -> Option<usize>,
    ) -> Option<(SessionId, Input)> {
        let proxy = self.proxies.get_mut(key)?;
        let next = proxy.pop(quota_left)?;
        if proxy.needs_ack() {
            self.ack_later(key);
        }
        Some(next)
    }

    pub(crate) fn set_paused(&mut self, session: SessionId, is_paused: bool) {
        let Some(key) = self.key(session) else { return };
        self.proxies[key].is_paused = is_paused;
        // Even without input: a pause may hide the end of it.
        if !std::mem::replace(&mut self.proxies[key].is_queued, true) {
            self.queue.push_back(key);
        }
        self.ack_later(key);
    }

    /// See [`Net::watch_for_end`].
    pub(crate) fn watch_for_end(&mut self, session: SessionId, is_on: bool) {
        self.key(session).into_iter().for_each(|key| self.order(key, Order::WatchForEnd(key, is_on)));
    }

    /// Holds a client back because too many writes are in flight.
    pub(crate) fn throttle(&mut self, key: Key) {
        self.proxies[key].is_throttled = true;
        self.throttled.push(key);
    }

    /// Lets the throttled clients go on, except those that `stays` names.
    pub(crate) fn unthrottle(&mut self, stays: impl Fn(SessionId) -> bool) {
        for key in std::mem::take(&mut self.throttled) {
            let Some(proxy) = self.proxies.get_mut(key) else { continue };
            if proxy.session.is_some_and(&stays) {
                self.throttled.push(key);
            } else {
                proxy.is_throttled = false;
                self.enqueue(key);
            }
        }
    }

    /// Tells a thread whether it may answer the reads that it holds for a range.
    pub(crate) fn end_round(&mut self, range: RangeId, RoundTicket { thread, turn }: RoundTicket, is_confirmed: bool) {
        self.threads[thread].orders.push(Order::RoundEnded { range, turn, is_confirmed });
    }

    // Replies.

    /// Passes a reply on. True if the client has so much unsent output that its requests must wait.
    #[inline]
    pub(crate) fn reply(&mut self, session: SessionId, reply: Reply, version: ProtocolVersion) -> bool {
        let weight = reply.bytes_len() + size_of::<Order>();
        self.key(session)
            .is_some_and(|key| self.order_replies(key, weight, Order::Reply { key, reply, version, weight }))
    }

    /// The same for a run of replies.
    #[inline]
    pub(crate) fn reply_run(&mut self, session: SessionId, run: ReplyRun) -> bool {
        self.key(session).is_some_and(|key| self.order_replies(key, run_weight(&run), Order::Replies(key, run)))
    }

    #[inline]
    fn order_replies(&mut self, key: Key, weight: usize, order: Order) -> bool {
        self.ack_later(key);
        let proxy = &mut self.proxies[key];
        let thread = &mut self.threads[proxy.thread];
        thread.unencoded += weight;
        thread.orders.push(order);
        proxy.add_reply(weight, self.high_bytes)
    }

    /// Returns the client's session and whether it is stalled, if that has changed.
    pub(crate) fn note_output(&mut self, key: Key, encoded: usize, is_high: bool) -> Option<(SessionId, bool)> {
        let is_stalled = self.proxies[key].note_output(encoded, is_high, self.high_bytes)?;
        self.enqueue(key);
        Some((self.session(key)?, is_stalled))
    }

    pub(crate) fn note_encoded(&mut self, thread: usize, weight: usize) {
        self.threads[thread].unencoded -= weight;
    }

    fn ack_later(&mut self, key: Key) {
        if !std::mem::replace(&mut self.proxies[key].is_ack_due, true) {
            self.to_ack.push(key);
        }
    }

    /// Posts the orders of this turn, with the state of each session that has changed. The core must have no outputs left.
    pub(crate) fn post(&mut self, net: &mut Net<impl Application>, node: &Node<impl Engine>) {
        for key in self.to_ack.drain(..) {
            let Some(proxy) = self.proxies.get_mut(key) else { continue };
            proxy.is_ack_due = false;
            let Some((session, stub)) = proxy.session.zip(proxy.stub) else { continue };
            if proxy.admit(|| node.is_authenticated(session)) {
                net.set_deadline(stub, None);
                net.vouch_for(stub);
            }
            self.threads[proxy.thread].orders.extend(proxy.ack(node.permit(session)).map(|ack| Order::Ack(key, ack)));
        }
        for thread in self.threads.iter_mut().filter(|thread| !thread.orders.is_empty()) {
            let next = Vec::with_capacity(thread.orders.len().min(256));
            // Fails only if the thread has ended, which stops the node.
            let _ = thread.mailbox.post(Orders(std::mem::replace(&mut thread.orders, next)));
        }
    }

    // Memory.

    pub(crate) fn note_gathered(&mut self, thread: usize, bytes: u64) {
        self.threads[thread].gathered_bytes.store(bytes, Relaxed);
    }

    /// The [`Net::gathered_bytes`] of all threads, as they have reported them.
    pub(crate) fn gathered_bytes(&self) -> u64 {
        self.threads.iter().map(|thread| thread.gathered_bytes.load(Relaxed)).sum()
    }

    /// Asks the threads for the memory of their clients, unless that is in progress.
    pub(crate) fn begin_census(&mut self, gathered_bytes: u64) {
        if self.census.is_none() {
            self.census = Some((Census { shares: Vec::new(), gathered_bytes }, self.threads.len()));
            self.threads.iter_mut().for_each(|thread| thread.orders.push(Order::Count));
        }
    }

    /// Takes in a thread's answer. Returns the census after the last. `in_core` is as for [`Clients::census`](crate::clients::Clients::census).
    pub(crate) fn note_counted(
        &mut self,
        shares: Vec<Share<Key>>,
        in_core: impl Fn(SessionId) -> (usize, bool),
    ) -> Option<Census> {
        let (census, missing) = self.census.as_mut()?;
        census.shares.extend(shares.into_iter().filter_map(|mut share| {
            let proxy = &self.proxies[share.id];
            share.bytes += proxy.inbox_bytes();
            Some(share.with_session(proxy.stub?, in_core(proxy.session?)))
        }));
        *missing -= 1;
        self.census.take_if(|(_, missing)| *missing == 0).map(|(census, _)| census)
    }
}
