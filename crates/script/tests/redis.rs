//! Scripts of `scripts.txt` and libraries of `functions.txt`, one a line, here and in a real Redis: the same answers to the byte.
//!
//! `~` ends a line within one. Behind a library and ` ~~ ` stand the functions that are called.

#![allow(clippy::disallowed_types, reason = "a test speaks to a real server")]

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use dstore_resp::{ProtocolVersion, Reply, encode};
use dstore_script::{Halt, Host, Interpreter, Limits, LogLevel, Script, sha1_hex};
use dstore_testkit::answer::read_raw;
use dstore_testkit::client::pack;
use dstore_testkit::process::start_redis;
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

fn interpreter() -> Interpreter {
    Interpreter::new(Limits { version: [7, 0, 15], ..Limits::default() })
}

const GIVEN: [Bytes; 3] = [Bytes::from_static(b"k1"), Bytes::from_static(b"k2"), Bytes::from_static(b"a1")];

#[test]
fn scripts_answer_as_in_redis() {
    let scratch = Scratch::new("scripts");
    let server = start_redis(&scratch, scratch.path(), &[]);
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
    let server = start_redis(&scratch, scratch.path(), &[]);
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
