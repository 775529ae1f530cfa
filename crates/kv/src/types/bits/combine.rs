//! BITOP: combines whole values bit by bit. Reads the sources piece by piece, so memory is bounded by two values.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::layout::head::Kind;
use fearless_simd::{Level, dispatch};

use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, Slot};
use crate::eval::pass::Pass;
use crate::eval::stop::Stop;
use crate::eval::value::{Record, WHOLE_BYTES_MAX};
use crate::eval::view::View;

/// The most that BITOP changes in the old value. Such changes share one log entry, whereas a new value can be staged in many.
const IN_PLACE_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// In the first source, and in no other.
    Diff,
    /// Not in the first source, but in another.
    Diff1,
    /// In the first source, and in another.
    AndOr,
    /// In exactly one source.
    One,
}

/// `BITOP AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE destkey key ...`: missing keys and bytes count as zeros. Returns the length of the result.
pub(crate) fn bitop(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let name = command.args[1].to_ascii_uppercase();
    let operation = match name.as_slice() {
        b"AND" => Operation::And,
        b"OR" => Operation::Or,
        b"XOR" => Operation::Xor,
        b"NOT" => Operation::Not,
        b"DIFF" => Operation::Diff,
        b"DIFF1" => Operation::Diff1,
        b"ANDOR" => Operation::AndOr,
        b"ONE" => Operation::One,
        _ => return Err(Stop::error(errors::SYNTAX)),
    };
    let sources = &command.args[3..];
    if operation == Operation::Not && sources.len() != 1 {
        return Err(Stop::error("ERR BITOP NOT must be called with a single source key."));
    }
    if matches!(operation, Operation::Diff | Operation::Diff1 | Operation::AndOr) && sources.len() < 2 {
        let text = format!("ERR BITOP {} must be called with at least two source keys.", name.escape_ascii());
        return Err(Stop::Reply(Reply::error(text)));
    }
    let result = combine(evaluation, operation, sources)?;
    let slot = evaluation.open(&command.args[2])?;
    // The result is no longer than the longest source, so its length needs no check.
    let len = result.len();
    if len > WHOLE_BYTES_MAX {
        store_long(evaluation, &slot, &result.into())?;
    } else if len > 0 {
        evaluation.put_unbounded(&slot, &result, None)?;
    } else if slot.live().is_some() {
        evaluation.remove(&slot);
    }
    Ok(Reply::Integer(len as i64))
}

/// Stores a result in chunks. Applications compute the same destination again and again, from sources that have changed little. So if only
/// a few chunks differ from the old value, only these are written.
fn store_long(evaluation: &mut Evaluation<'_>, slot: &Slot, result: &Bytes) -> Result<u64, Stop> {
    // Fetching the old value from another node would cost more than writing the new one.
    if evaluation.view.remote().is_none()
        && let Some(old) = slot.live().filter(|old| old.head.kind == Kind::String && old.len() == result.len())
        && let Some(chunked) = old.head.chunked
        && let Some(changed) = changed_chunks(evaluation.view, old, result, chunked.bits)?
    {
        return evaluation.put_chunks(slot, chunked, changed.into_iter(), None);
    }
    evaluation.put_long(slot, result, None)
}

/// The chunks of `new` that differ from a string of the same length, by index. None if they exceed [`IN_PLACE_BYTES_MAX`].
fn changed_chunks(view: &dyn View, old: &Record, new: &[u8], bits: u8) -> Result<Option<BTreeMap<usize, Bytes>>, Stop> {
    let (mut indexes, chunks_max) = (BTreeSet::new(), IN_PLACE_BYTES_MAX >> bits);
    Pass::Search.over(view, old, 0..new.len(), &mut |at, piece| {
        let end = at + piece.len();
        if *piece != new[at..end] {
            indexes.extend(at >> bits..=(end - 1) >> bits);
        }
        if indexes.len() > chunks_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    // A slice would keep the whole result in memory until the entry is applied.
    let copy = |index: usize| (index, Bytes::copy_from_slice(&new[index << bits..new.len().min((index + 1) << bits)]));
    Ok((indexes.len() <= chunks_max).then(|| indexes.into_iter().map(copy).collect()))
}

fn combine(evaluation: &Evaluation<'_>, operation: Operation, sources: &[Bytes]) -> Result<Vec<u8>, Stop> {
    // `others` has the bits of all sources but the first; for ONE, the bits that came twice.
    let (mut result, mut others) = (Vec::new(), Vec::new());
    let has_others = matches!(operation, Operation::Diff1 | Operation::AndOr | Operation::One);
    let mut common_len = usize::MAX;
    for (number, key) in sources.iter().enumerate() {
        let record = evaluation.read_as(Kind::String, key)?;
        let len = record.as_ref().map_or(0, Record::len);
        // Work that is too long for its meter ends before it allocates.
        if record.as_ref().is_some_and(|record| record.chunks().is_some()) {
            evaluation.context.meter.expect(len as u64)?;
            evaluation.context.meter.hold(len)?;
        }
        result.reserve_exact(len.saturating_sub(result.len()));
        if number > 0 {
            result.resize(result.len().max(len), 0);
            others.resize(if has_others { result.len() } else { 0 }, 0);
        }
        common_len = common_len.min(len);
        let Some(record) = record else { continue };
        Pass::Copy.over(evaluation.view, &record, 0..len, &mut |at, piece| {
            match operation {
                _ if number == 0 => result.extend_from_slice(piece),
                Operation::And => merge(&mut result[at..], piece, |left, right| left & right),
                Operation::Or => merge(&mut result[at..], piece, |left, right| left | right),
                Operation::Xor | Operation::Not => merge(&mut result[at..], piece, |left, right| left ^ right),
                Operation::Diff => merge(&mut result[at..], piece, |left, right| left & !right),
                Operation::Diff1 | Operation::AndOr => merge(&mut others[at..], piece, |left, right| left | right),
                Operation::One => {
                    for ((seen, twice), new) in result[at..].iter_mut().zip(&mut others[at..]).zip(piece) {
                        *twice |= *seen & new;
                        *seen |= new;
                    }
                }
            }
            ControlFlow::Continue(())
        })?;
    }
    match operation {
        Operation::And => result[common_len..].fill(0),
        Operation::Or | Operation::Xor | Operation::Diff => {}
        Operation::Not => result.iter_mut().for_each(|byte| *byte = !*byte),
        Operation::One => merge(&mut result, &others, |left, right| left & !right),
        Operation::Diff1 => merge(&mut result, &others, |left, right| !left & right),
        Operation::AndOr => merge(&mut result, &others, |left, right| left & right),
    }
    Ok(result)
}

/// Combines `source` into the first bytes of `result`.
fn merge(result: &mut [u8], source: &[u8], combine: impl Fn(u8, u8) -> u8) {
    dispatch!(Level::new(), _simd => {
        for (left, right) in result.iter_mut().zip(source) {
            *left = combine(*left, *right);
        }
    });
}
