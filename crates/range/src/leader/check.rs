//! Online consistency check of the replicas: all compute a checksum of their data at the same entry, and the leader compares.
//!
//! Replicas apply the same entries in the same order, so at a given log index their data must be identical, byte for byte. If it is not, a
//! disk, a machine or this program has failed, and an operator must investigate.
//!
//! 1. The leader proposes a marker entry, which changes no user data.
//! 2. Each replica takes a snapshot as it applies that entry, computes the snapshot's checksum, and sends it to the leader.
//! 3. The leader compares the checksums once all have arrived or it has given up waiting, and logs an error if they differ.
//! 4. The leader stores the list of suspect replicas in the range, so that every node reports them, even after elections and restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_storage::layout::local;
use dstore_storage::snapshot::SpanSum;
use dstore_storage::{Engine, RangeId, WriteOp};
use dstore_wire::Now;
use dstore_wire::messages::Sum;

use super::proposals::Proposals;
use crate::replica::Replica;

/// A check ends after this time even if replicas have not answered.
const CONSISTENCY_CHECK_TIMEOUT: Duration = Duration::from_secs(600);

/// A consistency check does not wait for a replica that the leader has not heard from for this long.
const REPLICA_SILENCE_MAX: Duration = Duration::from_secs(5);

/// The status of a leader's running or last consistency check.
#[derive(Clone, Debug)]
pub struct ConsistencyCheckStatus {
    /// Identifies the check: its start in milliseconds since the Unix epoch.
    pub id: u64,
    /// The log index at which replicas are compared; 0 until the leader has applied it.
    pub index: u64,
    /// The checksum of each node that has answered.
    pub sums: BTreeMap<u64, SpanSum>,
    /// Nodes whose answer is still missing.
    pub missing: BTreeSet<u64>,
    /// Whether the comparison of checksums has ended.
    pub finished: bool,
    /// The result of the second phase, which compares the search indexes with their documents. `None` if the range has no index.
    pub indexes: Option<IndexVerdict>,
    /// The span of keys that is compared; `None` means all keys.
    pub span: Option<std::ops::Range<Bytes>>,
    begun: Time,
}

/// Whether the indexes of a range agree with their documents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexVerdict {
    /// The leader is still comparing the indexes with their documents.
    Pending,
    /// The indexes were not checked, for this reason.
    Skipped(&'static str),
    /// The indexes agree with their documents.
    Agree,
    /// The search indexes with these names differ from their documents. The leader rebuilds the parts that differ.
    Differ(BTreeSet<Bytes>),
}

impl fmt::Display for IndexVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IndexVerdict::Pending => write!(f, "the indexes are being compared with their documents"),
            IndexVerdict::Skipped(why) => write!(f, "the indexes were not checked, because {why}"),
            IndexVerdict::Agree => write!(f, "the indexes agree with their documents"),
            IndexVerdict::Differ(names) => {
                write!(f, "these indexes differ from their documents, and are built again:")?;
                names.iter().try_for_each(|name| write!(f, " \"{}\"", name.escape_ascii()))
            }
        }
    }
}

impl ConsistencyCheckStatus {
    /// Starts a consistency check, by proposing the entry at which all replicas compute a checksum.
    pub(super) fn begin(
        now: Now,
        proposals: &mut Proposals,
        replica: &mut Replica<impl Engine>,
    ) -> ConsistencyCheckStatus {
        let id = now.wall_ms();
        let value = Bytes::copy_from_slice(&id.to_le_bytes());
        proposals.propose_open_entry(replica);
        proposals.append_internal_op(now, WriteOp::Put { key: local::check_key(replica.id()), value }, replica);
        proposals.propose_open_entry(replica);
        let missing = replica.raft().configuration().members().into_iter().map(|node| node.0).collect();
        let span = replica.state().span().cloned();
        let indexes = (!proposals.indexer.is_empty()).then_some(IndexVerdict::Pending);
        ConsistencyCheckStatus {
            id,
            index: 0,
            sums: BTreeMap::new(),
            missing,
            finished: false,
            indexes,
            span,
            begun: now.mono,
        }
    }

    /// Whether the check has ended, for both the replicas and the indexes.
    pub fn has_ended(&self) -> bool {
        self.finished && self.indexes != Some(IndexVerdict::Pending)
    }

    /// Records a replica's checksum, and ends the comparison once all replicas have answered.
    pub(crate) fn record_checksum(&mut self, node: NodeId, sum: &Sum, replica: &mut Replica<impl Engine>) {
        let Sum { check, index, records, bytes, crc32c, .. } = *sum;
        if check == self.id && self.missing.remove(&node.0) {
            self.index = index;
            self.sums.insert(node.0, SpanSum { records, bytes, crc32c });
            if self.missing.is_empty() {
                self.end(replica);
            }
        }
    }

