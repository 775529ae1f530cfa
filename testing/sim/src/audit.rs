//! Audits the consistency of a range's records. After every log entry these must hold (`docs/internals/kv.md`, rule 5):
//!
//! - a database's key count equals the number of its head records;
//! - each head with a deadline, its own or that of fields, has its record in the expiry index, and each such record has
//!   its head, except after FLUSHDB or a merge, which leave stale records to the sweep. The index of an absorbed range counts too;
//! - each receipt of KV.ONCE has exactly one record in the expiry index, and each such record has its receipt;
//! - a range with a span stores the size of each database;
//! - the expiry index names no key outside of the range's span, unless a split is deleting such records;
//! - each sub-record either belongs to its head's generation, and as a chunk lies within the value's length; or it is
//!   an orphan whose generation is named in the expiry index;
//! - the expiry index names each collection in which a bulk removal has left garbage.
//!
//! The rules on sub-records do not hold for *torn* keys, whose deferred changes are only partly in place. They are locked meanwhile.
//!
//! Clients notice such errors much later or never: a wrong count, space that is never freed, a chunk of a live value
//! that the sweep will delete.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_kv::PerDatabase;
use dstore_node::{LocalDescriptor, SplitMergePhase};
use dstore_storage::RangeId;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::receipt::IndexRecord;
use dstore_storage::layout::{Generation, chunk, collection, key, local};
use dstore_transaction::KeySet;
use dstore_transaction::messages::Record;
use prost::Message as _;

use crate::replica::Replica;

