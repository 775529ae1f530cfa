//! Range-local records: `0x01 | range id | field`: a range's records about itself.
//!
//! ```text
//! field 0x01                                        applied state: last applied index and term (the node's format)
//! field 0x02 | deadline ms (u64) | data key         expiry index; the value is empty
//! field 0x03 | db (u8)                              key count of a database (u64); absent is 0
//! field 0x04                                        members of the range's group (the consensus library's format)
//! field 0x05 | node | incarnation | connection      what a gateway's connection last had executed (the node's format);
//!                                                   all three u64
//! field 0x06                                        when replicas were last compared (the node's format)
//! field 0x07 | node (u64)                           this node was removed, and is never a member again; the value is
//!                                                   empty
//! field 0x08                                        which forms of records the range may hold (the node's format)
//! field 0x09                                        the nodes whose replicas were found to differ (u64 each)
//! field 0x0a                                        the range's shape: its data keys (the node's format); absent is all
//! field 0x0b                                        the version of scripts, functions, users and settings (u64); absent is 0
//! field 0x0c | node | incarnation | number          the range's part of a transaction (the node's format); all three u64
//! field 0x0d                                        eviction has found no key; the value is empty. Only levels 6 to 8 write it
//! field 0x0d | db (u8)                              size of a database in a range with a span (u64); absent is 0
//! field 0x0e | key of a feed or of a change         KV.WATCH for the range's keys, if it has a span
//! field 0x10                                        the range's balance of committed transactions (u64); absent is 0
//! field 0x11                                        the replica is removed: the index of its seal (u64), or empty;
//!                                                   or it has moved away: term (u64) | index (u64)
//! field 0x12                                        the keys with an expiry in each database (u64 each, without zeros at the
//!                                                   end); absent until they have been counted
//! field 0x13                                        which operations of the entry that wrote this record evict keys: pairs of
//!                                                   start and end (u64 each). Only readers of the archive use it
//! field 0x18 | lock | number (u64)                  a portion of a transaction's deferred changes (the node's format); a lock is
//!                                                   named like a transaction
//! field 0x19 | node | incarnation | number          how far a transaction's deferred changes are in place (the node's format)
//! field 0x1a | lock                                 the keys of a logged lock (the node's format)
//! field 0x1b                                        which operations of the entry that wrote this record are the sweep's: a bit
//!                                                   for each, the lowest first. Only readers of the log use it
//! ```
//!
//! The expiry index has one record for each key with an expiry, written and removed together with the key's head
//! record. It may also contain stale records (FLUSHDB leaves those of its database), so it is only a hint: readers must
//! check the head. Its data key is that of a head, or the [prefix](super::Generation::prefix) of a generation whose
//! sub-records are orphans, to be removed from that time on. Key counts include expired keys that are not removed yet.

use std::ops::Range;

use bytes::Bytes;
use dstore_ids::RangeId;

use super::tag;
use crate::join::join;

const FIELD_APPLIED: u8 = 0x01;
const FIELD_EXPIRY: u8 = 0x02;
const FIELD_COUNT: u8 = 0x03;
const FIELD_MEMBERS: u8 = 0x04;
const FIELD_REQUEST: u8 = 0x05;
const FIELD_CHECK: u8 = 0x06;
const FIELD_REMOVED: u8 = 0x07;
const FIELD_LEVEL: u8 = 0x08;
const FIELD_SUSPECTS: u8 = 0x09;
const FIELD_SPAN: u8 = 0x0a;
const FIELD_LIBRARY_VERSION: u8 = 0x0b;
const FIELD_TRANSACTION: u8 = 0x0c;
const FIELD_SIZE: u8 = 0x0d;
const FIELD_FEED: u8 = 0x0e;
const FIELD_BALANCE: u8 = 0x10;
const FIELD_RETIRED: u8 = 0x11;
const FIELD_EXPIRING: u8 = 0x12;
const FIELD_EVICTIONS: u8 = 0x13;
const FIELD_DEFERRED: u8 = 0x18;
const FIELD_PROGRESS: u8 = 0x19;
const FIELD_LOCK: u8 = 0x1a;
const FIELD_SWEPT: u8 = 0x1b;

