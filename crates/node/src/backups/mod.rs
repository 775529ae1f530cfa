//! [`Backups`]: hands out frozen data and log entries to clients that take a backup. See `docs/internals/backup.md`.
//!
//! The ranges are frozen wherever a point was evaluated, and this node relays them. [`level_20`] serves an unsplit cluster.

mod frozen;
mod level_20;
mod logs;
mod open;
mod searches;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use dstore_gateway::{BackupStep, Gateway};
use dstore_raft::Time;
use dstore_range::AppliedState;
use dstore_resp::Reply;
use dstore_rpc::{NodeId, RequestId};
use dstore_storage::{Engine, LogError, Position, RangeId};
use dstore_wire::SessionId;
use prost::Message as _;

pub(crate) use self::frozen::FrozenRange;
use self::frozen::FrozenRanges;
use self::open::OpenBackups;
pub(crate) use self::searches::numbers;
use self::searches::{GONE, Searches};
use crate::NodeError;
use crate::backup_pieces::messages::{INTEREST, Interest, Kind, PIECE, Piece, Wanted};
use crate::backup_pieces::{Asker, BackupDone, BackupRead, PieceSource};
use crate::cluster::store::Store;
use crate::output::{Caller, Outbox, Output};
use crate::ranges::Ranges;

/// Time after which the logs are no longer kept for a client that has archived them.
const ARCHIVE_SILENCE_MAX: Duration = Duration::from_secs(10);
/// Time for a peer to answer, before the next one is asked. The client waits for 20 seconds.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a chunk, which no other peer has.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(18);
/// The same for a tip, which needs no disk. The archive of all other ranges waits meanwhile.
const TIP_TIMEOUT: Duration = Duration::from_secs(1);

const NO_ROOM: &str = "ERR this node hands out other backups already";
const NOT_BEGUN: &str = "ERR no backup is begun here, or it was idle for too long";

/// The reply to a client, if one is complete.
pub(crate) type Replied = Option<(SessionId, Reply)>;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Backups {
    open: OpenBackups,
    frozen: FrozenRanges,
    searches: Searches,
    /// Until then, a client of this node is expected to ask for entries of several ranges.
    interested_until: Time,
    /// The same for the clients of all nodes.
    archives_until: Time,
}

impl Backups {
    /// Carries out a step of a client's backup.
    pub(crate) fn step<E: Engine>(
        &mut self,
        now: Time,
        (session, step): (SessionId, BackupStep),
        gateway: &Gateway,
        ranges: &Ranges<E>,
        out: &mut Outbox,
    ) -> Result<Replied, NodeError> {
        let mut read = |source| {
            out.push_back(Output::BackUp(BackupRead { asker: Box::new(Asker::Client(session)), source }));
            Ok(None)
        };
        let reply = match step {
            BackupStep::Begin(range, stamp) => self.begin(now, session, (range, stamp), gateway, ranges)?,
            BackupStep::Open if !self.open.make_room(session, gateway) => Reply::error(NO_ROOM),
            BackupStep::Open => {
                self.open.begin(now, session, None);
                self.tell_interest(now, ranges, out);
                numbers(&[ranges.me().0, session.client()])
            }
            BackupStep::Read { node, connection, range, index, only_receipts } => {
                let wanted = Wanted {
                    kind: Kind::Position.into(),
                    range: range.0,
                    index: index.0,
                    node,
                    connection,
                    term: None,
                    only_receipts,
                };
                return Ok(self.search(session, wanted, ranges, out));
            }
            BackupStep::Next if self.searches.begin_chunk(session) => {
                return Ok(self.ask(session.client(), ranges, out));
            }
            BackupStep::Next => match self.open.next(session) {
                Some(export) => return read(PieceSource::Data(export)),
                None => Reply::error(NOT_BEGUN),
            },
            BackupStep::Log(range, after, term) => match level_20::only_log(range, after, term, ranges) {
                Ok(source) => return read(source),
                Err(reply) => reply,
            },
            BackupStep::Entries(range, after) => {
                let wanted = Wanted { kind: Kind::Entries.into(), range: range.0, index: after.0, ..Wanted::default() };
                return Ok(self.search_logs(now, session, wanted, ranges, out));
            }
            BackupStep::EntriesAfter(range, last) => {
                return Ok(self.search_logs(now, session, behind(Kind::Entries, range, last), ranges, out));
            }
            BackupStep::Tip(range, last) => {
                return Ok(self.search_logs(now, session, behind(Kind::Tip, range, last), ranges, out));
            }
            BackupStep::End => {
                self.end(session);
                Reply::OK
            }
        };
        Ok(Some((session, reply)))
    }

