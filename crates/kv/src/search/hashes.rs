//! Reads some fields of a hash, at a cost that does not grow with its other fields.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_search::FieldsToLoad;
use dstore_storage::layout::head::Head;

use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::meter::RECORD_BYTES;
use crate::eval::stop::Stop;
use crate::types::hash::Hash;

/// A large hash is scanned if the named fields outnumber its own by more than this. Most lookups would find nothing.
const MISSING_FIELDS_MAX: u64 = 64;

/// Fields with their values.
pub(super) type Pairs = Vec<(Bytes, Bytes)>;

/// Is told the memory of the fields so far, and may end the read.
type Hold<'a> = &'a dyn Fn(usize) -> Result<(), Stop>;

/// These fields of the hash in a slot; none if all its fields have expired.
pub(super) fn read(
    evaluation: &Evaluation<'_>,
    slot: Slot,
    head: &Head,
    fields: &FieldsToLoad,
    hold: Hold<'_>,
) -> Result<Option<Pairs>, Stop> {
    let (hash, named) = (Hash::of(evaluation, slot)?, fields.names().len() as u64);
    let scanned = if head.generation.is_none() || head.chunked.is_some() || fields.is_whole_hash() {
        scan(evaluation, &hash, fields, u64::MAX, hold)?
    } else if named > hash.len() + MISSING_FIELDS_MAX {
        scan(evaluation, &hash, fields, named * RECORD_BYTES, hold)?
    } else {
        None
    };
    let pairs = scanned.map_or_else(|| look_up(evaluation, &hash, fields, hold), Ok)?;
    let mut exists = !pairs.is_empty() || !evaluation.has_passed(head.members_expire_from_ms)?;
    if !exists {
        hash.each(evaluation, &mut |_, _| {
            exists = true;
            Ok(ControlFlow::Break(()))
        })?;
    }
    Ok(exists.then_some(pairs))
}

/// Gives up when it has passed over more than `skipped_bytes_max` of other fields.
fn scan(
    evaluation: &Evaluation<'_>,
    hash: &Hash<'_>,
    fields: &FieldsToLoad,
    skipped_bytes_max: u64,
    hold: Hold<'_>,
) -> Result<Option<Pairs>, Stop> {
    let (mut pairs, mut bytes, mut skipped_bytes) = (Vec::new(), 0, 0);
    hash.each(evaluation, &mut |name, field| {
        if fields.has(name) {
            bytes += bytes_of(name, field.value);
            hold(bytes)?;
            pairs.push((Bytes::copy_from_slice(name), Bytes::copy_from_slice(field.value)));
        } else {
            skipped_bytes += bytes_of(name, field.value) as u64;
        }
        Ok(if skipped_bytes > skipped_bytes_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok((skipped_bytes <= skipped_bytes_max).then_some(pairs))
}

fn look_up(evaluation: &Evaluation<'_>, hash: &Hash<'_>, fields: &FieldsToLoad, hold: Hold<'_>) -> Result<Pairs, Stop> {
    let (mut pairs, mut bytes) = (Vec::new(), 0);
    for name in fields.names() {
        if let Some(field) = hash.get(evaluation, name)? {
            bytes += bytes_of(name, &field.value);
            hold(bytes)?;
            pairs.push((name.clone(), field.value));
        }
    }
    Ok(pairs)
}

fn bytes_of(name: &[u8], value: &[u8]) -> usize {
    name.len() + value.len() + 2 * size_of::<Bytes>()
}
