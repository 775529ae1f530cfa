//! One node with 0 to 8 I/O threads. The busiest thread's time for a request bounds the rate that enough cores would give.

use std::collections::BTreeMap;

use dstore_bench::report::print_ratios;
use dstore_bench::usage::cores;
use dstore_bench::{middle, options, turns, usage};

use crate::contender::{Contender, Setup, UNPRIVILEGED};
use crate::stock::benchmark;

const IO_THREADS: [&str; 5] = ["0", "1", "2", "4", "8"];
const CONNECTIONS: u64 = 200;
const KEYS: usize = 100_000;
const VALUE_BYTES: usize = 100;

/// For each thread of `redis-benchmark`. With several, it notices the end only every 250 ms, so the run must be long.
const REQUESTS: u64 = 50_000;
const REQUESTS_THREADED: u64 = 500_000;

/// Name, test of `redis-benchmark`, and whether it uses TLS.
const ROWS: [(&str, &str, Setup); 4] = [
    ("get", "get", Setup::Plain),
    ("set", "set", Setup::Plain),
    ("tls-get", "get", Setup::Tls),
    ("tls-set", "set", Setup::Tls),
];

/// Requests per second, and microseconds for a request: of the loop, of the busiest thread, and of all.
type Figures = [f64; 4];

struct Node {
    contender: Contender,
}

pub(crate) fn run() -> anyhow::Result<()> {
    let (rows, round_count) = (options::rows(&ROWS, |row| row.0)?, options::number("ROUNDS", options::ROUNDS)?);
    println!(
        "{CONNECTIONS} connections, {} cores; processor time for each request, and over that without I/O threads\n",
        cores()
    );
    let heads = ["threads", "req/s", "loop us", "busiest us", "all us", "busiest", "all"];
    println!("{:<8}{}", "", heads.map(|head| format!("{head:>12}")).concat());
    let mut ratios = Vec::new();
    for (name, test, setup) in rows {
        let nodes = IO_THREADS.iter().map(|threads| Node::start(threads, setup)).collect::<anyhow::Result<Vec<_>>>()?;
        let mut rounds = vec![Vec::new(); nodes.len()];
        for at in turns(round_count, nodes.len()) {
            rounds[at].push(nodes[at].measure(test)?);
        }
        let [rate_alone, _, busiest_alone, all_alone] = medians(&rounds[0]);
        for (threads, rounds) in IO_THREADS.into_iter().zip(&rounds) {
            let [rate, of_loop, busiest, all] = medians(rounds);
            let columns = [of_loop, busiest, all, busiest / busiest_alone, all / all_alone];
            println!("{name:<8}{threads:>12}{rate:>12.0}{}", columns.map(|column| format!("{column:>12.2}")).concat());
            if threads == "4" {
                let gains =
                    [("rate", rate / rate_alone), ("busiest", busiest_alone / busiest), ("all", all_alone / all)];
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
    fn start(io_threads: &str, setup: Setup) -> anyhow::Result<Node> {
        let flags = [UNPRIVILEGED, ["--io-threads", io_threads]];
        let contender = Contender::dstore("dstore", None, setup, flags.as_flattened())?;
        contender.turn(|| contender.fill_keys(KEYS, VALUE_BYTES))?;
        Ok(Node { contender })
    }

    fn pid(&self) -> u32 {
        self.contender.pids()[0]
    }

    fn measure(&self, test: &str) -> anyhow::Result<Figures> {
        let (requests, threads) = match (cores() / 2).min(16) as u64 {
            0 | 1 => (REQUESTS, String::new()),
            threads => (REQUESTS_THREADED * threads, format!(" --threads {threads}")),
        };
        let arguments = format!("-c {CONNECTIONS} -r {KEYS} -d {VALUE_BYTES} -t {test}{threads}");
        // Connecting is measured by itself, and subtracted.
        let (_, connecting) = self.spend(CONNECTIONS, &arguments)?;
        let (rate, spent) = self.spend(CONNECTIONS + requests, &arguments)?;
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
