//! The generic operations on sets: encoding, size, DUMP and RESTORE.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_rdb::{Element, Kind, Shape};

use super::Set;
use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::members::member_count;
use crate::types::descriptor::{Descriptor, Sink, SortSink, sampled_member_bytes};
use crate::types::payload::{Dumped, Payload, refuse, refuse_empty};

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |evaluation, _, key| Ok(Set::open(evaluation, key)?.encoding()),
    member_bytes: |evaluation, record, key, samples| {
        sampled_member_bytes(evaluation, record, Set::open(evaluation, key)?.len(), samples)
    },
    dump,
    recognizes: |dumped| dumped.reader.kind() == Kind::Set,
    restore,
    each_element: Some(|evaluation, key, sink| each_member(&Set::open(evaluation, key)?, sink).map(|()| None)),
    each_sortable: Some(each_sortable),
    count_in_head: Some(member_count),
    after_removal: None,
};

fn dump(evaluation: &Evaluation<'_>, _: Record, key: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
    let set = Set::open(evaluation, key)?;
    let mut out = Payload::new(evaluation, Shape::new(Kind::Set, set.len()))?;
    each_member(&set, &mut |element| out.push(element))?;
    Ok(Some(out.finish()))
}

fn restore(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    mut dumped: Dumped<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let mut set = Set::new(slot);
    set.expires_at_ms = expires_at_ms;
    while let Some(Element::Member(member)) = dumped.reader.next().map_err(refuse)? {
        evaluation.spend(member.text().len())?;
        if !set.add(evaluation, &member.text())? {
            return Err(Stop::error(errors::BAD_FORMAT));
        }
    }
    refuse_empty(set.len())?;
    set.store(evaluation)
}

fn each_member(set: &Set<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    set.each(&mut |member| sink(Element::Member(member.into())).map(ControlFlow::Continue))
}

fn each_sortable(evaluation: &Evaluation<'_>, key: &[u8], visit: &mut SortSink<'_>) -> Result<(), Stop> {
    match Set::open(evaluation, key)? {
        // These few members must come in the order of their numbers.
        set if set.encoding() == "intset" => set.all(evaluation)?.into_iter().try_for_each(visit),
        set => set.each(&mut |member| visit(Bytes::copy_from_slice(member)).map(ControlFlow::Continue)),
    }
}
