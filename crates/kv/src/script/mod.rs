//! Scripts and functions: EVAL, FCALL and related commands. A script runs in its own [`Block`](crate::Block), so other clients
//! see all of its changes at once. It may run several times, here or on other nodes, before its changes are committed.
//!
//! As in Redis, changes made before an error are kept. An [`OwnError`] drops them all, and the script cannot catch it.
//! Under KV.ATOMIC, the caller of this crate drops them at any error.

pub(crate) mod host;
pub(crate) mod library;
pub(crate) mod store;

use std::cell::RefCell;

use bytes::Bytes;
use dstore_resp::{CommandId, Reply, help};
use dstore_script::{Flags, Header, Interpreter, Limits, Script, sha1_hex};

use self::host::ScriptHost;
use crate::eval::context::Mode;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::number::parse_i64;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;

thread_local! {
    /// Scripts and libraries compiled on this thread. It is only a cache: no result depends on it.
    static INTERPRETER: RefCell<Interpreter> = RefCell::new(Interpreter::new(Limits::default()));
}

/// Uses this thread's interpreter, with the memory that the limits give it.
fn with_interpreter<R>(limits: &crate::Limits, using: impl FnOnce(&mut Interpreter) -> R) -> R {
    INTERPRETER.with_borrow_mut(|interpreter| {
        interpreter.set_memory_bytes_max(limits.script_memory_bytes_max);
        using(interpreter)
    })
}

const NOT_KNOWN: &str = "NOSCRIPT No matching script. Please use EVAL.";
const NOT_RUNNING: &str = "NOTBUSY No scripts in execution right now.";

