//! The commands that create, change and remove indexes and their aliases. Only a drop that deletes documents reads any.

use std::io::Write as _;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use dstore_resp::{CommandId, Reply};
use dstore_search::{Documents, Error, IndexDefinition};
use dstore_storage::layout::library::catalog::{ALIAS, INDEX};

use super::documents::StoredDocuments;
use super::reader::{TOO_MUCH_MEMORY, kind_of, refusal};
use super::rights::Rights;
use crate::eval::catalog::{self, INDEXED_DB};
use crate::eval::error::ViewError;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, ReplyRoom};
use crate::eval::need::Need;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

const TOO_MANY_DOCUMENTS: &str =
    "ERR the keys of these documents need more memory than a reply may have; delete some documents first";

/// The work to decode a byte of a definition.
const DECODING_WORK: usize = 30;
/// Each prefix has sections of its own, which every search opens.
const PREFIXES_MAX: usize = 256;
/// A drop that may run in chunks is atomic up to so many documents.
const ATOMIC_DROP_KEYS_MAX: usize = 2_000;
/// A listed document is its version in so many hexadecimal digits, and its key.
const VERSION_DIGITS: usize = 16;
/// A chunk of a drop ends after so much work.
const DROP_CHUNK_WORK_MAX: u64 = 16 << 20;

/// The index with this name or alias.
fn resolve(evaluation: &Evaluation<'_>, name: &[u8]) -> Result<Option<Arc<IndexDefinition>>, Stop> {
    let mut stored = catalog::get(evaluation, name)?;
    if let Some([ALIAS, target @ ..]) = stored.as_deref() {
        stored = catalog::get(evaluation, target)?;
    }
    stored
        .filter(|stored| stored.starts_with(&[INDEX]))
        .map(|stored| decode(evaluation, &stored.slice(1..)))
        .transpose()
}

/// All indexes.
pub(super) fn all(evaluation: &Evaluation<'_>) -> Result<Vec<Arc<IndexDefinition>>, Stop> {
    let mut stored = Vec::new();
    catalog::each_record(evaluation, |record| {
        stored.extend(record.strip_prefix(&[INDEX]).map(Bytes::copy_from_slice))
    })?;
    stored.iter().map(|definition| decode(evaluation, definition)).collect()
}

/// A stored definition, from the node's cache if possible.
pub(super) fn decode(evaluation: &Evaluation<'_>, stored: &Bytes) -> Result<Arc<IndexDefinition>, Stop> {
    let charge = || evaluation.spend(stored.len() * DECODING_WORK).map_err(|_| Error::Stopped);
    IndexDefinition::decode_cached(stored, &evaluation.context.state.segments, charge).map_err(|error| match error {
        Error::Stopped => ViewError::TooMuch.into(),
        Error::Refused(_) | Error::Unsupported(_) => refusal(error),
    })
}

/// The index that a command names, if the user may read some of its keys. A write names its key, or checks all keys of the index.
pub(super) fn find(evaluation: &Evaluation<'_>, command: Command<'_>) -> Result<Arc<IndexDefinition>, Stop> {
    let index = resolve(evaluation, &command.args[1])?.ok_or_else(|| unknown(command))?;
    if !command.spec.writes() {
        Rights::of(evaluation, command).check_reads_some_of(&index)?;
    }
    Ok(index)
}

/// Clients compare these texts, and Redis has another one for each kind of command.
fn unknown(Command { spec, args }: Command<'_>) -> Stop {
    use CommandId::*;
    match spec.id {
        FtInfo | FtAlter | FtSynDump | FtSynUpdate | FtAdd => Stop::error("Unknown index name"),
        FtDrop | FtDropIndex | FtTagVals | FtSpellCheck | FtDel | FtGet | FtMGet => Stop::error("Unknown Index name"),
        _ => Stop::Reply(Reply::Error([&args[1][..], b": no such index"].concat().into())),
    }
}

