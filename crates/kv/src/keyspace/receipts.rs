//! The receipts of KV.ONCE: how a request finds its receipt, gets one, and how expired ones are deleted.
//!
//! ```text
//!  receipt  deadline ms (u64) | digest (u64) | [origin] | reply ...      one reply for a command, or one for each command of a MULTI
//!  origin   ff ff ff ff | db (u8)                                        only if an export has moved it from that database
//!  reply    length (u32) | RESP2 | length (u32) | RESP3                  the second length is 0 if both are equal
//! ```
//!
//! A MULTI that KV.ATOMIC has discarded has one reply: its error.
//!
//! A receipt is valid until the sweep deletes it, and is never rewritten. So a lookup does not depend on the time, and the sweep needs
//! neither the receipt nor its lock.

use std::ops::ControlFlow;

use bytes::{Buf, Bytes};
use dstore_call::{Limits, Once};
use dstore_resp::{CommandId, CommandSpec, ProtocolVersion, Reply, encode};
use dstore_script::sha1_hex;
use dstore_storage::layout::receipt::{self, IndexRecord};
use dstore_storage::layout::{Stamp, tag};
use dstore_storage::{Direction, WriteOp};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::eval::change::{Change, Owner};
use crate::eval::context::{Outcome, RangeState};
use crate::eval::discard::{DISCARDED_TRANSACTION, is_described_failure};
use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::meter::Meter;
use crate::eval::number::parse_i64;
use crate::eval::stop::Stop;
use crate::eval::view::View;

/// The largest reply that a receipt stores, in RESP2.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// A receipt names so much of its request's smallest key. A longer key may then lie in another range than its receipt.
const KEY_BYTES_MAX: usize = 512;

/// KV.ONCE keeps a receipt for 30 days at most. The clock of another cluster may be ahead.
const ADOPTED_KEEP_MS_MAX: u64 = 31 * 86_400_000;

/// One sweep deletes receipts until their names have about this size.
const SWEPT_BYTES_MAX: usize = 128 << 10;

/// Precedes the database that a receipt's request has used in another cluster. No reply is that long.
const ORIGIN_MARK: [u8; 4] = [0xFF; 4];
/// The deadline and the digest.
const HEADER_BYTES: usize = 16;

const OTHER_REQUEST: &str = "ERR not executed: this id of KV.ONCE was used for another request on the same key";
const REPLY_TOO_LARGE: &str = "ERR not executed: KV.ONCE stores replies of up to 1 MiB, and this one would be larger";
const BUDGET_FULL: &str = "OOM not executed: the receipts of KV.ONCE have reached 'receipts-max-bytes'";

/// The beginnings of the errors by which a command is refused before it runs.
const REFUSALS: [&str; 4] = ["NOSCRIPT ", "NOPERM ", "OOM ", "ERR Function not found"];

/// Describes the receipt of a command, or of the commands of a MULTI, each with its database. The id must have at most 255 bytes.
pub fn describe_receipt<'a>(
    (user, id): (&[u8], &[u8]),
    keep_s: u32,
    (is_multi, is_atomic): (bool, bool),
    commands: impl Iterator<Item = (u8, &'static CommandSpec, &'a [Bytes])>,
) -> Once {
    let (mut digest, mut smallest, mut first_db) = (u64::from(is_multi) | u64::from(is_atomic) << 1, None, None);
    for (db, spec, args) in commands {
        digest = add_to_digest(digest, db, spec, args);
        smallest = smallest.into_iter().chain(spec.keys(args).map(|name| (db, &name[..]))).min();
        first_db.get_or_insert(db);
    }
    let (db, name) = smallest.unwrap_or((first_db.unwrap_or(0), b""));
    let receipt_key = receipt::encode_key(db, &name[..name.len().min(KEY_BYTES_MAX)], id, user);
    Once { receipt_key, digest, keep_s, has_failed_watch: false }
}

/// A script has the same digest by its text and by its SHA-1, because clients change from one to the other after NOSCRIPT.
fn add_to_digest(digest: u64, db: u8, spec: &CommandSpec, args: &[Bytes]) -> u64 {
    let (name, script) = match spec.id {
        CommandId::Eval => ("evalsha", Some(sha1_hex(&args[1]).into_bytes())),
        CommandId::EvalRo => ("evalsha_ro", Some(sha1_hex(&args[1]).into_bytes())),
        CommandId::EvalSha | CommandId::EvalShaRo => (spec.full_name, Some(args[1].to_ascii_lowercase())),
        _ => (spec.full_name, None),
    };
    let rest = &args[if script.is_some() || spec.parent.is_some() { 2 } else { 1 }..];
    let shape = ((rest.len() as u64) << 8 | u64::from(db)).to_be_bytes();
    let words = [&shape[..], name.as_bytes()].into_iter().chain(script.as_deref());
    words.chain(rest.iter().map(|arg| &arg[..])).fold(digest, |digest, word| xxh3_64_with_seed(word, digest))
}

