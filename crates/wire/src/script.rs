//! What goes with a script to a leader, and what comes back beside its reply.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_call::{CallCount, Erasure, PausedKeys, ScriptCalls, ScriptOptions};
use dstore_resp::{CommandSpec, Decoded, ProtocolVersion, ReplyDecoder, ReplyLimits, encode};

/// [`ScriptOptions`]
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct WireOptions {
    #[prost(bool, tag = "1")]
    shows_calls: bool,
    #[prost(bool, tag = "2")]
    tracks_reads: bool,
    #[prost(bool, tag = "3")]
    may_ask: bool,
    #[prost(message, repeated, tag = "4")]
    answers: Vec<WireAnswer>,
    #[prost(message, repeated, tag = "5")]
    paused: Vec<WirePausedKeys>,
}

/// [`PausedKeys`]
#[derive(Clone, PartialEq, prost::Message)]
struct WirePausedKeys {
    #[prost(bytes = "vec", tag = "1")]
    databases: Vec<u8>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    patterns: Vec<Bytes>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireAnswer {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    question: Vec<Bytes>,
    /// In RESP3.
    #[prost(bytes = "vec", tag = "2")]
    reply: Vec<u8>,
}

impl WireOptions {
    pub(crate) fn new(
        &ScriptOptions { shows_calls, tracks_reads, may_ask, ref answers, ref paused, .. }: &ScriptOptions,
    ) -> WireOptions {
        let answers = answers.iter().map(|(question, answer)| {
            let mut reply = Vec::new();
            encode(answer, ProtocolVersion::Resp3, &mut reply);
            WireAnswer { question: question.clone(), reply }
        });
        let paused =
            paused.iter().cloned().map(|PausedKeys { databases, patterns }| WirePausedKeys { databases, patterns });
        WireOptions { shows_calls, tracks_reads, may_ask, answers: answers.collect(), paused: paused.collect() }
    }

    /// None if an answer is invalid.
    pub(crate) fn read(self) -> Option<ScriptOptions> {
        let WireOptions { shows_calls, tracks_reads, may_ask, answers, paused } = self;
        let paused =
            paused.into_iter().map(|WirePausedKeys { databases, patterns }| PausedKeys { databases, patterns });
        let read = |WireAnswer { question, reply }| match ReplyDecoder::new(ReplyLimits::default()).decode(&reply) {
            Ok(Decoded::Message(answer, _)) => Some((question, answer)),
            _ => None,
        };
        Some(ScriptOptions {
            shows_calls,
            tracks_reads,
            takes_questions: true,
            may_ask,
            answers: answers.into_iter().map(read).collect::<Option<_>>()?,
            paused: paused.collect(),
        })
    }
}

/// [`ScriptCalls`]
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct WireCalls {
    #[prost(message, repeated, tag = "1")]
    counts: Vec<WireCount>,
    #[prost(message, repeated, tag = "2")]
    shown: Vec<WireShown>,
    #[prost(btree_map = "string, uint32", tag = "3")]
    errors: BTreeMap<String, u32>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    read: Vec<Bytes>,
    #[prost(bool, tag = "5")]
    has_read_more: bool,
    #[prost(message, repeated, tag = "6")]
    logged: Vec<WireLine>,
    #[prost(message, repeated, tag = "7")]
    erased: Vec<WireErasure>,
    #[prost(uint32, tag = "8")]
    replays: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireErasure {
    #[prost(uint32, tag = "1")]
    db: u32,
    #[prost(uint64, optional, tag = "2")]
    keys: Option<u64>,
    #[prost(bytes = "vec", tag = "3")]
    text: Vec<u8>,
}

/// The limit of work keeps these numbers far below 2^32.
#[derive(Clone, PartialEq, prost::Message)]
struct WireCount {
    #[prost(bytes = "bytes", tag = "1")]
    command: Bytes,
    #[prost(uint32, tag = "2")]
    calls: u32,
    #[prost(uint32, tag = "3")]
    failed: u32,
    #[prost(uint32, tag = "4")]
    rejected: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireShown {
    #[prost(uint32, tag = "1")]
    db: u32,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    args: Vec<Bytes>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WireLine {
    #[prost(uint32, tag = "1")]
    level: u32,
    #[prost(bytes = "bytes", tag = "2")]
    text: Bytes,
}

impl WireCalls {
    pub(crate) fn new(called: ScriptCalls) -> WireCalls {
        let count = |CallCount { id, calls, failed, rejected }| {
            let [calls, failed, rejected] = [calls, failed, rejected].map(|count| count as u32);
            WireCount { command: CommandSpec::of(id).full_name.into(), calls, failed, rejected }
        };
        WireCalls {
            counts: called.counts.into_iter().map(count).collect(),
            shown: called.shown.into_iter().map(|(db, args)| WireShown { db: db.into(), args }).collect(),
            errors: called
                .errors
                .iter()
                .map(|(code, count)| (String::from_utf8_lossy(code).into(), *count as u32))
                .collect(),
            read: called.read.into_iter().collect(),
            has_read_more: called.has_read_more,
            replays: called.replays as u32,
            erased: called
                .erased
                .into_iter()
                .map(|Erasure { db, keys, text }| WireErasure { db: db.into(), keys, text })
                .collect(),
            logged: called.logged.into_iter().map(|(level, text)| WireLine { level: level.into(), text }).collect(),
        }
    }

    /// Leaves out the counts of commands that this version does not know.
    pub(crate) fn read(self) -> Box<ScriptCalls> {
        let count = |WireCount { command, calls, failed, rejected }| {
            let [calls, failed, rejected] = [calls, failed, rejected].map(u64::from);
            Some(CallCount { id: CommandSpec::lookup_full(&command)?.id, calls, failed, rejected })
        };
        let mut called = Box::<ScriptCalls>::default();
        called.counts.extend(self.counts.into_iter().filter_map(count));
        called.shown.extend(self.shown.into_iter().map(|call| (call.db as u8, call.args)));
        called.errors.extend(self.errors.into_iter().map(|(code, count)| (Bytes::from(code), u64::from(count))));
        called.read.extend(self.read);
        called.erase(self.erased.into_iter().map(|WireErasure { db, keys, text }| Erasure {
            db: db as u8,
            keys,
            text,
        }));
        called.has_read_more = self.has_read_more;
        called.replays = self.replays.into();
        called.logged.extend(self.logged.into_iter().map(|line| (line.level as u8, line.text)));
        called
    }
}
