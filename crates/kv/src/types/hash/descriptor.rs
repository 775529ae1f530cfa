//! The generic operations on hashes: encoding, size, DUMP and RESTORE.

use std::ops::ControlFlow;

use dstore_rdb::{Dialect, Element, Kind, REDIS_FIELD_DEADLINE_MS_MAX, Shape};

use super::Hash;
use crate::eval::deadline::check_absolute;
use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::types::collection::members::member_count;
use crate::types::descriptor::{Descriptor, Sink, sampled_member_bytes};
use crate::types::payload::{Dumped, Payload, refuse, refuse_empty};

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |evaluation, _, key| Ok(Hash::open(evaluation, key)?.encoding()),
    member_bytes: |evaluation, record, key, samples| {
        sampled_member_bytes(evaluation, record, Hash::open(evaluation, key)?.len(), samples)
    },
    dump: |evaluation, _, key| dump_hash(evaluation, &Hash::open(evaluation, key)?),
    recognizes: |dumped| dumped.reader.kind() == Kind::Hash,
    restore,
    each_element: Some(|evaluation, key, sink| {
        each_field(evaluation, &Hash::open(evaluation, key)?, sink).map(|()| None)
    }),
    each_sortable: None,
    count_in_head: Some(member_count),
    after_removal: None,
};

/// None if all fields have expired: such a hash is not there any more, and has no payload.
fn dump_hash(evaluation: &Evaluation<'_>, hash: &Hash<'_>) -> Result<Option<Vec<u8>>, Stop> {
    let (mut shape, mut dialect) = (Shape::new(Kind::Hash, 0), Dialect::Redis);
    hash.each(evaluation, &mut |_, field| {
        shape.len += 1;
        if field.deadline_ms > Some(REDIS_FIELD_DEADLINE_MS_MAX) {
            dialect = Dialect::Valkey;
        }
        shape.earliest_deadline_ms = shape.earliest_deadline_ms.into_iter().chain(field.deadline_ms).min();
        Ok(ControlFlow::Continue(()))
    })?;
    if shape.len == 0 {
        return Ok(None);
    }
    let mut out = Payload::in_dialect(evaluation, shape, dialect)?;
    each_field(evaluation, hash, &mut |element| out.push(element))?;
    Ok(Some(out.finish()))
}

fn restore(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    mut dumped: Dumped<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let mut hash = Hash::new(slot);
    hash.expires_at_ms = expires_at_ms;
    let mut has_expired = false;
    while let Some(Element::Field { name, value, deadline_ms }) = dumped.reader.next().map_err(refuse)? {
        evaluation.spend(name.text().len() + value.text().len())?;
        if evaluation.has_passed(deadline_ms)? {
            check_absolute(evaluation, deadline_ms.unwrap_or(0))?;
            has_expired = true;
            continue;
        }
        let before = hash.len();
        hash.put(evaluation, &name.text(), &value.text(), deadline_ms)?;
        if hash.len() == before {
            return Err(Stop::error(errors::BAD_FORMAT));
        }
    }
    if !has_expired {
        refuse_empty(hash.len())?;
    }
    hash.store(evaluation)
}

fn each_field(evaluation: &Evaluation<'_>, hash: &Hash<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    hash.each(evaluation, &mut |name, field| {
        let (name, value) = (name.into(), field.value.into());
        sink(Element::Field { name, value, deadline_ms: field.deadline_ms }).map(ControlFlow::Continue)
    })
}