/// Added to the deadline of a receipt in the expiry index. Deadlines of keys are signed integers, so they are all lower.
pub(super) const RECEIPT_DEADLINE_OFFSET: u64 = 1 << 63;

/// Tag, range id, field.
const PREFIX_BYTES: usize = 10;

fn prefix(range: RangeId, field: u8) -> Vec<u8> {
    let mut out = Vec::with_capacity(PREFIX_BYTES + 32);
    out.push(tag::RANGE_LOCAL);
    out.extend_from_slice(&range.0.to_be_bytes());
    out.push(field);
    out
}

/// The key of the range's applied state.
pub fn applied_key(range: RangeId) -> Bytes {
    Bytes::from(prefix(range, FIELD_APPLIED))
}

/// The key of the members of the range's group.
pub fn members_key(range: RangeId) -> Bytes {
    Bytes::from(prefix(range, FIELD_MEMBERS))
}

/// The key of the time of the last replica comparison.
pub fn check_key(range: RangeId) -> Bytes {
    Bytes::from(prefix(range, FIELD_CHECK))
}

/// The key of the range's level, which determines the record formats it may contain.
pub fn level_key(range: RangeId) -> Bytes {
    Bytes::from(prefix(range, FIELD_LEVEL))
}

/// Whether this is the key of a range's level.
#[inline]
pub fn is_level(key: &[u8]) -> bool {
    key.len() == PREFIX_BYTES && key[0] == tag::RANGE_LOCAL && key[PREFIX_BYTES - 1] == FIELD_LEVEL
}

/// The key of the nodes whose replicas were found to differ.
pub fn suspects_key(range: RangeId) -> Bytes {
    Bytes::from(prefix(range, FIELD_SUSPECTS))
}

/// The key of the span of data keys that the range owns.
pub fn span_key(range: RangeId) -> Bytes {
    Bytes::from(prefix(range, FIELD_SPAN))
}

/// Whether this is a [`span_key`].
#[inline]
pub fn is_span(key: &[u8]) -> bool {
    key.len() == PREFIX_BYTES && key[0] == tag::RANGE_LOCAL && key[PREFIX_BYTES - 1] == FIELD_SPAN
}

/// The key of the tombstone that a removed replica leaves.
pub fn retired_key(range: RangeId) -> Bytes {
    Bytes::from(prefix(range, FIELD_RETIRED))
}

/// The fields whose records follow their keys in a split or a merge, in order: expiry index, request records and feeds.
const ANNEX_FIELDS: [u8; 3] = [FIELD_EXPIRY, FIELD_REQUEST, FIELD_FEED];

/// The key spans of a range that another may own during a split or a merge, as its *annex*.
pub fn annex_spans(range: RangeId) -> [Range<Vec<u8>>; 3] {
    ANNEX_FIELDS.map(|field| prefix(range, field)..prefix(range, field + 1))
}

/// The range in whose [`annex_spans`] a key lies.
pub fn annex_of(key: &[u8]) -> Option<RangeId> {
    range_of(key).filter(|_| key.get(PREFIX_BYTES - 1).is_some_and(|field| ANNEX_FIELDS.contains(field)))
}

/// The key that a range-local record has in another range.
pub fn moved_to(range: RangeId, key: &[u8]) -> Bytes {
    join(&[&[tag::RANGE_LOCAL], &range.0.to_be_bytes(), key.get(PREFIX_BYTES - 1..).unwrap_or_default()])
}

/// The key of the version of scripts, functions, users and settings that the range's commands need.
pub fn library_version_key(range: RangeId) -> Bytes {
    Bytes::from(prefix(range, FIELD_LIBRARY_VERSION))
}

