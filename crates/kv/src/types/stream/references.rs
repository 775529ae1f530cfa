//! [`References`]: what the removal of an entry means for the groups that still need it.

use dstore_rdb::StreamId;

use super::Stream;
use super::groups::Group;
use super::ids::MAX;
use crate::eval::stop::Stop;

/// The option of XADD, XTRIM, XDELEX and XACKDEL that chooses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Strategy {
    /// The entry stays pending.
    #[default]
    KeepRef,
    /// It is no longer pending.
    DelRef,
    /// It is removed only if all groups have read and acknowledged it.
    Acked,
}

impl Strategy {
    pub(super) fn named(word: &[u8]) -> Option<Strategy> {
        let all = [("KEEPREF", Strategy::KeepRef), ("DELREF", Strategy::DelRef), ("ACKED", Strategy::Acked)];
        all.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())).map(|(_, strategy)| strategy)
    }
}

/// The groups of a stream while entries are removed.
pub(super) struct References {
    strategy: Strategy,
    /// Those with pending entries that matter, each with whether it has changed.
    groups: Vec<(Group, bool)>,
    last_removable: StreamId,
    first_pending: StreamId,
}

impl References {
    pub(super) fn read(stream: &Stream<'_>, strategy: Strategy) -> Result<References, Stop> {
        let groups = if strategy == Strategy::KeepRef { Vec::new() } else { stream.all_groups()? };
        let read_by_all = groups.iter().map(|group| group.last_id).min();
        Ok(References {
            strategy,
            last_removable: read_by_all.filter(|_| strategy == Strategy::Acked).unwrap_or(MAX),
            first_pending: groups.iter().map(Group::pending_from).min().unwrap_or(MAX),
            groups: groups.into_iter().filter(|group| group.pending > 0).map(|group| (group, false)).collect(),
        })
    }

    /// No later entry may be removed.
    pub(super) fn last_removable(&self) -> StreamId {
        self.last_removable
    }

    /// Earlier entries may be removed without [`References::let_go`].
    pub(super) fn first_needed(&self) -> StreamId {
        self.first_pending.min(self.last_removable)
    }

    /// Prepares the removal of an entry. False if it must stay.
    pub(super) fn let_go(&mut self, stream: &mut Stream<'_>, id: StreamId) -> Result<bool, Stop> {
        if id > self.last_removable {
            return Ok(false);
        }
        for (group, has_changed) in &mut self.groups {
            let Some(pending) = group.pending_at(stream.of_groups(), id)? else { continue };
            if self.strategy == Strategy::Acked {
                return Ok(false);
            }
            group.settle(stream.of_groups(), id, &pending, None)?;
            *has_changed = true;
        }
        Ok(true)
    }

    pub(super) fn put(self, stream: &mut Stream<'_>) -> Result<(), Stop> {
        self.groups
            .into_iter()
            .filter(|(_, has_changed)| *has_changed)
            .try_for_each(|(group, _)| group.put(stream.of_groups()))
    }
}
