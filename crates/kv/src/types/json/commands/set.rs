//! JSON.SET, JSON.MSET and JSON.MERGE.

use std::collections::BTreeMap;

use dstore_call::ArgumentReader;
use dstore_json::{Path, Precision, Step, Type};
use dstore_resp::{CommandId, Reply};

use super::arguments::{self, is_root, wrong_count};
use crate::eval::errors::SYNTAX;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::types::json::document::{Document, Input, Turn};
use crate::types::json::errors::NOT_AT_ROOT;
use crate::types::json::stored::{Item, Parts};
use crate::types::json::work::Work;

#[derive(Clone, Copy, Default)]
struct Options {
    /// NX gives false, XX true.
    must_exist: Option<bool>,
    precision: Option<Precision>,
    merges: bool,
}

impl Options {
    fn parse(command: Command<'_>) -> Result<Options, Stop> {
        let mut options = Options { merges: command.spec.id == CommandId::JsonMerge, ..Options::default() };
        let mut rest = ArgumentReader::new(&command.args[4..]).map(|arg| arg.to_ascii_uppercase());
        while let Some(option) = rest.next() {
            let mut value = || rest.next().ok_or_else(|| wrong_count(command));
            match &option[..] {
                b"FORMAT" if matches!(&value()?[..], b"JSON" | b"STRING") => {}
                b"FORMAT" => return Err(Stop::error("ERR wrong format")),
                _ if options.merges => return Err(Stop::error(SYNTAX)),
                b"NX" | b"XX" if options.must_exist.is_none() => options.must_exist = Some(option == b"XX"),
                b"FPHA" => {
                    options.precision = Some(match &value()?[..] {
                        b"FP16" => Precision::F16,
                        b"BF16" => Precision::BF16,
                        b"FP32" => Precision::F32,
                        b"FP64" => Precision::F64,
                        _ => return Err(Stop::error("ERR invalid FPHA type")),
                    });
                }
                _ => return Err(Stop::error(SYNTAX)),
            }
        }
        Ok(options)
    }
}

/// `JSON.SET key path value [NX | XX] [FPHA type]` and `JSON.MERGE key path value`
pub(crate) fn set(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (work, options) = (&Work::new(evaluation), Options::parse(command)?);
    let mut document = Document::open(evaluation, work, &command.args[1])?;
    let is_set = put(&mut document, &command.args[2], &command.args[3], options, work)?;
    document.store(evaluation)?;
    Ok(if is_set { Reply::OK } else { Reply::Null })
}

/// `JSON.MSET key path value [key path value ...]`. Each triple sees the changes of those before it.
pub(crate) fn mset(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let (triples, []) = command.args[1..].as_chunks() else { return Err(wrong_count(command)) };
    let work = &Work::new(evaluation);
    let (mut documents, mut opened) = (Vec::new(), BTreeMap::new());
    for [key, path, value] in triples {
        let at = *opened.entry(key).or_insert(documents.len());
        if at == documents.len() {
            work.fill(size_of::<Document<'_>>())?;
            documents.push(Document::open(evaluation, work, key)?);
        }
        if !documents[at].exists() && !is_root(path) {
            return Err(Stop::error(NOT_AT_ROOT));
        }
        put(&mut documents[at], path, value, Options::default(), work)?;
    }
    documents.into_iter().try_for_each(|document| document.store(evaluation))?;
    Ok(Reply::OK)
}

/// Returns whether the value was put anywhere.
fn put(
    document: &mut Document<'_>,
    path: &[u8],
    value: &[u8],
    options: Options,
    work: &Work<'_>,
) -> Result<bool, Stop> {
    let input = Input::parse(value, options.precision, work).map_err(|error| work.stop(error))?;
    let update = |document: &mut Document<'_>, turns: &[Turn]| {
        if !options.merges || !document.exists() {
            return document.replace(turns, &input);
        }
        let patch = input.item_at(turns.len())?;
        document.change(turns, |item, parts| merge(item, &patch, parts)).map(drop)
    };
    if is_root(path) || !document.exists() {
        if options.must_exist == Some(!document.exists()) {
            return Ok(false);
        }
        return if is_root(path) { update(document, &[]).map(|()| true) } else { Err(Stop::error(NOT_AT_ROOT)) };
    }
    let path = arguments::path(path, work)?;
    let places = document.locate(&path)?;
    match (options.must_exist, &places[..]) {
        (None | Some(true), [_, ..]) => {
            places.iter().try_for_each(|place| update(document, &place.turns)).map(|()| true)
        }
        (Some(true), []) => Ok(false),
        _ if !path.is_single() => Err(Stop::error("Err wrong static path")),
        (_, []) => add_member(document, &path, &input),
        (Some(false), _) => Ok(false),
    }
}

/// Creates the member that a path ends with, if its object exists.
fn add_member(document: &mut Document<'_>, path: &Path, input: &Input) -> Result<bool, Stop> {
    let (parent, name) = path.split_name().ok_or_else(|| Stop::error("ERR array index out of range"))?;
    let Some(object) = document.locate(&parent)?.pop().filter(|place| place.type_of == Type::Object) else {
        return Ok(false);
    };
    let new = input.item_at(object.turns.len() + 1)?;
    Ok(document.change(&object.turns, |item, parts| item.tree_mut(parts)?.add(name, new, parts))?.is_some())
}

/// Applies a merge patch: RFC 7396.
fn merge(target: &mut Item, patch: &Item, parts: &mut Parts<'_>) -> Result<(), Stop> {
    if patch.type_of() != Type::Object {
        return target.replace(Item::new(patch.text(parts)?), parts);
    }
    if target.type_of() != Type::Object {
        target.replace(Item::new("{}".into()), parts)?;
    }
    let object = target.tree_mut(parts)?;
    for (step, patch) in patch.tree(parts)?.children(parts)? {
        if patch.type_of() == Type::Null {
            object.remove(step, parts)?;
        } else if let Some(member) = object.get_mut(step, parts)? {
            merge(member, patch, parts)?;
        } else if let Step::Name(name) = step {
            let mut member = Item::new("null".into());
            merge(&mut member, patch, parts)?;
            object.add(name, member, parts)?;
        }
    }
    Ok(())
}
