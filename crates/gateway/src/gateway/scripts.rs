//! The gateway's share in scripts: it names their caller, answers their questions, and takes in what they have called.

use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::{Caller, ScriptCalls, ScriptOptions, Subscribers};
use dstore_resp::{CommandFlags, CommandSpec};
use dstore_wire::{Command, Item, Now, SessionId, Work, has_caller};

use super::Gateway;
use crate::auth::redacted;
use crate::commands::monitor;
use crate::env::Env;
use crate::reply::{OrError, WRONG_OUTCOME, fail};

/// Maximum number of different questions of a script or MULTI. Each makes it run again.
const QUESTIONS_MAX: usize = 16;
/// Maximum size of their answers. Each script of a MULTI has its own copy.
const ANSWERS_BYTES_MAX: usize = 4 << 20;

impl Gateway {
    /// The subscribers at all nodes, for scripts that run here.
    pub fn subscribers(&self) -> &Subscribers {
        self.pubsub.totals()
    }

    /// The caller of a session's next command, if that runs a script.
    #[inline]
    pub(super) fn caller(&self, now: Now, id: SessionId, spec: &CommandSpec) -> Option<Arc<Caller>> {
        has_caller(spec).then(|| {
            let (shows_calls, tracks_reads) = (self.monitors.want(spec), self.tracking.caches_next(id));
            let paused = self.sessions.pauses.selections(now.mono).cloned().collect();
            let options = ScriptOptions {
                shows_calls,
                tracks_reads,
                takes_questions: true,
                may_ask: true,
                answers: Vec::new(),
                paused,
            };
            Caller::new(options, self.subscribers()).into()
        })
    }

    /// Takes in what the scripts of a session's batch have called. Their replies follow.
    pub(super) fn hear_calls(&mut self, now: Now, id: SessionId, called: Box<ScriptCalls>) {
        self.stats.count_script_calls(&called);
        self.stats.count_replays(called.replays);
        if let Some(session) = self.sessions.get(id) {
            self.erasures.note_scripts(now, session, &called);
        }
        for (db, args) in &called.shown {
            let shown = CommandSpec::find(args).and_then(|spec| redacted(spec.id, args));
            self.tell_monitors(monitor::line(now, *db, "lua", shown.as_deref().unwrap_or(args)));
        }
        for (level, line) in &called.logged {
            match level {
                0 | 1 => tracing::debug!("a script says: {}", line.escape_ascii()),
                2 => tracing::info!("a script says: {}", line.escape_ascii()),
                _ => tracing::warn!("a script says: {}", line.escape_ascii()),
            }
        }
        self.tracking.report_reads(id, (!called.has_read_more).then_some(called.read));
    }

    /// Answers the question of an item's script, and sends the item again.
    pub(super) fn answer_script(&mut self, env: Env<'_>, id: SessionId, mut item: Item, question: &[Bytes]) {
        self.collect_from_threads();
        let answer = self.run_question(env, id, question).unwrap_or_else(|error| error);
        let commands = match &mut item.work {
            Work::One(command) => std::slice::from_mut(command),
            Work::Block { commands, .. } => commands,
            Work::Watch { .. } => &mut [],
        };
        let callers = Vec::from_iter(commands.iter_mut().filter_map(|command| command.caller.as_mut()));
        let bytes_max = ANSWERS_BYTES_MAX / callers.len().max(1);
        for caller in callers {
            let mut options = caller.options().clone();
            options.answers.push((question.to_vec(), answer.clone()));
            let words =
                options.answers.iter().flat_map(|(question, _)| question).map(|word| word.len() + size_of::<Bytes>());
            let bytes: usize = words.chain(options.answers.iter().map(|(_, answer)| answer.bytes_len())).sum();
            if bytes > bytes_max || options.answers.len() > QUESTIONS_MAX {
                options.answers.pop();
                options.may_ask = false;
            }
            *caller = Caller::new(options, self.subscribers()).into();
        }
        self.dispatcher.sender.requeue_item_at_front(id, item);
    }

    /// The script has checked the user's rights already.
    fn run_question(&mut self, env: Env<'_>, id: SessionId, args: &[Bytes]) -> OrError {
        match CommandSpec::find(args) {
            Some(spec)
                if spec.arity_allows(args.len()) && !spec.is_evaluated() && !spec.flags.has(CommandFlags::NOSCRIPT) =>
            {
                self.run_here(env, id, &Command::new(spec, args.to_vec(), 0))
            }
            _ => fail(WRONG_OUTCOME),
        }
    }
}
