//! [`SearchCopier`]: gives the target the cluster's search indexes, aliases and dictionaries, which are not keys.
//!
//! Redis lists neither aliases nor dictionaries, and each server describes an index in its own way. So the copier remembers what it has
//! created in the target.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use bytes::Bytes;
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_strings, unexpected_reply_error};
use dstore_resp_client::{Connection, ErrorReply, is_transient_error_reply};
use dstore_transfer::command::{Command, format_key_name};

use super::copier::KeyCopier;
use super::writes::{send_writes, try_write};
use crate::definitions::{is_no_op_error, why_index_is_missed};
use crate::indexes::describe_indexes;

/// See the [module](self).
#[derive(Default)]
pub(super) struct SearchCopier {
    /// The commands with which each index was created in the target.
    indexes: BTreeMap<Bytes, Vec<Command>>,
    /// The index of each alias that was created in the target.
    aliases: BTreeMap<Bytes, Bytes>,
    /// The dictionaries that were written to the target.
    dictionaries: BTreeSet<Bytes>,
}

/// The aliases and dictionaries of a DSTORE.
#[derive(Default)]
pub(super) struct OtherNames {
    /// The index of each alias.
    aliases: BTreeMap<Bytes, Bytes>,
    pub(super) dictionaries: BTreeSet<Bytes>,
}

/// A line for each definition that the target does not have as the cluster has it.
#[derive(Default)]
struct Losses(Vec<String>);

impl Losses {
    fn add(&mut self, kind: &str, name: &[u8], why: &str) {
        self.0.push(format!("the {kind} {}: {why}", format_key_name(name)));
    }
}

impl SearchCopier {
    /// Makes the next copy create all indexes again, because the target may have restarted with older ones.
    pub(super) fn forget_indexes(&mut self) {
        self.indexes.clear();
    }

    /// Copies the definitions that differ. Returns a line for each that the target does not have as the cluster has it.
    pub(super) fn copy(&mut self, sides: &mut KeyCopier) -> anyhow::Result<Vec<String>> {
        let names = match ask(&mut sides.cluster, &[b"FT._LIST"])? {
            Reply::Error(text) if text.starts_with(b"NOPERM") => {
                return Ok(vec!["any search indexes: the cluster refuses FT._LIST".to_owned()]);
            }
            // The cluster is older than search.
            Reply::Error(_) => Vec::new(),
            reply => parse_strings(&reply)?,
        };
        if !sides.selection.takes_search() {
            return if names.is_empty() { Ok(Vec::new()) } else { name_needed_indexes(sides) };
        }
        let (others, mut losses) = (read_other_names(&mut sides.cluster)?, Losses::default());
        // Without an index there is no alias, and no command uses a dictionary.
        if others.is_none() && !names.is_empty() {
            losses.0.push("any aliases and dictionaries: the cluster's nodes are too old to list them".to_owned());
        }
        let OtherNames { aliases, dictionaries } = others.unwrap_or_default();
        if !sides.capabilities.has_search {
            let why = "the target has no search";
            names.iter().for_each(|name| losses.add("search index", name, why));
            aliases.keys().for_each(|name| losses.add("alias", name, why));
            dictionaries.iter().for_each(|name| losses.add("dictionary", name, why));
            return Ok(losses.0);
        }
        // Old aliases go first, because an index may have taken the name of one.
        self.delete_old_aliases(&mut sides.target, &aliases, &mut losses)?;
        let indexes = if names.is_empty() { BTreeMap::new() } else { read_indexes(&mut sides.cluster, &mut losses)? };
        self.write_indexes(&mut sides.target, indexes, &mut losses)?;
        self.write_aliases(&mut sides.target, aliases, &mut losses)?;
        for name in &self.dictionaries | &dictionaries {
            match copy_dictionary(sides, &name)? {
                Some(refusal) => losses.add("dictionary", &name, &refusal),
                None if dictionaries.contains(&name) => _ = self.dictionaries.insert(name),
                None => _ = self.dictionaries.remove(&name),
            }
        }
        Ok(losses.0)
    }

    fn delete_old_aliases(
        &mut self,
        target: &mut Connection,
        wanted: &BTreeMap<Bytes, Bytes>,
        losses: &mut Losses,
    ) -> anyhow::Result<()> {
        for alias in Vec::from_iter(self.aliases.keys().filter(|alias| !wanted.contains_key(*alias)).cloned()) {
            let delete = Command::new(0, &[b"FT.ALIASDEL", &alias]);
            match try_write(target, &delete)? {
                Some(refusal) if !is_no_op_error(&delete, &refusal) => losses.add("alias", &alias, &refusal),
                _ => _ = self.aliases.remove(&alias),
            }
        }
        Ok(())
    }

