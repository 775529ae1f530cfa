//! Client connections: decodes bytes into requests for the core, and encodes its replies.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_net::{CloseReason, ConnectionConfig, ConnectionId, Context, Decoded, Net, Protocol};
use dstore_node::{ClientAddress, Now, SessionId};
use dstore_resp::{ProtocolError, Reply, ReplySink, RequestDecoder};
use dstore_rpc::handshake::is_greeting;

use super::Driver;
use crate::budget::STUCK_AFTER;
use crate::platform::Platform;
use crate::ports;

/// Time for a client to authenticate.
const AUTHENTICATE_WITHIN: Duration = Duration::from_secs(10);

impl<P: Platform> Driver<P> {
    /// The protocol handler for a newly accepted client; none if the node is stopping.
    pub fn accept(&self, peer: String) -> Option<RedisConnection> {
        let decoder = RequestDecoder::new(self.decoder_limits.clone());
        let (begun, ended, stranger) = (false, false, None);
        let connection = RedisConnection { decoder, session: None, peer, begun, ended, stranger };
        self.stopping.is_none().then_some(connection)
    }

    /// The core's time for input read at `read_at` of the loop's clock; the same for all requests from one read.
    fn time_of_read(&mut self, read_at: Instant) -> Now {
        match self.read_time {
            Some((known_at, time)) if known_at == read_at => time,
            _ => {
                let time = self.platform.now();
                self.read_time = Some((read_at, time));
                time
            }
        }
    }

    /// Reads a client's requests again. One that was waiting may have authenticated it.
    pub(crate) fn resume(&mut self, net: &mut Net<Self>, session: SessionId) {
        let Some(id) = self.connection(session) else { return };
        if self.node.is_authenticated(session)
            && let Some(limits) = net.protocol_mut::<RedisConnection>(id).and_then(RedisConnection::let_in)
        {
            lift_limits(net, id, limits);
        }
        net.resume(id);
    }
}

/// The connection of one client.
pub struct RedisConnection {
    decoder: RequestDecoder,
    session: Option<SessionId>,
    peer: String,
    /// Whether any input has arrived.
    begun: bool,
    /// The input was invalid; the rest of the stream is ignored.
    ended: bool,
    /// Before authentication: the limits that apply to the connection afterwards.
    stranger: Option<Rc<ConnectionConfig>>,
}

/// A decoded request, or an invalid one.
type Request = Result<Vec<Bytes>, NoRequest>;

/// Why input is not a request.
pub enum NoRequest {
    /// Malformed protocol data.
    Malformed(ProtocolError),
    /// Another node, or a `dstore` command, has confused this port with the port for nodes.
    OfANode,
}

impl<P: Platform> Protocol<Driver<P>> for RedisConnection {
    type Message<'a> = Request;
    type Error = Infallible;

    fn on_open(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let local = cx.net.local_address(cx.id()).map(|address| address.to_string()).unwrap_or_default();
        let address = ClientAddress { remote: std::mem::take(&mut self.peer), local };
        let session = driver.node.connect(driver.platform.now(), address);
        #[cfg(feature = "planted")]
        let session = driver.spoil_open(session);
        if driver.connections.len() <= session.slot() {
            driver.connections.resize(session.slot() + 1, None);
        }
        driver.connections[session.slot()] = Some(cx.id());
        self.session = Some(session);
        if driver.node.is_authenticated(session) {
            cx.net.vouch_for(cx.id());
        } else {
            self.decoder.set_unauthenticated(true);
            self.stranger = cx.net.set_config(cx.id(), driver.strangers.clone());
            cx.set_deadline(Some(cx.now() + AUTHENTICATE_WITHIN));
        }
    }

    /// Invalid input becomes a message too, so that its error is sent after the replies still owed.
    fn decode(&mut self, input: &[u8]) -> Result<Decoded<Request>, Infallible> {
        if self.ended {
            return Ok(Decoded::Skip(input.len()));
        }
        if !std::mem::replace(&mut self.begun, true) && is_greeting(input) {
            self.ended = true;
            return Ok(Decoded::Message(Err(NoRequest::OfANode), input.len()));
        }
        Ok(match self.decoder.decode(input) {
            Ok(dstore_resp::Decoded::Message(args, length)) => Decoded::Message(Ok(args), length),
            Ok(dstore_resp::Decoded::Skip(length)) => Decoded::Skip(length),
            Ok(dstore_resp::Decoded::Incomplete { needed }) => Decoded::Incomplete { needed },
            Err(error) => {
                self.ended = true;
                Decoded::Message(Err(NoRequest::Malformed(error)), input.len())
            }
        })
    }

