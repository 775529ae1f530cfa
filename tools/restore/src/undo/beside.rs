//! [`BesideWriter`]: puts old values into another database, for `--into-db`. It never changes a key that exists there.

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_transfer::command::Key;
use dstore_transfer::merge::{LaterChanges, UndoSource};
use dstore_transfer::old_value::{BackedUpKeyMetadata, BackupReader, CollectionExtras, ElementSink};

use super::old_state::KeyspaceAtCutoff;
use crate::undo::revert::{KeyOutcome, KeyReverter};

/// The old keys of one database, which appear in whichever database is asked for. Nothing has happened to them there.
pub(super) struct RelocatedKeys<'a> {
    pub(super) state: &'a KeyspaceAtCutoff,
    pub(super) from_db: u8,
}

impl BackupReader for RelocatedKeys<'_> {
    fn call(&self, _: u64, args: &[Bytes]) -> anyhow::Result<Reply> {
        self.state.call(self.from_db.into(), args)
    }

    fn each_element(&self, _: u64, name: &[u8], sink: &mut ElementSink<'_>) -> anyhow::Result<CollectionExtras> {
        self.state.each_element(self.from_db.into(), name, sink)
    }
}

impl UndoSource for RelocatedKeys<'_> {
    fn cutoff_ms(&self) -> u64 {
        self.state.cutoff_ms()
    }

    fn now_ms(&self) -> u64 {
        self.state.now_ms()
    }

    fn later_changes(&self, _: &Key) -> anyhow::Result<LaterChanges> {
        Ok(LaterChanges::default())
    }

    fn was_removed(&self, _: &Key, _: &[u8]) -> anyhow::Result<bool> {
        Ok(false)
    }
}

/// Writes [`RelocatedKeys`] into the database `into_db`.
pub(super) struct BesideWriter<'a> {
    pub(super) writer: KeyReverter<'a>,
    pub(super) into_db: u8,
}

impl BesideWriter<'_> {
    /// Writes the keys, and calls `report` with the outcome of each.
    pub(super) fn write_keys(
        &mut self,
        keys: Vec<(Bytes, Option<BackedUpKeyMetadata>)>,
        report: &mut dyn FnMut(&[u8], KeyOutcome),
    ) -> anyhow::Result<()> {
        // Versions and later deletions are those of the original key.
        let relocate = |old| BackedUpKeyMetadata { version: None, is_protected: false, ..old };
        let (keys, into_db) = (keys.into_iter().map(|(name, old)| (name, old.map(relocate))).collect(), self.into_db);
        self.writer.revert_keys(into_db.into(), keys, &mut |name, _, outcome| {
            let outcome = match outcome {
                KeyOutcome::Added | KeyOutcome::Same => KeyOutcome::Beside,
                KeyOutcome::Differs | KeyOutcome::Protected => {
                    KeyOutcome::Failed(format!("database {into_db} has another value under this name"))
                }
                other => other,
            };
            report(name, outcome);
        })
    }
}
