//! [`Command`] and [`Key`]: a Redis command and a key name, each with its database number. This module also works out which keys a command
//! writes.

use std::fmt;

use bytes::Bytes;
use dstore_resp::{ARG_OVERHEAD_BYTES, CommandSpec, KeyFlags};
use dstore_resp_client::reply::parse_number;

/// Error messages truncate a key name to this many bytes.
const SHOWN_NAME_BYTES_MAX: usize = 100;

/// A Redis command, with the number of the database to run it in.
#[derive(Clone, Debug, PartialEq)]
pub struct Command {
    /// The number of the database that the command runs in.
    pub database: u64,
    /// The command's name and arguments. Never empty.
    pub args: Vec<Bytes>,
    /// In an import, the sequence number of the source's command or transaction from which this command was translated.
    pub change: Option<u64>,
}

/// A key in one of the databases.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The number of the key's database.
    pub database: u64,
    /// The key's name.
    pub name: Bytes,
}

impl Command {
    /// Creates a command from a copy of `args`, whose first item is the command's name.
    pub fn new(database: u64, args: &[&[u8]]) -> Command {
        Command { database, args: args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect(), change: None }
    }

    /// Whether the command has one of these names, ignoring case.
    pub fn has_name_in(&self, names: &[&str]) -> bool {
        equals_any_ignore_case(&self.args[0], names)
    }

    /// The approximate memory size of the command.
    pub fn memory_bytes(&self) -> usize {
        self.args.iter().map(|arg| arg.len() + ARG_OVERHEAD_BYTES).sum()
    }

    /// The keys that the command may change. None if it may change any key.
    pub fn written_keys(&self) -> Option<Vec<Key>> {
        if self.has_name_in(&["SWAPDB", "FLUSHDB", "FLUSHALL", "EVAL", "EVALSHA", "TRIMSLOTS", "SFLUSH", "CLUSTER"]) {
            return None;
        }
        let key = |database, name: &Bytes| Key { database, name: name.clone() };
        let spec = CommandSpec::find(&self.args).filter(|spec| spec.arity_allows(self.args.len()));
        Some(match (spec, &self.args[1..]) {
            (_, [name, to]) if self.has_name_in(&["MOVE"]) => {
                vec![key(self.database, name), key(parse_number(to)?, name)]
            }
            (_, [_, name, options @ ..]) if self.has_name_in(&["COPY"]) => {
                vec![key(options.iter().rev().find_map(|option| parse_number(option)).unwrap_or(self.database), name)]
            }
            (Some(spec), _) => {
                let written = spec.key_uses(&self.args).filter(|(_, flags)| !flags.has(KeyFlags::RO));
                written.map(|(at, _)| key(self.database, &self.args[at])).collect()
            }
            // Assume that an unknown command (from a newer server) writes only its first argument.
            (None, args) => args.first().map(|name| key(self.database, name)).into_iter().collect(),
        })
    }

    /// Whether it is an unknown command that gives members a deadline or protects a key. The cluster can keep neither, and a copy of the
    /// key would compare as equal.
    pub fn sets_what_comparisons_miss(&self) -> bool {
        let name = String::from_utf8_lossy(&self.args[0]).to_ascii_uppercase();
        CommandSpec::find(&self.args).is_none() && ["EXPIRE", "SADDEX", "BLESS"].iter().any(|part| name.contains(part))
    }
}

impl Key {
    /// The command `name key args`.
    pub fn build_command(&self, name: &str, args: &[&[u8]]) -> Command {
        Command::new(self.database, &[&[name.as_bytes(), &self.name], args].concat())
    }
}

/// Shows the command's name and first argument.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.args.iter().take(2).map(|arg| format_key_name(arg)).collect::<Vec<_>>().join(" "))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in database {}", format_key_name(&self.name), self.database)
    }
}

/// Truncates and escapes a key name for an error message.
pub fn format_key_name(name: &[u8]) -> String {
    name[..name.len().min(SHOWN_NAME_BYTES_MAX)].escape_ascii().to_string()
}

/// Quotes and escapes bytes, and truncates them to `bytes_max`.
pub fn quote_truncated(bytes: &[u8], bytes_max: usize) -> String {
    match bytes.get(..bytes_max).filter(|_| bytes.len() > bytes_max) {
        Some(start) => format!("\"{}\"... ({} bytes)", start.escape_ascii(), bytes.len()),
        None => format!("\"{}\"", bytes.escape_ascii()),
    }
}

/// Whether `arg` is one of the words, ignoring case.
pub fn equals_any_ignore_case(arg: &[u8], words: &[&str]) -> bool {
    words.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(line: &str) -> Command {
        Command::new(0, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    #[test]
    fn written_keys_are_found_in_any_database() {
        for (line, expected) in [
            ("mset a 1 b 2", "0a 0b"),
            ("MSETEX 2 a 1 b 2 PXAT 5", "0a 0b"),
            ("RENAME a b", "0a 0b"),
            ("MOVE a 3", "0a 3a"),
            ("COPY a b DB 3 REPLACE", "3b"),
            ("SUNIONSTORE a b c", "0a"),
            ("ZUNIONSTORE a 2 b c", "0a"),
            ("BITOP DIFF a b c", "0a"),
            ("SORT a STORE b", "0b"),
            ("GEORADIUS a 0 0 1 km STORE b", "0b"),
            ("XGROUP SETID a g 0", "0a"),
            ("HPEXPIREAT a 5 FIELDS 1 f", "0a"),
            ("ARSET a 0 v", "0a"),
            ("PUBLISH a b", ""),
        ] {
            let keys = command(line).written_keys().unwrap();
            let keys: Vec<_> =
                keys.iter().map(|key| format!("{}{}", key.database, format_key_name(&key.name))).collect();
            assert_eq!(keys.join(" "), expected, "{line}");
        }
        assert_eq!(command("swapdb 0 1").written_keys(), None);
    }
}