/// The reply for a request that has a receipt: the stored one, or an error if that is of another request. None without a receipt.
///
/// A digest includes the request's databases. `digest_in` computes it with another database in place of the receipt's.
///
/// # Errors
/// If the view fails, or the meter has run out.
pub fn replay_receipt(
    once: &Once,
    (is_multi, is_atomic): (bool, bool),
    version: ProtocolVersion,
    digest_in: impl FnOnce(u8) -> u64,
    view: &dyn View,
    meter: &Meter<'_>,
) -> Result<Option<Reply>, ViewError> {
    let Some(stored) = view.get(&once.receipt_key)? else { return Ok(None) };
    meter.count_record(0)?;
    let corrupt = || ViewError::corrupt(&once.receipt_key, CorruptReason::Receipt);
    let Receipt { digest, origin, mut replies } = decode_receipt(stored, version).ok_or_else(corrupt)?;
    if digest != origin.map_or(once.digest, digest_in) {
        return Ok(Some(Reply::error(OTHER_REQUEST)));
    }
    meter.note_script(|calls| calls.replays += 1);
    // An atomic MULTI that has run has no error among its replies.
    if let [Reply::Encoded(only)] = &replies[..]
        && let Some(error) = only.strip_prefix(b"-").and_then(|line| line.strip_suffix(b"\r\n")).filter(|_| is_atomic)
    {
        return Ok(Some(Reply::Error(only.slice_ref(error))));
    }
    Ok(if is_multi { Some(Reply::Array(replies)) } else { Some(replies.pop().unwrap_or(Reply::Null)) })
}

/// A decoded receipt.
struct Receipt {
    digest: u64,
    /// The database that it had when its request ran, if an export has moved it since.
    origin: Option<u8>,
    /// In one protocol.
    replies: Vec<Reply>,
}

fn decode_receipt(mut stored: Bytes, version: ProtocolVersion) -> Option<Receipt> {
    let (_deadline_ms, digest) = (stored.try_get_u64().ok()?, stored.try_get_u64().ok()?);
    let mut origin = None;
    if stored.starts_with(&ORIGIN_MARK) {
        stored.advance(ORIGIN_MARK.len());
        origin = Some(stored.try_get_u8().ok()?);
    }
    let mut replies = Vec::new();
    while !stored.is_empty() {
        let (resp2, resp3) = (take_piece(&mut stored)?, take_piece(&mut stored)?);
        replies.push(Reply::Encoded(if version == ProtocolVersion::Resp2 || resp3.is_empty() { resp2 } else { resp3 }));
    }
    Some(Receipt { digest, origin, replies })
}

fn take_piece(stored: &mut Bytes) -> Option<Bytes> {
    let len = stored.try_get_u32().ok()? as usize;
    (len <= stored.len()).then(|| stored.split_to(len))
}

/// The error for a new request while the receipts fill their budget.
pub fn receipt_budget_refusal(state: &RangeState, limits: &Limits) -> Option<Reply> {
    let is_full = limits.receipts_bytes_max > 0 && state.receipts.get().bytes >= limits.receipts_bytes_max;
    is_full.then(|| Reply::error(BUDGET_FULL))
}

/// Adds a receipt to the outcome of a request that has run at `stamp`, also if it has changed nothing or has failed. A request that was
/// refused, or discarded for an error that Redis lacks, gets none. If the reply is too large to store, the outcome becomes an error without
/// changes.
pub fn add_receipt(once: &Once, is_multi: bool, stamp: Stamp, outcome: &mut Outcome) {
    // EVAL caches its script even if it is then refused.
    let is_of_library = |change: &Change| matches!(change, Change::Sub { key, .. } if key.starts_with(&[tag::LIBRARY]));
    let has_no_effect = outcome.changes.iter().all(is_of_library) && outcome.messages.is_empty();
    let is_refusal = |text: &[u8]| has_no_effect && REFUSALS.iter().any(|it| text.starts_with(it.as_bytes()));
    // A failure under KV.ATOMIC is as final as any other. Without a receipt, a late copy of the request could still succeed.
    let is_final = |cause: &[u8]| is_described_failure(cause) && !is_refusal(cause);
    let replies = match &outcome.reply {
        Reply::Array(replies) if is_multi => &replies[..],
        _ if outcome.own_error.is_some() => return,
        reply @ Reply::Error(text) if text.strip_prefix(DISCARDED_TRANSACTION).is_some_and(is_final) => {
            std::slice::from_ref(reply)
        }
        _ if is_multi => return,
        Reply::Error(text) if is_refusal(text) => return,
        reply => std::slice::from_ref(reply),
    };
    match encode_receipt(stamp.ms() + u64::from(once.keep_s) * 1000, once.digest, replies) {
        Some(record) => outcome.changes.push(Change::Sub { key: once.receipt_key.clone(), record: Some(record) }),
        None => {
            *outcome = Outcome { needs_time: outcome.needs_time, ..Outcome::unchanged(Reply::error(REPLY_TOO_LARGE)) }
        }
    }
}

