//! Translates the source's commands that define search indexes, aliases, synonyms and dictionaries.
//!
//! The same definition can arrive more than once: every primary of a Redis Cluster replicates it, and the import may already have fetched
//! it with FT.INFO. So the translated commands are idempotent: an index or alias replaces an existing one of the same name.

use bytes::Bytes;
use dstore_search::IndexDefinition;
use dstore_transfer::command::{Command, equals_any_ignore_case};
use dstore_transfer::selection::Selection;

/// The DSTORE commands that change search definitions, such as indexes and aliases. Each is listed with the other names that it may have in
/// a source's replication stream.
const DEFINITION_COMMAND_ALIASES: [(&str, &[&str]); 8] = [
    ("FT.CREATE", &["FT._CREATEIFNX"]),
    ("FT.ALTER", &["FT._ALTERIFNX"]),
    ("FT.DROPINDEX", &["FT._DROPINDEXIFX", "FT.DROP", "FT._DROPIFX"]),
    ("FT.ALIASUPDATE", &["FT.ALIASADD", "FT._ALIASADDIFNX"]),
    ("FT.ALIASDEL", &["FT._ALIASDELIFX"]),
    ("FT.SYNUPDATE", &[]),
    ("FT.DICTADD", &[]),
    ("FT.DICTDEL", &[]),
];

pub(crate) const SEARCH_LEFT_OUT_MESSAGE: &str =
    "not copied: any search indexes and dictionaries. They go only with all of database 0, into database 0";

/// For a copy that [takes no indexes](Selection::takes_search): says why the selected keys would miss the index that `command` creates, if
/// they would. `present` names the indexes that the destination has.
pub(crate) fn why_index_is_missed(command: &Command, selection: &Selection, present: &[Bytes]) -> Option<&'static str> {
    let [_, name, args @ ..] = &command.args[..] else { return None };
    if !command.has_name_in(&["FT.CREATE"]) {
        return None;
    }
    let prefixes = IndexDefinition::create(name, args).map(|index| index.prefixes().to_vec()).unwrap_or_default();
    match selection.destination(0).filter(|_| selection.meets_index(&prefixes))? {
        0 if present.contains(name) => None,
        0 => Some("it may cover selected keys: create it with FT.CREATE first"),
        _ => Some("it may cover selected keys, and only database 0 has indexes"),
    }
}

/// Translates a source command that changes a search definition, such as `FT.CREATE`, into idempotent commands for the cluster. Returns
/// `None` for any other command.
pub(crate) fn translate_search_definition(command: &Command) -> Option<Vec<Command>> {
    let [verb, name, args @ ..] = &command.args[..] else { return None };
    // Between the nodes of a Redis Cluster, these command names begin with an underscore.
    let verb = verb.strip_prefix(b"_").unwrap_or(verb);
    let (ours, _) = DEFINITION_COMMAND_ALIASES
        .into_iter()
        .find(|(ours, theirs)| equals_any_ignore_case(verb, &[ours]) || equals_any_ignore_case(verb, theirs))?;
    // Search definitions always go to database 0, whichever database the source had selected.
    let with = |verb: &'static str, args: &[Bytes]| Command {
        database: 0,
        args: [&[verb.into(), name.clone()], args].concat(),
        change: command.change,
    };
    Some(match (ours, args) {
        // Delete any alias with this name first, or `FT.DROPINDEX` would drop the index that it points to.
        ("FT.CREATE", _) => vec![with("FT.ALIASDEL", &[]), with("FT.DROPINDEX", &[]), with(ours, args)],
        // Keep the documents: the source sends its own DEL for each one that it deleted.
        ("FT.DROPINDEX", [option]) if equals_any_ignore_case(option, &["_FORCEKEEPDOCS", "KEEPDOCS"]) => {
            vec![with(ours, &[])]
        }
        ("FT.DROPINDEX", _) if equals_any_ignore_case(verb, &["FT.DROP", "FT._DROPIFX"]) => {
            vec![with(ours, &["DD".into()])]
        }
        _ => vec![with(ours, args)],
    })
}

/// Whether the command defines or drops a search index, alias, synonym or dictionary, in the form that [`translate_search_definition`]
/// returns.
pub(crate) fn is_search_definition(command: &Command) -> bool {
    command.has_name_in(&DEFINITION_COMMAND_ALIASES.map(|(ours, _)| ours))
}

/// Whether a translated command deletes the documents of an index.
pub(crate) fn drops_index_with_documents(command: &Command) -> bool {
    command.has_name_in(&["FT.DROPINDEX"])
        && command.args.get(2).is_some_and(|option| equals_any_ignore_case(option, &["DD"]))
}

/// Whether the cluster's error only says that a command had nothing to do.
pub(crate) fn is_no_op_error(command: &Command, error: &str) -> bool {
    [("FT.DROPINDEX", "Unknown Index name"), ("FT.ALIASDEL", "Alias does not exist"), ("FT.ALTER", "Duplicate field")]
        .into_iter()
        .any(|(name, text)| command.has_name_in(&[name]) && error.starts_with(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::command;

    #[test]
    fn a_drop_deletes_documents_only_if_the_source_leaves_that_to_its_replicas() {
        for (line, expected) in [
            ("FT._DROPINDEXIFX i _FORCEKEEPDOCS", "FT.DROPINDEX i"),
            ("_ft._dropindexifx i", "FT.DROPINDEX i"),
            ("FT._DROPIFX i KEEPDOCS", "FT.DROPINDEX i"),
            ("FT._DROPINDEXIFX i DD", "FT.DROPINDEX i DD"),
            ("FT._DROPIFX i", "FT.DROPINDEX i DD"),
        ] {
            assert_eq!(
                translate_search_definition(&Command { database: 3, ..command(line) }),
                Some(vec![command(expected)])
            );
        }
        assert_eq!(
            (
                translate_search_definition(&command("FT.SUGADD k a 1")),
                translate_search_definition(&command("FT.DROP"))
            ),
            (None, None)
        );
    }
}
