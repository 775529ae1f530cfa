//! The data as a running script sees it: a separate [`Block`].

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use dstore_acl::User;
use dstore_call::{Caller, Erasure, Message, ScriptOptions, Subscribed};
use dstore_resp::{CommandFlags, CommandId, CommandSpec, Group, ProtocolVersion, Reply, absent, answer_command, help};
use dstore_script::{Flags, Halt, Host, LogLevel};

use crate::eval::block::Block;
use crate::eval::context::{Context, Mode, Outcome};
use crate::eval::databases::DatabaseSet;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::meter::Room;
use crate::eval::need::Need;
use crate::eval::number::parse_i64;
use crate::eval::own_error::{OwnError, discarded_script};
use crate::eval::stop::Stop;
use crate::eval::view::{Metered, View};
use crate::handlers::handler;
use crate::run::run;

/// The cost of a call besides what it reads, in the unit of the meter.
const CALL_BYTES: u64 = 200;

/// Compiling a short script is free, so that its cost is the same whether or not this thread knows it.
const FREE_COMPILING: u64 = 100_000;

/// Compiling counts with this part of its work. It is done once, and a script that the loop cannot compile would never run there.
const COMPILING_SHARE: u64 = 4;

/// A script that has run out of memory runs again with so many times as much.
const MEMORY_GROWTH_FACTOR: usize = 4;

/// A command is slow if it takes this much longer than its work explains.
const DELAY_NS_MIN: u64 = 20_000;

/// The host for one run of a script.
pub(super) struct ScriptHost<'a, 'e> {
    evaluation: &'a mut Evaluation<'e>,
    pub(super) block: Block<'a>,
    /// The selected database; SELECT is undone when the script ends.
    db: u8,
    /// The databases in which it has run a command that writes.
    written: DatabaseSet,
    flags: Flags,
    /// Whose rights its commands need; none if everything is allowed.
    user: Option<Arc<User>>,
    /// None while code is only compiled or loaded.
    pub(super) caller: Option<Arc<Caller>>,
    /// What the changes in the block flush and delete.
    pub(super) erased: Vec<Erasure>,
    /// The work of the compiler so far.
    compiled: u64,
    /// What the meter has counted for an interpreter with more than the usual memory.
    pub(super) grown_bytes: usize,
    /// Why the script was stopped.
    pub(super) stopped_by: Option<Stop>,
}

const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";

/// Maximum size of a command that the client's node must answer.
const QUESTION_BYTES_MAX: usize = 8 << 10;

/// Maximum size of a script's changes and messages, unless they can be deferred. Larger than a log entry, so that the entry's limit applies first.
const CHANGES_BYTES_MAX: usize = 72 << 20;

