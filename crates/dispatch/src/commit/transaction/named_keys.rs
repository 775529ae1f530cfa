//! Long work locks the keys that it names before its first evaluation. Without locks it would seldom be valid, and could not be staged.

use bytes::Bytes;
use dstore_storage::layout::key;
use dstore_transaction::KeySet;
use dstore_wire::Work;

use super::{Phase, Transaction};
use crate::commit::context::Context;
use crate::commit::outbox::Output;

/// The loop collects the keys of work with at most so many arguments, and so many bytes of keys. Another thread collects the others.
const INLINE_ARGUMENTS_MAX: usize = 10_000;
const INLINE_KEY_BYTES_MAX: usize = 1 << 20;

/// The databases and names of the keys in the arguments of `work`.
fn names(work: &Work) -> impl Iterator<Item = (u8, &Bytes)> {
    let to_watch = if let Work::Watch { db, keys } = work { Some(keys.iter().map(|name| (*db, name))) } else { None };
    let named = work.commands().iter().flat_map(|command| command.keys().map(|name| (command.db, name)));
    named.chain(to_watch.into_iter().flatten())
}

/// The keys that `work` names, and its receipt.
pub(crate) fn named_keys(work: &Work) -> KeySet {
    let mut keys = KeySet::default();
    names(work).for_each(|(db, name)| keys.add(&key::encode_buf(db, name)));
    work.commands().iter().take(1).filter_map(|command| command.receipt_name()).for_each(|name| keys.add(name));
    keys
}

impl Transaction {
    /// Notes that the commands are too long for the event loop. The next attempt locks their keys, unless they may block.
    pub(in crate::commit) fn expect_long_work(&mut self) {
        (self.is_long, self.must_lock_named_keys) = (true, self.work.waiting_command().is_none());
    }

    /// Whether the commands write, and have turned out to be long in a first attempt that lacks the locks of their keys.
    pub(super) fn is_unlocked_long_write(&self) -> bool {
        !self.is_long
            && self.locking.lock_request_number() == 0
            && self.locking.wanted_locks().is_empty()
            && self.work.writes()
            && self.work.waiting_command().is_none()
            && names(&self.first_item().work).next().is_some()
    }

    /// Finds the named keys, at once or on another thread, and then begins to lock them.
    #[cold]
    pub(super) fn collect_named_keys(&mut self, context: &mut Context<'_>) {
        self.phase = Phase::CollectingKeys;
        let work = &self.first_item().work;
        if work.has_more_arguments_than(INLINE_ARGUMENTS_MAX)
            || names(work).map(|(_, name)| name.len()).sum::<usize>() > INLINE_KEY_BYTES_MAX
        {
            context.outbox.outputs.push_back(Output::CollectKeys(self.name(), self.work.clone()));
        } else {
            self.handle_named_keys(&named_keys(work), context);
        }
    }

    /// Begins to lock the named keys. A late result for an earlier request can bring the wrong keys. That is safe: the evaluation finds
    /// that its locks do not cover it, and tries again.
    pub(in crate::commit) fn handle_named_keys(&mut self, keys: &KeySet, context: &mut Context<'_>) {
        if matches!(self.phase, Phase::CollectingKeys) {
            self.locking.want(keys, self.work.writes(), &context.outbox);
            self.extend_deadline(context);
            self.advance_locks(context);
        }
    }
}
