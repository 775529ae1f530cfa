//! A simulated operating system for tests: the test controls all readiness, errors and the clock.
//!
//! [`SimPoller`] goes into the loop; [`SimWorld`] controls the other side of all its sockets: the peers, the network and the
//! kernel. Both share one state, on one thread. Nothing happens by itself and nothing blocks: `poll` returns the pending events,
//! and the clock stands still until [`SimWorld::advance`].
//!
//! The simulation guarantees the contract of [`Poller`] and no more: events are edges, delivered once; with [`SimWorld::disturb`]
//! they come late, in any order, and mixed with spurious ones. Like a kernel, it computes the flags of an event when the event is
//! taken. It panics when a closed socket is used, because a real descriptor could belong to another socket by then.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::address::Address;
use super::poller::{ListenOptions, LookUp, Poller, Readiness, Released, SocketKey, Wake};

/// Calls that can be made to fail with [`SimWorld::fail_next`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    /// [`Poller::accept`]
    Accept,
    /// [`Poller::connect`]
    Connect,
    /// [`Poller::register`]
    Register,
    /// [`Poller::connect_result`]
    ConnectResult,
    /// [`Poller::read`]
    Read,
    /// [`Poller::write`] and [`Poller::write_vectored`]
    Write,
    /// [`Poller::shutdown_write`]
    Shutdown,
}

/// State of a connect that did not fail at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Pending,
    Refused(i32),
    Connected,
}

#[derive(Default)]
struct Edges {
    pending: bool,
}

enum Kind {
    Listener { queue: VecDeque<SocketKey> },
    Stream(Box<Stream>),
}

struct Stream {
    phase: Phase,
    /// Bytes from the peer that were not read yet.
    inbound: VecDeque<u8>,
    inbound_ended: bool,
    /// Bytes sent to the peer.
    outbound: Vec<u8>,
    outbound_ended: bool,
    /// Free space in the send buffer.
    room: usize,
    /// The pending socket error (`SO_ERROR`).
    error: Option<i32>,
}

struct Socket {
    kind: Kind,
    address: Address,
    token: Option<u64>,
    /// The number of the poller that reports its events.
    poller: usize,
    edges: Edges,
    /// `Some(reset)` once the framework has closed the socket.
    closed: Option<bool>,
}

struct State {
    now: Instant,
    /// Never shrinks: keys are not reused, so that a use after close is detected.
    sockets: Vec<Socket>,
    /// Sockets that are registered and not closed, in order. Walked several times in each turn.
    registered: Vec<usize>,
    /// Stream sockets that the framework has used since [`SimWorld::take_used`].
    used: BTreeSet<Peer>,
    connects: VecDeque<Outcome>,
    failures: BTreeMap<Call, VecDeque<i32>>,
    calls: BTreeMap<Call, usize>,
    rested: Duration,
    room: usize,
    disturbance: Option<u64>,
    woken: Arc<Woken>,
    last_poller: usize,
}

/// The outcome of the next connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// `connect` succeeds at once.
    Immediate,
    /// `EINPROGRESS`: [`SimWorld::settle_connect`] decides later.
    Pending,
    /// `connect` fails at once, with this `errno`.
    Fails(i32),
}

/// The peer's end of a simulated connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Peer(usize);

/// The side of the simulation that the loop uses.
pub struct SimPoller {
    number: usize,
    state: Rc<RefCell<State>>,
}

/// The side of the simulation that the test uses.
#[derive(Clone)]
pub struct SimWorld {
    state: Rc<RefCell<State>>,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(&self) -> io::Result<()> {
        self.0.store(true, Ordering::SeqCst);
        Ok(())
    }
}

fn error(errno: i32) -> io::Error {
    io::Error::from_raw_os_error(errno)
}

impl SimWorld {
    /// Creates a world whose clock stands at `now`, and its poller.
    pub fn new(now: Instant) -> (SimWorld, SimPoller) {
        let state = Rc::new(RefCell::new(State {
            now,
            sockets: Vec::new(),
            registered: Vec::new(),
            used: BTreeSet::new(),
            connects: VecDeque::new(),
            failures: BTreeMap::new(),
            calls: BTreeMap::new(),
            rested: Duration::ZERO,
            room: usize::MAX,
            disturbance: None,
            woken: Arc::new(Woken(AtomicBool::new(false))),
            last_poller: 0,
        }));
        (SimWorld { state: state.clone() }, SimPoller { state, number: 0 })
    }

