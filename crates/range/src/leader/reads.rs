//! Executes the reads that a coordinator forwards to this leader as part of a cross-range request: commands, and the keys of GET and MGET.
//!
//! The replies from all ranges must be consistent with each other. So each reply must have been valid throughout, from the request's
//! timestamp `since` until now. A command is refused if a key that it reads has changed or expired in that time, or if a prepared
//! transaction writes the key.

use std::cell::Cell;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{Meter, View, ViewError, Visitor};
use dstore_resp::{CommandId, CommandSpec, ProtocolVersion, Reply, encode, resolve};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Stamp, key};
use dstore_storage::{Direction, Engine};
use dstore_transaction::KeyBag;
use dstore_transaction::messages::Verdict;
use dstore_transaction::messages::read::{
    OUTDATED, REFUSED, Read, Reads, Replies, StringKeys, StringValue, StringValues,
};
use dstore_wire::{Batch, Command, Done, Item, Now, Tracks, Work};

use super::proposals::Proposals;
use super::steps::Response;
use crate::concurrency::{ChangedKeys, ConcurrencyManager};
use crate::context::Context;
use crate::eval::ownership::{LockCheckedView, Ownership, ReadBarrier};
use crate::eval::view::IoMode;
use crate::eval::{Attempt, unlimited_meter};
use crate::executor::Executor;
use crate::replica::Replica;

/// The approximate limit on the replies to the commands of one [`Reads`], and also on the strings of its keys. The coordinator resends what
/// did not fit. If one reply alone exceeds the limit, the coordinator runs that command itself, since the coordinator can wait for memory.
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
    let db = u8::try_from(db).ok()?;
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
    Reads { since, commands, strings }: Reads,
    proposals: &Proposals,
    concurrency: &ConcurrencyManager,
    context: &mut Context<'_, impl Engine>,
) -> Result<Response, ViewError> {
    let ownership = proposals.expect_ownership();
    let (since, applied) = (Stamp::from_u64(since), context.replica.state().applied().stamp);
    if since > applied || !context.executor.has_metadata_version_at_least(ownership.metadata_version()) {
        return Ok(Response::Now(Verdict::Replies(Replies::default())));
    }
    let changed = concurrency.changed_keys(since, &[]);
    let reader = ForwardedReader {
        ownership,
        conflicting: ConflictingKeys { locked: ownership.locked_keys(), changed, is_outdated: Cell::new(false) },
        lately_ms: (if since.era() == applied.era() { since.ms() + 1 } else { 0 })..applied.ms() + 1,
        read_before: context.executor.node_resources().turn.read_bytes(),
    };
    let mut replies = reader.serve_commands(commands, context)?;
    if let Some(keys) = strings {
        replies.strings = Some(Box::new(reader.serve_strings(&keys, context)?));
    }
    Ok(Response::IfLeading(Verdict::Replies(replies)))
}

/// Reads the applied state for one [`Reads`].
struct ForwardedReader<'a> {
    ownership: &'a Ownership,
    conflicting: ConflictingKeys<'a>,
    /// See [`ExpiryCheckView::lately_ms`].
    lately_ms: Range<u64>,
    /// The bytes that this turn had read before the request.
    read_before: u64,
}

