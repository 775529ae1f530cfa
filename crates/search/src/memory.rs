//! [`MemoryDocuments`]: documents in memory, for examples, tests and fuzzers.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_json::{Node as _, Value};

use crate::budget::{Budget, ScopedBudget};
use crate::builder::{SegmentBuilder, vector_fields};
use crate::documents::fields::{FieldPath, FieldsToLoad};
use crate::documents::{Content, Document, DocumentVisitor, Documents, JsonSelections, SelectedJson};
use crate::error::Error;
use crate::index::IndexDefinition;
use crate::index::field_values::fields_for_indexing;
use crate::schema::DocumentType;
use crate::segment::{Page, PageSource, Segment, SegmentCache, SegmentMerger};

/// Hashes and JSON documents in memory.
#[derive(Clone, Debug, Default)]
pub struct MemoryDocuments {
    values: BTreeMap<Vec<u8>, StoredDocument>,
    pub(crate) segments: Vec<Segment>,
    /// The keys that are indexed in `segments`.
    covered: BTreeSet<Vec<u8>>,
    pages: Vec<Page>,
    cache: SegmentCache,
}

#[derive(Clone, Debug)]
enum StoredDocument {
    Hash(Vec<(Bytes, Bytes)>),
    Json(Value),
}

impl MemoryDocuments {
    /// Replaces the value of a key with a hash.
    pub fn set_hash(&mut self, key: &[u8], pairs: Vec<(Bytes, Bytes)>) {
        self.values.insert(key.to_vec(), StoredDocument::Hash(pairs));
    }

    /// Replaces the value of a key with a JSON document.
    pub fn set_json(&mut self, key: &[u8], value: Value) {
        self.values.insert(key.to_vec(), StoredDocument::Json(value));
    }

    /// Removes a key.
    pub fn remove(&mut self, key: &[u8]) {
        self.values.remove(key);
    }

    /// Returns a copy in which a new segment indexes the unindexed documents whose keys `takes` accepts. The caller must not change those
    /// documents afterwards, or use the copy with another index.
    #[must_use]
    pub fn clone_with_new_segment(
        &self,
        index: &IndexDefinition,
        mut takes: impl FnMut(&[u8]) -> bool,
    ) -> MemoryDocuments {
        let (documents, mut result) =
            (self.index_view(index), MemoryDocuments { cache: SegmentCache::new(1 << 20), ..self.clone() });
        let built = SegmentBuilder::new(index, self.next_file(), &documents).and_then(|mut builder| {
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

    /// Returns a copy whose segments are merged into one, in steps of `step_bytes`. There must be a segment.
    #[must_use]
    pub fn clone_with_merged_segments(&self, index: &IndexDefinition, step_bytes: usize) -> MemoryDocuments {
        let (documents, mut result) = (self.index_view(index), self.clone());
        let mut merger = SegmentMerger::new(self.segments.clone(), vector_fields(index), self.next_file());
        while !merger.step(step_bytes, &documents, &mut result.pages).expect("all pages are in memory") {}
        result.segments = vec![merger.finish(&self.segments, &mut result.pages)];
        result
    }

    fn next_file(&self) -> u64 {
        self.pages.last().map_or(0, |page| page.file + 1)
    }

    /// Returns a view through which commands read the documents of `index`, with no limit on CPU work or memory.
    pub fn index_view<'a>(&'a self, index: &'a IndexDefinition) -> impl Documents + 'a {
        self.index_view_with_budget(index, usize::MAX, usize::MAX)
    }

    /// Returns a view through which one command reads the documents of `index`. The command may use `work_max` units of CPU work and
    /// `bytes_max` bytes of memory.
    pub fn index_view_with_budget<'a>(
        &'a self,
        index: &'a IndexDefinition,
        work_max: usize,
        bytes_max: usize,
    ) -> impl Documents + 'a {
        IndexView {
            documents: self,
            index,
            covered: fields_for_indexing(index),
            work_left: Cell::new(work_max),
            bytes_left: Cell::new(bytes_max),
        }
    }
}

struct IndexView<'a> {
    documents: &'a MemoryDocuments,
    index: &'a IndexDefinition,
    covered: FieldsToLoad,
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
    /// Calls `each` with the document if its key prefix and type match the index. Only `fields` are included, so that tests catch a command
    /// that reads a field it did not request.
    fn visit_document(
        &self,
        key: &[u8],
        stored: &StoredDocument,
        fields: &FieldsToLoad,
        each: &mut DocumentVisitor<'_>,
    ) -> Result<(), Error> {
        let mut visit_document = |content: Content<'_>| {
            each(Document { key, version: 1, content, exceeds_limits: false, text_length: None })
        };
        match (stored, self.index.document_type()) {
            _ if !self.index.prefixes().iter().any(|prefix| key.starts_with(prefix)) => Ok(()),
            (StoredDocument::Hash(pairs), DocumentType::Hash) => visit_document(Content::Hash(&Vec::from_iter(
                pairs.iter().filter(|(name, _)| fields.has(name)).cloned(),
            ))),
            (StoredDocument::Json(root), DocumentType::Json) => {
                visit_document(Content::Json(&self.select_json_paths(root, fields)?))
            }
            (StoredDocument::Hash(_), DocumentType::Json) | (StoredDocument::Json(_), DocumentType::Hash) => Ok(()),
        }
    }

    fn select_json_paths(&self, root: &Value, fields: &FieldsToLoad) -> Result<JsonSelections, Error> {
        let (scope, mut selections) = (ScopedBudget::new(self), JsonSelections::new());
        for (identifier, FieldPath { path, is_only_shown }) in fields.paths() {
            let selected = selections.entry(identifier.clone()).or_default();
            let mut values = path.select(root, &scope)?;
            fields.retain_wanted(&mut values, |value| value.type_of());
            for value in values {
                scope.hold(value.memory_bytes())?;
                selected.push(match *is_only_shown && value.type_of().is_container() {
                    true => SelectedJson::Compact(value.to_string().into()),
                    false => SelectedJson::Parsed(value.clone()),
                });
            }
        }
        Ok(selections)
    }
}

impl PageSource for IndexView<'_> {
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

    fn visit(&self, each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        let mut unindexed = self.documents.values.iter().filter(|(key, _)| !self.documents.covered.contains(*key));
        unindexed.try_for_each(|(key, stored)| self.visit_document(key, stored, &self.covered, each))
    }

    fn load(&self, key: &[u8], each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        self.load_fields(key, &self.covered, each)
    }

    fn load_fields(&self, key: &[u8], fields: &FieldsToLoad, each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        self.documents.values.get(key).map_or(Ok(()), |stored| self.visit_document(key, stored, fields, each))
    }
}
