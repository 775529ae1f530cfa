//! Which ranges this node holds: it makes room for those that are assigned to it, and drops those that have moved away. For all others it
//! relies on their leaders' reports. `docs/internals/placement.md` gives the reasons.
//!
//! ```text
//!  assigned ──> empty ──ReplicaReservation──> learner ──snapshot──> voter ──report without this node──> tombstone ──flush──> log deleted
//! ```

use dstore_raft::{NodeId, Time};
use dstore_range::{NodeError, Range};
use dstore_storage::{Engine, RangeId, Term};
use dstore_wire::placement::ReplicaReservation;
use dstore_wire::{Now, planted};

use super::Ranges;
use crate::cluster::store::Store;
use crate::level_20::unsplit;
use crate::range_reports::ReportedRange;

impl<E: Engine> Ranges<E> {
    /// A range's replica, if that is expected to follow its leader closely. Any other may be empty, or lag for ever.
    #[inline]
    pub(crate) fn local(&self, id: RangeId) -> Option<&Range<E>> {
        self.get(id).filter(|replica| self.is_local(replica))
    }

    /// A range's local replica, unless its leader has reported newer figures.
    pub(crate) fn up_to_date(&self, id: RangeId) -> Option<&Range<E>> {
        self.local(id).filter(|replica| self.reports.get(id).is_none_or(|reported| !reported.is_ahead_of(replica)))
    }

    /// The local replicas of the user ranges and the metadata range.
    pub(crate) fn locals(&self) -> impl Iterator<Item = &Range<E>> + Clone {
        self.user_ranges().filter(|replica| self.is_local(replica))
    }

    #[inline]
    fn is_local(&self, replica: &Range<E>) -> bool {
        let (id, votes) = (replica.id(), |reported: &ReportedRange| reported.report.voters.contains(&self.me().0));
        self.is_everywhere(id)
            || replica.is_leader()
            || (replica.has_data()
                && !replica.is_receiving_snapshot()
                && self.reports.get(id).map_or_else(|| !self.is_gone(id), votes))
    }

    /// A range's leader and its term, if known.
    pub(crate) fn leadership(&self, id: RangeId) -> Option<(NodeId, Term)> {
        match self.local(id) {
            Some(replica) => replica.leader(),
            None => self
                .reports
                .get(id)
                .filter(|it| it.is_current && it.leader != self.me())
                .map(|it| (it.leader, Term(it.report.term))),
        }
    }

    /// Whether a range is assigned to this node.
    pub(super) fn is_assigned(&self, id: RangeId) -> bool {
        self.descriptors().assignment(id).is_some_and(|assignment| assignment.has(self.me()))
    }

    /// Acts on the report of a range that lacks this node: drops an old replica, or offers an empty one to the leader.
    pub(super) fn follow_report(
        &mut self,
        now: Now,
        id: RangeId,
    ) -> Result<Option<(NodeId, ReplicaReservation)>, NodeError> {
        let Some(reported) = self.reports.get(id).filter(|it| unsplit::follows_assignment(id, it.shape.as_ref()))
        else {
            return Ok(None);
        };
        let (leader, entry) = (reported.leader, reported.entry());
        if reported.report.has(self.me()) || !self.descriptors().ranges.contains_key(&id) {
            return Ok(None);
        }
        match self.get(id) {
            Some(replica) if replica.has_data() || !self.is_assigned(id) => {
                // A later entry may have added this node again.
                if replica.status().last <= entry || planted!(self, DropOnStaleNews) {
                    self.drop_replica(id, entry)?;
                }
                return Ok(None);
            }
            Some(replica) if replica.is_receiving_snapshot() => return Ok(None),
            Some(_) => {}
            None if self.is_assigned(id) && self.needs_empty_replica(id)? => self.add(now, id, &[], None)?,
            None => return Ok(None),
        }
        Ok(Some((leader, ReplicaReservation { range: id.0, term: entry.term.0, index: entry.index.0 })))
    }

    /// Adds the ranges that were reshaped or have a new report.
    #[cold]
    pub(super) fn take_changed(&mut self, now: Time, changed: &mut Vec<RangeId>) {
        changed.extend(self.reshaped.drain(..).chain(self.reports.take_changed()));
        if changed.iter().any(|id| self.shape(*id).is_some()) {
            self.key_space.note_split();
        }
        self.count_sizes(now);
    }

    /// A job of a range goes to another thread.
    pub(crate) fn begin_job(&mut self, id: RangeId) {
        *self.jobs.entry(id).or_default() += 1;
    }

    pub(super) fn has_jobs(&self, id: RangeId) -> bool {
        self.jobs.contains_key(&id)
    }

    /// A job of a range has ended. Returns the replica for its result.
    pub(crate) fn end_job(&mut self, id: RangeId) -> Option<&mut Range<E>> {
        if let Some(running @ 2..) = self.jobs.remove(&id) {
            self.jobs.insert(id, running - 1);
        }
        self.get_mut(id)
    }
}
