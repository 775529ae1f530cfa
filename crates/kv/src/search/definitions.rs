//! The commands that create, change and remove indexes and their aliases. Only a drop that deletes documents reads any.

use bytes::Bytes;
use dstore_resp::{CommandId, Reply};
use dstore_search::Index;
use dstore_storage::layout::library::catalog::Names;

use super::documents::{Rights, StoredDocuments, refusal};
use crate::eval::catalog::{self, INDEXED_DB};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;

/// The work to decode a byte of a definition.
const DECODING_WORK: usize = 30;

/// The index that a command names, directly or by an alias.
pub(super) fn find(evaluation: &Evaluation<'_>, command: Command<'_>) -> Result<Index, Stop> {
    let name = &command.args[1];
    let mut stored = catalog::get(evaluation, Names::Indexes, name)?;
    if stored.is_none()
        && let Some(target) = catalog::get(evaluation, Names::Aliases, name)?
    {
        stored = catalog::get(evaluation, Names::Indexes, &target)?;
    }
    let stored = stored.ok_or_else(|| unknown(command))?;
    evaluation.spend(stored.len() * DECODING_WORK)?;
    Index::decode(&stored).map_err(refusal)
}

/// Clients compare these texts, and Redis has another one for each kind of command.
fn unknown(Command { spec, args }: Command<'_>) -> Stop {
    use CommandId::*;
    match spec.id {
        FtInfo | FtAlter | FtSynDump | FtSynUpdate => Stop::error("Unknown index name"),
        FtDrop | FtDropIndex | FtTagVals | FtSpellCheck => Stop::error("Unknown Index name"),
        _ => Stop::Reply(Reply::Error([&args[1][..], b": no such index"].concat().into())),
    }
}

/// The same for a command that changes the index or its aliases.
fn find_own(evaluation: &Evaluation<'_>, command: Command<'_>) -> Result<Index, Stop> {
    let index = find(evaluation, command)?;
    Rights::of(evaluation, command).check_prefixes(&index)?;
    Ok(index)
}

fn store(evaluation: &mut Evaluation<'_>, index: &Index) -> Result<Reply, Stop> {
    catalog::put(evaluation, Names::Indexes, index.name(), index.encode().into())?;
    Ok(Reply::OK)
}

/// `FT.CREATE index [option ...] SCHEMA field ...`
pub(super) fn create(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    if evaluation.context.db != INDEXED_DB {
        return Err(Stop::error("Cannot create index on db != 0"));
    }
    if catalog::get(evaluation, Names::Indexes, &command.args[1])?.is_some() {
        return Err(Stop::error("Index already exists"));
    }
    let index = Index::create(&command.args[1], &command.args[2..]).map_err(refusal)?;
    Rights::of(evaluation, command).check_prefixes(&index)?;
    // The new index hides an alias of its name.
    alias_target(evaluation, command)?;
    store(evaluation, &index)
}

/// `FT.ALTER index [SKIPINITIALSCAN] SCHEMA ADD field ...`
pub(super) fn alter(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut index = find_own(evaluation, command)?;
    index.alter(&command.args[2..]).map_err(refusal)?;
    store(evaluation, &index)
}

/// `FT.SYNUPDATE index group [SKIPINITIALSCAN] term ...`
pub(super) fn update_synonyms(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut index = find_own(evaluation, command)?;
    index.update_synonyms(&command.args[2..]).map_err(refusal)?;
    store(evaluation, &index)
}

/// `FT.SYNDUMP index`
pub(super) fn dump_synonyms(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(find(evaluation, command)?.synonyms_reply())
}

/// `FT._LIST`
pub(super) fn list(evaluation: &mut Evaluation<'_>, _: Command<'_>) -> Result<Reply, Stop> {
    let names = catalog::list(evaluation, Names::Indexes, |_| evaluation.context.db == INDEXED_DB)?;
    Ok(Reply::Set(names.into_iter().map(Reply::Status).collect()))
}

/// `FT.DROPINDEX index [DD]` and `FT.DROP index [KEEPDOCS]`. Clients send an empty word in the place of the option.
pub(super) fn drop_index(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let deletes = match (command.spec.id, &command.args[2..]) {
        (id, []) => id == CommandId::FtDrop,
        (id, [option]) if option.is_empty() => id == CommandId::FtDrop,
        (CommandId::FtDropIndex, [option]) if option.eq_ignore_ascii_case(b"DD") => true,
        (_, [option]) if option.eq_ignore_ascii_case(b"KEEPDOCS") => false,
        (_, [_]) => return Err(Stop::error("Unknown argument")),
        _ => return Err(Stop::Reply(command.spec.arity_error())),
    };
    let index = find_own(evaluation, command)?;
    if deletes {
        let documents = StoredDocuments::new(evaluation, command, &index);
        for key in documents.conclude(dstore_search::indexed_keys(&index, &documents))? {
            let slot = evaluation.open(&key)?;
            evaluation.remove(&slot);
        }
    }
    let name = Bytes::copy_from_slice(index.name());
    let aliases = catalog::list(evaluation, Names::Aliases, |target| name == target)?;
    catalog::remove(evaluation, &[name], &aliases)?;
    Ok(Reply::OK)
}

/// `FT.ALIASADD alias index` and `FT.ALIASUPDATE alias index`
pub(super) fn set_alias(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (alias, target) = (&command.args[1], &command.args[2]);
    if !is_own_index(evaluation, command, target)? {
        return Err(Stop::error("Unknown index name (or name is an alias itself)"));
    }
    if catalog::get(evaluation, Names::Indexes, alias)?.is_some() {
        return Err(Stop::error("Alias conflicts with an existing index name"));
    }
    if alias_target(evaluation, command)?.is_some() && command.spec.id == CommandId::FtAliasAdd {
        return Err(Stop::error("Alias already exists"));
    }
    catalog::put(evaluation, Names::Aliases, alias, Bytes::copy_from_slice(target))?;
    Ok(Reply::OK)
}

/// `FT.ALIASDEL alias`
pub(super) fn delete_alias(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    alias_target(evaluation, command)?.ok_or_else(|| Stop::error("Alias does not exist"))?;
    catalog::remove(evaluation, &[], &command.args[1..])?;
    Ok(Reply::OK)
}

/// The index of the alias in a command's first argument. Fails if the user may not change that index.
fn alias_target(evaluation: &Evaluation<'_>, command: Command<'_>) -> Result<Option<Bytes>, Stop> {
    let Some(target) = catalog::get(evaluation, Names::Aliases, &command.args[1])? else { return Ok(None) };
    Ok(is_own_index(evaluation, command, &target)?.then_some(target))
}

/// Whether an index has this name. Fails if the user may not change that index.
fn is_own_index(evaluation: &Evaluation<'_>, command: Command<'_>, name: &[u8]) -> Result<bool, Stop> {
    let Some(stored) = catalog::get(evaluation, Names::Indexes, name)? else { return Ok(false) };
    Rights::of(evaluation, command).check_prefixes(&Index::decode(&stored).map_err(refusal)?)?;
    Ok(true)
}
