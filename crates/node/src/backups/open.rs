//! [`OpenBackups`]: the backups that this node's clients have begun.
//!
//! A frozen state keeps old data on the disk. So their number is limited, and one is released when its client has disconnected or does not
//! ask for more.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_gateway::Gateway;
use dstore_gateway::shares::{self, Holding};
use dstore_raft::Time;
use dstore_storage::snapshot::Export;
use dstore_wire::SessionId;

use super::frozen::BACKUPS_MAX;

/// Time after which a silent client loses its backup.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct OpenBackups {
    open: BTreeMap<SessionId, Backup>,
}

#[derive(Debug)]
struct Backup {
    /// With several ranges, the data is frozen at a point, and kept elsewhere.
    has_point: bool,
    /// The only range. None while another thread reads from it.
    export: Option<Export>,
    used: Time,
}

impl OpenBackups {
    fn have_room(&self, session: SessionId) -> bool {
        self.open.len() < BACKUPS_MAX || self.open.contains_key(&session)
    }

    /// Whether a client may begin a backup. That may end the backup of a user that has more than its share.
    pub(super) fn make_room(&mut self, session: SessionId, gateway: &Gateway) -> bool {
        self.end_forbidden(gateway);
        if !self.have_room(session)
            && let Some(user) = gateway.backup_user(session)
        {
            let mut by_age = Vec::from_iter(self.open.keys().copied());
            by_age.sort_by_key(|id| self.open[id].used);
            let held =
                by_age.into_iter().filter_map(|id| Some(Holding { id, user: gateway.backup_user(id)?, amount: 1 }));
            for evicted in shares::make_room(held, user, 1, BACKUPS_MAX).unwrap_or_default() {
                self.end(evicted);
            }
        }
        self.have_room(session)
    }

    /// Ends the backups of users that were switched off, or have lost the right.
    pub(super) fn end_forbidden(&mut self, gateway: &Gateway) {
        self.open.retain(|session, _| gateway.backup_user(*session).is_some());
    }

    /// Replaces the client's backup. `export` is none with several ranges.
    pub(super) fn begin(&mut self, now: Time, session: SessionId, export: Option<Export>) {
        self.open.insert(session, Backup { has_point: export.is_none(), export, used: now });
    }

    /// Takes the source of the client's next chunk.
    pub(super) fn next(&mut self, session: SessionId) -> Option<Export> {
        self.open.get_mut(&session)?.export.take()
    }

    /// Takes it back; none behind the last chunk.
    pub(super) fn put_back(&mut self, now: Time, session: SessionId, export: Option<Export>) {
        match self.open.get_mut(&session) {
            Some(backup) if export.is_some() => (backup.export, backup.used) = (export, now),
            _ => self.end(session),
        }
    }

    /// The connections with a backup of several ranges.
    pub(super) fn with_points(&self) -> Vec<u64> {
        self.open.iter().filter(|(_, backup)| backup.has_point).map(|(session, _)| session.client()).collect()
    }

    /// The number of the other backups.
    pub(super) fn frozen_count(&self) -> usize {
        self.open.values().filter(|backup| !backup.has_point).count()
    }

    pub(super) fn end(&mut self, session: SessionId) {
        self.open.remove(&session);
    }

    pub(super) fn end_silent(&mut self, now: Time) {
        let is_being_read = |backup: &Backup| !backup.has_point && backup.export.is_none();
        self.open.retain(|_, backup| is_being_read(backup) || now.since(backup.used) < SILENCE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dstore_storage::snapshot::Spans;
    use dstore_storage::{Engine, MemoryEngine, WriteOp};

    use super::*;

    fn at(seconds: u64) -> Time {
        Time::from_nanos(seconds * 1_000_000_000)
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
        let mut backups = OpenBackups::default();
        backups.begin(at(0), session(1), Some(export()));
        for _ in 0..3 {
            let mut read = backups.next(session(1)).expect("there is more");
            assert!(backups.next(session(1)).is_none(), "it is being read");
            assert!(read.next_chunk().unwrap().is_some());
            backups.put_back(at(1), session(1), Some(read));
        }
        assert_eq!(backups.next(session(1)).unwrap().next_chunk().unwrap(), None);
        backups.put_back(at(1), session(1), None);
        assert!(backups.open.is_empty());
    }

    #[test]
    fn data_is_released_when_its_client_is_gone_or_silent() {
        let mut backups = OpenBackups::default();
        for client in 0..BACKUPS_MAX as u64 {
            assert!(backups.have_room(session(client)));
            backups.begin(at(0), session(client), Some(export()));
        }
        assert!(!backups.have_room(session(9)) && backups.have_room(session(0)), "one may begin anew");
        // The client disconnects while its data is read.
        let read = backups.next(session(0)).unwrap();
        backups.end(session(0));
        backups.put_back(at(1), session(0), Some(read));
        assert!(backups.next(session(0)).is_none());
        // Another one goes on, and the others are silent.
        let read = backups.next(session(1)).unwrap();
        backups.put_back(at(100), session(1), Some(read));
        backups.end_silent(at(130));
        assert_eq!(backups.open.keys().copied().collect::<Vec<_>>(), [session(1)]);
    }
}
