//! Transactions that need several log entries, and leaders that are congested. Node 3 coordinates.

use dstore_storage::layout::tag;

use super::*;
use crate::driver::limits;

const MEMBERS: usize = 300;

/// Portions have 20 records, and `a` is a large set. Its members are so long that they have a record each.
fn with_a_large_set() -> Cluster {
    let mut cluster = cut_cluster_with(NodeLimits { staged_records_max: 20, ..limits() });
    let members = Vec::from_iter((0..MEMBERS).map(|number| format!("{number:0170}m")));
    assert_eq!(run(&mut cluster, 1, &format!("SADD a {}", members.join(" "))), ":300");
    cluster.pass(10);
    cluster
}

/// The heads and sub-records at node 1.
pub(super) fn user_records(cluster: &Cluster) -> usize {
    let (machine, mut count) = (&cluster.machines[&1], 0);
    machine.node.write_back_all().unwrap();
    let mut cursor = machine.engine.scan(&[tag::USER][..]..&[tag::USER + 1], Direction::Forward).unwrap();
    while cursor.entry().is_some() {
        count += 1;
        cursor.advance().unwrap();
    }
    count
}

/// Delivers the steps of node 3 until one is wanted. Returns those that have not arrived, with that one.
pub(super) fn deliver_until(cluster: &mut Cluster, is_wanted: impl Fn(&Action) -> bool) -> Vec<Step> {
    for _ in 0..200 {
        let steps = take_steps(cluster);
        if steps.iter().flat_map(|step| &step.action).any(&is_wanted) {
            return steps;
        }
        deliver(cluster, 1, &steps);
    }
    panic!("the step never comes");
}

/// Begins to copy the set, and returns its sixth portion.
fn copy_partly(cluster: &mut Cluster) -> Vec<Step> {
    withhold_steps(cluster);
    begin(cluster, 3, "COPY a z");
    let steps = deliver_until(cluster, |action| matches!(action, Action::Stage(portion) if portion.number == 5));
    assert_eq!(user_records(cluster), 1 + MEMBERS + 5 * 20);
    steps
}

/// The sweep has had its time, and has left exactly two whole sets.
#[track_caller]
fn assert_is_copied(cluster: &mut Cluster) {
    cluster.pass(3 * ELECTION_TIMEOUT);
    assert_eq!(run(cluster, 2, "SINTERCARD 2 a z"), ":300");
    assert_eq!(user_records(cluster), 2 * (1 + MEMBERS));
    assert_nothing_is_left(cluster);
}

#[test]
fn all_commands_that_create_large_values_work_across_ranges() {
    let cluster = &mut with_a_large_set();
    for (line, reply, check) in [
        ("COPY a z", ":1", "SINTERCARD 2 a z"),
        ("COPY a z REPLACE", ":1", "SINTERCARD 2 a z"),
        ("RENAME z k", "+OK", "SINTERCARD 2 a k"),
        ("SUNIONSTORE z a k", ":300", "SINTERCARD 2 a z"),
        ("ZUNIONSTORE z 2 a k", ":300", "ZINTERCARD 2 a z"),
        ("ZRANGESTORE k z 0 -1", ":300", "ZINTERCARD 2 a k"),
        ("EVAL return(redis.call('restore','k',0,redis.call('dump','a'),'replace')) 0", "+OK", "SINTERCARD 2 a k"),
        ("MULTI; DEL k z; COPY a k; COPY k z; EXEC", "*3 :2 :1 :1", "SINTERCARD 3 a k z"),
        ("MOVE k 1", ":1", "SELECT 1; MOVE k 0; SELECT 0; SINTERCARD 2 a k"),
    ] {
        let before = status(cluster, 1, RangeId(3)).applied + status(cluster, 1, RangeId(4)).applied;
        assert_eq!(run(cluster, 3, line), reply, "{line}");
        let entries = status(cluster, 1, RangeId(3)).applied + status(cluster, 1, RangeId(4)).applied - before;
        assert!(entries >= 15, "{line}: {entries} entries");
        cluster.pass(30);
        assert_eq!(run(cluster, 2, check), ":300", "{line}");
    }
    run(cluster, 2, "DEL k");
    assert_is_copied(cluster);
}

#[test]
fn a_collection_larger_than_an_entry_is_renamed() {
    let (cluster, value) = (&mut cut_cluster(), "x".repeat(1 << 20));
    (0..7).for_each(|field| assert_eq!(run(cluster, 1, &format!("HSET a {field} {value}")), ":1"));
    assert_eq!(run(cluster, 3, "RENAME a z"), "+OK");
    cluster.pass(ELECTION_TIMEOUT);
    (0..7).for_each(|field| assert_eq!(run(cluster, 2, &format!("HSTRLEN z {field}")), ":1048576"));
    assert_eq!(run(cluster, 2, "EXISTS a"), ":0");
}