/// Whether this is a [`library_version_key`].
#[inline]
pub fn is_library_version(key: &[u8]) -> bool {
    key.len() == PREFIX_BYTES && key[0] == tag::RANGE_LOCAL && key[PREFIX_BYTES - 1] == FIELD_LIBRARY_VERSION
}

/// The key of the range's part of the transaction with this node, incarnation and number.
pub fn transaction_key(range: RangeId, id: [u64; 3]) -> Bytes {
    numbered_key(range, FIELD_TRANSACTION, &id)
}

fn numbered_key(range: RangeId, field: u8, numbers: &[u64]) -> Bytes {
    let mut key = prefix(range, field);
    key.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
    key.into()
}

#[inline]
fn decode_numbered<const N: usize>(key: &[u8], field: u8) -> Option<[u64; N]> {
    let ([tag::RANGE_LOCAL, .., found], rest) = key.split_at_checked(PREFIX_BYTES)? else { return None };
    let (numbers, []) = rest.as_chunks() else { return None };
    <[[u8; 8]; N]>::try_from(numbers).ok().filter(|_| *found == field).map(|numbers| numbers.map(u64::from_be_bytes))
}

/// The key span of a range's parts of transactions.
pub fn transaction_span(range: RangeId) -> Range<Vec<u8>> {
    prefix(range, FIELD_TRANSACTION)..prefix(range, FIELD_TRANSACTION + 1)
}

/// The id in a [`transaction_key`]; none for other keys.
#[inline]
pub fn decode_transaction(key: &[u8]) -> Option<[u64; 3]> {
    decode_numbered(key, FIELD_TRANSACTION)
}

/// The key of a portion of the deferred changes that a lock has logged.
pub fn deferred_key(range: RangeId, [node, incarnation, lock]: [u64; 3], number: u64) -> Bytes {
    numbered_key(range, FIELD_DEFERRED, &[node, incarnation, lock, number])
}

/// The key span of all deferred changes of a range.
pub fn deferred_span(range: RangeId) -> Range<Bytes> {
    prefix(range, FIELD_DEFERRED).into()..prefix(range, FIELD_DEFERRED + 1).into()
}

/// The key span of the deferred changes that a lock has logged.
pub fn deferred_span_of_lock(range: RangeId, lock: [u64; 3]) -> Range<Bytes> {
    deferred_key(range, lock, 0)..join(&[&deferred_key(range, lock, u64::MAX), &[0]])
}

/// The lock and the number in a [`deferred_key`]; none for other keys.
#[inline]
pub fn decode_deferred(key: &[u8]) -> Option<([u64; 3], u64)> {
    decode_numbered(key, FIELD_DEFERRED).map(|[node, incarnation, lock, number]| ([node, incarnation, lock], number))
}

/// The key of the record that says how far a transaction's deferred changes are in place.
pub fn progress_key(range: RangeId, id: [u64; 3]) -> Bytes {
    numbered_key(range, FIELD_PROGRESS, &id)
}

/// The id in a [`progress_key`]; none for other keys.
#[inline]
pub fn decode_progress(key: &[u8]) -> Option<[u64; 3]> {
    decode_numbered(key, FIELD_PROGRESS)
}

/// The key of a logged lock.
pub fn lock_key(range: RangeId, lock: [u64; 3]) -> Bytes {
    numbered_key(range, FIELD_LOCK, &lock)
}

/// The lock in a [`lock_key`]; none for other keys.
#[inline]
pub fn decode_lock(key: &[u8]) -> Option<[u64; 3]> {
    decode_numbered(key, FIELD_LOCK)
}

/// The key span of a range's [`progress_key`]s and [`lock_key`]s.
pub fn progress_and_lock_span(range: RangeId) -> Range<Vec<u8>> {
    prefix(range, FIELD_PROGRESS)..prefix(range, FIELD_LOCK + 1)
}

