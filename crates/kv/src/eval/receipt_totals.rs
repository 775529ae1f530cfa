//! [`ReceiptTotals`] and [`ClusterReceipts`]: how much space the receipts of KV.ONCE take.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The number and the size of some receipts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReceiptTotals {
    /// How many there are.
    pub count: u64,
    /// Their size, with their records in the expiry index.
    pub bytes: u64,
}

impl ReceiptTotals {
    /// Adds other receipts.
    pub fn add(&mut self, more: ReceiptTotals) {
        self.count = self.count.saturating_add(more.count);
        self.bytes = self.bytes.saturating_add(more.bytes);
    }
}

/// The receipts of the whole cluster, as far as a node knows them. Only the event loop writes it.
#[derive(Debug, Default)]
pub struct ClusterReceipts {
    count: AtomicU64,
    bytes: AtomicU64,
}

impl ClusterReceipts {
    /// The totals.
    pub fn get(&self) -> ReceiptTotals {
        ReceiptTotals { count: self.count.load(Relaxed), bytes: self.bytes.load(Relaxed) }
    }

    /// Replaces the totals.
    pub fn set(&self, totals: ReceiptTotals) {
        self.count.store(totals.count, Relaxed);
        self.bytes.store(totals.bytes, Relaxed);
    }
}