#[test]
fn long_strings_that_exceed_an_entry_together_are_set() {
    let (cluster, value) = (&mut cut_cluster(), "x".repeat(3_000_000));
    assert_eq!(run(cluster, 3, &format!("MSET k 1 y {value} z {value}")), "+OK");
    cluster.pass(ELECTION_TIMEOUT);
    assert!(["GET y", "GET z"].iter().all(|line| run(cluster, 2, line) == format!("$3000000 {value}")));
}

#[test]
fn a_copy_shows_at_once_and_writers_wait_for_it() {
    let cluster = &mut with_a_large_set();
    let steps = copy_partly(cluster);
    assert_eq!(run(cluster, 1, "SCARD z"), ":0");
    begin(cluster, 2, &format!("SADD z {:0170}m", 0));
    heal(cluster);
    deliver(cluster, 1, &steps);
    assert_eq!((replies(cluster, 3, 1), replies(cluster, 2, 1)), (vec![":1".to_owned()], vec![":0".to_owned()]));
    assert_is_copied(cluster);
}

#[test]
fn portions_may_be_lost_and_repeated_for_longer_than_a_request_may_wait() {
    let (cluster, mut all) = (&mut with_a_large_set(), Vec::new());
    withhold_steps(cluster);
    begin(cluster, 3, "COPY a z");
    let (began, mut reply) = (cluster.now.mono, Vec::new());
    while reply.is_empty() {
        // The first copy of each portion is lost, and all other steps come twice.
        for step in take_steps(cluster) {
            if !matches!(step.action, Some(Action::Stage(_))) || all.contains(&step) {
                deliver(cluster, 1, &[step.clone(), step.clone()]);
            }
            all.push(step);
        }
        cluster.pass(1);
        reply = cluster.take_replies(3);
    }
    assert!(reply == [":1"] && cluster.now.mono.since(began) > limits().request_timeout, "{reply:?}");
    heal(cluster);
    assert_is_copied(cluster);
    // Its holds are granted again, but its generation is alive now.
    all.retain(|step| matches!(step.action, Some(Action::Lock(_) | Action::Stage(_))));
    deliver(cluster, 1, &all);
    assert_is_copied(cluster);
}

#[test]
fn the_portions_of_a_dead_coordinator_are_swept() {
    let cluster = &mut with_a_large_set();
    copy_partly(cluster);
    cluster.machine(3).away = true;
    cluster.pass(2 * ELECTION_TIMEOUT);
    assert_eq!((user_records(cluster), run(cluster, 2, "EXISTS z").as_str()), (1 + MEMBERS, ":0"));
}

#[test]
fn a_prepare_is_refused_after_its_portions_were_unlocked() {
    let cluster = &mut with_a_large_set();
    withhold_steps(cluster);
    begin(cluster, 3, "COPY a z");
    let prepares = deliver_until(cluster, |action| matches!(action, Action::Prepare(_)));
    cluster.until("the holds expire, and the sweep comes", |cluster| user_records(cluster) == 1 + MEMBERS);
    deliver(cluster, 1, &prepares);
    heal(cluster);
    assert_eq!(replies(cluster, 3, 1), [":1"]);
    assert_is_copied(cluster);
}

#[test]
fn a_copy_begins_again_under_a_new_leader() {
    let cluster = &mut with_a_large_set();
    let steps = copy_partly(cluster);
    lead_at(cluster, 2);
    deliver(cluster, 2, &steps);
    heal(cluster);
    assert_eq!(replies(cluster, 3, 1), [":1"]);
    assert_is_copied(cluster);
}

#[test]
fn a_copy_begins_again_after_a_split_or_a_merge() {
    for splits in [true, false] {
        let cluster = &mut with_a_large_set();
        let steps = copy_partly(cluster);
        assert_eq!(if splits { cluster.split("x") } else { cluster.merge("p") }.error, "");
        deliver(cluster, 1, &steps);
        heal(cluster);
        assert_eq!(replies(cluster, 3, 1), [":1"]);
        cluster.pass(3 * ELECTION_TIMEOUT);
        assert_eq!(run(cluster, 2, "SINTERCARD 2 a z"), ":300");
        assert_eq!(user_records(cluster), 2 * (1 + MEMBERS));
    }
}

#[test]
fn a_new_leader_keeps_the_portions_of_a_prepared_part() {
    let cluster = &mut with_a_large_set();
    withhold_steps(cluster);
    begin(cluster, 3, "COPY a z");
    deliver_until(cluster, |action| matches!(action, Action::Finish(true)));
    assert_eq!(cluster.take_replies(3), [":1"]);
    lead_at(cluster, 2);
    cluster.pass(ELECTION_TIMEOUT / 2);
    assert_eq!(records(cluster, 1), (2, 0));
    heal(cluster);
    assert_is_copied(cluster);
}

