//! [`Stats`]: what clients have done and how long it took, for INFO, SLOWLOG, LATENCY, metrics and the web console.

mod calls;
mod latency;
mod sampler;
mod slowlog;
mod threads;

use std::time::Duration;

use bytes::Bytes;
use dstore_kv::ScriptCalls;
use dstore_raft::{NodeId, Time};
use dstore_resp::{CommandId, CommandSpec, Kind, Reply, help};
use dstore_storage::PowerHistogram;
use dstore_wire::overview::{Overview, Sample};
use dstore_wire::waits::{Stopwatch, micros};
use dstore_wire::{Batch, Command, Done, Item, Now, SessionId, Work, bytes_of};

use self::calls::Calls;
use self::latency::Latency;
use self::sampler::Sampler;
use self::slowlog::SlowLog;
pub(crate) use self::threads::ReadCounts;
use crate::auth::redacted;
use crate::commands::client::Clients;
use crate::env::{ClientCounts, ClientStats, Traffic};
use crate::output::{Outbox, Output};
use crate::reply::error_text;
use crate::session::{Client, Library, Session};
use crate::settings::{Config, Settings};

/// COMMANDLOG keeps requests and replies of this size, and so many of each: Valkey's defaults.
pub(crate) const LARGE_BYTES_MIN: usize = 1 << 20;
const LARGE_ENTRIES_MAX: i64 = 128;

/// What CONFIG RESETSTAT resets.
#[derive(Default)]
struct Counters {
    totals: ClientCounts,
    calls: Calls,
    /// When the rates were last measured, and the totals until then.
    measured: Option<(Time, ClientCounts)>,
    per_second: u64,
    traffic_per_second: Traffic,
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Stats {
    counters: Counters,
    /// Microseconds from arrival to reply, by the number of the command's kind.
    command_us: [PowerHistogram; Kind::ALL.len()],
    sampler: Sampler,
    slow_log: SlowLog,
    large_requests: SlowLog,
    large_replies: SlowLog,
    latency: Latency,
}

impl Stats {
    pub(crate) fn new(node: NodeId) -> Stats {
        Stats { sampler: Sampler::new(node), ..Stats::default() }
    }

    pub(crate) fn count_connection(&mut self) {
        self.counters.totals.connections += 1;
    }

    pub(crate) fn count_commands(&mut self, count: usize) {
        self.counters.totals.commands += count as u64;
    }

    /// Counts requests of KV.ONCE that their receipts have answered.
    pub(crate) fn count_replays(&mut self, count: u64) {
        self.counters.totals.replays += count;
    }

    /// Counts a request that was refused before it ran.
    pub(crate) fn count_rejected(&mut self, name: &[u8]) {
        CommandSpec::lookup(name).into_iter().for_each(|spec| self.counters.calls.reject(spec.id));
    }

    /// Counts a reply if it is an error, and tells whether it is.
    #[inline]
    pub(crate) fn count_reply(&mut self, reply: &Reply) -> bool {
        error_text(reply).inspect(|text| self.count_errors(text, 1)).is_some()
    }

    fn count_errors(&mut self, text: &[u8], count: u64) {
        self.counters.totals.errors += count;
        self.counters.calls.note_errors(text, count);
    }

    /// Counts what scripts have called. Those of other nodes' clients count too: they ran here.
    pub(crate) fn count_script_calls(&mut self, called: &ScriptCalls) {
        called.counts.iter().for_each(|count| self.counters.calls.note_called(count));
        called.errors.iter().filter(|(_, count)| **count > 0).for_each(|(code, count)| self.count_errors(code, *count));
    }

    /// Records an answered command. True if it was slow.
    fn record(&mut self, now: Now, call: &Answered<'_>, client: &Client, config: &Config) -> bool {
        let Answered { spec, args, took, failed } = *call;
        let is_slow = self.record_times(now, spec, took, (1, failed.into()), config);
        if is_slow {
            self.log_slow(now, (spec, args), took, client, config);
        }
        is_slow
    }

    /// Counts calls of a command that each took the same time, and how many of them failed. True if that time is slow.
    fn record_times(
        &mut self,
        now: Now,
        spec: &CommandSpec,
        took: Duration,
        (calls, failed): (u64, u64),
        config: &Config,
    ) -> bool {
        let took_us = micros(took);
        self.command_us[spec.kind() as usize].record_many(took_us, calls);
        self.counters.calls.note_many(spec.id, config.latency_tracking.then_some(took_us), calls, failed);
        self.latency.note(now.wall_us / 1_000_000, spec, took, config.latency_threshold_ms);
        u64::try_from(config.slow_log_slower_us).is_ok_and(|slower_us| took_us >= slower_us)
    }

