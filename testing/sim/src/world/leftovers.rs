//! Finds the records that a cluster at rest must have removed: what has expired, and what transactions have left.

use bytes::Bytes;
use dstore_node::SYSTEM_RANGE;
use dstore_storage::layout::local;

use super::World;
use crate::audit::leftover;
use crate::peers::node_of;

impl World {
    /// Whether all members have removed everything expired and orphaned.
    pub fn is_swept(&self) -> bool {
        self.unswept_record().is_none()
    }

    /// Describes the first record of an expiry index that must still be removed.
    pub(super) fn unswept_record(&self) -> Option<String> {
        let members = self.written_members();
        self.ranges().into_iter().filter(|range| *range != SYSTEM_RANGE).find_map(|range| {
            members.iter().find_map(|member| {
                let key = member.first_unswept(range, self.index_may_be_stale)?;
                Some(format!("range {range} at {}: the expiry index has {:?}", member.name(), Bytes::from(key)))
            })
        })
    }

    /// Whether no transaction holds locks, and no running member has left a record of one.
    pub fn transactions_are_over(&self) -> bool {
        self.leftover_transaction().is_none()
    }

    /// Describes the first transaction record that must still be removed.
    pub(super) fn leftover_transaction(&self) -> Option<String> {
        let members = self.written_members();
        let running: Vec<u64> =
            members.iter().filter(|member| member.is_up()).map(|member| node_of(member.id).0).collect();
        for range in self.ranges() {
            let span = local::transaction_span(range);
            for member in &members {
                let records = member.records(&span.start[..]..&span.end[..]);
                if let Some(what) = records.iter().find_map(|(key, value)| leftover(range, key, value, &running)) {
                    return Some(format!("range {range} at {}: {what}", member.name()));
                }
                let (start, end) = (local::deferred_span(range).start, local::progress_and_lock_span(range).end);
                if let Some((key, _)) = member.records(&start[..]..&end[..]).first() {
                    return Some(format!("range {range} at {}: a lock or a Finish has left {key:?}", member.name()));
                }
            }
        }
        None
    }
}
