//! [`UndoKeyFilter`]: selects the keys that an undo reverts, according to `--db` and `--match`. It never selects the keys that `dstore
//! import` and `dstore undo` create for their own use.

use std::ops::Range;

use bytes::Bytes;
use dstore_import::{CHECKPOINT_KEY, IMPORT_TEMPORARY_KEY_PREFIX};
use dstore_kv::literal_prefix;
use dstore_resp::{DatabaseCount, glob_matches};
use dstore_storage::layout::key;

use crate::undo::revert::TEMPORARY_KEY_PREFIX;

#[derive(Debug)]
pub(super) struct UndoKeyFilter {
    pub(super) databases: Vec<u8>,
    /// The glob pattern of `--match`; none selects all keys.
    pub(super) pattern: Option<Vec<u8>>,
}

impl UndoKeyFilter {
    /// Selects database `db`, or else all of a cluster that has `count`.
    pub(super) fn new(db: Option<u8>, count: DatabaseCount, pattern: Option<Vec<u8>>) -> UndoKeyFilter {
        UndoKeyFilter {
            databases: db.map_or(count.all(), |db| db..=db).collect(),
            pattern: pattern.filter(|pattern| pattern != b"*"),
        }
    }

    /// A filter that selects no key.
    pub(super) fn none() -> UndoKeyFilter {
        UndoKeyFilter { databases: Vec::new(), pattern: None }
    }

    /// Whether it selects all keys of all databases.
    pub(super) fn is_everything(&self) -> bool {
        self.databases.len() > 1 && self.pattern.is_none()
    }

    /// The pattern's literal prefix, with which every selected key begins.
    pub(super) fn literal_key_prefix(&self) -> &[u8] {
        self.pattern.as_deref().map_or(&[], literal_prefix)
    }

    /// The storage key span of the keys in `db` that have the pattern's prefix. It includes the member records of collections.
    pub(super) fn storage_key_span(&self, db: u8) -> Range<Bytes> {
        let start = key::encode_prefix(db, self.literal_key_prefix());
        let end = key::prefix_successor(&start).expect("the tag of user data is not the last byte");
        start.into()..end.into()
    }

    /// Whether the undo selects this key: it matches the pattern, and is not an internal key of import or undo.
    pub(super) fn selects_key(&self, name: &[u8]) -> bool {
        let is_own = [TEMPORARY_KEY_PREFIX, IMPORT_TEMPORARY_KEY_PREFIX]
            .iter()
            .any(|prefix| name.starts_with(prefix.as_bytes()))
            || name == CHECKPOINT_KEY.as_bytes();
        !is_own && self.pattern.as_ref().is_none_or(|pattern| glob_matches(pattern, name))
    }
}
