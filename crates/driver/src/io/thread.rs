//! [`IoThread`]: the application of an I/O thread's event loop.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_net::{
    Application, CloseReason, ConnectionConfig, ConnectionId, Context, Decoded, Delegated, LoopConfig, Net, Protocol,
    TimerId, TlsServer,
};
use dstore_node::{Now, Permit, PlainCommand, ThreadReader, Traffic};
use dstore_resp::{ProtocolVersion, Reply};
use dstore_storage::{Engine, RangeId};

use super::held::{HeldRead, HeldReads, Rounds};
use super::messages::{Ack, ClientEvent, Event, Events, Input, Key, Order, Orders, WINDOW_BYTES, run_weight};
use crate::clients::{
    ClientLimits, Request, Requests, STUCK_AFTER, Share, log_close, unauthenticated_limits, watch_reader, write_reply,
};

/// A turn ends after so many requests, so that the loop and the clients can go on.
const TURN_REQUESTS_MAX: usize = 256;

/// The requests of all clients that are on their way to the core may weigh so many steps of the clients' budget: an eighth of it, for all
/// threads together. Beyond that, each client can have one.
const WAITING_STEPS_MAX: u64 = 4;

/// Sampled reads wait until there are so many, or for a tenth of a second, unless the loop is woken anyway.
const SAMPLES_MAX: usize = 128;
const SAMPLES_WAIT: Duration = Duration::from_millis(100);

/// A read that has waited for its round for once or twice this time goes to the loop, where requests time out.
const HOLD_WAIT: Duration = Duration::from_millis(200);

/// What an [`IoThread`] is created from. It can be sent to that thread.
pub struct IoParts<E> {
    pub(super) number: usize,
    pub(super) to_loop: Box<dyn Fn(Events) + Send>,
    pub(super) reader: ThreadReader<E>,
    pub(super) limits: ClientLimits,
    /// The thread reports its gathered bytes in steps of this size.
    pub(super) step_bytes: u64,
    /// The last such report that the loop has seen.
    pub(super) seen_bytes: Arc<AtomicU64>,
}

impl<E> IoParts<E> {
    /// The thread's number, from 0.
    pub fn number(&self) -> usize {
        self.number
    }

    /// The configuration of its loop.
    pub fn loop_config(&self) -> LoopConfig {
        let config = LoopConfig::default();
        LoopConfig { turn_bytes_max: config.turn_bytes_max.min(self.step_bytes as usize), ..config }
    }
}

/// Serves some of a node's clients. It passes their requests to the loop, except for simple reads.
pub struct IoThread<E> {
    parts: IoParts<E>,
    clock: Box<dyn Fn() -> Now>,
    /// The limits of a connection before and after authentication.
    configs: [Rc<ConnectionConfig>; 2],
    clients: Vec<Option<Box<Client>>>,
    events: Vec<Event>,
    /// How many of the events are sampled reads.
    samples: usize,
    has_timer: bool,
    rounds: Rounds,
    /// The timer that ends the wait of held reads, and the first turn whose reads it leaves alone.
    hold_timer: Option<(TimerId, u64)>,
    /// The weight of encoded replies that the loop does not know of.
    encoded: usize,
    /// The weight of the requests that were passed on, and are not known to be taken: the sum of `sent - taken` over all clients.
    waiting: u64,
    reported_bytes: u64,
    turn: Turn,
}

#[derive(Default)]
struct Turn {
    requests: usize,
    traffic: Traffic,
    /// The time of the last read from a socket, by the loop's clock and by the core's.
    read_time: Option<(Instant, Now)>,
}

struct Client {
    id: ConnectionId,
    /// None until the loop has opened its session.
    is_authenticated: Option<bool>,
    /// The weight of its requests that were passed on, and of those that the core has taken.
    sent: u64,
    taken: u64,
    /// Whether it is paused until the core has taken all its requests: see [`ClientEvent::AwaitsAck`].
    awaits_ack: bool,
    permit: Option<Permit>,
    held: HeldReads,
    /// As [`IoThread::encoded`].
    encoded: usize,
    /// Whether the loop was told that its output is above the high-water mark.
    is_high: bool,
}

impl Client {
    /// Each request of a stranger may change the limits for the next.
    fn may_send(&self) -> bool {
        let waiting = self.sent - self.taken + self.held.weight();
        !self.awaits_ack
            && self.is_authenticated.is_some_and(|is_known| waiting < if is_known { WINDOW_BYTES } else { 1 })
    }

