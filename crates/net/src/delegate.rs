//! Connections that one loop accepts and counts, and another serves.
//!
//! The accepting loop keeps a *stub* of each: a connection without a socket. The stub holds the listener's slot, can be vouched for or
//! displaced, and has a deadline. The application tells each loop when the other's half has ended.

use std::io;
use std::rc::Rc;

use crate::config::{ConnectionConfig, ListenerConfig};
use crate::ids::{ConnectionId, ListenerId};
use crate::net::{Application, Net};
use crate::protocol::Protocol;
use crate::sys::{Address, Released};
use crate::tls::TlsServer;

/// The socket of a stub. It can be sent to another thread.
pub struct Delegated {
    socket: Released,
    peer: Address,
}

impl<A: Application> Net<A> {
    /// As [`Net::listen`], but this loop neither reads nor writes the connections. [`Protocol::on_open`] is called at once, also with
    /// TLS, and must call [`Net::delegate`].
    pub fn listen_to_delegate<P: Protocol<A>>(
        &mut self,
        address: &Address,
        config: ListenerConfig,
        accept: impl FnMut(&mut A, &Address) -> Option<P> + 'static,
    ) -> io::Result<ListenerId> {
        let id = self.listen(address, config, accept)?;
        self.listeners[id.0 as usize].delegates = true;
        Ok(id)
    }

    /// Sets whether new connections of such listeners wait in the kernel's queue. For the time in which other loops still hold many
    /// sockets whose stubs are gone.
    pub fn pause_delegating(&mut self, is_paused: bool) {
        if std::mem::replace(&mut self.is_delegating_paused, is_paused) && !is_paused {
            self.wake_listeners();
        }
    }

    /// Takes the socket of such a connection, for [`Net::serve_delegated`] of another loop. The connection stays until [`Net::abort`].
    /// `None` if it has no socket, or the poller cannot release it.
    pub fn delegate(&mut self, id: ConnectionId) -> Option<Delegated> {
        let socket = self.poller.release(self.connection(id)?.socket?)?;
        let stub = self.connection_mut(id)?;
        stub.socket = None;
        Some(Delegated { socket, peer: stub.peer.clone() })
    }

    /// Serves a socket of another loop, whose limit of connections applies. [`Protocol::on_open`] is called in this turn or the next, or
    /// after the handshake. `None` if the loops have different kinds of pollers.
    pub fn serve_delegated<P: Protocol<A>>(
        &mut self,
        delegated: Delegated,
        config: Rc<ConnectionConfig>,
        tls: Option<&TlsServer>,
        protocol: P,
    ) -> Option<ConnectionId> {
        let socket = self.poller.acquire(delegated.socket)?;
        let id = self.insert_connection(delegated.peer, Box::new(protocol), config);
        self.enter(id, socket);
        if let Some(server) = tls {
            self.tls_buffers.prepare();
            self.begin_handshake(id, server);
        } else {
            self.connections[id.index as usize].unopened = true;
            self.schedule(id);
        }
        Some(id)
    }
}