/// Whether a key may be one that decides which keys are locked: a [`transaction_key`], a [`progress_key`] or a [`lock_key`].
#[inline]
pub fn concerns_locks(key: &[u8]) -> bool {
    matches!(
        key.first_chunk::<PREFIX_BYTES>(),
        Some([tag::RANGE_LOCAL, .., FIELD_TRANSACTION | FIELD_PROGRESS | FIELD_LOCK])
    )
}

/// The key under which a range with a span stores a record of [`feed`](super::feed).
pub fn feed_key(range: RangeId, key: &[u8]) -> Bytes {
    join(&[&prefix(range, FIELD_FEED), key])
}

/// The key that a [`feed_key`] was made from; none for other keys.
pub fn decode_feed(key: &[u8]) -> Option<&[u8]> {
    let ([tag::RANGE_LOCAL, .., FIELD_FEED], inner) = key.split_at_checked(PREFIX_BYTES)? else { return None };
    Some(inner)
}

/// The key that records the removal of a node.
pub fn removed_key(range: RangeId, node: u64) -> Bytes {
    let mut out = prefix(range, FIELD_REMOVED);
    out.extend_from_slice(&node.to_be_bytes());
    Bytes::from(out)
}

/// The key span of all recorded removals.
pub fn removed_span(range: RangeId) -> Range<Vec<u8>> {
    prefix(range, FIELD_REMOVED)..prefix(range, FIELD_REMOVED + 1)
}

/// The node in a key of [`removed_span`].
pub fn decode_removed(key: &[u8]) -> Option<u64> {
    let (head, node) = key.split_at_checked(PREFIX_BYTES)?;
    let known = head[0] == tag::RANGE_LOCAL && head[PREFIX_BYTES - 1] == FIELD_REMOVED;
    node.try_into().ok().filter(|_| known).map(u64::from_be_bytes)
}

/// The key of the last executed requests of a gateway's connection.
pub fn request_key(range: RangeId, node: u64, incarnation: u64, connection: u64) -> Bytes {
    let [range, node, incarnation, connection] = [range.0, node, incarnation, connection].map(u64::to_be_bytes);
    join(&[&[tag::RANGE_LOCAL], &range, &[FIELD_REQUEST], &node, &incarnation, &connection])
}

/// Whether this is the key of a request record.
#[inline]
pub fn is_request(key: &[u8]) -> bool {
    key.len() >= PREFIX_BYTES && key[0] == tag::RANGE_LOCAL && key[PREFIX_BYTES - 1] == FIELD_REQUEST
}

/// False if no request record lies between these keys, both included.
pub fn may_have_requests(first: &[u8], last: &[u8]) -> bool {
    may_have_field(first, last, FIELD_REQUEST)
}

fn may_have_field(first: &[u8], last: &[u8], field: u8) -> bool {
    let at = PREFIX_BYTES - 1;
    match (first.get(at), last.get(at)) {
        (Some(&from), Some(&to)) if first[..at] == last[..at] => {
            first[0] == tag::RANGE_LOCAL && (from..=to).contains(&field)
        }
        _ => first.first() <= Some(&tag::RANGE_LOCAL),
    }
}

/// The first possible request record of a gateway's start: a bound for scans and deletes.
pub fn request_bound(range: RangeId, node: u64, incarnation: u64) -> Vec<u8> {
    let mut out = prefix(range, FIELD_REQUEST);
    out.extend_from_slice(&node.to_be_bytes());
    out.extend_from_slice(&incarnation.to_be_bytes());
    out
}

/// The key span of the request records of all gateways.
pub fn request_span(range: RangeId) -> Range<Vec<u8>> {
    prefix(range, FIELD_REQUEST)..prefix(range, FIELD_REQUEST + 1)
}

/// The key span of all range-local records of a range.
pub fn span(range: RangeId) -> Range<Vec<u8>> {
    let mut start = prefix(range, 0);
    start.pop();
    let end = super::key::prefix_successor(&start).expect("tag 0x01 has a successor");
    start..end
}

