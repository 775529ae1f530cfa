//! [`evaluate`]: the way into this crate. Scripts are above all other commands, which they call.

use bytes::Bytes;
use dstore_call::Message;
use dstore_resp::{CommandId, CommandSpec, Group, Reply};

use crate::eval::block::Block;
use crate::eval::context::{Context, Outcome};
use crate::eval::error::ViewError;
use crate::eval::evaluation::{Command, Handler};
use crate::eval::fusion::{FusedArgs, Fusion};
use crate::eval::need::Need;
use crate::eval::settings::users;
use crate::eval::view::{Metered, View};
use crate::run::run;
use crate::script::library;
use crate::{handlers, script};

/// Evaluates one command.
///
/// `spec` is the command's entry in the table, `args` the full request including the name.
///
/// # Errors
/// If the view fails: then there is no reply and the node stops. Or if the meter has run out.
///
/// # Panics
/// On a caller's mistake: a command that cannot be evaluated (see [`evaluates`]), a writing command in
/// [`Mode::Read`](crate::Mode::Read), or stamp 0. A panic inside the command itself only fails the command, without changes.
/// Otherwise the next leader would get the same request and stop as well.
#[inline]
pub fn evaluate<V: View + ?Sized>(
    spec: &'static CommandSpec,
    args: &[Bytes],
    view: &V,
    context: Context<'_>,
) -> Result<Outcome, ViewError> {
    evaluate_fused(spec, args, &[], view, context)
}

/// Evaluates a command together with those in `fused`. If there are any, the reply is an array with the replies of the commands that have
/// run: all, or only the first ones. Any other reply means that one of the commands fails, and nothing has changed: evaluate them one by
/// one then.
///
/// `fused` must be empty unless the command has a [`Fusion`], and no keyspace events are published.
///
/// # Errors
/// As [`evaluate`].
///
/// # Panics
/// As [`evaluate`].
pub fn evaluate_fused<V: View + ?Sized>(
    spec: &'static CommandSpec,
    args: &[Bytes],
    fused: FusedArgs<'_>,
    view: &V,
    context: Context<'_>,
) -> Result<Outcome, ViewError> {
    debug_assert!(fused.is_empty() || (Fusion::of(spec.id, args).is_some() && !context.state.shared.events.is_any()));
    let handler = handler(spec).unwrap_or_else(|| panic!("{} is not for evaluation", spec.full_name));
    if let Some(user) = context.user.filter(|_| spec.group != Group::Scripting)
        && let Some(refusal) = users::refusal(
            &Metered { view, meter: context.meter },
            &context.state.shared.users,
            user,
            (spec, args, context.db),
        )?
    {
        return Ok(Outcome::unchanged(refusal));
    }
    run(handler, Command { spec, args }, fused, &Metered { view, meter: context.meter }, context)
}

/// Whether [`evaluate`] implements a command; the others concern the connection or the server.
pub fn evaluates(id: CommandId) -> bool {
    handler(CommandSpec::of(id)).is_some()
}

impl Block<'_> {
    /// Evaluates the next command. If it fails, its changes are dropped and those of earlier commands stay; but see
    /// [`Block::own_error`]. All commands of a block use the mode of its beginning.
    ///
    /// # Errors
    /// If the view fails. The command has changed nothing then.
    ///
    /// # Panics
    /// As [`evaluate`].
    pub fn evaluate(
        &mut self,
        spec: &'static CommandSpec,
        args: &[Bytes],
        context: Context<'_>,
    ) -> Result<Reply, ViewError> {
        if matches!(spec.id, CommandId::Publish | CommandId::SPublish) {
            let is_shard = spec.id == CommandId::SPublish;
            self.publish(Message { is_shard, channel: args[1].clone(), payload: args[2].clone() });
            // The gateway knows the number of receivers.
            return Ok(Reply::Null);
        }
        self.announce(Need::of(spec, args));
        let outcome = evaluate(spec, args, &*self, self.within(context))?;
        self.own_error = self.own_error.or(outcome.own_error);
        Ok(self.take(outcome))
    }
}

fn handler(spec: &CommandSpec) -> Option<Handler> {
    if spec.group == Group::Scripting { of_scripts(spec.id) } else { handlers::handler(spec.id) }
}

fn of_scripts(id: CommandId) -> Option<Handler> {
    Some(match id {
        CommandId::Eval | CommandId::EvalRo => script::eval,
        CommandId::EvalSha | CommandId::EvalShaRo => script::evalsha,
        CommandId::ScriptDebug => script::debug,
        CommandId::ScriptExists => script::exists,
        CommandId::ScriptFlush => script::flush_scripts,
        CommandId::ScriptHelp | CommandId::FunctionHelp => script::help_text,
        CommandId::ScriptKill | CommandId::FunctionKill => script::kill,
        CommandId::ScriptLoad => script::load_script,
        CommandId::ScriptShow => script::show,
        CommandId::FCall | CommandId::FCallRo => library::fcall,
        CommandId::FunctionDelete => library::delete,
        CommandId::FunctionDump => library::dump,
        CommandId::FunctionFlush => library::flush_functions,
        CommandId::FunctionList => library::list,
        CommandId::FunctionLoad => library::load,
        CommandId::FunctionRestore => library::restore,
        CommandId::FunctionStats => library::stats,
        _ => return None,
    })
}