    fn log_slow(
        &mut self,
        now: Now,
        (spec, args): (&CommandSpec, &[Bytes]),
        took: Duration,
        client: &Client,
        config: &Config,
    ) {
        let (seconds, shown) = (now.wall_us / 1_000_000, redacted(spec.id, args));
        self.slow_log.note(seconds, micros(took), shown.as_deref().unwrap_or(args), client, config.slow_log_len_max);
    }

    /// Records the first items of a batch and counts their replies. They must be single commands that do not block, and neither they nor
    /// their replies may reach [`LARGE_BYTES_MIN`].
    pub(crate) fn record_run(&mut self, now: Now, batch: &Batch, replies: &[Reply], client: &Client, config: &Config) {
        fn command_of(item: &Item) -> &Command {
            let Work::One(command) = &item.work else { unreachable!("a run has single commands") };
            command
        }
        let are_alike = |one: &Item, other: &Item| {
            one.arrived == other.arrived && command_of(one).spec.id == command_of(other).spec.id
        };
        let (items, mut replies) = (&batch.items[..replies.len()], replies.iter());
        for alike in items.chunk_by(are_alike) {
            let (spec, took, mut failed) = (command_of(&alike[0]).spec, now.mono.since(alike[0].arrived), 0);
            for (item, reply) in alike.iter().zip(&mut replies) {
                self.counters.totals.lookups.count(command_of(item), reply);
                failed += u64::from(self.count_reply(reply));
            }
            if self.record_times(now, spec, took, (alike.len() as u64, failed), config) {
                for item in alike {
                    self.log_slow(now, (spec, &command_of(item).args), took, client, config);
                    self.sampler.note_slow(now, item, &batch.stopwatch, client);
                }
            }
        }
    }

    /// Records a command that the gateway has answered itself. The time stands still meanwhile, so it is slow only at a threshold of 0.
    pub(crate) fn record_local(
        &mut self,
        now: Now,
        command: &Command,
        reply: &Reply,
        client: &Client,
        config: &Config,
    ) {
        let Command { spec, args, .. } = command;
        let call = Answered { spec, args, took: Duration::ZERO, failed: error_text(reply).is_some() };
        if self.record(now, &call, client, config) {
            self.sampler.note_local(now, spec, client);
        }
    }

    /// Records an item that a range has answered.
    pub(crate) fn record_item(
        &mut self,
        now: Now,
        (item, stopwatch): (&Item, &Stopwatch),
        outcome: &Done,
        client: &Client,
        config: &Config,
    ) {
        static EXEC: [Bytes; 1] = [Bytes::from_static(b"EXEC")];
        let is_refused = matches!(outcome, Done::Reply(_));
        let (spec, args, failed) = match (&item.work, outcome) {
            (Work::One(command), Done::Reply(reply)) => {
                self.note_sizes(now, command, reply, client);
                let (spec, failed, counters) = (command.spec, error_text(reply).is_some(), &mut self.counters);
                counters.totals.lookups.count(command, reply);
                if command.may_wait() {
                    // The time that it has waited for data says nothing about this node.
                    return counters.calls.note_untimed(spec.id, failed);
                }
                (spec, &command.args[..], failed)
            }
            (Work::Block { commands, .. }, _) => {
                if let Done::Block(Some(replies)) = outcome {
                    for (command, reply) in commands.iter().zip(replies) {
                        self.note_sizes(now, command, reply, client);
                        self.counters.totals.lookups.count(command, reply);
                        let failed = self.count_reply(reply);
                        self.counters.calls.note_untimed(command.spec.id, failed);
                    }
                }
                (CommandSpec::of(CommandId::Exec), &EXEC[..], is_refused)
            }
            (Work::Watch { keys, .. }, _) => (CommandSpec::of(CommandId::Watch), &keys[..], is_refused),
            (Work::One(_), _) => return,
        };
        if self.record(now, &Answered { spec, args, took: now.mono.since(item.arrived), failed }, client, config) {
            self.sampler.note_slow(now, item, stopwatch, client);
        }
    }

    /// Records a request whose outcome is unknown. Only the web console shows it, if it was slow.
    pub(crate) fn record_uncertain(
        &mut self,
        now: Now,
        (item, stopwatch): (&Item, &Stopwatch),
        client: &Client,
        config: &Config,
    ) {
        let may_wait = matches!(&item.work, Work::One(command) if command.may_wait());
        if !may_wait && config.slow_after().is_some_and(|after| now.mono.since(item.arrived) >= after) {
            self.sampler.note_slow(now, item, stopwatch, client);
        }
    }

    #[inline]
    fn note_sizes(&mut self, now: Now, Command { spec, args, .. }: &Command, reply: &Reply, client: &Client) {
        for (log, bytes) in [(&mut self.large_requests, bytes_of(args)), (&mut self.large_replies, reply.bytes_len())] {
            if bytes >= LARGE_BYTES_MIN {
                let (seconds, shown) = (now.wall_us / 1_000_000, redacted(spec.id, args));
                log.note(seconds, bytes as u64, shown.as_deref().unwrap_or(args), client, LARGE_ENTRIES_MAX);
            }
        }
    }

