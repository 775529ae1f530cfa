//! [`Scope`]: the keys that an undo is about.

use std::ops::Range;

use bytes::Bytes;
use dstore_import::undo::TEMPORARY_PREFIX;
use dstore_import::{MARK, STAGING_PREFIX};
use dstore_kv::literal_prefix;
use dstore_node::DATABASES;
use dstore_resp::glob_matches;
use dstore_storage::layout::key;

#[derive(Debug)]
pub(super) struct Scope {
    pub(super) databases: Range<u8>,
    /// None for all keys.
    pub(super) pattern: Option<Vec<u8>>,
}

impl Scope {
    pub(super) fn new(db: Option<u8>, pattern: Option<Vec<u8>>) -> Scope {
        Scope {
            databases: db.map_or(0..DATABASES, |db| db..db + 1),
            pattern: pattern.filter(|pattern| pattern != b"*"),
        }
    }

    /// What all its names begin with.
    pub(super) fn prefix(&self) -> &[u8] {
        self.pattern.as_deref().map_or(&[], literal_prefix)
    }

    /// The records of the keys with the prefix in a database. A key's members follow its head, so they are among them.
    pub(super) fn span(&self, db: u8) -> Range<Bytes> {
        let start = key::encode_prefix(db, self.prefix());
        let end = key::prefix_successor(&start).expect("the tag of user data is not the last byte");
        start.into()..end.into()
    }

    /// The keys that the tools use themselves are left alone.
    pub(super) fn has(&self, name: &[u8]) -> bool {
        let is_own = [TEMPORARY_PREFIX, STAGING_PREFIX].iter().any(|prefix| name.starts_with(prefix.as_bytes()))
            || name == MARK.as_bytes();
        !is_own && self.pattern.as_ref().is_none_or(|pattern| glob_matches(pattern, name))
    }
}
