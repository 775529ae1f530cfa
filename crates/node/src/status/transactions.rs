//! Transactions across ranges in a node's status and in INFO. Neither names a key.

use dstore_dispatch::{Dispatcher, OpenTransaction, TransactionCounts};
use dstore_raft::Time;
use dstore_storage::Engine;
use dstore_transaction::PreparedPart;

use super::view::NodeView;
use crate::cluster::store::Store;

/// INFO lists so many open transactions, and so many parts in doubt.
const LISTED_MAX: usize = 32;

/// The transactions across ranges at one node.
#[derive(Clone, Copy, Debug, Default)]
pub struct TransactionStatus {
    /// Counters since the start.
    pub counts: TransactionCounts,
    /// Transactions whose clients wait for this node.
    pub open: u64,
    /// Those of them that wait for a hold.
    pub waiting: u64,
    /// Prepared parts in the ranges that this node leads.
    pub prepared: u64,
}

/// None only at feature level 20.
pub(super) fn status(node: &NodeView<'_, impl Engine>, dispatcher: &Dispatcher) -> Option<TransactionStatus> {
    let open = dispatcher.open_transactions();
    node.ranges.key_space().shows_ranges().then(|| TransactionStatus {
        counts: dispatcher.transaction_counts(),
        open: open.len() as u64,
        waiting: open.iter().filter(|open| open.awaits_lock).count() as u64,
        prepared: node.ranges.iter().flat_map(dstore_range::Range::prepared_transactions).count() as u64,
    })
}

/// The section of INFO. It lists the oldest first, but blocked clients last: they may wait for ever.
pub(super) fn lines(
    node: &NodeView<'_, impl Engine>,
    dispatcher: &Dispatcher,
    now: Time,
    status: TransactionStatus,
) -> Vec<String> {
    let prepared = node.ranges.iter().flat_map(|range| range.prepared_transactions().map(|part| (range.id(), part)));
    let mut in_doubt: Vec<_> = prepared.filter(|(_, part)| part.overdue_at <= now).collect();
    in_doubt.sort_by_key(|(_, part)| part.overdue_at);
    let mut open = dispatcher.open_transactions();
    open.sort_by_key(|open| (open.phase == "blocked", open.arrived));
    let mut lines = vec![
        format!("transaction_commits:{}", status.counts.commits),
        format!("transaction_reads:{}", status.counts.reads),
        format!("transaction_conflicts:{}", status.counts.conflicts),
        format!("transaction_recoveries:{}", status.counts.recoveries),
        format!("transaction_guests:{}", status.counts.guests),
        format!("transactions_open:{}", status.open),
        format!("transactions_waiting:{}", status.waiting),
        format!("transactions_prepared:{}", status.prepared),
        format!("transactions_in_doubt:{}", in_doubt.len()),
    ];
    for (at, OpenTransaction { client, arrived, phase, range, conflicts, .. }) in (0..LISTED_MAX).zip(open) {
        let (age_ms, range) = (now.since(arrived).as_millis(), range.map(|id| id.to_string()).unwrap_or_default());
        lines.push(format!(
            "open{at}:client={client},age_ms={age_ms},phase={phase},range={range},conflicts={conflicts}"
        ));
    }
    for (at, (range, PreparedPart { id, part, overdue_at })) in (0..LISTED_MAX).zip(in_doubt) {
        let age_ms = now.since(overdue_at).as_millis() + u128::from(part.timeout_ms);
        let ranges: Vec<_> = part.participants.iter().map(|participant| participant.range.to_string()).collect();
        lines.push(format!("in_doubt{at}:id={id},age_ms={age_ms},range={range},ranges={}", ranges.join("+")));
    }
    lines
}
