//! Refuses a write whose document an index would leave out, because its covered fields take too much memory or work.
//!
//! The check reads the catalog and the covered fields, so only a write that adds much gets it. A JSON document also gets it whenever
//! small writes have added up to a step, and must then leave a margin for the next step.

use bytes::Bytes;
use dstore_call::Limits;
use dstore_resp::{Group, Reply};
use dstore_search::{FIELD_VALUES_BYTES_MAX, IndexDefinition};
use dstore_storage::layout::head::{Head, Kind};
use dstore_storage::layout::key;

use super::definitions;
use super::reader::{Reader, kind_of};
use crate::eval::block::Block;
use crate::eval::catalog::INDEXED_DB;
use crate::eval::change::Change;
use crate::eval::context::{Context, Outcome};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::need::Need;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::eval::view::View;
use crate::types::json;

/// A hash is checked if a command has so many bytes of arguments, or has read so many to copy or restore it.
const HASH_BYTES_MIN: usize = 1 << 20;
/// A shorter JSON document is not checked. An element of two bytes takes up to 200 in memory.
const JSON_BYTES_MIN: usize = 512 << 10;
/// The growth of a JSON document between two checks.
const JSON_STEP_BYTES: usize = 128 << 10;
/// A checked JSON document must leave this share of the memory limit free.
const JSON_MARGIN_SHARE: usize = 8;

/// Fails if a command has written a document that an index would leave out.
#[inline]
pub(crate) fn check_documents(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<(), Stop> {
    let may_be_large = match command.spec.group {
        _ if evaluation.changes.is_empty() => false,
        Group::Hash => command.args.iter().map(Bytes::len).sum::<usize>() >= HASH_BYTES_MIN,
        // The commands of JSON, and those that copy or restore a value.
        Group::Generic => true,
        _ => false,
    };
    if may_be_large { check_changes(evaluation, command) } else { Ok(()) }
}

#[inline(never)]
fn check_changes(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<(), Stop> {
    for at in 0..evaluation.changes.len() {
        let Change::Key { key, record: Some(stored), was } = &evaluation.changes[at] else { continue };
        let Some(head) = Head::decode(stored).ok().filter(|head| head.generation.is_some() && key[1] == INDEXED_DB)
        else {
            continue;
        };
        let is_new = was.is_none_or(|was| was.generation != head.generation);
        let has_grown = match head.kind {
            Kind::Hash if command.spec.group == Group::Hash => true,
            Kind::Hash => is_new && evaluation.context.meter.spent() >= HASH_BYTES_MIN as u64,
            Kind::Json => has_json_grown(evaluation, &Record::new(head, stored.clone(), key), is_new)?,
            _ => false,
        };
        if has_grown {
            check_document(evaluation, &key.clone(), head.kind)?;
        }
    }
    Ok(())
}

fn has_json_grown(evaluation: &Evaluation<'_>, record: &Record, is_new: bool) -> Result<bool, Stop> {
    // A document in chunks is one short text.
    let len = if record.head.chunked.is_some() { 0 } else { json::text_len(evaluation, record)? };
    if len < JSON_BYTES_MIN || is_new {
        return Ok(len >= JSON_BYTES_MIN);
    }
    let changed_bytes: usize = evaluation.changes.iter().map(Change::bytes_len).sum();
    // The text grows by less than twice the written bytes. So most writes need not read the old length.
    if len % JSON_STEP_BYTES >= 2 * changed_bytes {
        return Ok(false);
    }
    let old = Record::get(evaluation.view, record.data_key())?;
    let old_len = old.map_or(Ok(0), |old| json::text_len(evaluation, &old))?;
    Ok(len / JSON_STEP_BYTES > old_len / JSON_STEP_BYTES || (len >= old_len && changed_bytes >= JSON_STEP_BYTES))
}

fn check_document(evaluation: &mut Evaluation<'_>, data_key: &[u8], kind: Kind) -> Result<(), Stop> {
    let name = key::decode(data_key).map_err(|_| Record::corrupt(data_key))?.key;
    let mut indexes = definitions::all(evaluation)?;
    indexes.retain(|index| kind_of(index) == kind && index.prefixes().iter().any(|prefix| name.starts_with(prefix)));
    if indexes.is_empty() {
        return Ok(());
    }
    let (before, bytes_max) = (evaluation.view, evaluation.context.limits.reply_bytes_max.min(FIELD_VALUES_BYTES_MAX));
    let margin = if kind == Kind::Json { bytes_max / JSON_MARGIN_SHARE } else { 0 };
    let mut after = Block::with_meter(before, evaluation.context.meter);
    after.take(Outcome { changes: evaluation.changes.clone(), ..Outcome::unchanged(Reply::Null) });
    after.announce(Need::Values);
    for index in indexes {
        // A document that is left out already may still be changed, so that it can be repaired.
        if is_left_out(evaluation, (&after, bytes_max - margin), &index, &name)?
            && !is_left_out(evaluation, (before, bytes_max), &index, &name)?
        {
            let index = String::from_utf8_lossy(index.name());
            let text =
                format!("ERR the fields that the index '{index}' covers in this document need too much memory or work");
            return Err(Stop::own(OwnError::SearchCost, text));
        }
    }
    Ok(())
}

/// Whether an index would leave out the document that a view has, with so much memory for its covered fields.
fn is_left_out(
    evaluation: &mut Evaluation<'_>,
    (view, bytes_max): (&dyn View, usize),
    index: &IndexDefinition,
    name: &[u8],
) -> Result<bool, Stop> {
    let limits = &Limits { reply_bytes_max: bytes_max, ..evaluation.context.limits.clone() };
    let context = evaluation.context.borrowed();
    let reading = &Evaluation::new(view, Context { db: INDEXED_DB, limits, ..context });
    let reader = Reader::new(reading, index);
    let Some(loaded) = reader.load_covered(reading.open_unnamed(name)?)? else { return Ok(false) };
    match reader.conclude(index.is_beyond_limits(loaded.named(name), &reader)) {
        Err(Stop::Own(OwnError::SearchCost, _)) => Ok(true),
        verdict => verdict,
    }
}
