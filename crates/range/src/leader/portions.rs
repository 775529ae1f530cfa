//! Logs a transaction whose changes do not fit into one Raft log entry.
//!
//! Before the Prepare, the coordinator *stages* large new values: it sends their contents in chunks ([`Portion`]s), and the leader logs
//! each chunk. Readers cannot see a staged value until the commit makes a key refer to it.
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
//! The commit itself takes one log entry, unless the entry size limit was lowered after the Prepare. In that case the transaction stays
//! prepared until its last entry, so that a new leader can write all its changes again.

use bytes::Bytes;
use dstore_kv::{Change, Changes, DatabaseSet, Outcome, PerDatabase, PriorData, View, ViewError};
use dstore_resp::DatabaseCount;
use dstore_resp::Reply;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Stamp, key, local, receipt};
use dstore_storage::{Engine, RangeId, WriteOp};
use dstore_transaction::KeySet;
use dstore_transaction::messages::{
    Assumptions, Id, Part, Participant, Portion, QuotaState, RefusalReason, Verdict, WireChange,
};
use dstore_wire::Now;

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

/// Returns the cleanup that deletes a transaction's large values if it never commits. It is needed because such values are written before
/// the Prepare. The cleanup is scheduled for the transaction's own timestamp.
fn staged_value_cleanup(range: RangeId, assumptions: &Assumptions) -> OrphanCleanup {
    OrphanCleanup { range, due_ms: Stamp::from_u64(assumptions.stamp).ms() }
}

/// Returns the operations that cancel the garbage collection of the large values in `changes`. A transaction logs such values in advance,
/// and marks them as garbage in case it never commits. The caller must log these operations together with `changes`.
pub(super) fn keep_staged_values_ops(range: RangeId, part: &Part, changes: &[WireChange]) -> Vec<WriteOp> {
    let changes = if part.portions > 0 { changes } else { &[] };
    let names = changes
        .iter()
        .filter_map(|wire| referenced_new_value_prefix(&wire.to_change()?, Stamp::from_u64(part.assumptions.stamp)));
    names.map(|name| staged_value_cleanup(range, &part.assumptions).cancel_op(&name)).collect()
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

/// Returns an upper bound on the bytes that a transaction's commit will log in this range, and the number of change feed records that it
/// will add. Returns `None` if the changes are invalid.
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
            Some((spare + effects.iter().map(entry::encoded_len).sum::<usize>(), records))
        }),
    }
}

/// Logs the next chunk of a transaction's large values, which the coordinator sends in Stage messages ahead of the Prepare. The transaction
/// must hold the in-memory lock `lock_id` on the values' keys.
pub(super) fn stage_chunk(
    lock_id: Id,
    portion: &Portion,
    sweeper: &mut Sweeper,
    proposals: &mut Proposals,
    concurrency: &mut ConcurrencyManager,
    context: &mut Context<'_, impl Engine>,
) -> Result<Response, ViewError> {
    let (assumptions, logged) = (&portion.assumptions, concurrency.logged_chunk_count(lock_id));
    if portion.number < logged {
        return Ok(Response::AfterCommit(Verdict::Staged(logged)));
    }
    let Some((changes, names)) =
        validate_chunk(lock_id, portion, proposals, concurrency).filter(|_| portion.number == logged)
    else {
        return Ok(CONFLICT_RESPONSE);
    };
    if let Some(quota_state) = quota_state_if_stricter(assumptions, portion.has_begun, context.executor) {
        return Ok(Response::Now(RefusalReason::OverQuota(quota_state).into()));
    }
    let filed: Vec<_> =
        names.iter().map(|name| staged_value_cleanup(context.replica.id(), assumptions).schedule_op(name)).collect();
    let bytes = changes.iter().map(encoded_change_bytes).chain(filed.iter().map(entry::encoded_len)).sum::<usize>();
    if bytes > context.executor.settings().limits.entry_bytes_max {
        return Ok(Response::Now(RefusalReason::TooLarge(()).into()));
    }
    proposals.propose_open_entry(context.replica);
    proposals.advance_clock_past(context.now, Stamp::from_u64(assumptions.end()), context.replica);
    let mut outcome = Outcome { changes, ..Outcome::unchanged(Reply::OK) };
    if proposals.append_without_notifying(&mut outcome, None, IoMode::Blocking, concurrency, context.replica)?
        != Some(true)
    {
        return Ok(Response::Now(RefusalReason::TooLarge(()).into()));
    }
    mark!(PortionStaged);
    filed.into_iter().for_each(|op| proposals.append_internal_op(context.now, op, context.replica));
    sweeper.rewind_expiry_cursor(Stamp::from_u64(assumptions.stamp).ms());
    concurrency.record_logged_chunk(context.now.mono, lock_id);
    Ok(Response::AfterCommit(Verdict::Staged(logged + 1)))
}

/// Validates a chunk of a transaction's large values, and returns the chunk's records and the values' storage key prefixes. Returns `None`
/// if the in-memory lock `lock_id` does not cover the values' keys, or if those keys have changed since the transaction ran.
fn validate_chunk(
    lock_id: Id,
    portion: &Portion,
    proposals: &Proposals,
    concurrency: &ConcurrencyManager,
) -> Option<(Changes, Vec<Bytes>)> {
    let (locked, assumptions) =
        (concurrency.locks_unchanged_since(lock_id.into(), Stamp::from_u64(portion.since))?, &portion.assumptions);
    if portion.since >= assumptions.stamp || assumptions.end() >= TIMESTAMP_MAX {
        return None;
    }
    let changes: Changes = portion.changes.iter().map(WireChange::to_change).collect::<Option<_>>()?;
    let ownership = proposals.expect_ownership();
    let names = new_value_prefixes(&changes, Stamp::from_u64(assumptions.stamp))?;
    names
        .iter()
        .all(|name| ownership.contains_key(name) && locked.reads.has(name) && locked.writes.has(name))
        .then_some((changes, names))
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
                for op in keep_staged_values_ops(replica.id(), part, portion) {
                    if proposals.open_entry_bytes() + entry::encoded_len(&op) > bytes_max {
                        proposals.propose_open_entry(replica);
                    }
                    proposals.append_internal_op(now, op, replica);
                }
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
