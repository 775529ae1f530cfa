//! The search indexes of an export. An `.rdb` file of ours cannot hold them, so the output has the commands that create them.

use anyhow::anyhow;
use bytes::Bytes;
use dstore_search::Index;
use dstore_storage::layout::library::catalog::{self, Names};
use dstore_storage::{Direction, Reader};

/// The commands for all indexes and aliases, as lines for `redis-cli`.
pub(super) fn commands(data: &dyn Reader) -> anyhow::Result<Vec<String>> {
    let mut lines = Vec::new();
    for names in [Names::Indexes, Names::Aliases] {
        let span = catalog::span(names);
        let mut cursor = data.scan(&span.start[..]..&span.end[..], Direction::Forward)?;
        while let Some((key, record)) = cursor.entry() {
            let name = catalog::name(key).unwrap_or_default();
            if names == Names::Aliases {
                lines.push(line(&[&b"FT.ALIASADD"[..], name, record].map(Bytes::copy_from_slice)));
            } else {
                let index =
                    Index::decode(record).map_err(|_| anyhow!("the index {} is damaged", name.escape_ascii()))?;
                lines.extend(index.commands().iter().map(|command| line(command)));
            }
            cursor.advance()?;
        }
    }
    Ok(lines)
}

fn line(command: &[Bytes]) -> String {
    let word = |word: &Bytes| {
        let text = word.escape_ascii().to_string();
        if text.is_empty() || text.contains([' ', '\\']) { format!("\"{text}\"") } else { text }
    };
    command.iter().map(word).collect::<Vec<_>>().join(" ")
}
