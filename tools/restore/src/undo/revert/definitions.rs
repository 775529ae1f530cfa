//! [`DefinitionWriter`]: compares and restores what is not a key: indexes, aliases, dictionaries, function libraries, users and settings.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::ensure;
use bytes::Bytes;
use dstore_resp::Reply;
use dstore_resp_client::reply::{find_named_field, parse_array, parse_string, parse_strings, unexpected_reply_error};
use dstore_resp_client::{Connection, RETRY_INTERVAL, RETRY_TIMEOUT, Target, is_transient_error_reply};
use dstore_transfer::command::Command;
use dstore_transfer::conditional::{ConditionalWriteOutcome, run_watched_transaction};

/// Something that a cluster stores and that is not a key, as it was at the undo's target time.
pub(crate) struct Definition {
    /// Its name.
    pub(crate) name: Bytes,
    /// Its kind, and what it consists of.
    pub(crate) content: DefinitionContent,
}

/// What a [`Definition`] consists of.
pub(crate) enum DefinitionContent {
    /// A search index, as the commands that create it with its synonyms.
    Index(Vec<Vec<Bytes>>),
    /// An alias, as the name of its index.
    Alias(Bytes),
    /// The terms of a dictionary.
    Dictionary(Vec<Bytes>),
    /// The code of a function library.
    Library(Bytes),
    /// The rules of a user.
    User(Vec<Bytes>),
    /// The value of a setting of the whole cluster.
    Setting(Bytes),
}

/// How a definition in the running cluster compares with the old one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DefinitionState {
    /// The cluster has nothing of this name.
    Missing,
    /// It is as it was. Of an index, only the synonyms are compared.
    Same,
    /// It is an index that lacks some of its synonyms, or a dictionary that lacks some of its terms.
    Incomplete,
    /// It has other content.
    Differs,
    /// The cluster does not show it, with this error.
    Denied(String),
}

fn command(words: &[&[u8]], more: &[Bytes]) -> Command {
    let mut command = Command::new(0, words);
    command.args.extend_from_slice(more);
    command
}

fn is_synonym_update(args: &[Bytes]) -> bool {
    args[0] == "FT.SYNUPDATE"
}

/// The words of a user's rules, without the flag that `reset` adds. That flag has no effect.
fn rights_in(rules: &[u8]) -> impl Iterator<Item = &[u8]> {
    rules.split(|byte| *byte == b' ').filter(|word| *word != b"sanitize-payload")
}

fn same_if(is_same: bool, otherwise: DefinitionState) -> DefinitionState {
    if is_same { DefinitionState::Same } else { otherwise }
}

impl Definition {
    /// The command that shows the definition.
    fn probe(&self) -> Command {
        let name = &self.name[..];
        match self.content {
            DefinitionContent::Index(_) | DefinitionContent::Alias(_) => command(&[b"FT.INFO", name], &[]),
            DefinitionContent::Dictionary(_) => command(&[b"FT.DICTDUMP", name], &[]),
            DefinitionContent::Library(_) => command(&[b"FUNCTION", b"LIST", b"WITHCODE", b"LIBRARYNAME", name], &[]),
            DefinitionContent::User(_) => command(&[b"ACL", b"LIST"], &[]),
            DefinitionContent::Setting(_) => command(&[b"CONFIG", b"GET", name], &[]),
        }
    }

    /// Compares the definition with a reply to [`Definition::probe`] that is no error.
    fn compare_with(&self, reply: &Reply) -> anyhow::Result<DefinitionState> {
        let differs = DefinitionState::Differs;
        let field = |reply, name| find_named_field(reply, name).and_then(parse_string);
        // FT.INFO begins with the name of the index, also if it is asked for an alias.
        let index_name = || parse_array(reply)?.get(1).map(parse_string).transpose();
        Ok(match &self.content {
            DefinitionContent::Index(_) => same_if(index_name()?.as_ref() == Some(&self.name), differs),
            DefinitionContent::Alias(index) => same_if(index_name()?.as_ref() == Some(index), differs),
            DefinitionContent::Dictionary(terms) => match BTreeSet::from_iter(parse_strings(reply)?) {
                found if found.is_empty() => DefinitionState::Missing,
                found => same_if(terms.iter().all(|term| found.contains(term)), DefinitionState::Incomplete),
            },
            DefinitionContent::Library(code) => {
                // The pattern of FUNCTION LIST ignores case.
                let is_named = |library: &&Reply| {
                    find_named_field(library, "library_name").is_ok_and(|name| *name == Reply::Bulk(self.name.clone()))
                };
                match parse_array(reply)?.iter().find(is_named) {
                    Some(library) => same_if(field(library, "library_code")? == *code, differs),
                    None => DefinitionState::Missing,
                }
            }
            DefinitionContent::User(rules) => {
                let start = [b"user ", &self.name[..], b" "].concat();
                match parse_strings(reply)?.iter().find_map(|line| line.strip_prefix(&start[..])) {
                    Some(found) => same_if(rights_in(found).eq(rights_in(&rules.join(&b' '))), differs),
                    None => DefinitionState::Missing,
                }
            }
            DefinitionContent::Setting(value) => same_if(parse_strings(reply)?.last() == Some(value), differs),
        })
    }

