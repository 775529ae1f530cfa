//! BITOP: combines whole values bit by bit. Reads the sources piece by piece, so memory is bounded by two values.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::ops::{BitAnd, BitOr, BitXor, ControlFlow, Not, Range};

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::layout::Chunked;
use dstore_storage::layout::head::Kind;
use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, u8x64};

use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, Slot};
use crate::eval::pass::{LOOKED_UP_BYTES_MAX, Pass};
use crate::eval::stop::Stop;
use crate::eval::value::{Record, WHOLE_BYTES_MAX};

/// The most that BITOP changes in the old value. Such changes share one log entry, whereas a new value can be staged in many.
const IN_PLACE_BYTES_MAX: usize = 256 << 10;

/// With more sources, BITOP always writes a new value: it would have to keep all their heads in memory.
const IN_PLACE_SOURCES_MAX: usize = 64;

/// So much of the result is computed and compared at a time, so that it stays in the processor's cache.
const COMPARED_BYTES: usize = 64 << 10;

static ONES: [u8; 4 << 10] = [u8::MAX; _];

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
    let records = sources.iter().map(|key| evaluation.read_as(Kind::String, key));
    let (slot, result) = if sources.len() <= IN_PLACE_SOURCES_MAX {
        let records = records.collect::<Result<Vec<_>, _>>()?;
        let slot = evaluation.open(&command.args[2])?;
        if let Some((chunked, changed)) = changed_chunks(evaluation, operation, &records, &slot)? {
            evaluation.put_chunks(&slot, chunked, changed.into_iter(), None)?;
            return Ok(Reply::Integer(chunked.len.cast_signed()));
        }
        (slot, combine(evaluation, operation, records.into_iter().map(Ok), 0..usize::MAX)?)
    } else {
        let result = combine(evaluation, operation, records, 0..usize::MAX)?;
        (evaluation.open(&command.args[2])?, result)
    };
    // The result is no longer than the longest source, so its length needs no check.
    let len = result.len();
    if len > WHOLE_BYTES_MAX {
        evaluation.put_long(&slot, &result.into(), None)?;
    } else if len > 0 {
        evaluation.put_unbounded(&slot, &result, None)?;
    } else if slot.live().is_some() {
        evaluation.remove(&slot);
    }
    Ok(Reply::Integer(len as i64))
}

/// Chunks with their indexes.
type Indexed = Vec<(usize, Bytes)>;

