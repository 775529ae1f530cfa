//! [`Catalog`]: the search indexes and dictionaries of an export. For those that the file cannot hold, the output has the commands.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::anyhow;
use bytes::Bytes;
use dstore_search::{Dictionary, Index, check_savable, save_dictionaries};
use dstore_storage::layout::library::catalog::{ALIAS, DICTIONARY_SPAN, INDEX, SPAN};
use dstore_storage::{Direction, Reader};

#[derive(Default)]
pub(super) struct Catalog {
    /// Each with its aliases.
    pub(super) indexes: Vec<(Index, Vec<Bytes>)>,
    pub(super) dictionaries: Vec<(Bytes, Dictionary)>,
    /// The commands for all others, as lines for `redis-cli`.
    pub(super) left_out: Vec<String>,
}

impl Catalog {
    /// Without `has_search`, everything is left out.
    pub(super) fn read(data: &dyn Reader, has_search: bool) -> anyhow::Result<Catalog> {
        let (mut catalog, mut indexes, mut aliases) = (Catalog::default(), Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for (name, record) in records(data, SPAN)? {
            if record.starts_with(&[ALIAS]) {
                aliases.entry(record.slice(1..)).or_default().push(name);
            } else {
                let index = record.strip_prefix(&[INDEX]).and_then(|definition| Index::decode(definition).ok());
                indexes.push(index.ok_or_else(|| anyhow!("the index {} is damaged", name.escape_ascii()))?);
            }
        }
        for index in indexes {
            let aliases = aliases.remove(index.name()).unwrap_or_default();
            if has_search && check_savable(&index, &aliases).is_ok() {
                catalog.indexes.push((index, aliases));
            } else {
                catalog.left_out.extend(index.commands().iter().map(line));
                catalog.left_out.extend(aliases.iter().map(|alias| line([&b"FT.ALIASADD"[..], alias, index.name()])));
            }
        }
        for (name, record) in records(data, DICTIONARY_SPAN)? {
            let dictionary = Dictionary::from_record(record);
            if has_search && save_dictionaries(&[(name.clone(), dictionary.clone())]).is_ok() {
                catalog.dictionaries.push((name, dictionary));
            } else {
                catalog.left_out.push(line([&b"FT.DICTADD"[..], &name].into_iter().chain(dictionary.terms())));
            }
        }
        Ok(catalog)
    }
}

/// The names and records of one table.
fn records(data: &dyn Reader, span: Range<[u8; 3]>) -> anyhow::Result<Vec<(Bytes, Bytes)>> {
    let mut records = Vec::new();
    let mut cursor = data.scan(&span.start[..]..&span.end[..], Direction::Forward)?;
    while let Some((key, record)) = cursor.entry() {
        records.push((Bytes::copy_from_slice(&key[span.start.len()..]), Bytes::copy_from_slice(record)));
        cursor.advance()?;
    }
    Ok(records)
}

fn line(command: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
    let words = command.into_iter().map(|word| {
        let text = word.as_ref().escape_ascii().to_string();
        if text.is_empty() || text.contains([' ', '\\']) { format!("\"{text}\"") } else { text }
    });
    words.collect::<Vec<_>>().join(" ")
}