    fn report_output(&mut self, is_high: bool) -> ClientEvent {
        self.is_high = is_high;
        ClientEvent::Output { encoded: std::mem::take(&mut self.encoded), is_high }
    }
}

impl<E: Engine> IoThread<E> {
    /// Creates the application. `clock` is as [`Platform::now`](crate::Platform::now).
    pub fn new(parts: IoParts<E>, clock: impl Fn() -> Now + 'static) -> IoThread<E> {
        IoThread {
            configs: [unauthenticated_limits(), parts.limits.connection()].map(Rc::new),
            parts,
            clock: Box::new(clock),
            clients: Vec::new(),
            events: Vec::new(),
            samples: 0,
            has_timer: false,
            rounds: Rounds::default(),
            hold_timer: None,
            encoded: 0,
            waiting: 0,
            reported_bytes: 0,
            turn: Turn::default(),
        }
    }

    /// Whether the next turn must wait: clients may have taken much memory that the loop has not heard of yet.
    pub fn is_ahead(&self) -> bool {
        self.reported_bytes.saturating_sub(self.parts.seen_bytes.load(Relaxed)) >= 2 * self.parts.step_bytes
    }

    fn client(&mut self, key: Key) -> Option<&mut Client> {
        self.clients.get_mut(key)?.as_deref_mut()
    }

    fn tell(&mut self, key: Key, event: ClientEvent) {
        self.events.push(Event::Client(key, event));
    }

    /// For what happens while output is sent, after the end of a turn.
    fn tell_now(&mut self, key: Key, event: ClientEvent) {
        self.tell(key, event);
        self.post();
    }

    fn post(&mut self) {
        if !self.events.is_empty() {
            let next = Vec::with_capacity(self.events.len().min(TURN_REQUESTS_MAX));
            let events = Events { thread: self.parts.number, list: std::mem::replace(&mut self.events, next) };
            (self.parts.to_loop)(events);
            self.samples = 0;
        }
    }

    fn serve(&mut self, net: &mut Net<Self>, key: Key, (socket, tls): (Delegated, Option<TlsServer>)) {
        let protocol = Socket { key, requests: self.parts.limits.requests(), is_in_handshake: tls.is_some() };
        let Some(id) = net.serve_delegated(socket, self.configs[1].clone(), tls.as_ref(), protocol) else {
            return self.tell(key, ClientEvent::Closed);
        };
        self.clients.resize_with(self.clients.len().max(key + 1), || None);
        let held = HeldReads::default();
        let client = Client {
            id,
            is_authenticated: None,
            sent: 0,
            taken: 0,
            awaits_ack: false,
            permit: None,
            held,
            encoded: 0,
            is_high: false,
        };
        self.clients[key] = Some(Box::new(client));
    }

    fn reply(&mut self, net: &mut Net<Self>, key: Key, (replies, version): (&[Reply], ProtocolVersion), weight: usize) {
        self.encoded += weight;
        let Some(Some(client)) = self.clients.get_mut(key) else { return };
        let config = &self.configs[usize::from(client.is_authenticated != Some(false))];
        let mut unsent = 0;
        for reply in replies {
            unsent = write_reply(net, client.id, (reply, version), &mut self.turn.traffic.output_bytes);
        }
        let is_high = client.is_high || unsent > config.output_high_bytes;
        client.encoded += weight;
        if is_high != client.is_high || client.encoded > self.parts.limits.output_high_bytes / 8 {
            self.events.push(Event::Client(key, client.report_output(is_high)));
        }
    }

    fn ack(&mut self, net: &mut Net<Self>, key: Key, ack: Ack) {
        let Some(Some(client)) = self.clients.get_mut(key) else { return };
        self.waiting -= ack.taken - client.taken;
        (client.taken, client.permit) = (ack.taken, ack.permit.filter(|_| ack.taken == client.sent));
        if client.is_authenticated.replace(ack.is_authenticated) != Some(ack.is_authenticated)
            && let Some(socket) = net.protocol_mut::<Socket>(client.id)
        {
            socket.requests.set_restricted(!ack.is_authenticated);
            net.set_config(client.id, self.configs[usize::from(ack.is_authenticated)].clone());
            // Output that was above the old mark may never pass the new one.
            if client.is_high && net.output_len(client.id) <= self.parts.limits.output_high_bytes {
                self.events.push(Event::Client(key, client.report_output(false)));
            }
        }
        client.awaits_ack &= client.taken < client.sent;
        if client.may_send() {
            net.resume(client.id);
        }
    }

