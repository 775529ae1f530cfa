//! Reads or changes each selected value of one type, and replies in the path's dialect.

use dstore_json::{Path, Type};
use dstore_resp::Reply;

use super::replies::REPLY_BYTES;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::types::json::document::{Document, Turn};
use crate::types::json::stored::Found;

const MOVED: &str = "ERR the path selects a value that the command has already moved or removed";

/// Replies with what `answer` says about the selected values of the `wanted` type, or of any type. If a legacy path finds no such value
/// first, `otherwise` gets the name of the type that it has found.
pub(super) fn read(
    document: &Document<'_>,
    path: &Path,
    wanted: Option<Type>,
    answer: impl Fn(Found<'_>) -> Result<Reply, Stop>,
    otherwise: impl FnOnce(Option<&str>) -> Result<Reply, Stop>,
) -> Result<Reply, Stop> {
    let selected = document.select(path)?;
    let is_wanted = |found: &Found<'_>| wanted.is_none_or(|wanted| wanted == found.item.type_of());
    if path.is_legacy() {
        return match selected.first() {
            Some(first) => first
                .with(|found| if is_wanted(&found) { answer(found) } else { otherwise(Some(found.item.type_name())) }),
            None => otherwise(None),
        };
    }
    let reply = |found: Found<'_>| {
        found.parts.work.fill(REPLY_BYTES)?;
        if is_wanted(&found) { answer(found) } else { Ok(Reply::Null) }
    };
    selected.into_iter().map(|cursor| cursor.with(reply)).collect::<Result<_, _>>().map(Reply::Array)
}

/// Calls `change` with the place of each selected value of the `wanted` type. Other values have no result. `change` returns none if an
/// earlier change has removed the place.
pub(super) fn write<'a, T>(
    document: &mut Document<'a>,
    path: &Path,
    wanted: Type,
    mut change: impl FnMut(&mut Document<'a>, &[Turn]) -> Result<Option<T>, Stop>,
) -> Result<Vec<Option<T>>, Stop> {
    let mut results = Vec::new();
    for place in document.locate(path)? {
        // Changes of scalars move nothing.
        let is_unmoved = results.is_empty() || !wanted.is_container();
        if place.type_of != wanted {
            results.push(None);
        } else if is_unmoved || document.get(&place.turns)?.is_none_or(|found| found.item.type_of() == wanted) {
            results.push(Some(change(document, &place.turns)?.ok_or_else(|| Stop::own(OwnError::Unsupported, MOVED))?));
        } else {
            return Err(Stop::own(OwnError::Unsupported, MOVED));
        }
    }
    Ok(results)
}

/// The reply for the results of `write`.
pub(super) fn reply(results: Vec<Option<Reply>>, path: &Path, if_none: impl FnOnce() -> Stop) -> Result<Reply, Stop> {
    match path.is_legacy() {
        true => results.into_iter().flatten().next_back().ok_or_else(if_none),
        false => Ok(Reply::Array(results.into_iter().map(|result| result.unwrap_or(Reply::Null)).collect())),
    }
}
