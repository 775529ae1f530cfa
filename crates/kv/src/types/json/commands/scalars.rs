//! The commands that change numbers, booleans and strings.

use dstore_json::{Number, Type, Value, split};
use dstore_resp::{CommandId, Reply};

use super::arguments::{self, is_resp3};
use super::{each, replies};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::json::document::{Document, Input};
use crate::types::json::errors::{no_path, wrong_value};
use crate::types::json::stored::Item;
use crate::types::json::work::Work;

/// An error quotes at most this much of a value.
const QUOTED_BYTES_MAX: usize = 1 << 10;

/// `JSON.NUMINCRBY key path value`, and the same for JSON.NUMMULTBY and JSON.NUMPOWBY
pub(crate) fn calculate(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let work = &Work::new(evaluation);
    let mut document = Document::open(evaluation, work, &command.args[1])?.existing()?;
    let path = arguments::path(&command.args[2], work)?;
    let mut operand = None;
    let results = each::write(&mut document, &path, Type::Number, |document, turns| {
        // As in Redis, the operand may be invalid if no number is selected.
        if operand.is_none() {
            operand = Some(Value::parse(&command.args[3], work).map_err(|error| work.stop_with("ERR ", error))?);
        }
        document.change(turns, |item, parts| {
            let (Value::Number(left), &Some(Value::Number(right))) = (item.value(parts)?, &operand) else {
                return Err(Stop::error("bad input number"));
            };
            let result = apply(command.spec.id, left, right)?;
            item.replace(Item::new(Value::Number(result).to_text().into()), parts).map(|()| result)
        })
    })?;
    document.store(evaluation)?;
    let results = results.into_iter();
    if is_resp3(evaluation) {
        return Ok(Reply::Array(results.map(|result| result.map_or(Reply::Null, replies::number)).collect()));
    }
    let value = match path.is_legacy() {
        true => results.flatten().next_back().map(Value::Number),
        false => Some(Value::Array(results.map(|result| result.map_or(Value::Null, Value::Number)).collect())),
    };
    Ok(Reply::Bulk(value.ok_or_else(|| no_path(path.as_str(), " or does not contains a number"))?.to_text().into()))
}

/// The result is an integer if both numbers are.
fn apply(id: CommandId, left: Number, right: Number) -> Result<Number, Stop> {
    if let (Number::Integer(left), Number::Integer(right)) = (left, right) {
        let result = match id {
            CommandId::JsonNumIncrBy => left.checked_add(right),
            CommandId::JsonNumMultBy => left.checked_mul(right),
            _ => u32::try_from(right).ok().and_then(|right| left.checked_pow(right)),
        };
        return result.map(Number::Integer).ok_or_else(|| Stop::error("ERR numeric overflow"));
    }
    let result = match id {
        CommandId::JsonNumIncrBy => left.as_f64() + right.as_f64(),
        CommandId::JsonNumMultBy => left.as_f64() * right.as_f64(),
        _ => left.as_f64().powf(right.as_f64()),
    };
    if result.is_finite() { Ok(Number::Float(result)) } else { Err(Stop::error("ERR result is not a number")) }
}

/// `JSON.TOGGLE key path`
pub(crate) fn toggle(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let work = &Work::new(evaluation);
    let mut document = Document::open(evaluation, work, &command.args[1])?.existing()?;
    let path = arguments::path(&command.args[2], work)?;
    let results = each::write(&mut document, &path, Type::Bool, |document, turns| {
        document.change(turns, |item, parts| {
            let is_true = item.text(parts)? == "false";
            let text = if is_true { "true" } else { "false" };
            item.replace(Item::new(text.into()), parts)?;
            Ok(if path.is_legacy() { Reply::bulk_static(text) } else { Reply::Integer(is_true.into()) })
        })
    })?;
    document.store(evaluation)?;
    each::reply(results, &path, || no_path(path.as_str(), " or not a bool"))
}

/// `JSON.STRAPPEND key [path] value`
pub(crate) fn strappend(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (path, value) = match command.args.get(3) {
        Some(value) => (&command.args[2][..], value),
        None => (&b"."[..], &command.args[2]),
    };
    let work = &Work::new(evaluation);
    let mut document = Document::open(evaluation, work, &command.args[1])?.existing()?;
    let path = arguments::path(path, work)?;
    let results = each::write(&mut document, &path, Type::String, |document, turns| {
        // As in Redis, the value may be invalid if no string is selected.
        let text = Input::parse(value, None, work).map_err(|error| work.stop_with("ERR ", error))?.text;
        if split::type_of(&text) != Type::String {
            return Err(wrong_value("string", &String::from_utf8_lossy(&value[..value.len().min(QUOTED_BYTES_MAX)])));
        }
        document.change(turns, |item, parts| {
            item.tree_mut(parts)?.append(&text, parts)?;
            item.len(parts).map(replies::count)
        })
    })?;
    document.store(evaluation)?;
    each::reply(results, &path, || no_path(path.as_str(), " or not a string"))
}