    fn write_indexes(
        &mut self,
        target: &mut Connection,
        mut wanted: BTreeMap<Bytes, Vec<Command>>,
        losses: &mut Losses,
    ) -> anyhow::Result<()> {
        // A flush of the target drops its indexes, and a dropped index takes its aliases along.
        let existing = target.fetch_search_index_names()?;
        self.indexes.retain(|name, commands| existing.contains(name) && wanted.get(name) == Some(commands));
        self.aliases.retain(|_, index| self.indexes.contains_key(index));
        for name in existing.iter().filter(|name| !self.indexes.contains_key(*name)) {
            if let Some(refusal) = try_write(target, &Command::new(0, &[b"FT.DROPINDEX", name]))? {
                losses.add("search index", name, &refusal);
            }
        }
        wanted.retain(|name, _| !self.indexes.contains_key(name));
        for (name, commands) in wanted {
            match send_writes(target, &commands)?.into_iter().flatten().next() {
                Some(refusal) => losses.add("search index", &name, &refusal),
                None => _ = self.indexes.insert(name, commands),
            }
        }
        Ok(())
    }

    fn write_aliases(
        &mut self,
        target: &mut Connection,
        mut wanted: BTreeMap<Bytes, Bytes>,
        losses: &mut Losses,
    ) -> anyhow::Result<()> {
        wanted.retain(|alias, index| self.aliases.get(alias) != Some(index));
        for (alias, index) in wanted {
            match try_write(target, &Command::new(0, &[b"FT.ALIASUPDATE", &alias, &index]))? {
                Some(refusal) => losses.add("alias", &alias, &refusal),
                None => _ = self.aliases.insert(alias, index),
            }
        }
        Ok(())
    }
}

/// For an export that copies no indexes: a line for each that may cover selected keys, unless the target has one of its name for them.
fn name_needed_indexes(sides: &mut KeyCopier) -> anyhow::Result<Vec<String>> {
    let (mut losses, theirs) = (Losses::default(), sides.target.fetch_search_index_names()?);
    for (name, commands) in read_indexes(&mut sides.cluster, &mut Losses::default())? {
        if let Some(why) = commands.iter().find_map(|create| why_index_is_missed(create, &sides.selection, &theirs)) {
            losses.add("search index", &name, why);
        }
    }
    Ok(losses.0)
}

/// Sends a read in database 0. The reply may be an error, but no transient one.
fn ask(server: &mut Connection, args: &[&[u8]]) -> anyhow::Result<Reply> {
    server.run_with_retries(0, |client| {
        client.queue_command(args);
        match client.read_reply()? {
            Reply::Error(text) if is_transient_error_reply(&text) => bail!(ErrorReply::new(text)),
            reply => Ok(reply),
        }
    })
}

/// Lists the aliases and dictionaries of a DSTORE. None if its node refuses, or is so old that it lists the indexes instead.
pub(super) fn read_other_names(dstore: &mut Connection) -> anyhow::Result<Option<OtherNames>> {
    let Reply::Array(lists) = ask(dstore, &[b"FT._LIST", b"_OTHERS"])? else { return Ok(None) };
    let [aliases @ Reply::Array(_), dictionaries] = &lists[..] else { return Ok(None) };
    let aliases =
        parse_strings(aliases)?.as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone())).collect();
    Ok(Some(OtherNames { aliases, dictionaries: parse_strings(dictionaries)?.into_iter().collect() }))
}

/// The commands that create each index of the cluster.
fn read_indexes(cluster: &mut Connection, losses: &mut Losses) -> anyhow::Result<BTreeMap<Bytes, Vec<Command>>> {
    let described = describe_indexes(&mut |args| ask(cluster, args))?;
    losses.0.extend(described.losses);
    let mut indexes = BTreeMap::<Bytes, Vec<Command>>::new();
    for args in described.commands {
        indexes.entry(args[1].clone()).or_default().push(Command { database: 0, args, change: None });
    }
    Ok(indexes)
}

/// Gives a dictionary of the target the terms that it has in the cluster. Returns the refusal of either side, if any.
fn copy_dictionary(sides: &mut KeyCopier, name: &[u8]) -> anyhow::Result<Option<String>> {
    let ours = match ask(&mut sides.cluster, &[b"FT.DICTDUMP", name])? {
        refusal @ Reply::Error(_) => return Ok(Some(unexpected_reply_error(&refusal).to_string())),
        terms => BTreeSet::from_iter(parse_strings(&terms)?),
    };
    // Before Redis 8, the reply for a missing dictionary is an error.
    let theirs =
        BTreeSet::from_iter(parse_strings(&ask(&mut sides.target, &[b"FT.DICTDUMP", name])?).unwrap_or_default());
    let mut commands = Vec::new();
    for (verb, terms) in [("FT.DICTDEL", &theirs - &ours), ("FT.DICTADD", &ours - &theirs)] {
        if !terms.is_empty() {
            let mut command = Command::new(0, &[verb.as_bytes(), name]);
            command.args.extend(terms);
            commands.push(command);
        }
    }
    Ok(send_writes(&mut sides.target, &commands)?.into_iter().flatten().next())
}
