//! Executes `KV.BACKUP POINT`, which chooses a *restore point*: one applied log index for each range.
//!
//! The command runs as a transaction that reads all keys. Once the leaders have validated that read, the indexes form a consistent
//! snapshot: no range lacks an acknowledged write, and none has prepared writes.

use dstore_resp::Reply;
use dstore_storage::layout::Stamp;
use dstore_transaction::messages::{Assumptions, Part};
use dstore_transaction::{KeySet, Locks};
use dstore_wire::Done;

use super::data::ClusterView;
use super::sources::EvaluationInputs;
use crate::evaluation::{Evaluation, EvaluationStatus};

/// Evaluates `KV.BACKUP POINT`. The reply holds the restore point's time in milliseconds, followed by each range's id, first key and
/// applied log index.
pub(super) fn evaluate_restore_point<'a>(sources: &'a EvaluationInputs, data: &ClusterView<'a>) -> EvaluationStatus {
    let number = |number: u64| Reply::Bulk(number.to_string().into());
    // Set a dummy expiry time: only then do leaders compare the restore point's time with their clocks.
    let assumptions = Assumptions { expires_at_ms: Some(u64::MAX), is_point: true, ..sources.assumptions().clone() };
    let mut evaluation = Box::new(Evaluation { is_point: true, ..Evaluation::default() });
    let mut reply = vec![number(Stamp::from_u64(assumptions.stamp).ms())];
    let mut by_id = Vec::from_iter(&sources.all);
    by_id.sort_by_key(|source| source.range());
    for source in by_id {
        let Some(range) = data.fetch_applied_state_if_unknown(source) else { continue };
        let (state, locks) = (source.applied_state(), Locks::shared(source.span().clone().into()));
        evaluation.locked_ranges.extend(state.has_locks.then_some(range));
        // Check the metadata version too, so that no backup holds half of a metadata change. A prepared one locks no user key.
        let used_code = Some((&KeySet::metadata_version()).into());
        let part = Part {
            assumptions: assumptions.clone(),
            since: state.stamp,
            locks: (&locks).into(),
            used_code,
            ..Part::default()
        };
        evaluation.parts.insert(range, (locks, part));
        let start = Reply::Bulk(source.span().start.clone());
        reply.push(Reply::Array(vec![number(range.0), start, number(state.index)]));
    }
    evaluation.done = vec![Done::Reply(Reply::Array(reply))];
    EvaluationStatus::Done(evaluation)
}
