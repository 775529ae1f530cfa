//! [`BackupRead`]: reads a chunk of frozen data, or entries of a log, off the loop.

pub(crate) mod messages;

use std::ops::Range;
use std::sync::Arc;

use dstore_raft::EntryKind;
use dstore_rpc::RequestId;
use dstore_storage::snapshot::{Export, Records};
use dstore_storage::{Log, LogError, LogIndex, RangeId};
use dstore_wire::{SessionId, kind_number};

use self::messages::{Piece, Wanted};
use crate::NodeError;

/// Bytes of log entries that are handed out together; a single larger one is allowed.
const LOG_BYTES: usize = 1 << 20;

/// Whom a piece is read for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Asker {
    /// A client of a cluster with one range.
    Client(SessionId),
    /// The search for the client with this id.
    Search(u64, Wanted),
    Peer(RequestId, Wanted),
}

/// A piece of a backup that is still to be read.
#[derive(Debug)]
pub struct BackupRead {
    /// Boxed to keep the outputs of a node small.
    pub(crate) asker: Box<Asker>,
    pub(crate) source: PieceSource,
}

pub(crate) enum PieceSource {
    Data(Export),
    /// The entries behind the first index, up to the last one.
    Log(Arc<dyn Log>, RangeId, Range<LogIndex>),
}

impl std::fmt::Debug for PieceSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            PieceSource::Data(export) => export.fmt(f),
            PieceSource::Log(_, range, entries) => write!(f, "entries {entries:?} of range {range}"),
        }
    }
}

/// A piece of a backup that was read.
#[derive(Debug)]
pub struct BackupDone {
    pub(crate) asker: Asker,
    /// The source of the next chunk.
    pub(crate) export: Option<Export>,
    pub(crate) piece: Result<Piece, NodeError>,
}

impl BackupRead {
    /// Reads it. May block on the disk.
    #[must_use]
    pub fn run(self) -> BackupDone {
        let asker = *self.asker;
        match self.source {
            PieceSource::Data(mut export) => {
                let piece = export
                    .next_chunk()
                    .map(|content| Piece { is_found: true, content, ..Piece::default() })
                    .map_err(NodeError::from);
                BackupDone { asker, export: Some(export), piece }
            }
            PieceSource::Log(log, range, entries) => {
                let has_term =
                    matches!(asker, Asker::Search(_, wanted) | Asker::Peer(_, wanted) if wanted.term.is_some());
                let piece = read_log(&*log, range, entries, has_term).map_err(NodeError::Log);
                BackupDone { asker, export: None, piece }
            }
        }
    }
}

/// Entries as records: the key is the index (u64, big endian), the value the payload. Only the effects of commands have one here: the members
/// of the range do not belong to its data. With `has_term`, the piece ends where the term changes.
fn read_log(log: &dyn Log, range: RangeId, entries: Range<LogIndex>, has_term: bool) -> Result<Piece, LogError> {
    let mut records = Vec::new();
    let entries = log.entries(range, entries.start.next(), entries.end.next(), LOG_BYTES)?;
    let term = entries.first().filter(|_| has_term).map(|first| first.term.0);
    for entry in entries.iter().take_while(|entry| term.is_none_or(|term| entry.term.0 == term)) {
        let has_effects = entry.kind == kind_number(EntryKind::Normal);
        let payload = if has_effects { &entry.payload[..] } else { &[] };
        Records::push(&mut records, &entry.index.0.to_be_bytes(), payload);
    }
    Ok(Piece { is_found: true, content: Some(records.into()), term: term.unwrap_or(0), ..Piece::default() })
}
