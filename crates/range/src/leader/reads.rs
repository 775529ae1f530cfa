//! Executes the read commands that a coordinator forwards to this leader as part of a cross-range request.
//!
//! The replies from all ranges must be consistent with each other. So each reply must have been valid throughout, from the request's
//! timestamp `since` until now. A command is refused if a key that it reads has changed or expired in that time, or if a prepared
//! transaction writes the key.

use std::cell::Cell;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{View, ViewError, Visitor};
use dstore_resp::{ProtocolVersion, Reply, encode, resolve};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Stamp, key};
use dstore_storage::{Direction, Engine};
use dstore_transaction::KeyBag;
use dstore_transaction::messages::Verdict;
use dstore_transaction::messages::read::{OUTDATED, REFUSED, Read, Reads, Replies};
use dstore_wire::{Batch, Command, DATABASES, Done, Item, Now, Tracks, Work, planted};

use super::proposals::Proposals;
use super::steps::Response;
use crate::concurrency::{ChangedKeys, ConcurrencyManager};
use crate::context::Context;
use crate::eval::Attempt;
use crate::eval::ownership::{LockCheckedView, ReadBarrier};
use crate::eval::view::IoMode;

/// The approximate limit on the total size of the replies, when a transaction coordinator sends this leader a group of read commands. The
/// coordinator resends the commands whose replies did not fit. If one reply alone exceeds the limit, the coordinator runs that command
/// itself, since the coordinator can wait for memory.
const REPLIES_BYTES_MAX: usize = 256 << 10;

/// The keys that a command must not read: those that a prepared transaction writes, or that have changed since the request's timestamp.
struct ConflictingKeys<'a> {
    locked: &'a KeyBag,
    /// The keys that have changed since the request's timestamp. `None` if the leader does not remember changes that old; every key then
    /// counts as changed.
    changed: Option<ChangedKeys<'a>>,
    /// Whether a command has read an unlocked key that has changed or expired since the request's timestamp.
    is_outdated: Cell<bool>,
}

/// A view whose reads fail if the key was still live at the request's timestamp, but has expired since.
struct ExpiryCheckView<'a> {
    below: &'a dyn View,
    /// The expiry times of keys that were still live at the request's timestamp, but have expired as of the last applied log entry.
    lately_ms: Range<u64>,
    conflicting: &'a ConflictingKeys<'a>,
}

/// Parses a read command from a transaction coordinator. Also returns whether the coordinator wants the reply as separate array elements.
/// Returns `None` unless the command is read-only and lists all its keys in its arguments.
fn parse_forwarded_read(now: Now, Read { args, db, is_resp3, no_touch, wants_elements }: Read) -> Option<(Item, bool)> {
    let spec = (!args.is_empty()).then(|| resolve(&args).ok()).flatten().filter(|spec| spec.is_evaluated())?;
    let db = u8::try_from(db).ok().filter(|db| *db < DATABASES)?;
    let version = if is_resp3 { ProtocolVersion::Resp3 } else { ProtocolVersion::Resp2 };
    let command = Some(Command { version, ..Command::new(spec, args, db) }).filter(Command::names_all_keys)?;

    let item = Item {
        work: Work::One(command),
        version,
        no_touch,
        tracks: Tracks::Nothing,
        has_waited: false,
        arrived: now.mono,
    };
    item.work.only_reads().then_some((item, wants_elements))
}

impl ConflictingKeys<'_> {
    fn detect_conflict(&self, is_locked: bool, has_changed: impl FnOnce(&ChangedKeys<'_>) -> bool) -> bool {
        let is_outdated = !is_locked && self.changed.as_ref().is_none_or(has_changed);
        self.is_outdated.update(|was| was || is_outdated);
        is_locked || is_outdated
    }
}

impl ReadBarrier for ConflictingKeys<'_> {
    fn has(&self, data_key: &[u8]) -> bool {
        self.detect_conflict(self.locked.has(data_key), |changed| changed.contains(data_key))
    }

    fn overlaps_span(&self, start: &[u8], end: &[u8]) -> bool {
        self.detect_conflict(self.locked.overlaps_span(start, end), |changed| changed.overlaps_span(start, end))
    }
}

