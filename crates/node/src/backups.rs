//! [`Backups`]: data that is frozen for clients while they take a backup.
//!
//! A frozen state keeps old data on the disk. So their number is limited, and one is released when its client has disconnected or does not
//! ask for more.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_gateway::BackupStep;
use dstore_raft::{EntryKind, Time};
use dstore_range::{Applied, SYSTEM_RANGE, backup_spans_of};
use dstore_resp::Reply;
use dstore_storage::snapshot::{Export, Records};
use dstore_storage::{Engine, Log, LogError, LogIndex, RangeId};
use dstore_wire::{Now, SessionId, kind_number};

use crate::ranges::Ranges;
use crate::{NodeError, metadata};

/// Backups that a node hands out at a time. More would only compete for the disk.
const BACKUPS_MAX: usize = 4;
/// Time after which a silent client loses its backup.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// Time after which the logs are no longer kept for a client that has archived them.
const ARCHIVE_SILENCE_MAX: Duration = Duration::from_secs(10);

/// Bytes of log entries that are handed out together; a single larger one is allowed.
const LOG_BYTES: usize = 1 << 20;

const NO_ROOM: &str = "ERR this node hands out other backups already";
const GONE: &str = "GONE the log does not have these entries any more";
const NOT_BEGUN: &str = "ERR no backup is begun here, or it was idle for too long";

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Backups {
    open: BTreeMap<SessionId, Backup>,
    /// Until then, a client that has asked for entries of several ranges is expected to ask for more.
    archives_until: Time,
}

#[derive(Debug)]
struct Backup {
    /// None while another thread reads from it, and between ranges.
    export: Option<Export>,
    is_being_read: bool,
    /// With several ranges: those that are frozen, and not begun yet.
    frozen: BTreeMap<RangeId, (Export, Applied)>,
    used: Time,
}

impl Backup {
    fn new(now: Now, export: Option<Export>) -> Backup {
        Backup { export, is_being_read: false, frozen: BTreeMap::new(), used: now.mono }
    }
}

/// How a step of a backup goes on.
pub(crate) enum Progress {
    Reply(Reply),
    /// The reply follows when this was read.
    Read(BackupRead),
}

impl Backups {
    /// Carries out a step of a client's backup.
    pub(crate) fn step<E: Engine>(
        &mut self,
        now: Now,
        session: SessionId,
        step: BackupStep,
        ranges: &Ranges<E>,
    ) -> Result<Progress, NodeError> {
        let refuse = |error: &str| Ok(Progress::Reply(Reply::error(error.to_owned())));
        let missing = |range| refuse(&format!("ERR there is no range {range} here"));
        let user_range = |range| ranges.get(range).filter(|_| range != SYSTEM_RANGE);
        let read = |range, entries: Range<LogIndex>| match entries.is_empty() {
            true => Progress::Reply(Reply::Null),
            false => Progress::Read(BackupRead {
                session,
                source: Source::Log(ranges.resources().log.clone(), range, entries),
            }),
        };
        match step {
            BackupStep::Begin(range, stamp) => {
                let Some(replica) = user_range(range) else { return missing(range) };
                let applied = replica.applied();
                let is_behind = replica.is_being_replaced() || applied.stamp < stamp || applied.position.index.0 == 0;
                // A new node may have one of several ranges before its gateway knows of the others.
                if is_behind || replica.span().is_some() {
                    return refuse("TRYAGAIN this node does not have all data yet");
                }
                if !self.have_room(session) {
                    return refuse(NO_ROOM);
                }
                // It needs no id: a connection has one backup at a time. The position is read from the same frozen state as the data.
                let export = Export::begin(ranges.engine(), 0, backup_spans_of(range, None));
                let applied = metadata::applied(export.reader(), range)?;
                self.begin(now, session, export);
                Ok(announce(range, applied))
            }
            BackupStep::Open if !self.have_room(session) => refuse(NO_ROOM),
            BackupStep::Open => {
                self.open.insert(session, Backup::new(now, None));
                Ok(Progress::Reply(Reply::OK))
            }
            BackupStep::Read(range) => {
                let Some(backup) = self.open.get_mut(&session) else { return refuse(NOT_BEGUN) };
                let Some((export, applied)) = backup.frozen.remove(&range) else { return missing(range) };
                (backup.export, backup.used) = (Some(export), now.mono);
                Ok(announce(range, applied))
            }
            BackupStep::Next => match self.next(session) {
                Some(read) => Ok(Progress::Read(read)),
                None => refuse(NOT_BEGUN),
            },
            BackupStep::Log(range, after) => match user_range(range) {
                None => missing(range),
                // Behind the first split, this log lacks writes. The gateway is about to refuse it.
                Some(replica) if replica.span().is_some() => refuse("TRYAGAIN the range is being split"),
                Some(replica) => Ok(read(range, after..replica.applied().position.index)),
            },
            BackupStep::Entries(range, after) => {
                self.archives_until = now.mono + ARCHIVE_SILENCE_MAX;
                let last = user_range(range).map(|replica| replica.applied().position.index);
                last.or_else(|| ranges.retired_log_end(range)).map_or(refuse(GONE), |last| Ok(read(range, after..last)))
            }
            BackupStep::End => {
                self.end(session);
                Ok(Progress::Reply(Reply::OK))
            }
        }
    }

