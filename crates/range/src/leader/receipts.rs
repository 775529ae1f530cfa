//! A leader's work on the receipts of KV.ONCE: [`ReceiptCounter`] counts them for their budget, and [`ReceiptSweeper`] deletes expired ones.
//!
//! No record stores the totals, so splits, merges and restores need not maintain them. A new leader counts its expiry index once on
//! another thread, and adds its own writes. Both happen only if the range has receipts.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::{ClusterReceipts, Owner, ReceiptTotals, ViewError};
use dstore_storage::layout::local;
use dstore_storage::layout::receipt::{self, IndexRecord};
use dstore_storage::{Caching, Direction, Engine, EngineError, Reader, WriteOp};
use dstore_wire::planted;

use super::proposals::Proposals;
use crate::context::Context;
use crate::executor::prefetch::PrefetchState;
use crate::job::{JobOutput, Token};
use crate::replica::Replica;

/// The most receipts that one sweep deletes. This limits how long it blocks the event loop.
const SWEPT_RECEIPTS_MAX: usize = 500;

/// Counts the receipts that a leader has logged and deleted.
#[derive(Debug, Default)]
pub(super) struct ReceiptCounter {
    /// Negative if receipts are deleted before those of earlier terms are counted.
    count: i64,
    bytes: i64,
    /// The lowest index record that was logged since the last sweep.
    lowest_new: Option<Bytes>,
    cluster: Arc<ClusterReceipts>,
}

impl ReceiptCounter {
    pub(super) fn new(cluster: Arc<ClusterReceipts>) -> ReceiptCounter {
        ReceiptCounter { cluster, ..ReceiptCounter::default() }
    }

    pub(super) fn totals(&self) -> ReceiptTotals {
        ReceiptTotals { count: self.count.max(0).cast_unsigned(), bytes: self.bytes.max(0).cast_unsigned() }
    }

    /// Takes in an operation that is added to the log.
    #[inline]
    pub(super) fn apply_op(&mut self, op: &WriteOp, owner: &Owner) {
        if let Some(key) = op.key()
            && let Some(record) = IndexRecord::decode(key)
        {
            self.apply_index_op(key, record, matches!(op, WriteOp::Put { .. }), owner);
        }
    }

    #[inline(never)]
    fn apply_index_op(&mut self, key: &Bytes, record: IndexRecord<'_>, is_put: bool, owner: &Owner) {
        // Around a split or a merge, the range also writes index records of its neighbour.
        if local::range_of(key) != Some(owner.range) || !owner.has(record.name) {
            return;
        }
        let (count, bytes) = if is_put { (1, i64::from(record.bytes)) } else { (-1, -i64::from(record.bytes)) };
        self.count += count;
        self.bytes += bytes;
        // The node corrects its sum only once a second, and a small budget can fill much sooner.
        let all = self.cluster.get();
        self.cluster.set(ReceiptTotals {
            count: all.count.saturating_add_signed(count),
            bytes: all.bytes.saturating_add_signed(bytes),
        });
        if is_put && self.lowest_new.as_ref().is_none_or(|lowest| key < lowest) {
            self.lowest_new = Some(key.clone());
        }
    }
}

/// The count of the receipts that earlier leaders have left.
#[derive(Default)]
enum InheritedCount {
    #[default]
    Done,
    /// It has yet to begin, over this snapshot from the start of the term.
    Due(Box<dyn Reader + Send + Sync>),
    /// Dropping the handle cancels the job.
    Running { token: Token, _wanted: Arc<()> },
}

/// Deletes expired receipts, and counts those of earlier terms.
#[derive(Default)]
pub(super) struct ReceiptSweeper {
    inherited: InheritedCount,
    /// The index has no record of the range's receipts before this key.
    from: Bytes,
    prefetches: PrefetchState,
}

impl ReceiptSweeper {
    /// Creates the sweeper of a new leader, all of whose entries are applied.
    pub(super) fn new(replica: &Replica<impl Engine>) -> Result<ReceiptSweeper, EngineError> {
        let (engine, index) = (replica.state().engine(), receipt::index_span(replica.id()));
        let may_have_receipts =
            !engine.try_scan(&index.start..&index.end, Direction::Forward).is_ok_and(|it| it.entry().is_none());
        let inherited =
            if may_have_receipts { InheritedCount::Due(engine.freeze(Caching::Pass)) } else { InheritedCount::Done };
        Ok(ReceiptSweeper { inherited, ..ReceiptSweeper::default() })
    }

