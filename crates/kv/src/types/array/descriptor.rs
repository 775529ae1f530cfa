//! The generic operations on arrays: encoding, size, DUMP and RESTORE.

use std::ops::ControlFlow;

use dstore_rdb::{ArrayHeader, ArrayPart, ArrayReader, ArrayWriter};

use super::{Array, ELEMENT_WORK, Filler, Span};
use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, ReplyRoom, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::descriptor::Descriptor;
use crate::types::payload::{Dumped, refuse, refuse_empty};

/// About the stored bytes of an element besides its value, with its share of its leaf's key.
const ELEMENT_OVERHEAD_BYTES: u64 = 4;

/// The most bytes that an element has in a payload besides its value: its index, type and length.
const ELEMENT_BYTES_MAX: usize = 16;

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |_, _, _| Ok("sliced-array"),
    member_bytes: |evaluation, _, key, _| {
        let elements = Array::open(evaluation, key)?.elements;
        Ok(elements.bytes + elements.count * ELEMENT_OVERHEAD_BYTES)
    },
    dump,
    recognizes: |dumped| ArrayReader::recognizes(dumped.bytes),
    restore,
    each_element: None,
    each_sortable: None,
    count_in_head: None,
    after_removal: None,
};

fn dump(evaluation: &Evaluation<'_>, _: Record, key: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
    let Array { elements, cursor, .. } = Array::open(evaluation, key)?;
    let mut writer = ArrayWriter::new(ArrayHeader { count: elements.count, cursor });
    let mut room = ReplyRoom::new(evaluation);
    elements.each(Span::ALL, &mut |index, value| {
        room.take_bytes(value.len() + ELEMENT_BYTES_MAX)?;
        evaluation.spend(ELEMENT_WORK)?;
        writer.push(index, value);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(Some(writer.finish()))
}

fn restore(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    dumped: Dumped<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let (mut array, mut filler) = (Array::new(slot, expires_at_ms), Filler::default());
    let mut reader = ArrayReader::new(evaluation.context.limits.value_bytes_max);
    let mut rest = dumped.value();
    while let Some(part) = reader.next(&mut rest).map_err(refuse)? {
        match part {
            ArrayPart::Header(header) => array.cursor = header.cursor,
            ArrayPart::Element { index, value } => {
                evaluation.spend(value.len())?;
                filler.push(evaluation, &mut array, index, value)?;
            }
        }
    }
    if !reader.is_complete() {
        return Err(Stop::error(errors::BAD_FORMAT));
    }
    filler.finish(evaluation, &mut array)?;
    refuse_empty(array.elements.count)?;
    array.store(evaluation)
}
