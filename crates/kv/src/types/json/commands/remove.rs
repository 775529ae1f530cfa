//! JSON.DEL and JSON.CLEAR.

use dstore_json::Type;
use dstore_resp::Reply;

use super::arguments::{self, or_root};
use super::replies;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::json::document::{Document, Input};
use crate::types::json::stored::Found;
use crate::types::json::work::Work;

/// `JSON.DEL key [path]` and `JSON.FORGET key [path]`. A value inside a removed one does not count.
pub(crate) fn del(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let work = &Work::new(evaluation);
    let mut document = Document::open(evaluation, work, &command.args[1])?;
    if !document.exists() {
        return Ok(Reply::Integer(0));
    }
    let mut places = document.locate(&arguments::path(or_root(command.args.get(2)), work)?)?;
    places.sort_unstable_by(|one, other| one.turns.cmp(&other.turns));
    places.dedup_by(|inner, outer| inner.turns.starts_with(&outer.turns));
    places.iter().try_for_each(|place| document.remove(&place.turns))?;
    document.store(evaluation)?;
    Ok(replies::count(places.len()))
}

/// `JSON.CLEAR key [path]`
pub(crate) fn clear(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let work = &Work::new(evaluation);
    let mut document = Document::open(evaluation, work, &command.args[1])?.existing()?;
    let mut wanted = Vec::new();
    for place in document.locate(&arguments::path(or_root(command.args.get(2)), work)?)? {
        let Some(Found { item, parts }) = document.get(&place.turns)? else { continue };
        let empty = match place.type_of {
            Type::Array if item.text_len(parts)? > 2 => "[]",
            Type::Object if item.text_len(parts)? > 2 => "{}",
            Type::Number if item.value(parts)?.as_f64() != Some(0.0) => "0",
            Type::Array | Type::Object | Type::Number | Type::Null | Type::Bool | Type::String => continue,
        };
        wanted.push((place.turns, empty));
    }
    let mut cleared = 0;
    for (turns, empty) in wanted {
        if document.get(&turns)?.is_some() {
            document.replace(&turns, &Input::shallow(empty))?;
            cleared += 1;
        }
    }
    document.store(evaluation)?;
    Ok(Reply::Integer(cleared))
}
