//! [`Selection`]: the databases and keys that an import or an export copies, and the database that each arrives in.
//!
//! It applies to every source: to the keys of a file or a scan, to the changes in a log, and to replicated commands.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::ensure;
use bytes::Bytes;
use dstore_resp::{CommandSpec, glob_matches};
use dstore_resp_client::reply::parse_number;

use crate::command::{Command, Key, equals_any_ignore_case};

/// Selects keys by their database and name. The default selects all keys, and leaves each in its database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The destination of each selected database. No two have the same. Empty for all databases.
    databases: BTreeMap<u64, u64>,
    /// A selected key matches one of these glob patterns. Empty for all names.
    patterns: BTreeSet<Bytes>,
}

/// A command that changes selected keys, but cannot be repeated on them alone.
#[derive(Debug, PartialEq, Eq)]
pub struct Inseparable {
    /// The reason, for the operator.
    pub why: &'static str,
    /// The selected keys that it writes, at their destination. Empty if they are unknown.
    pub keys: Vec<Key>,
}

impl Selection {
    /// Selects the first database of each pair, which arrives in the second, and the keys that match a pattern. An empty list selects all.
    ///
    /// # Errors
    ///
    /// A database is named twice on one side.
    pub fn new(pairs: &[(u64, u64)], patterns: impl IntoIterator<Item = Bytes>) -> anyhow::Result<Selection> {
        let mut selection = Selection { databases: BTreeMap::new(), patterns: patterns.into_iter().collect() };
        for &(from, to) in pairs {
            ensure!(!selection.databases.contains_key(&from), "database {from} is selected twice");
            ensure!(
                selection.databases.values().all(|taken| *taken != to),
                "two databases cannot both go into database {to}"
            );
            selection.databases.insert(from, to);
        }
        if selection.patterns.contains(&b"*"[..]) {
            selection.patterns.clear();
        }
        Ok(selection)
    }

    /// Whether all keys are selected, and stay in their databases.
    pub fn is_everything(&self) -> bool {
        self.databases.is_empty() && self.patterns.is_empty()
    }

    /// Whether a selected database may have keys that are not selected.
    pub fn has_patterns(&self) -> bool {
        !self.patterns.is_empty()
    }

    /// The patterns, of which a selected key matches one. There are none if all names are selected.
    pub fn patterns(&self) -> impl Iterator<Item = &Bytes> {
        self.patterns.iter()
    }

    /// The pattern, if there is exactly one. A server can then match it.
    pub(crate) fn only_pattern(&self) -> Option<&Bytes> {
        self.patterns.first().filter(|_| self.patterns.len() == 1)
    }

    /// Each database that is selected by its number, with its destination.
    pub fn named_databases(&self) -> impl Iterator<Item = (u64, u64)> {
        self.databases.iter().map(|(from, to)| (*from, *to))
    }

    /// The database in which the keys of `database` arrive. None if it is not selected.
    pub fn destination(&self, database: u64) -> Option<u64> {
        if self.databases.is_empty() { Some(database) } else { self.databases.get(&database).copied() }
    }

    /// The database whose keys arrive in `destination`, which must be the destination of one.
    pub fn origin(&self, destination: u64) -> u64 {
        self.named_databases().find(|(_, to)| *to == destination).map_or(destination, |(from, _)| from)
    }

    /// Whether a key of the source is selected.
    pub fn selects(&self, database: u64, name: &[u8]) -> bool {
        self.destination(database).is_some()
            && (self.patterns.is_empty() || self.patterns.iter().any(|pattern| glob_matches(pattern, name)))
    }

    /// Where a key of the source arrives. None if it is not selected.
    pub fn place(&self, Key { database, name }: Key) -> Option<Key> {
        Some(Key { database: self.destination(database).filter(|_| self.selects(database, &name))?, name })
    }

    /// Selects the same keys where they arrive.
    pub fn at_destination(&self) -> Selection {
        Selection { databases: self.databases.values().map(|to| (*to, *to)).collect(), patterns: self.patterns.clone() }
    }

    /// Whether search indexes and dictionaries are copied. They belong to database 0, so all of it must be selected, and stay there.
    pub fn takes_search(&self) -> bool {
        self.destination(0) == Some(0) && self.patterns.is_empty()
    }