    /// Freezes all ranges, if this connection has opened a backup. Each draft of its point replaces the last, so the validated one stays.
    pub(crate) fn freeze<E: Engine>(&mut self, connection: u64, ranges: &Ranges<E>) {
        let Some((_, backup)) = self.open.iter_mut().find(|(session, _)| session.client() == connection) else {
            return;
        };
        let frozen = ranges.user_ranges().map(|replica| {
            let export = Export::begin(ranges.engine(), 0, backup_spans_of(replica.id(), replica.shape()));
            (replica.id(), (export, replica.applied()))
        });
        backup.frozen = frozen.collect();
    }

    /// Whether a client is archiving the logs of several ranges.
    pub(crate) fn is_archiving(&self, now: Time) -> bool {
        now < self.archives_until
    }

    /// Whether another client may begin a backup.
    fn have_room(&self, session: SessionId) -> bool {
        self.open.len() < BACKUPS_MAX || self.open.contains_key(&session)
    }

    /// Names each backup, for the log.
    pub(crate) fn describe(&self) -> impl Iterator<Item = String> {
        self.open.keys().map(|_| "a backup".to_owned())
    }

    /// Replaces the client's backup.
    fn begin(&mut self, now: Now, session: SessionId, export: Export) {
        self.open.insert(session, Backup::new(now, Some(export)));
    }

    /// What to read for the client's next chunk; none if it has no backup.
    fn next(&mut self, session: SessionId) -> Option<BackupRead> {
        let backup = self.open.get_mut(&session)?;
        let export = backup.export.take()?;
        backup.is_being_read = true;
        Some(BackupRead { session, source: Source::Data(export) })
    }

    /// Takes in what was read. Returns the reply to the client.
    ///
    /// # Errors
    ///
    /// Engine or log cannot be read: the node must stop.
    pub(crate) fn take(&mut self, now: Now, done: BackupDone) -> Result<Reply, NodeError> {
        let BackupDone { session, export, piece } = done;
        let piece = match piece {
            // It was cut, or replaced by a snapshot.
            Err(NodeError::Log(LogError::Compacted { .. } | LogError::Unavailable { .. })) => {
                return Ok(Reply::error(GONE));
            }
            piece => piece?,
        };
        if export.is_some()
            && let Some(backup) = self.open.get_mut(&session)
        {
            (backup.export, backup.is_being_read, backup.used) = (export.filter(|_| piece.is_some()), false, now.mono);
            if backup.export.is_none() && backup.frozen.is_empty() {
                self.end(session);
            }
        }
        Ok(piece.map_or(Reply::Null, Reply::Bulk))
    }

    /// Releases the data of a client.
    pub(crate) fn end(&mut self, session: SessionId) {
        self.open.remove(&session);
    }

    /// Releases the data of silent clients.
    pub(crate) fn end_silent(&mut self, now: Time) {
        self.open.retain(|_, backup| backup.is_being_read || now.since(backup.used) < SILENCE_MAX);
    }
}

/// Tells the log and the client where the backup of a range is taken.
fn announce(range: RangeId, Applied { position, stamp }: Applied) -> Progress {
    tracing::info!("range {range}: a client takes a backup at entry {position}");
    let numbers = [position.index.0, position.term.0, stamp.as_u64()];
    Progress::Reply(Reply::Array(numbers.map(|number| Reply::Bulk(number.to_string().into())).into()))
}

