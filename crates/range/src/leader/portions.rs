//! Logs a transaction whose changes do not fit into one Raft log entry.
//!
//! Before the Prepare, the coordinator *stages* them: it sends them in [`Portion`]s, and the leader logs each. The records of new values go
//! to their place at once, since readers cannot see them until the commit makes a key refer to them. All other changes are *deferred*: they
//! wait in range-local records, and the [Finish](super::moves) moves them.
//!
//! Staged values must not leak if the transaction fails. So each gets a garbage collection record in the expiry index, due at once. Three
//! invariants keep the [`Sweeper`], which processes that index, from deleting a value that is still needed:
//!
//! 1. The sweeper skips locked keys, and the value's key is locked throughout: in memory from the first chunk on, and then by the prepared
//!    transaction. The in-memory lock counts the chunks, so the Prepare fails if that lock was lost in between.
//! 2. The commit deletes the garbage collection records before it releases the lock.
//! 3. A value's id is never staged twice. The id is a timestamp that must be later than the key's last change, and logging a chunk counts
//!    as a change at a still later timestamp.
//!
//! Without deferred changes, the commit takes one log entry, unless the entry size limit was lowered after the Prepare. In that case the transaction stays
//! prepared until its last entry, so that a new leader can write all its changes again.

use bytes::Bytes;
use dstore_kv::{Change, Changes, DatabaseSet, Outcome, PerDatabase, PriorData, View, ViewError};
use dstore_resp::DatabaseCount;
use dstore_resp::Reply;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Stamp, key, local, receipt};
use dstore_storage::{Engine, RangeId, WriteOp};
use dstore_transaction::messages::{
    Assumptions, Id, Part, Participant, Portion, QuotaState, RefusalReason, Verdict, WireChange,
};
use dstore_transaction::{DeferredPortion, KeySet};
use dstore_wire::{Now, planted};
use prost::Message as _;

use super::proposals::Proposals;
use super::steps::{CONFLICT_RESPONSE, Response};
use super::sweep::Sweeper;
use super::versions::FeedVersions;
use crate::concurrency::ConcurrencyManager;
use crate::context::Context;
use crate::eval::overflow::referenced_new_value_prefix;
use crate::eval::staged::{OrphanCleanup, new_value_prefixes};
use crate::eval::view::IoMode;
use crate::executor::Executor;
use crate::format::entry;
use crate::format::spans::METADATA_RANGE;
use crate::format::stored_size::size_records_bytes_max;
use crate::replica::Replica;
use crate::replica::validator::TIMESTAMP_MAX;

/// The records that a single change may add to its entry, apart from those of feeds.
const DERIVED_RECORDS_MAX: usize = 8;

/// Returns the cleanup that deletes a transaction's large values if it never commits. It is needed because such values are written before
/// the Prepare. The cleanup is scheduled for the transaction's own timestamp.
fn staged_value_cleanup(range: RangeId, assumptions: &Assumptions) -> OrphanCleanup {
    OrphanCleanup { range, due_ms: Stamp::from_u64(assumptions.stamp).ms() }
}

/// Returns the operations that cancel the garbage collection of the large values in `changes`. A transaction logs such values in advance,
/// and marks them as garbage in case it never commits. The caller must log these operations while the keys are locked.
fn keep_staged_values_ops(range: RangeId, part: &Part, changes: &[WireChange]) -> Vec<WriteOp> {
    let changes = if part.portions > part.deferred_portions { changes } else { &[] };
    let names = changes
        .iter()
        .filter_map(|wire| referenced_new_value_prefix(&wire.to_change()?, Stamp::from_u64(part.assumptions.stamp)));
    names.map(|name| staged_value_cleanup(range, &part.assumptions).cancel_op(&name)).collect()
}

/// Logs the [`keep_staged_values_ops`] for these changes of a committed part.
pub(super) fn keep_staged_values(
    now: Now,
    part: &Part,
    changes: &[WireChange],
    proposals: &mut Proposals,
    replica: &mut Replica<impl Engine>,
) {
    for op in keep_staged_values_ops(replica.id(), part, changes) {
        if proposals.open_entry_bytes() + entry::encoded_len(&op) > proposals.entry_bytes_max {
            proposals.propose_open_entry(replica);
        }
        proposals.append_internal_op(now, op, replica);
    }
}