impl View for ExpiryCheckView<'_> {
    fn get(&self, data_key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        let found = self.below.get(data_key)?;
        let head = found.as_ref().filter(|_| key::is_head(data_key) == Ok(true)).and_then(|it| Head::decode(it).ok());
        let Some(Head { expires_at_ms, members_expire_from_ms, .. }) = head else { return Ok(found) };
        // Only the collection's earliest member expiry is known here. If it has passed, any member may have expired since the request.
        if members_expire_from_ms.is_some_and(|at| at < self.lately_ms.end) {
            return Err(ViewError::Locked);
        } else if expires_at_ms.is_some_and(|at| self.lately_ms.contains(&at)) {
            self.conflicting.is_outdated.set(true);
            return Err(ViewError::Locked);
        }
        Ok(found)
    }

    /// Scans without checking for expiry. A command that names its keys reads each key's main record with `get` before it scans, and `get`
    /// does the check.
    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.below.scan(span, direction, visit)
    }

    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        Err(ViewError::NotHere)
    }
}

pub(super) fn serve_forwarded_reads(
    Reads { since, commands }: Reads,
    proposals: &Proposals,
    concurrency: &ConcurrencyManager,
    context: &mut Context<'_, impl Engine>,
) -> Result<Response, ViewError> {
    let (now, Context { replica, executor, .. }) = (context.now, context);
    let ownership = proposals.expect_ownership();
    let (since, applied) = (Stamp::from_u64(since), replica.state().applied().stamp);
    let (items, elements): (Vec<_>, Vec<_>) =
        commands.into_iter().map_while(|read| parse_forwarded_read(now, read)).unzip();
    if items.is_empty() || since > applied || !executor.has_metadata_version_at_least(ownership.metadata_version()) {
        return Ok(Response::Now(Verdict::Replies(Replies::default())));
    }
    let batch = Batch { first: 0, items, stopwatch: Default::default() };
    executor.record_batch_accesses(now, &batch, replica);
    executor.begin_batch(&batch, replica);
    let changed = concurrency.changed_keys(if planted!(replica, ReadWithoutStamp) { applied } else { since }, &[]);
    let conflicting = ConflictingKeys { locked: ownership.locked_keys(), changed, is_outdated: Cell::new(false) };
    let (mut replies, mut data, read_before) =
        (Replies::default(), Vec::new(), executor.node_resources().turn.read_bytes());
    for (item, wants_elements) in batch.items.iter().zip(elements) {
        let spent = executor.node_resources().turn.read_bytes() - read_before;
        if data.len() > REPLIES_BYTES_MAX || spent > executor.settings().limits.read_bytes_max {
            replies.counts.push(OUTDATED);
            continue;
        }
        let tried = executor.run_with_read_limit(now, &item.work, replica, |executor, replica, meter| {
            let (state, lately_ms) = (replica.state().view(IoMode::NonBlocking), since.ms() + 1..applied.ms() + 1);
            let below = &ExpiryCheckView { below: &state, lately_ms, conflicting: &conflicting };
            executor.read_from_view(
                now,
                &item.work,
                (&LockCheckedView { below, ownership, barrier: &conflicting }, meter),
                None,
                replica,
            )
        })?;
        let (has_events, is_outdated) = (executor.take_read_events().is_some(), conflicting.is_outdated.take());
        let pieces = match &tried {
            Attempt::Done(done, _) if has_events || done.bytes() > REPLIES_BYTES_MAX => &[],
            Attempt::Done(Done::Reply(Reply::Array(elements)), _) if wants_elements => &elements[..],
            Attempt::Done(Done::Reply(reply), _) if !wants_elements => std::slice::from_ref(reply),
            _ => &[],
        };
        for piece in pieces {
            let before = data.len();
            encode(piece, item.version, &mut data);
            replies.lengths.push((data.len() - before) as u32);
        }
        let refusal = if is_outdated { OUTDATED } else { REFUSED };
        replies.counts.push(if pieces.is_empty() { refusal } else { pieces.len() as i32 });
    }
    let verdict = Verdict::Replies(Replies { data: data.into(), ..replies });
    let is_latest = replica.has_valid_lease(now, proposals.term());
    Ok(if is_latest { Response::Now(verdict) } else { Response::AfterCommit(verdict) })
}
