//! Listening and accepting connections, and adopting sockets that another loop accepted.
//!
//! There are two ways to spread connections over several loops: each loop listens on the same port with
//! [`ListenOptions::reuse_port`](crate::ListenOptions), and the kernel chooses; or one loop accepts
//! ([`Net::listen_to_hand_over`]) and passes the sockets to the others, which [`Net::adopt`] them. If one limit of connections is
//! to hold for all loops, see [`crate::delegate`].

use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use crate::config::{ConnectionConfig, ListenerConfig};
use crate::driver::Driver;
use crate::error::CloseReason;
use crate::ids::{ConnectionId, ListenerId};
use crate::listener::{Door, Listener, Places};
use crate::net::{Accept, Application, Handler, Net, Notice, Serve, TimerEvent};
use crate::protocol::{Context, Decoded, Protocol};
use crate::sys::{Address, ListenOptions, SocketKey};

impl<A: Application> Net<A> {
    /// Listens on `address`. `accept` creates the protocol of each connection; if it returns `None`, the connection is reset.
    pub fn listen<P: Protocol<A>>(
        &mut self,
        address: &Address,
        config: ListenerConfig,
        mut accept: impl FnMut(&mut A, &Address) -> Option<P> + 'static,
    ) -> io::Result<ListenerId> {
        let serve: Serve<A> = Box::new(move |app, peer| accept(app, peer).map(|p| Box::new(p) as Box<dyn Handler<A>>));
        self.listen_with(address, config, Accept::Serve(serve))
    }

    /// Listens on `address` and passes every accepted socket to `give`, which posts it to another loop; that loop takes
    /// it with [`Net::adopt`]. These connections do not count against this loop's limit.
    pub fn listen_to_hand_over(
        &mut self,
        address: &Address,
        options: ListenOptions,
        give: impl FnMut(&mut A, OwnedFd, &Address) + 'static,
    ) -> io::Result<ListenerId> {
        let config = ListenerConfig { options, ..ListenerConfig::default() };
        self.listen_with(address, config, Accept::HandOver(Box::new(give)))
    }

    fn listen_with(&mut self, address: &Address, config: ListenerConfig, accept: Accept<A>) -> io::Result<ListenerId> {
        let serial = self.next_generation();
        let entry = self.listeners.vacant_entry();
        let id = ListenerId(u32::try_from(entry.key()).expect("fewer than 2^32 listeners"));
        let (socket, bound) = self.poller.listen(address, &config.options, u64::from(id.0))?;
        if config.tls.is_some() {
            self.tls_buffers.prepare();
        }
        let connection_config = Rc::new(config.connection.clone());
        let accept = Some(accept);
        let (pending, retry, places) = (false, None, Places::default());
        let address = bound;
        entry.insert(Listener {
            socket,
            address,
            config,
            connection_config,
            accept,
            pending,
            retry,
            serial,
            places,
            delegates: false,
        });
        Ok(id)
    }

    /// The address a listener is bound to, with the port that the kernel chose.
    pub fn listener_address(&self, id: ListenerId) -> Option<&Address> {
        self.listeners.get(id.0 as usize).map(|listener| &listener.address)
    }

    /// Stops listening. Established connections stay open; those in the kernel's queue are reset.
    pub fn close_listener(&mut self, id: ListenerId) {
        if let Some(listener) = self.listeners.try_remove(id.0 as usize) {
            self.pending_listeners.remove(&id);
            if let Some(timer) = listener.retry {
                self.timers.remove(timer);
            }
            self.poller.close(listener.socket, false);
        }
    }

    /// Adopts a connected stream socket that another loop accepted or that was created elsewhere. [`Protocol::on_open`]
    /// is called in this turn or the next.
    pub fn adopt<P: Protocol<A>>(
        &mut self,
        socket: OwnedFd,
        config: ConnectionConfig,
        protocol: P,
    ) -> io::Result<ConnectionId> {
        if self.connections.len() >= self.config.connections_max {
            return Err(io::Error::other("the limit of connections is reached"));
        }
        let (socket, peer) = self.poller.adopt(socket)?;
        let id = self.insert_connection(peer, Box::new(protocol), Rc::new(config));
        self.connections[id.index as usize].unopened = true;
        self.enter(id, socket);
        self.schedule(id);
        Ok(id)
    }

