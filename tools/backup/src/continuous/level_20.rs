//! Carries the archive of an unsplit cluster across its first split. This file goes with level 20.

use anyhow::Context as _;

use super::ContinuousArchiver;
use crate::files::AccessMode;
use crate::follow::{ArchiverOutcome, FirstSplit};
use crate::store::Store;
use crate::take::BackupProgress;

impl ContinuousArchiver<'_> {
    /// Stores where the archive of an unsplit cluster ends, and goes on from there. Returns the reason why archiving ended.
    pub(super) fn pass_first_split(&mut self, split: &FirstSplit) -> anyhow::Result<ArchiverOutcome> {
        self.has_archived = true;
        let stored = self.read_archive(|store, _| {
            let locked = Store::open(store.location(), AccessMode::Adds)?;
            Ok(locked.write_continuation(&split.archive, split.continuation())?)
        })?;
        // The nodes keep their logs, so the next run loses nothing. A new backup would leave a gap.
        stored.context("the archive's continuation was not stored")?;
        (self.show)(&BackupProgress::PassedFirstSplit);
        self.resume_or_begin()
    }
}
