//! Delivery of events to the application: settling slots, and the work done once per turn, for futures too.
//!
//! Nothing here runs inside a callback of the application, so callbacks never nest.

use std::time::Instant;

use dstore_net::Net;

use super::host::{Host, LinkEvent, StreamEvent};
use super::remote::Command;
use super::rpc::{CallHandle, Rpc};
use super::slot::{Side, Slot, key_of};
use crate::channel::Action;
use crate::close::CloseReason;
use crate::connection::{Event, LinkId, TraceId};
use crate::peer::{Peer, Refusal};
use crate::service::{Incoming, Origin};

/// Maximum rounds of tasks waking tasks within one turn. Tasks still ready after that wait for the next turn, which starts at once.
const ROUNDS_MAX: usize = 32;

/// Settles a slot: delivers its events, carries out its actions, and sends its output.
pub(super) fn settle<A: Host>(app: &mut A, net: &mut Net<A>, link: LinkId) {
    settle_slot(app, net, key_of(link));
}

fn settle_slot<A: Host>(app: &mut A, net: &mut Net<A>, key: u64) {
    loop {
        let Some(slot) = app.rpc().slots.get_mut(&key) else { return };
        if let Some(event) = slot.poll_event() {
            deliver(app, net, key, event);
        } else if let Some(action) = slot.poll_action() {
            match action {
                Action::Dial(link) => app.rpc().dial(net, key, link),
                Action::Hangup { link, last } => app.rpc().hang_up(net, key, link, last),
            }
        } else if slot.retired {
            return app.rpc().bury(net, key);
        } else {
            return app.rpc().pump(net, key);
        }
    }
}

fn deliver<A: Host>(app: &mut A, net: &mut Net<A>, key: u64, event: Event) {
    match event {
        Event::Completed { call, result } => {
            if let Some(done) = app.rpc().waiting.remove(&CallHandle { key, call }) {
                done(app, net, result);
            }
        }
        Event::Request { id: request, method, body, deadline, trace } => {
            incoming(app, net, key, (deadline, trace), Incoming::Request { request, method, body });
        }
        Event::Message { method, body, trace } => {
            incoming(app, net, key, (None, trace), Incoming::Message { method, body });
        }
        Event::StreamOpened { stream, method, body, trace } => {
            incoming(app, net, key, (None, trace), Incoming::Stream { stream, method, body });
        }
        Event::Cancelled { id } => app.on_cancelled(net, id),
        Event::StreamChunk { stream, body, end } => app.on_stream(net, StreamEvent::Chunk { stream, body, end }),
        Event::StreamWritable { stream } => app.on_stream(net, StreamEvent::Writable(stream)),
        Event::StreamClosed { stream, result } => app.on_stream(net, StreamEvent::Closed(stream, result)),
        Event::Established(peer) => established(app, net, key, peer),
        Event::Closed { reason } => closed(app, net, key, reason),
    }
}

#[inline(never)]
fn incoming<A: Host>(
    app: &mut A,
    net: &mut Net<A>,
    key: u64,
    (deadline, trace): (Option<Instant>, TraceId),
    incoming: Incoming,
) {
    let peer = app.rpc().slots.get(&key).and_then(|slot| Some((slot.node?, slot.incarnation, slot.is_guest)));
    let (node, incarnation, is_guest) = peer.expect("only established peers ask");
    app.on_incoming(net, &Origin { node, incarnation, is_guest, deadline, trace }, incoming);
}

fn established<A: Host>(app: &mut A, net: &mut Net<A>, key: u64, peer: Peer) {
    let Some(slot) = app.rpc().slots.get_mut(&key) else { return };
    (slot.node, slot.lane) = (Some(peer.identity.node), Some(peer.lane));
    (slot.incarnation, slot.is_guest) = (peer.identity.incarnation, peer.is_guest);
    let (dialed, socket) = (matches!(slot.side, Side::Dialing(_)), slot.socket);
    if !app.rpc().knows_as_latest(key, &peer) && !dialed {
        let (now, node) = (net.now(), peer.identity.node);
        return app.rpc().refuse(now, key, Refusal::Copy(node));
    }
    if let Some((_, socket)) = socket {
        net.vouch_for(socket);
    }
    if !dialed {
        let now = net.now();
        app.rpc().peer_is_back(now, peer.identity.node);
    }
    app.on_link(net, &LinkEvent::Up { peer, dialed });
}

