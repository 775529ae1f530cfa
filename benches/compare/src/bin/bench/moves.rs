//! How fast a replica moves in an idle cluster, and what 50 writers notice while ranges split, move and merge.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use dstore_bench::clients::Clients;
use dstore_bench::load::{Load, UNTIL_FILLED, Verb, key};
use dstore_bench::report::print_ratios;
use dstore_bench::{middle, options, usage};
use dstore_load::Histogram;
use dstore_testkit::client::pack;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::powerloss::{Choose, Seeded};
use dstore_testkit::process;
use dstore_testkit::{ranges, spread};

const VALUE_BYTES: usize = 1000;
const WRITERS: Clients = Clients { connections: 50, pipeline: 1, greeting: None };
const IDLE_MOVES: usize = 3;
const ROUNDS: u64 = 2;
const REST: Duration = Duration::from_secs(5);
/// The pause after a change, for its cleanup.
const AFTERWARDS: Duration = Duration::from_secs(1);
const TARGET_MB_PER_SECOND: f64 = 100.0;

/// The last range, its leader or a follower, and the node that lacks it.
fn next_move(cluster: &Cluster, of_leader: bool) -> (u64, String, String) {
    let ids = spread::ids(cluster);
    let mut ranges =
        spread::wait(cluster, 0, "the ranges rest", |ranges| ranges.iter().all(|range| range.has_three_of(&ids)));
    let range = ranges.pop().expect("there is a range");
    let from = range.voters.iter().find(|id| (**id == range.leader) == of_leader).expect("a voter leads");
    (range.id, from.clone(), ids.into_iter().find(|id| !range.has(id)).expect("there are four nodes"))
}

/// Compactions follow the fill and each move, some after a pause. They would share the processors with what is measured.
fn wait_until_idle() {
    std::thread::sleep(REST);
    if !usage::wait_for_quiet() {
        println!("the machine is not idle");
    }
}

/// Splits the data in halves, moves one half off its leader and back, and merges them.
fn change(cluster: &Cluster, keys: usize) {
    let reshape = |verb| process::run(&mut ranges::command(&[cluster.address(0)], &[verb, &key(keys / 2)]), b"");
    reshape("split");
    let (range, from, to) = next_move(cluster, true);
    spread::move_replica(cluster, 0, range, &from, &to);
    spread::move_replica(cluster, 0, range, &to, &from);
    reshape("merge");
    std::thread::sleep(AFTERWARDS);
}

/// Prints and returns the writers' latencies during `action`. They write between the large values, and replace none.
fn under_writers(cluster: &Cluster, keys: usize, name: &str, action: impl FnOnce()) -> anyhow::Result<Histogram> {
    let (mut random, begun) = (Seeded::new(1), Instant::now());
    let (nodes, running) = (cluster.addresses(cluster.nodes()), Arc::new(()));
    let watch = Arc::downgrade(&running);
    let writers = std::thread::spawn(move || {
        WRITERS.run(&nodes, |output| {
            let key = key(random.choose(keys)) + ":written";
            watch.upgrade().map(|_| pack(output, &[b"SET", key.as_bytes(), &[b'x'; 100]])).is_some()
        })
    });
    action();
    drop(running);
    let latencies = writers.join().map_err(|_| anyhow!("the writers have panicked"))??;
    let seconds = begun.elapsed().as_secs_f64();
    let (rate, [p999_ms, longest_ms]) =
        (latencies.sample_count() as f64 / seconds, [0.999, 1.0].map(|part| latencies.quantile_ms(part)));
    println!("{name:<10}{seconds:>8.1}{rate:>10.0}{p999_ms:>10.1}{longest_ms:>12.0}");
    Ok(latencies)
}

pub(crate) fn run() -> anyhow::Result<()> {
    let megabytes = options::number("MB", 500)?;
    let keys = megabytes * 1_000_000 / VALUE_BYTES;
    let cluster = &spread::start(Plan::new("bench-moves").nodes(4), &key(0));
    spread::administer(cluster, 0, &["placement", "--pause"]);
    let fill = Load { verb: Verb::FillDistinct(VALUE_BYTES), connections: 10, pipeline: 16, keys };
    fill.run(cluster.address(0), UNTIL_FILLED, 0)?;
    let rates = [(); IDLE_MOVES].map(|()| {
        wait_until_idle();
        let ((range, from, to), begun) = (next_move(cluster, false), Instant::now());
        spread::move_replica(cluster, 0, range, &from, &to);
        megabytes as f64 / begun.elapsed().as_secs_f64()
    });
    wait_until_idle();
    println!("idle moves of {megabytes} MB: {rates:.0?} MB a second");
    println!("{:<10} takes s     req/s  p99.9 ms  longest ms", "");
    let (mut resting, mut changing) = (Histogram::default(), Histogram::default());
    under_writers(cluster, keys, "warm-up", || std::thread::sleep(AFTERWARDS))?;
    for _ in 0..ROUNDS {
        resting.merge(&under_writers(cluster, keys, "at rest", || std::thread::sleep(REST))?);
        changing.merge(&under_writers(cluster, keys, "changes", || change(cluster, keys))?);
    }
    print_ratios(&[
        ("moves-rate".into(), middle(&rates) / TARGET_MB_PER_SECOND),
        ("moves-p999".into(), resting.quantile_ms(0.999) / changing.quantile_ms(0.999)),
    ]);
    Ok(())
}