    /// Creates the poller of another loop on the same machine. Pollers are numbered from 0.
    pub fn add_poller(&self) -> SimPoller {
        let mut state = self.state.borrow_mut();
        state.last_poller += 1;
        SimPoller { state: self.state.clone(), number: state.last_poller }
    }

    /// Advances the clock.
    pub fn advance(&self, by: Duration) {
        self.state.borrow_mut().now += by;
    }

    /// Sets the clock, which never goes back.
    pub fn set_now(&self, now: Instant) {
        let mut state = self.state.borrow_mut();
        state.now = state.now.max(now);
    }

    /// From now on, events are delayed, shuffled and mixed with spurious ones, depending on `seed`; `None` ends this.
    pub fn disturb(&self, seed: Option<u64>) {
        // xorshift would stay at 0.
        self.state.borrow_mut().disturbance = seed.map(|seed| seed | 1);
    }

    /// Sets the free space in the send buffer of new sockets.
    pub fn set_room(&self, room: usize) {
        self.state.borrow_mut().room = room;
    }

    /// Makes the next `call` fail with `errno`. Several such orders are carried out one after the other.
    pub fn fail_next(&self, call: Call, errno: i32) {
        self.state.borrow_mut().failures.entry(call).or_default().push_back(errno);
    }

    /// Removes failures that were ordered and have not happened yet.
    pub fn clear_failures(&self) {
        self.state.borrow_mut().failures.clear();
    }

    /// Number of times `call` was made.
    pub fn calls(&self, call: Call) -> usize {
        self.state.borrow().calls.get(&call).copied().unwrap_or(0)
    }

    /// The sum of all rests. They take no simulated time.
    pub fn rested(&self) -> Duration {
        self.state.borrow().rested
    }

    /// Sets the outcomes of the next connects. Without one, a connect is pending.
    pub fn script_connects(&self, outcomes: impl IntoIterator<Item = Outcome>) {
        self.state.borrow_mut().connects.extend(outcomes);
    }

    /// The sockets that the framework has connected, in order.
    pub fn outbound_peers(&self, listeners: usize) -> Vec<Peer> {
        (listeners..self.state.borrow().sockets.len()).map(Peer).collect()
    }

    /// The sockets that the framework has connected, written to, ended or closed since the last call.
    pub fn take_used(&self) -> BTreeSet<Peer> {
        std::mem::take(&mut self.state.borrow_mut().used)
    }

    /// The peer's address, as the framework knows it.
    pub fn address(&self, peer: Peer) -> Address {
        self.socket(peer).address.clone()
    }

    /// Whether there is a listener at `address`.
    pub fn listens_at(&self, address: &Address) -> bool {
        let state = self.state.borrow();
        state.sockets.iter().any(|socket| socket.closed.is_none() && socket.is_listener() && socket.address == *address)
    }

    /// The latest stream socket whose peer has this `address`.
    pub fn peer_at(&self, address: &Address) -> Option<Peer> {
        let state = self.state.borrow();
        state.sockets.iter().rposition(|socket| !socket.is_listener() && socket.address == *address).map(Peer)
    }

    /// Whether a connect is waiting for [`SimWorld::settle_connect`].
    pub fn is_connecting(&self, peer: Peer) -> bool {
        self.socket(peer).stream().phase == Phase::Pending
    }

    /// Completes a pending connect.
    pub fn settle_connect(&self, peer: Peer, result: Result<(), i32>) {
        let mut state = self.state.borrow_mut();
        let socket = &mut state.sockets[peer.0];
        let stream = socket.stream();
        assert_eq!(stream.phase, Phase::Pending, "settled once");
        match result {
            Ok(()) => stream.phase = Phase::Connected,
            Err(errno) => {
                stream.phase = Phase::Refused(errno);
                stream.error = Some(errno);
            }
        }
        socket.edges.pending = true;
    }

