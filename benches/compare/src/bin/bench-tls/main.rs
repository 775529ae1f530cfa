//! Clients with TLS beside plain ones of the same node, and beside `redis-server` with TLS and `--appendfsync always`.
//!
//! `bench-tls [ROUNDS]` has all three take turns, run by run; who begins changes with every round. Each round gives one ratio, and
//! what is told is the median. All use the same certificate, made by `dstore cert`. The load's own TLS runs on the same machine, so
//! bulk transfers show less than the server could do.
//!
//! The closing lines are `ratio tls-NAME VALUE`, with TLS over without it, and `ratio tls-NAME-redis VALUE`, ours over theirs, both
//! with TLS: higher is better.

#![allow(clippy::print_stdout)] // it is a program that prints

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use dstore_bench::load::{Load, UNTIL_FILLED, Verb, trusting};
use dstore_bench::report::Report;
use dstore_bench::{Run, in_turn, middle, usage};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, Server, dstore_program, run, start_redis};
use dstore_testkit::scratch::Scratch;
use rustls::ClientConfig;

/// Odd, so that there is one in the middle.
const ROUNDS: usize = 7;
const DURING: Duration = Duration::from_millis(900);
const VALUE_BYTES: usize = 100;
const KEYS: usize = 100_000;
const LONG_KEYS: usize = 20;

/// One side of the comparison.
struct Side<'a> {
    server: &'a Server,
    address: SocketAddr,
    tls: Option<&'a Arc<ClientConfig>>,
}

impl Side<'_> {
    fn measure(&self, load: &Load, seed: usize) -> anyhow::Result<Run> {
        let before = usage::cpu(&[self.server.pid()]);
        let (figures, _) = load.record(self.address, self.tls, DURING, seed as u64)?;
        Ok(Run::of(figures, usage::cpu(&[self.server.pid()]) - before))
    }
}

fn rows() -> [(&'static str, Load); 5] {
    let load = |verb, connections, pipeline, keys| Load { verb, connections, pipeline, keys };
    [
        ("set-c50", load(Verb::Set(VALUE_BYTES), 50, 1, KEYS)),
        ("get-c50", load(Verb::Get, 50, 1, KEYS)),
        ("get-c50-p16", load(Verb::Get, 50, 16, KEYS)),
        ("set-1mb", load(Verb::Set(1 << 20), 5, 1, LONG_KEYS)),
        ("get-1mb", load(Verb::Get, 5, 1, LONG_KEYS)),
    ]
}

fn main() -> anyhow::Result<()> {
    let rounds = std::env::args().nth(1).map_or(Ok(ROUNDS), |rounds| rounds.parse())?;
    let scratch = Scratch::new("bench-tls");
    let certificates = scratch.path().join("certificates");
    run(Command::new(dstore_program()).arg("cert").arg(&certificates), b"");
    let file = |name: &str| certificates.join(name).display().to_string();
    let (authority, cert, key) = (file("ca.crt"), file("node.crt"), file("node.key"));
    let ports = free_ports(2);
    let with_tls = [0, 1].map(|at: usize| SocketAddr::from(([127, 0, 0, 1], ports[at])));
    let files = ["--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-ca-cert-file", &authority];

    let listen = ["--listen", "127.0.0.1:0", "--tls-listen", &with_tls[0].to_string(), "--tls-auth-clients", "no"];
    let ours = Dstore::on(&scratch.directory("dstore")).flags(&listen).flags(&files).start(&scratch);
    let ours = ours.map_err(|refused| anyhow::anyhow!("dstore: {}", refused.stderr))?;
    let port = ports[1].to_string();
    let durable = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""];
    let flags = [&durable[..], &files, &["--tls-port", &port, "--tls-auth-clients", "no"]].concat();
    let theirs = start_redis(&scratch, &scratch.directory("redis"), &flags);

    let client = trusting(&certificates.join("ca.crt"))?;
    let plain = Side { server: &ours, address: ours.address(), tls: None };
    let secure = Side { server: &ours, address: with_tls[0], tls: Some(&client) };
    let redis = Side { server: &theirs, address: with_tls[1], tls: Some(&client) };
    let fill = Load { verb: Verb::Fill(VALUE_BYTES), connections: 50, pipeline: 16, keys: KEYS };
    for server in [&ours, &theirs] {
        fill.run(server.address(), UNTIL_FILLED, 0)?;
    }
    let (mut beside_plain, mut beside_redis) = (Report::new(names()), Report::new(names()));
    // The first round fills caches and does not count.
    for round in 0..=rounds {
        for (at, (_, load)) in rows().iter().enumerate() {
            let pair = in_turn(round, || secure.measure(load, round), || plain.measure(load, round))?;
            let of_redis = redis.measure(load, round)?;
            if round > 0 {
                beside_plain.add(at, pair);
                beside_redis.add(at, (pair.0, of_redis));
            }
        }
        // Long values have replaced some of the short ones.
        for server in [&ours, &theirs] {
            Load { keys: LONG_KEYS, ..fill }.run(server.address(), UNTIL_FILLED, 0)?;
        }
    }
    println!("median of {rounds} rounds in alternation\n");
    beside_plain.print("dstore with TLS", "dstore, plain");
    println!();
    beside_redis.print("dstore with TLS", "redis with TLS, appendfsync always");
    println!();
    for (at, name) in names().iter().enumerate() {
        println!("ratio tls-{name} {:.2}", middle(&beside_plain.rates(at)));
        println!("ratio tls-{name}-redis {:.2}", middle(&beside_redis.rates(at)));
    }
    Ok(())
}

fn names() -> [&'static str; 5] {
    rows().map(|(name, _)| name)
}
