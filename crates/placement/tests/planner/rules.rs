//! Single decisions.

use dstore_ids::{NodeId, RangeId};
use dstore_placement::{Cluster, RangeState, Step, plan};
use dstore_wire::placement::Reason;

use crate::world::{Counts, GIB, MIB, World};

/// A cluster with one small range on the first three nodes.
fn one_range(nodes: u64) -> World {
    let mut world = World::new(1, nodes, 0);
    world.add(1, &[1, 2, 3], 10 * MIB);
    world
}

/// The same with a second range, so that the rule for the only range does not apply.
fn small(nodes: u64) -> World {
    let mut world = one_range(nodes);
    world.add_idle();
    world
}

fn voters_after(world: &mut World, seconds: u64) -> &[u64] {
    world.run(seconds);
    &world.cluster.ranges[0].voters
}

#[test]
fn three_nodes_keep_one_range_until_it_is_too_large() {
    let mut cluster = World::new(1, 3, 0).cluster;
    (cluster.core.bytes, cluster.core.writes) = (4 * GIB, 100_000);
    assert_eq!(plan(&cluster), []);
    cluster.core.bytes += 1;
    assert_eq!(plan(&cluster), [Step::Split(RangeId(1), Reason::Size)]);
    cluster.may_reshape = false;
    assert_eq!(plan(&cluster), []);
}

/// So many nodes with a cache of 6 GiB and a terabyte of free space, and one range of this size under a light load.
fn roomy(nodes: u64, bytes: u64) -> Cluster {
    let mut cluster = World::new(1, nodes, 0).cluster;
    (cluster.cache_bytes, cluster.core.bytes, cluster.core.writes) = (6 * GIB, bytes, 300);
    cluster.nodes.values_mut().for_each(|node| node.free_bytes = Some(1024 * GIB));
    cluster
}

#[test]
fn six_nodes_keep_one_range_while_each_has_room_for_it() {
    assert_eq!(plan(&roomy(6, 136 * MIB)), []);
    assert_eq!(plan(&roomy(6, 3 * GIB)), []);
    assert_eq!(plan(&roomy(6, 5 * GIB)), [Step::Split(RangeId(1), Reason::Size)]);
    assert_eq!(plan(&Cluster { cache_bytes: 64 * GIB, ..roomy(6, 5 * GIB) }), []);
    assert_eq!(plan(&Cluster { cache_bytes: GIB, ..roomy(6, GIB) }), [Step::Split(RangeId(1), Reason::Balance)]);
    let mut cluster = roomy(6, GIB);
    cluster.nodes.get_mut(&NodeId(6)).unwrap().free_bytes = Some(GIB - 1);
    assert_eq!(plan(&cluster), [Step::Split(RangeId(1), Reason::Balance)]);
}

#[test]
fn a_node_that_has_not_announced_itself_is_no_reason_for_a_split() {
    let mut cluster = Cluster { cache_bytes: 64 * GIB, ..roomy(4, 10 * GIB) };
    cluster.nodes.get_mut(&NodeId(4)).unwrap().free_bytes = Some(0);
    assert_eq!(plan(&cluster), []);
    cluster.nodes.get_mut(&NodeId(4)).unwrap().is_full = true;
    assert_eq!(plan(&cluster), [Step::Split(RangeId(1), Reason::Size)]);
}

#[test]
fn three_nodes_split_only_so_that_a_snapshot_fits() {
    assert_eq!(plan(&roomy(3, 256 * GIB)), []);
    assert_eq!(plan(&roomy(3, 257 * GIB)), [Step::Split(RangeId(1), Reason::Size)]);
}

#[test]
fn sizes_that_an_operator_has_set_hold_without_a_need_for_room() {
    let (mut few, mut many) = (roomy(3, 2 * GIB), roomy(6, 136 * MIB));
    (few.policy.range_bytes_max, many.policy.range_bytes_min) = (GIB, 16 * MIB);
    assert_eq!(
        [plan(&few), plan(&many)],
        [[Step::Split(RangeId(1), Reason::Size)], [Step::Split(RangeId(1), Reason::Balance)]]
    );
}