    /// COMMANDLOG: the subcommands of SLOWLOG, with the name of a log behind them.
    pub(crate) fn command_log(&mut self, command: CommandId, args: &[Bytes]) -> Reply {
        let Some((name, args)) = args.split_last().filter(|_| command != CommandId::CommandLogHelp) else {
            return help(CommandId::CommandLog);
        };
        match name.to_ascii_lowercase().as_slice() {
            b"slow" => self.slow_log.answer(command, args),
            b"large-request" => self.large_requests.answer(command, args),
            b"large-reply" => self.large_replies.answer(command, args),
            _ => Reply::error("ERR type should be one of the following: slow, large-request, large-reply"),
        }
    }

    /// Measures the rates of commands and bytes, and returns the current sample. To be called once per second.
    pub(crate) fn sample(&mut self, now: Now) -> Sample {
        let totals = self.counts();
        if let Some((then, before)) = self.counters.measured.replace((now.mono, totals.clone())) {
            let passed = now.mono.since(then).max(Duration::from_millis(1)).as_secs_f64();
            let rate =
                |count: fn(&ClientCounts) -> u64| ((count(&totals) - count(&before)) as f64 / passed).round() as u64;
            self.counters.per_second = rate(|it| it.commands);
            self.counters.traffic_per_second = Traffic {
                input_bytes: rate(|it| it.traffic.input_bytes),
                output_bytes: rate(|it| it.traffic.output_bytes),
            };
        }
        self.sampler.take(now, &self.command_us)
    }

    /// CONFIG RESETSTAT
    pub(crate) fn reset(&mut self, out: &mut Outbox) -> Reply {
        self.counters = Counters::default();
        out.push(Output::ResetStats);
        Reply::OK
    }

    /// SLOWLOG and LATENCY.
    pub(crate) fn command(&mut self, spec: &CommandSpec, args: &[Bytes], config: &Config) -> Reply {
        match spec.parent.unwrap_or(spec.id) {
            CommandId::SlowLog => self.slow_log.answer(spec.id, args),
            _ => self.latency.answer(spec.id, args, &self.counters.calls, config.latency_threshold_ms),
        }
    }

    pub(crate) fn counts(&self) -> ClientCounts {
        self.counters.totals.clone()
    }

    pub(crate) fn command_times(&self) -> &[PowerHistogram; Kind::ALL.len()] {
        &self.command_us
    }

    /// The figures for an INFO or MEMORY of `asker`.
    pub(crate) fn report<'a>(&self, clients: Clients<'a>, settings: &'a Settings, asker: SessionId) -> ClientStats<'a> {
        let Clients { sessions, dispatcher, pubsub, tracking, .. } = clients;
        let Counters { ref totals, ref calls, per_second, traffic_per_second, .. } = self.counters;
        ClientStats {
            facts: settings.info(),
            on_tls_port: sessions.get(asker).is_some_and(|asker| settings.is_tls_port(&asker.client.address.local)),
            sees_all_indexes: sessions.get(asker).is_some_and(|asker| asker.user().reads_all_keys(0)),
            is_sentinel: sessions.get(asker).is_some_and(|asker| asker.client.library == Library::SentinelClient),
            replica_of: None,
            is_cut_off: false,
            module_lines: Vec::new(),
            replicas: Vec::new(),
            hot_key_lines: Vec::new(),
            told: Default::default(),
            slow_log_slower_us: settings.config().slow_log_slower_us,
            clients: sessions.len(),
            blocked: sessions.iter().filter(|session| clients.is_blocked(session)).count(),
            listeners: sessions.iter().filter(|session| pubsub.is_subscriber(session.id())).count(),
            channels: pubsub.counts(),
            tracking: tracking.counts(),
            client_bytes: sessions.iter().map(|session| session.waiting_bytes() + size_of::<Session>()).sum(),
            waiting_bytes: dispatcher.sender.unanswered_bytes(),
            dispatcher,
            counts: totals.clone(),
            per_second,
            traffic_per_second,
            command_lines: calls.command_lines(),
            latency_lines: calls.latency_lines(settings.config()),
            error_lines: calls.error_lines(),
        }
    }

    /// Fills in what a gateway knows of a node's overview.
    pub(crate) fn describe(&self, overview: &mut Overview) {
        overview.commands_per_second = self.counters.per_second;
    }
}

/// A command that was answered.
#[derive(Clone, Copy)]
struct Answered<'a> {
    spec: &'a CommandSpec,
    args: &'a [Bytes],
    took: Duration,
    failed: bool,
}
