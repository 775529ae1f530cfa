//! [`run`]: executes the implementation of a command, and makes one [`Outcome`] of all that it did.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use dstore_rdb::Malformed;
use dstore_resp::Reply;
use dstore_storage::layout::{Stamp, key};

use crate::eval::context::{Context, Mode, Outcome};
use crate::eval::error::ViewError;
use crate::eval::evaluation::{Command, Evaluation, Handler};
use crate::eval::fusion::FusedArgs;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::eval::view::View;
use crate::keyspace::events;
use crate::search::admission;
use crate::types;

/// Runs a command over a view that meters its reads. Its errors and panics are those of [`evaluate`](crate::evaluate).
#[inline] // An outcome is large. Inlining avoids moving it from function to function.
pub(crate) fn run(
    handler: Handler,
    command: Command<'_>,
    fused: FusedArgs<'_>,
    view: &dyn View,
    mut context: Context<'_>,
) -> Result<Outcome, ViewError> {
    let spec = command.spec;
    let (mode, wanted) = (context.mode, context.state.shared.events);
    match mode {
        Mode::Write { stamp, .. } => assert!(stamp > Stamp::ZERO, "version 0 means absent"),
        Mode::Read { .. } => assert!(!spec.writes(), "{} writes, so it goes through the log", spec.full_name),
    }
    if !spec.arity_allows(command.args.len()) || fused.iter().any(|args| !spec.arity_allows(args.len())) {
        return Ok(Outcome::unchanged(spec.arity_error()));
    }
    let mut evaluation = Evaluation::new(view, context.borrowed());
    let result = catch_unwind(AssertUnwindSafe(|| {
        let reply = evaluation.run_fused(handler, command, fused)?;
        admission::check_documents(&mut evaluation, command)?;
        types::finish_removals(&mut evaluation).map(|()| reply)
    }));
    let result = result.unwrap_or_else(|panic| match fused {
        [] => Err(after_panic(&*panic, command, evaluation.context.db)),
        // The commands then run one by one, which shows whose key it is.
        _ => Err(Stop::from(OwnError::Bug)),
    });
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
        Err(Stop::Own(error, text)) => {
            return Ok(Outcome { needs_time, own_error: Some(error), ..Outcome::unchanged(Reply::Error(text)) });
        }
        Err(Stop::NeedsTime) => (Reply::Null, true),
    };
    Ok(Outcome { needs_time, messages, ..Outcome::unchanged(reply) })
}

/// The end of a command that has panicked. Stored listpacks, intsets and samples are not checked in advance: a malformed one panics.
#[cold]
fn after_panic(panic: &(dyn Any + Send), command: Command<'_>, db: u8) -> Stop {
    if !panic.is::<Malformed>() {
        return Stop::from(OwnError::Bug);
    }
    let name = command.spec.keys(command.args).next().cloned().unwrap_or_default();
    Record::corrupt(&key::encode(db, &name))
}
