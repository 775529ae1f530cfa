//! [`NewGenerations`]: keeps temporary collections out of the log.
//!
//! Applications often store a result, read it and delete it, all in one pipeline. If the same log entry creates and replaces a large
//! collection, no replica needs its records. So the entry leaves them out, and the sweep has no orphans to delete. MULTI does the same
//! with its own changes.

use std::collections::VecDeque;

use dstore_kv::Change;
use dstore_storage::WriteOp;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Stamp, local};

/// Only so many of an entry's newest generations are remembered. The sweep deletes the others.
const GENERATIONS_MAX: usize = 8;

/// The sweep also deletes a generation that began more operations ago, since finding its records takes a walk over these.
const WALKED_OPS_MAX: usize = 4096;

/// The collections that commands have created in the open log entry.
#[derive(Debug, Default)]
pub(super) struct NewGenerations {
    newest: VecDeque<NewGeneration>,
    /// The positions in the entry of the records that were replaced. Each has a deletion, until the entry is proposed.
    dropped: Vec<usize>,
}

/// Invariant: all its records are in the open entry, from `first_op` on.
#[derive(Debug)]
struct NewGeneration {
    /// The beginning of the keys of its records.
    prefix: Vec<u8>,
    first_op: usize,
}

impl NewGenerations {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.newest.is_empty()
    }

    /// Remembers the collections that a command has created at `stamp`. Its changes will follow the entry's first `op_count` operations.
    #[inline]
    pub(super) fn note(&mut self, changes: &[Change], stamp: Stamp, op_count: usize) {
        // A new generation has a head and at least one more record.
        if changes.len() < 2 {
            return;
        }
        for change in changes {
            if let Change::Key { key, record: Some(record), was } = change
                && let Ok(head @ Head { chunked: None, .. }) = Head::decode(record)
                && head.generation != was.and_then(|was| was.generation)
                && let Some(generation) = head.sub_records().filter(|generation| generation.number >= stamp.as_u64())
            {
                if self.newest.len() == GENERATIONS_MAX {
                    self.newest.pop_front();
                }
                self.newest.push_back(NewGeneration { prefix: generation.prefix(key), first_op: op_count });
            }
        }
    }

    /// Finds the new generations that `effects` would leave to the sweep, and takes their index records out of `effects`. Returns the
    /// positions of their records among the entry's `ops`. The caller must replace these by deletions, which are taken out
    /// again when the entry is proposed.
    #[inline]
    pub(super) fn take_orphans(&self, effects: &mut Vec<WriteOp>, ops: &[WriteOp]) -> Vec<usize> {
        let mut positions = Vec::new();
        for NewGeneration { prefix, first_op } in
            self.newest.iter().filter(|it| ops.len() - it.first_op <= WALKED_OPS_MAX)
        {
            let is_own = |op: &WriteOp| op.key().is_some_and(|key| key.starts_with(prefix));
            let names_it = |op: &WriteOp| match op {
                WriteOp::Put { key, .. } => local::decode_expiry(key).is_some_and(|(_, orphans)| orphans == prefix),
                WriteOp::Delete { .. } | WriteOp::DeleteRange { .. } => false,
            };
            if effects.iter().any(names_it) {
                effects.retain(|op| !names_it(op) && !is_own(op));
                positions.extend((*first_op..ops.len()).filter(|at| is_own(&ops[*at])));
            }
        }
        positions
    }

    /// The operations at these positions have become deletions of records that no replica has.
    #[inline]
    pub(super) fn mark_dropped(&mut self, mut positions: Vec<usize>) {
        self.dropped.append(&mut positions);
    }

    /// Takes these deletions out of the entry's operations, and returns them.
    pub(super) fn take_dropped(mut self, ops: &mut Vec<WriteOp>) -> Vec<WriteOp> {
        if self.dropped.is_empty() {
            return Vec::new();
        }
        self.dropped.sort_unstable();
        let (mut dropped, mut positions) = (self.dropped.into_iter().peekable(), 0..);
        ops.extract_if(.., |_| positions.next().is_some_and(|at| dropped.next_if_eq(&at).is_some())).collect()
    }
}
