//! The search indexes of an export. An `.rdb` file of ours cannot hold them, so the output has the commands that create them.

use anyhow::anyhow;
use bytes::Bytes;
use dstore_search::Index;
use dstore_storage::layout::library::catalog::{self, ALIAS, INDEX, SPAN};
use dstore_storage::{Direction, Reader};

/// The commands for all indexes and aliases, as lines for `redis-cli`.
pub(super) fn commands(data: &dyn Reader) -> anyhow::Result<Vec<String>> {
    let (mut indexes, mut aliases) = (Vec::new(), Vec::new());
    let mut cursor = data.scan(&SPAN.start[..]..&SPAN.end[..], Direction::Forward)?;
    while let Some((key, record)) = cursor.entry() {
        let name = catalog::name(key).unwrap_or_default();
        if let [ALIAS, target @ ..] = record {
            aliases.push(line(&[&b"FT.ALIASADD"[..], name, target].map(Bytes::copy_from_slice)));
        } else {
            let index = record.strip_prefix(&[INDEX]).and_then(|definition| Index::decode(definition).ok());
            let index = index.ok_or_else(|| anyhow!("the index {} is damaged", name.escape_ascii()))?;
            indexes.extend(index.commands().iter().map(|command| line(command)));
        }
        cursor.advance()?;
    }
    Ok([indexes, aliases].concat())
}

fn line(command: &[Bytes]) -> String {
    let word = |word: &Bytes| {
        let text = word.escape_ascii().to_string();
        if text.is_empty() || text.contains([' ', '\\']) { format!("\"{text}\"") } else { text }
    };
    command.iter().map(word).collect::<Vec<_>>().join(" ")
}
