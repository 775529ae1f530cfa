//! The leader's special cases for an *unsplit* range, which is either the system range or the only range of a cluster that was never split.
//!
//! Such a range keeps the storage format of older releases, and its writes pay nothing for transactions. It stores no
//! span and no size, holds the cluster metadata itself, and keeps its change feeds under node-wide keys.
//!
//! An unsplit range of keys exists only at feature level 20, and this file goes with that level. Each function then keeps its case for a
//! range with a span, and moves to its caller. The system range never has a span: it runs no commands, and needs only an empty history.

use std::sync::Arc;

use dstore_kv::ViewError;
use dstore_storage::{Engine, RangeId};

use super::Leader;
use super::eviction::Eviction;
use super::proposals::Proposals;
use crate::concurrency::{ConcurrencyManager, KeyChangeHistory};
use crate::context::Context;
use crate::eval::view::IoMode;
use crate::executor::Executor;
use crate::format::spans::GLOBAL_CHANGE_FEEDS_RANGE;
use crate::pool::data_size::DataSize;
use crate::replica::Replica;

/// Gives a new leader's `proposals` the range's key span, if it has one, and returns an empty history of key changes for validating reads.
/// A range with all keys sees few transactions, so its history rests between them.
pub(super) fn track_owned_key_span(proposals: &mut Proposals, replica: &Replica<impl Engine>) -> KeyChangeHistory {
    let (ownership, last) = (replica.state().ownership(), replica.state().last_timestamp());
    if let Some(ownership) = ownership {
        proposals.track_ownership(Arc::unwrap_or_clone(ownership.clone()), last);
    }
    if ownership.is_none_or(|ownership| ownership.has_all_keys()) {
        KeyChangeHistory::resting_when_unused(last)
    } else {
        KeyChangeHistory::new(last)
    }
}

/// Returns the range id under which this range stores its change feeds: its own, or `GLOBAL_CHANGE_FEEDS_RANGE` if the key space is not
/// split.
pub(super) fn change_feed_range_id(replica: &Replica<impl Engine>) -> RangeId {
    if replica.state().span().is_some() { replica.id() } else { GLOBAL_CHANGE_FEEDS_RANGE }
}

/// Tells the executor which databases are full, if the range is unsplit: only the leader knows the size of such a range. Does nothing for
/// other ranges, which get the cluster's size from their node.
#[inline]
pub(crate) fn update_full_databases(leader: Option<&Leader>, replica: &Replica<impl Engine>, executor: &mut Executor) {
    if replica.state().span().is_none() {
        executor.recompute_full_databases(|_| {
            leader.map(|leader| range_data_size(&leader.eviction, &leader.proposals)).unwrap_or_default()
        });
    }
}

fn range_data_size(eviction: &Eviction, proposals: &Proposals) -> DataSize {
    DataSize {
        bytes: proposals.sizes().live_bytes().unwrap_or_default(),
        exhausted: eviction.databases_unable_to_evict().collect(),
    }
}

/// The size of the cluster's databases, including this leader's unapplied writes. Data of unknown size counts as empty.
pub(super) fn cluster_data_size(
    eviction: &Eviction,
    proposals: &Proposals,
    replica: &Replica<impl Engine>,
    executor: &Executor,
) -> DataSize {
    if proposals.ownership().is_none() {
        return range_data_size(eviction, proposals);
    }
    let mut size = executor.node_resources().size.get();
    let applied = proposals.sizes().published().unwrap_or(&replica.state().stored_size().0);
    // Add this range's unapplied writes. The total may still miss those applied in this event loop iteration.
    if let Some(logged) = proposals.sizes().live_bytes() {
        size.bytes.merge(&logged, u64::saturating_add);
    }
    size.bytes.merge(applied, u64::saturating_sub);
    size
}

/// Whether the executor's settings have the latest quotas (size limits and eviction policies) that this leader knows of. With outdated
/// quotas, the leader could evict keys that the new quotas keep.
pub(super) fn has_latest_quotas(
    proposals: &Proposals,
    concurrency: &ConcurrencyManager,
    context: &Context<'_, impl Engine>,
) -> Result<bool, ViewError> {
    match proposals.ownership() {
        Some(ownership) => {
            // This range may have missed a metadata change while the range was down.
            let version = ownership.metadata_version().max(context.executor.node_resources().latest_metadata_version());
            Ok(context.executor.has_metadata_version_at_least(version) && !concurrency.awaits_metadata_change())
        }
        None => {
            context.executor.settings().state.shared.has_quotas_of(&proposals.view(IoMode::Blocking, context.replica))
        }
    }
}

/// Whether the leader runs its [long writes](super::long_writes) itself. Any other range leaves them to a coordinator.
pub(super) fn runs_long_writes(proposals: &Proposals) -> bool {
    proposals.ownership().is_none()
}
