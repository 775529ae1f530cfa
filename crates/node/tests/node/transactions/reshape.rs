//! Splits and merges while clients work.

use dstore_node::{Administer, Remove, ReshapeKind, SYSTEM_RANGE, USER_RANGE, ranges_in, stored_descriptor};
use dstore_storage::Log;
use dstore_storage::layout::key;

use super::*;

/// The ranges of user keys at a node, in order: id, first key and number of keys.
fn layout(cluster: &Cluster, node: u64) -> Vec<(u64, String, u64)> {
    let machine = &cluster.machines[&node];
    machine.node.write_back_all().unwrap();
    let data = &*machine.engine;
    let mut all = Vec::new();
    for range in ranges_in(data).unwrap().into_iter().filter(|range| ![SYSTEM_RANGE, METADATA_RANGE].contains(range)) {
        let start = stored_descriptor(data, range).unwrap().unwrap_or_default().span.start;
        let keys =
            data.get(&local::count_key(range, 0)).unwrap().map_or(0, |count| local::decode_count(&count).unwrap());
        all.push((range.0, start.get(2..).unwrap_or_default().escape_ascii().to_string(), keys));
    }
    all.sort_by(|a, b| a.1.cmp(&b.1));
    all
}

/// Waits until all nodes have these ranges, none is in a phase, and the replicas are equal.
#[track_caller]
fn assert_layout(cluster: &mut Cluster, expected: &[(&str, u64)]) {
    let is_at_rest = |cluster: &Cluster, node: &u64| {
        let (all, data) = (layout(cluster, *node), &*cluster.machines[node].engine);
        let is_idle = |range| stored_descriptor(data, range).unwrap().is_some_and(|shape| shape.phase.is_none());
        all.iter().map(|(_, start, keys)| (&start[..], *keys)).eq(expected.iter().copied())
            && all.iter().all(|(range, ..)| is_idle(RangeId(*range)) && cluster.differing(RangeId(*range)).is_empty())
    };
    for _ in 0..3000 {
        if cluster.machines.keys().all(|node| is_at_rest(cluster, node)) {
            return;
        }
        cluster.pass(1);
    }
    panic!("{:?}", Vec::from_iter(cluster.machines.keys().map(|node| layout(cluster, *node))));
}

/// The keys that a range's expiry index names at node 1.
fn indexed(cluster: &Cluster, range: u64) -> Vec<String> {
    let (span, mut names) = (local::expiry_span(RangeId(range)), Vec::new());
    let mut cursor = cluster.machines[&1].engine.scan(&span.start..&span.end, Direction::Forward).unwrap();
    while let Some((record, _)) = cursor.entry() {
        names.push(key::decode(local::decode_expiry(record).unwrap().1).unwrap().key.escape_ascii().to_string());
        cursor.advance().unwrap();
    }
    names
}

#[test]
fn the_first_split_keeps_keys_deadlines_scripts_and_users() {
    for mut cluster in [Cluster::unsplit_of_three(), Cluster::of_three()] {
        run(&mut cluster, 2, "SET a 1 EX 100; SET b 2; SET x 3 EX 200; RPUSH y 4; ACL SETUSER app on nopass ~* +@all");
        let sha = run(&mut cluster, 2, "SCRIPT LOAD return(redis.call('get','x'))");
        split(&mut cluster, "m");
        assert_layout(&mut cluster, &[("", 2), ("m", 2)]);
        assert_eq!((indexed(&cluster, 1), indexed(&cluster, 4)), (vec!["a".to_owned()], vec!["x".to_owned()]));
        let sha = sha.trim_matches(|c: char| !c.is_ascii_hexdigit());
        let expected = run(&mut cluster, 1, "GET x");
        assert_eq!(run(&mut cluster, 3, &format!("AUTH app any; EVALSHA {} 0", &sha[sha.len() - 40..])), expected);

        merge(&mut cluster, "m");
        assert_layout(&mut cluster, &[("", 4)]);
        assert_eq!(indexed(&cluster, 1), ["a", "x"]);
        assert_eq!(indexed(&cluster, 4), [""; 0]);
        cluster.pass(21_000);
        assert_layout(&mut cluster, &[("", 2)]);
    }
}

#[test]
fn a_node_alone_splits_and_merges() {
    let mut cluster = Cluster::of_one();
    cluster.until("the node leads", |cluster| cluster.leader(USER_RANGE).is_some());
    run(&mut cluster, 1, "MSET a 1 k 2 z 3");
    ["p", "h"].into_iter().for_each(|name| split(&mut cluster, name));
    assert_layout(&mut cluster, &[("", 1), ("h", 1), ("p", 1)]);
    ["h", "p"].into_iter().for_each(|name| merge(&mut cluster, name));
    assert_layout(&mut cluster, &[("", 3)]);
}

