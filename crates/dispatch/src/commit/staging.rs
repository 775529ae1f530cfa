//! [`LargeValueStaging`]: replicates the changes that do not fit in a Prepare message ([`StagedRecords`]). They are sent before the Prepare,
//! while the transaction holds its locks.
//!
//! The changes are sent in chunks ([`Portion`]s) of one Raft log entry each, and each chunk waits until the previous one is committed. A
//! chunk that was spilled to a temporary file is read back first.

use std::time::Duration;

use dstore_kv::Change;
use dstore_raft::Time;
use dstore_storage::RangeId;
use dstore_transaction::messages::{Action, Portion, TransactionName};

use super::locking::TransactionLocks;
use super::outbox::{Outbox, Output};
use crate::evaluation::{Evaluation, StagedRecords};

/// Tracks which chunks of a transaction's large values must still be written to the ranges' Raft logs.
#[derive(Debug)]
pub(super) struct LargeValueStaging {
    left: StagedRecords,
    /// When the current chunk is sent, or sent again.
    sends_at: Time,
}

impl LargeValueStaging {
    pub(super) fn new(left: StagedRecords) -> LargeValueStaging {
        LargeValueStaging { left, sends_at: Time::default() }
    }

    /// Returns the range that the current chunk of a large value goes to, or `None` once all chunks are in the Raft logs.
    pub(super) fn current_chunk_range(&self) -> Option<RangeId> {
        self.left.portions.range()
    }

    /// The size of the current chunk, once it is in memory.
    pub(super) fn current_chunk_bytes(&self) -> usize {
        self.left.portions.changes().into_iter().flatten().map(Change::bytes_len).sum()
    }

    /// Requests a load of the current chunk from its temporary file, if needed. False until the chunk is in memory.
    pub(super) fn ensure_chunk_loaded(&mut self, name: TransactionName, outbox: &mut Outbox<'_>) -> bool {
        outbox.outputs.extend(self.left.portions.take_load().map(|load| Output::Load(name, load)));
        self.left.portions.is_loaded()
    }

    /// Sends the current chunk if it is due. Without an answer, it is due again after `timeout`.
    pub(super) fn send_chunk_if_due(
        &mut self,
        now: Time,
        timeout: Duration,
        evaluation: &Evaluation,
        locking: &TransactionLocks,
        outbox: &mut Outbox<'_>,
    ) {
        let portions = &self.left.portions;
        let Some((range, changes)) = portions.range().zip(portions.changes()).filter(|_| self.sends_at <= now) else {
            return;
        };
        let (_, part) = &evaluation.parts[&range];
        let (assumptions, changes) = (part.assumptions.clone(), changes.iter().cloned().map(Into::into).collect());
        let portion = Portion {
            assumptions,
            since: part.since,
            number: portions.number(),
            has_begun: portions.has_begun(),
            is_deferred: portions.is_deferred(),
            changes,
        };
        locking.send_if_lock_requested(range, Action::Stage(portion.into()), outbox);
        self.sends_at = now + timeout;
    }

    /// Delays resending the current chunk, which an overloaded leader has refused.
    pub(super) fn defer_resend(&mut self, until: Time) {
        self.sends_at = until;
    }

    /// Handles a range's report that its Raft log holds `count` chunks of the transaction's large values. If this acknowledges the chunk
    /// being sent, moves on to the next chunk and returns true.
    pub(super) fn handle_chunks_logged(&mut self, range: RangeId, count: u64) -> bool {
        if self.current_chunk_range() != Some(range) || count != self.left.portions.number() + 1 {
            return false;
        }
        self.left.portions.advance();
        self.sends_at = Time::default();
        true
    }
}