/// The decoded records.
#[derive(Default)]
struct Books<'a> {
    heads: BTreeMap<&'a [u8], Head>,
    /// Sub-records: the data key of their head, the rest of their key, and the size of their value.
    sub_records: Vec<(&'a [u8], &'a [u8], usize)>,
    /// The expiry index: deadlines of heads by data key, and orphaned generations.
    deadlines: BTreeSet<(&'a [u8], u64)>,
    orphans: BTreeSet<(&'a [u8], Generation)>,
    /// The generations whose list of garbage the index names.
    with_garbage: BTreeSet<(&'a [u8], u64)>,
    /// Receipts minus their index records, by name, deadline and size.
    receipts: BTreeMap<(&'a [u8], u64, u32), i64>,
    /// Key counts per database.
    counts: BTreeMap<u8, u64>,
    /// Those of keys with an expiry, if the range has counted them.
    expiring: Option<PerDatabase>,
    may_be_stale: bool,
    torn: KeySet,
}

/// Returns the first inconsistency in a replica of a range with user data. `may_be_stale` allows stale records in the expiry index.
pub fn audit(replica: &Replica, range: RangeId, may_be_stale: bool) -> Result<(), String> {
    let mut books = Books { may_be_stale, torn: torn_keys(replica, range), ..Books::default() };
    for (key, value) in &replica.records {
        if let (Some(LocalDescriptor { span, phase, .. }), Some((_, data_key))) =
            (&replica.shape, local::decode_expiry(key))
        {
            let is_own = (&span.start[..]..&span.end[..]).contains(&data_key);
            match phase {
                Some(SplitMergePhase::Dividing(child)) if local::range_of(key) == Some(RangeId(*child)) => continue,
                _ if is_own => {}
                Some(SplitMergePhase::Divided(_)) => continue,
                _ => return Err(format!("the index names {}, which is in another range", printed(data_key))),
            }
        }
        books.enter(range, key, value)?;
    }
    books.balance()?;
    if replica.shape.is_some() { audit_sizes(replica) } else { Ok(()) }
}

/// The keys of the transactions whose deferred changes are being moved into place.
fn torn_keys(replica: &Replica, range: RangeId) -> KeySet {
    let mut torn = KeySet::default();
    for id in replica.records.iter().filter_map(|(key, _)| local::decode_progress(key)) {
        let key = local::transaction_key(range, id);
        let stored = replica.records.iter().find(|(found, _)| *found == key);
        if let Some(record) = stored.and_then(|(_, value)| Record::decode(value.clone()).ok()) {
            torn.join(&(&record.part.held_locks().writes).into());
        }
    }
    torn
}

fn audit_sizes(replica: &Replica) -> Result<(), String> {
    let (mut stored, mut found) = (BTreeMap::new(), BTreeMap::new());
    for (key, value) in &replica.records {
        if let Some(&[db]) = local::size_suffix(key) {
            stored.insert(db, local::decode_count(value).ok_or_else(|| format!("{} is no size", printed(key)))?);
        } else if let Some(sized) = dstore_kv::SizedKey::of(key) {
            *found.entry(sized.db).or_default() += sized.measure(value).bytes;
        }
    }
    if stored != found {
        return Err(format!("the sizes of the databases are stored as {stored:?}, and are {found:?}"));
    }
    Ok(())
}

/// Describes a transaction record of a range if it must not remain in a cluster at rest: it holds locks, or its
/// coordinator is one of the `running` nodes.
pub fn leftover(range: RangeId, key: &[u8], value: &[u8], running: &[u64]) -> Option<String> {
    let id = &key[local::transaction_span(range).start.len()..];
    let ([node, start, number], []) = id.as_chunks::<8>() else {
        return Some(format!("{} is no transaction record", printed(key)));
    };
    let [node, start, number] = [*node, *start, *number].map(u64::from_be_bytes);
    let is_prepared = dstore_node::is_prepared(value);
    let state = if is_prepared { "holds locks" } else { "still has a record" };
    (is_prepared || running.contains(&node))
        .then(|| format!("transaction {number} of node {node}, start {start}, {state}"))
}

/// The deadlines of a key, and of its next field.
fn deadlines(head: &Head) -> impl Iterator<Item = u64> + use<> {
    [head.expires_at_ms, head.members_expire_from_ms].into_iter().flatten()
}

fn printed(data_key: &[u8]) -> impl std::fmt::Display {
    data_key.escape_ascii().to_string()
}

impl<'a> Books<'a> {
    fn enter(&mut self, range: RangeId, record: &'a Bytes, value: &Bytes) -> Result<(), String> {
        let damaged = |what: &str| format!("{} is no {what}", printed(record));
        let counts = local::count_span(range);
        if let Some(IndexRecord { name, deadline_ms, bytes }) = IndexRecord::of_receipt(record, value) {
            *self.receipts.entry((name, deadline_ms, bytes)).or_default() += 1;
        } else if let Some(IndexRecord { name, deadline_ms, bytes }) = IndexRecord::decode(record) {
            *self.receipts.entry((name, deadline_ms, bytes)).or_default() -= 1;
        } else if let Some((deadline_ms, data_key)) = local::decode_expiry(record) {
            let decoded = key::decode(data_key).map_err(|error| format!("{}: {error}", printed(data_key)))?;
            let (head, sub) = data_key.split_at(data_key.len() - decoded.sub.len());
            if sub.is_empty() {
                self.deadlines.insert((head, deadline_ms));
            } else if let Some(generation) = collection::decode_detached(sub) {
                self.with_garbage.insert((head, generation));
            } else {
                let generation = Generation::decode_whole(sub).ok_or_else(|| damaged("record of orphans"))?;
                self.orphans.insert((head, generation));
            }
        } else if (&counts.start[..]..&counts.end[..]).contains(&&record[..]) {
            let count = local::decode_count(value).ok_or_else(|| damaged("count"))?;
            self.counts.insert(*record.last().expect("it names a database"), count);
        } else if *record == local::expiring_key(range) {
            let counts = local::decode_counts::<256>(value).ok_or_else(|| damaged("list of counts"))?;
            self.expiring = Some(PerDatabase::from_iter(counts));
        } else if key::is_users(record) {
            let decoded = key::decode(record).map_err(|error| format!("{}: {error}", printed(record)))?;
            let (head, sub) = record.split_at(record.len() - decoded.sub.len());
            if sub.is_empty() {
                self.heads.insert(head, Head::decode(value).map_err(|error| format!("{}: {error}", printed(head)))?);
            } else {
                self.sub_records.push((head, sub, value.len()));
            }
        }
        Ok(())
    }

    fn balance(&self) -> Result<(), String> {
        let mut found: BTreeMap<u8, u64> = BTreeMap::new();
        for (data_key, head) in &self.heads {
            *found.entry(data_key[1]).or_default() += 1;
            for deadline_ms in deadlines(head) {
                if !self.deadlines.contains(&(*data_key, deadline_ms)) {
                    return Err(format!(
                        "{} expires at {deadline_ms}, and the index does not say so",
                        printed(data_key)
                    ));
                }
            }
        }
        if found != self.counts {
            return Err(format!("the keys of each database are counted as {:?}, and are {found:?}", self.counts));
        }
        let mut expiring = PerDatabase::default();
        self.heads.iter().for_each(|(key, head)| expiring[key[1]] += u64::from(head.expires_at_ms.is_some()));
        if let Some(counted) = self.expiring.as_ref().filter(|counted| **counted != expiring) {
            return Err(format!("the keys with an expiry are counted as {counted:?}, and are {expiring:?}"));
        }
        for (data_key, deadline_ms) in &self.deadlines {
            let of_head: Vec<u64> = self.heads.get(data_key).into_iter().flat_map(deadlines).collect();
            if !of_head.contains(deadline_ms) && !self.may_be_stale {
                let data_key = printed(data_key);
                return Err(format!("the index says that {data_key} expires at {deadline_ms}, its head {of_head:?}"));
            }
        }
        if let Some(((name, deadline_ms, _), _)) = self.receipts.iter().find(|(_, surplus)| **surplus != 0) {
            return Err(format!("the receipt {} until {deadline_ms} does not match the index", printed(name)));
        }
        self.balance_sub_records()
    }

    fn balance_sub_records(&self) -> Result<(), String> {
        let living = |data_key: &[u8]| self.heads.get(data_key)?.sub_records();
        for (data_key, generation) in self.orphans.iter().filter(|(key, _)| !self.torn.has(key)) {
            if living(data_key) == Some(*generation) {
                let (data_key, number) = (printed(data_key), generation.number);
                return Err(format!("{data_key} lives in generation {number}, which is to be swept"));
            }
        }
        for (data_key, sub, bytes) in self.sub_records.iter().filter(|(key, ..)| !self.torn.has(key)) {
            let belongs = Generation::decode(sub).is_some_and(|(generation, _)| {
                let is_orphan = self.orphans.contains(&(*data_key, generation));
                let is_of_label_index = generation.number == collection::LABEL_INDEX_GENERATION
                    && key::decode(data_key).is_ok_and(|name| name.key.is_empty());
                is_orphan
                    || is_of_label_index
                    || (living(data_key) == Some(generation) && self.is_within(data_key, sub, *bytes))
            });
            if !belongs {
                return Err(format!("the sub-record {} of {} belongs to nobody", printed(sub), printed(data_key)));
            }
            if let Some(number) = collection::decode_detached(sub)
                && living(data_key) == Some(collection::generation(number))
                && !self.with_garbage.contains(&(*data_key, number))
            {
                return Err(format!("{} has garbage, and the index does not say so", printed(data_key)));
            }
        }
        Ok(())
    }

    /// Whether a sub-record, if it is a chunk or a patch, lies within its value.
    fn is_within(&self, data_key: &[u8], sub: &[u8], bytes: usize) -> bool {
        let chunked = self.heads.get(data_key).and_then(|head| head.chunked);
        let Some(((_, index), chunked)) = chunk::decode(sub).zip(chunked) else { return chunked.is_none() };
        match index.checked_sub(chunk::PATCH_INDEX) {
            Some(index) => chunked.is_patched() && index < chunked.count(),
            None => (u64::from(index) << chunked.size_bits()) + bytes as u64 <= chunked.len,
        }
    }
}

#[cfg(test)]
mod tests {
    use dstore_node::USER_RANGE;
    use dstore_storage::layout::Chunked;

    use super::*;

    type Records = BTreeMap<Bytes, Bytes>;

    fn replica(records: &Records) -> Replica {
        Replica { records: records.clone().into_iter().collect(), ..Replica::default() }
    }

    fn told(records: &Records) -> Result<(), String> {
        audit(&replica(records), USER_RANGE, false)
    }

    /// A short value that expires at 70; a long one with generation 5 in two chunks; and an orphaned chunk of generation 3.
    fn sound() -> Records {
        let (short, long) = (key::encode(0, b"short"), key::encode(0, b"long"));
        let chunked = Some(Chunked { len: (1 << 14) + 2, bits: 14 });
        let head = Head { generation: Some(5), chunked, ..Head::string(6, None) };
        [
            (short.clone(), Head::string(4, Some(70)).encode(b"value")),
            (local::expiry_key(USER_RANGE, 70, &short), Bytes::new()),
            (long.clone(), head.encode(b"")),
            (chunk::chunk_key(&long, 5, 0), vec![7; 1 << 14].into()),
            (chunk::chunk_key(&long, 5, 1), vec![7; 2].into()),
            (chunk::chunk_key(&long, 3, 9), vec![7; 2].into()),
            (local::expiry_key(USER_RANGE, 80, &chunk::generation(3).prefix(&long)), Bytes::new()),
            (local::count_key(USER_RANGE, 0), local::encode_count(2)),
            (local::members_key(USER_RANGE), Bytes::from_static(b"not ours")),
        ]
        .into_iter()
        .collect()
    }

    #[test]
    fn sound_records_are_told_from_unsound_ones() {
        assert_eq!(told(&sound()), Ok(()));
        let long = key::encode(0, b"long");
        let lacks = |key: Bytes| {
            let mut records = sound();
            records.remove(&key).expect("it is there");
            told(&records).expect_err("something is missing")
        };
        assert!(lacks(key::encode(0, b"short")).contains("counted"));
        assert!(
            lacks(local::expiry_key(USER_RANGE, 70, &key::encode(0, b"short"))).contains("the index does not say so")
        );
        assert!(
            lacks(local::expiry_key(USER_RANGE, 80, &chunk::generation(3).prefix(&long))).contains("belongs to nobody")
        );
        let has = |key: Bytes, value: Bytes| {
            let mut records = sound();
            records.insert(key, value);
            told(&records).expect_err("something is too much")
        };
        assert!(has(local::expiry_key(USER_RANGE, 90, &key::encode(0, b"short")), Bytes::new()).contains("its head"));
        assert!(
            has(local::expiry_key(USER_RANGE, 90, &chunk::generation(5).prefix(&long)), Bytes::new()).contains("swept")
        );
        assert!(has(chunk::chunk_key(&long, 5, 1), vec![7; 3].into()).contains("belongs to nobody"));
        assert!(has(local::count_key(USER_RANGE, 1), local::encode_count(1)).contains("counted"));
    }

    #[test]
    fn where_databases_are_cleared_the_index_may_name_what_is_gone_and_nothing_else_may_be_wrong() {
        let mut records = sound();
        records.insert(local::expiry_key(USER_RANGE, 90, &key::encode(0, b"gone")), Bytes::new());
        assert!(audit(&replica(&records), USER_RANGE, false).is_err());
        assert_eq!(audit(&replica(&records), USER_RANGE, true), Ok(()));
        records.remove(&local::expiry_key(USER_RANGE, 70, &key::encode(0, b"short"))).expect("it is there");
        assert!(audit(&replica(&records), USER_RANGE, true).is_err());
    }
}
