//! The draft of `KV.BACKUP POINT`: it counts as a read of all keys, and answers with the log positions of this node's replicas.
//!
//! Once the leaders have validated it, the ranges at these positions are one moment: none lacks an acknowledged write, and none has a
//! prepared part that writes.

use std::collections::BTreeMap;

use dstore_resp::Reply;
use dstore_storage::Engine;
use dstore_storage::layout::{Stamp, tag};
use dstore_transaction::messages::{Basis, Part};
use dstore_transaction::{Draft, Drafted, Locks};
use dstore_wire::Done;

use crate::range::Range;

/// The reply is the time in milliseconds, and then id, first key and applied index of each range.
pub(super) fn draft<'a, E: Engine + 'a>(ranges: impl Iterator<Item = &'a Range<E>>, basis: &Basis) -> Drafted {
    let number = |number: u64| Reply::Bulk(number.to_string().into());
    // Leaders check the date only of a draft with a deadline.
    let basis = Basis { expires_at_ms: Some(u64::MAX), ..basis.clone() };
    let mut draft = Box::new(Draft { is_point: true, ..Draft::default() });
    let mut reply = vec![number(Stamp::from_u64(basis.stamp).ms())];
    let mut ends = BTreeMap::new();
    for (replica, _) in ranges.map(Range::for_drafts) {
        let Some(ownership) = replica.state().ownership() else { return Drafted::Unavailable };
        let (span, applied) = (ownership.span(), replica.state().applied());
        ends.insert(&span.start[..], &span.end[..]);
        let locks = Locks::shared(span.clone().into());
        draft.has_met_locks |= ownership.locked().meets(&locks.reads);
        let part =
            Part { basis: basis.clone(), since: applied.stamp.as_u64(), locks: (&locks).into(), ..Part::default() };
        draft.parts.insert(replica.id(), (locks, part));
        let start = Reply::Bulk(span.start.clone());
        reply.push(Reply::Array(vec![number(replica.id().0), start, number(applied.position.index.0)]));
    }
    // A node that got the snapshot of a split range lacks the child for a while.
    let last = std::iter::successors(Some(&[tag::USER][..]), |end| ends.get(end).copied()).last();
    if last.is_none_or(|end| end < &[tag::USER + 1][..]) || !ends.contains_key(&[tag::LIBRARY][..]) {
        return Drafted::Unavailable;
    }
    draft.done = vec![Done::Reply(Reply::Array(reply))];
    Drafted::Done(draft)
}