    /// Searches for a client that archives the logs, and has all nodes keep these.
    fn search_logs<E: Engine>(
        &mut self,
        now: Time,
        session: SessionId,
        wanted: Wanted,
        ranges: &Ranges<E>,
        out: &mut Outbox,
    ) -> Replied {
        if std::mem::replace(&mut self.interested_until, now + ARCHIVE_SILENCE_MAX) <= now {
            self.tell_interest(now, ranges, out);
        }
        self.search(session, wanted, ranges, out)
    }

    fn search<E: Engine>(
        &mut self,
        session: SessionId,
        wanted: Wanted,
        ranges: &Ranges<E>,
        out: &mut Outbox,
    ) -> Replied {
        let (me, leader) = (ranges.me(), ranges.leader(RangeId(wanted.range)));
        let mut peers = Vec::from_iter(ranges.nodes().into_iter().filter(|node| *node != me));
        if wanted.kind() == Kind::Tip {
            let reported = ranges.reports().get(RangeId(wanted.range));
            let may_know = |node| !self.searches.is_silent(node) && reported.is_none_or(|it| it.report.has(node));
            peers.retain(|node| Some(*node) == leader || may_know(*node));
        }
        peers.sort_by_key(|node| (Some(*node) != leader, self.searches.is_silent(*node)));
        self.searches.begin(session, wanted, VecDeque::from_iter([me].into_iter().chain(peers)));
        self.ask(session.client(), ranges, out)
    }

    /// Asks the next node of a client's search.
    fn ask<E: Engine>(&mut self, client: u64, ranges: &Ranges<E>, out: &mut Outbox) -> Replied {
        let (node, wanted) = self.searches.question(client)?;
        if node == ranges.me() {
            return self.serve(Asker::Search(client, wanted), wanted, ranges, out);
        }
        let timeout = match wanted.kind() {
            Kind::Chunk => CHUNK_TIMEOUT,
            Kind::Tip => TIP_TIMEOUT,
            Kind::Position | Kind::Entries => SEARCH_TIMEOUT,
        };
        let (token, body) = (Caller::Backup(client).token(), wanted.encode_to_vec().into());
        out.push_back(Output::Call { to: node, token, method: PIECE.number, body, timeout });
        None
    }

    /// Takes in the answer of the node that was asked for a client.
    pub(crate) fn handle_piece<E: Engine>(
        &mut self,
        client: u64,
        piece: Piece,
        ranges: &Ranges<E>,
        out: &mut Outbox,
    ) -> Replied {
        self.searches.handle_piece(client, piece).or_else(|| self.ask(client, ranges, out))
    }

    /// The node that was asked for a client has not answered.
    pub(crate) fn handle_silence<E: Engine>(&mut self, client: u64, ranges: &Ranges<E>, out: &mut Outbox) -> Replied {
        self.searches.note_silence(client);
        self.handle_piece(client, Piece::default(), ranges, out)
    }

    /// A peer asks for a piece.
    pub(crate) fn handle_call<E: Engine>(
        &mut self,
        request: RequestId,
        wanted: Wanted,
        ranges: &Ranges<E>,
        out: &mut Outbox,
    ) {
        self.serve(Asker::Peer(request, wanted), wanted, ranges, out);
    }

    /// Looks for a piece on this node.
    fn serve<E: Engine>(&mut self, asker: Asker, wanted: Wanted, ranges: &Ranges<E>, out: &mut Outbox) -> Replied {
        let (range, mut piece) = (RangeId(wanted.range), Piece::default());
        let source = match wanted.kind() {
            Kind::Position => {
                if let Some(applied) = self.frozen.applied(&wanted) {
                    (piece.is_found, piece.position) = (true, announce(range, applied).into());
                }
                None
            }
            Kind::Chunk => self.frozen.take(&wanted).map(PieceSource::Data),
            Kind::Entries | Kind::Tip => logs::look_up(&wanted, ranges, &mut piece),
        };
        let Some(source) = source else { return self.deliver(asker, piece, ranges, out) };
        out.push_back(Output::BackUp(BackupRead { asker: Box::new(asker), source }));
        None
    }

