//! Deliberate bugs in the effects of commands, which tests must detect: see [`Planted`].

use std::sync::Arc;

use bytes::Bytes;
use dstore_storage::layout::head::{Head, Kind};
use dstore_storage::layout::{Stamp, chunk, collection, key, local};
use dstore_storage::{RangeId, WriteOp};
use dstore_wire::{Batch, Planted, Work};

/// Applies an injected bug to the effects of a command or MULTI block.
pub(crate) fn inject_bug(bug: Planted, range: RangeId, stamp: Stamp, effects: &mut Vec<WriteOp>) {
    match bug {
        Planted::SweepLiving | Planted::SweepMembers => {
            let of_strings = bug == Planted::SweepLiving;
            let wrong = effects
                .iter()
                .filter_map(|op| schedule_gc_of_live_records(range, stamp, op, of_strings))
                .collect::<Vec<_>>();
            effects.extend(wrong);
        }
        Planted::LoseMembers | Planted::ForgetDetachedPages => {
            let table = if bug == Planted::LoseMembers { MEMBERS_TABLE } else { collection::DETACHED_TABLE };
            effects.retain(|op| !matches!(op, WriteOp::Put { key, .. } if collection_table_of(key) == Some(table)));
        }
        Planted::KeepMergedPage => {
            effects.retain(
                |op| !matches!(op, WriteOp::Delete { key } if collection_table_of(key) == Some(MEMBER_PAGES_TABLE)),
            );
        }
        Planted::LoseSketchPages => {
            effects.retain(|op| op.key().is_none_or(|key| collection_table_of(key) != Some(SKETCH_PAGES_TABLE)));
        }
        Planted::LoseSampleChunks => {
            effects.retain(|op| op.key().is_none_or(|key| collection_table_of(key) != Some(SAMPLE_CHUNKS_TABLE)));
        }
        Planted::StaleArrayLeaf => effects.retain(|op| !rewrites_first_array_leaf(stamp, op)),
        Planted::OrphansUnnamed => effects.retain(|op| !schedules_orphan_cleanup(op) && !removes_chunk(op)),
        Planted::LoseLateCounts => effects.iter_mut().for_each(drop_deferred_counts),
        _ => {}
    }
}

/// The size of the fixed fields in a large sorted set's main record (its head). The deferred count updates follow these fields. `dstore_kv`
/// defines the format.
const SORTED_SET_HEAD_BYTES: usize = 14;

fn drop_deferred_counts(op: &mut WriteOp) {
    if let WriteOp::Put { key, value } = op
        && let Some(head) =
            decode_main_record(key, value).filter(|head| head.kind == Kind::SortedSet && head.generation.is_some())
    {
        value.truncate(head.encoded_len() + SORTED_SET_HEAD_BYTES);
    }
}

/// Decodes a record as a user key's head (its main record). None for any other record.
fn decode_main_record(key: &[u8], value: &[u8]) -> Option<Head> {
    let is_head = key::is_users(key) && key::decode(key).is_ok_and(|decoded| decoded.sub.is_empty());
    is_head.then(|| Head::decode(value).ok())?
}

/// The ids of the tables in which a large collection stores its members. `dstore_kv` defines the format.
const MEMBERS_TABLE: u8 = 1;
const MEMBER_PAGES_TABLE: u8 = 35;
/// The same for the pages of a sketch.
const SKETCH_PAGES_TABLE: u8 = 38;
/// The same for the leaves of an array, which are numbered from 0.
const ARRAY_LEAVES_TABLE: u8 = 40;
/// The same for the older chunks of a time series.
const SAMPLE_CHUNKS_TABLE: u8 = 46;

fn rewrites_first_array_leaf(stamp: Stamp, op: &WriteOp) -> bool {
    let WriteOp::Put { key, .. } = op else { return false };
    let place = key::decode(key).ok().and_then(|decoded| collection::decode(decoded.sub));
    matches!(place, Some((generation, ARRAY_LEAVES_TABLE, id)) if generation < stamp.as_u64() && id == [0; 8])
}

/// Returns the table id, such as `MEMBERS_TABLE`, in the storage key of a large collection's record.
fn collection_table_of(key: &[u8]) -> Option<u8> {
    collection::decode(key::decode(key).ok()?.sub).map(|(_, table, _)| table)
}

/// An injected bug: a write that schedules the live chunks of a string, or members of a collection, for garbage collection.
fn schedule_gc_of_live_records(range: RangeId, stamp: Stamp, op: &WriteOp, of_strings: bool) -> Option<WriteOp> {
    let WriteOp::Put { key, value } = op else { return None };
    let head = decode_main_record(key, value).filter(|head| (head.kind == Kind::String) == of_strings)?;
    let living = head.sub_records().filter(|_| head.generation != Some(head.version))?;
    let key = local::expiry_key(range, stamp.ms() + 1, &living.prefix(key));
    Some(WriteOp::Put { key, value: Bytes::new() })
}

fn removes_chunk(op: &WriteOp) -> bool {
    let WriteOp::Delete { key } = op else { return false };
    key::is_users(key) && key::decode(key).is_ok_and(|decoded| chunk::decode(decoded.sub).is_some())
}

fn schedules_orphan_cleanup(op: &WriteOp) -> bool {
    let WriteOp::Put { key, .. } = op else { return false };
    let named = local::decode_expiry(key).and_then(|(_, data_key)| key::decode(data_key).ok());
    named.is_some_and(|decoded| !decoded.sub.is_empty())
}

/// The first half of the injected bug [`Planted::KeepKilledChanges`]: makes a script ignore SCRIPT KILL and run to its end.
pub(super) fn suppress_script_kill(bug: Option<Planted>, batch: Arc<Batch>) -> Arc<Batch> {
    if bug != Some(Planted::KeepKilledChanges) {
        return batch;
    }
    let mut items = batch.items.clone();
    if let Work::One(command) = &mut items[0].work {
        command.caller = None;
    }
    batch.with_items(items)
}

/// For the injected bug `Planted::KeepKilledChanges`, tells the client that its script was killed, but keeps the script's writes.
pub(super) fn report_script_killed(bug: Option<Planted>, work: &Work, outcome: &mut Option<dstore_kv::Outcome>) {
    let mut callers = work.commands().iter().filter_map(|command| command.caller.as_ref());
    if let (Some(Planted::KeepKilledChanges), Some(outcome)) = (bug, outcome)
        && callers.any(|caller| caller.is_killed())
    {
        outcome.reply = dstore_resp::Reply::error("ERR Script killed");
    }
}