pub(super) fn warn_of_oversized_member(range: RangeId, id: Id) {
    tracing::warn!(
        "range {range}: the keys of transaction {id} stay locked, because a member is too long for a log entry; \
         raise value_bytes_max and log_segment_bytes to what they were"
    );
}

/// Returns the combined out-of-space state of this range and a transaction, if it refuses more writes than the transaction assumed when it
/// ran. Full databases are ignored if the transaction has already logged large values (`has_staged`), because those values may be what
/// filled them.
pub(super) fn quota_state_if_stricter(
    assumptions: &Assumptions,
    has_staged: bool,
    executor: &Executor,
) -> Option<QuotaState> {
    let own = QuotaState::of(&executor.settings().state);
    let quota_state = assumptions.quota_state.join(&if has_staged { own.with_full(DatabaseSet::NONE) } else { own });
    (quota_state != assumptions.quota_state).then_some(quota_state)
}

/// The encoded size of a change in a log entry, without derived records such as those of the expiry index.
fn encoded_change_bytes(change: &Change) -> usize {
    change.bytes_len() + entry::encoded_len(&WriteOp::Put { key: Bytes::new(), value: Bytes::new() })
}

/// Sets the old header (`was`) of each changed key to the one now stored in `view`, because an earlier leader may already have written some
/// of the changes.
fn reread_previous_heads(changes: &mut Changes, view: &dyn View) -> Result<(), ViewError> {
    for change in changes {
        if let Change::Key { key, was, .. } = change {
            *was = view.get(key)?.and_then(|stored| Head::decode(&stored).ok());
        }
    }
    Ok(())
}

/// Returns an upper bound on the bytes that a transaction's commit will log in this range, without its deferred changes, and one on the
/// number of change feed records that it will add. Returns `None` if the changes are invalid.
pub(super) fn commit_bytes_upper_bound(
    part: &Part,
    locked: &KeySet,
    proposals: &Proposals,
    replica: &Replica<impl Engine>,
) -> Result<Option<(usize, u64)>, ViewError> {
    let ownership = proposals.expect_ownership();
    let is_own = |change: &Change| match change {
        Change::Key { key, .. } | Change::Sub { key, .. } => {
            let routed = receipt::routing_key(key);
            ownership.contains_key(routed) && (locked.has(key) || !key::is_users(routed))
        }
        Change::Emptied { .. } => replica.id() != METADATA_RANGE && locked.is_changed_by(change),
    };
    let Some(changes) = part.changes.iter().map(|wire| wire.to_change().filter(is_own)).collect::<Option<Vec<_>>>()
    else {
        return Ok(None);
    };
    let (view, mut effects) =
        (proposals.view(IoMode::Blocking, replica), keep_staged_values_ops(replica.id(), part, &part.changes));
    // Leave room in the log entry for the range's size and all its key counts, since they may change before the commit.
    let changed =
        part.changes.iter().filter(|change| key::is_users(&change.key)).filter_map(|change| change.key.get(1));
    let used = proposals.sizes().bytes().map(PerDatabase::count).unwrap_or_default();
    let databases = changed.copied().map(DatabaseCount::up_to).fold(used, Ord::max);
    let spare = 256 * size_of::<u64>() + size_records_bytes_max(databases);
    match dstore_kv::settle(changes, replica.state().range_and_spans(), Stamp::ZERO, &view, &mut effects) {
        Err(ViewError::Corrupt { .. }) => Ok(None),
        settled => settled.map(|()| {
            let (records, _) =
                FeedVersions::of_transaction(part).append_feed_records(proposals.feeds(), replica.id(), &mut effects);
            let prior = PriorData { heads: &view, cached: &proposals.view(IoMode::NonBlocking, replica) };
            proposals.indexer.estimate(&mut effects, prior, proposals.entry_bytes_max);
            let deferred = match part.deferred_keys {
                0 => 0,
                keys => keys.min(u32::MAX.into()) * proposals.feeds().records_per_key_max(),
            };
            Some((spare + effects.iter().map(entry::encoded_len).sum::<usize>(), records + deferred))
        }),
    }
}