    /// Connects a peer to the listener at `address`. The connection is queued until it is accepted.
    ///
    /// # Panics
    /// If there is no listener at `address`.
    pub fn dial(&self, address: &Address) -> Peer {
        let mut state = self.state.borrow_mut();
        let room = state.room;
        let peer = state.sockets.len();
        let from = Address::Tcp(([127, 0, 0, 1], 1024 + (peer % 60_000) as u16).into());
        state.sockets.push(Socket::stream_socket(Phase::Connected, from, room));
        let listener =
            state.sockets.iter_mut().find(|s| s.closed.is_none() && s.is_listener() && s.address == *address);
        let listener = listener.expect("somebody listens there");
        if let Kind::Listener { queue } = &mut listener.kind {
            queue.push_back(SocketKey(peer));
        }
        listener.edges.pending = true;
        Peer(peer)
    }

    /// Sends bytes from the peer.
    pub fn send(&self, peer: Peer, bytes: &[u8]) {
        let mut socket = self.socket(peer);
        socket.stream().inbound.extend(bytes);
        socket.edges.pending = true;
    }

    /// Ends the peer's stream.
    pub fn end(&self, peer: Peer) {
        let mut socket = self.socket(peer);
        socket.stream().inbound_ended = true;
        socket.edges.pending = true;
    }

    /// Breaks the connection, as after a reset by the peer or a network failure.
    pub fn break_off(&self, peer: Peer, errno: i32) {
        let mut socket = self.socket(peer);
        socket.stream().error = Some(errno);
        socket.edges.pending = true;
    }

    /// Adds `bytes` of free space to the send buffer. This is an event if there was none.
    pub fn give_room(&self, peer: Peer, bytes: usize) {
        let mut socket = self.socket(peer);
        let stream = socket.stream();
        let was_full = stream.room == 0;
        stream.room = stream.room.saturating_add(bytes);
        socket.edges.pending |= was_full && bytes > 0;
    }

    /// Frees space in the send buffer without an event, as Linux does while the buffer is more than two thirds full.
    pub fn give_room_silently(&self, peer: Peer, bytes: usize) {
        self.socket(peer).stream().room += bytes;
    }

    /// Takes the bytes that the framework has sent since the last call, and frees their space in the send buffer.
    pub fn take_sent(&self, peer: Peer) -> Vec<u8> {
        let sent = std::mem::take(&mut self.socket(peer).stream().outbound);
        self.give_room(peer, sent.len());
        sent
    }

    /// Bytes that the framework has sent and that were not taken yet.
    pub fn unsent(&self, peer: Peer) -> usize {
        self.socket(peer).stream().outbound.len()
    }

    /// Bytes that the peer has sent and the framework has not read.
    pub fn unread(&self, peer: Peer) -> usize {
        self.socket(peer).stream().inbound.len()
    }

    /// All bytes that the peer has received.
    pub fn received(&self, peer: Peer) -> Vec<u8> {
        self.socket(peer).stream().outbound.clone()
    }

    /// Whether the peer has seen the end of the framework's stream, or of the connection.
    pub fn sees_end(&self, peer: Peer) -> bool {
        let mut socket = self.socket(peer);
        socket.closed == Some(false) || socket.stream().outbound_ended
    }

    /// Whether the framework has closed the socket: `Some(true)` if with a reset.
    pub fn closed(&self, peer: Peer) -> Option<bool> {
        self.socket(peer).closed
    }

    /// Number of sockets that the framework holds.
    pub fn open_sockets(&self) -> usize {
        self.state.borrow().registered.len()
    }

    /// Whether an event is pending for the next poll of the first poller.
    pub fn has_events(&self) -> bool {
        self.has_events_for(0)
    }

    /// The same for the poller with this number.
    pub fn has_events_for(&self, poller: usize) -> bool {
        let state = self.state.borrow();
        state
            .registered
            .iter()
            .map(|index| &state.sockets[*index])
            .any(|socket| socket.edges.pending && socket.poller == poller)
    }

    fn socket(&self, peer: Peer) -> RefMut<'_, Socket> {
        RefMut::map(self.state.borrow_mut(), |state| &mut state.sockets[peer.0])
    }
}

impl Socket {
    fn stream_socket(phase: Phase, address: Address, room: usize) -> Socket {
        let stream = Stream {
            phase,
            inbound: VecDeque::new(),
            inbound_ended: false,
            outbound: Vec::new(),
            outbound_ended: false,
            room,
            error: None,
        };
        Socket {
            kind: Kind::Stream(Box::new(stream)),
            address,
            token: None,
            poller: 0,
            edges: Edges::default(),
            closed: None,
        }
    }

    fn is_listener(&self) -> bool {
        matches!(self.kind, Kind::Listener { .. })
    }