/// The range that a range-local key belongs to.
pub fn range_of(key: &[u8]) -> Option<RangeId> {
    let (tag, rest) = key.split_first()?;
    let id = rest.first_chunk::<8>().filter(|_| *tag == tag::RANGE_LOCAL)?;
    Some(RangeId(u64::from_be_bytes(*id)))
}

/// The key in the expiry index for the key at `data_key`.
pub fn expiry_key(range: RangeId, deadline_ms: u64, data_key: &[u8]) -> Bytes {
    let mut bound = [0; PREFIX_BYTES + size_of::<u64>()];
    bound[0] = tag::RANGE_LOCAL;
    bound[1..PREFIX_BYTES - 1].copy_from_slice(&range.0.to_be_bytes());
    bound[PREFIX_BYTES - 1] = FIELD_EXPIRY;
    bound[PREFIX_BYTES..].copy_from_slice(&deadline_ms.to_be_bytes());
    join(&[&bound, data_key])
}

/// An upper bound for the deadlines of the index records between these keys, both included. None if no index record lies there.
pub fn latest_deadline_between(first: &[u8], last: &[u8]) -> Option<u64> {
    may_have_field(first, last, FIELD_EXPIRY).then(|| match last.split_at_checked(PREFIX_BYTES) {
        Some((index, rest)) if first.starts_with(index) => {
            rest.first_chunk().map_or(u64::MAX, |ms| u64::from_be_bytes(*ms))
        }
        _ => u64::MAX,
    })
}

/// The first possible index record for a deadline: a bound for scans.
pub fn expiry_bound(range: RangeId, deadline_ms: u64) -> Vec<u8> {
    let mut out = prefix(range, FIELD_EXPIRY);
    out.extend_from_slice(&deadline_ms.to_be_bytes());
    out
}

/// The key span of a range's expiry index.
pub fn expiry_span(range: RangeId) -> Range<Vec<u8>> {
    prefix(range, FIELD_EXPIRY)..prefix(range, FIELD_EXPIRY + 1)
}

/// The part of it that names keys and orphans. The records of [receipts](super::receipt) follow.
pub fn key_expiry_span(range: RangeId) -> Range<Vec<u8>> {
    prefix(range, FIELD_EXPIRY)..expiry_bound(range, RECEIPT_DEADLINE_OFFSET)
}

/// The deadline and data key in an index record's key; none if it is not one.
#[inline]
pub fn decode_expiry(key: &[u8]) -> Option<(u64, &[u8])> {
    let (head, rest) = key.split_at_checked(PREFIX_BYTES)?;
    let (deadline, data_key) = rest.split_first_chunk::<8>()?;
    let known = head[0] == tag::RANGE_LOCAL && head[PREFIX_BYTES - 1] == FIELD_EXPIRY;
    (known && !data_key.is_empty()).then(|| (u64::from_be_bytes(*deadline), data_key))
}

/// The key of a database's key count.
pub fn count_key(range: RangeId, db: u8) -> Bytes {
    let mut out = prefix(range, FIELD_COUNT);
    out.push(db);
    Bytes::from(out)
}

/// The key span of the key counts of all databases.
pub fn count_span(range: RangeId) -> Range<Vec<u8>> {
    prefix(range, FIELD_COUNT)..prefix(range, FIELD_COUNT + 1)
}

/// The key of the numbers of keys with an expiry. The value is that of [`encode_counts`].
pub fn expiring_key(range: RangeId) -> Bytes {
    join(&[&[tag::RANGE_LOCAL], &range.0.to_be_bytes(), &[FIELD_EXPIRING]])
}

/// The key of a database's size. The value is encoded like a key count.
pub fn size_key(range: RangeId, db: u8) -> Bytes {
    join(&[&[tag::RANGE_LOCAL], &range.0.to_be_bytes(), &[FIELD_SIZE, db]])
}

/// The key span of the sizes of all databases.
pub fn size_span(range: RangeId) -> Range<Vec<u8>> {
    prefix(range, FIELD_SIZE)..prefix(range, FIELD_SIZE + 1)
}