/// Logs the next portion of a large transaction, which the coordinator sends in a Stage message ahead of the Prepare. The transaction must
/// hold the in-memory lock `lock_id` on the keys.
pub(super) fn stage_portion(
    lock_id: Id,
    portion: Portion,
    sweeper: &mut Sweeper,
    proposals: &mut Proposals,
    concurrency: &mut ConcurrencyManager,
    context: &mut Context<'_, impl Engine>,
) -> Result<Response, ViewError> {
    let (assumptions, logged) = (&portion.assumptions, concurrency.logged_portions(lock_id));
    if portion.number < logged.all {
        return Ok(Response::AfterCommit(Verdict::Staged(logged.all)));
    }
    let Some(changes) =
        validate_portion(lock_id, &portion, proposals, concurrency).filter(|_| portion.number == logged.all)
    else {
        return Ok(CONFLICT_RESPONSE);
    };
    if let Some(quota_state) = quota_state_if_stricter(assumptions, portion.has_begun, context.executor) {
        return Ok(Response::Now(RefusalReason::OverQuota(quota_state).into()));
    }
    let (is_deferred, range) = (portion.is_deferred, context.replica.id());
    let heads = changes.iter().filter(|change| matches!(change, Change::Key { .. }));
    let deferred_head_bytes = is_deferred.then(|| heads.map(encoded_change_bytes).max().unwrap_or(0));
    let fits = if !is_deferred {
        log_new_records(changes, assumptions, sweeper, proposals, concurrency, context)?
    } else if context.executor.node_resources().allows_large_writes() && !concurrency.has_records_to_delete(lock_id) {
        let key = DeferredPortion::key(range, lock_id, logged.deferred);
        log_deferred(key, portion.changes, proposals, context)
    } else {
        // The coordinator has heard of the feature level first, or an earlier lock with this id has portions that are about to be deleted.
        return Ok(Response::Now(RefusalReason::Busy(range.0).into()));
    };
    if !fits {
        return Ok(Response::Now(RefusalReason::TooLarge(()).into()));
    }
    mark!(PortionStaged);
    concurrency.record_logged_portion(context.now.mono, lock_id, deferred_head_bytes);
    Ok(Response::AfterCommit(Verdict::Staged(logged.all + 1)))
}

/// Logs deferred changes under `key`. False if they exceed an entry, or if the Finish might not fit one of them into an entry.
fn log_deferred(
    key: Bytes,
    changes: Vec<WireChange>,
    proposals: &mut Proposals,
    context: &mut Context<'_, impl Engine>,
) -> bool {
    // Records that are derived from a change, in the expiry index and the journals of indexes, repeat the key of its head.
    let key_bytes_max = changes.iter().map(|change| key::head(&change.key).map_or(0, <[u8]>::len)).max().unwrap_or(0);
    let op = WriteOp::Put { key, value: DeferredPortion { changes }.encode_to_vec().into() };
    let fits = entry::encoded_len(&op) + DERIVED_RECORDS_MAX * key_bytes_max <= proposals.entry_bytes_max;
    if fits {
        proposals.propose_open_entry(context.replica);
        proposals.append_internal_op(context.now, op, context.replica);
    }
    fits
}

/// Logs records of new values, and lists these values as orphans. False if that exceeds an entry.
fn log_new_records(
    changes: Changes,
    assumptions: &Assumptions,
    sweeper: &mut Sweeper,
    proposals: &mut Proposals,
    concurrency: &mut ConcurrencyManager,
    context: &mut Context<'_, impl Engine>,
) -> Result<bool, ViewError> {
    let (cleanup, stamp) =
        (staged_value_cleanup(context.replica.id(), assumptions), Stamp::from_u64(assumptions.stamp));
    let names = new_value_prefixes(&changes, stamp).expect("the portion is validated");
    let filed = Vec::from_iter(names.iter().map(|name| cleanup.schedule_op(name)));
    let bytes = changes.iter().map(encoded_change_bytes).chain(filed.iter().map(entry::encoded_len)).sum::<usize>();
    if bytes > proposals.entry_bytes_max {
        return Ok(false);
    }
    proposals.propose_open_entry(context.replica);
    proposals.advance_clock_past(context.now, Stamp::from_u64(assumptions.end()), context.replica);
    let mut outcome = Outcome { changes, ..Outcome::unchanged(Reply::OK) };
    if planted!(context.replica, LoseStaged) {
        outcome.changes.truncate(1);
    }
    if proposals.append_without_notifying(&mut outcome, None, IoMode::Blocking, concurrency, context.replica)?
        != Some(true)
    {
        return Ok(false);
    }
    filed.into_iter().for_each(|op| proposals.append_internal_op(context.now, op, context.replica));
    sweeper.rewind_expiry_cursor(stamp.ms());
    Ok(true)
}

