//! FT.ADD, FT.DEL, FT.GET and FT.MGET. Redis has deprecated them, but clients still offer them.

use dstore_resp::{CommandId, Reply};
use dstore_search::{AddArguments, get_indexed_document};

use super::definitions;
use super::documents::StoredDocuments;
use super::reader::refusal;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::hash::Hash;

/// `FT.ADD index key score [option ...] FIELDS field value ...`
pub(super) fn add(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (index, key) = (definitions::find(evaluation, command)?, &command.args[2]);
    let addition = AddArguments::parse(&index, &command.args[3..]).map_err(refusal)?;
    let mut hash = match Hash::read(evaluation, key)? {
        Some(_) if !addition.replaces => return Err(Stop::error("Document already exists")),
        None if addition.must_exist => return Err(Stop::error("Document does not exist")),
        Some(hash) if addition.is_partial => hash,
        _ => Hash::new(evaluation.open(key)?),
    };
    for [name, value] in &addition.fields {
        hash.put(evaluation, name, value, None)?;
    }
    hash.store(evaluation)?;
    Ok(Reply::OK)
}

/// `FT.DEL index key [DD]`. As in Redis, it deletes the key with or without DD, even if the index does not have it.
pub(super) fn delete(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    if command.args.len() > 4 {
        return Err(Stop::Reply(command.spec.arity_error()));
    }
    definitions::find(evaluation, command)?;
    let slot = evaluation.open(&command.args[2])?;
    if slot.live().is_some() {
        evaluation.remove(&slot);
    }
    Ok(Reply::Integer(slot.live().is_some().into()))
}

/// `FT.GET index key` and `FT.MGET index key ...`
pub(super) fn get(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let index = definitions::find(evaluation, command)?;
    let documents = StoredDocuments::new(evaluation, command, &index);
    let found = command.args[2..].iter().map(|key| get_indexed_document(&index, key, &documents)).collect();
    let mut found: Vec<Reply> = documents.conclude(found)?;
    Ok(if command.spec.id == CommandId::FtGet { found.remove(0) } else { Reply::Array(found) })
}
