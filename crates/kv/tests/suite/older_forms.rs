//! Rewrites stored values into the forms of earlier releases. The product reads these forms, and no longer creates them.

use bytes::{BufMut, Bytes};
use dstore_storage::layout::head::{Head, Kind};
use dstore_storage::layout::{collection, key};

use crate::support::Store;

const SINGLE_MEMBERS: u8 = 1;
const GROUPS: u8 = 6;
const PENDING_ENTRIES: u8 = 8;
const MEMBER_PAGES: u8 = 35;
const POSTINGS: u8 = 37;

/// A value with sub-records.
struct Value {
    data_key: Bytes,
    head: Head,
    generation: u64,
    /// The bytes behind its head.
    fields: Bytes,
}

impl Value {
    fn all_of(store: &Store, kinds: &[Kind]) -> Vec<Value> {
        let heads = store.data.heads().into_iter();
        let wanted = heads.filter(|(.., head, _)| kinds.contains(&head.kind) && head.chunked.is_none());
        Vec::from_iter(wanted.filter_map(|(db, name, head, fields)| {
            Some(Value { data_key: key::encode(db, &name), head, generation: head.generation?, fields })
        }))
    }

    fn key_in(&self, table: u8, rest: &[u8]) -> Vec<u8> {
        collection::record_key(&self.data_key, self.generation, table, rest).to_vec()
    }

    fn take_table(&self, store: &mut Store, table: u8) -> Vec<(Vec<u8>, Bytes)> {
        store.data.0.extract_if(self.key_in(table, b"")..self.key_in(table + 1, b""), |_, _| true).collect()
    }

    fn set_fields(&self, store: &mut Store, fields: &[u8]) {
        store.data.0.insert(self.data_key.to_vec(), self.head.encode(fields));
    }
}

/// Gives hashes, sets and sorted sets the form from before feature level 16: no layout in the head, and a record for each member.
/// It skips copies, whose seed is not their generation, and collections in the middle of a conversion.
pub(crate) fn remove_member_pages(store: &mut Store) {
    const HAS_LAYOUT: u8 = 0x40;
    const IS_CONVERTING: u8 = 0x20;
    const LAYOUT_BYTES: usize = 25;
    for value in Value::all_of(store, &[Kind::Hash, Kind::Set, Kind::SortedSet]) {
        let (flags, rest) = (value.fields[0], &value.fields[1..]);
        if flags & (HAS_LAYOUT | IS_CONVERTING) != HAS_LAYOUT || !rest.starts_with(&value.generation.to_be_bytes()) {
            continue;
        }
        for (_, page) in value.take_table(store, MEMBER_PAGES) {
            let mut entries = page.slice(1..);
            while !entries.is_empty() {
                let header = entries.split_to(6);
                let name = entries.split_to(header[4].into());
                let key = value.key_in(SINGLE_MEMBERS, &[&header[..4], &name[..]].concat());
                store.data.0.insert(key, entries.split_to(header[5].into()));
            }
        }
        value.set_fields(store, &[&[flags & !HAS_LAYOUT], &rest[LAYOUT_BYTES..]].concat());
    }
}

/// Gives vector sets the form from before feature level 18, which has no attribute index.
pub(crate) fn remove_attribute_indexes(store: &mut Store) {
    const FIELDS_BYTES: usize = 46;
    for value in Value::all_of(store, &[Kind::VectorSet]) {
        value.take_table(store, POSTINGS);
        value.set_fields(store, &value.fields[..FIELDS_BYTES]);
    }
}

/// Gives consumer groups the form from before feature level 8: a group has no claim order, and a pending entry has no turn.
pub(crate) fn remove_turns(store: &mut Store) {
    const GROUP_BYTES: usize = 64;
    const HAS_TURN: u8 = 0x80;
    for value in Value::all_of(store, &[Kind::Stream]) {
        for (key, group) in value.take_table(store, GROUPS) {
            store.data.0.insert(key, group.slice(..GROUP_BYTES));
        }
        for (key, pending) in value.take_table(store, PENDING_ENTRIES) {
            let mut older = vec![pending[0] & !HAS_TURN];
            older.put_slice(&pending[1..24]);
            older.put_slice(&pending[32..]);
            store.data.0.insert(key, older.into());
        }
    }
}
