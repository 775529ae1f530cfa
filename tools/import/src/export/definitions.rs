//! [`DefinitionCopier`]: gives the target the cluster's function libraries and search indexes, which are not keys.

use std::collections::BTreeMap;

use anyhow::bail;
use bytes::Bytes;
use dstore_resp::Reply;
use dstore_transfer::command::{Command, format_key_name};
use dstore_transfer::reply::{find_named_field, parse_array, parse_string};

use super::copier::KeyCopier;
use super::writes::{is_transient, send_writes};
use crate::connection::Connection;
use crate::indexes::describe_indexes;

/// See the [module](self).
pub(super) struct DefinitionCopier {
    has_other_strings_in_redis: fn(&[u8]) -> bool,
    /// The commands with which each index was created in the target.
    created_indexes: BTreeMap<Bytes, Vec<Command>>,
}

impl DefinitionCopier {
    pub(super) fn new(has_other_strings_in_redis: fn(&[u8]) -> bool) -> DefinitionCopier {
        DefinitionCopier { has_other_strings_in_redis, created_indexes: BTreeMap::new() }
    }

    /// Copies the definitions that differ. Returns a line for each that the target does not have as the cluster has it.
    pub(super) fn copy(&mut self, sides: &mut KeyCopier) -> anyhow::Result<Vec<String>> {
        Ok([self.copy_libraries(sides)?, self.copy_indexes(sides)?].concat())
    }

    fn copy_libraries(&self, sides: &mut KeyCopier) -> anyhow::Result<Vec<String>> {
        let Some(ours) = read_libraries(&mut sides.cluster)? else {
            return Ok(vec!["any function libraries: the cluster refuses FUNCTION LIST".to_owned()]);
        };
        let (theirs, mut losses) = (read_libraries(&mut sides.target)?.unwrap_or_default(), Vec::new());
        let mut lose = |name: &[u8], why: &str| losses.push(format!("the library {}: {why}", format_key_name(name)));
        // All deletions come first, because a function may have moved to another library.
        for (name, _) in theirs.iter().filter(|(name, code)| ours.get(*name) != Some(*code)) {
            let delete = [Command::new(0, &[b"FUNCTION", b"DELETE", name])];
            if let Some(refusal) = send_writes(&mut sides.target, &delete)?.pop().flatten() {
                lose(name, &refusal);
            }
        }
        for (name, code) in &ours {
            let load = [Command::new(0, &[b"FUNCTION", b"LOAD", b"REPLACE", code])];
            let is_missing = theirs.get(name) != Some(code);
            if is_missing && let Some(refusal) = send_writes(&mut sides.target, &load)?.pop().flatten() {
                lose(name, &refusal);
            } else if !sides.capabilities.is_dstore && (self.has_other_strings_in_redis)(code) {
                lose(name, "it works differently in the target, which drops the backslash of \\x, \\u and \\z");
            }
        }
        Ok(losses)
    }

    fn copy_indexes(&mut self, sides: &mut KeyCopier) -> anyhow::Result<Vec<String>> {
        if !sides.capabilities.has_search {
            let names = sides.cluster.fetch_search_index_names()?;
            return Ok(names.iter().map(|name| describe_loss(name, "the target has no search")).collect());
        }
        let described = describe_indexes(&mut |args| {
            sides.cluster.run_with_retries(0, |client| {
                client.queue_command(args);
                match client.read_reply()? {
                    Reply::Error(text) if is_transient(&text) => bail!("{}", String::from_utf8_lossy(&text)),
                    reply => Ok(reply),
                }
            })
        })?;
        let (mut wanted, mut losses) = (BTreeMap::<Bytes, Vec<Command>>::new(), described.losses);
        for args in described.commands {
            wanted.entry(args[1].clone()).or_default().push(Command { database: 0, args, change: None });
        }
        // A flush of the target drops its indexes.
        let existing = sides.target.fetch_search_index_names()?;
        self.created_indexes.retain(|name, commands| existing.contains(name) && wanted.get(name) == Some(commands));
        for name in existing.iter().filter(|name| !self.created_indexes.contains_key(*name)) {
            let refusal = send_writes(&mut sides.target, &[Command::new(0, &[b"FT.DROPINDEX", name])])?.pop();
            losses.extend(refusal.flatten().map(|refusal| describe_loss(name, &refusal)));
        }
        wanted.retain(|name, _| !self.created_indexes.contains_key(name));
        for (name, commands) in wanted {
            match send_writes(&mut sides.target, &commands)?.into_iter().flatten().next() {
                Some(refusal) => losses.push(describe_loss(&name, &refusal)),
                None => _ = self.created_indexes.insert(name, commands),
            }
        }
        Ok(losses)
    }
}

fn describe_loss(index: &[u8], why: &str) -> String {
    format!("the search index {}: {why}", format_key_name(index))
}

/// The code of a server's function libraries, by their names. None if the server refuses to list them.
pub(super) fn read_libraries(server: &mut Connection) -> anyhow::Result<Option<BTreeMap<Bytes, Bytes>>> {
    let Some(reply) = server.call_if_supported(&["FUNCTION", "LIST", "WITHCODE"])? else { return Ok(None) };
    let field = |library, name| parse_string(find_named_field(library, name)?);
    let read = |library| Ok((field(library, "library_name")?, field(library, "library_code")?));
    parse_array(&reply)?.iter().map(read).collect::<anyhow::Result<_>>().map(Some)
}
