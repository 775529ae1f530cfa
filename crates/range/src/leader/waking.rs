//! Handles blocking commands such as BLPOP on the leader: makes a client wait, and retries its command when one of its keys is written. See
//! [`crate::blocking`] for the rules.

use bytes::Bytes;
use dstore_kv::ViewError;
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_storage::Engine;
use dstore_wire::{Batch, Command, Done, Refused, Work, planted};

use super::proposals::Proposals;
use super::{Leader, locking};
use crate::blocking::{StillBlockedReason, is_blocking_move};
use crate::concurrency::{ConcurrencyManager, WakeOutcome};
use crate::context::Context;
use crate::eval::Attempt;
use crate::eval::view::IoMode;
use crate::executor::{Executor, prefetch};
use crate::job::Token;
use crate::replica::Replica;
use crate::scheduler::{Task, WaitReason};

impl Leader {
    /// Ends a blocked client's wait although no data has arrived. The client gets `error` if one is given, and otherwise its command's
    /// timeout reply.
    pub(crate) fn unblock_client(
        &mut self,
        token: Token,
        error: Option<Reply>,
        context: &mut Context<'_, impl Engine>,
    ) {
        if let Some((task, nothing)) = self.concurrency.blocked_clients_mut().take(token, context.scheduler) {
            let done = Done::Reply(error.unwrap_or(nothing));
            self.proposals.answer_first_batch_item(task, (done, false), context);
        }
    }

    /// Whether the leader can serve blocked clients now. Returns false if Raft knows that this node no longer leads, or if this event loop
    /// iteration has used up its budget for waking clients.
    pub(super) fn can_wake_clients(&self, replica: &Replica<impl Engine>, executor: &Executor) -> bool {
        self.concurrency.blocked_clients().has_clients_to_wake()
            && self.is_serving(replica)
            && !executor.node_resources().turn.is_wakeup_budget_spent()
    }

