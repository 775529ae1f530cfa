//! [`SplitTracker`] follows the applied log entries during the preparation of a split. It counts the keys of the new range, and notes which
//! records have changed and must be copied to that range again.
//!
//! Counting all keys would stall the event loop, so a background thread counts them once, in an engine snapshot. The event loop adds the
//! changes of each later log entry.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_storage::layout::local;
use dstore_storage::{EngineError, RangeId, Reader, WriteOp};

use crate::job::Token;
use crate::tally::KeyStats;

/// Tracks writes during the preparation of a split. It keeps the new range's key counts and sizes current, and notes the records that
/// changed after they were copied to that range.
#[derive(Debug)]
pub(crate) struct SplitTracker {
    range: RangeId,
    /// The key span that the new range will own after the split.
    span: Range<Bytes>,
    /// Identifies the background job that counts the new range's keys in an engine snapshot. It is `None` once the job is done.
    counting: Option<Token>,
    /// Dropping this handle cancels the background job that counts the new range's keys.
    _wanted: Arc<()>,
    tally: KeyStats,
    /// The changed keys among the range's expiry index, deduplication records and KV.WATCH change feeds. They must be copied again.
    changed: BTreeSet<Bytes>,
}

/// The update that some log entries cause in a `SplitTracker`. It holds the change in key counts and sizes, and the keys of the records
/// that must be copied to the new range again.
pub(crate) struct SplitDelta(KeyStats, Vec<Bytes>);

impl SplitTracker {
    /// Starts tracking the writes made after the engine snapshot `data`. Also returns a job that counts the keys of `span` in that
    /// snapshot, and that yields `None` if it is cancelled.
    pub(crate) fn begin(
        (range, token): (RangeId, Token),
        span: Range<Bytes>,
        data: Box<dyn Reader + Send + Sync>,
    ) -> (SplitTracker, impl FnOnce() -> Result<Option<KeyStats>, EngineError>) {
        let (wanted, count) = KeyStats::count_keys_in_span_job(data, span.clone());
        let (counting, tally, changed) = (Some(token), KeyStats::default(), BTreeSet::new());
        (SplitTracker { range, span, counting, _wanted: wanted, tally, changed }, count)
    }

    /// Adds the key counts and sizes that the background job found in the engine snapshot. Ignores a job that was started for an earlier
    /// split.
    pub(crate) fn add_snapshot_counts(&mut self, token: Token, tally: &KeyStats) {
        if self.counting.take_if(|counting| *counting == token).is_some() {
            self.tally.add(tally);
        }
    }

    /// Returns the new range's key counts and sizes as of the last applied log entry, or `None` until the background count has finished.
    pub(crate) fn child_key_stats(&self) -> Option<&KeyStats> {
        self.counting.is_none().then_some(&self.tally)
    }

    pub(crate) fn keys_to_recopy_mut(&mut self) -> &mut BTreeSet<Bytes> {
        &mut self.changed
    }

    /// Computes how `ops` affect the split in progress: the change in the new range's key counts and sizes, and the internal records that
    /// they touch. Call it before `ops` are applied to `data`, since it reads the old records.
    pub(crate) fn compute_delta<'a>(
        &self,
        ops: impl Iterator<Item = &'a WriteOp>,
        data: &dyn Reader,
    ) -> Result<SplitDelta, EngineError> {
        let (mut newest, mut changed) = (BTreeMap::new(), Vec::new());
        for op in ops {
            let value = if let WriteOp::Put { value, .. } = op { Some(value) } else { None };
            match op.key() {
                Some(key) if self.span.contains(key) => _ = newest.insert(key, value),
                Some(key) if local::annex_of(key) == Some(self.range) => changed.push(Bytes::copy_from_slice(key)),
                _ => {}
            }
        }
        Ok(SplitDelta(KeyStats::of_changes(newest.into_iter(), data)?, changed))
    }

    /// Adds the result of `SplitTracker::compute_delta`, once its operations are applied.
    pub(crate) fn apply_delta(&mut self, SplitDelta(tally, changed): SplitDelta) {
        self.tally.add(&tally);
        self.changed.extend(changed);
    }
}
