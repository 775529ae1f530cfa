//! Clusters over minutes: they reach balance, and then stay calm.

use dstore_ids::NodeId;

use crate::world::{Counts, GIB, MIB, World};

const SEEDS: u64 = 10;

#[track_caller]
fn assert_balanced_and_calm(world: &mut World) {
    assert!(world.imbalance() <= 1.13, "{}", world.imbalance());
    assert_eq!(world.run(100), Counts::default());
}

#[test]
fn data_spreads_as_it_grows_and_as_nodes_come_and_go() {
    for (seed, total) in (0..SEEDS).flat_map(|seed| [(seed, GIB), (seed, 4 * GIB)]) {
        let mut world = World::new(seed, 6, 0);
        world.cluster.core.bytes = 64 * MIB;
        world.rates.insert(1, (0, seed % 2 * 4000));
        world.run(1);
        for bytes in (64 * MIB..total).step_by(16 << 20) {
            match world.cluster.ranges.last_mut() {
                Some(last) if seed % 4 == 0 => last.bytes += 16 * MIB,
                _ => world.cluster.ranges.iter_mut().for_each(|range| range.bytes += range.bytes * 16 * MIB / bytes),
            }
            world.run(1);
        }
        world.rates.clear();
        world.run(90);
        assert_balanced_and_calm(&mut world);
        world.join(7, None);
        let counts = world.run(90);
        assert!(counts.moved_bytes < 2 * (3 * total / 7), "{counts:?}");
        assert_balanced_and_calm(&mut world);
        assert_eq!(world.cluster.ranges[0].leader, Some(NodeId(1)), "seed {seed}: the primary has changed");
        world.down.insert(2);
        assert_eq!(world.run(299).moves, 0, "it may be a restart");
        world.run(60);
        assert!(world.is_spread(0) && !world.cluster.core.voters.contains(&2) && world.imbalance() <= 1.13);
        assert!(world.cluster.ranges.len() <= 32);
    }
}

#[test]
fn empty_ranges_and_their_leaders_spread_by_count() {
    for (nodes, each) in [(3, 4), (6, 1), (6, 3), (9, 1), (9, 2)] {
        let mut world = World::new(1, nodes, 0);
        world.add(nodes as usize * each, &[1, 2, 3], 0);
        world.run(30);
        for node in 1..=nodes {
            let ranges = world.cluster.ranges.iter().filter(|range| range.voters.contains(&node));
            assert_eq!(
                (ranges.clone().count(), ranges.filter(|range| range.leader == Some(NodeId(node))).count()),
                (3 * each, each)
            );
        }
        assert_eq!(world.run(700), Counts::default());
    }
}

#[test]
fn load_splits_and_spreads_a_range_and_rest_merges_it_again() {
    for (seed, nodes) in (0..SEEDS).flat_map(|seed| [(seed, 6), (seed, 9)]) {
        let mut world = World::new(seed, nodes, 0);
        world.cluster.core.bytes = 10 * MIB;
        world.rates.insert(1, if seed % 2 == 0 { (30_000, 0) } else { (0, 6000) });
        world.run(360);
        assert_eq!(world.run(1800), Counts::default(), "seed {seed}, {nodes} nodes");
        assert!(world.cluster.ranges.len() as u64 <= 3 * nodes);
        assert!(world.load_imbalance() < 1.5);
        world.rates.clear();
        world.round_ms = 5000;
        assert_eq!((world.run(6000).splits, world.cluster.ranges.len()), (0, 1));
    }
}

#[test]
fn a_skewed_load_and_the_bytes_are_both_balanced() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed, 9, seed % 2 * 3);
        world.add(30, &[1, 2, 3], 200 * MIB);
        world.run(200);
        world.rates.extend((1..=30).map(|rank| (rank + 1, (40_000 / rank / rank, 8000 / rank))));
        world.run(600);
        assert_eq!(world.run(600), Counts::default(), "seed {seed}");
        assert!(world.imbalance() <= 1.13 && world.load_imbalance() < 1.5);
    }
}

#[test]
fn replicas_leave_a_lost_zone_and_return() {
    let mut world = World::new(1, 9, 3);
    world.add(30, &[1, 4, 7], 100 * MIB);
    world.run(200);
    assert!(world.is_spread(3));
    world.down.extend([3, 6, 9]);
    world.run(400);
    assert!(world.is_spread(2));
    world.down.clear();
    world.run(200);
    assert!(world.is_spread(3));
    assert_balanced_and_calm(&mut world);
}

#[test]
fn unequal_zones_cause_no_endless_splits() {
    let mut world = World::new(1, 4, 3);
    world.add(1, &[1, 2, 3], 3 * GIB);
    assert!(world.run(200).splits <= 10 && world.is_spread(3));
    assert_eq!(world.run(700), Counts::default());
}

#[test]
fn leaders_stay_in_their_place_and_far_nodes_do_not_vote() {
    let mut world = World::new(1, 10, 5);
    (world.cluster.policy.leader_place, world.cluster.policy.far_place) = ("zone=4".into(), "zone=1".into());
    world.add(12, &[1, 2, 3], MIB);
    world.run(100);
    for range in world.cluster.ranges.iter().chain([&world.cluster.core]) {
        assert!(
            matches!(range.leader, Some(NodeId(4) | NodeId(9))) && range.voters.iter().all(|node| node % 5 != 1),
            "{range:?}"
        );
    }
    assert!([1, 6].iter().all(|far| world.cluster.ranges.iter().filter(|range| range.learners == [*far]).count() == 6));
    assert_eq!(world.run(100), Counts::default());
}

#[test]
fn any_sequence_of_faults_and_policies_ends_in_order() {
    for seed in 0..10 * SEEDS {
        let mut world = World::new(seed, 8, 4);
        world.cluster.policy.repair_after_ms = 15_000;
        world.add(8, &[1, 2, 3], 300 * MIB);
        for _ in 0..40 {
            let (node, is_on) = (1 + world.below(8), world.below(3) == 0);
            match world.below(7) {
                0 => world.node(node).is_full = is_on,
                1 => world.node(node).is_leaving = is_on,
                2 => world.cluster.policy.is_paused = is_on,
                3 => world.cluster.policy.replicas = 1 + node as u32 % 5,
                4 => world.cluster.policy.far_place = format!("zone={node}"),
                _ if is_on => _ = world.down.insert(node),
                _ => _ = world.down.remove(&node),
            }
            world.run(3);
        }
        world.down.clear();
        world.cluster.policy = Default::default();
        world.cluster.nodes.values_mut().for_each(|node| (node.is_full, node.is_leaving) = (false, false));
        world.run(120);
        assert!(world.is_spread(3), "seed {seed}");
        assert_balanced_and_calm(&mut world);
    }
}