/// The key of the record that says that eviction has found no key in the range.
pub fn exhausted_key(range: RangeId) -> Bytes {
    Bytes::from(prefix(range, FIELD_SIZE))
}

/// What follows the field in a [`size_key`] or an [`exhausted_key`]; none for other keys.
#[inline]
pub fn size_suffix(key: &[u8]) -> Option<&[u8]> {
    let ([tag::RANGE_LOCAL, .., FIELD_SIZE], suffix) = key.split_at_checked(PREFIX_BYTES)? else { return None };
    Some(suffix)
}

/// The key of the range's balance of committed transactions. The value is encoded like a key count.
pub fn balance_key(range: RangeId) -> Bytes {
    Bytes::from(prefix(range, FIELD_BALANCE))
}

/// The key of the record by which an entry tells its evictions from deletions.
pub fn evictions_key(range: RangeId) -> Bytes {
    Bytes::from(prefix(range, FIELD_EVICTIONS))
}

/// Encodes the positions of the operations that evict.
pub fn encode_evictions(positions: &[Range<u64>]) -> Bytes {
    positions.iter().flat_map(|ops| [ops.start, ops.end]).flat_map(u64::to_be_bytes).collect()
}

/// Decodes the value of an [`evictions_key`].
pub fn decode_evictions(value: &[u8]) -> Vec<Range<u64>> {
    let (pairs, _) = value.as_chunks::<8>().0.as_chunks();
    pairs.iter().map(|&[start, end]| u64::from_be_bytes(start)..u64::from_be_bytes(end)).collect()
}

/// The key of the record by which an entry tells the sweep's operations from those of clients.
pub fn swept_key(range: RangeId) -> Bytes {
    Bytes::from(prefix(range, FIELD_SWEPT))
}

/// The value of a [`swept_key`] for an entry that begins with so many operations of the sweep.
pub fn encode_swept(count: usize) -> Vec<u8> {
    (0..count).step_by(8).map(|first| u8::MAX >> (8 - (count - first).min(8))).collect()
}

/// Whether the value of a [`swept_key`] names the operation at this position.
#[inline]
pub fn is_swept(value: &[u8], position: usize) -> bool {
    value.get(position / 8).is_some_and(|bits| bits & (1 << (position % 8)) != 0)
}

/// Changes the value of a [`swept_key`], so that it no longer names the operation at this position.
pub fn clear_swept(value: &mut [u8], position: usize) {
    if let Some(bits) = value.get_mut(position / 8) {
        *bits &= !(1 << (position % 8));
    }
}

/// Encodes a key count.
pub fn encode_count(count: u64) -> Bytes {
    Bytes::copy_from_slice(&count.to_be_bytes())
}

/// Decodes a key count; none if it is not eight bytes.
pub fn decode_count(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_be_bytes)
}

/// Encodes a count for each database.
pub fn encode_counts(counts: &[u64]) -> Bytes {
    let len = counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
    counts[..len].iter().flat_map(|count| count.to_be_bytes()).collect()
}

