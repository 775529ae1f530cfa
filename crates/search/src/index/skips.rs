//! [`Skips`]: the parts of a definition that came with SKIPINITIALSCAN, and so apply only to documents with later versions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// Identifies a part of a definition: `[]` for the whole index, `[name]` for a field, or `[word, group]` for a synonym.
pub(crate) type Subject = Vec<Bytes>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Skips {
    /// The version of the command that has added each subject.
    since: BTreeMap<Subject, u64>,
    /// The values of `since`.
    versions: BTreeSet<u64>,
}

impl Skips {
    pub(crate) fn add(&mut self, subject: Subject, version: u64) {
        self.since.insert(subject, version);
        self.versions.insert(version);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Subject, &u64)> {
        self.since.iter()
    }

    /// The lowest document version to which the same parts of the definition apply as to `version`. 0 if there are no skips.
    pub(crate) fn epoch(&self, version: u64) -> u64 {
        self.versions.range(..=version).next_back().copied().unwrap_or(0)
    }

    pub(crate) fn hides_document(&self, version: u64) -> bool {
        self.hides(&[], version)
    }

    pub(crate) fn hides_field(&self, name: &Bytes, version: u64) -> bool {
        self.hides(std::slice::from_ref(name), version)
    }

    pub(crate) fn hides_synonym(&self, word: &[u8], group: &Bytes, version: u64) -> bool {
        self.hides(&[Bytes::copy_from_slice(word), group.clone()], version)
    }

    fn hides(&self, subject: &[Bytes], version: u64) -> bool {
        self.since.get(subject).is_some_and(|&since| version < since)
    }
}