    fn process(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>, request: Request) {
        let Some(session) = self.session else { return };
        driver.requests += 1;
        let now = driver.time_of_read(cx.now());
        let peer_port = driver.peer_port;
        #[cfg(feature = "planted")]
        let copy = request.as_ref().ok().cloned();
        driver.drive(cx.net, |node| match request {
            Ok(args) => node.handle_request(now, session, args),
            Err(why) => {
                let reply = match why {
                    NoRequest::Malformed(error) => error.reply(),
                    NoRequest::OfANode => Reply::error(ports::nodes_belong_to(peer_port)),
                };
                node.refuse(session, reply);
                Ok(())
            }
        });
        if self.stranger.is_some()
            && driver.node.is_authenticated(session)
            && let Some(limits) = self.let_in()
        {
            lift_limits(cx.net, cx.id(), limits);
        }
        if driver.node.is_congested() {
            cx.pause();
            driver.stalled.push((cx.id(), session));
            #[cfg(feature = "planted")]
            driver.spoil_pause(session, copy);
        }
    }

    fn on_output_high(&mut self, _: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        if self.stranger.is_none() {
            cx.set_deadline(Some(cx.now() + STUCK_AFTER));
        }
    }

    /// The client has not authenticated in time, or has unread replies.
    fn on_deadline(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let is_late = |session: &SessionId| self.stranger.is_some() && !driver.node.is_authenticated(*session);
        let Some(session) = self.session.filter(is_late) else { return watch_reader(cx) };
        let late = format!("ERR no authentication within {} s", AUTHENTICATE_WITHIN.as_secs());
        driver.drive_soon(cx.net, |node| {
            node.refuse(session, Reply::error(late));
            Ok(())
        });
    }

    /// The client has caught up with its replies.
    fn on_output_low(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let Some(session) = self.session else { return };
        driver.drive_soon(cx.net, |node| {
            node.go_on(session);
            Ok(())
        });
    }

    fn on_end_announced(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let Some(session) = self.session else { return };
        driver.drive(cx.net, |node| {
            node.announce_end_of_input(session);
            Ok(())
        });
    }

    /// A client may close its sending side and still wait for replies.
    fn on_input_closed(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let Some(session) = self.session else { return cx.close() };
        driver.drive(cx.net, |node| {
            node.end_of_input(session);
            Ok(())
        });
    }

    fn on_drain(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        self.hang_up(driver, cx);
    }

    fn on_close(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>, reason: &CloseReason) {
        if let Some(session) = self.session.take() {
            driver.connections[session.slot()] = None;
            #[cfg(feature = "planted")]
            if driver.spoils_close(session) {
                return;
            }
            driver.node.disconnect(session);
        } else if let CloseReason::Tls(error) = reason {
            driver.handshakes.note(cx.now(), &self.peer, error);
        }
        if let CloseReason::InputTooLarge(bytes) = reason
            && self.stranger.is_none()
        {
            tracing::warn!("closed a client: more than request_bytes_max ({bytes} bytes) of its input waited");
        }
        tracing::debug!(connection = ?cx.id(), %reason, "client gone");
    }
}

/// A client that has stopped reading may be writing a long pipeline, and read only afterwards. So its requests are buffered, as far as
/// the budget of clients allows.
fn watch_reader<P: Platform>(cx: &mut Context<'_, Driver<P>>) {
    let refused_for = cx.net.output_refused_for(cx.id());
    let left = STUCK_AFTER.checked_sub(refused_for).filter(|left| !left.is_zero());
    if left.is_none() {
        cx.net.buffer_input(cx.id());
    }
    if cx.net.output_len(cx.id()) > 0 {
        cx.set_deadline(Some(cx.now() + left.unwrap_or(STUCK_AFTER)));
    }
}

/// Applies the limits for authenticated clients to a connection.
fn lift_limits<P: Platform>(net: &mut Net<Driver<P>>, id: ConnectionId, limits: Rc<ConnectionConfig>) {
    net.set_config(id, limits);
    net.set_deadline(id, None);
    net.vouch_for(id);
}

impl RedisConnection {
    /// The client has authenticated. Returns the new limits of its connection, unless they are set already.
    fn let_in(&mut self) -> Option<Rc<ConnectionConfig>> {
        self.decoder.set_unauthenticated(false);
        self.stranger.take()
    }

    /// Memory of the incomplete request, and the client's session.
    pub(crate) fn holds(&self) -> (usize, Option<SessionId>) {
        (self.decoder.held_bytes(), self.session)
    }

    /// Closes the connection after the last reply that is owed.
    fn hang_up<P: Platform>(&mut self, driver: &mut Driver<P>, cx: &mut Context<'_, Driver<P>>) {
        let Some(session) = self.session else { return cx.close() };
        driver.drive(cx.net, |node| {
            node.hang_up(session);
            Ok(())
        });
    }
}

/// Encodes replies directly into the connection's output; long values are added without a copy.
pub(crate) struct Sink<'a>(pub(crate) &'a mut dstore_net::Output);

impl ReplySink for Sink<'_> {
    fn buffer(&mut self) -> &mut Vec<u8> {
        self.0.buffer_vec()
    }

    fn put_bytes(&mut self, bytes: Bytes) {
        self.0.put_bytes(bytes);
    }
}