/// Parses keys and arguments of `NAME script numkeys [key ...] [arg ...]`.
fn keys_and_args(args: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Stop> {
    let count = parse_i64(&args[2]).ok_or_else(|| Stop::error(errors::NOT_AN_INTEGER))?;
    let count = usize::try_from(count).map_err(|_| Stop::error("ERR Number of keys can't be negative"))?;
    let given = &args[3..];
    given.split_at_checked(count).ok_or_else(|| Stop::error("ERR Number of keys can't be greater than number of args"))
}

/// The id of a script or library.
fn sha_of(evaluation: &Evaluation<'_>, source: &[u8]) -> Result<String, Stop> {
    evaluation.spend(source.len())?;
    Ok(sha1_hex(source))
}

/// Compiles a script, unless this thread has done so before.
fn compile(evaluation: &mut Evaluation<'_>, script: Script<'_>) -> Result<Header, Stop> {
    with_interpreter(evaluation.context.limits, |interpreter| {
        if let Some(header) = interpreter.header(script.sha) {
            return Ok(header);
        }
        let mut host = ScriptHost::new(evaluation, Flags::default());
        let compiled = interpreter.compile(script, &mut host);
        compiled.map_err(|_| host.stopped_by.expect("the host knows why it has ended"))?.map_err(Stop::Reply)
    })
}

/// Runs code in the interpreter over the data and adopts its changes.
fn run(
    evaluation: &mut Evaluation<'_>,
    flags: Flags,
    run: impl FnOnce(&mut Interpreter, &mut ScriptHost<'_, '_>) -> Result<Reply, dstore_script::Halt>,
) -> Result<Reply, Stop> {
    let (limits, meter) = (evaluation.context.limits, evaluation.context.meter);
    let caller = meter.begin_script();
    let mut host = ScriptHost::new(evaluation, flags);
    host.caller = caller;
    let ended = with_interpreter(limits, |interpreter| run(interpreter, &mut host));
    let ScriptHost { block, stopped_by, erased, grown_bytes, .. } = host;
    meter.release(grown_bytes);
    match (ended, stopped_by) {
        (Err(_), Some(why)) => Err(why),
        (Err(_), None) => Err(Stop::NeedsTime),
        (Ok(reply), _) => {
            let outcome = block.into_outcome(reply);
            evaluation.context.meter.note_script(|calls| calls.erase(erased));
            Ok(evaluation.take_over(outcome))
        }
    }
}

/// Refuses a script or function with flags if the data has reached `maxmemory` and its flags do not allow it to run then.
fn check_memory(evaluation: &Evaluation<'_>, flags: Flags) -> Result<(), Stop> {
    if evaluation.context.state.full.has(evaluation.context.db) && !flags.allow_oom && !flags.no_writes {
        return Err(Stop::from(OwnError::Space));
    }
    Ok(())
}

/// Runs a script given by its text or SHA-1.
fn run_script(
    evaluation: &mut Evaluation<'_>,
    command: Command<'_>,
    (script, Header { is_there, mut flags, .. }): (Script<'_>, Header),
    given: (&[Bytes], &[Bytes]),
) -> Result<Reply, Stop> {
    if matches!(command.spec.id, CommandId::EvalRo | CommandId::EvalShaRo) {
        if is_there && !flags.no_writes {
            return Err(Stop::error("ERR Can not execute a script with write flag using *_ro command."));
        }
        flags.no_writes = true;
    }
    if is_there {
        check_memory(evaluation, flags)?;
    }
    run(evaluation, flags, |interpreter, host| interpreter.run(script, given, host))
}

/// `EVAL script numkeys [key ...] [arg ...]`, and `EVAL_RO`
pub(crate) fn eval(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let given = keys_and_args(command.args)?;
    let source = &command.args[1];
    store::check_size(source)?;
    let sha = sha_of(evaluation, source)?;
    let script = Script { sha: &sha, source };
    let header = compile(evaluation, script)?;
    if matches!(evaluation.context.mode, Mode::Write { .. }) {
        store::remember(evaluation, &sha, source)?;
    }
    run_script(evaluation, command, (script, header), given)
}

/// `EVALSHA sha1 numkeys [key ...] [arg ...]`, and `EVALSHA_RO`
pub(crate) fn evalsha(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let sha = String::from_utf8_lossy(&command.args[1]).to_ascii_lowercase();
    let given = if sha.len() == store::SHA_LEN { keys_and_args(command.args)? } else { Default::default() };
    if !store::knows(evaluation, &sha)? {
        return Err(Stop::error(NOT_KNOWN));
    }
    let mut source = Bytes::new();
    let mut header = with_interpreter(evaluation.context.limits, |interpreter| interpreter.header(&sha));
    if header.is_none() {
        source = store::text(evaluation, &sha)?.ok_or_else(|| Stop::error(NOT_KNOWN))?;
        header = Some(Header::of(&source).map_err(Stop::Reply)?);
    }
    run_script(evaluation, command, (Script { sha: &sha, source: &source }, header.unwrap_or_default()), given)
}

/// `SCRIPT LOAD script`
pub(crate) fn load_script(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let source = &command.args[2];
    store::check_size(source)?;
    let sha = sha_of(evaluation, source)?;
    let script = Script { sha: &sha, source };
    compile(evaluation, script)?;
    store::keep(evaluation, &sha, source)?;
    Ok(Reply::Bulk(sha.into()))
}

/// `SCRIPT EXISTS sha1 [sha1 ...]`
pub(crate) fn exists(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let known = command.args[2..].iter().map(|sha| {
        let sha = String::from_utf8_lossy(sha).to_ascii_lowercase();
        store::knows(evaluation, &sha).map(|known| Reply::Integer(known.into()))
    });
    Ok(Reply::Array(known.collect::<Result<_, _>>()?))
}

/// `SCRIPT SHOW sha1`
pub(crate) fn show(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    let sha = String::from_utf8_lossy(&command.args[2]).to_ascii_lowercase();
    let text = if store::knows(evaluation, &sha)? { store::text(evaluation, &sha)? } else { None };
    text.map(Reply::Bulk).ok_or_else(|| Stop::error("NOSCRIPT No matching script."))
}

/// Validates `[ASYNC | SYNC]`, which has no effect here.
fn check_flush(args: &[Bytes], wrong: &'static str) -> Result<(), Stop> {
    match args {
        [] => Ok(()),
        [how] if how.eq_ignore_ascii_case(b"async") || how.eq_ignore_ascii_case(b"sync") => Ok(()),
        _ => Err(Stop::error(wrong)),
    }
}

/// `SCRIPT FLUSH [ASYNC | SYNC]`
pub(crate) fn flush_scripts(evaluation: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    check_flush(&command.args[2..], "ERR SCRIPT FLUSH only support SYNC|ASYNC option")?;
    store::forget_scripts(evaluation)?;
    Ok(Reply::OK)
}

/// `SCRIPT DEBUG YES | SYNC | NO`
pub(crate) fn debug(_: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    if command.args[2].eq_ignore_ascii_case(b"no") {
        return Ok(Reply::OK);
    }
    if !command.args[2].eq_ignore_ascii_case(b"yes") && !command.args[2].eq_ignore_ascii_case(b"sync") {
        return Err(Stop::error("ERR Use SCRIPT DEBUG YES/SYNC/NO"));
    }
    Err(Stop::own(OwnError::Unsupported, "ERR there is no debugger for scripts"))
}

/// `SCRIPT KILL` and `FUNCTION KILL` inside MULTI. Outside of it, the gateway answers them.
pub(crate) fn kill(_: &mut Evaluation<'_>, _: Command<'_>) -> Result<Reply, Stop> {
    Err(Stop::error(NOT_RUNNING))
}

/// `SCRIPT HELP` and `FUNCTION HELP`
pub(crate) fn help_text(_: &mut Evaluation<'_>, command: Command<'_>) -> Result<Reply, Stop> {
    Ok(help(command.spec.parent.unwrap_or(command.spec.id)))
}