    /// Starts to count the receipts of earlier terms, if that is still due.
    pub(super) fn start_count(&mut self, context: &mut Context<'_, impl Engine>) {
        self.inherited = match std::mem::take(&mut self.inherited) {
            InheritedCount::Due(data) => {
                let (owner, wanted) = (context.replica.state().range_and_spans().clone(), Arc::new(()));
                let (token, is_wanted) = (context.scheduler.next_token(), Arc::downgrade(&wanted));
                context.scheduler.spawn_job(owner.range, token, move || {
                    Ok(JobOutput::Receipts(count_receipts(&*data, &owner, || is_wanted.strong_count() > 0)?))
                });
                InheritedCount::Running { token, _wanted: wanted }
            }
            other => other,
        };
    }

    pub(super) fn handle_count(&mut self, token: Token, totals: ReceiptTotals, counter: &mut ReceiptCounter) {
        if matches!(self.inherited, InheritedCount::Running { token: running, .. } if running == token) {
            self.inherited = InheritedCount::Done;
            counter.count += totals.count.cast_signed();
            counter.bytes += totals.bytes.cast_signed();
        }
    }

    /// Returns whether a sweep has waited for this prefetch.
    pub(super) fn handle_prefetch_finished(&mut self, token: Token) -> bool {
        self.prefetches.mark_finished(token)
    }

    /// Logs the deletion of some expired receipts. True if more may be due.
    pub(super) fn sweep(
        &mut self,
        proposals: &mut Proposals,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<bool, ViewError> {
        if proposals.receipts.count <= 0 && matches!(self.inherited, InheritedCount::Done) {
            return Ok(false);
        } else if self.prefetches.is_running() {
            return Ok(true);
        }
        // A transaction that was in doubt, or a merge, can bring deadlines that have passed.
        if let Some(lowest) = proposals.receipts.lowest_new.take().filter(|lowest| *lowest < self.from) {
            self.from = lowest;
        }
        let now_ms = proposals.next_command_timestamp(context.now, context.replica).ms();
        let now_ms = if planted!(context.replica, SweepReceiptsEarly) { now_ms + (1 << 32) } else { now_ms };
        let owner = context.replica.state().range_and_spans();
        let view = proposals.view(self.prefetches.next_io_mode(), context.replica);
        let sweep = match dstore_kv::sweep_receipts(&view, owner, now_ms, &self.from, SWEPT_RECEIPTS_MAX) {
            Err(ViewError::NotInMemory) => {
                let (owner, from) = (owner.clone(), self.from.clone());
                self.prefetches.start(context.replica, context.scheduler, move |view| {
                    dstore_kv::sweep_receipts(view, &owner, now_ms, &from, SWEPT_RECEIPTS_MAX).map(drop)
                });
                return Ok(true);
            }
            sweep => sweep?,
        };
        self.prefetches.reset_attempts();
        if let Some(last) = sweep.last {
            self.from = last;
            proposals.append_receipt_sweep(sweep.effects, context.replica);
        }
        Ok(sweep.more)
    }
}

/// Counts the receipts of a range by their index records, as long as that `is_wanted`.
fn count_receipts(
    data: &dyn Reader,
    owner: &Owner,
    is_wanted: impl Fn() -> bool,
) -> Result<ReceiptTotals, EngineError> {
    let (Range { start, end }, mut totals) = (receipt::index_span(owner.range), ReceiptTotals::default());
    let mut cursor = data.scan(&start..&end, Direction::Forward)?;
    while let Some((key, _)) = cursor.entry().filter(|_| is_wanted()) {
        if let Some(record) = IndexRecord::decode(key).filter(|record| owner.has(record.name)) {
            totals.add(ReceiptTotals { count: 1, bytes: record.bytes.into() });
        }
        cursor.advance()?;
    }
    Ok(totals)
}
