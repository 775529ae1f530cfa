//! Nodes that hold only some ranges. The keys `a`, `k` and `z` lie in the ranges 1, 3 and 4.

use dstore_node::{
    Administer, NodeLimits, Policy, PolicyChange, Remove, SYSTEM_RANGE, USER_RANGE, ranges_in, read_moved_away_entry,
};
use dstore_storage::layout::tag;
use dstore_storage::{Direction, Log, RangeId, Reader};
use dstore_wire::placement::{INVALIDATION, NODE_REPORT, NodeReport, RESERVE_REPLICA};
use prost::Message as _;

use crate::driver::cluster::Cluster;
use crate::driver::limits;

const RANGES: [RangeId; 3] = [USER_RANGE, RangeId(3), RangeId(4)];

/// Three founders have all ranges, and node 4 has none. The planner is paused.
pub(crate) fn four_nodes() -> Cluster {
    let policy = Policy { is_paused: true, repair_after_ms: 10_000, ..Policy::default() };
    let founders = [(1, "one:1"), (2, "two:1"), (3, "three:1")];
    let mut cluster = Cluster::with_limits(NodeLimits { policy, ..limits() }, &["h", "p"], &founders);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.join(4, "four:1");
    cluster.pass(400);
    ["a", "k", "z"].iter().for_each(|key| assert_eq!(ask(&mut cluster, 4, &format!("SET {key} 1")), "+OK"));
    cluster
}

fn ask(cluster: &mut Cluster, node: u64, line: &str) -> String {
    let client = cluster.connect(node);
    cluster.request(node, client, line)
}

/// The nodes that answer and have a range's data.
fn holders(cluster: &Cluster, range: RangeId) -> Vec<u64> {
    let present = cluster.machines.iter().filter(|(_, machine)| !machine.away);
    let holding = present.filter(|(_, it)| it.node.applied(range).is_some_and(|applied| applied.position.index.0 > 0));
    holding.map(|(id, _)| *id).collect()
}

fn change(cluster: &mut Cluster, change: PolicyChange) -> String {
    cluster.have(&Administer { policy: Some(change), ..Administer::default() }).error
}

fn resume(cluster: &mut Cluster) {
    assert_eq!(change(cluster, PolicyChange { is_paused: Some(false), ..PolicyChange::default() }), "");
}

fn relocate(cluster: &mut Cluster, range: RangeId, from: u64, to: u64) {
    assert_eq!(cluster.relocate(range, from, to).error, "");
}

#[test]
fn a_founder_gives_up_all_keys_and_still_serves_them_after_a_restart() {
    let mut cluster = four_nodes();
    RANGES.into_iter().for_each(|range| relocate(&mut cluster, range, 1, 4));
    cluster.pass(100);
    cluster.restart(1, "one:1", true);
    cluster.back(1);
    assert_eq!(["a", "k", "z"].map(|key| ask(&mut cluster, 1, &format!("INCR {key}"))), [":2"; 3]);
    let machine = &cluster.machines[&1];
    assert!(machine.engine.scan(&[tag::USER][..]..&[tag::USER + 1], Direction::Forward).unwrap().entry().is_none());
    for range in RANGES {
        assert_eq!(holders(&cluster, range), [2, 3, 4]);
        assert!(
            machine.log.status(range).is_none() && read_moved_away_entry(&*machine.engine, range).unwrap().is_some()
        );
    }
}

#[test]
fn a_replica_moves_away_and_straight_back_and_old_news_does_not_drop_it() {
    let mut cluster = four_nodes();
    relocate(&mut cluster, USER_RANGE, 3, 4);
    cluster.withholds = |_, to, method, _| to == 3 && method == NODE_REPORT.number;
    cluster.pass(100);
    cluster.withholds = |_, _, _, _| false;
    let mut withheld = std::mem::take(&mut cluster.withheld).into_iter();
    let old =
        withheld.find(|body| NodeReport::decode(body.clone()).unwrap().ranges.iter().any(|it| it.range == 1)).unwrap();
    for (count, (from, to)) in (2..).zip([(4, 3), (3, 4), (4, 3)]) {
        relocate(&mut cluster, USER_RANGE, from, to);
        assert_eq!(ask(&mut cluster, from, "INCR a"), format!(":{count}"));
    }
    cluster.flush_all(3);
    cluster.withholds = |_, to, method, _| to == 3 && method == NODE_REPORT.number;
    cluster.restart(3, "three:1", true);
    cluster.say(1, 3, (NODE_REPORT.number, old));
    assert!(holders(&cluster, USER_RANGE).contains(&3));
    assert_eq!(cluster.check(USER_RANGE).error, "");
}