impl<'a, 'e: 'a> ScriptHost<'a, 'e> {
    pub(super) fn new(evaluation: &'a mut Evaluation<'e>, flags: Flags) -> ScriptHost<'a, 'e> {
        let (view, db) = (evaluation.view, evaluation.context.db);
        let user = evaluation.context.restricted_user();
        let (block, written) = (Block::with_meter(view, evaluation.context.meter), DatabaseSet::NONE);
        ScriptHost {
            evaluation,
            block,
            db,
            written,
            flags,
            user,
            caller: None,
            erased: Vec::new(),
            compiled: 0,
            grown_bytes: 0,
            stopped_by: None,
        }
    }

    /// Stops the script and drops its changes.
    fn stop<T>(&mut self, why: Stop) -> Result<T, Halt> {
        self.stopped_by = Some(why);
        Err(Halt)
    }

    /// Stops the script because of an error that Redis lacks, and says that none of it was executed.
    fn discard<T>(&mut self, error: OwnError, text: &[u8]) -> Result<T, Halt> {
        self.stop(Stop::own(error, discarded_script(text)))
    }

    fn options(&self) -> Option<&ScriptOptions> {
        self.caller.as_deref().map(Caller::options)
    }

    fn has_room(&mut self) -> Result<(), Halt> {
        if self.block.has_too_many_events() {
            return self.stop(Stop::own(
                OwnError::ScriptChanges,
                "ERR the script has too many keyspace events; nothing was done",
            ));
        }
        let meter = self.evaluation.context.meter;
        let kept = meter.keep(self.block.take_growth());
        match kept.and_then(|()| meter.room_for_changes(self.block.bytes_len(), CHANGES_BYTES_MAX)) {
            Ok(Room::Enough) => Ok(()),
            Ok(Room::ExceedsEntry) => self.stop(Stop::from(OwnError::ScriptChanges)),
            Ok(Room::ExceedsMemory) => self.stop(Stop::own(OwnError::ScriptChanges, errors::CHANGES_EXCEED_MEMORY)),
            Err(error) => self.stop(Stop::View(error)),
        }
    }

    /// Looks up a command, or returns the error if scripts may not call it.
    fn admit(&self, args: &[Bytes]) -> Result<&'static CommandSpec, Stop> {
        let error = |text: &'static str| Err(Stop::error(text));
        let Some(spec) = CommandSpec::find(args) else {
            return match absent(args) {
                // Redis refuses the other absent commands too: in a script, or without cluster mode.
                Some((name, _)) if name.eq_ignore_ascii_case("migrate") => {
                    Err(Stop::own(OwnError::Unsupported, NOT_ALLOWED))
                }
                Some(_) => error(NOT_ALLOWED),
                None => error("ERR Unknown Redis command called from script"),
            };
        };
        if !spec.arity_allows(args.len()) {
            return error("ERR Wrong number of args calling Redis command from script");
        }
        if spec.id == CommandId::FtCursor {
            return Err(Stop::own(OwnError::Unsupported, NOT_ALLOWED));
        } else if spec.flags.has(CommandFlags::NOSCRIPT) {
            return error(NOT_ALLOWED);
        }
        if let Some(refusal) = self.user.as_ref().and_then(|user| lacks_right(user, spec, args, self.db)) {
            return Err(Stop::Reply(refusal));
        }
        if (spec.writes() || matches!(spec.id, CommandId::Publish | CommandId::SPublish)) && self.flags.no_writes {
            return error("ERR Write commands are not allowed from read-only scripts.");
        }
        if spec.writes()
            && self.options().is_some_and(|it| it.paused.iter().any(|keys| keys.concern(self.db, spec, args)))
        {
            return Err(Stop::from(OwnError::PausedKey));
        }
        // A script that has already written may continue, so that its work is not left half done. But a write to one database
        // must not open another that is full.
        let state = self.evaluation.context.state;
        let has_begun_here = || state.shared.quota_of(self.db).databases.iter().any(|db| self.written.has(db));
        let has_begun = self.block.bytes_len() > 0 && (!state.full.has(self.db) || has_begun_here());
        if !self.flags.allow_oom
            && !has_begun
            && let Some(oom) = state.refusal(spec, self.db)
        {
            // Redis has only `maxmemory`, and refuses only a script's first write.
            let has_own_quota = state.shared.database_quotas.all().iter().any(|quota| quota.databases.has(self.db));
            let is_as_in_redis = state.full.has(self.db) && !has_own_quota && self.block.bytes_len() == 0;
            return Err(if is_as_in_redis { Stop::Reply(Reply::error(oom)) } else { Stop::own(OwnError::Space, oom) });
        }
        Ok(spec)
    }

    /// Runs a command, and counts its time if it is slow: the meter does not see the deleted records that the engine passes.
    #[allow(clippy::disallowed_methods, reason = "the time decides on which thread a script runs, never its result")]
    fn run_timed(&mut self, spec: &'static CommandSpec, args: &[Bytes]) -> Result<Reply, Halt> {
        let meter = self.evaluation.context.meter;
        let may_scan = spec.group != Group::String && self.evaluation.context.limits.measures_scripts;
        let (began, spent) = (may_scan.then(Instant::now), meter.spent());
        let reply = self.run(spec, args)?;
        let delay_ns = began.map_or(0, |began| began.elapsed().as_nanos() as u64).saturating_sub(meter.spent() - spent);
        if delay_ns >= DELAY_NS_MIN
            && let Err(error) = meter.count_delay(delay_ns)
        {
            return self.stop(Stop::View(error));
        }
        Ok(reply)
    }

    /// Runs an admitted command.
    fn run(&mut self, spec: &'static CommandSpec, args: &[Bytes]) -> Result<Reply, Halt> {
        let Some(handler) = handler(spec.id) else {
            let reply = self.answer(spec, args)?;
            self.spend(reply.bytes_len() as u64)?;
            return self.has_room().map(|()| reply);
        };
        if let Some(uses) = &self.evaluation.context.state.uses {
            uses.note_command(self.evaluation.context.now_ms, self.db, spec, args);
        }
        if spec.writes() {
            self.written = self.written | DatabaseSet::of(self.db);
        }
        self.block.announce(Need::of(spec, args));
        let mode = self.evaluation.context.mode;
        let context = Context { db: self.db, ..self.evaluation.context.borrowed() };
        // The script's own changes are read from memory but metered like other reads.
        let view = Metered { view: &self.block, meter: context.meter };
        let outcome = run(handler, Command { spec, args }, &[], &view, self.block.within(context));
        if let Ok(Outcome { own_error: Some(error), reply: Reply::Error(text), .. }) = &outcome {
            return self.discard(*error, text);
        }
        match outcome.map(|outcome| self.block.take(outcome)) {
            // The result is invalid: the script must be evaluated again at a later time.
            Ok(_) if self.block.needs_time() && matches!(mode, Mode::Read { .. }) => Err(Halt),
            Ok(reply) => self.has_room().map(|()| reply),
            Err(error) => self.stop(Stop::View(error)),
        }
    }

    /// Answers commands that do not concern data.
    fn answer(&mut self, spec: &CommandSpec, args: &[Bytes]) -> Result<Reply, Halt> {
        Ok(match spec.id {
            CommandId::Ping => args.get(1).map_or(Reply::Simple("PONG"), |message| Reply::Bulk(message.clone())),
            CommandId::Echo => Reply::Bulk(args[1].clone()),
            CommandId::Select => match parse_i64(&args[1]) {
                Some(db) if self.evaluation.context.state.shared.databases.database(db).is_some() => {
                    self.db = db as u8;
                    Reply::OK
                }
                Some(_) => Reply::error("ERR DB index is out of range"),
                None => Reply::error("ERR value is not an integer or out of range"),
            },
            CommandId::Publish => self.publish(Subscribed::Channel, &args[1], &args[2])?,
            CommandId::SPublish => self.publish(Subscribed::Shard, &args[1], &args[2])?,
            CommandId::PubSubNumSub => self.count_subscribers(Subscribed::Channel, &args[2..]),
            CommandId::PubSubShardNumSub => self.count_subscribers(Subscribed::Shard, &args[2..]),
            CommandId::ScriptHelp => help(CommandId::Script),
            CommandId::FunctionHelp => help(CommandId::Function),
            CommandId::Time => {
                // Usually the entry's time, so that a script that stores it stores the log's time.
                let ms = self.evaluation.date_ms();
                let number = |number: u64| Reply::Bulk(Bytes::from(number.to_string()));
                Reply::Array(vec![number(ms / 1000), number(ms % 1000 * 1000)])
            }
            _ => answer_command(spec.id, args).map_or_else(|| self.ask(args), Ok)?,
        })
    }

    /// The message is sent when the script's changes are committed. The reply counts those who listen now.
    fn publish(&mut self, kind: Subscribed, channel: &Bytes, payload: &Bytes) -> Result<Reply, Halt> {
        let (is_shard, meter) = (kind == Subscribed::Shard, self.evaluation.context.meter);
        let limits = self.evaluation.context.limits;
        let (pattern_bytes_max, message_bytes_max) = (limits.pattern_bytes_max, limits.message_bytes_max());
        if channel.len() > pattern_bytes_max {
            let text = format!("ERR the name of a channel is longer than {pattern_bytes_max} bytes");
            return self.discard(OwnError::PatternSize, text.as_bytes());
        } else if payload.len() > message_bytes_max {
            let text = format!("ERR the message is longer than {message_bytes_max} bytes");
            return self.discard(OwnError::ValueSize, text.as_bytes());
        }
        self.block.publish(Message { is_shard, channel: channel.clone(), payload: payload.clone() });
        let caller = self.caller.as_ref();
        match caller.map_or(Ok(0), |caller| caller.subscribers().receivers(kind, channel, |work| meter.spend(work))) {
            Ok(receivers) => Ok(Reply::Integer(receivers.cast_signed())),
            Err(error) => self.stop(Stop::View(error)),
        }
    }

    fn count_subscribers(&self, kind: Subscribed, names: &[Bytes]) -> Reply {
        let count = |name| self.caller.as_ref().map_or(0, |caller| caller.subscribers().get(kind, name).cast_signed());
        Reply::Array(names.iter().flat_map(|name| [Reply::Bulk(name.clone()), Reply::Integer(count(name))]).collect())
    }

    /// The answer of the client's node. Without one, the script ends with this question.
    fn ask(&mut self, args: &[Bytes]) -> Result<Reply, Halt> {
        let Some(ScriptOptions { takes_questions: true, may_ask, answers, .. }) = self.options() else {
            return Ok(Reply::error(NOT_ALLOWED));
        };
        if let Some((_, answer)) = answers.iter().find(|(question, _)| question == args) {
            return Ok(answer.clone());
        } else if !may_ask || args.iter().map(|arg| arg.len() + size_of::<Bytes>()).sum::<usize>() > QUESTION_BYTES_MAX
        {
            return self.discard(OwnError::ScriptQuestions, OwnError::ScriptQuestions.text().as_bytes());
        }
        self.evaluation.context.meter.note_script(|calls| calls.question = Some(args.to_vec()));
        self.stop(Stop::error(NOT_ALLOWED))
    }
}