/// Commits a transaction, and restarts all nodes with smaller entries before its Finish.
fn lower_the_limit_behind(cluster: &mut Cluster, lines: &str) {
    cluster.flush();
    withhold_steps(cluster);
    begin(cluster, 3, lines);
    deliver_until(cluster, |action| matches!(action, Action::Finish(true)));
    cluster.take_replies(3);
    restart_all(cluster, NodeLimits { entry_bytes_max: 1 << 20, ..limits() });
}

fn restart_all(cluster: &mut Cluster, limits: NodeLimits) {
    cluster.limits = limits;
    for (node, address) in NODES {
        cluster.restart(node, address, false);
    }
    heal(cluster);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.pass(6 * ELECTION_TIMEOUT);
}

#[test]
fn a_leader_with_smaller_entries_finishes_a_part_in_several() {
    let (cluster, value) = (&mut cut_cluster(), "x".repeat(10_000));
    let watched = run(cluster, 1, "SET z0 old; SET zold old; KV.WATCH z");
    let version = watched.split(' ').nth(2).unwrap();
    let pairs = Vec::from_iter((0..150).map(|number| format!("z{number} {value}")));
    lower_the_limit_behind(cluster, &format!("MULTI; FLUSHDB; MSET a 1 {}; EXEC", pairs.join(" ")));
    assert_eq!(run(cluster, 2, "DBSIZE"), ":151");
    assert_eq!(run(cluster, 2, "STRLEN z149"), ":10000");
    let changes = run(cluster, 2, &format!("KV.WATCH z FROM {version} COUNT 1000")).replace(&value, "");
    assert_eq!(changes.matches(" $3 set ").count(), 150, "{watched}, then {changes}");
    assert_nothing_is_left(cluster);
}

#[test]
fn a_member_beyond_the_new_limit_keeps_only_its_own_part_waiting() {
    let cluster = &mut cut_cluster();
    lower_the_limit_behind(cluster, &format!("MULTI; SET a 1; HSET z f {}; EXEC", "x".repeat(1_500_000)));
    assert_eq!(run(cluster, 2, "SET y 2; MGET a y"), "*2 $1 1 $1 2");
    assert!(run(cluster, 2, "HLEN z").starts_with("-NOQUORUM"));
    restart_all(cluster, limits());
    assert_eq!(run(cluster, 2, "HSTRLEN z f"), ":1500000");
    assert_nothing_is_left(cluster);
}

#[test]
fn a_congested_leader_admits_no_prepare_but_finishes_what_it_has() {
    let cluster = &mut cut_cluster();
    withhold_steps(cluster);
    begin(cluster, 3, "MSET b 1 y 1");
    let finishes = deliver_until(cluster, |action| matches!(action, Action::Finish(true)));
    assert_eq!(cluster.take_replies(3), ["+OK"]);
    cluster.machines.values_mut().for_each(|machine| machine.disk_stands_still = true);
    begin(cluster, 1, &format!("SET k {}", "x".repeat(2 * limits().inflight_bytes_max)));
    let last = |cluster: &Cluster| status(cluster, 1, RangeId(4)).last;
    let before = last(cluster);
    deliver(cluster, 1, &finishes);
    assert_eq!(last(cluster), before + 1);
    heal(cluster);
    begin(cluster, 3, "MSET a 1 z 1");
    cluster.pass(10);
    let prepared = cluster.machines[&1].node.status().unwrap().transactions.unwrap().prepared;
    assert_eq!(prepared, 0);
    cluster.machines.values_mut().for_each(|machine| machine.disk_stands_still = false);
    assert_eq!(replies(cluster, 3, 1), ["+OK"]);
    assert_eq!(run(cluster, 2, "MGET a b y z"), "*4 $1 1 $1 1 $1 1 $1 1");
}

#[test]
fn parts_that_congest_their_common_leader_commit() {
    let (cluster, value) = (&mut cut_cluster(), "x".repeat(10_000));
    let pairs = Vec::from_iter((0..120).map(|number| format!("a{number} {value} z{number} {value}")));
    for node in [1, 3] {
        assert_eq!(run(cluster, node, &format!("MSET {}", pairs.join(" "))), "+OK");
    }
}

#[test]
fn a_coordinator_that_leads_nothing_writes_pages() {
    let cluster = &mut cut_cluster_with(limits());
    cluster.pass(ELECTION_TIMEOUT);
    let members = Vec::from_iter((0..MEMBERS).map(|number| format!("m{number}"))).join(" ");
    assert_eq!(run(cluster, 3, &format!("MULTI; SADD a {members}; SET z 1; EXEC")), "*2 :300 +OK");
    cluster.pass(10);
    assert!(user_records(cluster) < MEMBERS);
}
