//! A cluster with one range of keys.

use dstore_placement::RangeState;

use crate::world::{GIB, MIB, World};

/// The first nodes have founded the cluster, and the others have joined.
fn founded(nodes: u64, founders: u64, bytes: u64) -> World {
    let (mut world, voters) = (World::new(1, nodes, 0), Vec::from_iter(1..=founders));
    world.add(1, &voters, bytes);
    (world.cluster.core.voters, world.cluster.core_voters) = (voters, founders as usize);
    world.cluster.core.learners = Vec::from_iter(founders + 1..=nodes);
    (world.cluster.ranges[0].assignment, world.cluster.cache_bytes) = (None, 6 * GIB);
    world
}

fn members_after(world: &mut World, seconds: u64) -> [Vec<u64>; 2] {
    world.run(seconds);
    let [RangeState { voters, learners, .. }] = &world.cluster.ranges[..] else { panic!("the range was split") };
    [voters.clone(), learners.clone()]
}

#[test]
fn every_node_with_room_gets_a_copy_and_every_founder_keeps_its_vote() {
    for is_paused in [false, true] {
        let mut world = founded(8, 5, 100 * MIB);
        (world.cluster.policy.is_paused, world.node(8).free_bytes) = (is_paused, Some(200 * MIB));
        assert_eq!(members_after(&mut world, 10), [vec![1, 2, 3, 4, 5], vec![6, 7]]);
        assert_eq!(world.run(3600).moves, 0);
    }
}

#[test]
fn a_dead_voter_is_replaced_and_keeps_its_copy() {
    let mut world = founded(4, 3, MIB);
    world.run(5);
    world.down.insert(3);
    assert_eq!(members_after(&mut world, 200), [vec![1, 2, 3], vec![4]]);
    assert_eq!(members_after(&mut world, 200), [vec![1, 2, 4], vec![3]]);
}

#[test]
fn a_node_that_drains_gives_up_its_vote_before_it_does_in_the_core() {
    let mut world = founded(5, 3, MIB);
    world.run(5);
    world.node(2).is_leaving = true;
    assert_eq!(members_after(&mut world, 5), [vec![1, 3, 4], vec![5]]);
}

#[test]
fn data_that_needs_the_room_of_new_nodes_is_split_and_not_copied_unless_sharding_is_off() {
    let mut world = founded(6, 3, 5 * GIB);
    world.run(1);
    assert!(
        world.cluster.ranges.iter().all(|range| range.assignment.as_ref().is_some_and(|it| it.learners.is_empty()))
    );
    assert!(world.run(600).splits > 0);

    let mut world = founded(6, 3, 5 * GIB);
    world.cluster.policy.keeps_one_range = true;
    assert_eq!(members_after(&mut world, 600), [vec![1, 2, 3], vec![4, 5, 6]]);
}

#[test]
fn a_node_that_drains_keeps_its_vote_while_its_replacement_is_silent() {
    let mut world = founded(4, 3, MIB);
    world.down.insert(4);
    world.node(4).silent_ms = 5_000;
    world.node(3).is_leaving = true;
    assert_eq!(members_after(&mut world, 20)[0], [1, 2, 3]);
    world.down.clear();
    assert_eq!(members_after(&mut world, 10), [vec![1, 2, 4], vec![]]);
}

#[test]
fn a_range_that_may_not_split_is_copied_to_a_node_with_little_room() {
    let mut world = founded(4, 3, 100 * MIB);
    (world.cluster.policy.keeps_one_range, world.node(4).free_bytes) = (true, Some(200 * MIB));
    assert_eq!(members_after(&mut world, 10), [vec![1, 2, 3], vec![4]]);
}

#[test]
fn a_learner_whose_disk_is_full_leaves_the_vote_to_another() {
    let mut world = founded(4, 3, MIB);
    (world.cluster.ranges[0].voters, world.cluster.ranges[0].learners) = (vec![1, 2], vec![3, 4]);
    world.node(3).is_full = true;
    assert_eq!(members_after(&mut world, 10)[0], [1, 2, 4]);
}
