//! Rewrites payloads for Redis 7.0, which lacks two types of Redis 7.2: sets in a listpack, and streams whose consumers have two times.

use crate::error::RdbError;
use crate::payload::{PayloadReader, seal_payload};
use crate::stream_payload::{PLAIN, without_active_times};
use crate::value::{Dialect, Kind, Packing, Shape, ValueWriter};

const SET_IN_LISTPACK: u8 = 20;

/// The payload in a type that Redis 7.0 has. None unless it has one of the two types that Redis 7.2 has added.
///
/// # Errors
///
/// The payload is damaged.
pub fn downgrade_for_redis_7_0(payload: &[u8]) -> Result<Option<Vec<u8>>, RdbError> {
    match payload.first() {
        Some(&SET_IN_LISTPACK) => unpack_set(payload).map(Some),
        Some(number) if *number == PLAIN.0 => without_active_times(payload).map(Some),
        _ => Ok(None),
    }
}

fn unpack_set(payload: &[u8]) -> Result<Vec<u8>, RdbError> {
    let (mut reader, mut shape) = (PayloadReader::new(payload, usize::MAX)?, Shape::new(Kind::Set, 0));
    while reader.next()?.is_some() {
        shape.len += 1;
    }
    let (mut reader, mut out) = (PayloadReader::new(payload, usize::MAX)?, Vec::new());
    let packing = Packing { set_max_listpack_entries: 0, ..Packing::default() };
    let mut writer = ValueWriter::new(shape, Dialect::Common, packing, &mut out)?;
    while let Some(member) = reader.next()? {
        writer.push(member, &mut out);
    }
    let version = writer.finish(&mut out);
    seal_payload(&mut out, version);
    Ok(out)
}