    /// Ends the consistency check if it has timed out, or if the leader has lost contact with every replica that still owes a checksum.
    pub(crate) fn end_if_overdue(&mut self, now: Time, replica: &mut Replica<impl Engine>) {
        let status = replica.raft().status();
        let silent = |node: &u64| {
            let peer = status.peers.iter().find(|peer| peer.id.0 == *node);
            *node != status.id.0 && peer.is_none_or(|peer| now.since(peer.heard_at) > REPLICA_SILENCE_MAX)
        };
        if self.missing.iter().all(silent) || now.since(self.begun) > CONSISTENCY_CHECK_TIMEOUT {
            self.end(replica);
        }
    }

    fn end(&mut self, replica: &mut Replica<impl Engine>) {
        let range = replica.id();
        self.finished = true;
        replica.counts_mut().checks += 1;
        let differing = self.diverged_nodes();
        if differing.is_empty() {
            tracing::info!("replicas agree: {}", self.describe(range));
        } else {
            replica.counts_mut().checks_failed += 1;
            let nodes: Vec<String> = differing.iter().map(|node| format!("{node:016x}")).collect();
            tracing::error!("REPLICAS DIFFER, suspect {}: {}", nodes.join(", "), self.describe(range));
        }
    }

    /// The nodes whose checksum differs from the most common one.
    pub fn diverged_nodes(&self) -> Vec<u64> {
        let mut counts: BTreeMap<(u64, u64, u32), usize> = BTreeMap::new();
        let key = |sum: &SpanSum| (sum.records, sum.bytes, sum.crc32c);
        for sum in self.sums.values() {
            *counts.entry(key(sum)).or_default() += 1;
        }
        let most = counts.iter().max_by_key(|(_, count)| **count).map(|(sum, _)| *sum);
        self.sums.iter().filter(|(_, sum)| Some(key(sum)) != most).map(|(node, _)| *node).collect()
    }

    /// Returns the nodes whose replicas may be corrupt, by updating the earlier suspects in `before` with this check's result. A node is
    /// cleared only if its checksum matches a majority of the answers. If there is no majority, every node that answered becomes a suspect.
    pub(crate) fn updated_suspect_nodes(&self, mut before: BTreeSet<u64>) -> BTreeSet<u64> {
        if !self.finished || (self.sums.len() < 2 && !self.missing.is_empty()) {
            return before;
        }
        let differing = self.diverged_nodes();
        if 2 * differing.len() >= self.sums.len() {
            before.extend(self.sums.keys());
        } else {
            before.retain(|node| !self.sums.contains_key(node));
            before.extend(differing);
        }
        before
    }

    /// Returns a human-readable summary of the consistency check: each node's checksum, the nodes that did not answer, and the result for
    /// the search indexes.
    pub fn describe(&self, range: RangeId) -> String {
        let sums: Vec<String> = self.sums.iter().map(|(node, sum)| format!("node {node:016x} has {sum}")).collect();
        let missing: Vec<String> = self.missing.iter().map(|node| format!("node {node:016x} did not answer")).collect();
        let indexes = self.indexes.iter().map(ToString::to_string);
        let all = sums.into_iter().chain(missing).chain(indexes).collect::<Vec<_>>().join("; ");
        format!("range {range} at entry {}: {all}", self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(sums: &[(u64, u32)]) -> ConsistencyCheckStatus {
        let sum = |crc32c| SpanSum { records: 1, bytes: 2, crc32c };
        ConsistencyCheckStatus {
            id: 1,
            index: 5,
            span: None,
            sums: sums.iter().map(|(node, crc32c)| (*node, sum(*crc32c))).collect(),
            missing: BTreeSet::new(),
            finished: true,
            indexes: None,
            begun: Time::default(),
        }
    }

    #[test]
    fn a_suspect_stays_one_until_it_agrees_with_a_majority() {
        let after = |check: ConsistencyCheckStatus| Vec::from_iter(check.updated_suspect_nodes([3].into()));
        assert_eq!(after(check(&[(1, 7), (2, 8), (3, 7)])), [2]);
        assert_eq!(after(check(&[(1, 7), (2, 7)])), [3], "it has not answered");
        assert_eq!(after(check(&[(1, 7), (3, 8)])), [1, 3], "either may be wrong");
        assert_eq!(
            after(ConsistencyCheckStatus { missing: [1, 2].into(), ..check(&[(3, 8)]) }),
            [3],
            "nothing was compared"
        );
        assert_eq!(after(ConsistencyCheckStatus { finished: false, ..check(&[(1, 7), (3, 7)]) }), [3]);
    }

    #[test]
    fn the_diverged_replica_is_named() {
        assert_eq!(check(&[(1, 7), (2, 7), (3, 7)]).diverged_nodes(), [0; 0]);
        assert_eq!(check(&[(1, 7), (2, 8), (3, 7)]).diverged_nodes(), [2]);
        assert_eq!(check(&[(1, 7), (2, 8)]).diverged_nodes().len(), 1);
        assert_eq!(check(&[]).diverged_nodes(), [0; 0]);
    }
}
