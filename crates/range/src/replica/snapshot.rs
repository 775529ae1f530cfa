//! Receives and installs a Raft snapshot: a full copy of the range's data, for a replica whose missing log entries have been truncated.
//!
//! ```text
//!  begin_receiving_snapshot ──> Install, staged beside the current data
//!  handle_snapshot ──> Raft::step ──accepted──> Output::Install, log writes held back
//!  handle_snapshot_installed ──> the replica's state is reloaded from the new data, log writes resume
//! ```
//!
//! A crash must never leave a gap between the data and the start of the log. So the log is reset to the snapshot's position only after the
//! data is installed, and until then nothing is applied or logged. A crash between the two steps leaves the data ahead of the log, which
//! `align_log_with_data` repairs at startup.

use dstore_raft::{EntryId, Message, SnapshotMeta, Time};
use dstore_storage::snapshot::Install;
use dstore_storage::{Engine, EngineError, LogOp, Reader};

use super::applied::AppliedState;
use super::log_writes::AfterDurableActions;
use super::{Replica, validator};
use crate::error::NodeError;
use crate::format::shape::LocalDescriptor;
use crate::output::Output;

/// The state of an incoming snapshot.
#[derive(Debug, Default)]
pub(crate) enum SnapshotInstallState {
    /// No snapshot is being installed, or waiting to be.
    #[default]
    None,
    /// The snapshot has arrived completely; Raft has not accepted it yet.
    Staged {
        /// The last log entry that the snapshot includes.
        last: EntryId,
        /// The snapshot's records, ready to be installed in the storage engine.
        install: Install,
    },
    /// The storage engine is replacing the range's data with the snapshot.
    Running,
}

impl<E: Engine> Replica<E> {
    /// Whether a fully received snapshot is waiting for Raft to accept it, or is being installed.
    pub(crate) fn has_snapshot_to_install(&self) -> bool {
        !matches!(self.installation, SnapshotInstallState::None)
    }

    pub(crate) fn is_installing_snapshot(&self) -> bool {
        matches!(self.installation, SnapshotInstallState::Running)
    }

    /// Validates a fully received snapshot and offers it to Raft. `install` holds its data, and `message` is the Raft message that
    /// announced it.
    pub(crate) fn handle_snapshot(
        &mut self,
        now: Time,
        (meta, shape): (&SnapshotMeta, Option<&LocalDescriptor>),
        message: Message,
        install: Install,
    ) {
        if self.has_snapshot_to_install() || self.should_ignore_message(&message) {
            return;
        }
        let range = self.id();
        if !validator::snapshot_is_as_announced(&install, range, meta, shape) {
            let from = message.from.0;
            tracing::error!(
                "range {range}: the snapshot of node {from:016x} is refused: its content does not match its description"
            );
            return;
        }
        self.installation = SnapshotInstallState::Staged { last: meta.last, install };
        if let Err(error) = self.raft.step(now, message) {
            tracing::warn!("range {range}: {error}");
        }
    }

    /// Starts to replace the range's data with a snapshot that Raft has accepted. Log writes are held back until the installation is
    /// complete.
    pub(super) fn install_snapshot(
        &mut self,
        now: Time,
        snapshot: &SnapshotMeta,
        waiting: AfterDurableActions,
        ops: Vec<LogOp>,
    ) {
        let range = self.id();
        let SnapshotInstallState::Staged { last, install } =
            std::mem::replace(&mut self.installation, SnapshotInstallState::Running)
        else {
            panic!("range {range}: consensus accepts a snapshot that did not come");
        };
        assert_eq!(last, snapshot.last, "range {range}: consensus accepts the snapshot that came");
        tracing::info!("range {range}: the data is replaced by a snapshot at entry {last}");
        self.writes.pause_submission();
        self.outputs.push_back(Output::Install(Box::new(install)));
        self.writes.submit(now, waiting, ops, &mut self.outputs);
    }

    /// Drops a snapshot that Raft did not accept.
    pub(super) fn drop_unwanted_snapshot(&mut self) {
        if let SnapshotInstallState::Staged { last, .. } = &self.installation {
            mark!(SnapshotUnwanted);
            tracing::debug!("range {}: a snapshot at entry {last} is out of date", self.id());
            self.installation = SnapshotInstallState::None;
        }
    }

    /// Handles the end of a snapshot's installation: reloads the replica's state from the new data, and resumes log writes.
    pub(crate) fn handle_snapshot_installed(&mut self, result: Result<(), EngineError>) -> Result<(), NodeError> {
        // Raft has accepted the snapshot and cannot go back, so a failure is fatal.
        result?;
        let range = self.id();
        let applied = AppliedState::decode(self.state.engine().get(&AppliedState::key(range))?.as_deref())?;
        self.state.reset_after_snapshot(applied)?;
        mark!(SnapshotInstalled);
        self.departed = None;
        self.members.record_membership(self.raft.configuration().clone(), true);
        self.installation = SnapshotInstallState::None;
        self.writes.resume_submission(&mut self.outputs);
        tracing::info!("range {range}: the snapshot is installed, at entry {}", self.state.applied().position);
        Ok(())
    }
}
