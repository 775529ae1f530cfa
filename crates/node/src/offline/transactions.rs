//! [`Ledger`]: what a surviving node knows of transactions across ranges, at the ends of its logs.
//!
//! Its replicas end at different moments. So one may have the changes of a transaction that another has never heard of, and the records
//! of that transaction may be gone. The [balances](balance_of) of the ranges still show it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_range::METADATA_RANGE;
use dstore_storage::layout::local;
use dstore_storage::{EngineError, RangeId, Reader, WriteOp};
use dstore_transaction::balance_of;
use dstore_transaction::messages::{Id, Part, Record};

use crate::metadata::{self, USER_RANGE};

/// See the [module](self).
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    records: BTreeMap<([u64; 3], RangeId), Record>,
    /// The parts of which some deferred changes are in place.
    finishing: BTreeSet<([u64; 3], RangeId)>,
    balances: BTreeMap<RangeId, u64>,
    metadata_versions: BTreeMap<RangeId, u64>,
}

/// One range's share of a ledger, without keys and values.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Account {
    #[prost(fixed64, tag = "1")]
    balance: u64,
    #[prost(uint64, tag = "2")]
    metadata_version: u64,
    /// Three numbers for each record.
    #[prost(uint64, repeated, tag = "3")]
    ids: Vec<u64>,
    #[prost(message, repeated, tag = "4")]
    records: Vec<Record>,
    /// Three numbers for each part of which some deferred changes are in place.
    #[prost(uint64, repeated, tag = "5")]
    finishing: Vec<u64>,
}

impl Ledger {
    pub(super) fn account(&self, range: RangeId) -> Account {
        let mut account = Account {
            balance: self.balance(range),
            metadata_version: self.metadata_version(range),
            ..Account::default()
        };
        for ((id, _), record) in self.records.iter().filter(|((_, of), _)| *of == range) {
            let part = Part { participants: record.part.participants.clone(), ..Part::default() };
            account.ids.extend(id);
            account.records.push(Record { part, is_committed: record.is_committed, is_confirmed: false });
        }
        account.finishing.extend(self.finishing.iter().filter(|(_, of)| *of == range).flat_map(|(id, _)| id));
        account
    }

    /// Takes in a range of any survivor.
    pub(super) fn add(&mut self, range: RangeId, account: &Account) {
        self.balances.insert(range, account.balance);
        self.metadata_versions.insert(range, account.metadata_version);
        self.finishing.extend(account.finishing.as_chunks().0.iter().map(|id| (*id, range)));
        self.records
            .extend(account.ids.as_chunks().0.iter().map(|id| (*id, range)).zip(account.records.iter().cloned()));
    }

    fn balance(&self, range: RangeId) -> u64 {
        self.balances.get(&range).copied().unwrap_or(0)
    }

    pub(super) fn metadata_version(&self, range: RangeId) -> u64 {
        self.metadata_versions.get(&range).copied().unwrap_or(0)
    }

    /// Takes in the applied state of a range.
    pub(super) fn read(&mut self, range: RangeId, data: &dyn Reader) -> Result<(), EngineError> {
        for key in [local::balance_key(range), local::library_version_key(range)] {
            self.set(range, &key, data.get(&key)?);
        }
        for span in [local::transaction_span(range), local::progress_and_lock_span(range)] {
            metadata::scan(data, span, usize::MAX, |key, stored| {
                self.set(range, key, Some(Bytes::copy_from_slice(stored)));
                Some(())
            })?;
        }
        Ok(())
    }

    /// Takes in the next operation of its log.
    pub(super) fn note(&mut self, range: RangeId, op: &WriteOp) {
        match op {
            WriteOp::Put { key, value } => self.set(range, key, Some(value.clone())),
            WriteOp::Delete { key } => self.set(range, key, None),
            WriteOp::DeleteRange { .. } => {}
        }
    }

    /// A child begins with its parent's version of the metadata, and no balance.
    pub(super) fn split(&mut self, parent: RangeId, child: RangeId) {
        self.metadata_versions.insert(child, self.metadata_version(parent));
    }

    /// A range is absorbed. It has no record, and the entry that absorbs it adds its balance to another.
    pub(super) fn remove(&mut self, range: RangeId) {
        self.balances.remove(&range);
        self.metadata_versions.remove(&range);
    }

    fn set(&mut self, range: RangeId, key: &[u8], stored: Option<Bytes>) {
        let number = stored.as_deref().and_then(local::decode_count).unwrap_or(0);
        if let Some(id) = local::decode_transaction(key) {
            self.records.remove(&(id, range));
            self.records.extend(metadata::decode(stored).map(|record| ((id, range), record)));
        } else if let Some(id) = local::decode_progress(key) {
            _ = if stored.is_some() { self.finishing.insert((id, range)) } else { self.finishing.remove(&(id, range)) };
        } else if local::is_library_version(key) {
            self.metadata_versions.insert(range, number);
        } else if key == local::balance_key(range) {
            self.balances.insert(range, number);
        }
    }

    /// Whether the new cluster has to finish a transaction's part in `range`: all parts have a record, and some are only prepared. A part
    /// that is half written is always finished, since its keys would be damaged otherwise.
    fn will_commit(&self, (id, range): ([u64; 3], RangeId), record: &Record) -> bool {
        let parts = || record.part.participants.iter().map(|participant| self.records.get(&(id, participant.range)));
        self.finishing.contains(&(id, range))
            || (parts().all(|part| part.is_some()) && parts().flatten().any(|part| !part.is_committed))
    }

    /// The sum of all balances after that. Unless it is zero, a transaction is written in only some of its ranges.
    pub(super) fn imbalance(&self) -> u64 {
        let open =
            self.records.iter().filter(|(part, record)| !record.is_committed && self.will_commit(**part, record));
        let amounts =
            open.map(|(&(id, range), record)| balance_of(Id::from_numbers(id), &record.part.participants, range));
        amounts.chain(self.balances.values().copied()).fold(0, u64::wrapping_add)
    }

    /// Deletes the records of all other transactions: they may name terms that the new cluster never reaches. Accepts torn transactions.
    pub(super) fn close(&self) -> Vec<WriteOp> {
        let ended = self.records.iter().filter(|(part, record)| !self.will_commit(**part, record));
        let mut ops: Vec<_> =
            ended.map(|((id, range), _)| WriteOp::Delete { key: local::transaction_key(*range, *id) }).collect();
        let put = |key, number| WriteOp::Put { key, value: local::encode_count(number) };
        if self.imbalance() != 0 {
            ops.push(put(local::balance_key(USER_RANGE), self.balance(USER_RANGE).wrapping_sub(self.imbalance())));
        }
        // A range runs nothing while its version is ahead of the metadata range's. One that was down has taken its version without a transaction.
        let version = self.metadata_versions.values().copied().max().unwrap_or(0);
        let metadata_will_change = self.records.iter().any(|((id, range), record)| {
            *range == METADATA_RANGE && !record.is_committed && self.will_commit((*id, *range), record)
        });
        if self.imbalance() != 0 || (self.metadata_version(METADATA_RANGE) < version && !metadata_will_change) {
            let ranges = self.metadata_versions.keys().filter(|range| **range != dstore_range::SYSTEM_RANGE);
            ops.extend(ranges.map(|range| put(local::library_version_key(*range), version)));
        }
        ops
    }
}
