//! The leader's side of *blind writes*: changes of a part whose coordinator has not read the keys that they replace.

use std::borrow::Cow;
use std::collections::BTreeSet;

use dstore_kv::{View, ViewError};
use dstore_storage::Engine;
use dstore_storage::layout::Stamp;
use dstore_storage::layout::head::{Head, Kind};
use dstore_transaction::KeySet;
use dstore_transaction::messages::Part;
use dstore_wire::Now;

use super::proposals::Proposals;
use crate::eval::view::IoMode;
use crate::replica::Replica;

/// How far the time of a blind evaluation may lag behind the range's. The keys that it writes expire that much earlier.
const LAG_MS_MAX: u64 = 100;

/// Those of a part's locked `reads` whose values its evaluation has used.
pub(super) fn used_reads<'a>(part: &Part, reads: &'a KeySet) -> Cow<'a, KeySet> {
    if part.blind.is_empty() {
        return Cow::Borrowed(reads);
    }
    let blind = BTreeSet::from_iter(part.blind.iter().filter_map(|at| Some(&part.changes.get(*at as usize)?.key)));
    let mut used = KeySet::default();
    reads.keys().filter(|key| !blind.contains(key)).for_each(|key| used.add_record(key));
    reads.spans().iter().for_each(|span| used.add_span(&span.start, &span.end));
    Cow::Owned(used)
}

/// Gives the blind changes of a valid part the heads that they replace.
///
/// False if the coordinator must read the keys: a Prepare does not wait for the disk, and the removal of other types than strings may
/// change further records.
pub(super) fn add_replaced_heads(
    now: Now,
    part: &mut Part,
    proposals: &mut Proposals,
    replica: &Replica<impl Engine>,
) -> Result<bool, ViewError> {
    if part.blind.is_empty() {
        return Ok(true);
    } else if !part.blind.is_sorted_by(|one, next| one < next)
        || proposals.next_command_timestamp(now, replica).ms()
            > Stamp::from_u64(part.assumptions.stamp).ms() + LAG_MS_MAX
    {
        return Ok(false);
    }
    let view = proposals.view(IoMode::NonBlocking, replica);
    for &at in &part.blind {
        let Some(change) = part.changes.get_mut(at as usize) else { return Ok(false) };
        let stored = match view.get(&change.key) {
            Err(ViewError::NotInMemory) => return Ok(false),
            stored => stored?,
        };
        change.was = match stored.as_deref().map(Head::decode) {
            None => None,
            Some(Ok(head)) if head.kind == Kind::String => Some(head.encode(b"")),
            Some(_) => return Ok(false),
        };
    }
    mark!(BlindWritePrepared);
    Ok(true)
}
