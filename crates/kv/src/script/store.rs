//! The storage of scripts: see [`library`](dstore_storage::layout::library).

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_storage::Direction;
use dstore_storage::layout::library::{Table, key, name, span};

use crate::eval::change::Change;
use crate::eval::evaluation::Evaluation;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

/// Maximum number of scripts kept from EVAL without SCRIPT LOAD. Each further one replaces another, whose client then
/// sends it again. Bounds the cost of clients that send a new script with every request.
const EVALUATED_MAX: u32 = 1000;

/// Digits of a SHA-1.
pub(super) const SHA_LEN: usize = 40;

/// Maximum length of a script or library.
const TEXT_BYTES_MAX: usize = 4 << 20;

pub(super) fn put(evaluation: &mut Evaluation<'_>, key: Bytes, record: Option<Bytes>) {
    evaluation.changes.push(Change::Sub { key, record });
}

/// Whether a script is stored, so that EVALSHA finds it.
pub(super) fn knows(evaluation: &Evaluation<'_>, sha: &str) -> Result<bool, Stop> {
    Ok(sha.len() == SHA_LEN && evaluation.view.get(&key(Table::Scripts, sha.as_bytes()))?.is_some())
}

/// The text with this SHA-1.
pub(super) fn text(evaluation: &Evaluation<'_>, sha: &str) -> Result<Option<Bytes>, Stop> {
    Ok(evaluation.view.get(&key(Table::Texts, sha.as_bytes()))?)
}

/// Checks whether a text may be stored.
pub(super) fn check_size(text: &[u8]) -> Result<(), Stop> {
    if text.len() > TEXT_BYTES_MAX { Err(Stop::from(OwnError::ScriptSize)) } else { Ok(()) }
}

/// Number of scripts stored from EVAL only.
fn evaluated(evaluation: &Evaluation<'_>) -> Result<u32, Stop> {
    let stored = evaluation.view.get(&key(Table::Counts, b""))?;
    Ok(stored.and_then(|count| Some(u32::from_be_bytes(count.as_ref().try_into().ok()?))).unwrap_or(0))
}

fn put_evaluated(evaluation: &mut Evaluation<'_>, count: u32) {
    put(evaluation, key(Table::Counts, b""), Some(Bytes::copy_from_slice(&count.to_be_bytes())));
}

/// Stores a script that a client ran, so that EVALSHA finds it unless too many others follow.
pub(super) fn remember(evaluation: &mut Evaluation<'_>, sha: &str, source: &Bytes) -> Result<(), Stop> {
    let at = key(Table::Scripts, sha.as_bytes());
    if evaluation.view.get(&at)?.is_some() {
        return Ok(());
    }
    let count = evaluated(evaluation)?;
    if count < EVALUATED_MAX {
        put_evaluated(evaluation, count + 1);
    } else if let Some(other) = next_evaluated(evaluation, &at)? {
        put(evaluation, key(Table::Texts, name(&other)), None);
        put(evaluation, other, None);
    }
    put(evaluation, at, Some(Bytes::from_static(&[0])));
    put(evaluation, key(Table::Texts, sha.as_bytes()), Some(source.clone()));
    Ok(())
}

/// A script stored from EVAL: the next one after `from`. Names are hashes, so this is a random choice.
fn next_evaluated(evaluation: &Evaluation<'_>, from: &[u8]) -> Result<Option<Bytes>, Stop> {
    let all = span(Table::Scripts);
    for part in [from..&all.end[..], &all.start[..]..from] {
        let mut found = None;
        evaluation.view.scan(part, Direction::Forward, &mut |key, record| {
            if record == [0] {
                found = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// SCRIPT LOAD: stores a script until SCRIPT FLUSH.
pub(super) fn keep(evaluation: &mut Evaluation<'_>, sha: &str, source: &Bytes) -> Result<(), Stop> {
    check_size(source)?;
    let at = key(Table::Scripts, sha.as_bytes());
    match evaluation.view.get(&at)?.as_deref() {
        Some([1]) => return Ok(()),
        Some(_) => {
            let count = evaluated(evaluation)?;
            put_evaluated(evaluation, count.saturating_sub(1));
        }
        None => put(evaluation, key(Table::Texts, sha.as_bytes()), Some(source.clone())),
    }
    put(evaluation, at, Some(Bytes::from_static(&[1])));
    Ok(())
}

/// All names and values of a table.
pub(super) fn all(evaluation: &Evaluation<'_>, table: Table) -> Result<Vec<(Bytes, Bytes)>, Stop> {
    let (all, mut found) = (span(table), Vec::new());
    evaluation.view.scan(&all.start..&all.end, Direction::Forward, &mut |key, record| {
        found.push((Bytes::copy_from_slice(name(key)), Bytes::copy_from_slice(record)));
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// SCRIPT FLUSH.
pub(super) fn forget_scripts(evaluation: &mut Evaluation<'_>) -> Result<(), Stop> {
    for (sha, _) in all(evaluation, Table::Scripts)? {
        put(evaluation, key(Table::Scripts, &sha), None);
        put(evaluation, key(Table::Texts, &sha), None);
    }
    put(evaluation, key(Table::Counts, b""), None);
    Ok(())
}