    /// Retries, in order, the commands of blocked clients whose keys were written, and adds their writes to the current log entry without
    /// proposing it. A client whose writes do not fit is retried after that entry has been proposed.
    pub(crate) fn wake_blocked(&mut self, context: &mut Context<'_, impl Engine>) -> Result<(), ViewError> {
        while self.can_wake_clients(context.replica, context.executor)
            && let Some(key) = self.concurrency.blocked_clients_mut().pop_ready_key()
        {
            let mut behind = None;
            while let Some(place @ (_, token)) = self.concurrency.blocked_clients().next_waiter(&key, behind) {
                behind = Some(place);
                let served = match self.concurrency.blocked_clients().cached_empty_result(token) {
                    Some(found) => WakeOutcome::Found(found),
                    None if context.executor.node_resources().turn.is_wakeup_budget_spent() => WakeOutcome::NotYet,
                    None if self.concurrency.blocked_clients().remote_wait(token).is_some() => {
                        locking::wake_client_at_coordinator(token, &mut self.proposals, &mut self.concurrency, context)?
                    }
                    None => self.retry_blocked_command(token, context)?,
                };
                match served {
                    WakeOutcome::Done => {}
                    WakeOutcome::Found(found) => {
                        self.concurrency.blocked_clients_mut().cache_empty_result(token, found);
                        if found == StillBlockedReason::Nothing {
                            break;
                        }
                    }
                    WakeOutcome::Locked => {
                        self.concurrency.blocked_clients_mut().defer_key_until_unlocked(key);
                        break;
                    }
                    WakeOutcome::NotYet => {
                        self.concurrency.blocked_clients_mut().requeue_ready_key(key);
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Evaluates a blocked client's command again.
    fn retry_blocked_command(
        &mut self,
        token: Token,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<WakeOutcome, ViewError> {
        let task = context.scheduler.parked_tasks(WaitReason::Key)[&token].task.clone();
        let (item, io) =
            (&task.batch().items[0], self.concurrency.blocked_clients_mut().prefetch_state_mut().next_io_mode());
        let before = context.executor.node_resources().turn.read_bytes();
        let tried = self.try_run_work(&item.work, &[], &task, io, context)?;
        context.executor.node_resources().turn.charge_client_wakeups(before);
        if !matches!(tried, Attempt::NotInMemory) {
            self.concurrency.blocked_clients_mut().prefetch_state_mut().reset_attempts();
        }
        Ok(match tried {
            Attempt::Done(done, _)
                if let Some(found) = StillBlockedReason::from_result(&item.work, &done, true)
                    && (found != StillBlockedReason::WrongType
                        || !self.has_wrong_destination_type(&task, context)?) =>
            {
                WakeOutcome::Found(found)
            }
            Attempt::Done(done, has_changed) => {
                mark!(ClientServedInLine);
                self.proposals.order_pubsub_after_reply(&task, 0);
                if !planted!(context.replica, ServeAgain) {
                    self.concurrency.blocked_clients_mut().take(token, context.scheduler);
                }
                self.proposals.answer_first_batch_item(task, (done, has_changed), context);
                WakeOutcome::Done
            }
            // The command is too costly for the event loop, so rerun it in the background. If it finds no data there, the client blocks
            // again.
            Attempt::TooMuch => {
                self.concurrency.blocked_clients_mut().take(token, context.scheduler);
                self.hand_over_long_write(task, true, context);
                WakeOutcome::Done
            }
            Attempt::NotInMemory => {
                mark!(ColdLine);
                let read = prefetch::batch_dry_run(context.now, &task, context.replica, context.executor);
                self.concurrency.blocked_clients_mut().prefetch_state_mut().start(
                    context.replica,
                    context.scheduler,
                    read,
                );
                WakeOutcome::NotYet
            }
            Attempt::NotHere => {
                self.concurrency.blocked_clients_mut().take(token, context.scheduler);
                context.scheduler.refuse(task, Refused::WrongRange);
                WakeOutcome::Done
            }
            Attempt::Locked => WakeOutcome::Locked,
            Attempt::EntryFull | Attempt::NeedsTime => WakeOutcome::NotYet,
        })
    }

    /// Whether a BLMOVE failed because its destination has the wrong type: the client gets the error and stops waiting.
    fn has_wrong_destination_type(
        &mut self,
        task: &Task,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<bool, ViewError> {
        let Some(Command { args, db, .. }) = task.batch().waiting_command().filter(|it| is_blocking_move(it)) else {
            return Ok(false);
        };
        let args = vec![Bytes::from_static(b"LLEN"), args[1].clone()];
        let len = Work::One(Command::new(CommandSpec::of(CommandId::LLen), args, *db));
        // No disk wait: the command has just read this key.
        let tried = self.try_run_work(&len, &[], task, IoMode::Blocking, context)?;
        Ok(matches!(tried, Attempt::Done(Done::Reply(Reply::Integer(_)), _)))
    }
}

/// Whether a batch begins with a blocking command that has waited for long, perhaps at an earlier leader. The commands behind it were
/// admitted before that wait, so the client's node must admit them again.
#[inline]
pub(super) fn has_outdated_followers(batch: &Batch, context: &Context<'_, impl Engine>) -> bool {
    batch.waiting_command().is_some()
        && context.now.mono.since(batch.items[0].arrived) > context.executor.settings().limits.request_timeout
}

/// Makes a client wait because its blocking command, the first in `task`, found no data. If the command's timeout has already passed, sends
/// the timeout reply `nothing` instead.
pub(super) fn block_client(
    mut task: Task,
    nothing: Reply,
    proposals: &mut Proposals,
    concurrency: &mut ConcurrencyManager,
    context: &mut Context<'_, impl Engine>,
) {
    // The client's node resends the other commands once this one is answered.
    if let [first, _, ..] = &task.batch().items[..] {
        task.request.batch = task.batch().with_items(vec![first.clone()]);
    }
    if let Some((task, nothing)) =
        concurrency.blocked_clients_mut().block(context.now.mono, task, nothing, context.scheduler)
    {
        proposals.answer_first_batch_item(task, (Done::Reply(nothing), false), context);
    }
}
