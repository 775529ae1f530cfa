//! Serves clients that know of several nodes: sends them away from a node that stops or is cut off, and finds their connections at other nodes.

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_wire::SessionId;
use dstore_wire::channels::{ClientsAsked, Redirected};

use super::Gateway;
use crate::commands::client_query::ANSWER_WITHIN;
use crate::commands::contact::CutOff;
use crate::commands::handover::Handover;
use crate::env::Env;
use crate::session::{Library, Session, Sessions};
use crate::tracking::redirect_of;

impl Gateway {
    /// Whether this node reaches too few leaders to serve clients.
    pub fn is_cut_off(&self) -> bool {
        self.cut_off().is_some()
    }

    #[inline]
    pub(super) fn cut_off(&self) -> Option<CutOff> {
        self.contact.cut_off(&self.settings, self.dispatcher.ranges(), &self.pubsub)
    }

    /// The node stops or `is_removed`: begins to part from the clients that would send an unanswered write again.
    pub fn begin_handover(&mut self, env: Env<'_>, is_removed: bool) {
        if self.handover.is_none() {
            let was_primary =
                self.primary.is_here() && self.primary.successor(&env.node.cluster_nodes(false)).is_some();
            let handover = self.handover.insert(Handover::new(env.now.mono, was_primary, is_removed));
            handover.skip_if_needless(&self.sessions, &self.maintenance);
        }
    }

    /// Whether a handover has begun and not ended. It ends within five seconds.
    pub fn is_handing_over(&self) -> bool {
        self.handover.as_ref().is_some_and(|handover| !handover.is_done())
    }

    pub(super) fn check_primary(&mut self, env: Env<'_>) {
        let is_cut_off = self.is_cut_off();
        let Gateway { primary, handover, sessions, dispatcher, maintenance, out, .. } = self;
        primary.check(env.now, &env.node.cluster_nodes(false), is_cut_off, out);
        if let Some(handover) = handover {
            handover.advance(env, primary, sessions, &dispatcher.sender, maintenance, out);
        }
    }

    /// Hangs up on the clients that may know other nodes, once this one is cut off. They ask for the primary only when they connect.
    pub(super) fn check_contact(&mut self, env: Env<'_>) {
        if !self.contact.check(env, &self.settings, self.dispatcher.ranges(), &self.pubsub) {
            return;
        }
        let may_move = |Session { client, .. }: &Session| {
            let only_asks = client.last_command.is_none_or(|spec| {
                // `dstore cluster status` sends RESET, and then waits for its login.
                use CommandId::{Cluster, Info, Reset, Sentinel};
                matches!(spec.parent.unwrap_or(spec.id), Sentinel | Cluster | Info | Reset)
            });
            client.library.reconnects()
                || (client.lib_name.is_empty() && !only_asks && self.hosts.was_sent_here(client))
        };
        let moving = self.sessions.select(|session| !session.is_closing() && may_move(session));
        if !moving.is_empty() {
            tracing::warn!("closing {} clients, so that they try other nodes: this one is cut off", moving.len());
        }
        moving.into_iter().for_each(|id| self.hang_up(id));
    }

    /// The reply to a request, at a node that is cut off. A library would pass NOQUORUM on and stay here, so its connection closes.
    #[cold]
    pub(super) fn send_elsewhere(&mut self, id: SessionId, reply: Reply) -> Reply {
        let Reply::Error(text) = &reply else { return reply };
        let session = self.sessions.get_mut(id).filter(|session| session.client.library.reconnects());
        let Some(session) = session.filter(|_| text.starts_with(b"NOQUORUM")) else { return reply };
        session.close_after_replies();
        if session.client.library.needs_cluster_down() {
            return Reply::error(format!("CLUSTERDOWN {}", String::from_utf8_lossy(text)));
        }
        reply
    }

    /// Asks other nodes what a request must know. Returns until when it waits for their answers.
    pub(super) fn inquire(&mut self, now: Time, id: SessionId, spec: &CommandSpec, args: &[Bytes]) -> Option<Time> {
        let session = self.sessions.get(id).filter(|session| !session.transaction.is_open())?;
        let mut nodes: Vec<NodeId> = self.pubsub.linked_nodes().collect();
        let asked = if spec.id == CommandId::ClientTracking {
            let client = redirect_of(&args[2..]).filter(|client| self.sessions.find(*client).is_none())?;
            nodes.retain(|node| Sessions::is_of_node(client, *node));
            let redirected = vec![Redirected { client, ..Redirected::default() }];
            ClientsAsked { redirected, from: self.settings.identity().node.0, ..ClientsAsked::default() }
        } else if session.client.library == Library::Lettuce && self.subscribes_to_all(id, args) {
            ClientsAsked { host: session.client.address.host().to_owned(), ..ClientsAsked::default() }
        } else {
            return None;
        };
        self.inquiries.begin(id, asked, &nodes, &mut self.out).then(|| now + ANSWER_WITHIN)
    }

    /// The client of another node that a session's CLIENT TRACKING redirects to, and that node.
    pub(super) fn take_redirect(&mut self, id: SessionId) -> Option<(i64, NodeId)> {
        self.inquiries.take(id)?.into_iter().find_map(|(node, told)| Some((*told?.found.first()?, node)))
    }

    fn subscribes_to_all(&self, id: SessionId, args: &[Bytes]) -> bool {
        matches!(args, [_, pattern] if pattern == "*") && !self.pubsub.is_subscriber(id)
    }

    /// Whether a PSUBSCRIBE is meant for a Sentinel, where `*` brings only events.
    ///
    /// Lettuce sends it on a connection that looks like that of an application. It does so at all Sentinels, after it has asked one of them for
    /// the replicas. An application subscribes at the node that it was told as the primary. In doubt, the connection gets all messages.
    pub(super) fn subscribes_to_sentinel(&mut self, id: SessionId, args: &[Bytes]) -> bool {
        let answers = self.inquiries.take(id);
        let Some(Session { client, .. }) = self.sessions.get(id).filter(|_| self.subscribes_to_all(id, args)) else {
            return false;
        };
        let Some(answers) = answers.filter(|_| client.library == Library::Lettuce) else {
            return client.library == Library::SentinelClient;
        };
        let here = Some(self.hosts.lettuce(client.address.host()));
        let all: Option<Vec<_>> = answers.into_values().map(|told| told?.lettuce).chain([here]).collect();
        let me = self.settings.identity().node.0;
        all.is_some_and(|all| all.iter().any(|it| it.watches) && all.iter().all(|it| !it.primaries.contains(&me)))
    }
}