    fn stream(&mut self) -> &mut Stream {
        match &mut self.kind {
            Kind::Stream(stream) => stream,
            Kind::Listener { .. } => panic!("a listener is no stream"),
        }
    }

    /// The flags that epoll would report now.
    fn flags(&self, token: u64) -> Readiness {
        match &self.kind {
            Kind::Listener { queue } => {
                Readiness { token, readable: !queue.is_empty(), writable: false, read_closed: false, error: false }
            }
            Kind::Stream(stream) => {
                let broken = stream.error.is_some();
                Readiness {
                    token,
                    readable: !stream.inbound.is_empty() || stream.inbound_ended || broken,
                    writable: broken || (stream.room > 0 && stream.phase == Phase::Connected),
                    read_closed: stream.inbound_ended || broken,
                    error: broken,
                }
            }
        }
    }
}

impl State {
    fn register(&mut self, index: usize) {
        if let Err(at) = self.registered.binary_search(&index) {
            self.registered.insert(at, index);
        }
    }

    fn open(&mut self, key: SocketKey) -> &mut Socket {
        let socket = &mut self.sockets[key.0];
        assert!(socket.closed.is_none(), "socket {key:?} was used after it was closed");
        socket
    }

    /// Counts the call, and fails it if a failure was ordered.
    fn call(&mut self, call: Call) -> io::Result<()> {
        *self.calls.entry(call).or_default() += 1;
        match self.failures.get_mut(&call).and_then(VecDeque::pop_front) {
            Some(errno) => Err(error(errno)),
            None => Ok(()),
        }
    }

    /// Marsaglia's xorshift64; `None` unless events are disturbed.
    fn random(&mut self) -> Option<u64> {
        let x = self.disturbance.as_mut()?;
        *x ^= *x << 13;
        *x ^= *x >> 7;
        *x ^= *x << 17;
        Some(*x)
    }

    fn write(&mut self, socket: SocketKey, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.call(Call::Write)?;
        let stream = self.open(socket).stream();
        if let Some(errno) = stream.error.take() {
            return Err(error(errno));
        }
        assert!(!stream.outbound_ended, "written to after its end");
        assert_eq!(stream.phase, Phase::Connected, "written to before it was connected");
        let mut count = 0;
        for slice in slices {
            let taken = slice.len().min(stream.room);
            stream.outbound.extend_from_slice(&slice[..taken]);
            stream.room -= taken;
            count += taken;
            if taken < slice.len() {
                break;
            }
        }
        if count == 0 && slices.iter().any(|slice| !slice.is_empty()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.used.insert(Peer(socket.0));
        Ok(count)
    }
}

impl Poller for SimPoller {
    fn now(&self) -> Instant {
        self.state.borrow().now
    }

    fn rest(&mut self, time: Duration) {
        self.state.borrow_mut().rested += time;
    }

    fn poll(&mut self, events: &mut Vec<Readiness>, _timeout: Option<Duration>) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        state.woken.0.store(false, Ordering::SeqCst);
        for index in state.registered.clone() {
            let random = state.random().unwrap_or(1);
            let socket = &mut state.sockets[index];
            let Some(token) = socket.token.filter(|_| socket.poller == self.number) else { continue };
            let held_back = random.is_multiple_of(4);
            let spurious = random.is_multiple_of(7);
            if socket.edges.pending && !held_back {
                socket.edges.pending = false;
                events.push(socket.flags(token));
            } else if spurious {
                let bit = |n: u64| random >> n & 1 == 1;
                let stream = !socket.is_listener();
                let (readable, writable) = (bit(20), bit(21) && stream);
                events.push(Readiness {
                    token,
                    readable,
                    writable,
                    read_closed: bit(22) && stream,
                    error: bit(23) && stream,
                });
            }
        }
        for last in (1..events.len()).rev() {
            if let Some(random) = state.random() {
                events.swap(last, (random % (last as u64 + 1)) as usize);
            }
        }
        Ok(())
    }

    fn waker(&self) -> Arc<dyn Wake> {
        self.state.borrow().woken.clone()
    }

    fn listen(&mut self, address: &Address, _: &ListenOptions, token: u64) -> io::Result<(SocketKey, Address)> {
        let mut state = self.state.borrow_mut();
        state.sockets.push(Socket {
            kind: Kind::Listener { queue: VecDeque::new() },
            address: address.clone(),
            token: Some(token),
            poller: self.number,
            edges: Edges::default(),
            closed: None,
        });
        let index = state.sockets.len() - 1;
        state.register(index);
        Ok((SocketKey(index), address.clone()))
    }

