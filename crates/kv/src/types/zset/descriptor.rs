//! The generic operations on sorted sets: encoding, size, DUMP and RESTORE.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_rdb::{Element, Kind, Shape};

use super::SortedSet;
use super::place::END;
use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::members::member_count;
use crate::types::descriptor::{Descriptor, Sink, SortSink, sampled_member_bytes};
use crate::types::payload::{Dumped, Payload, refuse, refuse_empty};

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |evaluation, _, key| Ok(SortedSet::open(evaluation, key)?.encoding()),
    // Each member is stored twice: by hash and by score.
    member_bytes: |evaluation, record, key, samples| {
        Ok(sampled_member_bytes(evaluation, record, SortedSet::open(evaluation, key)?.len(), samples)? * 2)
    },
    dump,
    recognizes: |dumped| dumped.reader.kind() == Kind::SortedSet,
    restore,
    each_element: Some(|evaluation, key, sink| each_scored(&SortedSet::open(evaluation, key)?, sink).map(|()| None)),
    each_sortable: Some(each_sortable),
    count_in_head: Some(member_count),
    after_removal: None,
};

fn dump(evaluation: &Evaluation<'_>, _: Record, key: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
    let set = SortedSet::open(evaluation, key)?;
    let mut out = Payload::new(evaluation, Shape::new(Kind::SortedSet, set.len()))?;
    each_scored(&set, &mut |element| out.push(element))?;
    Ok(Some(out.finish()))
}

fn restore(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    mut dumped: Dumped<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let mut set = SortedSet::new(slot);
    set.expires_at_ms = expires_at_ms;
    let mut members = BTreeMap::new();
    while let Some(Element::Scored { member, score }) = dumped.reader.next().map_err(refuse)? {
        evaluation.spend(member.text().len())?;
        if members.insert(Bytes::copy_from_slice(&member.text()), score).is_some() {
            return Err(Stop::error(errors::BAD_FORMAT));
        }
    }
    set.fill(evaluation, members)?;
    refuse_empty(set.len())?;
    set.store(evaluation)
}

fn each_scored(set: &SortedSet<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    set.each((&[], END), true, (0, u64::MAX), &mut |member, score| {
        sink(Element::Scored { member: member.into(), score })
    })
}

fn each_sortable(evaluation: &Evaluation<'_>, key: &[u8], visit: &mut SortSink<'_>) -> Result<(), Stop> {
    SortedSet::open(evaluation, key)?
        .each((&[], END), false, (0, u64::MAX), &mut |member, _| visit(Bytes::copy_from_slice(member)))
}
