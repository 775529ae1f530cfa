//! The names of indexes, aliases and dictionaries, as records of the library. A flush removes them, so this module is below the commands.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_storage::Direction;
use dstore_storage::layout::library::catalog::{
    COUNT_KEY, DICTIONARY_SPAN, SPAN, dictionary_key, dictionary_name, key, name,
};
use dstore_storage::layout::local::{decode_count, encode_count};

use crate::eval::change::Change;
use crate::eval::evaluation::Evaluation;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

/// As in Redis, only this database has indexes.
pub(crate) const INDEXED_DB: u8 = 0;

/// A flush deletes all names in one log entry.
const NAMES_MAX: u64 = 10_000;
const NAME_BYTES_MAX: usize = 256;

/// The record of a name, as the selected database sees it.
pub(crate) fn get(evaluation: &Evaluation<'_>, name: &[u8]) -> Result<Option<Bytes>, Stop> {
    if evaluation.context.db != INDEXED_DB || name.len() > NAME_BYTES_MAX {
        return Ok(None);
    }
    Ok(evaluation.view.get(&key(name))?)
}

/// The names whose records pass a test, in order.
pub(crate) fn list(evaluation: &Evaluation<'_>, test: impl Fn(&[u8]) -> bool) -> Result<Vec<Bytes>, Stop> {
    let mut found = Vec::new();
    evaluation.view.scan(&SPAN.start[..]..&SPAN.end[..], Direction::Forward, &mut |key, record| {
        found.extend(name(key).filter(|_| test(record)).map(Bytes::copy_from_slice));
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// Visits the record of each index and alias. Without any name it reads only their count, as [`clear`] does.
pub(crate) fn each_record(evaluation: &Evaluation<'_>, mut visit: impl FnMut(&[u8])) -> Result<(), Stop> {
    if count(evaluation)? > 0 {
        evaluation.view.scan(&SPAN.start[..]..&SPAN.end[..], Direction::Forward, &mut |_, record| {
            visit(record);
            ControlFlow::Continue(())
        })?;
    }
    Ok(())
}

/// The names of all dictionaries, in order.
pub(crate) fn list_dictionaries(evaluation: &Evaluation<'_>) -> Result<Vec<Bytes>, Stop> {
    let mut found = Vec::new();
    evaluation.view.scan(&DICTIONARY_SPAN.start[..]..&DICTIONARY_SPAN.end[..], Direction::Forward, &mut |key, _| {
        found.extend(dictionary_name(key).map(Bytes::copy_from_slice));
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// Stores or replaces the record of a name. A command may call this or [`remove`] once.
pub(crate) fn put(evaluation: &mut Evaluation<'_>, name: &[u8], kind: u8, content: &[u8]) -> Result<(), Stop> {
    if get(evaluation, name)?.is_none() {
        admit(evaluation, name)?;
    }
    evaluation.changes.push(Change::Sub { key: key(name), record: Some([&[kind], content].concat().into()) });
    Ok(())
}

/// Counts a new name, if the limits allow it.
fn admit(evaluation: &mut Evaluation<'_>, name: &[u8]) -> Result<(), Stop> {
    let refuse = |why: String| Err(Stop::own(OwnError::CatalogSize, why));
    if name.len() > NAME_BYTES_MAX {
        return refuse(format!("ERR the name of an index, alias or dictionary may have {NAME_BYTES_MAX} bytes"));
    }
    match count(evaluation)? {
        NAMES_MAX.. => return refuse(format!("ERR there may be {NAMES_MAX} indexes, aliases and dictionaries")),
        count => set_count(evaluation, count + 1),
    }
    Ok(())
}

/// The record of a dictionary. As in Redis, all databases see it.
pub(crate) fn dictionary(evaluation: &Evaluation<'_>, name: &[u8]) -> Result<Option<Bytes>, Stop> {
    if name.len() > NAME_BYTES_MAX {
        return Ok(None);
    }
    Ok(evaluation.view.get(&dictionary_key(name))?)
}

/// Stores the record of a dictionary, or removes one that exists.
pub(crate) fn set_dictionary(evaluation: &mut Evaluation<'_>, name: &[u8], record: Option<Bytes>) -> Result<(), Stop> {
    if record.is_none() {
        set_count(evaluation, count(evaluation)?.saturating_sub(1));
    } else if dictionary(evaluation, name)?.is_none() {
        admit(evaluation, name)?;
    }
    evaluation.changes.push(Change::Sub { key: dictionary_key(name), record });
    Ok(())
}

/// Removes indexes and aliases that exist.
pub(crate) fn remove(evaluation: &mut Evaluation<'_>, names: &[Bytes]) -> Result<(), Stop> {
    set_count(evaluation, count(evaluation)?.saturating_sub(names.len() as u64));
    evaluation.changes.extend(names.iter().map(|name| Change::Sub { key: key(name), record: None }));
    Ok(())
}

/// Removes all names. Without any it reads only their count, for which a transaction does not need the metadata range.
pub(crate) fn clear(evaluation: &mut Evaluation<'_>) -> Result<(), Stop> {
    if count(evaluation)? == 0 {
        return Ok(());
    }
    set_count(evaluation, 0);
    evaluation.view.scan(&SPAN.start[..]..&DICTIONARY_SPAN.end[..], Direction::Forward, &mut |key, _| {
        evaluation.changes.push(Change::Sub { key: Bytes::copy_from_slice(key), record: None });
        ControlFlow::Continue(())
    })?;
    Ok(())
}

fn count(evaluation: &Evaluation<'_>) -> Result<u64, Stop> {
    Ok(evaluation.view.get(&COUNT_KEY)?.and_then(|stored| decode_count(&stored)).unwrap_or(0))
}

fn set_count(evaluation: &mut Evaluation<'_>, count: u64) {
    let record = (count > 0).then(|| encode_count(count));
    evaluation.changes.push(Change::Sub { key: Bytes::from_static(&COUNT_KEY), record });
}