/// The error if the caller of the script may not run this command. The gateway reads what was refused from the text: see its module `acl_log`.
fn lacks_right(user: &User, spec: &CommandSpec, args: &[Bytes], db: u8) -> Option<Reply> {
    match user.check(spec, args, db) {
        Ok(()) => user.refuses_options(spec, args, db),
        Err(denied) => Some(denied.reply_in_script(spec, args)),
    }
}

impl Host for ScriptHost<'_, '_> {
    fn set_protocol(&mut self, protocol: ProtocolVersion) {
        self.evaluation.context.meter.set_protocol(protocol);
    }

    fn call(&mut self, args: Vec<Bytes>) -> Result<Reply, Halt> {
        let bytes: usize = args.iter().map(Bytes::len).sum();
        self.spend(CALL_BYTES + bytes as u64)?;
        let spec = match self.admit(&args) {
            Ok(spec) => spec,
            Err(Stop::Own(error, text)) => return self.discard(error, &text),
            Err(stop @ (Stop::View(_) | Stop::NeedsTime)) => return self.stop(stop),
            Err(Stop::Reply(refusal)) => {
                if let (Some(spec), Reply::Error(error)) = (CommandSpec::find(&args), &refusal) {
                    self.evaluation.context.meter.note_script(|calls| calls.reject(spec.id, error));
                }
                return Ok(refusal);
            }
        };
        if self.options().is_some_and(|options| options.shows_calls) && !spec.flags.has(CommandFlags::ADMIN) {
            self.evaluation.context.meter.note_script(|calls| calls.show(self.db, &args));
        }
        if self.options().is_some_and(|options| options.tracks_reads) && spec.flags.has(CommandFlags::READONLY) {
            // A key with a longer name cannot exist.
            let names = spec.keys(&args).filter(|name| name.len() <= self.evaluation.context.limits.key_bytes_max);
            self.evaluation.context.meter.note_script(|calls| names.for_each(|name| calls.note_read(name)));
        }
        let reply = self.run_timed(spec, &args)?;
        let error = if let Reply::Error(error) = &reply { Some(error) } else { None };
        self.evaluation.context.meter.note_script(|calls| calls.note(spec, error));
        if Erasure::is_possible(spec.id)
            && let Some(erasure) = Erasure::of(spec, &args, self.db, Some(&reply))
        {
            erasure.add_to(&mut self.erased);
        }
        Ok(reply)
    }