fn closed<A: Host>(app: &mut A, net: &mut Net<A>, key: u64, reason: CloseReason) {
    let Some(slot) = app.rpc().slots.get_mut(&key) else { return };
    let dialed = matches!(slot.side, Side::Dialing(_));
    slot.retired |= !dialed;
    let address = slot.socket.and_then(|(_, socket)| net.peer(socket).cloned());
    let event = LinkEvent::Down { node: slot.node, lane: slot.lane, dialed, address, reason };
    app.on_link(net, &event);
}

/// Runs the tasks that are ready, and sends the output of this turn. Must be called by
/// [`dstore_net::Application::end_of_turn`], and by `on_start` for calls made before the loop ran.
pub fn end_of_turn<A: Host>(app: &mut A, net: &mut Net<A>) {
    let now = net.now();
    app.rpc().commands.set_now(now);
    for round in 0.. {
        let mut worked = app.rpc().tasks.run_ready();
        worked |= app.rpc().run_commands(now);
        while let Some((done, status)) = app.rpc().failed.pop_front() {
            worked = true;
            done(app, net, Err(status));
        }
        for key in std::mem::take(&mut app.rpc().touched) {
            worked = true;
            if let Some(slot) = app.rpc().slots.get_mut(&key) {
                slot.touched = false;
            }
            settle_slot(app, net, key);
        }
        if !worked || round == ROUNDS_MAX {
            break;
        }
    }
    if !app.rpc().blocked.is_empty() {
        for key in app.rpc().blocked.clone() {
            app.rpc().pump(net, key);
        }
    }
    app.rpc().arm_timer(net);
    app.rpc().turn += 1;
}

/// Handles the [`RpcTimer`](super::RpcTimer). Must be called when it fires.
pub fn on_timer<A: Host>(app: &mut A, net: &mut Net<A>) {
    let now = net.now();
    let rpc = app.rpc();
    rpc.timer = None;
    rpc.timer_stale = true;
    rpc.wake_sleepers(now);
    let due = |(key, slot): (&u64, &mut Slot)| {
        let due = slot.socket.is_none() && slot.poll_timeout().is_some_and(|timeout| timeout <= now);
        due.then(|| slot.handle_timeout(now)).map(|()| *key)
    };
    let keys: Vec<u64> = rpc.slots.iter_mut().filter_map(due).collect();
    for key in keys {
        rpc.touch(key);
    }
}

impl<A: Host> Rpc<A> {
    /// Carries out the commands of futures. Returns false if there were none.
    fn run_commands(&mut self, now: Instant) -> bool {
        let mut any = false;
        while let Some(command) = self.commands.pop() {
            any = true;
            match command {
                Command::Call { token, node, method, body, options, reply } => {
                    let done = move |app: &mut A, _: &mut Net<A>, result| {
                        app.rpc().remote_calls.remove(&token);
                        reply.complete(result);
                    };
                    if let Some(handle) = self.call_raw(now, node, method, body, options, done) {
                        self.remote_calls.insert(token, handle);
                    }
                }
                Command::Cancel { token } => {
                    if let Some(handle) = self.remote_calls.remove(&token) {
                        self.cancel(now, handle);
                    }
                    if let Some(until) = self.sleepers.remove(&token) {
                        self.sleeps.remove(&(until, token));
                    }
                }
                Command::Send { node, method, body, trace } => drop(self.send_raw(now, node, method, body, trace)),
                Command::Sleep { token, until, over } => {
                    self.sleepers.insert(token, until);
                    self.sleeps.insert((until, token), over);
                    self.timer_stale = true;
                }
            }
        }
        any
    }

    fn wake_sleepers(&mut self, now: Instant) {
        while let Some(entry) = self.sleeps.first_entry().filter(|entry| entry.key().0 <= now) {
            let ((_, token), over) = entry.remove_entry();
            self.sleepers.remove(&token);
            over.complete(());
        }
    }
}
