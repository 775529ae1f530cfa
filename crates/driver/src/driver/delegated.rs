//! The way from I/O threads to the core. [`sockets`](super::sockets) does the same for the clients that the loop serves itself.

use std::convert::Infallible;

use bytes::Bytes;
use dstore_net::{CloseReason, Context, Decoded, EventLoop, Mailbox, Net, Protocol, TlsServer};
use dstore_node::{Now, RoundTicket, SessionId};

use super::Driver;
use super::sockets::ACCEPTS_PER_TURN;
use crate::clients::{AUTHENTICATE_WITHIN, address_of, too_late};
use crate::io::{ClientEvent, Event, Events, Input, IoParts, IoThreads, Key, Orders};
use crate::platform::{Mail, Platform};

/// Gives the node `count` I/O threads. Must come before it listens for clients.
///
/// `spawn` starts a loop with an [`IoThread`](crate::IoThread), and returns its mailbox. If that loop fails, it must post the error
/// as [`Mail::Io`].
///
/// # Errors
///
/// Those of `spawn`.
pub fn start_io_threads<P: Platform>(
    event_loop: &mut EventLoop<Driver<P>>,
    count: usize,
    spawn: impl FnMut(IoParts<P::Engine>) -> std::io::Result<Mailbox<Orders>>,
) -> std::io::Result<()> {
    let (mailbox, driver) = (event_loop.mailbox(), event_loop.app());
    if count > 0 {
        let readers = (0..count).map(|_| driver.node.add_thread()).collect();
        // Fails only if the loop has ended.
        let to_loop = move |events| drop(mailbox.post(Mail::Io(Ok(events))));
        driver.io = IoThreads::start(readers, driver.clients.limits(), to_loop, spawn)?;
    }
    Ok(())
}

impl<P: Platform> Driver<P> {
    pub(super) fn handle_events(&mut self, net: &mut Net<Self>, now: Now, Events { thread, list }: Events) {
        for event in list {
            match event {
                Event::Client(key, event) => self.handle_client_event(net, key, event),
                Event::Encoded(weight) => self.io.note_encoded(thread, weight),
                Event::Gathered(bytes) => self.io.note_gathered(thread, bytes),
                Event::Counted(shares) => {
                    let in_core = |session| (self.node.client_bytes(session), self.node.goes_last(session));
                    if let Some(census) = self.io.note_counted(shares, in_core) {
                        self.enforce_budget(net, census);
                    }
                }
                Event::Read(read) => self.drive(net, |node| node.count_read(now, read)),
                Event::RoundWanted { range, turn } => {
                    self.drive(net, |node| node.request_round(range, RoundTicket { thread, turn }));
                }
            }
        }
    }

    fn handle_client_event(&mut self, net: &mut Net<Self>, key: Key, event: ClientEvent) {
        match event {
            ClientEvent::HandshakeDone(name) => self.open_session(net, key, name),
            ClientEvent::HandshakeFailed(error) => {
                self.clients.note_failed_handshake(net.now(), &self.io.take_address(key).remote, &error);
            }
            ClientEvent::Input(input) => self.io.push(key, input),
            ClientEvent::AwaitsAck => self.io.note_awaits_ack(key),
            ClientEvent::EndAnnounced => self.io.announce_end(key),
            ClientEvent::Output { encoded, is_high } => match self.io.note_output(key, encoded, is_high) {
                Some((session, true)) => self.node.stall(session),
                Some((session, false)) => {
                    let now = self.platform.now();
                    self.drive(net, |node| node.go_on(now, session));
                }
                None => {}
            },
            ClientEvent::Closed => {
                // What it has sent still runs in this turn, but takes no data from others.
                self.take_input(net, self.platform.now(), key);
                if let Some(session) = self.io.note_closed(key) {
                    self.drive(net, |node| node.announce_end_of_input(session));
                }
            }
        }
        self.tell_hidden_end(net, key);
    }

    /// A displaced client keeps its file descriptor until its thread has closed it.
    fn limit_sockets(&self, net: &mut Net<Self>) {
        net.pause_delegating(self.io.sockets() >= self.clients.limits().clients_max + ACCEPTS_PER_TURN);
    }

    fn tell_hidden_end(&mut self, net: &mut Net<Self>, key: Key) {
        if let Some(session) = self.io.poll_hidden_end(key) {
            self.drive(net, |node| node.announce_end_of_input(session));
        }
    }

