//! [`run`]: executes the implementation of a command, and makes one [`Outcome`] of all that it did.

use std::panic::{AssertUnwindSafe, catch_unwind};

use dstore_resp::Reply;
use dstore_storage::layout::Stamp;

use crate::eval::context::{Context, Mode, Outcome};
use crate::eval::error::ViewError;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, Handler};
use crate::eval::stop::Stop;
use crate::eval::view::View;
use crate::keyspace::events;
use crate::types::time_series;

/// Runs a command over a view that meters its reads. Its errors and panics are those of [`evaluate`](crate::evaluate).
#[inline] // An outcome is large. Inlining avoids moving it from function to function.
pub(crate) fn run(
    handler: Handler,
    command: Command<'_>,
    view: &dyn View,
    mut context: Context<'_>,
) -> Result<Outcome, ViewError> {
    let spec = command.spec;
    let (mode, wanted) = (context.mode, context.state.shared.events);
    match mode {
        Mode::Write { stamp, .. } => assert!(stamp > Stamp::ZERO, "version 0 means absent"),
        Mode::Read { .. } => assert!(!spec.writes(), "{} writes, so it goes through the log", spec.full_name),
    }
    if !spec.arity_allows(command.args.len()) {
        return Ok(Outcome::unchanged(spec.arity_error()));
    }
    if !context.state.features.has_commands_of(spec.needed_level(command.args)) {
        return Ok(Outcome::unchanged(errors::constant(errors::NO_REDIS_8)));
    }
    let mut evaluation = Evaluation::new(view, context.borrowed());
    let result = catch_unwind(AssertUnwindSafe(|| {
        let reply = handler(&mut evaluation, command)?;
        time_series::forget_removed(&mut evaluation).map(|()| reply)
    }));
    let result = result.unwrap_or_else(|_| Err(Stop::error(errors::BUG)));
    let needs_time = evaluation.met_expired();
    let mut messages = match &evaluation.missed {
        Some(missed) => wanted.messages(&missed.take_events(&evaluation.context, spec, command.args)),
        None => Vec::new(),
    };
    let (reply, needs_time) = match result {
        Ok(reply) => {
            if wanted.is_any()
                && let Mode::Write { stamp, ordinal } = mode
            {
                let happened = match evaluation.take_told() {
                    told if told.is_empty() => events::of_command(command, &evaluation.changes, (stamp, ordinal)),
                    told => events::around(told, &evaluation.changes, stamp),
                };
                messages.extend(wanted.messages(&happened));
            }
            let mut outcome = evaluation.into_outcome(reply);
            if !messages.is_empty() {
                outcome.messages.append(&mut messages);
            }
            assert!(outcome.changes.is_empty() || matches!(mode, Mode::Write { .. }), "a read changes nothing");
            return Ok(outcome);
        }
        Err(Stop::View(error)) => return Err(error),
        Err(Stop::Reply(reply)) => (reply, needs_time),
        Err(Stop::NeedsTime) => (Reply::Null, true),
    };
    Ok(Outcome { needs_time, messages, ..Outcome::unchanged(reply) })
}
