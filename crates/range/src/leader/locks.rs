//! [`LockTable`]: the keys that only their owners may change. They can still be read.
//!
//! Work that would change a key of another owner waits with `Reason::Lock` and holds nothing. After each release it is evaluated
//! again, in order. Locks are only in the leader's memory.

use std::collections::BTreeMap;

use dstore_kv::Change;

use crate::eval::read_set::KeySet;
use crate::job::Token;

/// Who holds locks: the token of its batch.
pub(super) type LockOwner = Token;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct LockTable {
    held: BTreeMap<LockOwner, KeySet>,
    has_released: bool,
}

impl LockTable {
    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Adds keys to an owner's locks. A key with several owners can be changed by none of them.
    pub(super) fn lock(&mut self, owner: LockOwner, keys: &KeySet) {
        if !keys.is_empty() {
            self.held.entry(owner).or_default().join(keys);
        }
    }

    /// Releases all locks of an owner.
    pub(super) fn release(&mut self, owner: LockOwner) {
        self.has_released |= self.held.remove(&owner).is_some();
    }

    /// Whether the locks of others forbid `writer` to make these changes.
    #[inline]
    pub(super) fn forbids(&self, writer: Option<LockOwner>, changes: &[Change]) -> bool {
        let meets = |keys: &KeySet| changes.iter().any(|change| keys.is_changed_by(change));
        !self.is_empty() && self.held.iter().any(|(owner, keys)| Some(*owner) != writer && meets(keys))
    }

    /// Whether the work that waits for locks must be tried again.
    pub(super) fn has_released(&self) -> bool {
        self.has_released
    }

    /// The same, for the caller that does so.
    pub(super) fn take_released(&mut self) -> bool {
        std::mem::take(&mut self.has_released)
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::WriteOp;
    use dstore_storage::layout::key;

    use super::*;

    #[test]
    fn each_owner_keeps_others_from_its_keys_until_it_releases_them() {
        let mut locks = LockTable::default();
        for db in [1, 2] {
            let mut keys = KeySet::default();
            keys.add_op(&WriteOp::Delete { key: key::encode(db, b"k") });
            locks.lock(db.into(), &keys);
        }
        let forbidden =
            |locks: &LockTable, writer| [1, 2, 3].map(|db| locks.forbids(writer, &[Change::Emptied { db: Some(db) }]));
        assert_eq!(forbidden(&locks, None), [true, true, false]);
        assert_eq!(forbidden(&locks, Some(1)), [false, true, false]);
        locks.release(3);
        assert!(!locks.has_released(), "it held nothing");
        locks.release(2);
        assert!(locks.take_released() && !locks.has_released());
        assert_eq!(forbidden(&locks, None), [true, false, false]);
    }
}
