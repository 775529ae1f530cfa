//! SET with KV.ONCE beside plain SET, and the disk space of receipts that have expired.

use std::path::Path;
use std::time::{Duration, Instant};

use dstore_bench::load::{Load, Verb};
use dstore_bench::report::print_ratios;
use dstore_bench::servers::{connect, info, start_dstore};
use dstore_bench::{Run, in_turn, middle, options, usage};
use dstore_testkit::process::Server;
use dstore_testkit::scratch::Scratch;

use crate::contender::UNPRIVILEGED;

const CONNECTIONS: usize = 50;
const KEYS: usize = 100_000;
const VALUE_BYTES: usize = 100;
const ROW_SECONDS: usize = 3;
const RECEIPTS: usize = 10_000_000;
/// The row `space` keeps its receipts for as long as it would take to write them at this rate.
const SLOWEST_RATE: usize = 30_000;
/// How long the row `space` watches the files after the last receipt is deleted.
const REST: Duration = Duration::from_secs(120);

/// Name, the seconds for which a receipt is kept, and the length of a pipeline.
const ROWS: [(&str, usize, usize); 5] =
    [("set", 600, 1), ("set-p16", 600, 16), ("swept", 1, 1), ("swept-p16", 1, 16), ("space", 0, 16)];

struct Node {
    server: Server,
    scratch: Scratch,
}

pub(crate) fn run() -> anyhow::Result<()> {
    let (rows, rounds) = (options::rows(&ROWS, |row| row.0)?, options::number("ROUNDS", options::ROUNDS)?);
    let during = Duration::from_secs(options::number("ROW_SECONDS", ROW_SECONDS)? as u64);
    println!("{:<10}{:>12}{:>12}{:>10}{:>12}", "", "req/s", "plain", "cpu us", "plain");
    let mut ratios = Vec::new();
    for (name, keep_s, pipeline) in rows {
        let load = |verb| Load { verb, connections: CONNECTIONS, pipeline, keys: KEYS };
        if name == "space" {
            ratios.push(("once-space".to_owned(), measure_space(load)?));
            continue;
        }
        let [once, plain] = [Verb::SetOnce { bytes: VALUE_BYTES, keep_s }, Verb::Set(VALUE_BYTES)].map(load);
        let (with, without) = (Node::start()?, Node::start()?);
        let pair = |round| in_turn(round, || with.turn(once, during, round), || without.turn(plain, during, round));
        let pairs = (0..rounds).map(pair).collect::<anyhow::Result<Vec<_>>>()?;
        let median =
            |figure: fn(&Run, &Run) -> f64| middle(&Vec::from_iter(pairs.iter().map(|(on, off)| figure(on, off))));
        println!(
            "{name:<10}{:>12.0}{:>12.0}{:>10.1}{:>12.1}",
            median(|on, _| on.figures.rate),
            median(|_, off| off.figures.rate),
            median(|on, _| on.cpu_us),
            median(|_, off| off.cpu_us),
        );
        ratios.push((format!("once-{name}-cpu"), median(|on, off| off.cpu_us / on.cpu_us)));
    }
    print_ratios(&ratios);
    Ok(())
}

/// Writes receipts and lets them expire. Returns the size of the data with them, over the size afterwards.
fn measure_space(load: impl Fn(Verb) -> Load) -> anyhow::Result<f64> {
    let (node, wanted) = (Node::start()?, options::number("KEYS", RECEIPTS)?);
    let (begun, verb) = (Instant::now(), Verb::SetOnce { bytes: VALUE_BYTES, keep_s: wanted.div_ceil(SLOWEST_RATE) });
    let report = |what: &str| -> anyhow::Result<f64> {
        let (mib, memory_mib) = (node.data_mib()?, usage::memory_mib(node.server.pid()));
        let (seconds, receipts) = (begun.elapsed().as_secs(), node.receipts()?);
        println!("{seconds:>5} s, {what}: {receipts} receipts, {mib:.0} MiB of tables, {memory_mib:.0} MiB of memory");
        Ok(mib)
    };
    let mut written = 0;
    while written < wanted as u64 {
        written += load(verb).run(node.server.address(), Duration::from_secs(1), written)?.requests;
    }
    let full = report("written")?;
    node.wait_until_swept()?;
    report("deleted")?;
    std::thread::sleep(REST);
    Ok(full / report("at rest")?)
}

impl Node {
    fn start() -> anyhow::Result<Node> {
        let scratch = Scratch::new("bench-once");
        Ok(Node { server: start_dstore(&scratch, None, &UNPRIVILEGED)?, scratch })
    }

    /// The processor time includes the delayed work, and the deletion of receipts that are kept for a second.
    fn turn(&self, load: Load, during: Duration, round: usize) -> anyhow::Result<Run> {
        let before = usage::cpu(&[self.server.pid()]);
        let figures = load.run(self.server.address(), during, round as u64)?;
        if matches!(load.verb, Verb::SetOnce { keep_s: 1, .. }) {
            self.wait_until_swept()?;
        }
        usage::wait_for_quiet();
        Ok(Run::of(figures, usage::cpu(&[self.server.pid()]) - before))
    }

    fn receipts(&self) -> anyhow::Result<u64> {
        Ok(info(&mut connect(self.server.address())?, "stats", "dstore_receipts")?.unwrap_or_default().parse()?)
    }

    fn wait_until_swept(&self) -> anyhow::Result<()> {
        while self.receipts()? > 0 {
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(())
    }

    fn data_mib(&self) -> anyhow::Result<f64> {
        Ok(table_bytes(self.scratch.path())? as f64 / f64::from(1 << 20))
    }
}

/// The size of RocksDB's tables below a directory. A table may be deleted meanwhile.
fn table_bytes(path: &Path) -> std::io::Result<u64> {
    if path.is_dir() {
        return std::fs::read_dir(path)?.map(|entry| table_bytes(&entry?.path())).sum();
    }
    let is_table = path.extension().is_some_and(|extension| extension == "sst");
    Ok(path.metadata().ok().filter(|_| is_table).map_or(0, |file| file.len()))
}