    fn count(&mut self, net: &mut Net<Self>) {
        let share = |client: &Option<Box<Client>>| {
            let (id, waiting) = client.as_ref().map(|client| (client.id, client.held.weight() as usize))?;
            let socket = net.protocol_mut::<Socket>(id)?;
            let (key, held_bytes) = (socket.key, socket.requests.held_bytes());
            Some(Share::of_socket(key, net, id, held_bytes + waiting))
        };
        self.events.push(Event::Counted(self.clients.iter().filter_map(share).collect()));
    }

    /// Answers a request, or returns it.
    fn try_read(&mut self, cx: &mut Context<'_, Self>, key: Key, args: Vec<Bytes>) -> Result<(), Vec<Bytes>> {
        let has_room = self.turn.traffic.output_bytes < 2 * self.parts.step_bytes;
        let client = self.clients[key].as_mut().filter(|client| has_room && client.held.is_empty());
        let Some(permit) = client.and_then(|client| client.permit.as_mut()) else { return Err(args) };
        // All requests from one read share one sample of the clock.
        let now = match self.turn.read_time {
            Some((read_at, now)) if read_at == cx.now() => now,
            _ => self.turn.read_time.insert((cx.now(), (self.clock)())).1,
        };
        let (reply, sample) = self.parts.reader.read(now, permit, args)?;
        write_reply(cx.net, cx.id(), (&reply, permit.version()), &mut self.turn.traffic.output_bytes);
        if let Some(sample) = sample {
            self.events.push(Event::Read(sample));
            self.samples += 1;
        }
        Ok(())
    }

    /// Holds a read that the thread can answer after a round of heartbeats. Passes any other request to the loop.
    fn hold_or_forward(&mut self, net: &mut Net<Self>, key: Key, request: Request, bytes: u64) {
        let Some(Some(client)) = self.clients.get_mut(key) else { return };
        let read = client.permit.as_ref().zip(request.as_deref().ok());
        match (read.and_then(|(permit, args)| self.parts.reader.range_to_confirm(permit, args)), request) {
            (Some(range), Ok(args)) => {
                self.rounds.hold((key, &mut client.held), range, args, bytes);
                if !client.may_send() {
                    net.pause(client.id);
                }
            }
            (_, request) => {
                self.forward_held(net, key);
                self.forward(net, key, request, bytes);
            }
        }
    }

    /// Passes all held reads of a client to the loop.
    fn forward_held(&mut self, net: &mut Net<Self>, key: Key) {
        let Some(client) = self.client(key).filter(|client| !client.held.is_empty()) else { return };
        for HeldRead { args, bytes, .. } in client.held.take_all() {
            self.forward(net, key, Ok(args), bytes);
        }
    }

    /// Answers the held reads that rounds have released. If `gives_up` holds for the rest of a client's reads, they go to the loop.
    fn release_held(&mut self, net: &mut Net<Self>, gives_up: impl Fn(&HeldReads) -> bool) {
        let (mut keys, now) = (self.rounds.take_clients(), (self.clock)());
        keys.retain(|&key| {
            let Some(was_paused) = self.client(key).map(|client| !client.may_send()) else { return false };
            self.answer_confirmed(net, key, now);
            if self.client(key).is_some_and(|client| gives_up(&client.held)) {
                self.forward_held(net, key);
            }
            let Some(client) = self.client(key) else { return false };
            if was_paused && client.may_send() {
                net.resume(client.id);
            }
            !client.held.is_empty()
        });
        self.rounds.put_back(keys);
    }

    fn answer_confirmed(&mut self, net: &mut Net<Self>, key: Key, now: Now) {
        while let Some(Some(client)) = self.clients.get_mut(key)
            && let Some(HeldRead { args, bytes, range, .. }) = client.held.pop_confirmed(&self.rounds)
        {
            let has_room = self.turn.traffic.output_bytes < 2 * self.parts.step_bytes
                && net.output_len(client.id) <= self.parts.limits.output_high_bytes;
            let read = match client.permit.as_mut().filter(|_| has_room) {
                Some(permit) => {
                    self.parts.reader.read_after_round(now, permit, args, Some(range)).map(|it| (it, permit.version()))
                }
                None => Err(args),
            };
            match read {
                Ok(((reply, sample), version)) => {
                    write_reply(net, client.id, (&reply, version), &mut self.turn.traffic.output_bytes);
                    self.samples += usize::from(sample.is_some());
                    self.events.extend(sample.map(Event::Read));
                }
                Err(args) => {
                    self.forward(net, key, Ok(args), bytes);
                    return self.forward_held(net, key);
                }
            }
        }
    }

