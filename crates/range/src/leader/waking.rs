//! Blocks clients at the leader, and serves them when their keys are written. [`crate::blocking`] has the rules.

use bytes::Bytes;
use dstore_kv::ViewError;
use dstore_resp::{CommandId, CommandSpec, Reply};
use dstore_storage::Engine;
use dstore_wire::{Command, Done, Refused, Work, planted};

use super::proposals::Proposals;
use super::{Leader, locking};
use crate::blocking::{Found, is_move};
use crate::concurrency::{ConcurrencyManager, WakeOutcome};
use crate::context::Context;
use crate::eval::Attempt;
use crate::eval::view::IoMode;
use crate::executor::{Executor, prefetch};
use crate::job::Token;
use crate::replica::Replica;
use crate::scheduler::{Reason, Task};

impl Leader {
    /// Unblocks a client without data. It gets `error`, or else its timeout reply.
    pub(crate) fn unblock(&mut self, token: Token, error: Option<Reply>, context: &mut Context<'_, impl Engine>) {
        if let Some((task, nothing)) = self.concurrency.blocked_mut().take(token, context.scheduler) {
            let done = Done::Reply(error.unwrap_or(nothing));
            self.proposals.answer_one(task, (done, false), context);
        }
    }

    /// Whether blocked clients can be served now. Not if Raft knows that this node no longer leads.
    pub(super) fn can_wake(&self, replica: &Replica<impl Engine>, executor: &Executor) -> bool {
        self.concurrency.blocked().can_wake() && self.serves(replica) && !executor.pool().turn.is_spent_on_waking()
    }

    /// Serves blocked clients whose keys were written, in order. Does not propose the current log entry: clients whose
    /// effects do not fit are served again after it is proposed.
    pub(crate) fn wake_blocked(&mut self, context: &mut Context<'_, impl Engine>) -> Result<(), ViewError> {
        while self.can_wake(context.replica, context.executor)
            && let Some(key) = self.concurrency.blocked_mut().pop_ready()
        {
            let mut behind = None;
            while let Some(place @ (_, token)) = self.concurrency.blocked().next(&key, behind) {
                behind = Some(place);
                let served = match self.concurrency.blocked().found(token) {
                    Some(found) => WakeOutcome::Found(found),
                    None if context.executor.pool().turn.is_spent_on_waking() => WakeOutcome::NotYet,
                    None if self.concurrency.blocked().remote(token).is_some() => {
                        locking::offer(token, &mut self.proposals, &mut self.concurrency, context)?
                    }
                    None => self.wake(token, context)?,
                };
                match served {
                    WakeOutcome::Done => {}
                    WakeOutcome::Found(found) => {
                        self.concurrency.blocked_mut().cache_empty_result(token, found);
                        if found == Found::Nothing {
                            break;
                        }
                    }
                    WakeOutcome::Locked => {
                        self.concurrency.blocked_mut().wait_for_locks(key);
                        break;
                    }
                    WakeOutcome::NotYet => {
                        self.concurrency.blocked_mut().put_back(key);
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Evaluates a blocked client's command again.
    fn wake(&mut self, token: Token, context: &mut Context<'_, impl Engine>) -> Result<WakeOutcome, ViewError> {
        let task = context.scheduler.waiting(Reason::Key)[&token].task.clone();
        let (item, io) = (&task.batch().items[0], self.concurrency.blocked_mut().prefetches().io());
        let before = context.executor.pool().turn.read_bytes();
        let tried = self.try_work(&item.work, &task, io, context)?;
        context.executor.pool().turn.spend_on_waking(before);
        if !matches!(tried, Attempt::NotInMemory) {
            self.concurrency.blocked_mut().prefetches().succeeded();
        }
        Ok(match tried {
            Attempt::Done(done, _)
                if let Some(found) = Found::of(&item.work, &done, true)
                    && (found != Found::WrongType || !self.has_wrong_destination(&task, context)?) =>
            {
                WakeOutcome::Found(found)
            }
            Attempt::Done(done, has_changed) => {
                mark!(ClientServedInLine);
                self.proposals.tag_messages_with_cause(&task, 0);
                if !planted!(context.replica, ServeAgain) {
                    self.concurrency.blocked_mut().take(token, context.scheduler);
                }
                self.proposals.answer_one(task, (done, has_changed), context);
                WakeOutcome::Done
            }
            // Too much work for the event loop: rerun the command as a long write. If that finds no data, the client blocks again.
            Attempt::TooMuch => {
                self.concurrency.blocked_mut().take(token, context.scheduler);
                self.park(task, Reason::LongWrite, context);
                WakeOutcome::Done
            }
            Attempt::NotInMemory => {
                mark!(ColdLine);
                let read = prefetch::of_batch(context.now, &task, context.replica, context.executor);
                self.concurrency.blocked_mut().prefetches().start(context.replica, context.scheduler, read);
                WakeOutcome::NotYet
            }
            Attempt::NotHere => {
                self.concurrency.blocked_mut().take(token, context.scheduler);
                context.scheduler.refuse(task, Refused::WrongRange);
                WakeOutcome::Done
            }
            Attempt::Locked => WakeOutcome::Locked,
            Attempt::EntryFull | Attempt::NeedsTime => WakeOutcome::NotYet,
        })
    }

    /// Whether a BLMOVE failed because its destination has the wrong type: the client gets the error and stops waiting.
    fn has_wrong_destination(
        &mut self,
        task: &Task,
        context: &mut Context<'_, impl Engine>,
    ) -> Result<bool, ViewError> {
        let Some(Command { args, db, .. }) = task.batch().waiting_command().filter(|it| is_move(it)) else {
            return Ok(false);
        };
        let args = vec![Bytes::from_static(b"LLEN"), args[1].clone()];
        let len = Work::One(Command::new(CommandSpec::of(CommandId::LLen), args, *db));
        // The command has just read this key, so it is in memory.
        let tried = self.try_work(&len, task, IoMode::Blocking, context)?;
        Ok(matches!(tried, Attempt::Done(Done::Reply(Reply::Integer(_)), _)))
    }
}

/// Blocks a batch whose first command found no data. If its timeout has already passed, sends the timeout reply `nothing` instead.
pub(super) fn block(
    task: Task,
    nothing: Reply,
    proposals: &mut Proposals,
    concurrency: &mut ConcurrencyManager,
    context: &mut Context<'_, impl Engine>,
) {
    if let Some((task, nothing)) = concurrency.blocked_mut().block(context.now.mono, task, nothing, context.scheduler) {
        proposals.answer_one(task, (Done::Reply(nothing), false), context);
    }
}
