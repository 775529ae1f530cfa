//! 200 nodes in five zones, with 50,000 ranges: `make sim-placement`.

#![allow(clippy::disallowed_methods, clippy::print_stdout, reason = "it reports the planner's time")]

use std::time::{Duration, Instant};

use dstore_ids::NodeId;
use dstore_placement::{holdings, plan};

use crate::world::{GIB, World};

/// Runs until nothing has happened for six minutes, and prints a row. A perfect balance would move `least_bytes`.
fn settle(world: &mut World, times: &mut Vec<Duration>, event: &str, least_bytes: u64) {
    let (start_ms, mut active_ms) = (world.cluster.now_ms, world.cluster.now_ms);
    while world.cluster.now_ms - active_ms < 360_000 {
        let began = Instant::now();
        let steps = plan(&world.cluster);
        times.push(began.elapsed());
        if !steps.is_empty() || world.is_moving() {
            active_ms = world.cluster.now_ms;
        }
        world.advance(steps);
        assert!(active_ms - start_ms < 6 * 3_600_000, "{event}: no end after {:?}", world.counts);
    }
    let counts = std::mem::take(&mut world.counts);
    println!(
        "{event}: {} min, {} GiB moved for {} GiB, {} handovers, {} splits; fullest node {:.2}, busiest {:.2}",
        (active_ms - start_ms) / 60_000,
        counts.moved_bytes / GIB,
        least_bytes / GIB,
        counts.handovers,
        counts.splits,
        world.imbalance(),
        world.load_imbalance(),
    );
    assert!(world.imbalance() <= 1.1 && world.is_spread(3));
}

#[test]
#[ignore = "takes a minute"]
fn a_large_cluster_follows_nodes_that_come_go_and_run_hot() {
    let (mut world, mut times) = (World::new(1, 200, 5), Vec::new());
    // About the time of one move. Shorter rounds would mostly wait.
    world.round_ms = 20_000;
    for id in 2..50_002 {
        let (zone, stride) = (world.below(5), 1 + world.below(4));
        let voters = [0, 1, 2].map(|copy| 1 + (zone + copy * stride) % 5 + 5 * world.below(40));
        let bytes = GIB + world.below(2 * GIB);
        world.add(1, &voters, bytes);
        world.rates.insert(id, (40, 10));
    }
    let excess =
        |world: &World| holdings(&world.cluster).values().map(|held| held.bytes.saturating_sub(held.share_bytes)).sum();
    let held =
        |world: &World, nodes: [u64; 5]| nodes.iter().map(|node| holdings(&world.cluster)[&NodeId(*node)].bytes).sum();
    let least = excess(&world);
    settle(&mut world, &mut times, "random placement", least);

    (201..=210).for_each(|id| world.join(id, Some(id % 5)));
    let least = excess(&world);
    settle(&mut world, &mut times, "10 nodes join", least);

    let dead = [5, 10, 15, 20, 25];
    world.down.extend(dead);
    let least = held(&world, dead);
    settle(&mut world, &mut times, "5 nodes die", least);

    let leaving = [31, 32, 33, 34, 35];
    leaving.iter().for_each(|id| world.node(*id).is_leaving = true);
    let least = held(&world, leaving);
    settle(&mut world, &mut times, "5 nodes leave", least);
    assert_eq!(held(&world, leaving), 0);
    world.cluster.nodes.retain(|_, node| !node.is_leaving);

    for node in 41..=45 {
        let led = world.cluster.ranges.iter().filter(|range| range.leader == Some(NodeId(node)));
        world.rates.extend(led.zip(1..=10).map(|(range, rank)| (range.id.0, (30_000 / rank, 6000 / rank))));
    }
    let event = format!("5 nodes run hot, at {:.1}", world.load_imbalance());
    settle(&mut world, &mut times, &event, 0);

    times.sort();
    let [median, high] = [50, 99].map(|percent| times[times.len() * percent / 100]);
    println!("{} rounds: median {median:.0?}, 99th percentile {high:.0?}", times.len());
}