    /// Asks the loop to confirm the ranges of the reads that this turn has held, and limits their wait.
    fn request_rounds(&mut self, net: &mut Net<Self>) {
        if let Some((turn, ranges)) = self.rounds.end_turn() {
            self.events.extend(ranges.into_iter().map(|range| Event::RoundWanted { range, turn }));
        }
        if self.hold_timer.is_none() && self.rounds.has_clients() {
            self.hold_timer = Some((net.insert_timer(net.now() + HOLD_WAIT, ()), self.rounds.turn()));
        }
    }

    /// Closes a client after its output. Its held reads are not answered, like those that were not read yet.
    fn close(&mut self, net: &mut Net<Self>, key: Key) {
        if let Some(client) = self.client(key) {
            client.held = HeldReads::default();
            net.close(client.id);
        }
    }

    /// Passes a request to the loop. A plain command joins the client's run, if no other event has come between.
    fn forward(&mut self, net: &mut Net<Self>, key: Key, request: Request, bytes: u64) {
        let Some(Some(client)) = self.clients.get_mut(key) else { return };
        let weight = bytes + (size_of::<Event>() + request.as_deref().map_or(0, size_of_val)) as u64;
        (client.sent, client.permit) = (client.sent + weight, None);
        self.waiting += weight;
        client.awaits_ack |= self.waiting > WAITING_STEPS_MAX * self.parts.step_bytes;
        let awaits_ack = client.awaits_ack;
        if !client.may_send() {
            net.pause(client.id);
        }
        let input = match (request.map(PlainCommand::resolve), self.events.last_mut()) {
            (Ok(Ok(command)), Some(Event::Client(of, ClientEvent::Input(Input::Run(run, sum)))))
                if *of == key && !awaits_ack =>
            {
                *sum += weight;
                return run.push(command);
            }
            (Ok(Ok(command)), _) => Input::Run(vec![command], weight),
            (Ok(Err(args)), _) => Input::Request(Ok(args), weight),
            (Err(bad), _) => Input::Request(Err(bad), weight),
        };
        self.tell(key, ClientEvent::Input(input));
        if awaits_ack {
            self.tell(key, ClientEvent::AwaitsAck);
        }
    }
}

impl<E: Engine> Application for IoThread<E> {
    type Mail = Orders;
    type Timer = ();

    fn on_mail(&mut self, net: &mut Net<Self>, orders: Orders) {
        let (mut has_ended_round, mut unconfirmed) = (false, Vec::<RangeId>::new());
        for order in orders.0 {
            match order {
                Order::Serve(key, socket) => self.serve(net, key, *socket),
                Order::Reply { key, reply, version, weight } => self.reply(net, key, (&[reply], version), weight),
                Order::Replies(key, run) => self.reply(net, key, (&run.replies, run.version), run_weight(&run)),
                Order::Ack(key, ack) => self.ack(net, key, ack),
                Order::Close(key) => self.close(net, key),
                Order::WatchForEnd(key, is_on) => {
                    self.client(key).into_iter().for_each(|client| net.watch_for_end(client.id, is_on))
                }
                Order::Abort(key) => self.client(key).into_iter().for_each(|client| net.abort(client.id)),
                Order::Count => self.count(net),
                Order::RoundEnded { range, turn, is_confirmed } => {
                    has_ended_round = true;
                    if is_confirmed { self.rounds.confirm(range, turn) } else { unconfirmed.push(range) }
                }
            }
        }
        if has_ended_round {
            self.release_held(net, |held| unconfirmed.iter().any(|range| held.has_range(*range)));
        }
    }

    fn on_timer(&mut self, net: &mut Net<Self>, id: TimerId, (): ()) {
        if let Some((_, turn)) = self.hold_timer.take_if(|(timer, _)| *timer == id) {
            return self.release_held(net, |held| held.has_arrived_before(turn));
        }
        self.has_timer = false;
        self.post();
    }

    fn turn_is_full(&self) -> bool {
        self.turn.requests >= TURN_REQUESTS_MAX || self.turn.traffic.output_bytes >= self.parts.step_bytes
    }

