//! [`MemoryDocuments`]: documents in memory, for examples, tests and fuzzers.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_json::{Node as _, Value};

use crate::budget::{Budget, Scope};
use crate::builder::Builder;
use crate::documents::fields::{FieldPath, Fields};
use crate::documents::{Content, Document, Documents, Selected, Selections, Visitor};
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::index::field_values::covered_fields;
use crate::schema::Source;
use crate::segment::{Page, Pages, Segment, SegmentCache};

/// Hashes and JSON documents in memory.
#[derive(Clone, Debug, Default)]
pub struct MemoryDocuments {
    values: BTreeMap<Vec<u8>, Stored>,
    pub(crate) segments: Vec<Segment>,
    /// The keys that are indexed in `segments`.
    covered: BTreeSet<Vec<u8>>,
    pages: Vec<Page>,
    cache: SegmentCache,
}

#[derive(Clone, Debug)]
enum Stored {
    Hash(Vec<(Bytes, Bytes)>),
    Json(Value),
}

impl MemoryDocuments {
    /// Replaces the value of a key with a hash.
    pub fn set_hash(&mut self, key: &[u8], pairs: Vec<(Bytes, Bytes)>) {
        self.values.insert(key.to_vec(), Stored::Hash(pairs));
    }

    /// Replaces the value of a key with a JSON document.
    pub fn set_json(&mut self, key: &[u8], value: Value) {
        self.values.insert(key.to_vec(), Stored::Json(value));
    }

    /// Removes a key.
    pub fn remove(&mut self, key: &[u8]) {
        self.values.remove(key);
    }

    /// A copy with one more segment, built from the unindexed documents whose keys `takes` accepts. These documents must not change afterwards, and
    /// the copy must not be used with another index.
    #[must_use]
    pub fn with_segment(&self, index: &IndexDefinition, mut takes: impl FnMut(&[u8]) -> bool) -> MemoryDocuments {
        let (documents, mut result) =
            (self.of(index), MemoryDocuments { cache: SegmentCache::new(1 << 20), ..self.clone() });
        let built = Builder::new(index, self.segments.len() as u64, &documents).and_then(|mut builder| {
            documents.visit(&mut |document| {
                if takes(document.key) && builder.add(document, None).is_ok() {
                    result.covered.insert(document.key.to_vec());
                }
                Ok(())
            })?;
            Ok(builder.finish(0, &mut result.pages))
        });
        result.segments.extend(built.expect("the budget is unlimited"));
        result
    }

    /// The documents of an index, with an unlimited budget.
    pub fn of<'a>(&'a self, index: &'a IndexDefinition) -> impl Documents + 'a {
        self.within(index, usize::MAX, usize::MAX)
    }

    /// The documents of an index, with a budget for one command.
    pub fn within<'a>(&'a self, index: &'a IndexDefinition, work_max: usize, bytes_max: usize) -> impl Documents + 'a {
        IndexView {
            documents: self,
            index,
            covered: covered_fields(index),
            work_left: Cell::new(work_max),
            bytes_left: Cell::new(bytes_max),
        }
    }
}

struct IndexView<'a> {
    documents: &'a MemoryDocuments,
    index: &'a IndexDefinition,
    covered: Fields,
    work_left: Cell<usize>,
    bytes_left: Cell<usize>,
}

impl Budget for IndexView<'_> {
    fn spend(&self, work: usize) -> Result<(), Error> {
        self.work_left.set(self.work_left.get().checked_sub(work).ok_or(Error::Stopped)?);
        Ok(())
    }

    fn hold(&self, bytes: usize) -> Result<(), Error> {
        self.bytes_left.set(self.bytes_left.get().checked_sub(bytes).ok_or(Error::Stopped)?);
        Ok(())
    }

    fn release(&self, bytes: usize) {
        self.bytes_left.update(|left| left + bytes);
    }
}

impl IndexView<'_> {
    /// Passes only `fields` to the visitor, so that tests notice a command that reads other fields.
    fn visit_document(
        &self,
        key: &[u8],
        stored: &Stored,
        fields: &Fields,
        each: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let mut visit_document =
            |content: Content<'_>| each(Document { key, version: 1, content, exceeds_limits: false });
        match (stored, self.index.source()) {
            _ if !self.index.prefixes().iter().any(|prefix| key.starts_with(prefix)) => Ok(()),
            (Stored::Hash(pairs), Source::Hash) => visit_document(Content::Hash(&Vec::from_iter(
                pairs.iter().filter(|(name, _)| fields.has(name)).cloned(),
            ))),
            (Stored::Json(root), Source::Json) => visit_document(Content::Json(&self.select(root, fields)?)),
            (Stored::Hash(_), Source::Json) | (Stored::Json(_), Source::Hash) => Ok(()),
        }
    }

    fn select(&self, root: &Value, fields: &Fields) -> Result<Selections, Error> {
        let (scope, mut selections) = (Scope::new(self), Selections::new());
        for (identifier, FieldPath { path, is_only_shown }) in fields.paths() {
            let selected = selections.entry(identifier.clone()).or_default();
            for value in path.select(root, &scope)? {
                scope.hold(value.memory_bytes())?;
                selected.push(match *is_only_shown && value.type_of().is_container() {
                    true => Selected::Compact(value.to_string().into()),
                    false => Selected::Parsed(value.clone()),
                });
            }
        }
        Ok(selections)
    }
}

impl Pages for IndexView<'_> {
    fn cache(&self) -> &SegmentCache {
        &self.documents.cache
    }

    fn page(&self, _: usize, file: u64, number: u32) -> Result<Option<Bytes>, Error> {
        Ok(self
            .documents
            .pages
            .iter()
            .find(|page| (page.file, page.number) == (file, number))
            .map(|page| page.bytes.clone()))
    }
}

impl Documents for IndexView<'_> {
    fn segments(&self) -> Result<&[Segment], Error> {
        Ok(&self.documents.segments)
    }

    fn visit(&self, each: &mut Visitor<'_>) -> Result<(), Error> {
        let mut unindexed = self.documents.values.iter().filter(|(key, _)| !self.documents.covered.contains(*key));
        unindexed.try_for_each(|(key, stored)| self.visit_document(key, stored, &self.covered, each))
    }

    fn load(&self, key: &[u8], each: &mut Visitor<'_>) -> Result<(), Error> {
        self.load_fields(key, &self.covered, each)
    }

    fn load_fields(&self, key: &[u8], fields: &Fields, each: &mut Visitor<'_>) -> Result<(), Error> {
        self.documents.values.get(key).map_or(Ok(()), |stored| self.visit_document(key, stored, fields, each))
    }
}