    fn open_session(&mut self, net: &mut Net<Self>, key: Key, certificate_name: Option<Bytes>) {
        let Some(stub) = self.io.stub(key) else { return };
        let session = self.node.connect(self.platform.now(), self.io.take_address(key));
        if let Some(name) = certificate_name {
            self.node.present_certificate(self.platform.now(), session, name);
        }
        self.io.open(key, session);
        self.clients.set_connection(session, Some(stub));
        if self.node.is_authenticated(session) {
            net.vouch_for(stub);
        } else {
            net.set_deadline(stub, Some(net.now() + AUTHENTICATE_WITHIN));
        }
        self.carry_out(net);
    }

    fn close_session(&mut self, net: &mut Net<Self>, session: SessionId) {
        self.clients.set_connection(session, None);
        self.drive(net, |node| node.disconnect(session));
    }

    /// Passes requests from the inboxes to the core, until the turn is full.
    pub(super) fn take_inputs(&mut self, net: &mut Net<Self>) {
        if !self.io.has_input() {
            return;
        }
        let now = self.platform.now();
        while !self.node.is_turn_full(self.turn.requests)
            && let Some(key) = self.io.next_client()
        {
            self.take_input(net, now, key);
        }
    }

    fn take_input(&mut self, net: &mut Net<Self>, now: Now, key: Key) {
        while let Some((session, input)) = self.io.pop(key, |session| self.node.quota_left(session)) {
            match input {
                Input::Request(request, _) => self.handle_request(net, now, session, request),
                Input::Run(commands, _) => {
                    self.turn.requests += commands.len();
                    self.try_drive(net, |node| node.handle_run(now, session, commands));
                }
                Input::End => self.drive(net, |node| node.end_of_input(session)),
            }
            if self.node.throttles(session) {
                self.io.throttle(key);
            }
        }
        self.tell_hidden_end(net, key);
    }

    /// After the core's turn: forgets the clients that threads have closed, and lets those go on that were held back.
    pub(super) fn end_turn_of_threads(&mut self, net: &mut Net<Self>) {
        while let Some(key) = self.io.pop_closed() {
            self.io.stub(key).into_iter().for_each(|stub| net.abort(stub));
            self.io.remove(key).into_iter().for_each(|session| self.close_session(net, session));
            self.limit_sockets(net);
        }
        self.io.unthrottle(|session| self.node.throttles(session));
    }
}

/// The connection that holds a client's place on the loop while an I/O thread has its socket.
pub(super) struct Stub {
    tls: Option<TlsServer>,
    key: Option<Key>,
}

impl Stub {
    pub(super) fn new(tls: Option<TlsServer>) -> Stub {
        Stub { tls, key: None }
    }

    /// None if the thread has closed the client: the key may be another one's by now.
    fn key<P: Platform>(&self, driver: &Driver<P>, cx: &Context<'_, Driver<P>>) -> Option<Key> {
        self.key.filter(|key| driver.io.stub(*key) == Some(cx.id()))
    }
}

impl<P: Platform> Protocol<Driver<P>> for Stub {
    type Message<'a> = Infallible;
    type Error = Infallible;

    fn on_open(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let (id, address, is_plain) = (cx.id(), address_of(&driver.clients, cx), self.tls.is_none());
        let Some(socket) = cx.net.delegate(id) else { return cx.abort() };
        let key = *self.key.insert(driver.io.add(id, address, (socket, self.tls.take())));
        driver.limit_sockets(cx.net);
        if is_plain {
            driver.open_session(cx.net, key, None);
        }
    }

    fn decode(&mut self, input: &[u8]) -> Result<Decoded<Infallible>, Infallible> {
        Ok(Decoded::Skip(input.len()))
    }

    fn process(&mut self, _: &mut Driver<P>, _: &mut Context<'_, Driver<P>>, _: Infallible) {}

    fn on_deadline(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let session = self.key(driver, cx).and_then(|key| driver.io.session(key));
        if let Some(session) = session.filter(|session| !driver.node.is_authenticated(*session)) {
            driver.drive(cx.net, |node| node.refuse(session, too_late()));
        }
    }

    fn on_drain(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let Some(session) = self.key(driver, cx).and_then(|key| driver.io.session(key)) else { return cx.abort() };
        driver.drive(cx.net, |node| node.hang_up(session));
        driver.wake(cx.net);
    }

    /// It was displaced, has used too much memory, or the loop ends.
    fn on_close(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>, _: &CloseReason) {
        let Some(key) = self.key(driver, cx) else { return };
        driver.io.abort(key).into_iter().for_each(|session| driver.close_session(cx.net, session));
        driver.wake(cx.net);
    }
}