    fn may_call(&self, args: &[Bytes]) -> Option<bool> {
        let spec = CommandSpec::find(args)?;
        Some(self.user.as_ref().is_none_or(|user| lacks_right(user, spec, args, self.db).is_none()))
    }

    fn spend(&mut self, ns: u64) -> Result<(), Halt> {
        if self.caller.as_ref().is_some_and(|caller| caller.is_killed()) {
            return self.stop(Stop::from(OwnError::ScriptKilled));
        }
        self.evaluation.context.meter.spend(ns).or_else(|error| self.stop(Stop::View(error)))
    }

    fn spend_compiling(&mut self, ns: u64) -> Result<(), Halt> {
        self.compiled += ns;
        if self.compiled <= FREE_COMPILING { Ok(()) } else { self.spend(ns / COMPILING_SHARE) }
    }

    fn random_seed(&mut self) -> u64 {
        self.evaluation.context.cursors.draw()
    }

    fn grow_memory(&mut self, bytes: usize) -> Result<usize, Halt> {
        let Context { limits, meter, .. } = self.evaluation.context;
        let grown = (MEMORY_GROWTH_FACTOR * bytes).min(limits.large_script_memory_bytes_max).max(bytes);
        // What a script builds outside of the interpreter may take as much again.
        self.grown_bytes += 2 * (grown - bytes);
        meter.keep(2 * (grown - bytes)).map(|()| grown).or_else(|error| self.stop(Stop::View(error)))
    }

    fn run_out_of_memory(&mut self) -> Result<(), Halt> {
        self.discard(OwnError::ScriptMemory, OwnError::ScriptMemory.text().as_bytes())
    }

    fn restart(&mut self) {
        self.erased.clear();
        self.block = Block::with_meter(self.evaluation.view, self.evaluation.context.meter);
        self.db = self.evaluation.context.db;
    }

    fn log(&mut self, level: LogLevel, line: &[u8]) {
        self.evaluation.context.meter.note_script(|calls| calls.log(level as u8, line));
    }
}
