//! Lists the entries, groups, consumers and pending entries that single records of a stream hold, for readers of the log.

use std::collections::BTreeMap;

use dstore_rdb::{ElementId, StreamId, StreamNode};

use super::decode;
use super::tables::numbers;
use crate::types::collection::records::Table;

/// The names of groups, by their numbers.
pub(crate) type GroupNames = BTreeMap<u64, Vec<u8>>;

/// The number of the group that a record of [`Table::Groups`] describes.
pub(crate) fn group_number(record: &[u8]) -> Option<u64> {
    numbers(record).map(|([number], _)| number)
}

/// Visits the entries in a stream's head. `fields` is what follows its flags.
pub(crate) fn each_in_head(fields: &[u8], visit: &mut dyn FnMut(ElementId<'_>)) {
    if let Some((.., Some(last))) = decode(fields) {
        last.tail.as_node().entries().for_each(|entry| visit(ElementId::Entry(entry.id)));
    }
}

/// Visits the elements in the record at `place` in a table. Skips those of a group that `groups` does not name.
pub(crate) fn each_in_record(
    (table, place): (u8, &[u8]),
    record: &[u8],
    groups: &GroupNames,
    visit: &mut dyn FnMut(ElementId<'_>),
) {
    let id_in = |bytes: &[u8]| bytes.try_into().ok().map(StreamId::from_bytes);
    let in_group = numbers(place).and_then(|([number], rest)| Some((&groups.get(&number)?[..], rest)));
    if table == Table::Nodes as u8
        && let Some(first_id) = id_in(place)
    {
        StreamNode::trusted(first_id, record).entries().for_each(|entry| visit(ElementId::Entry(entry.id)));
    } else if table == Table::Groups as u8 {
        visit(ElementId::Group(place));
    } else if table == Table::Consumers as u8
        && let Some((group, name)) = in_group
    {
        visit(ElementId::Consumer(group, name));
    } else if table == Table::Pending as u8
        && let Some((group, id)) = in_group.and_then(|(group, id)| Some((group, id_in(id)?)))
    {
        visit(ElementId::Pending(group, id));
    }
}
