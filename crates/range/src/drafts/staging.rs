//! Cuts a large collection or string that a draft creates into portions, which its range logs before the Prepare.

use dstore_kv::{Change, Changes};
use dstore_storage::layout::Stamp;
use dstore_transaction::Locks;
use dstore_transaction::Staged;
use dstore_transaction::messages::Part;
use dstore_wire::NodeLimits;

use super::evaluate::Sources;
use crate::eval::staged::{new_generation, next_portion, portion_bytes_max};

/// Takes the records of new generations out of the changes of a draft, if they are more than a portion.
pub(super) fn take_from(changes: &mut Changes, stamp: Stamp, limits: &NodeLimits) -> Changes {
    let is_new = |change: &Change| new_generation(change, stamp).is_some();
    // A flush would remove what was staged before it.
    if are_few(changes, stamp, limits) || changes.iter().any(|change| matches!(change, Change::Emptied { .. })) {
        return Changes::new();
    }
    changes.extract_if(.., |change| is_new(change)).collect()
}

/// Whether the records of new generations among these changes fit into one portion.
pub(super) fn are_few(changes: &Changes, stamp: Stamp, limits: &NodeLimits) -> bool {
    let new = changes.iter().filter(|change| new_generation(change, stamp).is_some());
    let (records, bytes) = new.fold((0, 0), |(records, bytes), change| (records + 1, bytes + change.bytes_len()));
    records <= limits.staged_records_max && bytes <= portion_bytes_max(limits.entry_bytes_max)
}

impl Sources {
    /// Cuts such records into portions, and adds their keys and their number to the share of each source.
    pub(super) fn stage(&self, records: Changes, shares: &mut [(Locks, Part)]) -> Staged {
        let mut owned = vec![Changes::new(); shares.len()];
        for change in records {
            let Change::Sub { key, .. } = &change else { unreachable!("only sub-records have generations") };
            let at = self.owner(key).expect("the sources have all keys");
            shares[at].0.writes.add(key);
            owned[at].push(change);
        }
        let mut staged = Staged::default();
        // A draft without holds only tells which it needs.
        for ((source, (_, part)), records) in self.all.iter().zip(shares).zip(owned).filter(|_| self.has_holds) {
            let (mut left, limits) = (records.into_iter().peekable(), self.limits());
            while let Some(portion) = next_portion(&mut left, limits.staged_records_max, limits.entry_bytes_max) {
                staged.portions.push_back((source.range(), portion.into_iter().map(Into::into).collect()));
                part.portions += 1;
            }
        }
        staged
    }
}
