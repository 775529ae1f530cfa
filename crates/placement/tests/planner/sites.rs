//! A main site and a far one exchange their roles. The nodes from 1 on are in `site=a`, and those from 11 on in `site=b`.

use dstore_ids::NodeId;
use dstore_placement::{RangeState, SwitchStep, switch_site};
use dstore_wire::placement::Reason;

use crate::world::{Counts, GIB, MIB, World};

const RANGES: usize = 60;
const RANGE_BYTES: u64 = 200 * MIB;

/// Sites with so many nodes, at rest. Each range has three voters in the first, and one copy in the second.
fn two_sites(main: u64, far: u64, ranges: usize) -> World {
    let mut world = World::new(1, main, 0);
    (11..11 + far).for_each(|id| world.join(id, None));
    for (id, node) in &mut world.cluster.nodes {
        node.place = vec![format!("site={}", if id.0 > 10 { 'b' } else { 'a' }), format!("host={}", id.0)];
    }
    world.cluster.policy.far_place = "site=b".to_owned();
    world.add(ranges, &[1, 2, 3], RANGE_BYTES);
    world.run(300);
    world
}

fn is_in(site: &str, node: u64) -> bool {
    (node > 10) == (site == "site=b")
}

fn all_ranges(world: &World) -> impl Iterator<Item = &RangeState> {
    world.cluster.ranges.iter().chain([&world.cluster.core])
}

/// Asks for a switch once, and lets a second pass. Returns what the planner has done, or none if the switch is complete.
fn ask(world: &mut World, site: &str) -> Option<Counts> {
    match switch_site(&world.cluster, site).expect("the switch is possible") {
        SwitchStep::Store(policy) => world.cluster.policy = *policy,
        SwitchStep::Wait(_) => {}
        SwitchStep::Done => return None,
    }
    Some(world.run(1))
}

/// Switches, and checks that no data is copied while the votes move. Returns for how many seconds they moved.
#[track_caller]
fn switch(world: &mut World, site: &str) -> u64 {
    let mut moving_s = 0;
    for _ in 0..1000 {
        let Some(counts) = ask(world, site) else {
            for range in all_ranges(world) {
                assert!(range.voters.len() == 3 && range.voters.iter().all(|node| is_in(site, *node)), "{range:?}");
                assert!(range.learners.iter().any(|node| !is_in(site, *node)), "{range:?}");
            }
            return moving_s;
        };
        if world.cluster.policy.far_place != site {
            moving_s += 1;
            assert!(counts.moved_bytes == 0 || world.cluster.nodes.len() > 6, "{counts:?}");
        }
    }
    panic!("the switch does not end: {:?}", switch_site(&world.cluster, site));
}

#[test]
fn the_votes_move_only_once_all_copies_are_there_and_then_quickly() {
    for (main, far, ranges) in [(3, 3, 0), (3, 3, RANGES), (5, 3, RANGES), (4, 6, RANGES)] {
        let mut world = two_sites(main, far, ranges);
        let before = world.cluster.policy.clone();
        for site in ["site=b", "site=a"] {
            let moving_s = switch(&mut world, site);
            assert!(moving_s <= 5, "{moving_s} s with {main} and {far} nodes");
            world.run(300);
            assert!(world.cluster.ranges.iter().all(|range| range.learners.len() == 1));
            assert_eq!((switch(&mut world, site), world.run(100)), (0, Counts::default()));
        }
        assert_eq!(world.cluster.policy, before);
    }
}

#[test]
fn an_interrupted_switch_can_be_completed_or_taken_back() {
    for (seconds, site) in [1, 20, 45].into_iter().flat_map(|seconds| [(seconds, "site=a"), (seconds, "site=b")]) {
        let mut world = two_sites(3, 3, RANGES);
        (0..seconds).for_each(|_| _ = ask(&mut world, "site=b"));
        world.run(200);
        switch(&mut world, site);
        world.run(100);
        assert!(world.cluster.ranges.iter().all(|range| range.learners.len() == 1), "{seconds} s, {site}");
    }
}

#[test]
fn neither_a_move_by_hand_nor_the_leaders_place_nor_a_dead_node_holds_the_old_site() {
    let mut world = two_sites(3, 3, 4);
    let assignment = world.cluster.ranges[0].assignment.as_mut().unwrap();
    (assignment.reason, assignment.since_ms) = (Reason::Operator as i32, world.cluster.now_ms);
    world.cluster.policy.leader_place = "site=a".to_owned();
    world.down.insert(1);
    world.run(20);
    assert!(switch(&mut world, "site=b") <= 5);
    assert_eq!(world.cluster.policy.leader_place, "site=b");
}

#[test]
fn a_switch_that_cannot_succeed_is_refused_before_anything_changes() {
    type Fault = fn(&mut World);
    let faults: [(&str, Fault, &str); 9] = [
        ("site=c", |_| (), "no node is in site=c"),
        ("host=11", |_| (), "neither the second site"),
        ("site=b", |world| world.cluster.policy.far_place.clear(), "no second site"),
        ("site=b", |world| world.cluster.policy.is_paused = true, "paused"),
        ("site=b", |world| world.node(2).place.clear(), "one common label site="),
        ("site=b", |world| world.node(13).is_leaving = true, "has nodes for only 2"),
        ("site=b", |world| world.node(12).silent_ms = 4000, "does not answer"),
        ("site=b", |world| world.node(12).is_full = true, "nearly full"),
        ("site=b", |world| world.node(12).free_bytes = Some(GIB), "but its disks can take"),
    ];
    for (site, fault, why) in faults {
        let mut world = two_sites(3, 3, 12);
        fault(&mut world);
        let refusal = switch_site(&world.cluster, site).unwrap_err();
        assert!(refusal.contains(why), "{refusal}");
    }
}

#[test]
fn the_votes_wait_while_the_far_site_lags_and_a_leader_elsewhere_is_no_success() {
    let mut world = two_sites(3, 3, 4);
    ask(&mut world, "site=b");
    world.run(60);
    world.cluster.ranges[2].far_lag_ms = 7000;
    let waiting = SwitchStep::Wait("waiting for site=b, which lags by 7 s".to_owned());
    assert_eq!(switch_site(&world.cluster, "site=b"), Ok(waiting));
    world.cluster.ranges[2].far_lag_ms = 0;
    switch(&mut world, "site=b");
    world.cluster.core.leader = Some(NodeId(1));
    assert!(matches!(switch_site(&world.cluster, "site=b"), Ok(SwitchStep::Wait(_))));
}
