//! CLIENT LIST, KILL, UNBLOCK, PAUSE and UNPAUSE, KV.PAUSE and HOTKEYS, for the clients of all nodes.
//!
//! ```text
//!  CLIENT LIST at A ──CLIENTS──> B, C ──their part──> A: the client is told all of it
//! ```
//!
//! Nodes that do not answer are left out, but fail a command that must reach them all, such as PAUSE. Inside a transaction,
//! the replies cover this node only. But EXEC's reply waits until all nodes have confirmed a PAUSE or UNPAUSE.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dstore_raft::NodeId;
use dstore_resp::{CommandId, Reply};
use dstore_rpc::Status;
use dstore_wire::channels::{CLIENTS, ClientsAsked, ClientsTold, HotKeysTold};
use dstore_wire::{Command, SessionId};

use crate::hot_keys;
use crate::output::Outbox;

/// Time for other nodes to answer.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Whether a command concerns the clients of all nodes.
pub(crate) fn is_for_all_nodes(command: CommandId) -> bool {
    use CommandId::{ClientKill, ClientList, ClientPause, ClientUnblock, ClientUnpause, KvPause};
    matches!(command, ClientList | ClientKill | ClientUnblock | ClientPause | ClientUnpause | KvPause)
        || hot_keys::is_for_all_nodes(command)
}

/// The answers so far to one command.
pub(crate) struct Query {
    command: CommandId,
    /// Whether CLIENT KILL had only an address.
    is_plain: bool,
    text: BytesMut,
    count: i64,
    hot_keys: Vec<HotKeysTold>,
    /// The tokens of the calls in progress.
    calls: BTreeSet<u64>,
    failed_calls: usize,
    /// How many nodes were asked.
    nodes: usize,
    /// Whether a command that must reach all nodes fails unless they all answer.
    needs_all: bool,
    /// For the pauses of a transaction: their places in EXEC's reply, and that reply.
    places_in_exec: Vec<usize>,
    exec_replies: Option<Vec<Reply>>,
}

impl Query {
    /// Begins with the answer of this node.
    fn new(command: &Command, here: ClientsTold) -> Query {
        let (command, is_plain) = (command.spec.id, command.args.len() == 3);
        Query {
            command,
            is_plain,
            text: here.lines.into(),
            count: here.count,
            hot_keys: Vec::from_iter(here.hot_keys),
            calls: BTreeSet::new(),
            failed_calls: 0,
            nodes: 0,
            needs_all: false,
            places_in_exec: Vec::new(),
            exec_replies: None,
        }
    }

    /// Asks these nodes.
    fn ask(command: &Command, here: ClientsTold, nodes: impl Iterator<Item = NodeId>, out: &mut Outbox) -> Query {
        let started_us = here.hot_keys.as_ref().map_or(0, |told| told.started_us);
        let asked = ClientsAsked { args: command.args.clone(), started_us, ..ClientsAsked::default() };
        let mut query = Query::new(command, here);
        query.calls.extend(nodes.map(|node| out.call(node, CLIENTS.number, &asked, ANSWER_WITHIN)));
        query.nodes = query.calls.len();
        query
    }

    fn reply(self) -> Reply {
        let silent = self.failed_calls + self.calls.len();
        if let Some(mut replies) = self.exec_replies {
            for place in self.places_in_exec.into_iter().filter(|_| silent > 0) {
                if replies[place] == Reply::OK {
                    replies[place] = unconfirmed(silent.min(self.nodes));
                }
            }
            return Reply::Array(replies);
        }
        match self.command {
            CommandId::ClientList => Reply::Text(self.text.freeze()),
            CommandId::ClientKill if self.is_plain && self.count == 0 => Reply::error("ERR No such client"),
            CommandId::ClientKill if self.is_plain => Reply::OK,
            CommandId::HotKeysGet => hot_keys::report(&self.hot_keys),
            CommandId::HotKeysReset if self.count > 0 => Reply::error(hot_keys::STOP_FIRST),
            CommandId::ClientPause
            | CommandId::ClientUnpause
            | CommandId::KvPause
            | CommandId::HotKeysStart
            | CommandId::HotKeysStop
            | CommandId::HotKeysReset
                if self.needs_all && silent > 0 =>
            {
                unconfirmed(silent)
            }
            CommandId::ClientPause | CommandId::ClientUnpause => Reply::OK,
            CommandId::HotKeysStop if self.count == 0 => Reply::Null,
            CommandId::HotKeysStart | CommandId::HotKeysStop | CommandId::HotKeysReset => Reply::OK,
            CommandId::ScriptKill | CommandId::FunctionKill if self.count > 0 => Reply::OK,
            CommandId::ScriptKill | CommandId::FunctionKill => {
                Reply::error("NOTBUSY No scripts in execution right now.")
            }
            _ => Reply::Integer(self.count),
        }
    }
}