    fn end_of_turn(&mut self, net: &mut Net<Self>) {
        let traffic = std::mem::take(&mut self.turn).traffic;
        self.parts.reader.count_traffic(traffic);
        self.request_rounds(net);
        if self.encoded > self.parts.limits.output_high_bytes / 8 {
            self.events.push(Event::Encoded(std::mem::take(&mut self.encoded)));
        }
        let unreported = net.gathered_bytes() - self.reported_bytes;
        if unreported >= self.parts.step_bytes {
            self.reported_bytes += unreported;
            self.events.push(Event::Gathered(self.reported_bytes));
        }
        if self.events.len() > self.samples || self.samples >= SAMPLES_MAX {
            self.post();
        }
        // Output that the sockets refuse is gathered after this call, and needs another turn to be reported.
        let needs_turn = self.samples > 0 || unreported + traffic.output_bytes >= self.parts.step_bytes;
        if needs_turn && !std::mem::replace(&mut self.has_timer, true) {
            net.insert_timer(net.now() + SAMPLES_WAIT, ());
        }
    }
}

/// The protocol of a client's connection.
struct Socket {
    key: Key,
    requests: Requests,
    is_in_handshake: bool,
}

impl<E: Engine> Protocol<IoThread<E>> for Socket {
    type Message<'a> = Request;
    type Error = Infallible;

    fn on_open(&mut self, thread: &mut IoThread<E>, cx: &mut Context<'_, IoThread<E>>) {
        if std::mem::take(&mut self.is_in_handshake) {
            thread.tell_now(self.key, ClientEvent::HandshakeDone(cx.net.peer_name(cx.id())));
        }
        if !thread.client(self.key).is_some_and(|client| client.may_send()) {
            cx.pause();
        }
    }

    fn decode(&mut self, input: &[u8]) -> Result<Decoded<Request>, Infallible> {
        Ok(self.requests.decode(input))
    }

    fn process(&mut self, thread: &mut IoThread<E>, cx: &mut Context<'_, IoThread<E>>, request: Request) {
        let bytes = self.requests.take_decoded_bytes();
        thread.turn.requests += 1;
        thread.turn.traffic.input_bytes += bytes;
        match request.map(|args| thread.try_read(cx, self.key, args)) {
            Ok(Ok(())) => {}
            Ok(Err(args)) => thread.hold_or_forward(cx.net, self.key, Ok(args), bytes),
            Err(bad) => thread.hold_or_forward(cx.net, self.key, Err(bad), bytes),
        }
    }

    fn on_output_high(&mut self, thread: &mut IoThread<E>, cx: &mut Context<'_, IoThread<E>>) {
        if thread.client(self.key).is_some_and(|client| client.is_authenticated == Some(true)) {
            cx.set_deadline(Some(cx.now() + STUCK_AFTER));
        }
    }

    fn on_output_low(&mut self, thread: &mut IoThread<E>, _: &mut Context<'_, IoThread<E>>) {
        if let Some(client) = thread.client(self.key).filter(|client| client.is_high) {
            let event = client.report_output(false);
            thread.tell_now(self.key, event);
        }
    }

    fn on_deadline(&mut self, _: &mut IoThread<E>, cx: &mut Context<'_, IoThread<E>>) {
        watch_reader(cx);
    }

    fn on_end_announced(&mut self, thread: &mut IoThread<E>, _: &mut Context<'_, IoThread<E>>) {
        thread.tell(self.key, ClientEvent::EndAnnounced);
    }

    fn on_input_closed(&mut self, thread: &mut IoThread<E>, cx: &mut Context<'_, IoThread<E>>) {
        thread.forward_held(cx.net, self.key);
        if self.is_in_handshake { cx.close() } else { thread.tell(self.key, ClientEvent::Input(Input::End)) }
    }

    fn on_close(&mut self, thread: &mut IoThread<E>, cx: &mut Context<'_, IoThread<E>>, reason: &CloseReason) {
        let client = thread.clients[self.key].take();
        thread.waiting -= client.as_ref().map_or(0, |client| client.sent - client.taken);
        log_close(cx.id(), reason, client.is_none_or(|client| client.is_authenticated != Some(true)));
        if let (CloseReason::Tls(error), true) = (reason, self.is_in_handshake) {
            thread.tell(self.key, ClientEvent::HandshakeFailed(error.to_string()));
        }
        thread.tell_now(self.key, ClientEvent::Closed);
    }
}
