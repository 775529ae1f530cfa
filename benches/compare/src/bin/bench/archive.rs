//! SETs on a node that archives into a directory, beside the same node without `backup_to`.

use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use dstore_bench::load::{Load, Verb};
use dstore_bench::report::print_ratios;
use dstore_bench::servers::start_dstore;
use dstore_bench::{Run, in_turn, middle, options, usage};
use dstore_storage::date;
use dstore_testkit::process::{Server, dstore_program, run_to_end, until};
use dstore_testkit::scratch::Scratch;

use crate::contender::UNPRIVILEGED;

const CONNECTIONS: usize = 50;
const KEYS: usize = 100_000;
const ROW_SECONDS: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MEMORY_MIB: f64 = 256.0;
/// The documented bound of a node's resident memory.
const PEAK_MIB_MAX: f64 = 1.25 * MEMORY_MIB + 128.0;

/// Name, request, and the length of a pipeline.
const ROWS: [(&str, Verb, usize); 3] =
    [("set", Verb::Set(100), 1), ("set-p16", Verb::Set(100), 16), ("text", Verb::SetText, 1)];

struct Node {
    server: Server,
    /// Its `backup_to`.
    place: Option<String>,
    _scratch: Scratch,
}

/// A run, and the seconds after it until its writes were archived.
type Turn = (Run, f64);

pub(crate) fn run() -> anyhow::Result<()> {
    let (rows, rounds) = (options::rows(&ROWS, |row| row.0)?, options::number("ROUNDS", options::ROUNDS)?);
    let during = Duration::from_secs(options::number("ROW_SECONDS", ROW_SECONDS)? as u64);
    let (with, without) = (Node::start(true)?, Node::start(false)?);
    println!("{:<10}{:>12}{:>12}{:>10}{:>12}{:>12}", "", "req/s", "without", "cpu us", "without", "behind, s");
    let mut ratios = Vec::new();
    for (name, verb, pipeline) in rows {
        let load = Load { verb, connections: CONNECTIONS, pipeline, keys: KEYS };
        let pair = |round| in_turn(round, || with.turn(load, during, round), || without.turn(load, during, round));
        let pairs = (0..rounds).map(pair).collect::<anyhow::Result<Vec<_>>>()?;
        let median =
            |figure: fn(&Turn, &Turn) -> f64| middle(&Vec::from_iter(pairs.iter().map(|(on, off)| figure(on, off))));
        println!(
            "{name:<10}{:>12.0}{:>12.0}{:>10.1}{:>12.1}{:>12.1}",
            median(|on, _| on.0.figures.rate),
            median(|_, off| off.0.figures.rate),
            median(|on, _| on.0.cpu_us),
            median(|_, off| off.0.cpu_us),
            median(|on, _| on.1),
        );
        ratios.push((format!("archive-{name}"), median(|on, off| on.0.figures.rate / off.0.figures.rate)));
        ratios.push((format!("archive-{name}-cpu"), median(|on, off| off.0.cpu_us / on.0.cpu_us)));
    }
    let [peak, peak_without] = [&with, &without].map(|node| usage::peak_memory_mib(node.server.pid()));
    println!("\npeak memory: {peak:.0} MiB, and {peak_without:.0} without; the bound is {PEAK_MIB_MAX:.0}\n");
    ratios.push(("archive-memory".to_owned(), PEAK_MIB_MAX / peak));
    print_ratios(&ratios);
    Ok(())
}

impl Node {
    fn start(is_archiving: bool) -> anyhow::Result<Node> {
        let (scratch, memory) = (Scratch::new("bench-archive"), format!("{MEMORY_MIB}MiB"));
        let place = is_archiving.then(|| scratch.directory("backups").display().to_string());
        let mut flags = [UNPRIVILEGED, ["--memory-bytes-max", &memory]].concat();
        flags.extend(place.iter().flat_map(|place| ["--backup-to", place]));
        let node = Node { server: start_dstore(&scratch, None, &flags)?, place, _scratch: scratch };
        node.wait_until_archived()?;
        Ok(node)
    }

    /// The processor time includes what the archiver needs after the load.
    fn turn(&self, load: Load, during: Duration, round: usize) -> anyhow::Result<Turn> {
        let before = usage::cpu(&[self.server.pid()]);
        let figures = load.run(self.server.address(), during, round as u64)?;
        let ended = Instant::now();
        self.wait_until_archived()?;
        let behind = ended.elapsed().as_secs_f64();
        usage::wait_for_quiet();
        Ok((Run::of(figures, usage::cpu(&[self.server.pid()]) - before), behind))
    }

    /// Waits until the last restorable time has passed the present one. Fails if the archive has a gap.
    fn wait_until_archived(&self) -> anyhow::Result<()> {
        let Some(place) = &self.place else { return Ok(()) };
        let now = date::time(SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as u64);
        let listed = until("the archive catches up", || {
            std::thread::sleep(POLL_INTERVAL);
            let listed = run_to_end(Command::new(dstore_program()).args(["backup", "list", place]), b"").stdout;
            let listed = String::from_utf8_lossy(&listed).into_owned();
            (*listed.lines().last()?.split_once(" to ")?.1 > *now).then_some(listed)
        });
        anyhow::ensure!(!listed.contains("gap"), "the archive has a gap:\n{listed}");
        Ok(())
    }
}
