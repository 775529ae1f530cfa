//! The commands that use an array's cursor: as the end of a log, or of a ring buffer.

use std::ops::ControlFlow;

use dstore_resp::Reply;
use smallvec::SmallVec;

use super::commands::{consecutive, parse_position, unsigned, values_or_nulls};
use super::tree::Edit;
use super::{Array, Elements, Filler, Span};
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;

/// `ARINSERT key value [value ...]`
pub(super) fn arinsert(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let mut array = Array::open(evaluation, &command.args[1])?;
    let edits =
        consecutive(array.cursor, &command.args[2..]).ok_or_else(|| Stop::error("ERR insert index overflow"))?;
    array.set(evaluation, &edits)?;
    array.cursor += edits.len() as u64;
    let last = array.cursor - 1;
    array.store(evaluation)?;
    Ok(unsigned(last))
}

/// `ARNEXT key`
pub(super) fn arnext(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let cursor = Array::open(evaluation, &command.args[1])?.cursor;
    Ok(if cursor == u64::MAX { Reply::Null } else { unsigned(cursor) })
}

/// `ARSEEK key index`
pub(super) fn arseek(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let cursor = parse_position(&command.args[2])?;
    let array = Array::open(evaluation, &command.args[1])?;
    if array.is_empty() {
        return Ok(Reply::Integer(0));
    }
    Array { cursor, ..array }.store(evaluation)?;
    Ok(Reply::Integer(1))
}

/// `ARRING key size value [value ...]`
pub(super) fn arring(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let size = match parse_i64(&command.args[2]).ok_or_else(|| Stop::error("ERR invalid size"))? {
        ..=0 => return Err(Stop::error("ERR size must be positive")),
        size => size.cast_unsigned(),
    };
    let mut array = Array::open(evaluation, &command.args[1])?;
    // The size is not stored. A ring has shrunk if it is longer, and has grown if it has wrapped around at a smaller size.
    let len = array.elements.len;
    if len > size || (len < size && (1..len).contains(&array.cursor)) {
        resize(evaluation, &mut array, size)?;
    }
    // Values that the same command would overwrite are left out.
    let values = &command.args[3..];
    let skipped = (values.len() as u64).saturating_sub(size);
    let indexes = (array.cursor % size + skipped..).map(|position| position % size);
    let edits = indexes.zip(&values[skipped as usize..]).map(|(index, value)| Edit::set(index, value));
    let mut edits = SmallVec::<[_; 2]>::from_iter(edits);
    let last = edits[edits.len() - 1].start;
    let wrapped = edits.partition_point(|edit| edit.start > last);
    edits.rotate_left(wrapped);
    array.set(evaluation, &edits)?;
    array.cursor = last + 1;
    array.store(evaluation)?;
    Ok(unsigned(last))
}

/// The `count` indexes before `end`, oldest first. Before index 0 comes the last index of the array.
fn latest(end: u64, count: u64, len: u64) -> [Span; 2] {
    let unwrapped = count.min(end);
    [len - (count - unwrapped)..len, end - unwrapped..end].map(|indexes| Span { indexes, is_reverse: false })
}

/// The number of elements from the end of these spans back to the first empty index.
fn count_unbroken(elements: &Elements<'_>, spans: [Span; 2]) -> Result<u64, Stop> {
    if elements.count == elements.len {
        return Ok(spans.iter().map(Span::len).sum());
    }
    let mut count = 0;
    for Span { indexes, .. } in spans.into_iter().rev() {
        let mut start = indexes.end;
        elements.tree.each(indexes.clone(), true, &mut |index, _| {
            if index + 1 != start {
                return Ok(ControlFlow::Break(()));
            }
            start = index;
            Ok(ControlFlow::Continue(()))
        })?;
        count += indexes.end - start;
        if start != indexes.start {
            break;
        }
    }
    Ok(count)
}

/// Keeps the latest elements of a ring, up to `size` and back to the first empty index, and moves them to its start.
fn resize<'a>(evaluation: &mut Evaluation<'a>, array: &mut Array<'a>, size: u64) -> Result<(), Stop> {
    let old = std::mem::take(&mut array.elements);
    let end = array.cursor.checked_sub(1).map_or(old.len, |last| last % old.len + 1);
    let kept = count_unbroken(&old, latest(end, size.min(old.len), old.len))?;
    let mut filler = Filler::default();
    array.cursor = 0;
    for span in latest(end, kept, old.len) {
        old.each(span, &mut |_, value| {
            array.cursor += 1;
            filler.push(evaluation, array, array.cursor - 1, value).map(ControlFlow::Continue)
        })?;
    }
    filler.finish(evaluation, array)
}

/// `ARLASTITEMS key count [REV]`
pub(super) fn arlastitems(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let count = match parse_i64(&command.args[2]).ok_or_else(|| Stop::error("ERR invalid COUNT"))? {
        ..=0 => return Ok(Reply::Array(Vec::new())),
        count => count.cast_unsigned(),
    };
    let is_reverse = match &command.args[3..] {
        [] => false,
        [word] if word.eq_ignore_ascii_case(b"rev") => true,
        [_] => return Err(Stop::error(errors::SYNTAX)),
        _ => return Err(Stop::Reply(command.spec.arity_error())),
    };
    let array = Array::open(evaluation, &command.args[1])?;
    let end = if array.cursor == 0 { array.elements.len } else { array.cursor };
    let spans = latest(end, count.min(array.elements.count), array.elements.len);
    let mut values = values_or_nulls(evaluation, &array, &spans)?;
    if is_reverse {
        values.reverse();
    }
    Ok(Reply::Array(values))
}