/// The index that a command names, if the user may change it.
fn find_own(evaluation: &Evaluation<'_>, command: Command<'_>) -> Result<Arc<IndexDefinition>, Stop> {
    let index = find(evaluation, command)?;
    Rights::of(evaluation, command).check_prefixes(&index)?;
    Ok(index)
}

/// A version below those of all later writes, in all ranges. A change of the library that shows a version skips no range, and each
/// range moves its time beyond that version when it prepares the change.
fn dividing_version(evaluation: &mut Evaluation<'_>) -> u64 {
    let version = evaluation.next_version();
    evaluation.context.meter.note_shown(version);
    version
}

fn store(evaluation: &mut Evaluation<'_>, mut index: IndexDefinition) -> Result<Reply, Stop> {
    index.set_initial_scan_cutoff(|| dividing_version(evaluation)).map_err(refusal)?;
    catalog::put(evaluation, index.name(), INDEX, &index.encode())?;
    Ok(Reply::OK)
}

/// `FT.CREATE index [option ...] SCHEMA field ...`
pub(super) fn create(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    if evaluation.context.db != INDEXED_DB {
        return Err(Stop::error("Cannot create index on db != 0"));
    }
    if catalog::get(evaluation, &command.args[1])?.is_some() {
        return Err(Stop::error("Index already exists"));
    }
    let index = IndexDefinition::create(&command.args[1], &command.args[2..]).map_err(refusal)?;
    if index.prefixes().len() > PREFIXES_MAX {
        return Err(Stop::own(OwnError::CatalogSize, format!("ERR an index may have {PREFIXES_MAX} prefixes")));
    }
    Rights::of(evaluation, command).check_prefixes(&index)?;
    store(evaluation, index)
}

/// `FT.ALTER index [SKIPINITIALSCAN] SCHEMA ADD field ...`
pub(super) fn alter(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut index = Arc::unwrap_or_clone(find_own(evaluation, command)?);
    index.alter(&command.args[2..]).map_err(refusal)?;
    store(evaluation, index)
}

/// `FT.SYNUPDATE index group [SKIPINITIALSCAN] term ...`
pub(super) fn update_synonyms(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut index = Arc::unwrap_or_clone(find_own(evaluation, command)?);
    index.update_synonyms(&command.args[2..]).map_err(refusal)?;
    store(evaluation, index)
}

/// `FT.SYNDUMP index`
pub(super) fn dump_synonyms(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let index = find(evaluation, command)?;
    Rights::of(evaluation, command).check_reads_all_of(&index)?;
    Ok(index.synonyms_reply())
}

/// `FT._LIST [_OTHERS]`
pub(super) fn list(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let rights = Rights::of(evaluation, command);
    if evaluation.context.db != INDEXED_DB {
        return Ok(Reply::Set(Vec::new()));
    }
    if command.args.len() == 2 && command.args[1] == "_OTHERS" {
        return list_aliases_and_dictionaries(evaluation, &rights);
    }
    Ok(Reply::Set(list_readable(evaluation, &rights, INDEX)?.into_iter().map(Reply::Status).collect()))
}

/// The names of the indexes, or of the aliases, in which the user may read some keys.
fn list_readable(evaluation: &Evaluation<'_>, rights: &Rights<'_>, kind: u8) -> Result<Vec<Bytes>, Stop> {
    let mut names = Vec::new();
    for name in catalog::list(evaluation, |record| record.starts_with(&[kind]))? {
        if rights.is_unrestricted() || resolve(evaluation, &name)?.is_some_and(|index| rights.reads_some_of(&index)) {
            names.push(name);
        }
    }
    Ok(names)
}

/// Two arrays: each alias followed by its index, and the names of the dictionaries. A live export needs these, and no command of Redis
/// lists them.
fn list_aliases_and_dictionaries(evaluation: &Evaluation<'_>, rights: &Rights<'_>) -> Result<Reply, Stop> {
    let mut aliases = Vec::new();
    for alias in list_readable(evaluation, rights, ALIAS)? {
        if let Some(record) = catalog::get(evaluation, &alias)? {
            aliases.extend([Reply::Bulk(alias), Reply::Bulk(record.slice(1..))]);
        }
    }
    let dictionaries = catalog::list_dictionaries(evaluation)?.into_iter().filter(|name| rights.may_read(name));
    Ok(Reply::Array(vec![Reply::Array(aliases), Reply::Array(dictionaries.map(Reply::Bulk).collect())]))
}

