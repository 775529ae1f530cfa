//! [`RedisConnection`]: a client that the loop serves itself. It stays within small limits until it has authenticated.

use std::rc::Rc;
use std::time::Duration;

use dstore_net::{Address, Application, CloseReason, ConnectionConfig, ConnectionId, Context, Net};
use dstore_node::{ClientAddress, SessionId};
use dstore_resp::Reply;

use super::budget::STUCK_AFTER;
use super::{Clients, Requests};

/// Time for a client to authenticate.
pub(crate) const AUTHENTICATE_WITHIN: Duration = Duration::from_secs(10);

/// The connection of one client.
pub(crate) struct RedisConnection {
    pub(crate) requests: Requests,
    session: Option<SessionId>,
    peer: String,
    /// Before authentication: the limits that apply to the connection afterwards.
    full_limits: Option<Rc<ConnectionConfig>>,
}

impl RedisConnection {
    pub(crate) fn new(clients: &Clients, peer: String) -> RedisConnection {
        RedisConnection { requests: clients.limits.requests(), session: None, peer, full_limits: None }
    }

    /// None during a TLS handshake.
    pub(crate) fn session(&self) -> Option<SessionId> {
        self.session
    }

    pub(crate) fn open(
        &mut self,
        clients: &mut Clients,
        cx: &mut Context<'_, impl Application>,
        session: SessionId,
        is_authenticated: bool,
    ) {
        clients.set_connection(session, Some(cx.id()));
        self.session = Some(session);
        if is_authenticated {
            cx.net.vouch_for(cx.id());
        } else {
            self.requests.set_restricted(true);
            self.full_limits = cx.net.set_config(cx.id(), clients.unauthenticated.clone());
            cx.set_deadline(Some(cx.now() + AUTHENTICATE_WITHIN));
        }
    }

    /// Whether the limits of an unauthenticated client apply.
    pub(crate) fn is_restricted(&self) -> bool {
        self.full_limits.is_some()
    }

    /// The client has authenticated. Returns the limits for [`lift_limits`], unless they apply already.
    pub(crate) fn admit(&mut self) -> Option<Rc<ConnectionConfig>> {
        self.requests.set_restricted(false);
        self.full_limits.take()
    }

    /// Much output is unsent: checks later whether the client still reads.
    pub(crate) fn handle_output_high(&self, cx: &mut Context<'_, impl Application>) {
        if !self.is_restricted() {
            cx.set_deadline(Some(cx.now() + STUCK_AFTER));
        }
    }

    /// The client has unread replies, or has not authenticated in time. In the second case, returns its last reply.
    pub(crate) fn handle_deadline<A: Application>(
        &self,
        cx: &mut Context<'_, A>,
        authenticated: bool,
    ) -> Option<Reply> {
        if self.is_restricted() && !authenticated {
            return Some(too_late());
        }
        watch_reader(cx);
        None
    }

    /// The connection has ended.
    pub(crate) fn close(&self, clients: &mut Clients, cx: &Context<'_, impl Application>, reason: &CloseReason) {
        if let Some(session) = self.session {
            clients.set_connection(session, None);
        } else if let CloseReason::Tls(error) = reason {
            clients.note_failed_handshake(cx.now(), &self.peer, error);
        }
        log_close(cx.id(), reason, self.is_restricted());
    }
}

/// Both ends of a connection, for its session.
pub(crate) fn address_of(clients: &Clients, cx: &Context<'_, impl Application>) -> ClientAddress {
    if let (Some(Address::Unix(_)), Some(path)) = (cx.net.peer(cx.id()), &clients.socket_path) {
        return ClientAddress::of_socket(path);
    }
    let remote = cx.net.peer(cx.id()).map(ToString::to_string).unwrap_or_default();
    ClientAddress {
        remote,
        local: cx.net.local_address(cx.id()).map(|address| address.to_string()).unwrap_or_default(),
    }
}

/// The last reply to a client that has not authenticated in time.
pub(crate) fn too_late() -> Reply {
    Reply::error(format!("ERR no authentication within {} s", AUTHENTICATE_WITHIN.as_secs()))
}

/// Checks at a connection's deadline whether the client still reads. One that has stopped may be writing a long pipeline, and read only
/// afterwards. So its requests are buffered, as far as the budget of clients allows.
pub(crate) fn watch_reader(cx: &mut Context<'_, impl Application>) {
    let refused_for = cx.net.output_refused_for(cx.id());
    let left = STUCK_AFTER.checked_sub(refused_for).filter(|left| !left.is_zero());
    if left.is_none() {
        cx.net.buffer_input(cx.id());
    }
    if cx.net.output_len(cx.id()) > 0 {
        cx.set_deadline(Some(cx.now() + left.unwrap_or(STUCK_AFTER)));
    }
}

pub(crate) fn log_close(id: ConnectionId, reason: &CloseReason, is_restricted: bool) {
    if let CloseReason::InputTooLarge(bytes) = reason
        && !is_restricted
    {
        tracing::warn!("closed a client: more than request_bytes_max ({bytes} bytes) of its input waited");
    }
    tracing::debug!(connection = ?id, %reason, "client gone");
}

/// Applies the limits for authenticated clients to a connection.
pub(crate) fn lift_limits(net: &mut Net<impl Application>, id: ConnectionId, limits: Rc<ConnectionConfig>) {
    net.set_config(id, limits);
    net.set_deadline(id, None);
    net.vouch_for(id);
}
