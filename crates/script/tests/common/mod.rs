//! What the tests of hostile and of random scripts share: a host with a clock, and what a script can find in its world.

#![allow(dead_code, reason = "each test uses some of it")]

use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_script::{Halt, Host, Interpreter, LogLevel, Script, sha1_hex};

/// The stack of the threads that run scripts.
pub(crate) const STACK_BYTES: usize = 2 << 20;

/// Ends a script after a while, and notes how long it heard nothing of it.
#[derive(Debug)]
pub(crate) struct Clocked {
    patience: Duration,
    began: Instant,
    told: Instant,
    /// The longest time between two words of the script.
    pub(crate) silence: Duration,
    /// Work that it was told of.
    pub(crate) spent_ns: u64,
    /// It ends the script when it was told of more.
    pub(crate) spent_ns_max: u64,
}

impl Clocked {
    pub(crate) fn new(patience: Duration) -> Clocked {
        let now = Instant::now();
        Clocked { patience, began: now, told: now, silence: Duration::ZERO, spent_ns: 0, spent_ns_max: u64::MAX }
    }

    /// The script speaks, or has ended.
    pub(crate) fn hear(&mut self) {
        let now = Instant::now();
        self.silence = self.silence.max(now - self.told);
        self.told = now;
    }
}

impl Host for Clocked {
    fn call(&mut self, args: Vec<Bytes>) -> Result<Reply, Halt> {
        self.hear();
        Ok(match &args[0][..] {
            b"echo" => Reply::Bulk(args.get(1).cloned().unwrap_or_default()),
            b"all" => Reply::Array(args.into_iter().map(Reply::Bulk).collect()),
            b"map" => Reply::Map(vec![(Reply::Integer(1), Reply::Null), (Reply::Double(0.5), Reply::Boolean(true))]),
            _ => Reply::error("ERR Unknown Redis command called from script"),
        })
    }

    fn spend(&mut self, ns: u64) -> Result<(), Halt> {
        self.hear();
        self.spent_ns += ns;
        if self.began.elapsed() > self.patience || self.spent_ns > self.spent_ns_max { Err(Halt) } else { Ok(()) }
    }

    fn log(&mut self, _: LogLevel, line: &[u8]) {
        assert!(line.len() <= 2048, "lines are cut off");
    }
}

/// Runs a text with some keys and arguments.
pub(crate) fn run(interpreter: &mut Interpreter, source: impl AsRef<[u8]>, host: &mut Clocked) -> Result<Reply, Halt> {
    let source = source.as_ref();
    let script = Script { sha: &sha1_hex(source), source };
    let given = [&b"k1"[..], b"k2", b"a1"].map(Bytes::from_static);
    let answer = interpreter.run(script, (&given[..2], &given[2..]), host);
    host.hear();
    answer
}

/// Writes down all that a script finds in its world. What it finds must not depend on the scripts before it.
pub(crate) const WORLD: &str = include_str!("world.lua");

/// What `WORLD` finds.
pub(crate) fn world(interpreter: &mut Interpreter) -> String {
    match run(interpreter, WORLD, &mut Clocked::new(Duration::from_secs(10))) {
        Ok(Reply::Bulk(text)) => String::from_utf8_lossy(&text).into_owned(),
        other => panic!("a world that cannot be read: {other:?}"),
    }
}

/// Runs a script that may be hostile. It ends in time, and leaves the world as it was: `untouched`.
pub(crate) fn run_hostile(interpreter: &mut Interpreter, untouched: &str, source: &[u8]) -> Result<Reply, Halt> {
    // By what the script says that it did: the verdict must not depend on how busy the machine is.
    let mut host = Clocked::new(Duration::MAX);
    host.spent_ns_max = 20_000_000;
    let answer = run(interpreter, source, &mut host);
    assert!(host.silence < Duration::from_secs(20), "silent for {:?}: {}", host.silence, source.escape_ascii());
    assert_eq!(world(interpreter), untouched, "{}", source.escape_ascii());
    answer
}