    /// Assigns an established socket to a new connection.
    pub(crate) fn enter(&mut self, id: ConnectionId, socket: SocketKey) {
        self.connections[id.index as usize].socket = Some(socket);
        if let Err(error) = self.poller.register(socket, id.token()) {
            self.doom(id, error.into());
        }
    }

    /// Retries accepting when a listener's retry timer is due.
    pub(crate) fn retry_accept(&mut self, id: ListenerId) {
        if let Some(listener) = self.listeners.get_mut(id.0 as usize) {
            listener.retry = None;
            self.pending_listeners.insert(id);
        }
    }

    /// Schedules the listeners that left connections in the kernel's queue.
    pub(crate) fn wake_listeners(&mut self) {
        for (key, listener) in &mut self.listeners {
            if std::mem::take(&mut listener.pending) {
                self.pending_listeners.insert(ListenerId(key as u32));
            }
        }
    }

    // The slots of listeners.

    /// Exempts an accepted connection from replacement, for example once its client has authenticated. Other
    /// connections are closed, the oldest first, when their listener has
    /// [`connections_max`](crate::ListenerConfig::connections_max) connections and a new one arrives.
    pub fn vouch_for(&mut self, id: ConnectionId) {
        if let Some(places) = self.places_of(id) {
            places.vouch_for(id);
        }
    }

    /// The listener whose slots the connections of listener `id` take.
    fn place_keeper(&self, id: ListenerId) -> ListenerId {
        self.listeners.get(id.0 as usize).and_then(|listener| listener.config.shares_places_with).unwrap_or(id)
    }

    /// Whether there is no slot for another connection of this listener.
    fn has_no_place(&self, id: ListenerId) -> bool {
        let keeper = self.listeners.get(self.place_keeper(id).0 as usize);
        keeper.is_some_and(|keeper| keeper.places.are_closed(keeper.config.connections_max))
    }

    /// Assigns a slot to a new connection, if necessary that of the oldest connection that was not vouched for.
    fn take_place(&mut self, id: ConnectionId, listener_id: ListenerId) {
        let listener_id = self.place_keeper(listener_id);
        let Some(listener) = self.listeners.get_mut(listener_id.0 as usize) else { return };
        let door = Door { listener: listener_id, serial: listener.serial, has_place: true };
        let oldest = listener.places.take(id, listener.config.connections_max);
        self.connections[id.index as usize].door = Some(door);
        if let Some(oldest) = oldest {
            // The slot already belongs to the new connection.
            if let Some(connection) = self.connection_mut(oldest) {
                connection.door = None;
            }
            self.doom(oldest, CloseReason::Displaced);
        }
    }

    /// Counts a new connection as being refused.
    fn count_refused(&mut self, id: ConnectionId, listener_id: ListenerId) {
        let Some(listener) = self.listeners.get_mut(listener_id.0 as usize) else { return };
        listener.places.refuse();
        let door = Door { listener: listener_id, serial: listener.serial, has_place: false };
        self.connections[id.index as usize].door = Some(door);
    }

    /// Frees the slot of a connection that is about to be buried.
    pub(crate) fn leave_place(&mut self, id: ConnectionId) {
        let Some(door) = self.connection(id).and_then(|connection| connection.door) else { return };
        if let Some(places) = self.places_of(id) {
            places.leave(id, door);
        }
    }

    fn places_of(&mut self, id: ConnectionId) -> Option<&mut Places> {
        let door = self.connection(id)?.door?;
        let listener = self.listeners.get_mut(door.listener.0 as usize)?;
        (listener.serial == door.serial).then_some(&mut listener.places)
    }
}

