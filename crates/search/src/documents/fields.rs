//! [`FieldsToLoad`]: the fields that a command needs from each document. A document's other fields do not count towards the command's CPU
//! and memory limits.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dstore_json::{Path, Type};

/// The set of hash fields or JSON paths to load from a document.
#[derive(Clone, Debug, Default)]
pub struct FieldsToLoad {
    /// The fields to load, keyed by hash field name or by JSON path text. The value is the parsed JSON path, or `None` for a hash field.
    named: BTreeMap<Bytes, Option<FieldPath>>,
    is_whole_hash: bool,
    /// If set, only these of a path's values are loaded. The positions ascend, and do not count nulls.
    positions: Option<Vec<usize>>,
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
    /// Adds a field to load. If the same JSON path is added both for display only and for a use that needs parsed values, its values are
    /// parsed.
    pub(crate) fn add(&mut self, identifier: &Bytes, path: Option<FieldPath>) {
        let known = self.named.entry(identifier.clone()).or_default();
        if path.is_some() && known.as_ref().is_none_or(|known| known.is_only_shown) {
            *known = path;
        }
    }

    /// Loads only the values at these ascending positions among each JSON path's non-null values, and leaves arrays unparsed.
    pub(crate) fn narrow_to_unparsed_values(&mut self, positions: Vec<usize>) {
        self.positions = Some(positions);
        for path in self.named.values_mut().flatten() {
            path.is_only_shown = true;
        }
    }

    /// Removes the values that need not be loaded from those that a JSON path has selected.
    pub fn retain_wanted<T>(&self, selected: &mut Vec<T>, type_of: impl Fn(&T) -> Type) {
        let Some(positions) = &self.positions else { return };
        let mut counter = 0..;
        selected.retain(|value| {
            type_of(value) != Type::Null && counter.next().is_some_and(|at| positions.binary_search(&at).is_ok())
        });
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

    /// Whether the hash field `name` must be loaded.
    pub fn has(&self, name: &[u8]) -> bool {
        self.is_whole_hash || self.named.contains_key(name)
    }

    /// Returns the names of the hash fields that were requested individually.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.named.keys()
    }

    /// The JSON paths to load, each with its source text. Paths that failed to parse are left out.
    pub fn paths(&self) -> impl Iterator<Item = (&Bytes, &FieldPath)> {
        self.named.iter().filter_map(|(identifier, path)| Some((identifier, path.as_ref()?)))
    }
}
