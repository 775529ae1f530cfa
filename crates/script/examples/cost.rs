//! Measures what a small script costs: `cargo run --release -p dstore-script --example cost [runs]`.

#![allow(clippy::disallowed_methods, clippy::print_stdout, reason = "a measurement")]

use std::time::Instant;

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_script::{Halt, Host, Interpreter, Limits, LogLevel, Script};

/// Answers at once.
struct Trivial(Bytes);

impl Host for Trivial {
    fn call(&mut self, _: Vec<Bytes>) -> Result<Reply, Halt> {
        Ok(Reply::Bulk(self.0.clone()))
    }

    fn spend(&mut self, _: u64) -> Result<(), Halt> {
        Ok(())
    }

    fn log(&mut self, _: LogLevel, _: &[u8]) {}
}

fn main() {
    let runs = std::env::args().nth(1).map_or(300_000u64, |text| text.parse().expect("a number of runs"));
    let mut interpreter = Interpreter::new(Limits::default());
    let mut host = Trivial(Bytes::from_static(b"17"));
    let given = [&b"user:1000:balance"[..], b"user:1000:log", b"25"].map(Bytes::from_static);
    for (name, source) in [
        ("return 1", "return 1"),
        (
            "three calls",
            "local n = redis.call('get', KEYS[1]) redis.call('set', KEYS[1], n + ARGV[1]) return redis.call('rpush', KEYS[2], n)",
        ),
        ("1000 calls", "for i = 1, 1000 do redis.call('get', KEYS[1]) end"),
        ("10000 instructions", "local n = 0 for i = 1, 5000 do n = n + i end return n"),
    ] {
        let script = Script { sha: name, source: source.as_bytes() };
        let runs = if name.starts_with("1000") { runs / 100 } else { runs };
        let began = Instant::now();
        for _ in 0..runs {
            interpreter.run(script, (&given[..2], &given[2..]), &mut host).expect("nothing ends it");
        }
        println!("{name}: {} ns", began.elapsed().as_nanos() / u128::from(runs));
    }
}