impl<A: Application> Driver<A> {
    /// Accepts waiting connections of a listener, within the turn's budget.
    pub(crate) fn accept(&mut self, id: ListenerId) {
        for _ in 0..self.net.config.accepts_per_turn_max {
            let loop_full = self.net.connections.len() >= self.net.config.connections_max;
            let places_are_taken = self.net.has_no_place(id);
            let Some(listener) = self.net.listeners.get_mut(id.0 as usize) else { return };
            let full = (loop_full || places_are_taken) && matches!(listener.accept, Some(Accept::Serve(_)));
            listener.pending = false;
            if (full && listener.config.refusal.is_none()) || (listener.delegates && self.net.is_delegating_paused) {
                // Retried when a connection is closed.
                listener.pending = true;
                return;
            }
            if matches!(listener.accept, Some(Accept::HandOver(_))) {
                match self.net.poller.accept_descriptor(listener.socket) {
                    Ok((socket, peer)) => self.hand_over(id, socket, &peer),
                    Err(error) => {
                        if self.accept_failed(id, &error) {
                            return;
                        }
                    }
                }
                continue;
            }
            match self.net.poller.accept(listener.socket) {
                // Could only be told after a handshake.
                Ok((socket, _)) if full && listener.config.tls.is_some() => self.net.poller.close(socket, false),
                Ok((socket, peer)) if full => {
                    let refusal = listener.config.refusal.clone().unwrap_or_default();
                    if loop_full || !listener.places.can_refuse() {
                        // Best effort: the peer may not receive it.
                        let _ = self.net.poller.write(socket, &refusal);
                        self.net.poller.close(socket, false);
                        continue;
                    }
                    let config = listener.connection_config.clone();
                    let refused = self.net.insert_connection(peer, Box::new(Refused), config);
                    self.net.count_refused(refused, id);
                    self.net.enter(refused, socket);
                    self.net.write_bytes(refused, refusal);
                    self.net.close_with(refused, CloseReason::Refused);
                }
                Ok((socket, peer)) => self.admit(id, socket, peer),
                Err(error) => {
                    if self.accept_failed(id, &error) {
                        return;
                    }
                }
            }
        }
        // The budget is used up; continue in the next turn.
        self.net.pending_listeners.insert(id);
    }

    /// Handles an accept that returned an error. Returns true if accepting must stop for now.
    fn accept_failed(&mut self, id: ListenerId, error: &io::Error) -> bool {
        match error.kind() {
            io::ErrorKind::WouldBlock => true,
            // The peer closed this connection before it was accepted.
            io::ErrorKind::ConnectionAborted => false,
            // Out of descriptors or memory: the connections stay in the queue, and no further event reports them.
            _ => {
                let at = self.net.now + self.net.config.accept_retry;
                let Some(listener) = self.net.listeners.get_mut(id.0 as usize) else { return true };
                tracing::warn!(%error, listener = %listener.address, "cannot accept; trying again later");
                listener.pending = true;
                if listener.retry.is_none() {
                    listener.retry = Some(self.net.timers.insert(at, TimerEvent::AcceptRetry(id)));
                }
                true
            }
        }
    }

    fn hand_over(&mut self, id: ListenerId, socket: OwnedFd, peer: &Address) {
        let Some(listener) = self.net.listeners.get_mut(id.0 as usize) else { return };
        let Some(Accept::HandOver(mut give)) = listener.accept.take() else { return };
        self.guard_app(|app, _| give(app, socket, peer));
        if let Some(listener) = self.net.listeners.get_mut(id.0 as usize) {
            listener.accept = Some(Accept::HandOver(give));
        }
    }

    fn admit(&mut self, listener_id: ListenerId, socket: SocketKey, peer: Address) {
        let Some(listener) = self.net.listeners.get_mut(listener_id.0 as usize) else {
            return self.net.poller.close(socket, true);
        };
        let (config, tls, delegates) =
            (listener.connection_config.clone(), listener.config.tls.clone(), listener.delegates);
        let Some(Accept::Serve(mut accept)) = listener.accept.take() else {
            return self.net.poller.close(socket, true);
        };
        let mut handler = None;
        self.guard_app(|app, _| handler = accept(app, &peer));
        if let Some(listener) = self.net.listeners.get_mut(listener_id.0 as usize) {
            listener.accept = Some(Accept::Serve(accept));
        }
        let Some(handler) = handler else { return self.net.poller.close(socket, true) };
        let id = self.net.insert_connection(peer, handler, config);
        self.net.take_place(id, listener_id);
        if delegates {
            self.net.connections[id.index as usize].socket = Some(socket);
            return self.notify(id, Notice::Open);
        }
        self.net.enter(id, socket);
        if self.net.connections[id.index as usize].doom.is_some() {
            return;
        }
        match tls {
            None => self.established(id),
            Some(server) => self.net.begin_handshake(id, &server),
        }
    }
}

/// Protocol of a connection over the limit: it sends the refusal and closes.
struct Refused;

impl<A: Application> Protocol<A> for Refused {
    type Message<'a> = ();
    type Error = std::convert::Infallible;

    fn decode(&mut self, input: &[u8]) -> Result<Decoded<()>, Self::Error> {
        Ok(Decoded::Skip(input.len()))
    }

    fn process(&mut self, _: &mut A, _: &mut Context<'_, A>, (): ()) {}
}