/// None if the replies are too large.
fn encode_receipt(deadline_ms: u64, digest: u64, replies: &[Reply]) -> Option<Bytes> {
    // A reply's size in memory is at most this multiple of its encoded size. So a huge reply is refused before it is encoded.
    if replies.iter().map(Reply::bytes_len).sum::<usize>() > size_of::<Reply>() * REPLY_BYTES_MAX {
        return None;
    }
    let (mut record, mut resp2_bytes) = (Vec::with_capacity(64), 0);
    record.extend_from_slice([deadline_ms, digest].map(u64::to_be_bytes).as_flattened());
    for reply in replies {
        let resp2 = push_piece(&mut record, reply, ProtocolVersion::Resp2);
        resp2_bytes += resp2.len();
        if resp2_bytes > REPLY_BYTES_MAX {
            return None;
        }
        let resp3 = push_piece(&mut record, reply, ProtocolVersion::Resp3);
        if record[resp2.clone()] == record[resp3] {
            record.truncate(resp2.end);
            record.extend_from_slice(&0u32.to_be_bytes());
        }
    }
    Some(record.into())
}

/// Appends an encoded reply behind its length. Returns where the reply is.
fn push_piece(record: &mut Vec<u8>, reply: &Reply, version: ProtocolVersion) -> std::ops::Range<usize> {
    let start = record.len() + size_of::<u32>();
    record.resize(start, 0);
    encode(reply, version, record);
    let len = (record.len() - start) as u32;
    record[start - size_of::<u32>()..start].copy_from_slice(&len.to_be_bytes());
    start..record.len()
}

/// `KV.RECEIPT key id user record db`: stores a receipt that another cluster has in the database `db`. Returns 1, or 0 if it has expired or
/// one of that name exists.
pub(crate) fn adopt(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let invalid = || Stop::error("ERR invalid receipt");
    let [_, name, id, user, record, from] = command.args else { return Err(invalid()) };
    let from = parse_i64(from).and_then(|db| u8::try_from(db).ok()).ok_or_else(invalid)?;
    let context = &evaluation.context;
    if name.len() > KEY_BYTES_MAX || id.len() > usize::from(u8::MAX) || user.len() > context.limits.key_bytes_max {
        return Err(invalid());
    }
    let key = receipt::encode_key(context.db, name, id, user);
    let deadline_ms = IndexRecord::of_receipt(&key, record).ok_or_else(invalid)?.deadline_ms;
    let Receipt { origin, .. } = decode_receipt(record.clone(), ProtocolVersion::Resp2).ok_or_else(invalid)?;
    if deadline_ms > evaluation.time_ms() + ADOPTED_KEEP_MS_MAX {
        return Err(invalid());
    } else if deadline_ms <= evaluation.time_ms() || evaluation.view.get(&key)?.is_some() {
        return Ok(Reply::Integer(0));
    } else if let Some(refusal) = receipt_budget_refusal(context.state, context.limits) {
        return Ok(refusal);
    }
    let (header, replies) = record.split_at(HEADER_BYTES);
    let is_first_move = origin.is_none() && from != context.db;
    let record =
        if is_first_move { [header, &ORIGIN_MARK[..], &[from][..], replies].concat() } else { record.to_vec() };
    evaluation.changes.push(Change::Sub { key, record: Some(record.into()) });
    Ok(Reply::Integer(1))
}

/// The result of [`sweep_receipts`].
#[derive(Debug, Default)]
#[must_use]
pub struct ReceiptSweep {
    /// Deletes expired receipts and their index records.
    pub effects: Vec<WriteOp>,
    /// The last index record that was visited. The next sweep may begin there, unless an earlier one is written meanwhile.
    pub last: Option<Bytes>,
    /// Whether more may be due.
    pub more: bool,
}

/// Finds up to `records_max` receipts that have expired by `now_ms`, from the index record `from` on.
///
/// # Errors
/// If the view fails.
pub fn sweep_receipts(
    view: &dyn View,
    owner: &Owner,
    now_ms: u64,
    from: &[u8],
    records_max: usize,
) -> Result<ReceiptSweep, ViewError> {
    let (first, end) = (receipt::index_bound(owner.range, 0), receipt::index_bound(owner.range, now_ms + 1));
    let (mut sweep, start) = (ReceiptSweep::default(), from.max(&first));
    if start >= &end[..] {
        return Ok(sweep);
    }
    let (mut records, mut bytes) = (0, 0);
    view.scan(start..&end, Direction::Forward, &mut |index_key, _| {
        let key = Bytes::copy_from_slice(index_key);
        // Just after a split, the index still names receipts of the child.
        if let Some(record) = IndexRecord::decode(index_key).filter(|record| owner.has(record.name)) {
            sweep.effects.extend([record.receipt_key(), key.clone()].map(|key| WriteOp::Delete { key }));
        }
        records += 1;
        bytes += index_key.len();
        sweep.last = Some(key);
        sweep.more = records >= records_max || bytes >= SWEPT_BYTES_MAX;
        if sweep.more { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(sweep)
}
