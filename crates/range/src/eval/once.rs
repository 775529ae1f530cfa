//! Evaluates a request of KV.ONCE: it is answered from its receipt, or runs and leaves one.
//!
//! The receipt comes before every other reason to refuse the request, such as a changed WATCH or a full database. Otherwise a repeat would
//! be told "not executed" about a request that has run.

use dstore_kv::{Mode, Once, Outcome, View, ViewError};
use dstore_resp::Reply;
use dstore_storage::layout::receipt;
use dstore_wire::Work;

use super::Evaluator;

impl Evaluator<'_> {
    /// Evaluates `work`, whose first command has `once`.
    #[inline(never)]
    pub(super) fn evaluate_once(
        &mut self,
        once: &Once,
        work: &Work,
        view: &dyn View,
        mode: Mode,
    ) -> Result<Outcome, ViewError> {
        let Mode::Write { stamp, .. } = mode else { panic!("a request with a receipt writes") };
        let (settings, is_multi) = (self.settings, matches!(work, Work::Block { .. }));
        let first = &work.commands()[0];
        let form = (is_multi, first.is_atomic());
        let digest_in = |origin| digest_before_move(once, work, form, origin);
        let reply = dstore_kv::replay_receipt(once, form, first.version, digest_in, view, self.meter)?
            .or_else(|| once.has_failed_watch.then_some(Reply::NullArray))
            .or_else(|| settings.space_refusal(work))
            .or_else(|| dstore_kv::receipt_budget_refusal(&settings.state, &settings.limits.commands));
        if let Some(reply) = reply {
            return Ok(Outcome::unchanged(reply));
        }
        let mut outcome = match work {
            Work::One(command) => self.evaluate_command(command, view, mode),
            block => self.evaluate_multi(block.commands(), view, mode),
        }?;
        // A script that waits for the gateway's answer will run again.
        if !self.meter.has_question() {
            dstore_kv::add_receipt(once, is_multi, stamp, &mut outcome);
        }
        Ok(outcome)
    }
}

/// The digest that a request had in the cluster from which an export has brought its receipt. `origin` was the receipt's database there.
#[cold]
fn digest_before_move(once: &Once, work: &Work, form: (bool, bool), origin: u8) -> u64 {
    let here = receipt::name_of(&once.receipt_key).and_then(receipt::decode_name).map(|name| name.db);
    let commands =
        work.commands().iter().map(|it| (if Some(it.db) == here { origin } else { it.db }, it.spec, &it.args[..]));
    dstore_kv::describe_receipt((b"", b""), 0, form, commands).digest
}
