//! What a node asks of a range when it splits or merges. The leader's steps are in `leader/reshape`.

use dstore_raft::Time;
use dstore_storage::{Engine, LogIndex};
use dstore_wire::Now;
use dstore_wire::plan::Plan;

use super::Range;
use crate::context::Context;
use crate::error::NodeError;
use crate::format::shape::Shape;
use crate::output::Output;

impl<E: Engine> Range<E> {
    /// The applied shape; none if the key space is not split.
    pub fn shape(&self) -> Option<&Shape> {
        self.replica.state().shape()
    }

    /// The generation of that shape, or 0.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.shape().map_or(0, |shape| shape.generation)
    }

    /// Whether the replica has data. Otherwise it waits for a snapshot.
    pub fn has_data(&self) -> bool {
        self.applied().position.index > LogIndex(0)
    }

    /// On the leader of one of a plan's ranges: takes the next step that depends on the plan or on the other range. True if there was one.
    /// `left` is the newest known shape of the plan's left range.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub(super) fn follow_plan(&mut self, now: Now, plan: &Plan, left: Option<&Shape>) -> Result<bool, NodeError> {
        let Range { replica, leader: Some(leader), executor, scheduler, .. } = self else { return Ok(false) };
        leader.follow_plan(plan, left, &mut Context { now, replica, executor, scheduler })
    }

    /// The shape in the next committed entry, if that moves the boundary. It is applied only by [`Range::cross_boundary`].
    #[inline]
    pub fn boundary(&self) -> Option<&Shape> {
        self.replica.state().boundary()
    }

    /// Applies that entry, together with the first records of a child or the removal of an absorbed range. False if the engine is busy.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn cross_boundary(&mut self) -> Result<bool, NodeError> {
        let before = self.applied().position.index;
        self.replica.state_mut().open_boundary(true);
        self.apply()?;
        self.replica.state_mut().open_boundary(false);
        Ok(self.applied().position.index > before)
    }

    /// A new child takes over what its parent knows in memory. If the parent leads here, so will the child.
    pub fn succeed(&mut self, now: Time, parent: &Range<E>) {
        self.replica.set_verdict(parent.replica.verdict().clone());
        if let Some((own, known)) = self.replica.state().creations().zip(parent.replica.state().creations()) {
            own.copy(known);
        }
        if parent.leads() {
            self.stand_first(now);
        }
    }

    /// The same for a range that has absorbed another.
    pub fn absorb(&mut self, right: &Range<E>) {
        if let Some((own, known)) = self.replica.state().creations().zip(right.replica.state().creations()) {
            own.join(known);
        }
    }

    /// Ends a replica whose range is gone, or has moved away. Returns what is left for the gateways: results, and the batches that waited here.
    pub fn close(mut self) -> impl Iterator<Item = Output> {
        if let Some(mut leader) = self.leader.take() {
            leader.proposals_mut().release(&self.replica, &mut self.scheduler);
            leader.step_down(&mut self.unresolved, &mut self.scheduler);
        }
        self.unresolved.resolve(&self.replica, &mut self.scheduler);
        self.unresolved.give_up(&mut self.scheduler);
        self.scheduler.cancel_all();
        let has_unapplied = self.replica.state().applied().position.index < self.replica.raft().commit();
        self.replica.state_mut().tracking().end(has_unapplied);
        super::tell_applied(&mut self.replica, &mut self.scheduler);
        std::iter::from_fn(move || self.poll_output()).filter(|output| !matches!(output, Output::Event(_)))
    }
}