/// Applications compute the same destination again and again, from sources that have changed little. So this computes the result piece by
/// piece, and returns the chunks that differ from the old value. None if the lengths differ, or the changes exceed [`IN_PLACE_BYTES_MAX`].
fn changed_chunks(
    evaluation: &Evaluation<'_>,
    operation: Operation,
    sources: &[Option<Record>],
    destination: &Slot,
) -> Result<Option<(Chunked, Indexed)>, Stop> {
    let len = sources.iter().flatten().map(Record::len).max().unwrap_or(0);
    let old = destination.live().filter(|old| old.head.kind == Kind::String && old.len() == len);
    // Fetching the old value from another node would cost more than writing the new one.
    let old = old.filter(|_| len > WHOLE_BYTES_MAX && evaluation.view.remote().is_none());
    let Some((old, chunked)) = old.and_then(|old| Some((old, old.head.chunked?))) else { return Ok(None) };
    let (bits, mut changed) = (chunked.size_bits(), Indexed::new());
    // Longer sources must be scanned, so that they evict nothing from the cache.
    let step = if len > LOOKED_UP_BYTES_MAX { len } else { COMPARED_BYTES.max(1 << bits) };
    for start in (0..len).step_by(step) {
        let window = start..len.min(start + step);
        let records = sources.iter().map(|record| Ok(record.as_ref()));
        let (new, mut indexes) = (combine(evaluation, operation, records, window.clone())?, BTreeSet::new());
        let is_too_much = |indexes: &BTreeSet<usize>| changed.len() + indexes.len() > IN_PLACE_BYTES_MAX >> bits;
        Pass::Search.over(evaluation.view, old, window, &mut |at, piece| {
            if *piece != new[at - start..][..piece.len()] {
                indexes.extend(at >> bits..=(at + piece.len() - 1) >> bits);
            }
            if is_too_much(&indexes) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if is_too_much(&indexes) {
            return Ok(None);
        }
        let chunk_at = |index: usize| new[(index << bits) - start..].chunks(1 << bits).next().unwrap_or_default();
        changed.extend(indexes.into_iter().map(|index| (index, Bytes::copy_from_slice(chunk_at(index)))));
    }
    Ok(Some((chunked, changed)))
}

/// The bytes of the result that are within `window`.
fn combine<R: Borrow<Record>>(
    evaluation: &Evaluation<'_>,
    operation: Operation,
    sources: impl Iterator<Item = Result<Option<R>, Stop>>,
    window: Range<usize>,
) -> Result<Vec<u8>, Stop> {
    // `others` has the bits of all sources but the first; for ONE, the bits that came twice.
    let (mut result, mut others) = (Vec::new(), Vec::new());
    let has_others = matches!(operation, Operation::Diff1 | Operation::AndOr | Operation::One);
    let mut common_len = usize::MAX;
    for (number, record) in sources.enumerate() {
        let record = record?;
        let record: Option<&Record> = record.as_ref().map(Borrow::borrow);
        let len = record.map_or(0, Record::len).min(window.end).saturating_sub(window.start);
        // Work that is too long for its meter ends before it allocates.
        if record.is_some_and(|record| record.chunks().is_some()) {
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
        Pass::Copy.over(evaluation.view, record, window.start..window.start + len, &mut |at, piece| {
            let at = at - window.start;
            match operation {
                _ if number == 0 => result.extend_from_slice(piece),
                Operation::And => merge(&mut result[at..], piece, Merge::And),
                Operation::Or => merge(&mut result[at..], piece, Merge::Or),
                Operation::Xor | Operation::Not => merge(&mut result[at..], piece, Merge::Xor),
                Operation::Diff => merge(&mut result[at..], piece, Merge::AndNot),
                Operation::Diff1 | Operation::AndOr => merge(&mut others[at..], piece, Merge::Or),
                Operation::One => {
                    let mut twice = piece.to_vec();
                    merge(&mut twice, &result[at..], Merge::And);
                    merge(&mut others[at..], &twice, Merge::Or);
                    merge(&mut result[at..], piece, Merge::Or);
                }
            }
            ControlFlow::Continue(())
        })?;
    }
    match operation {
        Operation::And => result[common_len..].fill(0),
        Operation::Or | Operation::Xor | Operation::Diff => {}
        Operation::Not => result.chunks_mut(ONES.len()).for_each(|part| merge(part, &ONES, Merge::Xor)),
        Operation::One => merge(&mut result, &others, Merge::AndNot),
        Operation::Diff1 => merge(&mut result, &others, Merge::NotAnd),
        Operation::AndOr => merge(&mut result, &others, Merge::And),
    }
    Ok(result)
}

/// How the bits of a result and of a source are combined.
#[derive(Clone, Copy)]
enum Merge {
    And,
    Or,
    Xor,
    /// In the result, and not in the source.
    AndNot,
    /// In the source, and not in the result.
    NotAnd,
}

impl Merge {
    #[inline(always)]
    fn apply<T>(self, left: T, right: T) -> T
    where
        T: BitAnd<Output = T> + BitOr<Output = T> + BitXor<Output = T> + Not<Output = T>,
    {
        match self {
            Merge::And => left & right,
            Merge::Or => left | right,
            Merge::Xor => left ^ right,
            Merge::AndNot => left & !right,
            Merge::NotAnd => !left & right,
        }
    }
}

/// Combines the first bytes of `source` into those of `result`. The vectors are explicit, because a release build has failed to vectorize
/// the plain loop.
fn merge(result: &mut [u8], source: &[u8], how: Merge) {
    let len = result.len().min(source.len());
    let ((results, result_rest), (sources, source_rest)) = (result[..len].as_chunks_mut(), source[..len].as_chunks());
    dispatch!(Level::new(), simd => {
        for (left, right) in results.iter_mut().zip(sources) {
            how.apply(u8x64::load_array_ref(simd, left), u8x64::load_array_ref(simd, right)).store_array(left);
        }
    });
    for (left, right) in result_rest.iter_mut().zip(source_rest) {
        *left = how.apply(*left, *right);
    }
}
