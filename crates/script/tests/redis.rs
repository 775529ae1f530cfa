//! Scripts of `scripts.txt` and libraries of `functions.txt`, one a line, here and in Redis 8.8: the same answers to the byte.
//!
//! `~` ends a line within one. Behind a library and ` ~~ ` stand the functions that are called.
//!
//! Generated calls cover every function that Redis offers to scripts, and generated texts the syntax. `LUA_CALLS=20000` makes more of them.

#![allow(clippy::disallowed_types, reason = "a test speaks to a real server")]

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use dstore_resp::{Decoded, ProtocolVersion, Reply, ReplyDecoder, ReplyLimits, encode};
use dstore_script::{Halt, Host, Interpreter, Limits, LogLevel, Script, sha1_hex};
use dstore_testkit::answer::read_raw;
use dstore_testkit::client::pack;
use dstore_testkit::process::{Server, start_redis_like};
use dstore_testkit::python::oracle;
use dstore_testkit::scratch::Scratch;

/// Answers PING and ECHO.
struct Echo;

impl Host for Echo {
    fn call(&mut self, args: Vec<Bytes>) -> Result<Reply, Halt> {
        Ok(match &args[0][..] {
            b"ping" => Reply::Simple("PONG"),
            b"echo" => Reply::Bulk(args[1].clone()),
            _ => Reply::error("ERR Unknown Redis command called from script"),
        })
    }

    fn spend(&mut self, _: u64) -> Result<(), Halt> {
        Ok(())
    }

    fn log(&mut self, _: LogLevel, _: &[u8]) {}
}

/// A connection to a real Redis.
struct Redis(BufReader<TcpStream>);

impl Redis {
    fn connect(address: SocketAddr) -> Redis {
        let stream = TcpStream::connect(address).expect("Redis listens");
        stream.set_read_timeout(Some(Duration::from_secs(10))).expect("sockets have timeouts");
        Redis(BufReader::new(stream))
    }

    fn ask(&mut self, arguments: &[&[u8]]) -> Vec<u8> {
        let mut request = Vec::new();
        pack(&mut request, arguments);
        self.0.get_mut().write_all(&request).expect("Redis reads");
        read_raw(&mut self.0).expect("Redis answers")
    }
}

/// Answers that differ.
#[derive(Default)]
struct Differences(Vec<String>);

impl Differences {
    fn compare(&mut self, line: &str, here: &Reply, version: ProtocolVersion, there: &[u8]) {
        let mut bytes = Vec::new();
        encode(here, version, &mut bytes);
        if bytes != there {
            let (here, there) = (String::from_utf8_lossy(&bytes), String::from_utf8_lossy(there));
            self.0.push(format!("{line}\n  here  {here:?}\n  there {there:?}"));
        }
    }

    fn expect_none(&self) {
        assert!(self.0.is_empty(), "{} differences:\n{}", self.0.len(), self.0.join("\n"));
    }
}

fn start_redis(scratch: &Scratch) -> Server {
    start_redis_like(&oracle(), scratch, scratch.path(), &[])
}

fn interpreter() -> Interpreter {
    Interpreter::new(Limits::default())
}

const GIVEN: [Bytes; 3] = [Bytes::from_static(b"k1"), Bytes::from_static(b"k2"), Bytes::from_static(b"a1")];

#[test]
fn scripts_answer_as_in_redis() {
    let scratch = Scratch::new("scripts");
    let server = start_redis(&scratch);
    let mut interpreter = interpreter();
    let mut differences = Differences::default();
    for (version, hello) in [(ProtocolVersion::Resp2, "2"), (ProtocolVersion::Resp3, "3")] {
        let mut redis = Redis::connect(server.address());
        redis.ask(&[b"HELLO", hello.as_bytes()]);
        for line in include_str!("scripts.txt").lines() {
            let source = line.replace('~', "\n");
            let script = Script { sha: &sha1_hex(source.as_bytes()), source: source.as_bytes() };
            let here = interpreter.run(script, (&GIVEN[..2], &GIVEN[2..]), &mut Echo).expect("nothing ends it");
            let there = redis.ask(&[b"EVAL", source.as_bytes(), b"2", b"k1", b"k2", b"a1"]);
            differences.compare(line, &here, version, &there);
        }
    }
    differences.expect_none();
}