fn unconfirmed(nodes: usize) -> Reply {
    Reply::error(format!("ERR {nodes} of the nodes did not confirm; it is in effect at the others"))
}

fn changes_pause(command: CommandId) -> bool {
    matches!(command, CommandId::ClientPause | CommandId::ClientUnpause)
}

/// The queries that wait for other nodes.
#[derive(Default)]
pub(crate) struct ClientQueries(BTreeMap<SessionId, Query>);

impl ClientQueries {
    /// Asks these nodes. Returns the reply at once if there are none.
    pub(crate) fn start(
        &mut self,
        id: SessionId,
        command: &Command,
        here: ClientsTold,
        nodes: impl Iterator<Item = NodeId>,
        out: &mut Outbox,
    ) -> Option<Reply> {
        let query = Query { needs_all: true, ..Query::ask(command, here, nodes, out) };
        if query.calls.is_empty() {
            return Some(query.reply());
        }
        self.0.insert(id, query);
        None
    }

    /// The same inside EXEC. Returns the reply for this node. The calls of all pauses of the transaction form one query.
    pub(crate) fn start_in_exec(
        &mut self,
        id: SessionId,
        command: &Command,
        here: ClientsTold,
        nodes: impl Iterator<Item = NodeId>,
        out: &mut Outbox,
    ) -> Reply {
        let mut query = Query::ask(command, here, nodes, out);
        if changes_pause(command.spec.id) && !query.calls.is_empty() {
            let pauses = self.0.entry(id).or_insert_with(|| Query::new(command, ClientsTold::default()));
            pauses.nodes = query.nodes;
            pauses.calls.append(&mut query.calls);
        }
        query.reply()
    }

    /// Notes the place of a command in EXEC's reply, if other nodes must confirm it.
    pub(crate) fn note_place_in_exec(&mut self, id: SessionId, command: CommandId, place: usize) {
        if changes_pause(command) {
            self.0.entry(id).and_modify(|query| query.places_in_exec.push(place));
        }
    }

    /// Keeps EXEC's reply for [`ClientQueries::finish`] if other nodes must confirm a pause. Otherwise returns it.
    pub(crate) fn hold_exec_reply(&mut self, id: SessionId, reply: Reply) -> Option<Reply> {
        match (self.0.get_mut(&id), reply) {
            (Some(query), Reply::Array(replies)) => query.exec_replies = Some(replies),
            (_, reply) => return Some(reply),
        }
        None
    }

    pub(crate) fn awaits(&self, token: u64) -> bool {
        !self.0.is_empty() && self.0.values().any(|query| query.calls.contains(&token))
    }

    /// A call has ended. Returns its session if it was the last.
    pub(crate) fn handle_reply(&mut self, token: u64, result: Result<Bytes, Status>) -> Option<SessionId> {
        let (id, query) =
            self.0.iter_mut().find_map(|(id, query)| query.calls.remove(&token).then_some((*id, query)))?;
        query.failed_calls += usize::from(result.is_err());
        let told = CLIENTS.decode_reply(result).unwrap_or_default();
        query.text.extend_from_slice(&told.lines);
        query.count += told.count;
        query.hot_keys.extend(told.hot_keys);
        query.calls.is_empty().then_some(id)
    }

    /// The reply from the answers so far. Later ones count for nothing.
    pub(crate) fn finish(&mut self, id: SessionId) -> Option<Reply> {
        self.0.remove(&id).map(Query::reply)
    }
}
