//! A node with 0 to 8 I/O threads, beside a durable Valkey with four. The busiest thread's time for a request bounds the rate that
//! enough cores would give.

use std::collections::BTreeMap;

use dstore_bench::report::print_ratios;
use dstore_bench::usage::cores;
use dstore_bench::{middle, options, turns, usage};

use crate::contender::{Contender, Setup, UNPRIVILEGED};
use crate::stock::benchmark;

const IO_THREADS: [usize; 5] = [0, 1, 2, 4, 8];
/// The closing ratios are those of so many threads, which Valkey has too.
const COMPARED_THREADS: usize = 4;
const CONNECTIONS: u64 = 200;
const KEYS: usize = 100_000;
const VALUE_BYTES: usize = 100;

/// For each thread of `redis-benchmark`. With several, it notices the end only every 250 ms, so the run must be long.
const REQUESTS: u64 = 50_000;
const REQUESTS_THREADED: u64 = 500_000;

/// A load. Of three nodes, it goes to the leader, and only the leader's time counts.
#[derive(Clone, Copy)]
struct Row {
    name: &'static str,
    /// The test of `redis-benchmark`.
    test: &'static str,
    pipeline: u64,
    setup: Setup,
}

const ROWS: [Row; 7] = [
    Row { name: "get", test: "get", pipeline: 1, setup: Setup::Plain },
    Row { name: "set", test: "set", pipeline: 1, setup: Setup::Plain },
    Row { name: "pipe-set", test: "set", pipeline: 16, setup: Setup::Plain },
    Row { name: "tls-get", test: "get", pipeline: 1, setup: Setup::Tls },
    Row { name: "tls-set", test: "set", pipeline: 1, setup: Setup::Tls },
    Row { name: "leader-set", test: "set", pipeline: 1, setup: Setup::ThreeNodes },
    Row { name: "leader-pipe-set", test: "set", pipeline: 16, setup: Setup::ThreeNodes },
];

/// Requests per second, and microseconds for a request: of the loop, of the busiest thread, and of all.
type Figures = [f64; 4];

struct Node {
    contender: Contender,
}

pub(crate) fn run() -> anyhow::Result<()> {
    let (rows, round_count) = (options::rows(&ROWS, |row| row.name)?, options::number("ROUNDS", options::ROUNDS)?);
    println!(
        "{CONNECTIONS} connections, {} cores; processor time for each request, and over that without I/O threads\n",
        cores()
    );
    let heads = ["threads", "req/s", "loop us", "busiest us", "all us", "busiest", "all"];
    println!("{:<16}{}", "", heads.map(|head| format!("{head:>12}")).concat());
    let mut ratios = Vec::new();
    for row @ Row { name, setup, .. } in rows {
        let own = IO_THREADS.iter().map(|threads| Node::dstore(*threads, setup));
        // Valkey counts its main thread among its I/O threads.
        let valkey = Node::filled(Contender::valkey(setup, COMPARED_THREADS + 1)?);
        let nodes = own.chain([valkey]).collect::<anyhow::Result<Vec<_>>>()?;
        let mut rounds = vec![Vec::new(); nodes.len()];
        for at in turns(round_count, nodes.len()) {
            rounds[at].push(nodes[at].measure(row)?);
        }
        let [rate_alone, _, busiest_alone, all_alone] = medians(&rounds[0]);
        let [_, valkey_main, ..] = medians(&rounds[IO_THREADS.len()]);
        for (threads, rounds) in IO_THREADS.map(Some).into_iter().chain([None]).zip(&rounds) {
            let [rate, of_loop, busiest, all] = medians(rounds);
            let columns = [of_loop, busiest, all, busiest / busiest_alone, all / all_alone];
            let label = threads.map_or("valkey".to_owned(), |threads| threads.to_string());
            println!("{name:<16}{label:>12}{rate:>12.0}{}", columns.map(|column| format!("{column:>12.2}")).concat());
            if threads == Some(COMPARED_THREADS) {
                let gains = [
                    ("rate", rate / rate_alone),
                    ("busiest", busiest_alone / busiest),
                    ("all", all_alone / all),
                    ("valkey", valkey_main / of_loop),
                ];
                ratios.extend(gains.map(|(what, gain)| (format!("cores-{name}-{what}"), gain)));
            }
        }
        println!();
    }
    print_ratios(&ratios);
    Ok(())
}

fn medians(rounds: &[Figures]) -> Figures {
    std::array::from_fn(|column| middle(&rounds.iter().map(|figures| figures[column]).collect::<Vec<_>>()))
}

impl Node {
    fn dstore(io_threads: usize, setup: Setup) -> anyhow::Result<Node> {
        let io_threads = io_threads.to_string();
        let flags = [UNPRIVILEGED, ["--io-threads", &io_threads]];
        Node::filled(Contender::dstore("dstore", None, setup, flags.as_flattened())?.entered_at_leader())
    }

    fn filled(contender: Contender) -> anyhow::Result<Node> {
        contender.turn(|| contender.fill_keys(KEYS, VALUE_BYTES))?;
        Ok(Node { contender })
    }

    fn pid(&self) -> u32 {
        self.contender.entry_pid()
    }

    fn measure(&self, Row { test, pipeline, .. }: Row) -> anyhow::Result<Figures> {
        let (requests, threads) = match (cores() / 2).min(16) as u64 {
            0 | 1 => (REQUESTS, String::new()),
            threads => (REQUESTS_THREADED * threads, format!(" --threads {threads}")),
        };
        let (requests, first_requests) = (requests * pipeline.isqrt(), CONNECTIONS * pipeline);
        let arguments = format!("-c {CONNECTIONS} -P {pipeline} -r {KEYS} -d {VALUE_BYTES} -t {test}{threads}");
        // Connecting is measured by itself, and subtracted.
        let (_, connecting) = self.spend(first_requests, &arguments)?;
        let (rate, spent) = self.spend(first_requests + requests, &arguments)?;
        let each_us = |id: &u32| (spent[id] - connecting.get(id).unwrap_or(&0.0)).max(0.0) * 1e6 / requests as f64;
        let of_threads = spent.keys().map(each_us);
        // The loop runs on the main thread.
        Ok([rate, each_us(&self.pid()), of_threads.clone().fold(0.0, f64::max), of_threads.sum()])
    }

    /// The rate of a run, and the seconds that each thread has spent on it.
    fn spend(&self, requests: u64, arguments: &str) -> anyhow::Result<(f64, BTreeMap<u32, f64>)> {
        let before = usage::cpu_of_threads(self.pid());
        let timing = self.contender.turn(|| benchmark(&self.contender, requests, arguments))?;
        let after = usage::cpu_of_threads(self.pid()).into_iter();
        let spent = after
            .map(|(id, time)| (id, time.saturating_sub(before.get(&id).copied().unwrap_or_default()).as_secs_f64()));
        Ok((timing.rate, spent.collect()))
    }
}