    /// Whether a search index with these prefixes may cover a selected key.
    pub fn meets_index(&self, prefixes: &[Bytes]) -> bool {
        let meets = |pattern: &Bytes| {
            let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
            prefixes.iter().any(|prefix| prefix.starts_with(literal) || literal.starts_with(prefix))
        };
        self.destination(0).is_some()
            && (self.patterns.is_empty() || prefixes.is_empty() || self.patterns.iter().any(meets))
    }

    /// Returns the commands that have the same effect on the selected keys at their destination as `command` has in the source. A command
    /// without keys stays as it is, but a Pub/Sub message is dropped.
    ///
    /// # Errors
    ///
    /// The effect depends on keys that are not selected, or would reach other keys at the destination.
    pub fn translate(&self, mut command: Command) -> Result<Vec<Command>, Inseparable> {
        if self.is_everything() {
            return Ok(vec![command]);
        } else if command.has_name_in(&["FLUSHALL", "FLUSHDB", "SWAPDB"]) {
            return self.translate_whole_databases(command);
        }
        let Some(written) = command.written_keys() else {
            return Err(Inseparable { why: "it does not name its keys, and only some are selected", keys: Vec::new() });
        };
        let (from, spec) =
            (command.database, CommandSpec::find(&command.args).filter(|spec| spec.arity_allows(command.args.len())));
        let named = Vec::from_iter(spec.into_iter().flat_map(|spec| spec.keys(&command.args)).cloned());
        let keys = Vec::from_iter(written.iter().cloned().filter_map(|key| self.place(key)));
        let is_keyless = written.is_empty() && named.is_empty();
        if spec.is_none() && keys.is_empty() {
            // Any argument of an unknown command may be a key.
            let place = |name: &Bytes| self.place(Key { database: from, name: name.clone() });
            let keys = Vec::from_iter(command.args[1..].iter().filter_map(place));
            if !keys.is_empty() {
                return Err(Inseparable { why: "it is unknown, and may write selected keys", keys });
            }
        }
        if command.has_name_in(&["PUBLISH", "SPUBLISH"]) || (keys.is_empty() && !is_keyless) {
            return Ok(Vec::new());
        }
        let reads_any_key =
            self.has_patterns() && spec.is_some_and(|spec| spec.option_with_any_key(&command.args).is_some());
        if command.has_name_in(&["DEL", "UNLINK", "MSET", "MSETNX"]) {
            let each = if command.has_name_in(&["DEL", "UNLINK"]) { 1 } else { 2 };
            let all = command.args.split_off(1);
            command.args.extend(all.chunks(each).filter(|part| self.selects(from, &part[0])).flatten().cloned());
        } else if keys.len() < written.len() || reads_any_key || named.iter().any(|name| !self.selects(from, name)) {
            return Err(Inseparable { why: "it also uses keys that are not selected", keys });
        } else if command.has_name_in(&["MOVE"]) {
            self.map_argument(&mut command, 2);
        } else if command.has_name_in(&["COPY"])
            && let Some(at) = (3..command.args.len()).rfind(|at| equals_any_ignore_case(&command.args[*at], &["DB"]))
        {
            self.map_argument(&mut command, at + 1);
        }
        Ok(vec![Command { database: self.destination(from).unwrap_or(0), ..command }])
    }

    /// Replaces the number of a database in an argument by its destination. Returns whether it is selected.
    fn map_argument(&self, command: &mut Command, at: usize) -> bool {
        let to = command.args.get(at).and_then(|number| self.destination(parse_number(number)?));
        to.map(|to| command.args[at] = to.to_string().into()).is_some()
    }

    fn translate_whole_databases(&self, mut command: Command) -> Result<Vec<Command>, Inseparable> {
        let inseparable =
            || Err(Inseparable { why: "it would also change keys that are not selected", keys: Vec::new() });
        if command.has_name_in(&["SWAPDB"]) {
            return match [1, 2].map(|at| self.map_argument(&mut command, at)) {
                [false, false] => Ok(Vec::new()),
                [true, true] if !self.has_patterns() => Ok(vec![Command { database: 0, ..command }]),
                _ => inseparable(),
            };
        }
        let is_all = command.has_name_in(&["FLUSHALL"]);
        if self.has_patterns() && (is_all || self.destination(command.database).is_some()) {
            return inseparable();
        }
        let flushed = self.named_databases().filter(|(from, _)| is_all || *from == command.database);
        Ok(flushed
            .map(|(_, database)| Command { database, args: vec!["FLUSHDB".into()], change: command.change })
            .collect())
    }
}

