//! System records: `0x02 | table | id`: the cluster's records about itself.
//!
//! ```text
//! table 0x01 | node id (u64)                        a node: where it is (the node's format)
//! table 0x02 | range id (u64)                       a range's descriptor (the node's format)
//! table 0x03 | 0 (u64)                              the members' pass: random bytes
//! table 0x04 | 0 (u64)                              the cluster's level (u32)
//! table 0x05 | first 8 bytes of its token (u64)     an invitation (the node's format)
//! table 0x06 | 0 (u64)                              the latest split or merge (the node's format)
//! table 0x07 | 0 (u64)                              the policy of placement (the node's format)
//! table 0x08 | node id (u64)                        the drain of a node (the node's format)
//! table 0x09 | 0 (u64)                              the times of the last backup and of the archive (the node's format)
//! table 0x0a | 0 (u64)                              an upgrade that is not final (the node's format)
//! table 0x0b | slot (u64)                           an archive: its lease and position (the node's format)
//! ```

use std::ops::Range;

use bytes::Bytes;
use dstore_ids::RangeId;

use super::tag;

const TABLE_NODE: u8 = 0x01;
const TABLE_RANGE: u8 = 0x02;
const TABLE_PASS: u8 = 0x03;
const TABLE_LEVEL: u8 = 0x04;
const TABLE_INVITATION: u8 = 0x05;
const TABLE_PLAN: u8 = 0x06;
const TABLE_POLICY: u8 = 0x07;
const TABLE_DRAIN: u8 = 0x08;
const TABLE_BACKUP_TIMES: u8 = 0x09;
const TABLE_UPGRADE: u8 = 0x0a;
const TABLE_ARCHIVE: u8 = 0x0b;

fn key(table: u8, id: u64) -> Bytes {
    let mut out = Vec::with_capacity(10);
    out.extend_from_slice(&[tag::SYSTEM, table]);
    out.extend_from_slice(&id.to_be_bytes());
    Bytes::from(out)
}

/// The key of a node's record.
pub fn node_key(node: u64) -> Bytes {
    key(TABLE_NODE, node)
}

/// The key span of all node records.
pub fn nodes_span() -> Range<[u8; 2]> {
    [tag::SYSTEM, TABLE_NODE]..[tag::SYSTEM, TABLE_NODE + 1]
}

/// The node whose record has this key; none for other records.
pub fn decode_node(key: &[u8]) -> Option<u64> {
    decode(TABLE_NODE, key)
}

/// The range whose descriptor has this key; none for other records.
pub fn decode_descriptor(key: &[u8]) -> Option<RangeId> {
    decode(TABLE_RANGE, key).map(RangeId)
}

fn decode(table: u8, key: &[u8]) -> Option<u64> {
    match key {
        [tag::SYSTEM, found, id @ ..] if *found == table => id.try_into().ok().map(u64::from_be_bytes),
        _ => None,
    }
}

/// The key of a range's descriptor.
pub fn descriptor_key(range: RangeId) -> Bytes {
    key(TABLE_RANGE, range.0)
}

/// The key span of all range descriptors.
pub fn descriptors_span() -> Range<[u8; 2]> {
    [tag::SYSTEM, TABLE_RANGE]..[tag::SYSTEM, TABLE_RANGE + 1]
}

/// The key of the pass, the random bytes by which members recognize each other.
pub fn pass_key() -> Bytes {
    key(TABLE_PASS, 0)
}

/// The key of the cluster's level.
pub fn level_key() -> Bytes {
    key(TABLE_LEVEL, 0)
}

/// The key of the record of an upgrade that is not final.
pub fn upgrade_key() -> Bytes {
    key(TABLE_UPGRADE, 0)
}

/// The key of the plan for the latest split or merge.
pub fn plan_key() -> Bytes {
    key(TABLE_PLAN, 0)
}

/// The key of the times of the last backup and of the archive.
pub fn backup_times_key() -> Bytes {
    key(TABLE_BACKUP_TIMES, 0)
}

/// The key of the record of an archive.
pub fn archive_key(slot: u64) -> Bytes {
    key(TABLE_ARCHIVE, slot)
}

/// The key span of all records of archives.
pub fn archives_span() -> Range<[u8; 2]> {
    [tag::SYSTEM, TABLE_ARCHIVE]..[tag::SYSTEM, TABLE_ARCHIVE + 1]
}

/// The slot of the archive whose record has this key; none for other records.
pub fn decode_archive(key: &[u8]) -> Option<u64> {
    decode(TABLE_ARCHIVE, key)
}

/// The key of the policy of placement.
pub fn policy_key() -> Bytes {
    key(TABLE_POLICY, 0)
}

/// The key of the invitation whose token begins with this number.
pub fn invitation_key(id: u64) -> Bytes {
    key(TABLE_INVITATION, id)
}

/// The key span of all invitations.
pub fn invitations_span() -> Range<[u8; 2]> {
    [tag::SYSTEM, TABLE_INVITATION]..[tag::SYSTEM, TABLE_INVITATION + 1]
}

/// The key of the record about a node's drain.
pub fn drain_key(node: u64) -> Bytes {
    key(TABLE_DRAIN, node)
}

/// The key span of all records about drains.
pub fn drains_span() -> Range<[u8; 2]> {
    [tag::SYSTEM, TABLE_DRAIN]..[tag::SYSTEM, TABLE_DRAIN + 1]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_as_documented() {
        assert_eq!(&node_key(0x0102)[..], b"\x02\x01\0\0\0\0\0\0\x01\x02");
        assert_eq!(&descriptor_key(RangeId(1))[..], b"\x02\x02\0\0\0\0\0\0\0\x01");
        assert_eq!(&pass_key()[..], b"\x02\x03\0\0\0\0\0\0\0\0");
        assert_eq!(&invitation_key(1)[..], b"\x02\x05\0\0\0\0\0\0\0\x01");
    }

    #[test]
    fn a_key_names_what_it_is_of() {
        assert_eq!(decode_node(&node_key(u64::MAX)), Some(u64::MAX));
        assert_eq!(decode_descriptor(&descriptor_key(RangeId(7))), Some(RangeId(7)));
        assert_eq!(decode_node(&descriptor_key(RangeId(7))), None);
        assert_eq!(decode_descriptor(b"\x02\x02short"), None);
        let span = nodes_span();
        let holds = |key: &Bytes| span.start.as_slice() <= &key[..] && &key[..] < span.end.as_slice();
        assert!(holds(&node_key(0)) && holds(&node_key(u64::MAX)) && !holds(&descriptor_key(RangeId(0))));
    }
}
