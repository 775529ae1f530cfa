//! Online comparison of replicas: all compute a checksum of their data at the same entry, and the leader compares.
//!
//! ```text
//!  leader: an entry that changes nothing but the range's check record ──> log ──> every replica
//!  replica: applies it, and at once freezes the data ──> Output::Checksum ... handle_checksum ──> SUM to the leader
//!  leader: all have answered, or some do not ──> CheckStatus, an error in the log if they differ
//!  leader: stores the suspects in the range, so that every node reports them, also after elections and restarts
//! ```
//!
//! Replicas apply the same entries in the same order, so at one position their data is identical, byte for byte. If it
//! is not, a disk, a machine or this program has failed, and an operator must investigate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dstore_storage::layout::local;
use dstore_storage::snapshot::SpanSum;
use dstore_storage::{Engine, EngineError, Position, WriteOp};
use dstore_wire::Now;
use dstore_wire::messages::{SUM, Sum};
use prost::Message as _;

use super::Range;
use crate::check::CheckStatus;
use crate::error::NodeError;
use crate::level;
use crate::output::Output;

/// A check ends after this time even if replicas have not answered.
const PATIENCE: Duration = Duration::from_secs(600);
/// The check does not wait for replicas that were silent for this long.
const SILENT_AFTER: Duration = Duration::from_secs(5);

impl<E: Engine> Range<E> {
    /// Starts a comparison, if this node leads. Returns the id of the running check.
    pub fn begin_check(&mut self, now: Now) -> Option<u64> {
        if let Some(running) = self.check.as_ref().filter(|check| !check.finished) {
            return Some(running.id);
        }
        self.seal();
        self.serving()?;
        let id = now.wall_ms();
        let value = Bytes::copy_from_slice(&id.to_le_bytes());
        self.replica.put(now, WriteOp::Put { key: local::check_key(self.id()), value });
        let missing = self.raft.configuration().members().into_iter().map(|node| node.0).collect();
        let (index, finished, sums) = (0, false, BTreeMap::new());
        self.check = Some(CheckStatus { id, index, sums, missing, finished, begun: now.mono });
        self.seal();
        Some(id)
    }

    /// Starts a check if one is due, or ends one whose missing replicas will not answer.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn maybe_check(&mut self, now: Now) -> Result<(), NodeError> {
        if self.serving().is_none() {
            return Ok(());
        }
        if let Some(check) = self.check.as_ref().filter(|check| !check.finished) {
            let status = self.raft.status();
            let silent = |node: &u64| {
                let peer = status.peers.iter().find(|peer| peer.id.0 == *node);
                *node != status.id.0 && peer.is_none_or(|peer| now.mono.since(peer.heard_at) > SILENT_AFTER)
            };
            if check.missing.iter().all(silent) || now.mono.since(check.begun) > PATIENCE {
                self.end_check();
            }
            return Ok(());
        }
        let last = self.replica.get(&local::check_key(self.id()), &self.engine)?;
        let last = last.and_then(|stored| Some(u64::from_le_bytes(stored.as_ref().try_into().ok()?)));
        let interval_ms = self.limits.check_interval.as_millis() as u64;
        if now.wall_ms() >= last.unwrap_or(self.opened_ms).saturating_add(interval_ms) {
            self.begin_check(now);
        }
        Ok(())
    }

    /// The members whose replicas were found to differ, and have not agreed with the others since.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn suspects(&self) -> Result<BTreeSet<u64>, NodeError> {
        let mut suspects = self.stored_suspects()?;
        if let Some(check) = &self.check {
            suspects = check.suspects(suspects);
        }
        suspects.retain(|node| self.members().is_member(dstore_raft::NodeId(*node)));
        Ok(suspects)
    }

    /// On the leader: stores the suspects if they have changed, and if the cluster's level allows it.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn store_suspects(&mut self, now: Now, cluster_level: u32) -> Result<(), NodeError> {
        if cluster_level < level::SUSPECTS || self.check.is_none() || self.serving().is_none() {
            return Ok(());
        }
        let suspects = self.suspects()?;
        if suspects != self.stored_suspects()? {
            let value = suspects.into_iter().flat_map(u64::to_be_bytes).collect();
            self.put(now, WriteOp::Put { key: local::suspects_key(self.id()), value });
        }
        Ok(())
    }

    fn stored_suspects(&self) -> Result<BTreeSet<u64>, NodeError> {
        let stored = self.get(&local::suspects_key(self.id()))?.unwrap_or_default();
        Ok(stored.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect())
    }

    /// Whether the checksum of frozen data is being computed.
    pub fn is_summing(&self) -> bool {
        self.summing.is_some()
    }

    /// Requests the checksum of the data that was frozen at the latest check, once the previous checksum has finished. A new
    /// leader may begin a check at any time; nobody waits for earlier ones then.
    pub(super) fn begin_sums(&mut self) {
        let Some(latest) = std::mem::take(&mut self.replica.checks).pop() else { return };
        if self.summing.is_some() {
            return self.replica.checks.push(latest);
        }
        let (check, position, checksum) = latest;
        self.summing = Some((check, position));
        self.outputs.push_back(Output::Checksum(checksum));
    }

    /// The checksum that [`Output::Checksum`] asked for has finished.
    ///
    /// # Errors
    ///
    /// The data cannot be read: the node must stop.
    pub fn handle_checksum(&mut self, result: Result<SpanSum, EngineError>) -> Result<(), NodeError> {
        let SpanSum { records, bytes, crc32c } = result?;
        let Some((check, Position { index, term })) = self.summing.take() else { return Ok(()) };
        self.begin_sums();
        let sum = Sum { range: self.id().0, check, index: index.0, term: term.0, records, bytes, crc32c };
        match self.leader() {
            Some((leader, _)) if leader == self.me => self.note_sum(leader.0, &sum),
            Some((to, _)) => {
                let body = sum.encode_to_vec().into();
                self.outputs.push_back(Output::Send { to, method: SUM.number, body });
            }
            None => {}
        }
        Ok(())
    }

    /// Takes in a replica's checksum.
    pub fn note_sum(&mut self, node: u64, sum: &Sum) {
        let Some(check) = self.check.as_mut().filter(|check| check.id == sum.check && !check.finished) else { return };
        if !check.missing.remove(&node) {
            return;
        }
        let Sum { index, records, bytes, crc32c, .. } = *sum;
        check.index = index;
        check.sums.insert(node, SpanSum { records, bytes, crc32c });
        if check.missing.is_empty() {
            self.end_check();
        }
    }

    fn end_check(&mut self) {
        let range = self.id();
        let Some(check) = &mut self.check else { return };
        check.finished = true;
        self.counts.checks += 1;
        let differing = check.differing();
        if differing.is_empty() {
            tracing::info!("replicas agree: {}", check.describe(range));
        } else {
            self.counts.checks_failed += 1;
            let nodes: Vec<String> = differing.iter().map(|node| format!("{node:016x}")).collect();
            tracing::error!("REPLICAS DIFFER, suspect {}: {}", nodes.join(", "), check.describe(range));
        }
    }
}