#[test]
fn requests_that_cannot_be_carried_out_say_why() {
    let mut cluster = cut_cluster();
    assert_eq!(cluster.split("h").done, "a range begins at that key");
    assert!(cluster.merge("i").error.starts_with("no range begins"));
    assert!(cluster.merge("").error.starts_with("no range begins"));
    assert!(cluster.split(&"k".repeat(1 << 20)).error.contains("too long"));
    assert_layout(&mut cluster, &[("", 0), ("h", 0), ("p", 0)]);
}

#[test]
fn a_split_needs_a_quorum_and_a_merge_all_nodes() {
    let mut cluster = cut_cluster();
    run(&mut cluster, 1, "MSET a 1 k 2 m 3 z 4");
    cluster.machine(3).away = true;
    split(&mut cluster, "l");
    assert!(cluster.merge("p").error.contains("not merged"));
    assert_eq!(run(&mut cluster, 2, "INCR z"), ":5");
    cluster.back(3);
    assert_layout(&mut cluster, &[("", 1), ("h", 1), ("l", 1), ("p", 1)]);
    merge(&mut cluster, "p");
    assert_layout(&mut cluster, &[("", 1), ("h", 1), ("l", 2)]);
}

#[test]
fn a_node_that_has_missed_splits_gets_parent_and_children_by_snapshot() {
    let mut cluster = cut_cluster();
    cluster.machine(3).away = true;
    ["l", "j"].into_iter().for_each(|name| split(&mut cluster, name));
    cluster.pass(1100);
    for _ in 0..4 {
        run(&mut cluster, 1, "INCR i; INCR k; INCR m");
        (1..=2).for_each(|node| cluster.flush_all(node));
        cluster.pass(150);
    }
    cluster.back(3);
    assert_layout(&mut cluster, &[("", 0), ("h", 1), ("j", 1), ("l", 1), ("p", 0)]);
    assert!(cluster.machine(3).snapshots_received >= 3);
}

#[test]
fn a_crash_that_undoes_splits_and_merges_in_the_data_is_replayed_from_the_logs() {
    for seed in 0..8 {
        let mut cluster = cut_cluster();
        (1..=3).for_each(|node| cluster.flush_all(node));
        for (cut, removed) in [("l", "p"), ("x", "l"), ("c", "h")] {
            split(&mut cluster, cut);
            run(&mut cluster, 2, "INCR a; INCR d; INCR m; INCR z");
            merge(&mut cluster, removed);
        }
        for (node, address) in [(1, "one:1"), (2, "two:1"), (3, "three:1")] {
            cluster.lose_power(node, address, false, seed * 3 + node);
        }
        (1..=3).for_each(|node| cluster.back(node));
        assert_layout(&mut cluster, &[("", 1), ("c", 2), ("x", 1)]);
        for name in ["a", "d", "m", "z"] {
            assert_eq!(run(&mut cluster, 3, &format!("INCR {name}")), ":4", "seed {seed}");
        }
    }
}

#[test]
fn nothing_is_left_of_a_range_that_was_merged_away() {
    let mut cluster = cut_cluster();
    run(&mut cluster, 2, "SET z 1 EX 1000");
    merge(&mut cluster, "p");
    assert_layout(&mut cluster, &[("", 0), ("h", 1)]);
    (0..3).for_each(|_| cluster.flush_all(1));
    cluster.pass(200);
    let (machine, span) = (cluster.machine(1), local::span(RangeId(4)));
    machine.node.write_back_all().unwrap();
    assert_eq!(machine.log.status(RangeId(4)), None);
    assert_eq!(machine.engine.scan(&span.start..&span.end, Direction::Forward).unwrap().entry(), None);
}

#[test]
fn a_feed_has_each_change_once_across_the_first_split_and_a_merge() {
    for mut cluster in [Cluster::unsplit_of_three(), Cluster::of_three()] {
        let begun = run(&mut cluster, 2, "KV.WATCH k");
        let from = begun.split(|c: char| !c.is_ascii_digit()).max_by_key(|digits| digits.len()).unwrap().to_owned();
        let mut written = Vec::new();
        for (round, kind) in [ReshapeKind::Split, ReshapeKind::Merge].into_iter().cycle().take(5).enumerate() {
            for name in ["ka", "kz", "kb", "ky"] {
                written.push(format!("value-{round}-{name}"));
                run(&mut cluster, 2, &format!("SET {name} {}", written.last().unwrap()));
            }
            assert_eq!(cluster.reshape(kind, "km").error, "");
            let reply = run(&mut cluster, 3, &format!("KV.WATCH k FROM {from}"));
            let values = Vec::from_iter(reply.match_indices("value-").map(|(at, _)| &reply[at..at + 10]));
            assert_eq!(values, written, "round {round}");
        }
    }
}

