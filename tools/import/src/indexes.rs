//! Imports the auxiliary data that Redis modules store in an RDB. The import copies search indexes and dictionaries, and reports all other
//! such data as not copied.
//!
//! If the RDB stores indexes in an unknown encoding, the import fetches their definitions from the source with FT.INFO. These may be newer
//! than the RDB. That is harmless, because the index commands that are replayed afterwards are [idempotent](crate::definitions).

use std::collections::BTreeSet;

use anyhow::Context;
use bytes::Bytes;
use dstore_rdb::{ModuleName, ModuleParts};
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_array, parse_string, parse_strings};
use dstore_resp_client::{Connection, RETRY_TIMEOUT};
use dstore_search::{commands_from_ft_info, commands_from_rdb};
use dstore_transfer::command::{Command, format_key_name};

use crate::applier::TransactionApplier;
use crate::definitions;
use crate::progress::CappedListing;
use crate::source::SourceServer;

/// Search indexes that an RDB stores in an unknown encoding.
pub(crate) struct UndecodableSearchIndexes {
    version: u16,
    /// All strings found in the RDB's index data. The import looks for alias names among them, because the source has no command that lists
    /// index aliases.
    strings: BTreeSet<Bytes>,
}

/// Copies a module's auxiliary RDB data to the cluster, or reports it as not copied; `data` is `None` if it was too long. Returns `Some`
/// for search indexes in an unknown encoding. The caller must then fetch their definitions from the source, or report them as not copied.
pub(crate) fn copy_module_aux_data(
    name: ModuleName,
    data: Option<&[u8]>,
    applier: &mut TransactionApplier,
) -> anyhow::Result<Option<UndecodableSearchIndexes>> {
    if matches!(name, ModuleName::INDEXES | ModuleName::DICTIONARIES) && applier.selection().destination(0).is_none() {
        return Ok(None);
    }
    let parts = data.and_then(|data| ModuleParts::new(data, applier.string_bytes_max()).ok());
    if let Some(commands) = parts.clone().and_then(commands_from_rdb) {
        return apply_search_definitions(commands, applier).map(|()| None);
    }
    let what = match name {
        ModuleName::INDEXES => "the search indexes".to_owned(),
        ModuleName::DICTIONARIES => "the dictionaries of FT.DICTADD".to_owned(),
        _ => format!("what the module {name} keeps beside the keys"),
    };
    match parts.and_then(UndecodableSearchIndexes::from_module_parts) {
        // Indexes and dictionaries have names, so data with no strings defines none.
        Some(unread) if unread.strings.is_empty() && matches!(name, ModuleName::INDEXES | ModuleName::DICTIONARIES) => {
        }
        Some(unread) if unread.strings.is_empty() => {
            applier.report().print_message(&format!("not copied: {what}: only numbers"))
        }
        Some(unread) if name == ModuleName::INDEXES => return Ok(Some(unread)),
        _ => applier.report().report_uncopied_data(&format!("{what}: the saved form is unknown or too long")),
    }
    Ok(None)
}

pub(crate) fn apply_search_definitions(
    commands: Vec<Vec<Bytes>>,
    applier: &mut TransactionApplier,
) -> anyhow::Result<()> {
    for definition in commands
        .into_iter()
        .filter_map(|args| definitions::translate_search_definition(&Command { database: 0, args, change: None }))
    {
        let definition = if applier.adds_only_missing_keys() {
            Vec::from_iter(crate::missing::index_command_without_replace(definition, applier))
        } else {
            definition
        };
        applier.report().record_search_definition(&definition);
        for command in definition {
            applier.queue_command(command)?;
        }
    }
    applier.flush()
}

/// Sends a command to the source. The reply may be an error.
pub(crate) type SourceCommandFn<'a> = dyn FnMut(&[&[u8]]) -> anyhow::Result<Reply> + 'a;

/// The commands that recreate the source's search indexes, and messages about the parts of their definitions that cannot be copied.
#[derive(Default)]
pub(crate) struct IndexCreationCommands {
    pub(crate) commands: Vec<Vec<Bytes>>,
    pub(crate) losses: Vec<String>,
}

/// Asks a server for the definitions of its search indexes. No command lists aliases, so the result has none.
pub(crate) fn describe_indexes(ask: &mut SourceCommandFn<'_>) -> anyhow::Result<IndexCreationCommands> {
    UndecodableSearchIndexes { version: 0, strings: BTreeSet::new() }.fetch_index_commands(ask)
}

impl UndecodableSearchIndexes {
    fn from_module_parts(mut parts: ModuleParts<'_>) -> Option<UndecodableSearchIndexes> {
        let mut strings = BTreeSet::new();
        while parts.clone().end().is_err() {
            if parts.clone().integer().is_ok() {
                parts.integer().ok()?;
            } else if parts.clone().double().is_ok() {
                parts.double().ok()?;
            } else {
                let mut string = parts.string().ok()?;
                string.pop_if(|last| *last == 0);
                strings.insert(string.into());
            }
        }
        Some(UndecodableSearchIndexes { version: parts.version(), strings })
    }

    /// Reports that these search indexes were not copied. An import from a file must do this, because it has no server to ask for the
    /// definitions that it cannot decode.
    pub(crate) fn report_not_copied(&self, applier: &TransactionApplier) {
        applier.report().report_uncopied_data(&format!(
            "the search indexes: their saved form (version {}) is unknown. Create them with FT.CREATE, or start the Redis that wrote \
             this file on a copy of it, and run: dstore import redis://HOST:PORT --existing prefer",
            self.version
        ));
    }