/// Returns the changes of a portion if they are valid, if the in-memory lock `lock_id` covers their keys, and if those keys have not changed
/// since the transaction ran.
fn validate_portion(
    lock_id: Id,
    portion: &Portion,
    proposals: &Proposals,
    concurrency: &ConcurrencyManager,
) -> Option<Changes> {
    let (locked, assumptions) =
        (concurrency.locks_unchanged_since(lock_id.into(), Stamp::from_u64(portion.since))?, &portion.assumptions);
    if portion.since >= assumptions.stamp || assumptions.end() >= TIMESTAMP_MAX {
        return None;
    }
    let changes: Changes = portion.changes.iter().map(WireChange::to_change).collect::<Option<_>>()?;
    let ownership = proposals.expect_ownership();
    let is_valid = if portion.is_deferred {
        let is_locked_and_readable = |change: &Change| match change {
            Change::Key { key, record, .. } => {
                locked.writes.has(key) && record.as_ref().is_none_or(|record| Head::decode(record).is_ok())
            }
            Change::Sub { key, .. } => locked.writes.has(key) && key::is_users(key),
            Change::Emptied { .. } => false,
        };
        ownership.check_changes_in_range(&changes).is_ok() && changes.iter().all(is_locked_and_readable)
    } else {
        let is_locked =
            |name: &Bytes| ownership.contains_key(name) && locked.reads.has(name) && locked.writes.has(name);
        new_value_prefixes(&changes, Stamp::from_u64(assumptions.stamp))?.iter().all(is_locked)
    };
    is_valid.then_some(changes)
}

/// Logs the changes of a committed transaction. Returns false if a single change is too large for a log entry. The transaction must then
/// stay prepared.
pub(super) fn log_committed_changes(
    now: Now,
    part: &Part,
    bytes_max: usize,
    proposals: &mut Proposals,
    concurrency: &mut ConcurrencyManager,
    replica: &mut Replica<impl Engine>,
) -> Result<bool, ViewError> {
    let is_inherited = !part.participants.contains(&Participant { range: replica.id(), term: proposals.term() });
    if is_inherited
        && part.changes.iter().filter_map(WireChange::to_change).any(|change| encoded_change_bytes(&change) > bytes_max)
    {
        return Ok(false);
    }
    if part.portions > 0 {
        proposals.propose_open_entry(replica);
    }
    let (mut left, mut count_max, mut versions) = (&part.changes[..], usize::MAX, FeedVersions::of_transaction(part));
    while !left.is_empty() {
        // Log FLUSHDB and FLUSHALL first, so that the later changes look up their old values in the emptied database.
        let empties = |wire: &&WireChange| is_inherited && matches!(wire.to_change(), Some(Change::Emptied { .. }));
        let flushes = left.iter().take_while(empties).count();
        let (portion, rest) = left.split_at(count_max.min(if flushes > 0 { flushes } else { left.len() }));
        let mut changes: Changes = portion.iter().filter_map(WireChange::to_change).collect();
        if is_inherited {
            reread_previous_heads(&mut changes, &proposals.view(IoMode::Blocking, replica))?;
        }
        let mut outcome = Outcome { changes, ..Outcome::unchanged(Reply::OK) };
        proposals.set_reserved_feed_versions(Some(versions.clone()));
        let appended = proposals.append(now, &mut outcome, None, IoMode::Blocking, concurrency, replica);
        proposals.set_reserved_feed_versions(None);
        match (appended?, outcome.reply == Reply::OK) {
            (None, _) => _ = proposals.propose_open_entry(replica),
            (Some(_), false) if portion.len() == 1 => return Ok(false),
            (Some(_), false) => count_max = portion.len() / 2,
            (Some(_), true) => {
                keep_staged_values(now, part, portion, proposals, replica);
                if !rest.is_empty() {
                    versions.advance_past(proposals.feeds(), portion);
                }
                left = rest;
            }
        }
    }
    if part.assumptions.changes_metadata {
        // Never lower the metadata version: `catch_up_metadata` may already have raised it for a later change.
        let version = part.assumptions.stamp.max(proposals.expect_ownership().metadata_version());
        let (key, value) = (local::library_version_key(replica.id()), local::encode_count(version));
        proposals.append_internal_op(now, WriteOp::Put { key, value }, replica);
    }
    Ok(true)
}
