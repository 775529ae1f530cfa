//! [`Searches`]: finds the node that has the piece which a client wants.
//!
//! Nodes are asked in turn, the likely ones first. No record tells who has it: a former leader may have the frozen range, and a former
//! member the entries.

use std::collections::{BTreeMap, VecDeque};

use dstore_raft::NodeId;
use dstore_resp::Reply;
use dstore_wire::SessionId;

use crate::backup_pieces::messages::{Kind, Piece, Wanted};

pub(super) const GONE: &str = "GONE the log does not have these entries any more";
/// The archiver recognizes the last words, and waits for that node before it accepts a gap.
const GONE_OR_SILENT: &str = "GONE the log does not have these entries any more, but a node does not answer";

/// For so long, a node that has not answered is asked last for entries, and not at all for the tips of ranges that it does not lead.
const SILENT_SECONDS: u8 = 10;

/// See the [module](self). A client has one at a time.
#[derive(Debug, Default)]
pub(super) struct Searches {
    /// By the client's id.
    running: BTreeMap<u64, Search>,
    /// The frozen range that each client reads, and its node.
    sources: BTreeMap<SessionId, (Wanted, NodeId)>,
    /// The nodes that have not answered an archiver's question, and the seconds until they are asked again.
    silent: BTreeMap<NodeId, u8>,
}

#[derive(Debug)]
struct Search {
    session: SessionId,
    wanted: Wanted,
    /// The first one is being asked.
    nodes: VecDeque<NodeId>,
    is_any_behind: bool,
    is_any_silent: bool,
    /// The highest tip so far.
    committed: u64,
}

impl Searches {
    /// `nodes` is not empty.
    pub(super) fn begin(&mut self, session: SessionId, wanted: Wanted, nodes: VecDeque<NodeId>) {
        let search = Search { session, wanted, nodes, is_any_behind: false, is_any_silent: false, committed: 0 };
        self.running.insert(session.client(), search);
    }

    /// Begins to get the next chunk of the range that a client reads. False if there is none.
    pub(super) fn begin_chunk(&mut self, session: SessionId) -> bool {
        let Some(&(wanted, node)) = self.sources.get(&session) else { return false };
        self.begin(session, Wanted { kind: Kind::Chunk.into(), ..wanted }, [node].into());
        true
    }

    /// The node to ask for a client, and for what.
    pub(super) fn question(&self, client: u64) -> Option<(NodeId, Wanted)> {
        let search = self.running.get(&client)?;
        Some((*search.nodes.front()?, search.wanted))
    }

    /// Notes that this node has not answered. Only requests with a term count: the programs that send none do not wait for a node.
    pub(super) fn note_silence(&mut self, client: u64) {
        if let Some(search) = self.running.get_mut(&client).filter(|search| search.wanted.term.is_some()) {
            search.is_any_silent = true;
            self.silent.extend(search.nodes.front().map(|node| (*node, SILENT_SECONDS)));
        }
    }

    /// Takes in that node's answer. Returns the reply to the client if the search is over.
    pub(super) fn handle_piece(&mut self, client: u64, piece: Piece) -> Option<(SessionId, Reply)> {
        let search = self.running.get_mut(&client)?;
        let node = search.nodes.pop_front()?;
        search.is_any_behind |= piece.is_behind;
        search.committed = search.committed.max(piece.committed.unwrap_or(0));
        if search.wanted.kind() == Kind::Tip && piece.committed.is_none() {
            self.silent.insert(node, SILENT_SECONDS);
        }
        if !piece.is_found && !piece.has_diverged && !search.nodes.is_empty() {
            return None;
        }
        let Search { session, wanted, is_any_behind, is_any_silent, committed, .. } = self.running.remove(&client)?;
        let reply = match (wanted.kind(), piece.is_found) {
            _ if piece.has_diverged => {
                Reply::error(format!("DIVERGED range {} has gone on without entry {}", wanted.range, wanted.index))
            }
            (Kind::Tip, is_led) => numbers(&[committed, is_led.into()]),
            (Kind::Entries, true) if wanted.term.is_some() => {
                Reply::Array([piece.term.to_string().into(), piece.content.unwrap_or_default()].map(Reply::Bulk).into())
            }
            (Kind::Position, true) => {
                self.sources.insert(session, (wanted, node));
                numbers(&piece.position)
            }
            (Kind::Chunk | Kind::Entries, true) => piece.content.map_or(Reply::Null, Reply::Bulk),
            (Kind::Entries, false) if is_any_behind => Reply::Null,
            (Kind::Entries, false) if is_any_silent => Reply::error(GONE_OR_SILENT),
            (Kind::Entries, false) => Reply::error(GONE),
            (Kind::Position | Kind::Chunk, false) => {
                self.sources.remove(&session);
                Reply::error(format!("ERR no node that answers has range {} frozen for this backup", wanted.range))
            }
        };
        Some((session, reply))
    }

    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        self.silent.contains_key(&node)
    }

    /// Runs once a second.
    pub(super) fn tick(&mut self) {
        self.silent.retain(|_, seconds| {
            *seconds -= 1;
            *seconds > 0
        });
    }

    pub(super) fn end(&mut self, session: SessionId) {
        self.running.remove(&session.client());
        self.sources.remove(&session);
    }
}

/// As texts: integers of the protocol are signed.
pub(crate) fn numbers(numbers: &[u64]) -> Reply {
    Reply::Array(numbers.iter().map(|number| Reply::Bulk(number.to_string().into())).collect())
}
