//! [`InitialScanSkips`]: implements SKIPINITIALSCAN. An index, field or synonym added with that option applies only to documents
//! written afterwards.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// Identifies the part of an index definition that was added with SKIPINITIALSCAN: `[]` for the whole index, `[name]` for a field, or
/// `[word, group]` for a synonym.
pub(crate) type DefinitionPartId = Vec<Bytes>;

#[derive(Clone, Debug, Default)]
pub(crate) struct InitialScanSkips {
    /// For each index, field or synonym that was added with SKIPINITIALSCAN: the lowest document version that it applies
    /// to.
    since: BTreeMap<DefinitionPartId, u64>,
    /// The version at which each command with SKIPINITIALSCAN ran. It repeats the values of the `since` map in sorted order, for fast
    /// lookups.
    versions: BTreeSet<u64>,
}

impl InitialScanSkips {
    pub(crate) fn add(&mut self, subject: DefinitionPartId, version: u64) {
        self.since.insert(subject, version);
        self.versions.insert(version);
    }

    /// The lowest document version that a part of the definition applies to.
    pub(crate) fn since(&self, subject: &[Bytes]) -> u64 {
        self.since.get(subject).copied().unwrap_or(0)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&DefinitionPartId, &u64)> {
        self.since.iter()
    }

    /// For a document written at `version`, returns the version of the last command with SKIPINITIALSCAN up to then, or 0 if there was
    /// none. Documents with the same result are indexed with the same fields and synonyms.
    pub(crate) fn last_skipped_scan_version(&self, version: u64) -> u64 {
        self.versions.range(..=version).next_back().copied().unwrap_or(0)
    }

    pub(crate) fn skips_document(&self, version: u64) -> bool {
        self.skips_part(&[], version)
    }

    pub(crate) fn skips_field(&self, name: &Bytes, version: u64) -> bool {
        self.skips_part(std::slice::from_ref(name), version)
    }

    fn skips_part(&self, subject: &[Bytes], version: u64) -> bool {
        version < self.since(subject)
    }
}
