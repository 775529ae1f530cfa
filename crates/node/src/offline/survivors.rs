//! [`JointRecovery`]: several survivors, each with some ranges, continue as a new cluster. No data moves between them.
//!
//! Each computes the same choice from the [inventories](Inventory) of all: for each key, the newest replica. It keeps its chosen replicas
//! as [`Recovery`] does, and deletes the others. The survivor with the chosen metadata is the [first node](super::records).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dstore_raft::EntryId;
use dstore_range::{LocalDescriptor, METADATA_RANGE, SYSTEM_RANGE, Tombstone, spans_of};
use dstore_storage::layout::{Stamp, local, tag};
use dstore_storage::{Log, LogOp, Position, RangeId, Reader, WriteOp};

use super::inventory::{Inventory, Replica};
use super::records::{NewRange, delete, describe};
use super::recovery::{Kept, Recovery, RecoveryError, WriteBatch, leave_cluster, settled};
use super::survey::{Coverage, founding};
use super::transactions::Ledger;
use crate::metadata::{self, USER_RANGE};

/// One survivor's part of a recovery from several.
#[derive(Clone, Debug)]
pub struct JointRecovery {
    chosen: Vec<Chosen>,
    lost: Vec<NewRange>,
    first: u64,
    ledger: Ledger,
    /// No survivor has a range with a higher id or generation.
    id_max: u64,
}

/// A replica that the new cluster keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    /// What becomes of it.
    pub new: NewRange,
    /// The old id of its node.
    pub survivor: u64,
    /// The end of its log.
    pub last: Position,
    /// Its last stamp.
    pub stamp: Stamp,
}

struct Candidate<'a> {
    survivor: &'a Inventory,
    replica: &'a Replica,
    shape: LocalDescriptor,
}

impl JointRecovery {
    /// Chooses the replicas. The order of the inventories does not matter.
    ///
    /// # Errors
    ///
    /// No survivor has the metadata.
    pub fn plan(inventories: &[Inventory]) -> Result<JointRecovery, RecoveryError> {
        let replicas =
            inventories.iter().flat_map(|survivor| survivor.replicas.iter().map(move |replica| (survivor, replica)));
        let candidates = Vec::from_iter(replicas.filter_map(|(survivor, replica)| {
            Some(Candidate { survivor, replica, shape: LocalDescriptor::decode(&replica.shape)? })
        }));
        let numbers = candidates.iter().map(|it| it.replica.range.max(settled(&it.shape).generation));
        let id_max = numbers.max().unwrap_or(0);
        let (mut chosen, mut ledger) = (Vec::new(), Ledger::default());
        for Candidate { survivor, replica, shape } in choose(candidates) {
            let new = NewRange { range: RangeId(replica.range), shape: settled(&shape), node: survivor.successor };
            ledger.add(new.range, &replica.account);
            chosen.push(Chosen {
                new,
                survivor: survivor.node,
                last: replica.last(),
                stamp: Stamp::from_u64(replica.stamp),
            });
        }
        let first = chosen.iter().find(|it| it.new.range == METADATA_RANGE).ok_or(RecoveryError::NoMetadata)?.new.node;
        let mut lost = Vec::new();
        for span in gaps(tag::USER..tag::USER + 1, chosen.iter().map(|it| it.new.shape.span.clone())) {
            let generation = id_max.saturating_add(1 + lost.len() as u64);
            let range = if span.start == [tag::USER][..] { USER_RANGE } else { RangeId(generation) };
            ledger.split(METADATA_RANGE, range);
            lost.push(NewRange { range, shape: LocalDescriptor { span, generation, phase: None }, node: first });
        }
        Ok(JointRecovery { chosen, lost, first, ledger, id_max })
    }

    /// The replicas that are kept, by their first keys.
    pub fn chosen(&self) -> &[Chosen] {
        &self.chosen
    }

    /// The keys that no survivor has. They become empty ranges: [`JointRecovery::carry_out`] does not ask.
    pub fn lost(&self) -> &[NewRange] {
        &self.lost
    }

    /// The new id of the node that the others join.
    pub fn first(&self) -> u64 {
        self.first
    }