#[test]
fn the_copies_of_a_dead_node_are_repaired_and_it_drops_them_when_it_returns() {
    let mut cluster = four_nodes();
    cluster.machine(1).away = true;
    cluster.pass(350);
    resume(&mut cluster);
    cluster.pass(400);
    assert!(RANGES.iter().all(|range| holders(&cluster, *range) == [2, 3]), "a restart moves nothing");
    cluster.until("repaired", |cluster| RANGES.iter().all(|range| holders(cluster, *range) == [2, 3, 4]));
    cluster.pass(200);
    assert_eq!(change(&mut cluster, PolicyChange { is_paused: Some(true), ..PolicyChange::default() }), "");
    assert_eq!(cluster.merge("p").error, "");
    assert_eq!(cluster.split("c").error, "");
    cluster.back(1);
    cluster.until("dropped", |cluster| RANGES.iter().all(|range| !holders(cluster, *range).contains(&1)));
    cluster.machine(2).away = true;
    assert_eq!(ask(&mut cluster, 1, "INCR z"), ":2");
    assert_eq!(cluster.split("x").error, "", "the system range has a new voter too");
}

#[test]
fn a_removed_node_is_drained_first() {
    let mut cluster = four_nodes();
    assert_eq!(cluster.remove(2, false).error, "");
    cluster.until("it stops", |cluster| cluster.machines[&2].removed);
    assert!(RANGES.iter().all(|range| holders(&cluster, *range) == [1, 3, 4]));
}

#[test]
fn a_merge_first_brings_its_ranges_together() {
    let mut cluster = four_nodes();
    relocate(&mut cluster, RangeId(3), 1, 4);
    assert_eq!(cluster.merge("p").error, "");
    cluster.pass(200);
    assert_eq!((holders(&cluster, RangeId(3)), holders(&cluster, RangeId(4))), (vec![2, 3, 4], vec![]));
    assert_eq!([1, 4].map(|node| ask(&mut cluster, node, "INCR z")), [":2", ":3"]);
}

#[test]
fn the_number_of_copies_follows_the_policy() {
    let mut cluster = four_nodes();
    resume(&mut cluster);
    let copies = |replicas| PolicyChange { replicas: Some(replicas), ..PolicyChange::default() };
    assert!(change(&mut cluster, copies(0)).contains("between 1 and 15"));
    for count in [4, 1, 3] {
        assert_eq!(change(&mut cluster, copies(count)), "");
        cluster.until("so many", |cluster| RANGES.iter().all(|range| holders(cluster, *range).len() == count as usize));
    }
    assert_eq!(ask(&mut cluster, 1, "INCR k"), ":2");
}

#[test]
fn a_large_range_is_split_and_merged_again_when_it_is_empty() {
    let mut cluster = Cluster::of_three();
    let sizes = PolicyChange { range_bytes_max: Some(20_000), range_bytes_min: Some(5_000), ..PolicyChange::default() };
    assert_eq!(change(&mut cluster, sizes), "");
    assert_eq!(cluster.split("zz").error, "");
    (0..60).for_each(|key| assert_eq!(ask(&mut cluster, 1, &format!("SET key:{key} {}", "v".repeat(1000))), "+OK"));
    let count = |cluster: &Cluster| ranges_in(&*cluster.machines[&1].engine).unwrap().len();
    cluster.until("four ranges have these keys", |cluster| count(cluster) >= 7);
    assert_eq!([ask(&mut cluster, 2, "DBSIZE"), ask(&mut cluster, 2, "FLUSHALL")], [":60", "+OK"]);
    cluster.pass(62_000);
    cluster.flush_all(1);
    assert!((4..7).contains(&count(&cluster)), "{}", count(&cluster));
}