    fn accept(&mut self, listener: SocketKey) -> io::Result<(SocketKey, Address)> {
        let mut state = self.state.borrow_mut();
        state.call(Call::Accept)?;
        let Kind::Listener { queue } = &mut state.open(listener).kind else { panic!("a stream is no listener") };
        let socket = queue.pop_front().ok_or(io::ErrorKind::WouldBlock)?;
        let address = state.open(socket).address.clone();
        Ok((socket, address))
    }

    fn accept_descriptor(&mut self, _: SocketKey) -> io::Result<(OwnedFd, Address)> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn look_up(&self, _: &str, _: u16) -> LookUp {
        Box::new(|| Err(io::ErrorKind::Unsupported.into()))
    }

    fn connect(&mut self, address: &Address) -> io::Result<(SocketKey, bool)> {
        let mut state = self.state.borrow_mut();
        state.call(Call::Connect)?;
        let phase = match state.connects.pop_front().unwrap_or(Outcome::Pending) {
            Outcome::Immediate => Phase::Connected,
            Outcome::Pending => Phase::Pending,
            Outcome::Fails(errno) => return Err(error(errno)),
        };
        let room = state.room;
        state.sockets.push(Socket::stream_socket(phase, address.clone(), room));
        let index = state.sockets.len() - 1;
        state.used.insert(Peer(index));
        Ok((SocketKey(index), phase == Phase::Connected))
    }

    fn adopt(&mut self, _: OwnedFd) -> io::Result<(SocketKey, Address)> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn release(&mut self, socket: SocketKey) -> Option<Released> {
        Some(Box::new(socket))
    }

    fn acquire(&mut self, socket: Released) -> Option<SocketKey> {
        socket.downcast().ok().map(|socket| *socket)
    }

    fn register(&mut self, socket: SocketKey, token: u64) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        state.call(Call::Register)?;
        state.register(socket.0);
        let socket = state.open(socket);
        (socket.token, socket.poller) = (Some(token), self.number);
        // As with epoll, readiness that already exists is reported as an edge.
        socket.edges.pending = true;
        Ok(())
    }

    fn connect_result(&mut self, socket: SocketKey) -> io::Result<bool> {
        let mut state = self.state.borrow_mut();
        state.call(Call::ConnectResult)?;
        let stream = state.open(socket).stream();
        match stream.error.take() {
            Some(errno) => Err(error(errno)),
            None => Ok(stream.phase == Phase::Connected),
        }
    }

    fn local_address(&self, _: SocketKey) -> Option<SocketAddr> {
        None
    }

    fn self_connected(&mut self, _: SocketKey) -> bool {
        false
    }

    fn take_error(&mut self, socket: SocketKey) -> Option<io::Error> {
        self.state.borrow_mut().open(socket).stream().error.take().map(error)
    }

    fn read(&mut self, socket: SocketKey, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.state.borrow_mut();
        state.call(Call::Read)?;
        assert!(!buffer.is_empty(), "a read into nothing looks like the end of the stream");
        let stream = state.open(socket).stream();
        let count = stream.inbound.len().min(buffer.len());
        io::Read::read_exact(&mut stream.inbound, &mut buffer[..count])?;
        match (count, stream.error, stream.inbound_ended) {
            (0, Some(errno), _) => {
                stream.error = None;
                Err(error(errno))
            }
            (0, None, false) => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(count),
        }
    }

    fn write(&mut self, socket: SocketKey, bytes: &[u8]) -> io::Result<usize> {
        self.state.borrow_mut().write(socket, &[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, socket: SocketKey, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.state.borrow_mut().write(socket, slices)
    }

    fn shutdown_write(&mut self, socket: SocketKey) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        state.call(Call::Shutdown)?;
        state.open(socket).stream().outbound_ended = true;
        state.used.insert(Peer(socket.0));
        Ok(())
    }

    fn close(&mut self, socket: SocketKey, reset: bool) {
        let mut state = self.state.borrow_mut();
        state.open(socket).closed = Some(reset);
        state.registered.retain(|index| *index != socket.0);
        if !state.sockets[socket.0].is_listener() {
            state.used.insert(Peer(socket.0));
        }
    }
}
