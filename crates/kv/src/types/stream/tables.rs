//! The records of groups and producers: numbers of 8 bytes and a name, under keys that begin with their owner's number.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use dstore_storage::Direction;

use crate::eval::stop::Stop;
use crate::types::collection::records::{Records, Table};

/// Called with each record of a table and the rest of its key.
pub(super) type VisitRecord<'v> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, Stop> + 'v;

/// Reads the leading 8-byte numbers of a record. Returns them and the rest.
pub(super) fn numbers<const N: usize>(record: &[u8]) -> Option<([u64; N], &[u8])> {
    let mut rest = record;
    let mut numbers = [0; N];
    for number in &mut numbers {
        let (bytes, behind) = rest.split_first_chunk::<8>()?;
        (*number, rest) = (u64::from_be_bytes(*bytes), behind);
    }
    Some((numbers, rest))
}

pub(super) fn encode(numbers: &[u64], rest: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(8 * numbers.len() + rest.len());
    numbers.iter().for_each(|number| out.extend_from_slice(&number.to_be_bytes()));
    out.extend_from_slice(rest);
    out.into()
}

pub(super) fn key(owner: u64, rest: &[u8]) -> Vec<u8> {
    [&owner.to_be_bytes()[..], rest].concat()
}

/// Visits an owner's records in a table between two places. Their keys are passed without the part up to the owner.
pub(super) fn walk(
    records: &Records<'_>,
    (table, owner): (Table, u64),
    (from, to): (&[u8], Option<&[u8]>),
    direction: Direction,
    visit: &mut VisitRecord<'_>,
) -> Result<(), Stop> {
    let (low, high) = (key(owner, from), to.map(|to| key(owner, to)));
    let behind = key(owner + 1, &[]);
    let high = high.as_ref().map_or(Bound::Excluded(&behind[..]), |high| Bound::Included(&high[..]));
    let mut ended = Ok(ControlFlow::Continue(()));
    records.scan(table, (Bound::Included(&low[..]), high), direction, &mut |place, record| {
        ended = visit(&place[8..], record);
        if matches!(ended, Ok(ControlFlow::Continue(()))) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    ended.map(|_| ())
}
