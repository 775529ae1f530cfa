//! Keeps transactions from undermining a revocation of rights.
//!
//! A transaction runs only requests that were admitted by the users of its own evaluation, which the leaders then validate. A revocation
//! that commits without a range is not complete, so its client gets an error in place of OK.

use bytes::Bytes;
use dstore_kv::Shared;
use dstore_resp::{CommandId, Reply};
use dstore_storage::RangeId;
use dstore_wire::{Batch, Done, Work, array_of};

use crate::evaluation::{BatchRequests, EvaluationStatus, Regroup};

/// Rules of ACL SETUSER that only add rights, besides those with a pattern or a command.
const GRANTING_WORDS: [&str; 6] = ["on", "nopass", "allkeys", "allchannels", "allcommands", "alldbs"];

/// The result of an evaluation whose requests were not all admitted by the users of `users_version`.
///
/// A blocking command stays, and so keeps its place among the waiting clients: each of its attempts checks the rights of its user.
pub(super) fn send_back_outdated(
    batch: &Batch,
    members: Option<&BatchRequests>,
    users_version: u64,
) -> Option<EvaluationStatus> {
    let is_outdated = |batch: &Batch| batch.users_version < users_version && batch.waiting_command().is_none();
    let Some(members) = members else { return is_outdated(batch).then_some(EvaluationStatus::Readmit) };
    let outdated = Vec::from_iter((0..members.all.len()).filter(|at| is_outdated(&members.all[*at].request.batch)));
    (!outdated.is_empty()).then_some(EvaluationStatus::Regroup(Regroup::Excluded(outdated)))
}

/// Puts an error into the replies of those changes of users that may take rights away, if they commit without the `skipped` ranges.
pub(super) fn report_skipped(work: &Work, done: &mut Done, before: &Shared, skipped: &[RangeId]) {
    let replies = match done {
        _ if skipped.is_empty() => return,
        Done::Reply(reply) => std::slice::from_mut(reply),
        Done::Block(Some(replies)) => replies,
        Done::Block(None) | Done::Versions(_) | Done::Question(_) => return,
    };
    for (command, reply) in work.commands().iter().zip(replies) {
        if command.spec.id == CommandId::KvUser
            && may_revoke(&command.args, before)
            && let Some([_, users_version]) = array_of(reply).as_deref()
        {
            *reply = Reply::Array(vec![incomplete(skipped), users_version.clone()]);
        }
    }
}

fn incomplete(skipped: &[RangeId]) -> Reply {
    let names = Vec::from_iter(skipped.iter().map(|range| format!("range {range}"))).join(", ");
    Reply::error(format!(
        "ERR the change is stored, but the old rights may still count in what is down: {names}. Repeat the command when that is back"
    ))
}

/// Whether these arguments of KV.USER may take a right or a password away. Their form decides, so a repeated revocation is one too.
fn may_revoke(args: &[Bytes], before: &Shared) -> bool {
    match (args[1].to_ascii_uppercase().as_slice(), &args[2..]) {
        (b"SET", [_, name, rules @ ..]) => {
            let needs_password = match before.users.get(name) {
                _ if name == "default" => false,
                Some(user) => !user.takes_any_password(),
                None => return false,
            };
            let grants = |rule: &Bytes| match rule.first() {
                Some(b'+' | b'~' | b'%' | b'&') => true,
                Some(b'#' | b'>') => needs_password,
                _ => GRANTING_WORDS.iter().any(|word| rule.eq_ignore_ascii_case(word.as_bytes())),
            };
            !rules.iter().all(grants)
        }
        (b"CONFIG", [_, pairs @ ..]) => {
            pairs.iter().step_by(2).any(|name| name == "requirepass" || name == "protected-mode")
        }
        _ => true,
    }
}
