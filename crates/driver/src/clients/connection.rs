//! [`RedisConnection`]: decodes the requests of one client, and keeps it within small limits until it has authenticated.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dstore_net::{Application, CloseReason, ConnectionConfig, ConnectionId, Context, Decoded, Net};
use dstore_node::{ClientAddress, SessionId};
use dstore_resp::{ProtocolError, Reply, RequestDecoder};
use dstore_rpc::handshake::is_greeting;

use super::budget::STUCK_AFTER;
use super::{ClientLimits, Clients};

/// Time for a client to authenticate.
const AUTHENTICATE_WITHIN: Duration = Duration::from_secs(10);

/// The connection of one client.
pub(crate) struct RedisConnection {
    decoder: RequestDecoder,
    session: Option<SessionId>,
    peer: String,
    /// Whether any input has arrived.
    begun: bool,
    /// The input was invalid; the rest of the stream is ignored.
    ended: bool,
    /// Before authentication: the limits that apply to the connection afterwards.
    full_limits: Option<Rc<ConnectionConfig>>,
}

/// A decoded request, or an invalid one.
pub(crate) type Request = Result<Vec<Bytes>, BadRequest>;

/// Why input is not a request.
pub(crate) enum BadRequest {
    /// Malformed protocol data.
    Malformed(ProtocolError),
    /// Another node, or a `dstore` command, has confused this port with the port for nodes.
    WrongPort,
}

impl RedisConnection {
    pub(crate) fn new(clients: &Clients, peer: String) -> RedisConnection {
        let ClientLimits { value_bytes_max, request_bytes_max, .. } = clients.limits;
        let decoder = RequestDecoder::new(dstore_resp::Limits { bulk_bytes_max: value_bytes_max, request_bytes_max });
        RedisConnection { decoder, session: None, peer, begun: false, ended: false, full_limits: None }
    }

    /// None during a TLS handshake.
    pub(crate) fn session(&self) -> Option<SessionId> {
        self.session
    }

    /// Both ends of the connection, for its session.
    pub(crate) fn take_address(&mut self, cx: &Context<'_, impl Application>) -> ClientAddress {
        let local = cx.net.local_address(cx.id()).map(|address| address.to_string()).unwrap_or_default();
        ClientAddress { remote: std::mem::take(&mut self.peer), local }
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
            self.decoder.set_unauthenticated(true);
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
        self.decoder.set_unauthenticated(false);
        self.full_limits.take()
    }

    /// Invalid input becomes a message too, so that its error is sent after the replies still owed.
    #[inline]
    pub(crate) fn next_request(&mut self, input: &[u8]) -> Decoded<Request> {
        if self.ended {
            return Decoded::Skip(input.len());
        }
        if !std::mem::replace(&mut self.begun, true) && is_greeting(input) {
            self.ended = true;
            return Decoded::Message(Err(BadRequest::WrongPort), input.len());
        }
        match self.decoder.decode(input) {
            Ok(dstore_resp::Decoded::Message(args, length)) => Decoded::Message(Ok(args), length),
            Ok(dstore_resp::Decoded::Skip(length)) => Decoded::Skip(length),
            Ok(dstore_resp::Decoded::Incomplete { needed }) => Decoded::Incomplete { needed },
            Err(error) => {
                self.ended = true;
                Decoded::Message(Err(BadRequest::Malformed(error)), input.len())
            }
        }
    }

    /// Memory of the incomplete request.
    pub(super) fn held_bytes(&self) -> usize {
        self.decoder.held_bytes()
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
            return Some(Reply::error(format!("ERR no authentication within {} s", AUTHENTICATE_WITHIN.as_secs())));
        }
        // A client that has stopped reading may be writing a long pipeline, and read only afterwards. So its requests are buffered, as
        // far as the budget of clients allows.
        let refused_for = cx.net.output_refused_for(cx.id());
        let left = STUCK_AFTER.checked_sub(refused_for).filter(|left| !left.is_zero());
        if left.is_none() {
            cx.net.buffer_input(cx.id());
        }
        if cx.net.output_len(cx.id()) > 0 {
            cx.set_deadline(Some(cx.now() + left.unwrap_or(STUCK_AFTER)));
        }
        None
    }

    /// The connection has ended.
    pub(crate) fn close(&self, clients: &mut Clients, cx: &Context<'_, impl Application>, reason: &CloseReason) {
        if let Some(session) = self.session {
            clients.set_connection(session, None);
        } else if let CloseReason::Tls(error) = reason
            && let Some(failed) = clients.failed_handshakes.add(cx.now())
        {
            let peer = &self.peer;
            tracing::warn!("refused client {peer}: TLS: {error}; {failed} handshakes have failed since the start");
        }
        if let CloseReason::InputTooLarge(bytes) = reason
            && !self.is_restricted()
        {
            tracing::warn!("closed a client: more than request_bytes_max ({bytes} bytes) of its input waited");
        }
        tracing::debug!(connection = ?cx.id(), %reason, "client gone");
    }
}

/// Applies the limits for authenticated clients to a connection.
pub(crate) fn lift_limits(net: &mut Net<impl Application>, id: ConnectionId, limits: Rc<ConnectionConfig>) {
    net.set_config(id, limits);
    net.set_deadline(id, None);
    net.vouch_for(id);
}
