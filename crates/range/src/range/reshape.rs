//! A range's interface for splits and merges. The leader's steps are in `leader/reshape`.

use dstore_raft::Time;
use dstore_storage::{Engine, LogIndex};
use dstore_wire::Now;
use dstore_wire::plan::Plan;

use super::Range;
use crate::context::Context;
use crate::error::NodeError;
use crate::format::shape::LocalDescriptor;
use crate::output::Output;

impl<E: Engine> Range<E> {
    /// Returns the range's descriptor as of the last applied entry: its key span, its generation, and the progress of any split or merge.
    /// Returns `None` if the key space is not split.
    pub fn descriptor(&self) -> Option<&LocalDescriptor> {
        self.replica.state().descriptor()
    }

    /// Returns the generation (version number) of the range's descriptor as of the last applied entry, or 0 if the key space is not split.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.descriptor().map_or(0, |shape| shape.generation)
    }

    /// Whether the replica has data. Otherwise it waits for a snapshot.
    pub fn has_data(&self) -> bool {
        self.applied_state().position.index > LogIndex(0)
    }

    /// On the leader: takes the next step of the split or merge in `plan`, if the plan and the state of the other range allow it. `left` is
    /// the newest known descriptor of the range with the lower keys. Returns true if the leader took a step.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub(super) fn advance_split_merge_plan(
        &mut self,
        now: Now,
        plan: &Plan,
        left: Option<&LocalDescriptor>,
    ) -> Result<bool, NodeError> {
        let Range { replica, leader: Some(leader), executor, scheduler, .. } = self else { return Ok(false) };
        leader.advance_split_merge_plan(plan, left, &mut Context { now, replica, executor, scheduler })
    }

    /// The new descriptor, if the next committed entry is a split or a merge. Only [`Range::apply_boundary_change`] applies
    /// such an entry.
    #[inline]
    pub fn pending_boundary_change(&self) -> Option<&LocalDescriptor> {
        self.replica.state().pending_boundary_change()
    }

    /// Applies a split or merge entry, together with the creation of the child or the removal of the absorbed range.
    /// False if the engine is busy.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn apply_boundary_change(&mut self) -> Result<bool, NodeError> {
        let before = self.applied_state().position.index;
        self.replica.state_mut().set_span_change_allowed(true);
        self.apply()?;
        self.replica.state_mut().set_span_change_allowed(false);
        Ok(self.applied_state().position.index > before)
    }

    /// Copies the clock skew estimate and the key creation times from `parent` to this range, which a split has just created. If this node
    /// leads the parent, the new range starts an election.
    pub fn inherit_from_parent(&mut self, now: Time, parent: &Range<E>) {
        self.replica.set_clock_estimate(parent.replica.clock_estimate().clone());
        if let Some((own, known)) =
            self.replica.state().key_creation_times().zip(parent.replica.state().key_creation_times())
        {
            own.copy_from(known);
        }
        if parent.is_leader() {
            self.campaign_if_new(now);
        }
    }

    /// After a merge: adds the key creation times of the absorbed range, for WATCH.
    pub fn merge_key_creation_times(&mut self, right: &Range<E>) {
        if let Some((own, known)) =
            self.replica.state().key_creation_times().zip(right.replica.state().key_creation_times())
        {
            own.merge_from(known);
        }
    }

    /// Closes this replica after its range has ceased to exist or has moved off this node. Returns the final outputs, including the results
    /// of finished batches and refusals for the batches that were waiting.
    pub fn close(mut self) -> impl Iterator<Item = Output> {
        if let Some(mut leader) = self.leader.take() {
            leader.proposals_mut().send_applied_results(&self.replica, &mut self.scheduler);
            leader.step_down(&mut self.unresolved, &mut self.scheduler);
        }
        self.unresolved.resolve(&self.replica, &mut self.scheduler);
        self.unresolved.report_all_unknown(&mut self.scheduler);
        self.scheduler.cancel_all();
        let has_unapplied = self.replica.state().applied().position.index < self.replica.raft().commit();
        self.replica.state_mut().client_tracking_mut().close(has_unapplied);
        super::report_changed_keys(&mut self.replica, &mut self.scheduler);
        std::iter::from_fn(move || self.poll_output()).filter(|output| !matches!(output, Output::Event(_)))
    }
}
