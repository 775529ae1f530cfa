//! Clients' requests about archives, on their way to the system range's leader and back.

use dstore_resp::Reply;
use dstore_storage::Engine;
use dstore_wire::archive::{ArchiveAction, ArchiveLease, ArchiveRequest};
use dstore_wire::messages::{Administer, Administered};
use dstore_wire::{Now, SessionId};

use super::Node;
use crate::backups::numbers;
use crate::cluster::store::Store;
use crate::operator_calls::relayed;
use crate::status::backups::backup_to;

const SAVE_UNCONFIRMED: &str = "UNCERTAIN the system range has not confirmed the request for a backup";

/// A BGSAVE that is not committed yet. Its client cannot be asked to repeat it, so the node does that.
pub(super) type PendingSave = (SessionId, Box<Administer>);

impl<E: Engine> Node<E> {
    /// Adds what only this node knows to a client's request.
    pub(super) fn complete_archive_request(&self, request: &mut ArchiveRequest) {
        if matches!(request.action, Some(ArchiveAction::Save(_))) {
            request.target = backup_to(&self.ranges).unwrap_or_default().to_owned();
        }
        request.is_configured = self.ranges.limits().backup_to.as_ref() == Some(&request.target);
    }

    /// Gives a client the answer to a request that was relayed; none if the leader has not answered.
    pub(super) fn answer_relayed(
        &mut self,
        now: Now,
        session: SessionId,
        request: Box<Administer>,
        answer: Option<Administered>,
    ) {
        let answer = answer.filter(|answer| answer.peer_address.is_empty());
        let reply = match (request.archive.as_ref().and_then(|archive| archive.action.as_ref()), answer) {
            (Some(_), Some(answer)) if !answer.error.is_empty() => Reply::error(format!("ERR {}", answer.error)),
            (Some(ArchiveAction::Lease(())), Some(Administered { lease: Some(lease), .. })) => {
                let ArchiveLease { holder, save_ms } = lease;
                let is_configured = request.archive.as_ref().is_some_and(|archive| archive.is_configured);
                numbers(&[u64::from(is_configured && holder == self.ranges.me().0), holder, save_ms])
            }
            (Some(ArchiveAction::Save(_)), Some(Administered { pending: false, .. })) => {
                Reply::Simple("Background saving started")
            }
            (Some(&ArchiveAction::Save(at_ms)), _) => {
                if u128::from(now.wall_ms().abs_diff(at_ms)) < self.ranges.limits().request_timeout.as_millis() {
                    return self.pending_saves.push((session, request));
                }
                Reply::error(SAVE_UNCONFIRMED)
            }
            (_, answer) => relayed(answer),
        };
        self.gateway.answer_operator(at!(self, now), session, reply);
    }

    /// Repeats the BGSAVEs that were pending. To be called when the system range has changed, and once a second.
    pub(super) fn repeat_saves(&mut self, now: Now) {
        for (session, request) in std::mem::take(&mut self.pending_saves) {
            self.relay(now, session, request);
        }
    }
}
