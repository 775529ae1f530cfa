//! Payloads of hashes whose fields expire. Redis and Valkey each have their own form, and refuse the other's.

use crate::error::RdbError;
use crate::payload::{PayloadReader, seal_payload};
use crate::value::{Dialect, Element, Kind, Packing, Shape, ValueWriter};

/// The latest deadline that Redis gives a field, in the year 4199.
pub const REDIS_FIELD_DEADLINE_MS_MAX: u64 = (1 << 46) - 1;

/// Whether a DUMP payload has one of the types for hashes with deadlines.
pub fn has_field_deadlines(payload: &[u8]) -> bool {
    matches!(payload.first(), Some(22..=25))
}

/// The payload of a hash in this dialect, with each deadline passed through `choose`.
///
/// # Errors
///
/// The payload is damaged or no hash, the dialect has no deadlines, or the result is longer than `bytes_max`.
pub fn rewrite_hash(
    payload: &[u8],
    dialect: Dialect,
    bytes_max: usize,
    choose: &dyn Fn(u64) -> u64,
) -> Result<Vec<u8>, RdbError> {
    let (mut reader, mut shape) = (PayloadReader::new(payload, bytes_max)?, Shape::new(Kind::Hash, 0));
    while let Some(element) = reader.next()? {
        let Element::Field { deadline_ms, .. } = element else {
            return Err(RdbError::Malformed("the value is no hash"));
        };
        shape.len += 1;
        shape.earliest_deadline_ms = shape.earliest_deadline_ms.into_iter().chain(deadline_ms.map(choose)).min();
    }
    let (mut reader, mut out) = (PayloadReader::new(payload, bytes_max)?, Vec::new());
    let mut writer = ValueWriter::new(shape, dialect, Packing::default(), &mut out)?;
    while let Some(Element::Field { name, value, deadline_ms }) = reader.next()? {
        writer.push(Element::Field { name, value, deadline_ms: deadline_ms.map(choose) }, &mut out);
        if out.len() > bytes_max {
            return Err(RdbError::TooLong(out.len() as u64));
        }
    }
    let version = writer.finish(&mut out);
    seal_payload(&mut out, version);
    Ok(out)
}