#[test]
fn a_first_assignment_drops_extra_copies_unless_paused() {
    for is_paused in [false, true] {
        let mut world = World::new(1, 6, 0);
        world.add(1, &[1, 2, 3, 4, 5], MIB);
        world.add_idle();
        (world.cluster.ranges[0].assignment, world.cluster.ranges[0].learners) = (None, vec![6]);
        world.cluster.policy.is_paused = is_paused;
        assert_eq!(world.run(5), Counts { moves: 1, ..Counts::default() });
        let range = &world.cluster.ranges[0];
        assert_eq!((range.voters.len(), range.learners.len()), if is_paused { (5, 1) } else { (3, 0) });
        assert_eq!(range.leader, Some(NodeId(1)));
    }
}

#[test]
fn without_a_replacement_a_dead_node_stays_and_a_leaving_one_goes() {
    let mut world = small(4);
    world.node(4).free_bytes = Some(20 * MIB);
    world.down.insert(3);
    assert_eq!(voters_after(&mut world, 400), [1, 2, 3]);
    world.node(2).is_leaving = true;
    assert_eq!(voters_after(&mut world, 5), [1, 2, 3], "the others have no quorum");
    world.down.clear();
    assert_eq!(voters_after(&mut world, 5), [1, 3]);
}

#[test]
fn a_paused_planner_drains_and_replaces_a_silent_target() {
    let mut world = small(5);
    world.cluster.policy.is_paused = true;
    world.cluster.nodes.remove(&NodeId(3));
    world.down.insert(4);
    assert_eq!(voters_after(&mut world, 9), [1, 2, 3]);
    assert_eq!(voters_after(&mut world, 3), [1, 2, 5]);
}

#[test]
fn a_full_node_is_relieved_once_a_pin_has_ended() {
    for (reason, seconds) in [(Reason::Operator, 600), (Reason::Merge, 60), (Reason::Copies, 0)] {
        let mut world = small(4);
        let assignment = world.cluster.ranges[0].assignment.as_mut().unwrap();
        (assignment.reason, assignment.since_ms) = (reason as i32, world.cluster.now_ms);
        world.node(2).is_full = true;
        assert_eq!(voters_after(&mut world, seconds), [1, 2, 3]);
        assert_eq!(voters_after(&mut world, 1), [1, 3, 4]);
    }
}

#[test]
fn repair_goes_before_drain_and_few_ranges_move_at_a_time() {
    let mut world = World::new(1, 5, 0);
    world.add(10, &[1, 2, 4], GIB);
    world.add(10, &[1, 2, 5], GIB);
    world.node(4).is_leaving = true;
    world.node(5).silent_ms = 300_000;
    world.cluster.may_move_leaders = false;
    let steps = plan(&world.cluster);
    assert!(
        matches!(steps[..], [Step::Assign(RangeId(12), _), Step::Assign(RangeId(13), _), Step::Assign(RangeId(14), _)]),
        "{steps:?}"
    );
}

#[test]
fn the_newest_range_goes_to_a_fit_node_unless_it_was_just_tried() {
    let mut world = one_range(3);
    world.add(2, &[1, 2, 3], 0);
    world.node(2).takes_leadership = false;
    assert_eq!(plan(&world.cluster), [Step::Lead(RangeId(4), NodeId(3), Reason::Balance)]);
    world.cluster.ranges[2].led_ms = 500;
    assert_eq!(plan(&world.cluster), []);
    world.cluster.ranges[2].led_ms = 1000;
    assert_eq!(plan(&world.cluster), [Step::Lead(RangeId(3), NodeId(3), Reason::Balance)]);
}

#[test]
fn a_settled_node_needs_more_load_for_a_split() {
    for (led_ms, reads, splits) in [(59_000, 13_000, true), (60_000, 13_000, false), (60_000, 15_000, true)] {
        let mut world = one_range(4);
        world.run(100);
        let mut cluster = world.cluster;
        (cluster.ranges[0].led_ms, cluster.ranges[0].reads) = (led_ms, reads);
        assert_eq!(plan(&cluster), Vec::from_iter(splits.then_some(Step::Split(RangeId(2), Reason::Load))));
    }
}

#[test]
fn load_is_a_reason_for_a_split_only_if_the_leader_is_saturated_and_another_node_is_not() {
    for (leader, others, splits) in [(90, 40, true), (60, 10, false), (90, 85, false)] {
        let mut cluster = small(4).cluster;
        cluster.ranges[0].reads = 50_000;
        cluster
            .nodes
            .iter_mut()
            .for_each(|(id, node)| node.busy_percent = Some(if *id == NodeId(1) { leader } else { others }));
        assert_eq!(plan(&cluster), Vec::from_iter(splits.then_some(Step::Split(RangeId(2), Reason::Load))));
    }
}

