//! Which ranges this node holds: it makes room for those that are assigned to it, and drops those that have moved away. For all others it
//! relies on the [`Atlas`]. `docs/internals/placement.md` gives the reasons.
//!
//! ```text
//!  assigned ──> empty ──Vacancy──> learner ──snapshot──> voter ──news without this node──> marker ──flush──> log deleted
//! ```

use dstore_raft::{EntryId, NodeId};
use dstore_range::{DataSize, LIBRARY_RANGE, Marker, NodeError, Range, SYSTEM_RANGE, Shape, departed_at, spans_of};
use dstore_storage::layout::key;
use dstore_storage::{Engine, EngineError, RangeId, Term, WriteOp};
use dstore_wire::placement::Vacancy;
use dstore_wire::{Now, planted};

use super::Ranges;
use crate::atlas::{Atlas, Sighting};
use crate::metadata::USER_RANGE;

impl<E: Engine> Ranges<E> {
    pub(crate) fn atlas(&self) -> &Atlas {
        &self.atlas
    }

    /// Changes take effect at the end of the turn.
    pub(crate) fn atlas_mut(&mut self) -> &mut Atlas {
        &mut self.atlas
    }

    /// Whether the key space is cut, as far as this node knows.
    #[inline]
    pub(crate) fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Whether every node holds a range.
    #[inline]
    pub(crate) fn is_everywhere(&self, id: RangeId) -> bool {
        id == SYSTEM_RANGE || id == LIBRARY_RANGE || (id == USER_RANGE && !self.is_cut)
    }

    /// A range's replica, if that is expected to follow its leader closely. Any other may be empty, or lag for ever.
    #[inline]
    pub(crate) fn local(&self, id: RangeId) -> Option<&Range<E>> {
        self.get(id).filter(|replica| self.is_local(replica))
    }

    /// Those with the data of clients, the library included.
    pub(crate) fn locals(&self) -> impl Iterator<Item = &Range<E>> + Clone {
        self.user_ranges().filter(|replica| self.is_local(replica))
    }

    #[inline]
    fn is_local(&self, replica: &Range<E>) -> bool {
        let (id, votes) = (replica.id(), |sighting: &Sighting| sighting.news.voters.contains(&self.me().0));
        self.is_everywhere(id)
            || replica.leads()
            || (replica.has_data()
                && !replica.is_being_replaced()
                && self.atlas.get(id).map_or_else(|| !self.is_gone(id), votes))
    }

    /// A range's leader and its term, if known.
    pub(crate) fn leadership(&self, id: RangeId) -> Option<(NodeId, Term)> {
        match self.local(id) {
            Some(replica) => replica.leader(),
            None => self
                .atlas
                .get(id)
                .filter(|it| it.is_current && it.leader != self.me())
                .map(|it| (it.leader, Term(it.news.term))),
        }
    }

    pub(crate) fn leader(&self, id: RangeId) -> Option<NodeId> {
        Some(self.leadership(id)?.0)
    }

    /// The newest known shape that a range has applied.
    pub(crate) fn shape(&self, id: RangeId) -> Option<&Shape> {
        let applied = self.get(id).map_or(0, |replica| replica.applied().position.index.0);
        match self.atlas.get(id).filter(|sighting| sighting.news.index > applied) {
            Some(sighting) => sighting.shape.as_ref(),
            None => self.get(id)?.shape(),
        }
    }

    /// Whether a range is assigned to this node.
    pub(super) fn is_assigned(&self, id: RangeId) -> bool {
        self.described().assignment(id).is_some_and(|assignment| assignment.has(self.me().0))
    }

    /// Acts on the news of a range that lacks this node: drops an old replica, or offers an empty one to the leader.
    pub(crate) fn follow_news(&mut self, now: Now, id: RangeId) -> Result<Option<(NodeId, Vacancy)>, NodeError> {
        let Some(sighting) = self.atlas.get(id).filter(|it| it.shape.is_some() && id != LIBRARY_RANGE) else {
            return Ok(None);
        };
        let (leader, entry) = (sighting.leader, sighting.entry());
        let is_hasty =
            planted!(self, DropWhenUnassigned) && self.described().assignment(id).is_some() && !self.is_assigned(id);
        if (sighting.news.has(self.me().0) && !is_hasty) || !self.described().ranges.contains_key(&id) {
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
            Some(replica) if replica.is_being_replaced() => return Ok(None),
            Some(_) => {}
            None if self.is_assigned(id) && self.needs_empty_replica(id)? => self.add(now, id, &[], None)?,
            None => return Ok(None),
        }
        Ok(Some((leader, Vacancy { range: id.0, term: entry.term.0, index: entry.index.0 })))
    }

    /// Replaces a replica by a marker, unless this is a bad moment.
    pub(super) fn drop_replica(&mut self, id: RangeId, entry: EntryId) -> Result<(), NodeError> {
        let Some(replica) = self.get(id).filter(|replica| !replica.leads() && self.may_drop(id)) else { return Ok(()) };
        let mut ops = Vec::new();
        if replica.has_data() {
            let spans = spans_of(id, replica.shape());
            let spans = spans.iter().filter(|span| !(planted!(self, KeepDroppedKeys) && key::is_users(&span.start)));
            ops.extend(spans.map(|span| WriteOp::DeleteRange { start: span.start.clone(), end: span.end.clone() }));
        }
        ops.push(Marker::Departed(departed_at(self.engine(), id)?.map_or(entry, |before| before.max(entry))).put(id));
        match self.engine().write(&ops) {
            Err(EngineError::Busy(_)) => return Ok(()),
            written => written?,
        }
        if replica.has_data() {
            mark!(ReplicaDropped);
            tracing::info!("range {id}: its keys are on other nodes now; the replica is dropped");
        }
        self.retire_dropped(id);
        Ok(())
    }

    /// Adds the ranges without data here to the size of the cluster.
    pub(super) fn count_remote_size(&mut self) {
        let mut size = DataSize::default();
        for sighting in self.atlas.iter() {
            // A parent that has yet to split here counts the keys of its child.
            let id = RangeId(sighting.news.range);
            let is_unborn = self.described().running().is_some_and(|plan| plan.right == id.0) && self.is_covered(id);
            if !self.get(id).is_some_and(Range::has_data) && !is_unborn {
                size.replace(DataSize::default(), sighting.size());
            }
        }
        let before = std::mem::replace(&mut self.remote_size, size);
        self.update_size(before, size);
    }
}
