//! The commands that describe values: JSON.TYPE, STRLEN, ARRLEN, OBJLEN, OBJKEYS, RESP and DEBUG.

use dstore_json::{Path, Type};
use dstore_resp::Reply;

use super::arguments::{self, is_resp3, or_root};
use super::each;
use super::replies::{self, REPLY_BYTES, Style};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::json::document::Document;
use crate::types::json::errors::{NO_KEY, no_path, wrong_value};
use crate::types::json::stored::Found;
use crate::types::json::work::Work;

const NO_OBJECT: &str = " or not an object";

fn length(found: Found<'_>) -> Result<Reply, Stop> {
    found.item.len(found.parts).map(replies::count)
}

/// The reply of most of these commands for a missing key.
fn without_key(path: &[u8]) -> Result<Reply, Stop> {
    if Path::is_legacy_text(path) { Ok(Reply::Null) } else { Err(Stop::error(NO_KEY)) }
}

/// None for an invalid legacy path.
fn lenient_path(text: &[u8], work: &Work<'_>) -> Result<Option<Path>, Stop> {
    if Path::is_legacy_text(text) {
        arguments::path_if_valid(text, work)
    } else {
        arguments::path(text, work).map(Some)
    }
}

/// `JSON.TYPE key [path]`
pub(crate) fn type_of(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let work = &Work::new(evaluation);
    let document = Document::open(evaluation, work, &command.args[1])?;
    let mut reply = Reply::Null;
    if document.exists()
        && let Some(path) = lenient_path(or_root(command.args.get(2)), work)?
    {
        let name = |found: Found<'_>| Ok(Reply::bulk_static(found.item.type_name()));
        reply = each::read(&document, &path, None, name, |_| Ok(Reply::Null))?;
    }
    Ok(if is_resp3(evaluation) { Reply::Array(vec![reply]) } else { reply })
}

/// `JSON.STRLEN key [path]`
pub(crate) fn strlen(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (work, text) = (&Work::new(evaluation), or_root(command.args.get(2)));
    let document = Document::open(evaluation, work, &command.args[1])?;
    if !document.exists() {
        return without_key(text);
    }
    let path = arguments::path(text, work)?;
    each::read(&document, &path, Some(Type::String), length, |found| {
        Err(found.map_or_else(|| no_path(path.as_str(), ""), |found| wrong_value("string", found)))
    })
}

/// `JSON.ARRLEN key [path]`
pub(crate) fn arrlen(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (work, text) = (&Work::new(evaluation), or_root(command.args.get(2)));
    let document = Document::open(evaluation, work, &command.args[1])?;
    if !document.exists() {
        return without_key(text);
    }
    each::read(&document, &arguments::path(text, work)?, Some(Type::Array), length, |found| {
        Err(no_path(text, found.map_or("", |_| " or not an array")))
    })
}

/// `JSON.OBJLEN key [path]`
pub(crate) fn objlen(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (work, text) = (&Work::new(evaluation), or_root(command.args.get(2)));
    let document = Document::open(evaluation, work, &command.args[1])?;
    if !document.exists() {
        return without_key(text).map_err(|_| no_path(text, NO_OBJECT));
    }
    let Some(path) = lenient_path(text, work)? else { return Ok(Reply::Null) };
    each::read(&document, &path, Some(Type::Object), length, |found| {
        found.map_or(Ok(Reply::Null), |found| Err(wrong_value("object", found)))
    })
}

/// `JSON.OBJKEYS key [path]`
pub(crate) fn objkeys(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (work, text) = (&Work::new(evaluation), or_root(command.args.get(2)));
    let document = Document::open(evaluation, work, &command.args[1])?;
    if !document.exists() {
        return without_key(text);
    }
    let Some(path) = lenient_path(text, work)? else { return Ok(Reply::Null) };
    each::read(&document, &path, Some(Type::Object), names, |found| {
        found.map_or(Ok(Reply::Null), |_| Err(no_path(path.as_str(), NO_OBJECT)))
    })
}

fn names(Found { item, parts }: Found<'_>) -> Result<Reply, Stop> {
    let object = item.tree(parts)?;
    parts.work.fill(object.len() * REPLY_BYTES)?;
    Ok(Reply::Array(object.names(parts)?.map(Reply::Bulk).collect()))
}

/// `JSON.RESP key [path]`
pub(crate) fn resp(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let work = &Work::new(evaluation);
    let document = Document::open(evaluation, work, &command.args[1])?;
    if !document.exists() {
        return Ok(Reply::Null);
    }
    let path = arguments::path(or_root(command.args.get(2)), work)?;
    let answer = |found: Found<'_>| replies::value(found, Some(Style::Brackets));
    each::read(&document, &path, None, answer, |_| Err(no_path(path.as_str(), "")))
}

/// `JSON.DEBUG MEMORY key [path]`: the length of the compact text.
pub(crate) fn debug_memory(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (work, text) = (&Work::new(evaluation), or_root(command.args.get(3)));
    let document = Document::open(evaluation, work, &command.args[2])?;
    if !document.exists() {
        return Ok(if Path::is_legacy_text(text) { Reply::Integer(0) } else { Reply::Array(Vec::new()) });
    }
    let path = arguments::path(text, work)?;
    let answer = |found: Found<'_>| found.item.text_len(found.parts).map(replies::count);
    each::read(&document, &path, None, answer, |_| Err(no_path(path.as_str(), "")))
}

/// `JSON.DEBUG HELP`
pub(crate) fn debug_help(_: &mut Evaluation<'_>, _: Command<'_>) -> Result<Reply, Stop> {
    let lines = ["MEMORY <key> [path] - reports memory usage", "HELP                - this message"];
    Ok(Reply::Array(lines.map(Reply::bulk_static).into()))
}