#[test]
fn functions_answer_as_in_redis() {
    let scratch = Scratch::new("functions");
    let server = start_redis(&scratch);
    let mut redis = Redis::connect(server.address());
    let mut interpreter = interpreter();
    let mut differences = Differences::default();
    for line in include_str!("functions.txt").lines() {
        let mut parts = line.split(" ~~ ");
        let source = parts.next().expect("there is a first part").replace('~', "\n");
        let library = Script { sha: &sha1_hex(source.as_bytes()), source: source.as_bytes() };
        redis.ask(&[b"FUNCTION", b"FLUSH"]);
        let loaded = interpreter.load_library(library, &mut Echo).expect("nothing ends it");
        let is_loaded = loaded.is_ok();
        let here = loaded.map_or_else(|refusal| refusal, |library| Reply::Bulk(library.name.into()));
        let there = redis.ask(&[b"FUNCTION", b"LOAD", source.as_bytes()]);
        differences.compare(line, &here, ProtocolVersion::Resp2, &there);
        for name in parts.filter(|_| is_loaded) {
            let here = interpreter
                .run_function((library, name), (&GIVEN[..2], &GIVEN[2..]), &mut Echo)
                .expect("nothing ends it");
            let there = redis.ask(&[b"FCALL", name.as_bytes(), b"2", b"k1", b"k2", b"a1"]);
            differences.compare(&format!("{name} of {line}"), &here, ProtocolVersion::Resp2, &there);
        }
    }
    differences.expect_none();
}

/// Runs a script that returns lines. Returns those of this interpreter, and those of Redis.
fn lines(redis: &mut Redis, source: &str, subject: &str) -> [Vec<String>; 2] {
    let args = [subject.to_owned(), std::env::var("LUA_CALLS").unwrap_or("200".to_owned())].map(Bytes::from);
    let script = Script { sha: "lines", source: source.as_bytes() };
    let here = interpreter().run(script, (&[], &args), &mut Echo).expect("nothing ends it");
    let there = redis.ask(&[b"EVAL", source.as_bytes(), b"0", &args[0], &args[1]]);
    // Settings of `cjson` outlive a script there.
    redis.ask(&[b"SCRIPT", b"FLUSH"]);
    let Ok(Decoded::Message(there, _)) = ReplyDecoder::new(ReplyLimits::default()).decode(&there) else {
        panic!("{subject}: {}", there.escape_ascii());
    };
    let text = |line| match line {
        Reply::Bulk(text) => String::from_utf8_lossy(&text).into_owned(),
        other => panic!("{subject}: {other:?}"),
    };
    [here, there].map(|reply| match reply {
        Reply::Array(lines) => lines.into_iter().map(text).collect(),
        other => panic!("{subject}: {other:?}"),
    })
}

/// Compares such lines, except for those that `differences.txt` names.
fn compare_lines([here, there]: [Vec<String>; 2], differences: &mut Differences) {
    assert_eq!(here.len(), there.len());
    let known = include_str!("differences.txt").lines().filter(|line| !line.starts_with('#'));
    let is_known =
        |line: &str| known.clone().any(|pattern| dstore_resp::glob_matches(pattern.as_bytes(), line.as_bytes()));
    let differing = here.iter().zip(&there).filter(|(here, there)| here != there && !is_known(there));
    differences.0.extend(differing.take(8).map(|(here, there)| format!("here  {here:?}\nthere {there:?}")));
}

#[test]
fn every_function_takes_odd_arguments_as_in_redis() {
    const NAMES: &str = "local names = {'echo'} for name, value in pairs(_G) do \
        for field, inner in pairs(type(value) == 'table' and name ~= '_G' and value or {value}) do \
        if type(inner) == 'function' then names[#names + 1] = field == 1 and name or name .. '.' .. field end end end return names";
    let scratch = Scratch::new("calls");
    let server = start_redis(&scratch);
    let (mut redis, mut differences) = (Redis::connect(server.address()), Differences::default());
    let [ours, theirs] = lines(&mut redis, NAMES, "");
    for name in theirs.iter().filter(|name| !name.starts_with("__redis")) {
        assert!(ours.contains(name), "{name} is missing");
        compare_lines(lines(&mut redis, include_str!("calls.lua"), name), &mut differences);
    }
    differences.expect_none();
}

#[test]
fn generated_texts_compile_and_run_as_in_redis() {
    let scratch = Scratch::new("syntax");
    let server = start_redis(&scratch);
    let mut differences = Differences::default();
    compare_lines(lines(&mut Redis::connect(server.address()), include_str!("syntax.lua"), ""), &mut differences);
    differences.expect_none();
}
