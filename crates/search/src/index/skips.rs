//! [`InitialScanSkips`]: implements SKIPINITIALSCAN. An index, field or synonym added with that option applies only to documents
//! written afterwards.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// Identifies a part of a definition: `[]` for the whole index, `[name]` for a field, or `[word, group]` for a synonym.
pub(crate) type IndexDefinitionPath = Vec<Bytes>;

#[derive(Clone, Debug, Default)]
pub(crate) struct InitialScanSkips {
    /// For each index, field or synonym that was added with SKIPINITIALSCAN: the lowest document version that it applies
    /// to.
    since: BTreeMap<IndexDefinitionPath, u64>,
    /// The distinct versions in `since`, sorted for the lookup in `latest_cutoff_at`.
    versions: BTreeSet<u64>,
}

impl InitialScanSkips {
    pub(crate) fn add(&mut self, subject: IndexDefinitionPath, version: u64) {
        self.since.insert(subject, version);
        self.versions.insert(version);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&IndexDefinitionPath, &u64)> {
        self.since.iter()
    }

    /// Returns the version of the latest SKIPINITIALSCAN command at or before `version`, or 0 if there is none. If two documents' versions
    /// give the same cutoff, the same fields and synonyms apply to both.
    pub(crate) fn latest_cutoff_at(&self, version: u64) -> u64 {
        self.versions.range(..=version).next_back().copied().unwrap_or(0)
    }

    pub(crate) fn skips_document(&self, version: u64) -> bool {
        self.skips_part(&[], version)
    }

    pub(crate) fn skips_field(&self, name: &Bytes, version: u64) -> bool {
        self.skips_part(std::slice::from_ref(name), version)
    }

    pub(crate) fn skips_synonym(&self, word: &[u8], group: &Bytes, version: u64) -> bool {
        self.skips_part(&[Bytes::copy_from_slice(word), group.clone()], version)
    }

    fn skips_part(&self, subject: &[Bytes], version: u64) -> bool {
        self.since.get(subject).is_some_and(|&since| version < since)
    }
}
