//! Reports the transactions in doubt with their keys, for an operator who may read all keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_storage::Engine;
use dstore_storage::layout::{key, receipt};
use dstore_transaction::Locks;
use dstore_wire::operations::{Inspected, PartInDoubt};
use dstore_wire::overview::Cut;

use super::Ranges;
use crate::cluster::operations::PARTS_MAX;

/// An operator's list has so many keys of each part, and so many bytes of each key. That is 256 KiB for all parts.
const KEYS_MAX: usize = 16;
const KEY_BYTES_MAX: usize = 256;

/// The oldest parts in doubt in the ranges that this node leads, with their keys.
pub(super) fn parts_in_doubt(now: Time, ranges: &Ranges<impl Engine>) -> Inspected {
    let prepared = ranges.iter().flat_map(|range| range.prepared_transactions().map(|part| (range.id(), part)));
    let mut overdue = Vec::from_iter(prepared.filter(|(_, part)| part.overdue_at <= now));
    overdue.sort_by_key(|(_, part)| part.overdue_at);
    let mut report = Inspected { in_doubt_count: overdue.len() as u64, ..Inspected::default() };
    for (range, prepared) in overdue.into_iter().take(PARTS_MAX) {
        let Locks { reads, writes } = Locks::held_by(prepared.part);
        let locked = BTreeSet::from_iter(reads.keys().chain(writes.keys()).filter(|it| !receipt::is_name(it)));
        let named = locked.iter().filter(|it| key::is_users(it)).filter_map(|it| key::decode(it).ok());
        let keys = Vec::from_iter(named.take(KEYS_MAX).map(|it| Cut {
            db: it.db.into(),
            name: Bytes::copy_from_slice(&it.key[..it.key.len().min(KEY_BYTES_MAX)]),
        }));
        report.in_doubt.push(PartInDoubt {
            transaction: prepared.id.to_string(),
            range: range.0,
            ranges: prepared.part.participants.iter().map(|participant| participant.range.0).collect(),
            age_s: (now.since(prepared.overdue_at).as_millis() as u64 + prepared.part.timeout_ms) / 1000,
            has_more_keys: keys.len() < locked.len() || !reads.spans().is_empty() || !writes.spans().is_empty(),
            keys,
        });
    }
    report
}
