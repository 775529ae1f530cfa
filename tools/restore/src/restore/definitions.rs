//! [`SearchDefinitions`]: reads the search catalog from restored data. Indexes and dictionaries are not keys, so export and undo must copy
//! them separately.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::anyhow;
use bytes::Bytes;
use dstore_search::{Dictionary, IndexDefinition};
use dstore_storage::layout::library::catalog::{ALIAS, DICTIONARY_SPAN, INDEX, SPAN};
use dstore_storage::{Direction, Reader};

/// The definitions of the search indexes, index aliases and spell-check dictionaries in a backup.
pub(crate) struct SearchDefinitions {
    /// Each index with its aliases.
    pub indexes: Vec<(IndexDefinition, Vec<Bytes>)>,
    /// The name and the terms of each dictionary.
    pub dictionaries: Vec<(Bytes, Dictionary)>,
}

impl SearchDefinitions {
    /// Reads all search definitions from restored data.
    ///
    /// # Errors
    ///
    /// The engine has failed, or a definition is damaged.
    pub(crate) fn read(data: &dyn Reader) -> anyhow::Result<SearchDefinitions> {
        let (mut indexes, mut aliases) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for (name, record) in read_catalog_records(data, SPAN)? {
            if record.starts_with(&[ALIAS]) {
                aliases.entry(record.slice(1..)).or_default().push(name);
            } else {
                let index =
                    record.strip_prefix(&[INDEX]).and_then(|definition| IndexDefinition::decode(definition).ok());
                indexes.push(index.ok_or_else(|| anyhow!("the index {} is damaged", name.escape_ascii()))?);
            }
        }
        let indexes = indexes.into_iter().map(|index| {
            let aliases = aliases.remove(index.name()).unwrap_or_default();
            (index, aliases)
        });
        let dictionaries = read_catalog_records(data, DICTIONARY_SPAN)?
            .into_iter()
            .map(|(name, record)| (name, Dictionary::from_record(record)));
        Ok(SearchDefinitions { indexes: indexes.collect(), dictionaries: dictionaries.collect() })
    }
}

/// Reads all records in one span of the search catalog, as pairs of name and value.
fn read_catalog_records(data: &dyn Reader, span: Range<[u8; 3]>) -> anyhow::Result<Vec<(Bytes, Bytes)>> {
    let mut records = Vec::new();
    let mut cursor = data.scan(&span.start[..]..&span.end[..], Direction::Forward)?;
    while let Some((key, record)) = cursor.entry() {
        records.push((Bytes::copy_from_slice(&key[span.start.len()..]), Bytes::copy_from_slice(record)));
        cursor.advance()?;
    }
    Ok(records)
}
