//! Decodes one record of a [`MemberTable`](super::MemberTable) by itself, for tools that read the log.

use super::{page, split_place};
use crate::types::collection::records::Table;

/// The name and data of each member that a sub-record of a hash, set or sorted set stores or hides. `place` is the end of the record's key,
/// from its table on. Other records, such as tombstones, may override these members.
pub fn members_in_record<'a>(place: &'a [u8], record: &'a [u8]) -> Vec<(&'a [u8], &'a [u8])> {
    match place.split_first() {
        Some((&table, place)) if table == Table::Members as u8 || table == Table::Tombstones as u8 => {
            vec![(split_place(place).1, record)]
        }
        Some((&table, _)) if table == Table::MemberPages as u8 => {
            page::entries(record.get(1..).unwrap_or_default()).map(|entry| (entry.name, entry.data)).collect()
        }
        _ => Vec::new(),
    }
}