    /// Queries the source server for its index definitions, and creates the indexes in the cluster.
    pub(crate) fn copy_from_server(
        &self,
        server: &SourceServer,
        applier: &mut TransactionApplier,
    ) -> anyhow::Result<()> {
        let (mut source, report) = (server.connection(RETRY_TIMEOUT), applier.report().clone());
        report.print_message_once(
            "warning: search indexes are copied as FT.INFO shows them, so a TEMPORARY index becomes permanent, and a vector field may \
             lose tuning such as EF_RUNTIME",
        );
        let described = self.fetch_index_commands(&mut |args| {
            report.check_interrupt()?;
            source.run_with_retries(0, |client| {
                client.queue_command(args);
                client.read_reply()
            })
        })?;
        for loss in &described.losses {
            report.report_uncopied_data(loss);
        }
        apply_search_definitions(described.commands, applier)
    }

    fn fetch_index_commands(&self, ask: &mut SourceCommandFn<'_>) -> anyhow::Result<IndexCreationCommands> {
        let mut described = IndexCreationCommands::default();
        let Ok(names) = parse_strings(&ask(&[b"FT._LIST"])?) else {
            described.losses.push(
                "the search indexes: the source refuses FT._LIST. Its user needs +@search after any -@admin".to_owned(),
            );
            return Ok(described);
        };
        for name in &names {
            let mut lose =
                |why: &str| described.losses.push(format!("the search index {}: {why}", format_key_name(name)));
            let Some(commands) = commands_from_ft_info(&ask(&[b"FT.INFO", name])?, &ask(&[b"FT.SYNDUMP", name])?)
            else {
                lose("the source refuses FT.INFO or FT.SYNDUMP, or answers in an unknown form");
                continue;
            };
            let has_text = commands.iter().flatten().any(|word| word == "TEXT");
            let probe: [&[u8]; 5] = [b"FT.EXPLAIN", name, b"dstore=>{$phonetic:true}", b"DIALECT", b"2"];
            if has_text && !is_error_with_any_text(&ask(&probe)?, &["does not support phonetic"]) {
                lose("it is copied without PHONETIC, because FT.INFO does not show which fields have that");
            }
            described.commands.extend(commands);
        }
        for alias in self.strings.iter().filter(|string| !names.contains(string)) {
            let info = ask(&[b"FT.INFO", alias])?;
            match parse_array(&info).and_then(|entries| parse_string(entries.get(1).context("the reply is empty")?)) {
                Ok(index) => described.commands.push(vec!["FT.ALIASADD".into(), alias.clone(), index]),
                Err(_) if is_error_with_any_text(&info, &["unknown index", "no such index", "index not found"]) => {}
                Err(error) => {
                    described.losses.push(format!("any aliases of search indexes: {error}"));
                    break;
                }
            }
        }
        Ok(described)
    }
}

/// Whether a reply is an error with one of these texts, ignoring case.
fn is_error_with_any_text(reply: &Reply, texts: &[&str]) -> bool {
    let Reply::Error(error) = reply else { return false };
    texts.iter().any(|text| String::from_utf8_lossy(error).to_lowercase().contains(text))
}

/// Lists the source's search indexes that the cluster lacks. `None` if no index is missing.
pub(crate) fn find_missing_indexes(
    source: &mut Connection,
    cluster: &mut Connection,
) -> anyhow::Result<Option<CappedListing>> {
    if !source.info("modules")?.contains("module:name=search") {
        return Ok(None);
    }
    let (ours, mut missing) = (cluster.fetch_search_index_names()?, CappedListing::default());
    for name in source.fetch_search_index_names()?.iter().filter(|name| !ours.contains(name)) {
        missing.push(format!("the search index {}: missing in the cluster", format_key_name(name)));
    }
    Ok((missing.count > 0).then_some(missing))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::command;

    /// Describes an index `i` with the alias `a`, at a source that refuses one command.
    fn describe(refused: &str) -> IndexCreationCommands {
        let words = |line: &str| Vec::from_iter(command(line).args.into_iter().map(Reply::Status));
        let mut info = words("index_name i index_options - index_definition - attributes -");
        info[3] = Reply::Array(Vec::new());
        info[5] = Reply::Array(words("key_type HASH"));
        info[7] = Reply::Array(vec![Reply::Array(words("identifier t attribute t type TEXT"))]);
        let unread =
            UndecodableSearchIndexes { version: 99, strings: command("i t HASH a").args.into_iter().collect() };
        let described = unread.fetch_index_commands(&mut |args| {
            Ok(match args {
                _ if args.join(&b' ').starts_with(refused.as_bytes()) => Reply::Error("NOPERM no".into()),
                [b"FT._LIST"] => Reply::Array(words("i")),
                [b"FT.INFO", b"i" | b"a"] => Reply::Array(info.clone()),
                [b"FT.SYNDUMP", _] => Reply::Array(Vec::new()),
                [b"FT.EXPLAIN", ..] => Reply::Error("field does not support phonetics".into()),
                _ => Reply::Error("Unknown index name".into()),
            })
        });
        described.unwrap()
    }

    #[test]
    fn a_source_confirms_its_aliases_and_each_open_question_is_a_loss() {
        let IndexCreationCommands { commands, losses } = describe("nothing");
        assert_eq!(
            commands,
            ["FT.CREATE i ON HASH SCHEMA t AS t TEXT", "FT.ALIASADD a i"].map(|line| command(line).args)
        );
        assert!(losses.is_empty());
        for refused in ["FT._LIST", "FT.INFO i", "FT.INFO a", "FT.SYNDUMP", "FT.EXPLAIN"] {
            assert_eq!(describe(refused).losses.len(), 1, "{refused}");
        }
    }
}
