//! [`SearchCatalog`]: the search indexes and dictionaries of an export. If the RDB file cannot hold an index or dictionary, the commands
//! that create it are printed.

use bytes::Bytes;
use dstore_search::{Dictionary, IndexDefinition, check_rdb_can_store_index, save_dictionaries};
use dstore_storage::Reader;
use dstore_transfer::selection::Selection;

use crate::restore::SearchDefinitions;

#[derive(Default)]
pub(super) struct SearchCatalog {
    /// The search indexes that go into the RDB file, each with its aliases.
    pub(super) indexes: Vec<(IndexDefinition, Vec<Bytes>)>,
    pub(super) dictionaries: Vec<(Bytes, Dictionary)>,
    /// The `redis-cli` lines that create the indexes and dictionaries which the RDB file cannot hold.
    pub(super) left_out: Vec<String>,
}

impl SearchCatalog {
    /// Reads the definitions of the search indexes and dictionaries from restored data. Those that the RDB file cannot hold are converted
    /// to commands that recreate them. If `has_search` is false, all definitions are converted. Indexes that cover no selected key are dropped.
    pub(super) fn read(data: &dyn Reader, has_search: bool, selection: &Selection) -> anyhow::Result<SearchCatalog> {
        if selection.destination(0).is_none() {
            return Ok(SearchCatalog::default());
        }
        let has_search = has_search && selection.destination(0) == Some(0);
        let (mut catalog, SearchDefinitions { indexes, dictionaries }) =
            (SearchCatalog::default(), SearchDefinitions::read(data)?);
        for (index, aliases) in indexes.into_iter().filter(|(index, _)| selection.meets_index(index.prefixes())) {
            if has_search && check_rdb_can_store_index(&index, &aliases).is_ok() {
                catalog.indexes.push((index, aliases));
            } else {
                catalog.left_out.extend(index.to_create_commands().iter().map(format_command_line));
                catalog.left_out.extend(
                    aliases.iter().map(|alias| format_command_line([&b"FT.ALIASADD"[..], alias, index.name()])),
                );
            }
        }
        for (name, dictionary) in dictionaries {
            if has_search && save_dictionaries(&[(name.clone(), dictionary.clone())]).is_ok() {
                catalog.dictionaries.push((name, dictionary));
            } else {
                catalog
                    .left_out
                    .push(format_command_line([&b"FT.DICTADD"[..], &name].into_iter().chain(dictionary.terms())));
            }
        }
        Ok(catalog)
    }
}

fn format_command_line(command: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
    let words = command.into_iter().map(|word| {
        let text = word.as_ref().escape_ascii().to_string();
        if text.is_empty() || text.contains([' ', '\\']) { format!("\"{text}\"") } else { text }
    });
    words.collect::<Vec<_>>().join(" ")
}
