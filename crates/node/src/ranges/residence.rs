//! Which ranges this node holds: it makes room for those that are assigned to it, and drops those that have moved away. For all others it
//! relies on their leaders' reports. `docs/internals/placement.md` gives the reasons.
//!
//! ```text
//!  assigned ──> empty ──Vacancy──> learner ──snapshot──> voter ──news without this node──> marker ──flush──> log deleted
//! ```

use std::collections::BTreeMap;

use dstore_kv::PerDatabase;
use dstore_raft::{EntryId, NodeId};
use dstore_range::{DataSize, Marker, NodeError, Range, departed_at, spans_of};
use dstore_storage::layout::key;
use dstore_storage::{Engine, EngineError, RangeId, Term, WriteOp};
use dstore_wire::placement::Vacancy;
use dstore_wire::{Now, planted};

use super::Ranges;
use crate::atlas::Sighting;
use crate::cluster::store::Store;
use crate::single_range;

/// What a node keeps because ranges come and go.
#[derive(Debug, Default)]
pub(super) struct Residence {
    /// The size of the ranges that have no data here.
    remote_size: PerDatabase,
    /// How many reads and checksums of each range run on other threads. A later replica must not get their results.
    jobs: BTreeMap<RangeId, usize>,
}

impl Residence {
    pub(super) fn has_jobs(&self, id: RangeId) -> bool {
        self.jobs.contains_key(&id)
    }
}

impl<E: Engine> Ranges<E> {
    /// A range's replica, if that is expected to follow its leader closely. Any other may be empty, or lag for ever.
    #[inline]
    pub(crate) fn local(&self, id: RangeId) -> Option<&Range<E>> {
        self.get(id).filter(|replica| self.is_local(replica))
    }

    /// The local replicas of the user ranges and the library.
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

    /// Whether a range is assigned to this node.
    pub(super) fn is_assigned(&self, id: RangeId) -> bool {
        self.described().assignment(id).is_some_and(|assignment| assignment.has(self.me().0))
    }

    /// Acts on the news of a range that lacks this node: drops an old replica, or offers an empty one to the leader.
    pub(super) fn follow_news(&mut self, now: Now, id: RangeId) -> Result<Option<(NodeId, Vacancy)>, NodeError> {
        let Some(sighting) = self.atlas.get(id).filter(|it| single_range::follows_assignment(id, it.shape.as_ref()))
        else {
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
        // Voters that have missed a merge may go on electing a leader for the absorbed range.
        let is_spare = |replica: &&Range<E>| (!replica.leads() || self.is_gone(id)) && self.may_drop(id);
        let Some(replica) = self.get(id).filter(is_spare) else { return Ok(()) };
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

    /// Adds the ranges that were reshaped or have news.
    #[cold]
    pub(super) fn take_changed(&mut self, changed: &mut Vec<RangeId>) {
        changed.extend(self.reshaped.drain(..).chain(self.atlas.take_changed()));
        if changed.iter().any(|id| self.shape(*id).is_some()) {
            self.key_space.note_split();
        }
        self.count_remote_size();
    }

    /// A job of a range goes to another thread.
    pub(crate) fn begin_job(&mut self, id: RangeId) {
        *self.residence.jobs.entry(id).or_default() += 1;
    }

    /// It has ended. Returns the replica for its result.
    pub(crate) fn end_job(&mut self, id: RangeId) -> Option<&mut Range<E>> {
        if let Some(running @ 2..) = self.residence.jobs.remove(&id) {
            self.residence.jobs.insert(id, running - 1);
        }
        self.get_mut(id)
    }

    /// Adds the ranges without data here to the size of the cluster.
    fn count_remote_size(&mut self) {
        let mut size = DataSize::default();
        for sighting in self.atlas.iter() {
            // A parent that has yet to split here counts the keys of its child.
            let id = RangeId(sighting.news.range);
            let is_unborn = self.described().plan_of(id).is_some_and(|plan| plan.right == id.0) && self.is_covered(id);
            if !self.get(id).is_some_and(Range::has_data) && !is_unborn {
                size.replace(&PerDatabase::default(), &sighting.size());
            }
        }
        let before = std::mem::replace(&mut self.residence.remote_size, size.bytes);
        self.update_size(|total| total.replace(&before, &size.bytes));
    }
}
