//! [`FieldsToLoad`]: the fields that a command needs from each document. Only these fields count against the command's budget.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dstore_json::Path;

/// The set of hash fields or JSON paths to load from a document.
#[derive(Clone, Debug, Default)]
pub struct FieldsToLoad {
    /// The fields by identifier, each with its JSON path. The path is `None` for a hash field.
    named: BTreeMap<Bytes, Option<FieldPath>>,
    is_whole_hash: bool,
}

/// A JSON path to load from a document, and whether its values must be parsed.
#[derive(Clone, Debug)]
pub struct FieldPath {
    /// The parsed JSONPath.
    pub path: Arc<Path>,
    /// Whether the selected values are only copied into the reply. Arrays and objects then need no parsing.
    pub is_only_shown: bool,
}

impl FieldsToLoad {
    /// Adds a field. If a path is added twice, its values are parsed if either use needs them parsed.
    pub(crate) fn add(&mut self, identifier: &Bytes, path: Option<FieldPath>) {
        let known = self.named.entry(identifier.clone()).or_default();
        if path.is_some() && known.as_ref().is_none_or(|known| known.is_only_shown) {
            *known = path;
        }
    }

    pub(crate) fn add_whole_hash(&mut self) {
        self.is_whole_hash = true;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.named.is_empty() && !self.is_whole_hash
    }

    pub(crate) fn is_subset_of(&self, others: &FieldsToLoad) -> bool {
        !self.is_whole_hash && self.names().all(|name| others.has(name))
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

    /// The JSON paths to load, each with its source text. Paths that failed to parse are left out.
    pub fn paths(&self) -> impl Iterator<Item = (&Bytes, &FieldPath)> {
        self.named.iter().filter_map(|(identifier, path)| Some((identifier, path.as_ref()?)))
    }
}
