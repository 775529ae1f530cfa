//! [`Fields`]: the parts of a document that a command reads. The rest of the document costs it nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dstore_json::Path;

use crate::index::Index;
use crate::schema::Locator;

/// Fields of a hash, or paths in a JSON document.
#[derive(Clone, Debug, Default)]
pub struct Fields {
    /// By identifier. The field of a hash has no path.
    named: BTreeMap<Bytes, Option<FieldPath>>,
    is_whole_hash: bool,
}

/// A path among [`Fields`].
#[derive(Clone, Debug)]
pub struct FieldPath {
    /// Selects the values.
    pub path: Arc<Path>,
    /// Whether its values are only copied into the reply. Arrays and objects then need no parsing.
    pub is_only_shown: bool,
}

impl Fields {
    /// The fields that an index covers: those of its schema, its filter and its options.
    pub fn covered(index: &Index) -> Fields {
        Fields::covered_at(index, |_| true)
    }

    /// The covered fields, if only some positions of the schema are `wanted`.
    pub(crate) fn covered_at(index: &Index, wanted: impl Fn(usize) -> bool) -> Fields {
        let (Index { schema, options, .. }, mut fields) = (index, Fields::default());
        let own = schema.fields.iter().enumerate().filter(|(at, _)| wanted(*at)).map(|(_, field)| &field.locator);
        let special = [&options.language_field, &options.score_field, &options.payload_field];
        for locator in own.chain(special.into_iter().flatten()) {
            fields.add(locator);
        }
        if let Some((_, filter)) = &options.filter {
            filter.add_fields(schema, &mut fields);
        }
        fields
    }

    pub(crate) fn add(&mut self, locator: &Locator) {
        let path = locator.path.clone().map(|path| FieldPath { path, is_only_shown: false });
        self.named.insert(locator.identifier.clone(), path);
    }

    /// Adds a field or path outside the schema. Such a path selects nothing unless it begins with `$`.
    pub(crate) fn add_shown(&mut self, locator: &Locator) {
        let path = locator.path.clone().filter(|_| locator.identifier.starts_with(b"$"));
        let path = path.map(|path| FieldPath { path, is_only_shown: true });
        self.named.entry(locator.identifier.clone()).or_insert(path);
    }

    pub(crate) fn add_whole_hash(&mut self) {
        self.is_whole_hash = true;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.named.is_empty() && !self.is_whole_hash
    }

    pub(crate) fn are_covered_by(&self, index: &Index) -> bool {
        let covered = Fields::covered(index);
        !self.is_whole_hash && self.names().all(|name| covered.has(name))
    }

    /// Whether all fields of a hash are read, and not only the named ones.
    pub fn is_whole_hash(&self) -> bool {
        self.is_whole_hash
    }

    /// Whether this field of a hash is read.
    pub fn has(&self, name: &[u8]) -> bool {
        self.is_whole_hash || self.named.contains_key(name)
    }

    /// The named fields of a hash.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.named.keys()
    }

    /// The valid paths, with their identifiers.
    pub fn paths(&self) -> impl Iterator<Item = (&Bytes, &FieldPath)> {
        self.named.iter().filter_map(|(identifier, path)| Some((identifier, path.as_ref()?)))
    }
}