/// A piece of a backup that is still to be read.
#[derive(Debug)]
pub struct BackupRead {
    session: SessionId,
    source: Source,
}

enum Source {
    Data(Export),
    /// The entries behind the first index, up to the last one.
    Log(Arc<dyn Log>, RangeId, Range<LogIndex>),
}

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Source::Data(export) => export.fmt(f),
            Source::Log(_, range, entries) => write!(f, "entries {entries:?} of range {range}"),
        }
    }
}

/// A piece of a backup that was read.
#[derive(Debug)]
pub struct BackupDone {
    pub(crate) session: SessionId,
    /// The source of the next chunk.
    export: Option<Export>,
    /// None at the end.
    piece: Result<Option<Bytes>, NodeError>,
}

impl BackupRead {
    /// Reads it. May block on the disk.
    #[must_use]
    pub fn run(self) -> BackupDone {
        let session = self.session;
        match self.source {
            Source::Data(mut export) => {
                let piece = export.next_chunk().map_err(NodeError::from);
                BackupDone { session, export: Some(export), piece }
            }
            Source::Log(log, range, entries) => {
                let piece = read_log(&*log, range, entries).map(Some).map_err(NodeError::Log);
                BackupDone { session, export: None, piece }
            }
        }
    }
}

/// Entries as records: the key is the index (u64, big endian), the value the payload. Only the effects of commands have one here: the members
/// of the range do not belong to its data.
fn read_log(log: &dyn Log, range: RangeId, entries: Range<LogIndex>) -> Result<Bytes, LogError> {
    let mut records = Vec::new();
    for entry in log.entries(range, entries.start.next(), entries.end.next(), LOG_BYTES)? {
        let has_effects = entry.kind == kind_number(EntryKind::Normal);
        let payload = if has_effects { &entry.payload[..] } else { &[] };
        Records::push(&mut records, &entry.index.0.to_be_bytes(), payload);
    }
    Ok(records.into())
}

#[cfg(test)]
mod tests {
    use dstore_storage::snapshot::Spans;
    use dstore_storage::{MemoryEngine, WriteOp};

    use super::*;

    fn at(seconds: u64) -> Now {
        Now { wall_us: 0, mono: Time::from_nanos(seconds * 1_000_000_000) }
    }

    fn session(number: u64) -> SessionId {
        SessionId::new(0, number)
    }

    fn export() -> Export {
        let engine = MemoryEngine::new();
        engine.write(&[WriteOp::Put { key: Bytes::from("k"), value: Bytes::from("v") }]).unwrap();
        Export::begin(&engine, 0, Spans::new(vec![Bytes::from("a")..Bytes::from("z")]).unwrap())
    }

    #[test]
    fn a_backup_is_read_to_its_end_and_then_released() {
        let mut backups = Backups::default();
        backups.begin(at(0), session(1), export());
        for _ in 0..3 {
            let done = backups.next(session(1)).expect("there is more").run();
            assert!(backups.next(session(1)).is_none(), "it is being read");
            assert!(matches!(backups.take(at(1), done), Ok(Reply::Bulk(_))));
        }
        let done = backups.next(session(1)).unwrap().run();
        assert!(matches!(backups.take(at(1), done), Ok(Reply::Null)));
        assert!(backups.open.is_empty());
    }

    #[test]
    fn data_is_released_when_its_client_is_gone_or_silent() {
        let mut backups = Backups::default();
        for client in 0..BACKUPS_MAX as u64 {
            assert!(backups.have_room(session(client)));
            backups.begin(at(0), session(client), export());
        }
        assert!(!backups.have_room(session(9)) && backups.have_room(session(0)), "one may begin anew");
        // The client disconnects while its data is read.
        let read = backups.next(session(0)).unwrap();
        backups.end(session(0));
        backups.take(at(1), read.run()).unwrap();
        assert!(backups.next(session(0)).is_none());
        // Another one goes on, and the others are silent.
        let read = backups.next(session(1)).unwrap();
        backups.take(at(100), read.run()).unwrap();
        backups.end_silent(at(130).mono);
        assert_eq!(backups.open.keys().copied().collect::<Vec<_>>(), [session(1)]);
    }
}