/// Decodes the counts of `N` databases; none if the value has more, or a part of one.
pub fn decode_counts<const N: usize>(value: &[u8]) -> Option<[u64; N]> {
    let (stored, rest) = value.as_chunks();
    (rest.is_empty() && stored.len() <= N)
        .then(|| std::array::from_fn(|db| stored.get(db).copied().map_or(0, u64::from_be_bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::key;

    #[test]
    fn request_records_are_told_from_their_neighbours() {
        let (range, request) = (RangeId(4), request_key(RangeId(4), 1, 2, 3));
        assert!(request.starts_with(&request_bound(range, 1, 2)));
        assert!(is_request(&request) && !is_request(&check_key(range)));
        let may_have = |span: Range<Vec<u8>>| may_have_requests(&span.start, &span.end);
        assert!(may_have(request_span(range)) && may_have(span(range)));
        assert!(!may_have(expiry_span(range)) && !may_have(vec![tag::SYSTEM]..vec![tag::USER]));
    }

    #[test]
    fn a_span_bounds_the_deadlines_within_it() {
        let (range, other) = (RangeId(4), RangeId(5));
        let latest = |span: Range<Vec<u8>>| latest_deadline_between(&span.start, &span.end);
        assert_eq!(latest(expiry_bound(range, 3)..expiry_key(range, 9, b"k").to_vec()), Some(9));
        for wide in [expiry_span(range), span(range), expiry_bound(range, 3)..expiry_bound(other, 9)] {
            assert_eq!(latest(wide), Some(u64::MAX));
        }
        assert_eq!([count_span(range), request_span(range), key::user_span()].map(latest), [None; 3]);
    }

    #[test]
    fn the_bytes_are_as_documented() {
        let range = RangeId(0x0102);
        assert_eq!(&applied_key(range)[..], b"\x01\0\0\0\0\0\0\x01\x02\x01");
        assert_eq!(&count_key(range, 7)[..], b"\x01\0\0\0\0\0\0\x01\x02\x03\x07");
        let record = expiry_key(range, 5, &key::encode(0, b"k"));
        assert_eq!(&record[..], b"\x01\0\0\0\0\0\0\x01\x02\x02\0\0\0\0\0\0\0\x05\x03\x00k\x00\x01");
    }

    #[test]
    fn the_index_is_in_order_of_time_and_reads_back() {
        let data_key = key::encode(3, b"k");
        let soon = expiry_key(RangeId(1), 255, &key::encode(15, b"zzz"));
        let later = expiry_key(RangeId(1), 256, &data_key);
        assert!(soon < later);
        assert_eq!(decode_expiry(&later), Some((256, &data_key[..])));
        assert_eq!(decode_expiry(&count_key(RangeId(1), 0)), None);
        assert_eq!(decode_expiry(&expiry_bound(RangeId(1), 4)), None);
        assert!(expiry_span(RangeId(1)).contains(&later.to_vec()));
        assert!(!expiry_span(RangeId(2)).contains(&later.to_vec()));
    }

    #[test]
    fn removed_nodes_read_back() {
        let record = removed_key(RangeId(1), 0xab);
        assert_eq!(&record[..], b"\x01\0\0\0\0\0\0\0\x01\x07\0\0\0\0\0\0\0\xab");
        assert!(removed_span(RangeId(1)).contains(&record.to_vec()));
        assert_eq!(decode_removed(&record), Some(0xab));
        assert_eq!(decode_removed(&record[..12]), None);
        assert_eq!(decode_removed(&expiry_bound(RangeId(1), 4)), None);
    }

    #[test]
    fn a_range_keeps_its_records_together() {
        for record in [applied_key(RangeId(4)), count_key(RangeId(4), 255), expiry_key(RangeId(4), u64::MAX, b"\xff")] {
            assert!(span(RangeId(4)).contains(&record.to_vec()));
            assert!(!span(RangeId(5)).contains(&record.to_vec()) && !span(RangeId(3)).contains(&record.to_vec()));
        }
        assert!(count_span(RangeId(4)).contains(&count_key(RangeId(4), 255).to_vec()));
        let last = request_key(RangeId(4), u64::MAX, u64::MAX, u64::MAX).to_vec();
        assert!(
            request_span(RangeId(4)).contains(&last)
                && !request_span(RangeId(4)).contains(&check_key(RangeId(4)).to_vec())
        );
        assert_eq!(decode_count(&encode_count(77)), Some(77));
        assert_eq!(decode_count(b"short"), None);
        assert_eq!(encode_counts(&[0, 7, 0]).len(), 16);
        assert_eq!(decode_counts(&encode_counts(&[0, 7, 0])), Some([0, 7, 0, 0]));
        assert_eq!((decode_counts::<1>(&[0; 16]), decode_counts::<1>(b"short")), (None, None));
    }
}