#[test]
fn moves_that_make_no_sense_are_refused() {
    let mut cluster = four_nodes();
    cluster.join(5, "five:1");
    cluster.machine(5).away = true;
    cluster.pass(400);
    for (range, from, to, why) in [
        (2, 1, 4, "every node holds"),
        (9, 1, 4, "there is no range 9"),
        (1, 1, 2, "already"),
        (1, 5, 4, "has no replica"),
        (1, 1, 5, "does not answer"),
    ] {
        let error = cluster.relocate(RangeId(range), from, to).error;
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn the_planner_takes_back_a_cut_that_a_script_crosses_and_then_cuts_elsewhere() {
    let policy = Policy { range_bytes_max: 64 << 10, range_bytes_min: 1 << 10, ..Policy::default() };
    let founders = [(1, "one:1"), (2, "two:1"), (3, "three:1")];
    let cluster = &mut Cluster::with_limits(NodeLimits { policy, ..limits() }, &[], &founders);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.pass(400);
    for (prefix, count) in [("cache", 15), ("job", 55), ("user", 15)] {
        (0..count).for_each(|number| _ = ask(cluster, 1, &format!("SETRANGE {prefix}:{number:02} 900 x")));
    }
    let parts_jobs = |cluster: &mut Cluster| ask(cluster, 2, "KV.SHARDING RANGES").contains(" job:");
    cluster.pass(3000);
    assert!(parts_jobs(cluster), "{}", ask(cluster, 2, "KV.SHARDING RANGES"));
    // One command uses eight keys, of which it names one.
    let calls = String::from_iter((0..8).map(|at| format!("redis.call('setrange','job:{:02}',0,'y')", 7 * at)));
    let (script, client) = (format!("EVAL {calls} 1 job:00"), cluster.connect(2));
    let mut was_shown = false;
    for _ in 0..4000 {
        cluster.request(2, client, &script);
        cluster.pass(1);
        was_shown = was_shown || ask(cluster, 3, "KV.SHARDING CROSSINGS").contains("job:00");
    }
    assert!(was_shown);
    let ranges = ask(cluster, 2, "KV.SHARDING RANGES");
    assert!(!ranges.contains(" job:") && ranges.contains(" $1 j "), "{ranges}");
}

#[test]
fn a_node_without_a_replica_invalidates_keys_and_after_a_gap_everything() {
    let mut cluster = four_nodes();
    let client = cluster.connect(4);
    ["HELLO 3", "CLIENT TRACKING ON NOLOOP", "GET a", "GET k", "GET z"]
        .iter()
        .for_each(|line| drop(cluster.request(4, client, line)));
    assert_eq!(cluster.request(4, client, "SET z 2"), "+OK");
    ask(&mut cluster, 1, "SET a 2");
    cluster.pass(1500);
    assert_eq!(cluster.take_replies(4), [">2 $10 invalidate *1 $1 a"]);
    cluster.withholds = |_, _, method, _| method == INVALIDATION.number;
    ask(&mut cluster, 1, "SET k 2");
    cluster.withholds = |_, _, _, _| false;
    cluster.pass(110);
    assert_eq!(cluster.take_replies(4), [">2 $10 invalidate _"]);
}

#[test]
fn a_client_keeps_its_cache_over_splits_merges_and_moves_and_hears_of_each_change_once() {
    let mut cluster = four_nodes();
    let client = cluster.connect(4);
    ["HELLO 3", "CLIENT TRACKING ON BCAST"].iter().for_each(|line| drop(cluster.request(4, client, line)));
    let range = RANGES[2];
    let changes: [&dyn Fn(&mut Cluster) -> String; 5] = [
        &|cluster| cluster.split("y").error,
        &|cluster| cluster.merge("y").error,
        &|cluster| cluster.relocate(range, cluster.leader(range).unwrap(), 4).error,
        &|cluster| cluster.split("x").error,
        &|cluster| {
            let free = (1..=3).find(|node| cluster.machines[node].node.applied(range).is_none());
            cluster.relocate(range, 4, free.unwrap()).error
        },
    ];
    for (at, change) in changes.into_iter().enumerate() {
        assert_eq!(change(&mut cluster), "");
        for key in ["w", "z"] {
            ask(&mut cluster, 1, &format!("SET {key} {at}"));
            cluster.pass(200);
            assert_eq!(cluster.take_replies(4), [format!(">2 $10 invalidate *1 $1 {key}")], "change {at}");
        }
    }
    assert_eq!(cluster.request(4, client, "MSET z 1 a 2 k 3"), "+OK | >2 $10 invalidate *3 $1 a $1 k $1 z");
}

#[test]
fn a_lost_invalidation_empties_the_cache_whether_its_leader_stays_or_dies() {
    for dies in [false, true] {
        let mut cluster = four_nodes();
        // Node 4 has the library, and would notice the death of its leader by itself.
        cluster.until("leaders are spread", |it| RANGES.iter().any(|range| it.leader(*range) != it.leader(RangeId(2))));
        cluster.pass(1500);
        let leaders = RANGES.map(|range| cluster.leader(range).unwrap());
        let at = leaders.iter().position(|node| Some(*node) != cluster.leader(RangeId(2))).unwrap();
        let (client, key) = (cluster.connect(4), ["a", "k", "z"][at]);
        for line in ["HELLO 3", "CLIENT TRACKING ON", &format!("GET {key}")] {
            cluster.request(4, client, line);
        }
        cluster.withholds = |_, _, method, _| method == INVALIDATION.number;
        assert_eq!(ask(&mut cluster, leaders[at], &format!("SET {key} 2")), "+OK");
        cluster.withholds = |_, _, _, _| false;
        cluster.machine(leaders[at]).away = dies;
        cluster.pass(250);
        assert!(cluster.take_replies(4).iter().any(|message| message == ">2 $10 invalidate _"), "dies: {dies}");
    }
}

#[test]
fn info_counts_the_expiring_keys_of_other_nodes_and_answers_without_them() {
    let mut cluster = four_nodes();
    ["a", "z"].iter().for_each(|key| assert_eq!(ask(&mut cluster, 4, &format!("EXPIRE {key} 1000")), ":1"));
    cluster.pass(100);
    assert!((1..=4).all(|node| ask(&mut cluster, node, "INFO keyspace").contains("db0:keys=3,expires=2,avg_ttl=99")));
    cluster.pass(100);
    (1..=3).for_each(|node| cluster.machine(node).away = true);
    assert!(ask(&mut cluster, 4, "INFO").contains("db0:keys=3,expires=2,"));
}

#[test]
fn maxmemory_counts_the_ranges_of_other_nodes() {
    let mut cluster = four_nodes();
    resume(&mut cluster);
    assert_eq!(change(&mut cluster, PolicyChange { replicas: Some(1), ..PolicyChange::default() }), "");
    cluster.until("apart", |cluster| {
        holders(cluster, USER_RANGE).iter().all(|node| !holders(cluster, RangeId(4)).contains(node))
    });
    assert_eq!(ask(&mut cluster, 1, "CONFIG SET maxmemory 10000"), "+OK");
    assert_eq!(ask(&mut cluster, 1, &format!("SET a {}", "v".repeat(11_000))), "+OK");
    assert!((1..=4).all(|node| ask(&mut cluster, node, "SET z 2").starts_with("-OOM")));
    assert_eq!([ask(&mut cluster, 1, "DEL a"), ask(&mut cluster, 2, "SET z 2")], [":1", "+OK"]);
}

#[test]
fn five_replicas_give_the_only_range_five_voters() {
    let mut cluster = Cluster::of_three();
    cluster.join(4, "four:1");
    cluster.join(5, "five:1");
    assert_eq!(change(&mut cluster, PolicyChange { replicas: Some(5), ..PolicyChange::default() }), "");
    cluster.until("five vote", |cluster| cluster.vote(&[1, 2, 3, 4, 5]));
}

#[test]
fn a_dead_node_loses_its_vote_in_the_system_range_before_its_drain_ends() {
    let mut cluster = four_nodes();
    cluster.machine(3).away = true;
    cluster.withholds = |_, _, method, _| method == RESERVE_REPLICA.number;
    cluster.pass(300);
    let remove = Administer { remove: Some(Remove { node: 3, ..Remove::default() }), ..Administer::default() };
    assert!(cluster.administer(cluster.leader(SYSTEM_RANGE).unwrap(), &remove).pending);
    cluster.pass(500);
    cluster.machine(2).away = true;
    cluster.pass(500);
    assert!(cluster.leader(SYSTEM_RANGE).is_some());
}

#[test]
fn the_last_holder_of_a_range_is_not_removed_even_if_nobody_has_its_news() {
    let mut cluster = four_nodes();
    cluster.join(5, "five:1");
    cluster.pass(300);
    relocate(&mut cluster, USER_RANGE, 1, 4);
    relocate(&mut cluster, USER_RANGE, 2, 5);
    [4, 5].into_iter().for_each(|node| cluster.machine(node).away = true);
    for (node, address) in [(3, "three:1"), (1, "one:1"), (2, "two:1")] {
        cluster.flush_all(node);
        cluster.restart(node, address, true);
    }
    cluster.pass(500);
    assert!(cluster.remove(3, false).error.contains("range 1 has no majority"));
}

#[test]
fn a_long_election_timeout_does_not_make_nodes_look_dead() {
    let policy = Policy { is_paused: true, ..Policy::default() };
    let limits = NodeLimits { policy, election_timeout: std::time::Duration::from_secs(10), ..limits() };
    let mut cluster = Cluster::with_limits(limits, &["h"], &[(1, "one:1")]);
    cluster.join(2, "two:1");
    for (from, to) in [(1, 2), (2, 1), (1, 2), (2, 1)] {
        cluster.pass(300);
        relocate(&mut cluster, USER_RANGE, from, to);
    }
}

#[test]
fn a_wrong_clock_at_the_only_voter_of_a_range_expires_no_key() {
    let mut cluster = four_nodes();
    assert_eq!(change(&mut cluster, PolicyChange { replicas: Some(1), ..PolicyChange::default() }), "");
    resume(&mut cluster);
    cluster.until("one copy is left", |cluster| holders(cluster, USER_RANGE).len() == 1);
    let holder = holders(&cluster, USER_RANGE)[0];
    assert_eq!(ask(&mut cluster, holder, "EXPIRE a 600"), ":1");
    cluster.machine(holder).ahead = std::time::Duration::from_secs(3600);
    cluster.pass(200);
    assert_eq!(ask(&mut cluster, holder, "EXISTS a"), ":1");
}

/// Gives each range one copy, and returns a key of one holder and a key of another, which expires in ten minutes.
fn keys_of_two_holders(cluster: &mut Cluster) -> [(&'static str, u64); 2] {
    assert_eq!(change(cluster, PolicyChange { replicas: Some(1), ..PolicyChange::default() }), "");
    resume(cluster);
    cluster.until("one copy is left", |cluster| RANGES.iter().all(|range| holders(cluster, *range).len() == 1));
    assert_eq!(change(cluster, PolicyChange { is_paused: Some(true), ..PolicyChange::default() }), "");
    cluster.pass(200);
    let [odd, mut other] = [USER_RANGE, RangeId(4)].map(|range| holders(cluster, range)[0]);
    if odd == other {
        other = *cluster.machines.keys().find(|node| **node != odd).unwrap();
        relocate(cluster, RangeId(4), odd, other);
    }
    assert_eq!(ask(cluster, other, "SET z 1 EX 600"), "+OK");
    [("a", odd), ("z", other)]
}

#[test]
fn a_sole_voter_that_starts_with_its_clock_ahead_expires_no_key_of_another_node() {
    let two_nodes = || {
        let mut cluster = Cluster::cut_at(&["h", "p"], &[(1, "one:1")]);
        cluster.join(2, "two:1");
        cluster.pass(400);
        cluster
    };
    for mut cluster in [four_nodes(), two_nodes()] {
        let [(own_key, odd), (other_key, other)] = keys_of_two_holders(&mut cluster);
        let nodes = Vec::from_iter(cluster.machines.keys().copied());
        // The other nodes are slow to tell it the time.
        cluster.withholds = |_, _, method, _| method == dstore_wire::messages::REPORT.number;
        cluster.flush_all(odd);
        cluster.restart(odd, ["one:1", "two:1", "three:1", "four:1"][odd as usize - 1], false);
        cluster.machine(odd).ahead = std::time::Duration::from_secs(3600);
        nodes.iter().for_each(|node| cluster.back(*node));
        let client = cluster.connect(odd);
        cluster.send(odd, client, &format!("SET {own_key} 2"));
        cluster.pass(200);
        cluster.withholds = |_, _, _, _| false;
        cluster.pass(300);
        assert_eq!(cluster.take_replies(odd), ["+OK"]);
        for line in [format!("INCR {other_key}"), format!("MSET {own_key} 3 zz 3")] {
            assert!(!cluster.request(odd, client, &line).starts_with('-'), "{line}");
        }
        assert_eq!(ask(&mut cluster, other, &format!("GET {other_key}")), "$1 2", "of {} nodes", nodes.len());
    }
}

#[test]
fn a_node_starts_after_a_power_loss_just_after_it_has_dropped_a_replica() {
    for seed in 0..4 {
        let mut cluster = four_nodes();
        cluster.flush_all(3);
        let [from, to] = [3, 4].map(|node| vec![format!("{node:016x}")]);
        let relocate = Some(dstore_node::Move { range: 3, from, to });
        cluster.administer(cluster.leader(SYSTEM_RANGE).unwrap(), &Administer { relocate, ..Administer::default() });
        cluster.until("the replica is dropped", |cluster| cluster.machines[&3].node.applied(RangeId(3)).is_none());
        cluster.lose_power(3, "three:1", false, seed);
        cluster.back(3);
        cluster.until("it has moved", |cluster| holders(cluster, RangeId(3)) == [1, 2, 4]);
        assert_eq!(ask(&mut cluster, 3, "GET k"), "$1 1");
    }
}
