//! The busiest node's processor time for each request, with 3, 6 and 9 nodes, beside three nodes with one range.

use std::time::{Duration, Instant};

use dstore_bench::clients::Clients;
use dstore_bench::load::{Load, UNTIL_FILLED, Verb, key};
use dstore_bench::report::print_ratios;
use dstore_bench::{options, usage};
use dstore_load::{Histogram, Zipf};
use dstore_testkit::client::pack;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::powerloss::{Choose, Seeded};
use dstore_testkit::spread;

const KEYS: usize = 90_000;
const VALUE: [u8; 100] = [b'x'; 100];
const CONNECTIONS_PER_NODE: usize = 50;
const DURING: Duration = Duration::from_millis(1200);
/// With the default sizes, the 21 nodes would prepare 7 GiB of log during the first runs.
const FLAGS: [&str; 4] = ["--value-bytes-max", "1MiB", "--log-segment-bytes", "32MiB"];

/// The parts of a name define its load.
const ROWS: [&str; 8] =
    ["get-c50", "get-zipf", "get-p16", "get-p16-by-key", "set-c50", "set-zipf", "set-p16", "set-p16-by-key"];

/// The runs of one row on one cluster. They are added up, since Linux counts processor time in steps of 10 ms.
#[derive(Default)]
struct Sum {
    latencies: Histogram,
    took: Duration,
    /// By node.
    cpu: Vec<Duration>,
}

impl Sum {
    fn add_run(&mut self, cluster: &Cluster, row: &str, seed: u64) -> anyhow::Result<()> {
        let [writes, is_skewed, is_pipelined, is_by_key] =
            ["set", "zipf", "p16", "by-key"].map(|part| row.contains(part));
        let (connections, pipeline) = (CONNECTIONS_PER_NODE * cluster.len(), if is_pipelined { 16 } else { 1 });
        let greeting = is_by_key.then_some("KV.ORDER KEY");
        let cpu = || Vec::from_iter(cluster.nodes().map(|node| usage::cpu(&[cluster.pid(node)])));
        let (mut random, zipf, mut start) = (Seeded::new(seed), Zipf::new(KEYS), None);
        let latencies =
            Clients { connections, pipeline, greeting }.run(&cluster.addresses(cluster.nodes()), |output| {
                // The run begins once all connections are open.
                if start.get_or_insert_with(|| (cpu(), Instant::now())).1.elapsed() >= DURING {
                    return false;
                }
                let key = key(if is_skewed { zipf.draw(random.next_u64()) } else { random.choose(KEYS) });
                if writes {
                    pack(output, &[b"SET", key.as_bytes(), &VALUE]);
                } else {
                    pack(output, &[b"GET", key.as_bytes()]);
                }
                true
            })?;
        let (before, begun) = start.expect("a request was made");
        self.took += begun.elapsed();
        self.cpu.resize(cluster.len(), Duration::ZERO);
        cpu().into_iter().enumerate().for_each(|(node, after)| self.cpu[node] += after - before[node]);
        self.latencies.merge(&latencies);
        Ok(())
    }

    /// Each node's microseconds for a request of the cluster.
    fn costs_us(&self) -> impl Iterator<Item = f64> {
        self.cpu.iter().map(|cpu| cpu.as_secs_f64() * 1e6 / self.latencies.total() as f64)
    }

    fn busiest_us(&self) -> f64 {
        self.costs_us().fold(0.0, f64::max)
    }
}

/// A filled cluster whose ranges and leaders have spread, and stay where they are.
fn start(nodes: usize, ranges: usize) -> anyhow::Result<Cluster> {
    let cuts = Vec::from_iter((1..ranges).map(|range| key(range * KEYS / ranges))).join(",");
    let cluster = spread::start(Plan::new("bench-scale").nodes(nodes).flags(&FLAGS), &cuts);
    spread::wait_for_leaders(&cluster);
    spread::administer(&cluster, 0, &["placement", "--pause"]);
    let fill = Load { verb: Verb::Fill(VALUE.len()), connections: 10, pipeline: 64, keys: KEYS };
    fill.run(cluster.address(0), UNTIL_FILLED, 0)?;
    Ok(cluster)
}

pub(crate) fn run() -> anyhow::Result<()> {
    let (rows, rounds) = (options::rows(&ROWS, |row| row)?, options::number("ROUNDS", 3)?);
    let ranges_per_node = options::number("RANGES", 2)?;
    let shapes = [(3, 1), (3, 3 * ranges_per_node), (6, 6 * ranges_per_node), (9, 9 * ranges_per_node)];
    let clusters = shapes.iter().map(|(nodes, ranges)| start(*nodes, *ranges)).collect::<anyhow::Result<Vec<_>>>()?;
    let mut ratios = Vec::new();
    println!("sums of {rounds} rounds; each command of a pipeline counts");
    println!("{:<16} nodes ranges     req/s    p99 ms  busiest us  all nodes us", "");
    for row in rows {
        let mut sums = shapes.map(|_| Sum::default());
        for round in 0..rounds {
            for at in (0..shapes.len()).cycle().skip(round).take(shapes.len()) {
                sums[at].add_run(&clusters[at], row, round as u64)?;
            }
        }
        for ((nodes, ranges), sum) in shapes.into_iter().zip(&sums) {
            let (rate, p99_ms) = (sum.latencies.total() as f64 / sum.took.as_secs_f64(), sum.latencies.at(0.99));
            let (busiest_us, all_us) = (sum.busiest_us(), sum.costs_us().sum::<f64>());
            println!("{row:<16}{nodes:>6}{ranges:>7}{rate:>10.0}{p99_ms:>10.1}{busiest_us:>12.2}{all_us:>14.2}");
            ratios.extend((ranges > 1).then(|| (format!("scale-{row}-n{nodes}"), sums[0].busiest_us() / busiest_us)));
        }
    }
    // An election under load would make them uneven.
    for cluster in &clusters[1..] {
        println!("ranges led at the end: {:?}", spread::led(&spread::list(cluster, 0), &spread::ids(cluster)));
    }
    print_ratios(&ratios);
    Ok(())
}