/// Shows the flags that make this selection.
impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let databases = self.named_databases().map(|(from, to)| format!("--db {from}:{to}"));
        let patterns = self.patterns.iter().map(|pattern| format!("--match '{}'", pattern.escape_ascii()));
        f.write_str(&Vec::from_iter(databases.chain(patterns)).join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Translates `database command`, and shows the result in the same form, or the outdated keys after `!`.
    fn translate(selection: &Selection, line: &str) -> String {
        let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
        let show = |database: u64, args: &[Bytes]| format!("{database} {}", args.join(&b' ').escape_ascii());
        match selection.translate(Command::new(parse_number(words[0]).unwrap(), &words[1..])) {
            Ok(commands) => Vec::from_iter(commands.iter().map(|it| show(it.database, &it.args))).join("; "),
            Err(it) => {
                format!("!{}", String::from_iter(it.keys.into_iter().map(|key| show(key.database, &[key.name]))))
            }
        }
    }

    #[test]
    fn an_unknown_command_is_dropped_only_if_no_argument_is_a_selected_key() {
        let selection = Selection::new(&[], [Bytes::from("billing:*")]).unwrap();
        assert_eq!(translate(&selection, "0 NEWMOVE other:q billing:q"), "!0 billing:q");
        assert_eq!(translate(&selection, "0 NEWMOVE other:q other:r"), "");
    }

    #[test]
    fn a_command_reaches_only_the_destinations_of_selected_databases() {
        let selection = Selection::new(&[(0, 2), (1, 0)], []).unwrap();
        for (line, expected) in [
            ("0 SET k v", "2 SET k v"),
            ("2 SET k v", ""),
            ("0 MOVE k 1", "2 MOVE k 0"),
            ("0 MOVE k 2", "!2 k"),
            ("2 MOVE k 1", "!0 k"),
            ("1 COPY a b db 0 REPLACE", "0 COPY a b db 2 REPLACE"),
            ("0 COPY a b DB 5", ""),
            ("5 COPY a b DB 0", "!2 b"),
            ("5 FLUSHALL ASYNC", "2 FLUSHDB; 0 FLUSHDB"),
            ("0 FLUSHDB", "2 FLUSHDB"),
            ("2 FLUSHDB", ""),
            ("5 SWAPDB 0 1", "0 SWAPDB 2 0"),
            ("0 SWAPDB 1 2", "!"),
            ("0 SWAPDB 3 2", ""),
            ("5 FUNCTION DELETE f", "0 FUNCTION DELETE f"),
            ("0 PUBLISH channel text", ""),
            ("0 EVAL script 0", "!"),
        ] {
            assert_eq!(translate(&selection, line), expected, "{line}");
        }
        assert_eq!((selection.origin(0), selection.origin(2), selection.takes_search()), (1, 0, false));
        assert!(Selection::new(&[(0, 2), (1, 2)], []).is_err() && Selection::new(&[(0, 1), (0, 2)], []).is_err());
    }

    #[test]
    fn a_command_reaches_only_the_keys_that_match() {
        let selection = Selection::new(&[], ["a:*".into(), "b".into()]).unwrap();
        for (line, expected) in [
            ("3 MSET a:1 x x a:2 b y", "3 MSET a:1 x b y"),
            ("0 DEL x b y", "0 DEL b"),
            ("0 DEL x", ""),
            ("0 RENAME a:1 b", "0 RENAME a:1 b"),
            ("0 RENAME b x", "!0 b"),
            ("0 SUNIONSTORE b a:1 x", "!0 b"),
            ("0 SUNIONSTORE x a:1", ""),
            ("0 SORT a:1 BY w* STORE b", "!0 b"),
            ("0 FLUSHDB", "!"),
            ("0 FLUSHALL", "!"),
            ("0 SWAPDB 0 1", "!"),
        ] {
            assert_eq!(translate(&selection, line), expected, "{line}");
        }
        for (prefix, expected) in [("a", true), ("a:doc:", true), ("", true), ("c:", false)] {
            assert_eq!(selection.meets_index(&[prefix.into()]), expected, "{prefix}");
        }
    }
}
