//! BITOP: combines whole values bit by bit. Reads one source at a time, so memory is bounded by three values.

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::layout::head::Kind;

use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::eval::value::WHOLE_BYTES_MAX;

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
        evaluation.put_long(&slot, &result.into(), None)?;
    } else if len > 0 {
        evaluation.put_unbounded(&slot, &result, None)?;
    } else if slot.live().is_some() {
        evaluation.remove(&slot);
    }
    Ok(Reply::Integer(len as i64))
}

fn combine(evaluation: &Evaluation<'_>, operation: Operation, sources: &[Bytes]) -> Result<Vec<u8>, Stop> {
    let read = |key: &Bytes| -> Result<Bytes, Stop> {
        let record = evaluation.read_as(Kind::String, key)?;
        Ok(record.map_or(Ok(Bytes::new()), |record| record.into_value(evaluation.view))?)
    };
    // `others` has the bits of all sources but the first; for ONE, the bits that came twice.
    let (mut result, mut others) = (Vec::from(read(&sources[0])?), Vec::new());
    for key in &sources[1..] {
        let source = read(key)?;
        match operation {
            Operation::And => merge(&mut result, &source, |left, right| left & right).fill(0),
            Operation::Or => _ = merge(&mut result, &source, |left, right| left | right),
            Operation::Xor | Operation::Not => _ = merge(&mut result, &source, |left, right| left ^ right),
            Operation::Diff | Operation::Diff1 | Operation::AndOr => {
                _ = merge(&mut others, &source, |left, right| left | right)
            }
            Operation::One => {
                others.resize(result.len(), 0);
                others
                    .iter_mut()
                    .zip(result.iter().zip(&source[..]))
                    .for_each(|(twice, (seen, new))| *twice |= seen & new);
                merge(&mut result, &source, |left, right| left | right);
            }
        }
    }
    match operation {
        Operation::And | Operation::Or | Operation::Xor => {}
        Operation::Not => result.iter_mut().for_each(|byte| *byte = !*byte),
        Operation::Diff | Operation::One => _ = merge(&mut result, &others, |left, right| left & !right),
        Operation::Diff1 => merge(&mut result, &others, |left, right| !left & right).fill(0),
        Operation::AndOr => merge(&mut result, &others, |left, right| left & right).fill(0),
    }
    Ok(result)
}

/// Combines `source` into `result`, which grows to its length. Returns the bytes of `result` beyond the source.
fn merge<'r>(result: &'r mut Vec<u8>, source: &[u8], combine: impl Fn(u8, u8) -> u8) -> &'r mut [u8] {
    result.resize(result.len().max(source.len()), 0);
    let (together, beyond) = result.split_at_mut(source.len());
    together.iter_mut().zip(source).for_each(|(left, right)| *left = combine(*left, *right));
    beyond
}
