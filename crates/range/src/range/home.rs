//! The methods of a range that its node uses to run requests whose keys span several ranges.
//!
//! Cross-range requests for the same keys would keep conflicting if each node coordinated its own. So all nodes send such requests to the
//! leader of one range, called their *home*. That leader forwards them to its node's transaction coordinator, which runs them together.
//! Each gets a *ticket*: a permission to commit, which the leader revokes if the request is cancelled.

use std::sync::Arc;

use dstore_cache::Cached;
use dstore_storage::Engine;
use dstore_transaction::messages::{Id, Subject};
use dstore_transaction::{Member, Waiter, Waiters};
use dstore_wire::{Hint, Now, Refused};

use super::{Range, serving_leader_mut};
use crate::error::NodeError;
use crate::eval::decided::DecidedTransactions;

use crate::eval::Settings;
use crate::eval::ownership::Ownership;
use crate::format::spans::METADATA_RANGE;
use crate::replica::applied::AppliedState;
use crate::scheduler::Task;

/// The applied state of a replica, read-only.
pub struct AppliedView<'a, E> {
    /// The node's data.
    pub engine: &'a Cached<E>,
    /// The replica's span and its prepared transactions.
    pub ownership: &'a Arc<Ownership>,
    /// The last applied entry.
    pub applied: AppliedState,
    /// The settings that the replica evaluates commands with.
    pub settings: &'a Arc<Settings>,
    /// The version of the cluster metadata (scripts, functions, users and settings) from which `settings` was built.
    pub metadata_version: u64,
    /// The writes of the latest change to the cluster metadata, if its transaction has committed but this replica has not applied the
    /// commit yet. Only the metadata range sets this field.
    pub unfinished_metadata: Option<DecidedTransactions>,
    /// The wall-clock time, corrected for clock skew.
    pub date_ms: u64,
}

impl<E: Engine> Range<E> {
    /// Returns a read-only view of the replica's applied data. Returns `None` if the replica has no key span or is receiving a snapshot.
    pub fn applied_view(&self, now: Now) -> Option<AppliedView<'_, E>> {
        let state = self.replica.state();
        let ownership = state.ownership().filter(|_| !self.replica.has_snapshot_to_install())?;
        let is_ahead = self.id() == METADATA_RANGE && ownership.metadata_version() < self.executor.metadata_version();
        Some(AppliedView {
            engine: state.engine(),
            ownership,
            applied: state.applied(),
            settings: self.executor.settings(),
            metadata_version: self.executor.metadata_version(),
            unfinished_metadata: is_ahead.then(|| {
                DecidedTransactions::from_unfinished_metadata(
                    &self.executor.node_resources().unapplied_metadata_change(),
                )
            }),
            date_ms: self.replica.corrected_wall_clock_ms(now),
        })
    }

    /// Whether any client is blocked on a key of this range. Returns `None` if this node is not the range's serving leader.
    pub fn has_blocked_clients(&self) -> Option<bool> {
        Some(self.serving_leader()?.has_blocked_clients())
    }

    /// On the leader: returns the clients that are blocked on `data_key`. The callback `forwarded` looks up a client whose command was
    /// forwarded to a transaction coordinator.
    pub fn clients_blocked_on(
        &self,
        data_key: &[u8],
        forwarded: impl Fn(Subject) -> Option<Waiter>,
    ) -> Option<Waiters> {
        self.serving_leader()?.clients_blocked_on(data_key, forwarded, &self.scheduler)
    }

    /// Returns the transactions prepared in this range that are known to have committed or aborted. Asks `known` for each outcome first,
    /// and then the range's leader if this node leads.
    pub fn decided_transactions(&self, known: impl Fn(Id) -> Option<bool>) -> DecidedTransactions {
        let outcome = |id| known(id).or_else(|| self.leader.as_ref()?.transaction_outcome(id, &self.replica));
        self.replica
            .state()
            .ownership()
            .map(|ownership| DecidedTransactions::from_prepared(ownership, outcome))
            .unwrap_or_default()
    }

    /// Renews this leader's permission for the transaction coordinator to commit a forwarded blocking command that is still waiting for
    /// data. Returns false if that permission (the *ticket*) is no longer valid.
    pub fn renew_commit_ticket(&mut self, now: Now, forwarded: &Member) -> bool {
        self.leader.as_mut().is_some_and(|leader| leader.forwarded_requests_mut().renew_ticket(now.mono, forwarded))
    }

    /// Lets the transaction coordinator serve the blocked clients in `woken`, for which a cross-range transaction has found data. Does
    /// nothing and returns false if any of these clients has stopped waiting.
    pub fn forward_woken_clients(&mut self, now: Now, woken: &[Waiter]) -> bool {
        serving_leader_mut(&mut self.leader, &self.replica)
            .is_some_and(|it| it.forward_woken_clients(now, woken, &mut self.scheduler))
    }

    /// Takes a blocked client back from the coordinator after the cross-range batch that was to serve the client has failed. This reverses
    /// `forward_woken_clients`.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn reclaim_woken_client(&mut self, now: Now, woken: Member) -> Result<(), NodeError> {
        if self
            .leader
            .as_mut()
            .is_some_and(|leader| leader.forwarded_requests_mut().take_back_unexecuted_request(&woken))
        {
            return self.handle_request(now, woken.request);
        }
        let hint = Hint { has_waited: true, ..Hint::default() };
        self.scheduler.refuse_with_hint(Task::new(woken.request), Refused::Dismissed, hint);
        Ok(())
    }
}