#[test]
fn a_split_waits_for_a_prepared_part_with_keys_of_the_child() {
    let mut cluster = cut_cluster();
    withhold_steps(&mut cluster);
    begin(&mut cluster, 3, "MSET a 1 m 2");
    let prepares = take_steps(&mut cluster);
    deliver(&mut cluster, 1, &prepares);
    cluster.ask_to_reshape(ReshapeKind::Split, "l", 0);
    cluster.pass(10);
    assert_eq!(layout(&cluster, 1).len(), 3);
    heal(&mut cluster);
    assert_layout(&mut cluster, &[("", 1), ("h", 0), ("l", 1), ("p", 0)]);
}

/// Begins to merge the ranges 3 and 4. Node 2 leads the first, and does not learn that the second is ready. Node 3 leads the second.
fn merge_undecided() -> Cluster {
    let mut cluster = Cluster::cut_at(&["h", "p"], &NODES);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.pass(400);
    assert_eq!([3, 4].map(|range| cluster.leader(RangeId(range))), [Some(2), Some(3)]);
    cluster.withholds = |_, to, _, body| {
        let members = [1u64, 2, 3].map(u64::to_le_bytes).concat();
        to == 2 && body.windows(members.len()).any(|bytes| bytes == members)
    };
    cluster.ask_to_reshape(ReshapeKind::Merge, "p", 0);
    cluster.until("the range is ready", |cluster| !cluster.withheld.is_empty());
    cluster
}

fn ask_to_remove(cluster: &mut Cluster, node: u64) {
    let remove = Administer { remove: Some(Remove { node, ..Remove::default() }), ..Administer::default() };
    assert!(cluster.administer(cluster.leader(SYSTEM_RANGE).unwrap(), &remove).pending);
}

#[test]
fn a_new_leader_of_a_sealed_range_takes_no_write() {
    let mut cluster = merge_undecided();
    cluster.hand_over(3, 1);
    cluster.pass(10);
    assert_eq!(status(&cluster, 1, RangeId(4)).leader, Some(1));
    begin(&mut cluster, 1, "INCR z");
    assert_eq!(cluster.take_replies(1), [""; 0]);
    heal(&mut cluster);
    assert_eq!(replies(&mut cluster, 1, 1), [":1"]);
    assert_eq!(run(&mut cluster, 2, "GET z"), "$1 1");
}

#[test]
fn a_merge_ends_although_the_leader_of_the_sealed_range_is_replaced() {
    let mut cluster = merge_undecided();
    cluster.join(4, "four:1");
    cluster.pass(300);
    ask_to_remove(&mut cluster, 3);
    cluster.pass(500);
    assert!(status(&cluster, 2, RangeId(3)).replicas.contains(&3), "it must see what that range decides");
    assert_eq!(status(&cluster, 1, RangeId(4)).leader, Some(1));
    cluster.withholds = |_, _, _, _| false;
    assert_eq!(cluster.remove(3, false).error, "");
    assert_eq!(run(&mut cluster, 4, "MSET k 1 z 2"), "+OK");
}

#[test]
fn long_work_ends_although_ranges_change_during_each_of_its_evaluations() {
    for request in ["KEYS *k", "EVAL redis.call('set','a',1)return(redis.call('keys','*k')) 0"] {
        let mut cluster = cut_cluster();
        for first in ["k", "m", "z"] {
            let pairs = String::from_iter((0..3000).map(|number| format!(" {first}{number} v")));
            run(&mut cluster, 1, &format!("MSET k v{pairs}"));
        }
        cluster.machine(3).reads_stand_still = true;
        begin(&mut cluster, 3, request);
        let answered = [ReshapeKind::Split, ReshapeKind::Merge].repeat(3).into_iter().find_map(|kind| {
            cluster.until("a draft runs on another thread", |cluster| !cluster.machines[&3].readings.is_empty());
            let evaluations = std::mem::take(&mut cluster.machine(3).readings);
            if request.starts_with("KEYS") {
                assert_eq!(cluster.reshape(kind, "l").error, "");
            } else {
                // It waits if the write has its holds.
                cluster.ask_to_reshape(kind, "l", 0);
            }
            cluster.pass(10);
            let now = cluster.now;
            for reading in evaluations {
                cluster.machine(3).node.handle_read(now, reading.run()).unwrap();
            }
            cluster.pass(5);
            cluster.take_replies(3).pop()
        });
        assert_eq!(answered.as_deref(), Some("*1 $1 k"), "{request}");
    }
}

