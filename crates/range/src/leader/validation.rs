//! Optimistic validation of a transaction in one range. The coordinator has already run the commands, so the leader checks that their
//! results still hold: the keys that they read or watch are unchanged and still in this range, and the coordinator's clock was close to the
//! leader's. The handlers of the Validate, Prepare and Wait messages begin with these checks.

use std::ops::RangeInclusive;

use dstore_kv::ViewError;
use dstore_storage::Engine;
use dstore_storage::layout::Stamp;
use dstore_transaction::messages::{Assumptions, Id, Part, RefusalReason, Verdict, Versions, WatchedKey};
use dstore_transaction::{KeySet, Locks};
use dstore_wire::Now;

use super::participant::ParticipantState;
use super::proposals::Proposals;
use super::steps::{CONFLICT_RESPONSE, Response, refusal_response};
use super::{blind, feeds, watch};
use crate::concurrency::{Blocker, ConcurrencyManager, Validation};
use crate::eval::unlimited_meter;
use crate::eval::view::IoMode;
use crate::format::spans::METADATA_RANGE;
use crate::replica::Replica;
use crate::replica::validator::TIMESTAMP_MAX;

/// The tolerated offset of a transaction's wall-clock time from the leader's, in milliseconds. An earlier time shortens the TTLs that
/// the transaction sets; a later one makes all keys of the range expire early.
const TOLERATED_CLOCK_OFFSET_MS: RangeInclusive<i64> = -100..=5;

/// What has protected the reads of a valid part until its validation.
#[derive(Clone, Copy)]
pub(super) struct Protection {
    /// The transaction has held an unreplicated lock.
    pub(super) was_locked: bool,
    /// That lock was logged before the evaluation, and covers all reads. So nobody has seen one of the keys expire since.
    pub(super) was_logged: bool,
}

/// Validates a transaction's reads in this range, and releases the transaction's in-memory lock. Returns `None` if validation fails.
pub(super) fn validate_reads_and_unlock(
    now: Now,
    id: Id,
    part: &Part,
    reads: &KeySet,
    proposals: &mut Proposals,
    concurrency: &mut ConcurrencyManager,
    replica: &Replica<impl Engine>,
) -> Option<Protection> {
    let (lock_id, since, assumptions) = (part.lock_id(id), Stamp::from_u64(part.since), &part.assumptions);
    let was_logged = concurrency.is_lock_logged(lock_id)
        && proposals.lift_logged_lock(lock_id, reads)
        && concurrency.locks_unchanged_since(lock_id.into(), since).is_some();
    let used = blind::used_reads(part, reads);
    // A part that is all blind has seen no state of the range.
    let since = if used.is_empty() && !part.blind.is_empty() { Stamp::from_u64(u64::MAX) } else { since };
    let Validation { is_unchanged, was_locked } =
        concurrency.validate_reads_and_unlock(lock_id.into(), &used, since, &part.after);
    let ownership = proposals.expect_ownership();
    // Skip the clock check if the transaction does not depend on time, or if it got the leaders' time when it took its in-memory locks.
    let is_timeless = !part.has_changes()
        && part.participants.is_empty()
        && assumptions.expires_at_ms.is_none()
        && !assumptions.needs_time;
    let is_on_time = is_timeless
        || part.lock_number != 0
        || TOLERATED_CLOCK_OFFSET_MS
            .contains(&assumptions.date_ms.wrapping_sub(replica.corrected_wall_clock_ms(now)).cast_signed());
    let is_current = is_unchanged
        && is_on_time
        && assumptions.end() < TIMESTAMP_MAX
        && proposals.may_advance_to(now, Stamp::from_u64(assumptions.stamp), replica)
        && u32::try_from(assumptions.versions).is_ok()
        && assumptions.metadata_version == ownership.metadata_version()
        && !(ownership.is_metadata_changing() && ownership.locked_keys().meets(&required_metadata_keys(part)))
        && KeySet::from(ownership.span().clone()).covers(reads)
        && !ownership.locked_keys().meets(reads)
        && !(assumptions.is_point && concurrency.has_unprepared_deferred_changes());
    if is_current && assumptions.needs_time && !part.watched.is_empty() {
        // Advance this range's clock, so that a watched key which the coordinator saw as expired counts as changed here too.
        proposals.advance_clock_past(now, Stamp::from_u64(assumptions.stamp), replica);
    }
    is_current.then_some(Protection { was_locked, was_logged })
}

/// Returns the keys of the metadata records, such as scripts and functions, that a transaction relies on. Validation requires that no
/// prepared transaction holds a lock on these keys.
fn required_metadata_keys(part: &Part) -> KeySet {
    part.used_code.as_ref().map_or_else(KeySet::metadata_version, KeySet::from)
}

