//! Decides which writes of a pipeline are [evaluated together](dstore_kv::evaluate_fused): consecutive commands of one kind, on one
//! collection or on different keys, if nobody could notice the states between them.

use std::hash::BuildHasher as _;

use bytes::Bytes;
use dstore_kv::Fusion;
use dstore_storage::layout::key;
use dstore_wire::{Command, Item, Work};
use foldhash::fast::FixedState;

use super::proposals::Proposals;
use crate::concurrency::ConcurrencyManager;
use crate::executor::Executor;

/// The limit for the commands after the first. More gain little, and a batch can end only after all of them.
const FUSED_MAX: usize = 31;

/// A larger command gains little from sharing an evaluation.
const COMMAND_BYTES_MAX: usize = 4 << 10;

/// The arguments of the commands that can be fused with the first of `items`; none if there are none.
#[inline]
pub(super) fn fused_args<'a>(
    items: &'a [Item],
    proposals: &Proposals,
    concurrency: &ConcurrencyManager,
    executor: &Executor,
) -> Option<Vec<&'a [Bytes]>> {
    // Keyspace events, change feeds and blocked clients see the result of each command.
    if items.len() < 2 || executor.settings().state.shared.events.is_any() || !proposals.feeds().is_empty() {
        return None;
    }
    let blocked = concurrency.blocked_clients();
    let is_awaited = |it: &Command| !blocked.is_empty() && blocked.is_awaited(&key::encode_buf(it.db, &it.args[1]));
    let fusible = items.iter().take(1 + FUSED_MAX).map_while(fusible_command).take_while(|(it, _)| !is_awaited(it));
    let fused = alike(fusible)?;
    (!fused.is_empty()).then_some(fused)
}

/// The arguments of the commands after the first, as long as they have its kind, and either all have its key or all keys differ.
#[inline]
fn alike<'a>(mut commands: impl Iterator<Item = (&'a Command, Fusion)>) -> Option<Vec<&'a [Bytes]>> {
    let (first, fusion) = commands.next()?;
    let of_its_kind = commands.take_while(|(it, _)| (it.spec.id, it.db) == (first.spec.id, first.db));
    let mut later = of_its_kind.map(|(command, _)| &command.args[..]).peekable();
    let has_its_key = |args: &&[Bytes]| args[1] == first.args[1];
    let is_one_key = has_its_key(later.peek()?);
    if is_one_key && fusion == Fusion::OtherKeys {
        return None;
    }
    let mut fused = Vec::with_capacity(FUSED_MAX);
    if is_one_key {
        fused.extend(later.take_while(has_its_key));
        return Some(fused);
    }
    // Different keys with the same hash merely end the fusion.
    let hash = |args: &[Bytes]| FixedState::default().hash_one(&args[1][..]) as u32;
    let mut hashes = [hash(&first.args); 1 + FUSED_MAX];
    for args in later {
        let own = hash(args);
        if hashes.contains(&own) {
            break;
        }
        fused.push(args);
        hashes[fused.len()] = own;
    }
    Some(fused)
}

#[inline]
fn fusible_command(item: &Item) -> Option<(&Command, Fusion)> {
    let Work::One(command) = &item.work else { return None };
    let fusion = Fusion::of(command.spec.id, &command.args)?;
    let is_plain = command.user.is_none() && command.once.is_none() && !command.is_atomic();
    (is_plain && command.bytes() <= COMMAND_BYTES_MAX).then_some((command, fusion))
}