#[test]
fn a_size_that_an_operator_has_set_holds_even_if_it_is_the_default() {
    let mut cluster = Cluster { cache_bytes: 64 * GIB, ..roomy(6, 5 * GIB) };
    cluster.policy.has_set_bytes_max = true;
    assert_eq!(plan(&cluster), [Step::Split(RangeId(1), Reason::Size)]);
}

#[test]
fn the_planner_takes_back_its_own_cut_if_many_commands_cross_it_or_it_parts_a_prefix() {
    let merges = |change: &dyn Fn(&mut RangeState)| {
        let mut world = one_range(3);
        world.add(2, &[1, 2, 3], GIB);
        for range in &mut world.cluster.ranges {
            (range.writes, range.reshaped_ms, range.led_ms, range.has_planned_split) = (1000, 30_000, 30_000, true);
        }
        world.cluster.may_move_leaders = false;
        change(&mut world.cluster.ranges[1]);
        plan(&world.cluster).iter().any(|step| matches!(step, Step::Merge(..)))
    };
    assert!(merges(&|range| range.crossing = 500) && merges(&|range| range.parts_prefix = true));
    assert!(!merges(&|range| range.crossing = 499));
    assert!(!merges(&|range| (range.crossing, range.reshaped_ms) = (2000, 29_000)));
    assert!(!merges(&|range| (range.crossing, range.has_planned_split) = (2000, false)));
}

#[test]
fn the_first_range_is_handed_over_only_if_no_other_can_be() {
    let mut world = one_range(5);
    world.add(1, &[1, 4, 5], 10 * MIB);
    assert_eq!(plan(&world.cluster), [Step::Lead(RangeId(3), NodeId(4), Reason::Balance)]);
    world.cluster.ranges[1].is_reshaping = true;
    assert_eq!(plan(&world.cluster), []);
    world.cluster.ranges[1].is_reshaping = false;
    [4, 5].into_iter().for_each(|node| world.node(node).takes_leadership = false);
    assert_eq!(plan(&world.cluster), [Step::Lead(RangeId(2), NodeId(2), Reason::Balance)]);
}

#[test]
fn all_founders_keep_their_votes_unless_only_fewer_survive_the_loss_of_a_zone() {
    for (zones, founders, after) in [(0, 4, 4), (1, 4, 4), (2, 4, 4), (3, 5, 5), (3, 4, 3)] {
        let mut world = World::new(1, founders, zones);
        (world.cluster.core.voters, world.cluster.core.learners) = ((1..=founders).collect(), Vec::new());
        world.cluster.core_voters = founders as usize;
        world.run(5);
        assert_eq!(world.cluster.core.voters, Vec::from_iter(1..=after));
    }
}

#[test]
fn a_range_that_was_moved_by_hand_gets_more_copies_at_once_and_loses_none() {
    for (replicas, after) in [(5, 5), (1, 3)] {
        let mut world = small(5);
        let assignment = world.cluster.ranges[0].assignment.as_mut().unwrap();
        (assignment.reason, assignment.since_ms) = (Reason::Operator as i32, world.cluster.now_ms);
        world.cluster.policy.replicas = replicas;
        assert_eq!(voters_after(&mut world, 5).len(), after);
    }
}

#[test]
fn an_overdue_move_is_withdrawn_and_an_overdue_drain_tries_another_node_if_there_is_one() {
    for (nodes, is_drain, after) in [(5, false, [1, 2, 3]), (5, true, [1, 2, 5]), (4, true, [1, 2, 4])] {
        let mut world = small(nodes);
        world.node(3).is_leaving = is_drain;
        let cluster = &mut world.cluster;
        cluster.ranges[0].learners = vec![4];
        let assignment = cluster.ranges[0].assignment.as_mut().unwrap();
        (assignment.voters, assignment.since_ms) = (vec![1, 2, 4], cluster.now_ms - 639_999);
        assert_eq!(plan(cluster), []);
        cluster.now_ms += 1;
        let steps = plan(cluster);
        assert!(matches!(&steps[..], [Step::Assign(RangeId(2), new)] if new.voters == after), "{steps:?}");
        cluster.ranges[0].led_ms = 1000;
        assert_eq!(plan(cluster), [], "a new leader begins again");
    }
}