/// `FT.DROPINDEX index [DD]` and `FT.DROP index [KEEPDOCS]`. Clients send an empty word in the place of the option.
///
/// A gateway runs a large drop in steps, which it names behind the option. `_LIST` returns a [listing] instead of deleting many documents.
/// `_CHUNK fingerprint document ...` [deletes some of them](delete_chunk), and `_LAST fingerprint` does the rest.
pub(super) fn drop_index(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (options, step) = command.args[2..].split_at(usize::from(command.args.len() > 2));
    let deletes = match (command.spec.id, options) {
        (id, []) => id == CommandId::FtDrop,
        (id, [option]) if option.is_empty() => id == CommandId::FtDrop,
        (CommandId::FtDropIndex, [option]) if option.eq_ignore_ascii_case(b"DD") => true,
        (_, [option]) if option.eq_ignore_ascii_case(b"KEEPDOCS") => false,
        (_, [_]) if step.is_empty() => return Err(Stop::error("Unknown argument")),
        _ => return Err(Stop::Reply(command.spec.arity_error())),
    };
    let (fingerprint, chunk, may_list) = match step {
        [] => (None, None, false),
        [name] if deletes && name == "_LIST" => (None, None, true),
        [name, fingerprint, keys @ ..] if deletes && name == "_CHUNK" => (Some(fingerprint), Some(keys), false),
        [name, fingerprint] if deletes && name == "_LAST" => (Some(fingerprint), None, false),
        _ => return Err(Stop::Reply(command.spec.arity_error())),
    };
    let index = find_own(evaluation, command)?;
    if fingerprint.is_some_and(|listed| *listed != printed_fingerprint(&index)) {
        return Err(Stop::error("ERR the index was altered or replaced"));
    }
    if let Some(keys) = chunk {
        return delete_chunk(evaluation, command, &index, keys);
    }
    if deletes {
        let keys =
            StoredDocuments::run(evaluation, command, &index, |all| dstore_search::indexed_versions(&index, all))
                .map_err(|stop| match stop {
                    Stop::Own(error, text) if text == TOO_MUCH_MEMORY => Stop::own(error, TOO_MANY_DOCUMENTS),
                    stop => stop,
                })?;
        if may_list && keys.len() > ATOMIC_DROP_KEYS_MAX {
            return listing(evaluation, &index, keys);
        }
        evaluation.view.announce(Need::Heads);
        for (key, _) in keys {
            let slot = evaluation.open(&key)?;
            evaluation.remove(&slot);
        }
    }
    let name = Bytes::copy_from_slice(index.name());
    let mut names = catalog::list(evaluation, |record| record.strip_prefix(&[ALIAS]) == Some(&name))?;
    names.push(name);
    catalog::remove(evaluation, &names)?;
    Ok(Reply::OK)
}

/// Names a definition in the steps of a drop.
fn printed_fingerprint(index: &IndexDefinition) -> Bytes {
    u128::from_be_bytes(index.fingerprint()).to_string().into()
}

/// One string with the fingerprint of an index and then its documents in the order of their keys, each behind its length as a `u32`.
fn listing(evaluation: &Evaluation<'_>, index: &IndexDefinition, mut keys: Vec<(Bytes, u64)>) -> Result<Reply, Stop> {
    let bytes = keys.iter().map(|(key, _)| size_of::<u32>() + VERSION_DIGITS + key.len()).sum();
    ReplyRoom::new(evaluation).take(bytes)?;
    keys.sort();
    keys.dedup_by(|next, one| next.0 == one.0);
    let (mut listed, fingerprint) = (Vec::new(), printed_fingerprint(index));
    listed.put_u32(fingerprint.len() as u32);
    listed.put_slice(&fingerprint);
    listed.reserve_exact(bytes);
    for (key, version) in &keys {
        listed.put_u32((VERSION_DIGITS + key.len()) as u32);
        write!(listed, "{version:0VERSION_DIGITS$x}").expect("a vector takes everything");
        listed.put_slice(key);
    }
    Ok(Reply::Bulk(listed.into()))
}

