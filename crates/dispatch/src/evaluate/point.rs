//! The draft of `KV.BACKUP POINT`: it counts as a read of all keys, and answers with the log positions of its sources.
//!
//! Once the leaders have validated it, the ranges at these positions are one moment: none lacks an acknowledged write, and none has a
//! prepared part that writes.

use dstore_resp::Reply;
use dstore_storage::layout::Stamp;
use dstore_transaction::Locks;
use dstore_transaction::messages::{Basis, Part};
use dstore_wire::Done;

use super::data::AllData;
use super::sources::Sources;
use crate::draft::{Draft, Drafted};

/// The reply is the time in milliseconds, and then id, first key and applied index of each range.
pub(super) fn draft<'a>(sources: &'a Sources, data: &AllData<'a>) -> Drafted {
    let number = |number: u64| Reply::Bulk(number.to_string().into());
    // Leaders check the date only of a draft with a deadline.
    let basis = Basis { expires_at_ms: Some(u64::MAX), ..sources.basis().clone() };
    let mut draft = Box::new(Draft { is_point: true, ..Draft::default() });
    let mut reply = vec![number(Stamp::from_u64(basis.stamp).ms())];
    let mut by_id = Vec::from_iter(&sources.all);
    by_id.sort_by_key(|source| source.range());
    for source in by_id {
        let Some(range) = data.need_state(source) else { continue };
        let (state, locks) = (source.state(), Locks::shared(source.span().clone().into()));
        draft.locked_ranges.extend(state.has_locks.then_some(range));
        let part = Part { basis: basis.clone(), since: state.stamp, locks: (&locks).into(), ..Part::default() };
        draft.parts.insert(range, (locks, part));
        let start = Reply::Bulk(source.span().start.clone());
        reply.push(Reply::Array(vec![number(range.0), start, number(state.index)]));
    }
    draft.done = vec![Done::Reply(Reply::Array(reply))];
    Drafted::Done(draft)
}