impl ForwardedReader<'_> {
    fn serve_commands(
        &self,
        commands: Vec<Read>,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Replies, ViewError> {
        let (items, elements): (Vec<_>, Vec<_>) =
            commands.into_iter().map_while(|read| parse_forwarded_read(context.now, read)).unzip();
        let batch = Batch { first: 0, items, stopwatch: Default::default(), users_version: Batch::ANY_USERS };
        context.executor.record_batch_accesses(context.now, &batch, context.replica);
        context.executor.begin_batch(&batch, context.replica);
        let (mut replies, mut data) = (Replies::default(), Vec::new());
        for (item, wants_elements) in batch.items.iter().zip(elements) {
            if self.is_over_limit(data.len(), context.executor) {
                replies.counts.push(OUTDATED);
                continue;
            }
            let reply = self.evaluate(&item.work, context)?;
            let pieces = match &reply {
                Some(Reply::Array(elements)) if wants_elements => &elements[..],
                Some(reply) if !wants_elements => std::slice::from_ref(reply),
                _ => &[],
            };
            for piece in pieces {
                let before = data.len();
                encode(piece, item.version, &mut data);
                replies.lengths.push((data.len() - before) as u32);
            }
            let refusal = if self.conflicting.is_outdated.take() { OUTDATED } else { REFUSED };
            replies.counts.push(if pieces.is_empty() { refusal } else { pieces.len() as i32 });
        }
        Ok(Replies { data: data.into(), ..replies })
    }

    fn serve_strings(
        &self,
        keys: &StringKeys,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<StringValues, ViewError> {
        context.executor.record_key_accesses(context.now, keys.iter(), context.replica);
        if let Some(records) = context.replica.state().engine().preloader() {
            records.preload(|load| keys.iter().for_each(|(db, name)| load(&key::encode_buf(db, name))));
        }
        let applied_ms = context.replica.state().applied().stamp.ms();
        let now_ms = context.replica.corrected_wall_clock_ms(context.now).max(applied_ms);
        let (mut values, meter) = (StringValues::default(), unlimited_meter());
        for key in keys.iter() {
            if self.is_over_limit(values.bytes(), context.executor) {
                values.push(&StringValue::OverLimit);
                continue;
            }
            let reply = self.get(key, now_ms, &meter, context)?;
            let is_outdated = self.conflicting.is_outdated.take();
            values.push(&match reply {
                Some(Reply::Bulk(string)) if string.len() <= REPLIES_BYTES_MAX => StringValue::Found(string),
                Some(Reply::Parts(parts)) => StringValue::Found(parts.concat().into()),
                Some(Reply::Null) => StringValue::Missing,
                Some(Reply::Error(text)) if text.starts_with(b"WRONGTYPE") => StringValue::OtherType,
                _ if is_outdated => StringValue::Outdated,
                _ => StringValue::Refused,
            });
        }
        Ok(values)
    }

    /// The reply to a GET, as [`ForwardedReader::evaluate`] gives it. Most keys need no evaluation.
    #[inline]
    fn get(
        &self,
        (db, name): (u8, &[u8]),
        now_ms: u64,
        meter: &Meter<'_>,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<Option<Reply>, ViewError> {
        let work = || {
            let args = vec![Bytes::from_static(b"GET"), Bytes::copy_from_slice(name)];
            Work::One(Command::new(CommandSpec::of(CommandId::Get), args, db))
        };
        if context.executor.settings().state.shared.events.has_misses() {
            return self.evaluate(&work(), context);
        }
        let spent_before = meter.spent();
        let found = self.with_view(context.replica, |view| dstore_kv::get_plain(view, meter, (db, name), now_ms));
        context.executor.node_resources().turn.spend(meter.spent() - spent_before);
        match found {
            Ok(Some(reply)) => {
                if context.executor.should_sample_load() {
                    context.executor.sample_load(context.now, &work(), context.replica);
                }
                Ok(Some(reply))
            }
            Ok(None) => self.evaluate(&work(), context),
            Err(ViewError::Locked | ViewError::NotHere | ViewError::NotInMemory) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The reply of a command. None if it meets a conflict, needs the disk or the log, raises an event, or is too large.
    fn evaluate(&self, work: &Work, context: &mut Context<'_, impl Engine>) -> Result<Option<Reply>, ViewError> {
        let (now, Context { replica, executor, .. }) = (context.now, context);
        let tried = executor.run_with_read_limit(now, work, replica, |executor, replica, meter| {
            self.with_view(replica, |view| executor.read_from_view(now, work, (view, meter), None, replica))
        })?;
        let has_events = executor.take_read_events().is_some();
        Ok(match tried {
            Attempt::Done(Done::Reply(reply), _) if !has_events && reply.bytes_len() <= REPLIES_BYTES_MAX => {
                Some(reply)
            }
            _ => None,
        })
    }

    /// Calls `read` with a view that fails at each key that may have had another value since the request's timestamp.
    #[inline]
    fn with_view<T>(
        &self,
        replica: &Replica<impl Engine>,
        read: impl FnOnce(&LockCheckedView<'_, ConflictingKeys<'_>>) -> T,
    ) -> T {
        let (state, conflicting) = (replica.state().view(IoMode::NonBlocking), &self.conflicting);
        let below = &ExpiryCheckView { below: &state, lately_ms: self.lately_ms.clone(), conflicting };
        read(&LockCheckedView { below, ownership: self.ownership, barrier: conflicting })
    }

    /// Whether the request has read enough, or its replies of `bytes` are long enough.
    #[inline]
    fn is_over_limit(&self, bytes: usize, executor: &Executor) -> bool {
        let spent = executor.node_resources().turn.read_bytes() - self.read_before;
        bytes > REPLIES_BYTES_MAX || spent > executor.settings().limits.read_bytes_max
    }
}