/// The key and the version of a document in a [listing].
fn parse_listed(document: &[u8]) -> Option<(&[u8], u64)> {
    let (digits, key) = document.split_at_checked(VERSION_DIGITS)?;
    Some((key, u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?))
}

/// Deletes the first of these listed documents. Returns how many it has looked at.
///
/// A document that still has its listed version is deleted unread, as if the drop had been atomic at the listing. Any other must be read,
/// since a write may have taken it out of the index.
fn delete_chunk(
    evaluation: &mut Evaluation<'_>,
    command: Command<'_>,
    index: &IndexDefinition,
    listed: &[Bytes],
) -> Result<Reply, Stop> {
    let listed = listed.iter().map(|document| parse_listed(document)).collect::<Option<Vec<_>>>();
    // A key that came twice would be subtracted twice from the count of keys.
    let listed = listed.filter(|listed| listed.is_sorted_by(|one, next| one.0 < next.0));
    let listed = listed.ok_or_else(|| Stop::error(errors::SYNTAX))?;
    let (meter, kind) = (evaluation.context.meter, kind_of(index));
    let (until, mut count) = (meter.spent() + DROP_CHUNK_WORK_MAX, 0);
    for (key, version) in listed.into_iter().take_while(|_| meter.spent() < until) {
        count += 1;
        if !index.prefixes().iter().any(|prefix| key.starts_with(prefix)) {
            continue;
        }
        let slot = evaluation.open(key)?;
        let Some(record) = slot.live().filter(|record| record.head.kind == kind) else { continue };
        if record.head.version == version || is_in_index(evaluation, command, index, key)? {
            evaluation.remove(&slot);
        }
    }
    Ok(Reply::Integer(count))
}

fn is_in_index(
    evaluation: &Evaluation<'_>,
    command: Command<'_>,
    index: &IndexDefinition,
    key: &[u8],
) -> Result<bool, Stop> {
    let (documents, mut is_indexed) = (StoredDocuments::new(evaluation, command, index), false);
    documents.conclude(documents.load(key, &mut |document| {
        is_indexed = index.contains(document, &documents)?;
        Ok(())
    }))?;
    Ok(is_indexed)
}

/// `FT.ALIASADD alias index` and `FT.ALIASUPDATE alias index`
pub(super) fn set_alias(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (alias, target, rights) = (&command.args[1][..], &command.args[2][..], Rights::of(evaluation, command));
    let index = resolve(evaluation, target)?.filter(|index| index.name() == target);
    rights.check_prefixes(
        index.as_deref().ok_or_else(|| Stop::error("Unknown index name (or name is an alias itself)"))?,
    )?;
    match resolve(evaluation, alias)? {
        Some(before) if before.name() == alias => {
            return Err(Stop::error("Alias conflicts with an existing index name"));
        }
        Some(_) if command.spec.id == CommandId::FtAliasAdd => return Err(Stop::error("Alias already exists")),
        Some(before) => rights.check_prefixes(&before)?,
        None => {}
    }
    catalog::put(evaluation, alias, ALIAS, target)?;
    Ok(Reply::OK)
}

/// `FT.ALIASDEL alias`
pub(super) fn delete_alias(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let alias = &command.args[1][..];
    let index = resolve(evaluation, alias)?.filter(|index| index.name() != alias);
    Rights::of(evaluation, command)
        .check_prefixes(index.as_deref().ok_or_else(|| Stop::error("Alias does not exist"))?)?;
    catalog::remove(evaluation, &command.args[1..])?;
    Ok(Reply::OK)
}