    /// Takes in what was read.
    ///
    /// # Errors
    ///
    /// Engine or log cannot be read: the node must stop.
    pub(crate) fn take<E: Engine>(
        &mut self,
        now: Time,
        BackupDone { asker, export, piece }: BackupDone,
        ranges: &Ranges<E>,
        out: &mut Outbox,
    ) -> Result<Replied, NodeError> {
        let piece = match piece {
            // It was cut, deleted, or replaced by a snapshot.
            Err(NodeError::Log(LogError::Compacted { .. } | LogError::Unavailable { .. })) => Piece::default(),
            piece => piece?,
        };
        let has_more = piece.content.is_some();
        match (asker, export) {
            (Asker::Client(session), Some(export)) => self.open.put_back(now, session, has_more.then_some(export)),
            (Asker::Search(_, wanted) | Asker::Peer(_, wanted), Some(export)) if has_more => {
                self.frozen.put_back(&wanted, export);
            }
            _ => {}
        }
        Ok(self.deliver(asker, piece, ranges, out))
    }

    fn deliver<E: Engine>(&mut self, asker: Asker, piece: Piece, ranges: &Ranges<E>, out: &mut Outbox) -> Replied {
        match asker {
            Asker::Client(session) if piece.is_found => Some((session, piece.content.map_or(Reply::Null, Reply::Bulk))),
            Asker::Client(session) => Some((session, Reply::error(GONE))),
            Asker::Search(client, _) => self.handle_piece(client, piece, ranges, out),
            Asker::Peer(request, _) => {
                out.push_back(Output::Answer { request, result: Ok(piece.encode_to_vec().into()) });
                None
            }
        }
    }

    /// Freezes this node's replicas at the evaluation of a point, if this connection has opened a backup.
    pub(crate) fn freeze<E: Engine>(&mut self, connection: u64, ranges: &Ranges<E>) {
        self.keep(
            ranges.me(),
            connection,
            ranges.user_ranges().filter_map(|replica| FrozenRange::of(ranges, replica.id())),
        );
    }

    /// Keeps ranges that were frozen for the point of a node's connection, if that has opened a backup.
    pub(crate) fn keep(&mut self, node: NodeId, connection: u64, frozen: impl IntoIterator<Item = FrozenRange>) {
        self.frozen.keep((node, connection), frozen);
    }

    /// Tells all nodes of this node's backups, and for a while that they have ended.
    fn tell_interest<E: Engine>(&mut self, now: Time, ranges: &Ranges<E>, out: &mut Outbox) {
        let (me, interest) = (ranges.me(), Interest { connections: self.open.with_points() });
        if !interest.connections.is_empty() {
            self.interested_until = now + ARCHIVE_SILENCE_MAX;
        }
        if now < self.interested_until {
            self.handle_interest(now, me, &interest);
            let body = Bytes::from(interest.encode_to_vec());
            let peers = ranges.nodes().into_iter().filter(|node| *node != me);
            out.extend(peers.map(|to| Output::Send { to, method: INTEREST.number, body: body.clone() }));
        }
    }

    pub(crate) fn handle_interest(&mut self, now: Time, from: NodeId, interest: &Interest) {
        self.archives_until = now + ARCHIVE_SILENCE_MAX;
        self.frozen.renew(now, from, &interest.connections);
    }

    /// Whether a client of any node is archiving the logs of several ranges, or may be about to.
    pub(crate) fn is_archiving(&self, now: Time) -> bool {
        now < self.archives_until
    }

    /// Names each backup, for the log.
    pub(crate) fn describe(&self) -> impl Iterator<Item = String> {
        std::iter::repeat_n("a backup".to_owned(), self.open.frozen_count() + self.frozen.count())
    }

    /// Releases the data of a client; that of several ranges at the next tick.
    pub(crate) fn end(&mut self, session: SessionId) {
        self.open.end(session);
        self.searches.end(session);
    }

    /// Releases the data of users that were switched off, or have lost the right to it.
    pub(crate) fn end_forbidden(&mut self, gateway: &Gateway) {
        self.open.end_forbidden(gateway);
    }

    /// Once a second: releases the data of silent clients and nodes, and renews the rest.
    pub(crate) fn tick<E: Engine>(&mut self, now: Time, ranges: &Ranges<E>, out: &mut Outbox) {
        self.open.end_silent(now);
        self.searches.tick();
        self.tell_interest(now, ranges, out);
        self.frozen.end_silent(now);
    }
}

fn behind(kind: Kind, range: RangeId, Position { index, term }: Position) -> Wanted {
    Wanted { kind: kind.into(), range: range.0, index: index.0, term: Some(term.0), ..Wanted::default() }
}

/// Logs where the backup of a range is taken. Returns index, term and stamp.
fn announce(range: RangeId, AppliedState { position, stamp }: AppliedState) -> [u64; 3] {
    tracing::info!("range {range}: a client takes a backup at entry {position}");
    [position.index.0, position.term.0, stamp.as_u64()]
}