#[test]
fn a_split_does_not_wait_for_ever_for_a_long_write_which_then_runs_once() {
    let mut cluster = cut_cluster();
    // A new script would run as a transaction with the library, and not at the range's leader.
    let script = "for\ti=1,30000\tdo\tredis.call('incr',KEYS[1])end\treturn(1)";
    assert_eq!(run(&mut cluster, 1, &format!("EVAL {script} 1 n")), ":1");
    cluster.machine(1).reads_stand_still = true;
    begin(&mut cluster, 1, &format!("EVAL {script} 1 m"));
    let stuck = std::mem::take(&mut cluster.machine(1).readings);
    assert_eq!(stuck.len(), 1, "it runs on another thread");
    cluster.read(1);
    cluster.ask_to_reshape(ReshapeKind::Split, "l", 0);
    let ranges = |cluster: &Cluster| cluster.machines[&1].node.status().unwrap().ranges.len();
    let before = ranges(&cluster);
    cluster.pass(20 * ELECTION_TIMEOUT);
    assert_eq!(RANGES.map(|range| cluster.leader(range)), [Some(1); 4]);
    assert_eq!(ranges(&cluster), before);
    cluster.pass(12 * ELECTION_TIMEOUT);
    assert_eq!(ranges(&cluster), before + 1);
    let now = cluster.now;
    stuck.into_iter().for_each(|reading| cluster.machine(1).node.handle_read(now, reading.run()).unwrap());
    assert_eq!(replies(&mut cluster, 1, 1), [":1"]);
    assert_eq!(run(&mut cluster, 1, "INCR m"), ":30001");
}

/// Begins a split or a merge, and lets the disks sync once in each step, while node 2 sends that step's requests. Returns the replies.
fn write_at_every_step(cluster: &mut Cluster, kind: ReshapeKind, lines: impl Fn(u64) -> String) -> Vec<String> {
    const STEPS: u64 = 60;
    let mut count = 0;
    cluster.machines.values_mut().for_each(|machine| machine.disk_stands_still = true);
    cluster.ask_to_reshape(kind, "l", 0);
    for step in 0..STEPS {
        for line in lines(step).split("; ") {
            let client = cluster.connect(2);
            cluster.send(2, client, line);
            count += 1;
        }
        (1..=3).for_each(|node| cluster.sync_once(node));
        cluster.pass(1);
    }
    cluster.machines.values_mut().for_each(|machine| machine.disk_stands_still = false);
    replies(cluster, 2, count)
}

#[test]
fn writes_at_every_step_of_a_split_and_a_merge_are_kept_and_expire() {
    let mut cluster = cut_cluster();
    (0..12).for_each(|number| _ = run(&mut cluster, 1, &format!("SET m{number} v EX 20")));
    let lines = |step| format!("INCR i; INCR n; SET m{} v PX {}", step % 12, 10_000 + step);
    for (kind, sum, expected) in [
        (ReshapeKind::Split, "$2 60", &[("", 0), ("h", 1), ("l", 1), ("p", 0)][..]),
        (ReshapeKind::Merge, "$3 120", &[("", 0), ("h", 2), ("p", 0)]),
    ] {
        let replies = write_at_every_step(&mut cluster, kind, lines);
        assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{replies:?}");
        assert_layout(&mut cluster, expected);
        assert_eq!(run(&mut cluster, 3, "MGET i n"), format!("*2 {sum} {sum}"));
    }
}

#[test]
fn a_merge_waits_for_a_prepared_part_of_the_right_range() {
    let mut cluster = cut_cluster();
    withhold_steps(&mut cluster);
    begin(&mut cluster, 3, "MSET a 1 z 2");
    let prepares = take_steps(&mut cluster);
    deliver(&mut cluster, 1, &prepares);
    cluster.ask_to_reshape(ReshapeKind::Merge, "p", 0);
    cluster.pass(20);
    heal(&mut cluster);
    assert_eq!(replies(&mut cluster, 3, 1), ["+OK"]);
    assert_eq!(run(&mut cluster, 2, "MGET a z"), "*2 $1 1 $1 2");
    // The first plan may have ended meanwhile, with or without a merge.
    cluster.merge("p");
    assert_layout(&mut cluster, &[("", 1), ("h", 1)]);
}

#[test]
fn a_node_merges_only_after_it_has_applied_all_of_the_right_range() {
    let mut cluster = cut_cluster();
    cluster.machine(3).engine_stands_still = true;
    (0..20).for_each(|number| _ = run(&mut cluster, 1, &format!("SET z{number} v")));
    cluster.ask_to_reshape(ReshapeKind::Merge, "p", 0);
    cluster.pass(30);
    cluster.resume_engine(3);
    assert_layout(&mut cluster, &[("", 0), ("h", 20)]);
}