    /// As [`Recovery::tears_transactions`].
    pub fn tears_transactions(&self) -> bool {
        self.ledger.imbalance() != 0
    }

    /// As [`Recovery::carry_out`], for the survivor with this inventory. After a crash it can be repeated with the same inventories.
    ///
    /// # Errors
    ///
    /// The log cannot be read, the data cannot be written, or they do not lead to the inventory.
    pub fn carry_out(
        &self,
        (own, founders): (&Inventory, &[u64]),
        data: &dyn Reader,
        log: &dyn Log,
        write: &mut WriteBatch<'_>,
    ) -> Result<Vec<LogOp>, RecoveryError> {
        let is_first = own.successor == self.first;
        let chosen = self.chosen.iter().filter(|it| it.survivor == own.node);
        let mut kept = Vec::from_iter(chosen.map(|it| Kept {
            range: it.new.range,
            last: it.last,
            shape: Some(it.new.shape.clone()),
        }));
        kept.extend(is_first.then(|| Kept { range: SYSTEM_RANGE, last: own.system.last(), shape: None }));
        let is_replayed = |kept: &Kept| metadata::applied(data, kept.range).is_ok_and(|it| it.position == kept.last);
        if !kept.iter().all(is_replayed) {
            Recovery::survey(data, log, (own.node, founders), Coverage::Some)?.replay(data, log, write)?;
        }
        if !kept.iter().all(is_replayed) {
            return Err(RecoveryError::Changed);
        }
        let (mut ops, log_ops) = leave_cluster(own.successor, &kept, data, log)?;
        let spans = Vec::from_iter(kept.iter().map(|kept| spans_of(kept.range, kept.shape.as_ref())));
        ops.extend(
            gaps(tag::SYSTEM..tag::INDEX + 1, spans.iter().flat_map(|spans| spans.iter().cloned()))
                .into_iter()
                .map(delete),
        );
        let all = Vec::from_iter(self.chosen.iter().map(|it| &it.new).chain(&self.lost).cloned());
        let is_own = |range| all.iter().any(|new| new.range == range && new.node == own.successor);
        if is_first {
            let last = self.chosen.iter().map(|it| it.stamp).max().unwrap_or(Stamp::ZERO);
            ops.extend(self.lost.iter().flat_map(|new| new.begin(last, self.ledger.metadata_version(new.range))));
            ops.extend(describe(data, &all, self.id_max)?);
            // A founder would begin it anew.
            ops.extend((!is_own(USER_RANGE)).then(|| Tombstone::Departed(EntryId::default()).to_write_op(USER_RANGE)));
        }
        let is_of_own = |op: &WriteOp| op.key().and_then(|key| local::range_of(key)).is_some_and(is_own);
        ops.extend(self.ledger.close().into_iter().filter(is_of_own));
        write(&ops)?;
        Ok(log_ops)
    }
}

