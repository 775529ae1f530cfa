//! The commands that change or search arrays.

use bytes::Bytes;
use dstore_json::{Path, Step, Type, Value};
use dstore_resp::Reply;

use super::arguments::{self, WRONG_FORMAT, integer, or_root, wrong_count};
use super::{each, replies};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::json::document::{Document, Input};
use crate::types::json::errors::{no_path, wrong_value};
use crate::types::json::stored::Found;
use crate::types::json::work::Work;

const NO_ARRAY: &str = " or not an array";

/// The element that is nearest to an index; 0 in an empty array. A negative index counts from the end.
fn nearest(index: i64, len: usize) -> usize {
    let distance = index.unsigned_abs() as usize;
    if index < 0 { len.saturating_sub(distance) } else { distance.min(len.saturating_sub(1)) }
}

/// `JSON.ARRAPPEND key path value [value ...]`
pub(crate) fn arrappend(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    insert(evaluation, command, None, &command.args[3..])
}

/// `JSON.ARRINSERT key path index value [value ...]`
pub(crate) fn arrinsert(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    insert(evaluation, command, Some(integer(&command.args[3])?), &command.args[4..])
}

fn insert(
    evaluation: &mut Evaluation<'_>,
    command: Command<'_>,
    index: Option<i64>,
    values: &[Bytes],
) -> Result<Reply, Stop> {
    let work = &Work::new(evaluation);
    work.fill(values.len() * size_of::<Input>())?;
    let inputs: Result<Vec<_>, _> = values.iter().map(|value| Input::parse(value, None, work)).collect();
    let inputs = inputs.map_err(|error| work.stop(error))?;
    let mut document = Document::open(evaluation, work, &command.args[1])?.existing()?;
    let path = arguments::path(&command.args[2], work)?;
    let results = each::write(&mut document, &path, Type::Array, |document, turns| {
        document.change(turns, |item, parts| {
            let array = item.tree_mut(parts)?;
            let len = array.len() as i64;
            let at = index.map_or(len, |index| if index < 0 { len + index } else { index });
            if !(0..=len).contains(&at) {
                return Err(Stop::error("ERR index out of bounds"));
            }
            let new = inputs.iter().map(|input| input.item_at(turns.len() + 1)).collect::<Result<_, _>>()?;
            array.insert(at as usize, new, parts)?;
            Ok(replies::count(array.len()))
        })
    })?;
    document.store(evaluation)?;
    let quoted = if index.is_some() { path.as_str().as_bytes() } else { &command.args[2] };
    each::reply(results, &path, || no_path(quoted, NO_ARRAY))
}

/// `JSON.ARRPOP key [FORMAT format] [path [index]]`
pub(crate) fn arrpop(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (style, rest) = match &command.args[2..] {
        [word, name, rest @ ..] if word.eq_ignore_ascii_case(b"FORMAT") => {
            if name.eq_ignore_ascii_case(b"STRING") {
                return Err(Stop::error(WRONG_FORMAT));
            }
            (arguments::style(evaluation, command, Some(name), b"STRINGS")?, rest)
        }
        rest => (None, rest),
    };
    if style.is_some() && Path::is_legacy_text(or_root(rest.first())) {
        return Err(Stop::error("Legacy paths are supported only with FORMAT STRINGS"));
    }
    // As in Redis, an index that is no integer means the last element.
    let index = rest.get(1).and_then(|index| integer(index).ok()).unwrap_or(-1);
    let work = &Work::new(evaluation);
    let mut document = Document::open(evaluation, work, &command.args[1])?.existing()?;
    let path = arguments::path(or_root(rest.first()), work)?;

    let results = each::write(&mut document, &path, Type::Array, |document, turns| {
        let Some(Found { item: array, parts }) = document.get(turns)? else { return Ok(Some(Reply::Null)) };
        let step = Step::Index(nearest(index, array.len(parts)?));
        let Some(item) = array.child(step, parts)? else { return Ok(Some(Reply::Null)) };
        let reply = replies::value(Found { item, parts }, style)?;
        document.change(turns, |array, parts| array.tree_mut(parts)?.remove(step, parts).map(|()| reply))
    })?;
    document.store(evaluation)?;
    each::reply(results, &path, || no_path(path.as_str(), NO_ARRAY))
}

/// `JSON.ARRTRIM key path start stop`
pub(crate) fn arrtrim(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (start, stop) = (integer(&command.args[3])?, integer(&command.args[4])?);
    let work = &Work::new(evaluation);
    let mut document = Document::open(evaluation, work, &command.args[1])?.existing()?;
    let path = arguments::path(&command.args[2], work)?;
    let results = each::write(&mut document, &path, Type::Array, |document, turns| {
        document.change(turns, |item, parts| {
            let array = item.tree_mut(parts)?;
            let len = array.len();
            let end = if start >= len as i64 { 0 } else { len.min(nearest(stop, len) + 1) };
            array.remove_range(end..len, parts)?;
            array.remove_range(0..nearest(start, len).min(end), parts)?;
            Ok(replies::count(array.len()))
        })
    })?;
    document.store(evaluation)?;
    each::reply(results, &path, || no_path(path.as_str(), NO_ARRAY))
}

/// `JSON.ARRINDEX key path value [start [stop]]`
pub(crate) fn arrindex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let optional = |at: usize| command.args.get(at).map_or(Ok(0), integer);
    let (start, stop) = (optional(4)?, optional(5)?);
    if command.args.len() > 6 {
        return Err(wrong_count(command));
    }
    let work = &Work::new(evaluation);
    let wanted = Value::parse(&command.args[3], work).map_err(|error| work.stop_with("ERR ", error))?;
    let document = Document::open(evaluation, work, &command.args[1])?;
    if !document.exists() {
        return Err(no_path(&command.args[2], ""));
    }
    let path = arguments::path(&command.args[2], work)?;
    let search = |Found { item: array, parts }: Found<'_>| {
        let len = array.len(parts)?;
        let end = if stop == 0 || stop >= len as i64 { len } else { nearest(stop, len) };
        let index = array.tree(parts)?.index_of(&wanted, nearest(start, len)..end, parts)?;
        Ok(index.map_or(Reply::Integer(-1), replies::count))
    };
    each::read(&document, &path, Some(Type::Array), search, |found| {
        Err(found.map_or_else(|| no_path(path.as_str(), ""), |found| wrong_value("array", found)))
    })
}
