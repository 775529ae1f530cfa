//! The generic operations on lists: encoding, size, DUMP and RESTORE.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_rdb::{Element, Kind, Shape};

use super::List;
use super::ends::End;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::descriptor::{Descriptor, Sink, SortSink};
use crate::types::payload::{Dumped, Payload, refuse, refuse_empty};

pub(crate) const DESCRIPTOR: Descriptor = Descriptor {
    encoding: |evaluation, _, key| Ok(List::open(evaluation, key)?.encoding(evaluation.context.limits)),
    member_bytes: |evaluation, _, key, _| Ok(List::open(evaluation, key)?.bytes() as u64),
    dump,
    recognizes: |dumped| dumped.reader.kind() == Kind::List,
    restore,
    each_element: Some(|evaluation, key, sink| each_item(&List::open(evaluation, key)?, sink).map(|()| None)),
    each_sortable: Some(each_sortable),
    count_in_head: None,
    after_removal: None,
};

fn dump(evaluation: &Evaluation<'_>, _: Record, key: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
    let list = List::open(evaluation, key)?;
    let mut out = Payload::new(evaluation, Shape::new(Kind::List, list.len()))?;
    each_item(&list, &mut |element| out.push(element))?;
    Ok(Some(out.finish()))
}

fn restore(
    evaluation: &mut Evaluation<'_>,
    slot: Slot,
    mut dumped: Dumped<'_>,
    expires_at_ms: Option<u64>,
) -> Result<(), Stop> {
    let mut list = List::new(slot);
    list.expires_at_ms = expires_at_ms;
    while let Some(Element::Item(item)) = dumped.reader.next().map_err(refuse)? {
        evaluation.spend(item.text().len())?;
        list.push(evaluation, End::Back, &item.text())?;
    }
    refuse_empty(list.len())?;
    list.store(evaluation)
}

fn each_item(list: &List<'_>, sink: &mut Sink<'_>) -> Result<(), Stop> {
    list.each(0, false, &mut |item| sink(Element::Item(item.into())).map(ControlFlow::Continue))
}

fn each_sortable(evaluation: &Evaluation<'_>, key: &[u8], visit: &mut SortSink<'_>) -> Result<(), Stop> {
    List::open(evaluation, key)?
        .each(0, false, &mut |element| visit(Bytes::copy_from_slice(element)).map(ControlFlow::Continue))
}