/// Chooses replicas that do not overlap, by their first keys.
///
/// Within a range, the log that ends in the highest term and index wins, as in an election. But a replica is outdated if a later range
/// has some of its keys. A child without an entry of its own does not count for that: its split may never have been committed.
fn choose(mut candidates: Vec<Candidate<'_>>) -> Vec<Candidate<'_>> {
    candidates.sort_by_key(|Candidate { survivor, replica, shape }| {
        let has_entries = replica.last() != founding();
        (shape.span.start.clone(), Reverse((has_entries, replica.range, replica.term, replica.index)), survivor.node)
    });
    let mut newest = BTreeMap::new();
    for candidate in candidates.iter().filter(|it| it.replica.last() != founding()) {
        newest.entry(candidate.replica.range).or_insert_with(|| candidate.shape.clone());
    }
    // A range that has declined a merge has that plan's generation too, and begins further right.
    let is_later = |new: &LocalDescriptor, old: &LocalDescriptor| {
        (new.generation, &new.span.start) > (old.generation, &old.span.start)
    };
    let mut end = Bytes::new();
    candidates.retain(|Candidate { replica, shape, .. }| {
        let outdates = |(range, new): (&u64, &LocalDescriptor)| {
            *range != replica.range && new.overlaps(shape) && is_later(new, shape)
        };
        let is_chosen = end <= shape.span.start && !newest.iter().any(outdates);
        if is_chosen {
            end = shape.span.end.clone();
        }
        is_chosen
    });
    candidates
}

/// The keys with these tags that no span has.
fn gaps(tags: Range<u8>, spans: impl Iterator<Item = Range<Bytes>>) -> Vec<Range<Bytes>> {
    let [mut start, end] = [tags.start, tags.end].map(|tag| Bytes::from(vec![tag]));
    let (mut spans, mut gaps) = (Vec::from_iter(spans.filter(|span| span.start < end)), Vec::new());
    spans.sort_by(|a, b| a.start.cmp(&b.start));
    for span in spans.into_iter().chain([end.clone()..end]) {
        gaps.extend((start < span.start).then(|| start.clone()..span.start));
        start = start.max(span.end);
    }
    gaps
}

#[cfg(test)]
mod tests {
    use dstore_range::metadata_span;

    use super::*;

    /// Id, first and last cut (`<` and `>` are the ends), generation, term and index.
    type Row = (u64, &'static [u8; 2], u64, u64, u64);

    /// The chosen ranges with their survivors, and the lost ones.
    fn plan(survivors: &[&[Row]]) -> String {
        let split_key = |letter| match letter {
            b'<' => Bytes::from(vec![tag::USER]),
            b'>' => Bytes::from(vec![tag::USER + 1]),
            _ => Bytes::from(vec![tag::USER, 0, letter]),
        };
        let replica = |&(range, &[start, end], generation, term, index): &Row| {
            let span = if range == METADATA_RANGE.0 { metadata_span() } else { split_key(start)..split_key(end) };
            Replica {
                range,
                shape: LocalDescriptor { span, generation, phase: None }.encode(),
                term,
                index,
                ..Replica::default()
            }
        };
        let mut inventories = Vec::from_iter((0xa..).zip(survivors).map(|(node, rows)| {
            let replicas = rows.iter().chain(&[(2, b"<>", 2, 2, 2)]).map(replica).collect();
            Inventory { node, successor: node, replicas, ..Inventory::default() }
        }));
        let JointRecovery { mut chosen, lost, .. } = JointRecovery::plan(&inventories).unwrap();
        inventories.reverse();
        assert_eq!(JointRecovery::plan(&inventories).unwrap().chosen, chosen);
        chosen.pop();
        let chosen = chosen.iter().map(|it| format!("{}{:x}", it.new.range, it.survivor));
        Vec::from_iter(chosen.chain(lost.iter().map(|new| format!("-{}", new.range)))).join(" ")
    }

    #[test]
    fn the_highest_term_wins_and_then_the_longest_log() {
        assert_eq!(
            plan(&[&[(1, b"<m", 3, 2, 90), (3, b"m>", 3, 2, 8)], &[(1, b"<m", 3, 3, 9), (3, b"m>", 3, 2, 7)]]),
            "1b 3a"
        );
    }

    #[test]
    fn a_split_or_a_merge_counts_unless_another_log_refutes_it() {
        let split: &[Row] = &[(1, b"<m", 3, 2, 9), (3, b"m>", 3, 1, 1)];
        assert_eq!(plan(&[split, &[(1, b"<>", 2, 2, 8)]]), "1a 3a");
        assert_eq!(plan(&[split, &[(1, b"<>", 2, 3, 9)]]), "1b");
        let merged: &[Row] = &[(1, b"<>", 4, 2, 20)];
        assert_eq!(plan(&[merged, &[(1, b"<m", 3, 2, 19), (3, b"m>", 3, 2, 5)]]), "1a");
        assert_eq!(plan(&[merged, &[(1, b"<m", 3, 2, 19), (3, b"m>", 4, 2, 6)]]), "1b 3b");
    }

    #[test]
    fn keys_are_lost_if_no_replica_has_them_or_only_an_outdated_one() {
        assert_eq!(plan(&[&[(1, b"<g", 4, 2, 9)], &[(3, b"m>", 3, 2, 5)]]), "1a 3b -5");
        assert_eq!(plan(&[&[(1, b"<>", 2, 2, 9)], &[(3, b"m>", 3, 2, 5)]]), "3b -1");
    }
}
