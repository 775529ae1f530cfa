//! Decides which writes of a pipeline are [evaluated together](dstore_kv::evaluate_fused): consecutive commands of one kind on one
//! collection, if nobody could notice the states between them.

use bytes::Bytes;
use dstore_storage::layout::key;
use dstore_wire::{Command, Item, Work};

use super::proposals::Proposals;
use crate::concurrency::ConcurrencyManager;
use crate::executor::Executor;

/// The limit for the commands after the first. More gain little, and a batch can end only after all of them.
const FUSED_MAX: usize = 31;

/// A larger command gains little from sharing the work on the collection's head.
const COMMAND_BYTES_MAX: usize = 4 << 10;

/// The arguments of the commands that can be fused with the first of `items`; none if there are none.
#[inline]
pub(super) fn fused_args<'a>(
    items: &'a [Item],
    proposals: &Proposals,
    concurrency: &ConcurrencyManager,
    executor: &Executor,
) -> Option<Vec<&'a [Bytes]>> {
    let first = fusible_command(&items[0])?;
    let later = items[1..].iter().take(FUSED_MAX).map_while(fusible_command);
    let mut alike =
        later.take_while(|it| (it.spec.id, it.db, &it.args[1]) == (first.spec.id, first.db, &first.args[1])).peekable();
    alike.peek()?;
    // Keyspace events, change feeds and blocked clients see the result of each command.
    let is_observed = executor.settings().state.shared.events.is_any()
        || !proposals.feeds().is_empty()
        || concurrency.blocked_clients().is_awaited(&key::encode_buf(first.db, &first.args[1]));
    (!is_observed).then(|| {
        let mut fused = Vec::with_capacity(FUSED_MAX);
        fused.extend(alike.map(|command| &command.args[..]));
        fused
    })
}

#[inline]
fn fusible_command(item: &Item) -> Option<&Command> {
    let Work::One(command) = &item.work else { return None };
    let is_plain = || command.user.is_none() && command.once.is_none() && !command.is_atomic();
    (dstore_kv::is_fusible(command.spec.id)
        && is_plain()
        && command.args.len() > 1
        && command.bytes() <= COMMAND_BYTES_MAX)
        .then_some(command)
}