    /// The commands that turn a definition in this state into the old one. An index that is the same is dropped and created again.
    fn commands(&self, state: &DefinitionState) -> Vec<Command> {
        let (name, is_missing) = (&self.name[..], *state == DefinitionState::Missing);
        match &self.content {
            DefinitionContent::Index(commands) => {
                let removal = match state {
                    DefinitionState::Same => Some(command(&[b"FT.DROPINDEX", name], &[])),
                    DefinitionState::Differs => Some(command(&[b"FT.ALIASDEL", name], &[])),
                    _ => None,
                };
                let needed =
                    commands.iter().filter(|it| *state != DefinitionState::Incomplete || is_synonym_update(it));
                removal.into_iter().chain(needed.map(|args| command(&[], args))).collect()
            }
            DefinitionContent::Alias(index) if is_missing => vec![command(&[b"FT.ALIASADD", name, index], &[])],
            DefinitionContent::Alias(index) => vec![command(&[b"FT.ALIASUPDATE", name, index], &[])],
            DefinitionContent::Dictionary(terms) => vec![command(&[b"FT.DICTADD", name], terms)],
            DefinitionContent::Library(code) if is_missing => vec![command(&[b"FUNCTION", b"LOAD", code], &[])],
            DefinitionContent::Library(code) => vec![command(&[b"FUNCTION", b"LOAD", b"REPLACE", code], &[])],
            // A new or reset user has all channels if the setting `acl-pubsub-default` says so.
            DefinitionContent::User(rules) if is_missing => {
                vec![command(&[b"ACL", b"SETUSER", name, b"resetchannels"], rules)]
            }
            DefinitionContent::User(rules) => {
                vec![command(&[b"ACL", b"SETUSER", name, b"reset", b"resetchannels"], rules)]
            }
            DefinitionContent::Setting(value) => vec![command(&[b"CONFIG", b"SET", name, value], &[])],
        }
    }
}

/// Reads and writes definitions over one connection.
pub(crate) struct DefinitionWriter {
    cluster: Connection,
}

impl DefinitionWriter {
    /// Creates a writer, which connects at its first use.
    pub(crate) fn new(target: &Target) -> DefinitionWriter {
        DefinitionWriter { cluster: Connection::to_cluster(target) }
    }

    /// Runs a command until its reply is no transient error.
    fn call(&mut self, command: &Command) -> anyhow::Result<Reply> {
        self.cluster.run_with_retries(0, |client| {
            client.queue_command(&command.args);
            let reply = client.read_reply()?;
            match &reply {
                Reply::Error(text) if is_transient_error_reply(text) => Err(unexpected_reply_error(&reply)),
                _ => Ok(reply),
            }
        })
    }

    /// Compares a definition with the one that has its name in the cluster.
    ///
    /// # Errors
    ///
    /// The cluster cannot be reached for minutes.
    pub(crate) fn compare(&mut self, old: &Definition) -> anyhow::Result<DefinitionState> {
        let is_of_index = matches!(old.content, DefinitionContent::Index(_) | DefinitionContent::Alias(_));
        let state = match self.call(&old.probe())? {
            Reply::Error(text) if is_of_index && !text.starts_with(b"NOPERM ") => DefinitionState::Missing,
            Reply::Error(text) => DefinitionState::Denied(String::from_utf8_lossy(&text).into_owned()),
            reply => old.compare_with(&reply)?,
        };
        match &old.content {
            DefinitionContent::Index(commands) if state == DefinitionState::Same => {
                Ok(same_if(self.has_synonyms(&old.name, commands)?, DefinitionState::Incomplete))
            }
            _ => Ok(state),
        }
    }

    /// Whether an index has all the synonyms that `commands` add.
    fn has_synonyms(&mut self, index: &[u8], commands: &[Vec<Bytes>]) -> anyhow::Result<bool> {
        let updates = Vec::from_iter(commands.iter().filter(|args| is_synonym_update(args)));
        if updates.is_empty() {
            return Ok(true);
        }
        let mut found = BTreeSet::new();
        for pair in parse_array(&self.call(&command(&[b"FT.SYNDUMP", index], &[]))?)?.as_chunks::<2>().0 {
            let term = parse_string(&pair[0])?;
            found.extend(parse_strings(&pair[1])?.into_iter().map(|group| (group, term.clone())));
        }
        Ok(updates.iter().all(|args| args[3..].iter().all(|term| found.contains(&(args[2].clone(), term.clone())))))
    }

    /// Restores a definition that is in `state`. Returns the cluster's error if it refuses.
    ///
    /// # Errors
    ///
    /// The cluster is full, or cannot be reached for minutes.
    pub(crate) fn restore(&mut self, old: &Definition, state: &DefinitionState) -> anyhow::Result<Result<(), String>> {
        let (commands, began) = (old.commands(state), Instant::now());
        let replies = loop {
            if let [only] = &commands[..] {
                break vec![self.call(only)?];
            }
            match run_watched_transaction(&mut self.cluster, (&[], &[]), &commands)? {
                Ok(replies) => break replies,
                Err(ConditionalWriteOutcome::Refused(why)) => return Ok(Err(why)),
                Err(_) => ensure!(began.elapsed() < RETRY_TIMEOUT, "the cluster does not take {}", commands[0]),
            }
            std::thread::sleep(RETRY_INTERVAL);
        };
        match replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
            // A command that is sent again after a lost reply fails, because it has succeeded before.
            Some(error) if *state == DefinitionState::Same || self.compare(old)? != DefinitionState::Same => {
                Ok(Err(unexpected_reply_error(error).to_string()))
            }
            _ => Ok(Ok(())),
        }
    }
}