/// Builds the No vote for a transaction that has a conflict. If the transaction runs a batch or a pipeline, the vote lists the keys of its
/// read set that are locked or have changed.
pub(super) fn conflict_vote(
    part: &Part,
    locks: &Locks,
    participant: &ParticipantState,
    proposals: &Proposals,
    concurrency: &ConcurrencyManager,
) -> Response {
    if proposals.expect_ownership().is_metadata_changing()
        && let Some(Blocker::InDoubt(change)) =
            concurrency.long_lived_blocker(&Locks::shared(required_metadata_keys(part)))
    {
        return refusal_response(participant.in_doubt_refusal(change), []);
    }
    if !part.assumptions.is_batch && !part.assumptions.is_pipeline {
        return CONFLICT_RESPONSE;
    }
    let ownership = proposals.expect_ownership();
    let changed = concurrency.changed_keys(Stamp::from_u64(part.since), &part.after).unwrap_or_default();
    let is_locked = |key: &[u8]| match part.participants.is_empty() {
        true => ownership.locked_keys().has(key),
        false => concurrency.is_contended(key, locks),
    };
    let used = blind::used_reads(part, &locks.reads);
    let is_cause = |key: &[u8]| (changed.contains(key) && used.has(key)) || is_locked(key);
    refusal_response(None, locks.reads.keys().filter(|key| is_cause(key)).cloned())
}

/// Whether a key that the transaction read as present has expired by this range's clock. If so, the range may already have reported the key
/// as expired to another client. Nothing expires in the metadata range.
pub(super) fn may_have_read_expired_key(
    now: Now,
    assumptions: &Assumptions,
    proposals: &mut Proposals,
    replica: &Replica<impl Engine>,
) -> bool {
    assumptions.expires_at_ms.is_some_and(|at_ms| {
        replica.id() != METADATA_RANGE && at_ms <= proposals.next_command_timestamp(now, replica).ms()
    })
}

/// Checks that the keys which a transaction watches in this range are unchanged. Returns the key versions that the transaction has asked
/// for, or the response that rejects the transaction.
pub(super) fn check_watched_keys(
    now: Now,
    part: &Part,
    proposals: &mut Proposals,
    concurrency: &ConcurrencyManager,
    replica: &Replica<impl Engine>,
) -> Result<Result<Versions, Response>, ViewError> {
    let mut keys = Vec::new();
    for watched @ WatchedKey { db, name, version } in &part.watched {
        let current = match watch::with_key_versions(
            now,
            (IoMode::Blocking, &unlimited_meter()),
            proposals,
            concurrency,
            replica,
            |all| {
                match version {
                    Some(version) => all.version_for_watch_check(*db as u8, name, *version),
                    // Use the key's version from when the transaction ran: the key has not changed since, and the reply does not wait for
                    // unapplied entries.
                    None => crate::eval::KeyVersions { seen: Stamp::from_u64(part.since), ..all }
                        .expiring_at(replica.state().applied().stamp)
                        .current_version(*db as u8, name),
                }
            },
        ) {
            Err(ViewError::NotHere | ViewError::Locked) => return Ok(Err(CONFLICT_RESPONSE)),
            current => Some(current?),
        };
        if version.is_none() {
            keys.push(WatchedKey { version: current, ..watched.clone() });
        } else if *version != current {
            return Ok(Err(Response::AfterCommit(RefusalReason::WatchedKeyChanged(()).into())));
        }
    }
    Ok(Ok(Versions { keys, ..Versions::default() }))
}

pub(super) fn handle_validate_step(
    now: Now,
    id: Id,
    part: &Part,
    participant: &ParticipantState,
    proposals: &mut Proposals,
    concurrency: &mut ConcurrencyManager,
    replica: &mut Replica<impl Engine>,
) -> Result<Response, ViewError> {
    let locks = Locks::shared((&part.locks.reads).into());
    let checked = validate_reads_and_unlock(now, id, part, &locks.reads, proposals, concurrency, replica);
    let versions = match check_watched_keys(now, part, proposals, concurrency, replica)? {
        Ok(versions) => versions,
        Err(refusal) => return Ok(refusal),
    };
    // A read that held a lock takes effect when it ran, so it is valid even if its keys expired since.
    if checked.is_none_or(|it| !it.was_locked && may_have_read_expired_key(now, &part.assumptions, proposals, replica))
    {
        return Ok(conflict_vote(part, &locks, participant, proposals, concurrency));
    }
    feeds::create_or_renew_change_feeds(now, part, proposals, concurrency, replica)?;
    if part.assumptions.needs_time {
        proposals.advance_clock_past(now, Stamp::from_u64(part.assumptions.stamp), replica);
        return Ok(Response::AfterCommit(Verdict::Yes(versions)));
    }
    Ok(Response::IfLeading(Verdict::Yes(versions)))
}
