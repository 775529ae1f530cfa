//! [`Maintenance`]: CLIENT MAINT_NOTIFICATIONS. A node that stops or is removed tells the clients that asked where to go.
//!
//! The message is the push `MOVING id seconds host:port`, as Redis Enterprise sends it. A client that cannot reach that address may never
//! come back. So in doubt it gets no message, and reconnects by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::{ProtocolVersion, Reply};
use dstore_wire::{Now, SessionId};

use super::client::Clients;
use super::topology::Topology;
use crate::output::Outbox;
use crate::reply::{OrError, SYNTAX, either, fail};
use crate::session::{Client, Library, Session, Sessions};

/// Connections that were told to move stay open for so long at most. redis-py ignores the message on a closed one.
const MOVE_WITHIN: Duration = Duration::from_secs(2);
/// For so long redis-py opens new connections at the other node. Then it returns to its own address.
const MOVED_S: i64 = 15;
/// A client that wants no address reconnects after half of this time.
const RECONNECT_S: i64 = 2;

/// The addresses that a client can reach.
#[derive(Clone, Copy, PartialEq)]
enum Reach {
    Internal,
    External,
    /// Only the one that it has.
    Own,
}

struct Request {
    reach: Reach,
    /// The database and the user at that time, which a new connection will have too.
    db: u8,
    user: Bytes,
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Maintenance {
    requests: BTreeMap<SessionId, Request>,
    /// When the clients that were told to move are closed.
    deadline: Option<Time>,
    /// Whether the node has left its cluster: no leader answers it any more.
    has_left: bool,
}

impl Maintenance {
    /// CLIENT MAINT_NOTIFICATIONS ON|OFF [MOVING-ENDPOINT-TYPE type]
    pub(crate) fn switch(&mut self, session: &Session, args: &[Bytes]) -> OrError {
        let reach = match &args[1..] {
            [] => Reach::Internal,
            [option, kind] if option.eq_ignore_ascii_case(b"moving-endpoint-type") => {
                match kind.to_ascii_lowercase().as_slice() {
                    b"internal-ip" | b"internal-fqdn" => Reach::Internal,
                    b"external-ip" | b"external-fqdn" => Reach::External,
                    b"none" => Reach::Own,
                    _ => return fail(SYNTAX),
                }
            }
            _ => return fail(SYNTAX),
        };
        if !either(&args[0], "on", "off")? {
            self.remove(session.id());
        } else if session.client.resp == ProtocolVersion::Resp3 {
            self.requests
                .insert(session.id(), Request { reach, db: session.client.db, user: session.user().name().clone() });
        } else {
            return fail("ERR maintenance notifications need RESP3: send HELLO 3 first");
        }
        Ok(Reply::OK)
    }

    pub(crate) fn remove(&mut self, id: SessionId) {
        self.requests.remove(&id);
    }

    /// Whether a client has asked for the message.
    pub(super) fn notifies(&self, id: SessionId) -> bool {
        self.requests.contains_key(&id)
    }

    /// Sends the messages, and hangs up on the clients that get none, unless they are `spared`.
    pub(crate) fn begin(
        &mut self,
        now: Time,
        mut messages: BTreeMap<SessionId, Reply>,
        spared: &BTreeSet<SessionId>,
        sessions: &mut Sessions,
        out: &mut Outbox,
    ) {
        self.deadline = Some(now + MOVE_WITHIN);
        for session in sessions.iter_mut() {
            match messages.remove(&session.id()) {
                Some(message) => session.push(message, out),
                None if spared.contains(&session.id()) => {}
                None => session.hang_up(out),
            }
        }
    }

    pub(crate) fn set_left(&mut self) {
        self.has_left = true;
    }

    /// Hangs up on the moving clients when their time is over. Returns those that wait for a reply in vain.
    pub(crate) fn check(&mut self, now: Time, sessions: &mut Sessions, out: &mut Outbox) -> Vec<SessionId> {
        if self.deadline.take_if(|deadline| *deadline <= now).is_some() {
            sessions.iter_mut().filter(|session| !session.is_closing()).for_each(|session| session.hang_up(out));
        }
        if self.has_left { sessions.select(|it| !it.is_closing() && it.replies_owed() > 0) } else { Vec::new() }
    }

    /// The messages for all clients that can move.
    pub(crate) fn messages(
        &self,
        now: Now,
        clients: Clients<'_>,
        topology: &Topology<'_>,
    ) -> BTreeMap<SessionId, Reply> {
        let message = |(&id, request): (&SessionId, &Request)| {
            let session = clients.sessions.get(id).filter(|session| request.can_move(session, clients))?;
            let (seconds, address) = if request.reach == Reach::Own {
                (RECONNECT_S, Reply::Null)
            } else {
                let mut others = topology.other_addresses(&session.client);
                others.retain(|(host, port)| request.can_reach(&session.client, host, *port));
                let (host, port) = &others[id.slot().checked_rem(others.len())?];
                (MOVED_S, Reply::Bulk(format!("{host}:{port}").into()))
            };
            // Libraries ignore an id that they have seen, also from another node.
            let number = Reply::Integer(now.wall_ms().cast_signed());
            Some((id, Reply::Push(vec![Reply::bulk_static("MOVING"), number, Reply::Integer(seconds), address])))
        };
        self.requests.iter().filter_map(message).collect()
    }
}

impl Request {
    /// node-redis swaps its socket at once and repeats only its handshake. It would silently lose all later state of the connection.
    fn can_move(&self, session: &Session, clients: Clients<'_>) -> bool {
        let (id, client) = (session.id(), &session.client);
        let listens = clients.pubsub.is_subscriber(id) || clients.monitors.contains(id) || clients.tracking.is_on(id);
        let in_transaction = session.transaction.is_open() || session.transaction.watched_len() > 0;
        let has_state = listens || in_transaction || client.db != self.db || *session.user().name() != self.user;
        let restores_state = matches!(client.library, Library::RedisPy | Library::GoRedis);
        client.resp == ProtocolVersion::Resp3 && !session.is_closing() && (restores_state || !has_state)
    }

    fn can_reach(&self, client: &Client, host: &str, port: u16) -> bool {
        let here = client.address.local.parse::<SocketAddr>().ok();
        let (is_loopback, is_private) = match host.parse() {
            Ok(IpAddr::V4(ip)) => (ip.is_loopback(), ip.is_private()),
            // Libraries disagree on how to split such an address from its port.
            Ok(IpAddr::V6(_)) => return false,
            Err(_) => (host == "localhost", false),
        };
        // A client that comes by loopback to a node with other addresses probably uses a tunnel.
        is_loopback == here.is_some_and(|here| here.ip().to_canonical().is_loopback())
            && client.address.socket().is_none()
            && !(is_private && self.reach == Reach::External)
            && (client.library != Library::RedisPy || here.is_some_and(|here| here.port() == port))
    }
}
