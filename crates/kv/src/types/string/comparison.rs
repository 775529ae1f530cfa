//! Conditions on the value of a string, for SET and DELEX; and DIGEST, which stands for a value in them.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::layout::head::Kind;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use crate::eval::evaluation::{Command, Evaluation, Slot};
use crate::eval::pass::Pass;
use crate::eval::stop::Stop;
use crate::eval::value::Record;

const DIGEST_CHARS: usize = 16;

/// IFEQ, IFNE, IFDEQ or IFDNE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    by_digest: bool,
    wants_equal: bool,
}

impl Comparison {
    const EQUAL: Comparison = Comparison { by_digest: false, wants_equal: true };

    pub(crate) fn named(option: &[u8]) -> Option<Comparison> {
        [("IFEQ", false, true), ("IFNE", false, false), ("IFDEQ", true, true), ("IFDNE", true, false)]
            .into_iter()
            .find(|(name, ..)| option.eq_ignore_ascii_case(name.as_bytes()))
            .map(|(_, by_digest, wants_equal)| Comparison { by_digest, wants_equal })
    }

    /// Whether the string in a slot meets the condition. A missing key equals nothing.
    pub(crate) fn holds(self, evaluation: &Evaluation<'_>, slot: &Slot, given: &[u8]) -> Result<bool, Stop> {
        let is_equal = match slot.live() {
            None => false,
            Some(_) if self.by_digest && given.len() != DIGEST_CHARS => {
                return Err(Stop::error("ERR must be exactly 16 hexadecimal characters"));
            }
            Some(record) if self.by_digest => digest_of(evaluation, record)?.eq_ignore_ascii_case(given),
            // Compare lengths first, to avoid reading a long value.
            Some(record) => record.len() == given.len() && has_bytes(evaluation, record, given)?,
        };
        Ok(is_equal == self.wants_equal)
    }

    fn delete(self, evaluation: &mut Evaluation<'_>, slot: &Slot, given: &[u8]) -> Result<Reply, Stop> {
        let holds = self.holds(evaluation, slot, given)?;
        if holds {
            evaluation.remove(slot);
        }
        Ok(Reply::Integer(holds.into()))
    }
}

/// Whether a string equals `given`, which has the same length.
fn has_bytes(evaluation: &Evaluation<'_>, record: &Record, given: &[u8]) -> Result<bool, Stop> {
    let mut is_equal = true;
    Pass::Search.over(evaluation.view, record, 0..record.len(), &mut |at, piece| {
        is_equal = given[at..].starts_with(piece);
        if is_equal { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(is_equal)
}

fn digest_of(evaluation: &Evaluation<'_>, record: &Record) -> Result<Bytes, Stop> {
    let digest = if record.chunks().is_some() {
        let mut hasher = Xxh3Default::new();
        Pass::Reduce.over(evaluation.view, record, 0..record.len(), &mut |_, piece| {
            hasher.update(piece);
            ControlFlow::Continue(())
        })?;
        hasher.digest()
    } else {
        xxh3_64(record.behind_head())
    };
    Ok(format!("{digest:0DIGEST_CHARS$x}").into())
}

/// `DIGEST key`
pub(crate) fn digest(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let record = evaluation.read_as(Kind::String, &command.args[1])?;
    record.map_or(Ok(Reply::Null), |record| digest_of(evaluation, &record).map(Reply::Bulk))
}

/// `DELIFEQ key value`
pub(crate) fn delifeq(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let slot = evaluation.open_as(Kind::String, &command.args[1])?;
    Comparison::EQUAL.delete(evaluation, &slot, &command.args[2])
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`
pub(crate) fn delex(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let slot = evaluation.open(&command.args[1])?;
    match (&command.args[2..], slot.live().map(|record| record.head.kind)) {
        ([] | [_, _], None) => Ok(Reply::Integer(0)),
        ([], Some(_)) => {
            evaluation.remove(&slot);
            Ok(Reply::Integer(1))
        }
        ([option, given], Some(Kind::String)) => match Comparison::named(option) {
            Some(comparison) => comparison.delete(evaluation, &slot, given),
            None => Err(Stop::error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")),
        },
        ([_, _], Some(_)) => Err(Stop::error("ERR Key should be of string type if conditions are specified")),
        _ => Err(Stop::Reply(command.spec.arity_error())),
    }
}
