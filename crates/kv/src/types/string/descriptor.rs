//! The generic operations on strings: encoding, size, DUMP and RESTORE.

use bytes::Bytes;
use dstore_rdb::{Element, Kind, dump_string};

use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::descriptor::Descriptor;
use crate::types::payload::{Dumped, refuse};

/// Longest string that Redis allocates together with its header.
const EMBEDDED_BYTES_MAX: usize = 44;
/// Longest text that Redis stores as a number.
const NUMBER_BYTES_MAX: usize = 20;

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding,
    // The head's length includes the chunks.
    member_bytes: |_, _, _, _| Ok(0),
    dump: |evaluation, record, _| Ok(Some(dump_string(&record.into_value(evaluation.view)?))),
    recognizes: |dumped| dumped.reader.kind() == Kind::String,
    restore,
    each_element: None,
    each_sortable: None,
    count_in_head: None,
    after_removal: None,
};

fn encoding(evaluation: &Evaluation<'_>, record: &Record, _: &[u8]) -> Result<&'static str, Stop> {
    if record.len() <= NUMBER_BYTES_MAX && parse_i64(&record.value(evaluation.view)?).is_some() {
        return Ok("int");
    }
    Ok(if record.len() <= EMBEDDED_BYTES_MAX { "embstr" } else { "raw" })
}

fn restore(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    mut dumped: Dumped<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    evaluation.spend(dumped.reader.bitmap_bytes())?;
    let Some(Element::String(string)) = dumped.reader.next().map_err(refuse)? else {
        return Err(Stop::error(errors::BAD_FORMAT));
    };
    let string = string.text();
    // A short payload may decompress to a long value.
    evaluation.spend(string.len())?;
    evaluation.put(&slot, &Bytes::copy_from_slice(&string), expires_at_ms).map(drop)
}
