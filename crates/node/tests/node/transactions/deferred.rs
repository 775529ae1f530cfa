//! Writes whose changes are deferred: they take many log entries, and show at one moment. Node 3 coordinates.

use super::large::deliver_until;
use super::*;
use crate::driver::limits;

const KEYS: usize = 200;

/// `a000` to `a099` and `z100` to `z199`, each followed by `suffix`.
fn keys(suffix: &str) -> String {
    let name = |number| format!("{}{number:03}{suffix}", if number < KEYS / 2 { 'a' } else { 'z' });
    Vec::from_iter((0..KEYS).map(name)).join(" ")
}

/// Portions have five records.
fn with_many_keys() -> Cluster {
    let mut cluster = cut_cluster_with(NodeLimits { staged_records_max: 5, ..limits() });
    assert_eq!(run(&mut cluster, 1, &format!("MSET {}", keys(" old"))), "+OK");
    assert_is_at_rest(&mut cluster);
    cluster
}

/// The portions, progress records and logged locks that a node stores.
fn records_of_locks(cluster: &Cluster, node: u64) -> usize {
    let (machine, mut count) = (&cluster.machines[&node], 0);
    machine.node.write_back_all().unwrap();
    for range in RANGES {
        let (start, end) = (local::deferred_span(range).start, local::progress_and_lock_span(range).end);
        let mut cursor = machine.engine.scan(&start[..]..&end[..], Direction::Forward).unwrap();
        while cursor.entry().is_some() {
            count += 1;
            cursor.advance().unwrap();
        }
    }
    count
}

#[track_caller]
fn assert_is_at_rest(cluster: &mut Cluster) {
    cluster.until("no lock has records", |cluster| (1..=3).all(|node| records_of_locks(cluster, node) == 0));
    assert_nothing_is_left(cluster);
}

/// Commits a write, and lets its leader move only the first portions into place.
fn finish_partly(cluster: &mut Cluster, lines: &str) {
    withhold_steps(cluster);
    begin(cluster, 3, lines);
    let finishes = deliver_until(cluster, |action| matches!(action, Action::Finish(true)));
    let before = records_of_locks(cluster, 1);
    cluster.machine(1).reads_stand_still = true;
    deliver(cluster, 1, &finishes);
    for _ in 0..3 {
        let (now, machine) = (cluster.now, cluster.machine(1));
        for reading in std::mem::take(&mut machine.readings) {
            machine.node.handle_read(now, reading.run()).unwrap();
        }
        cluster.pass(2);
    }
    assert!((3..before).contains(&records_of_locks(cluster, 1)), "some portions are in place, and some are not");
    heal(cluster);
}

#[test]
fn nothing_shows_while_the_changes_are_logged_and_writers_wait() {
    let cluster = &mut with_many_keys();
    withhold_steps(cluster);
    begin(cluster, 3, &format!("DEL {}", keys("")));
    let steps = deliver_until(cluster, |action| matches!(action, Action::Prepare(_)));
    assert_eq!(records_of_locks(cluster, 2), KEYS / 5);
    assert_eq!(run(cluster, 2, &format!("EXISTS {}", keys(""))), ":200");
    begin(cluster, 2, "APPEND a000 new");
    heal(cluster);
    deliver(cluster, 1, &steps);
    assert_eq!([replies(cluster, 3, 1), replies(cluster, 2, 1)], [[":200"], [":3"]]);
    assert_eq!(run(cluster, 2, "DBSIZE"), ":1");
    assert_is_at_rest(cluster);
}

#[test]
fn readers_wait_for_the_last_entry_however_long_that_takes_and_other_keys_do_not() {
    let cluster = &mut with_many_keys();
    finish_partly(cluster, &format!("DEL {}", keys("")));
    assert_eq!(run(cluster, 1, "SET a000x 1; GET a000x"), "$1 1");
    assert_eq!(replies(cluster, 3, 1), [":200"]);
    for line in ["GET a099", "EXISTS a000 z199", "KEYS z*", "EVAL return(redis.call('exists','a000','a099')) 0"] {
        begin(cluster, 2, line);
    }
    cluster.pass(20 * ELECTION_TIMEOUT);
    assert_eq!(cluster.take_replies(2), [""; 0]);
    assert_eq!(run(cluster, 3, "MSET a000y 1 z 1; DEL z"), ":1");
    cluster.read(1);
    let mut replies = replies(cluster, 2, 4);
    replies.sort();
    assert_eq!(replies, ["$-1", "*0", ":0", ":0"]);
    assert_is_at_rest(cluster);
}

#[test]
fn a_new_leader_goes_on_with_a_finish_that_has_begun() {
    let cluster = &mut with_many_keys();
    let watched = run(cluster, 1, "KV.WATCH a");
    finish_partly(cluster, &format!("MSET {} b 1", keys(" new")));
    cluster.machine(3).away = true;
    cluster.restart(1, "one:1", false);
    cluster.machine(1).reads_stand_still = false;
    cluster.back(1);
    cluster.pass(6 * ELECTION_TIMEOUT);
    assert_eq!(run(cluster, 2, &format!("MGET {}", keys(""))), format!("*200{}", " $3 new".repeat(KEYS)));
    assert_eq!(run(cluster, 2, "DBSIZE"), ":201");
    let changes = run(cluster, 2, &format!("KV.WATCH a FROM {} COUNT 1000", watched.split(' ').nth(2).unwrap()));
    assert_eq!(changes.matches(" $3 set ").count(), KEYS / 2);
    cluster.back(3);
    cluster.until("no lock has records", |cluster| (1..=3).all(|node| records_of_locks(cluster, node) == 0));
}

#[test]
fn a_collection_that_is_half_written_is_never_read() {
    let cluster = &mut with_many_keys();
    let members = |score: usize| Vec::from_iter((0..300).map(|it| format!("{} {it:0170}", it * score))).join(" ");
    assert_eq!(run(cluster, 1, &format!("ZADD k {}", members(1))), ":300");
    finish_partly(cluster, &format!("MULTI; ZADD k CH {}; DEL zz; EXEC", members(7)));
    assert_eq!(replies(cluster, 3, 4)[3], "*2 :299 :0");
    for node in 1..=3 {
        begin(cluster, node, "ZINTERCARD 2 k z; ZUNIONSTORE z 1 k; ZCOUNT z 2000 +inf");
    }
    cluster.pass(ELECTION_TIMEOUT);
    cluster.read(1);
    (1..=3).for_each(|node| assert_eq!(replies(cluster, node, 3)[1..], [":300", ":14"]));
    assert_is_at_rest(cluster);
}

#[test]
fn the_changes_of_a_dead_coordinator_or_an_earlier_leader_are_discarded() {
    for has_new_leader in [false, true] {
        let cluster = &mut with_many_keys();
        withhold_steps(cluster);
        begin(cluster, 3, &format!("DEL {}", keys("")));
        let prepares = deliver_until(cluster, |action| matches!(action, Action::Prepare(_)));
        if has_new_leader {
            lead_at(cluster, 2);
        }
        cluster.until("the portions are deleted", |cluster| records_of_locks(cluster, 1) == 0);
        deliver(cluster, if has_new_leader { 2 } else { 1 }, &prepares);
        assert_eq!(run(cluster, 2, "DBSIZE"), ":200");
        heal(cluster);
        assert_eq!(replies(cluster, 3, 1), [":200"]);
        assert_is_at_rest(cluster);
    }
}

#[test]
fn a_part_that_is_revoked_drops_its_changes() {
    let cluster = &mut with_many_keys();
    withhold_steps(cluster);
    let client = begin(cluster, 3, &format!("DEL {}", keys("")));
    let mut prepares = deliver_until(cluster, |action| matches!(action, Action::Prepare(_)));
    prepares.retain(|step| matches!(step.action, Some(Action::Prepare(_))));
    deliver(cluster, 1, &prepares[..1]);
    assert_eq!(records(cluster, 1), (1, 0));
    cluster.machine(3).node.disconnect(client);
    assert_is_at_rest(cluster);
    assert_eq!(run(cluster, 2, "DBSIZE"), ":200");
}

#[test]
fn a_flush_comes_before_the_changes_that_follow_it() {
    let cluster = &mut with_many_keys();
    let members = Vec::from_iter((0..100).map(|it| format!("{it:0170}"))).join(" ");
    let lines = format!("MULTI; FLUSHDB; SADD k {members}; COPY k l; MSET {}; DEL a000; EXEC", keys(" new"));
    assert_eq!(run(cluster, 3, &lines), "*5 +OK :100 :1 +OK :1");
    assert_is_at_rest(cluster);
    assert_eq!([run(cluster, 2, "DBSIZE"), run(cluster, 2, "SINTERCARD 2 k l")], [":201", ":100"]);
}

#[test]
fn versions_rise_although_others_have_written_meanwhile() {
    let cluster = &mut with_many_keys();
    withhold_steps(cluster);
    begin(cluster, 3, &format!("MSET {}", keys(" new")));
    let prepares = deliver_until(cluster, |action| matches!(action, Action::Prepare(_)));
    let version = |cluster: &mut Cluster, key: &str| -> u64 {
        run(cluster, 2, &format!("KV.VERSION {key}")).rsplit([' ', ':']).next().unwrap().parse().unwrap()
    };
    run(cluster, 2, "SET b 1");
    heal(cluster);
    deliver(cluster, 1, &prepares);
    assert_eq!(replies(cluster, 3, 1), ["+OK"]);
    assert!(version(cluster, "b") < version(cluster, "a000") && version(cluster, "a000") < version(cluster, "a099"));
}

#[test]
fn a_large_index_is_dropped_at_one_moment_while_other_keys_are_written() {
    let cluster = &mut cut_cluster_with(NodeLimits { staged_records_max: 5, ..limits() });
    assert_eq!(run(cluster, 1, "FT.CREATE i PREFIX 1 k SCHEMA t TAG"), "+OK");
    run(cluster, 1, &Vec::from_iter((0..100).map(|it| format!("HSET k{it} t x"))).join("; "));
    withhold_steps(cluster);
    begin(cluster, 3, "FT.DROPINDEX i DD");
    let prepares = deliver_until(cluster, |action| matches!(action, Action::Prepare(_)));
    assert_eq!(run(cluster, 2, "MSET b 1 l 1 z 1"), "+OK");
    assert_eq!(run(cluster, 2, "FT.SEARCH i * LIMIT 0 0"), "*1 :100");
    heal(cluster);
    deliver(cluster, 1, &prepares);
    assert_eq!(replies(cluster, 3, 1), ["+OK"]);
    assert_eq!([run(cluster, 2, "DBSIZE"), run(cluster, 2, "FT._LIST")], [":3", "*0"]);
    assert_is_at_rest(cluster);
}

#[test]
fn keys_that_expire_all_the_time_fail_no_write() {
    let clear = "EVAL local\tkeys=redis.call('keys','*')return(redis.call('del',unpack(keys))) 0";
    let expire = Vec::from_iter(keys("").split(' ').map(|key| format!("PERSIST {key}"))).join("; ");
    for lines in [clear.to_owned(), format!("MULTI; {expire}; EXEC")] {
        let cluster = &mut with_many_keys();
        // A step of the clock has 10 ms, and each message of the coordinator takes two.
        let deadlines =
            keys("").split(' ').zip(1..).map(|(key, it)| format!("PEXPIRE {key} {}", 20 * it)).collect::<Vec<_>>();
        run(cluster, 1, &deadlines.join("; "));
        withhold_steps(cluster);
        begin(cluster, 3, &lines);
        let finishes = deliver_until(cluster, |action| matches!(action, Action::Finish(true)));
        heal(cluster);
        deliver(cluster, 1, &finishes);
        let reply = replies(cluster, 3, lines.split("; ").count()).pop().unwrap();
        assert_is_at_rest(cluster);
        cluster.pass(500);
        let persisted = reply.matches(" :1").count();
        assert!(reply.starts_with(['*', ':']) && reply != ":0", "{reply}");
        assert_eq!(run(cluster, 2, "DBSIZE"), format!(":{persisted}"));
    }
}

#[test]
fn nobody_sees_a_key_expire_that_a_write_has_read_under_its_logged_lock() {
    let limits = NodeLimits { follower_reads: true, ..limits() };
    let cluster = &mut cut_cluster_with(limits);
    run(cluster, 1, "SET a 1 PX 60; SET z 1 PX 400");
    withhold_steps(cluster);
    // KV.VERSION keeps it out of a batch.
    begin(cluster, 3, "MULTI; PERSIST a; PERSIST z; KV.VERSION b; EXEC");
    let late = deliver_until(cluster, |action| matches!(action, Action::Prepare(_)));
    cluster.pass(8);
    take_steps(cluster);
    deliver(cluster, 1, &late);
    let prepares = deliver_until(cluster, |action| matches!(action, Action::Prepare(_)));
    assert_eq!(records_of_locks(cluster, 2), 2);
    cluster.pass(40);
    begin(cluster, 2, "GET z");
    assert_eq!(cluster.take_replies(2), [""; 0]);
    heal(cluster);
    deliver(cluster, 1, &prepares);
    assert_eq!([replies(cluster, 3, 5).pop().unwrap(), replies(cluster, 2, 1).concat()], ["*3 :0 :1 $1 0", "$1 1"]);
    assert_is_at_rest(cluster);
}

#[test]
fn other_keys_are_swept_while_many_due_keys_are_locked() {
    let cluster = &mut cut_cluster_with(NodeLimits { staged_records_max: 100, ..limits() });
    let names = Vec::from_iter((0..1_200).map(|number| format!("a{number:04}")));
    assert_eq!(run(cluster, 1, &format!("MSETEX 1200 {} v PX 3000", names.join(" v "))), ":1");
    assert_eq!(run(cluster, 1, "SET ab v PX 3500"), "+OK");
    finish_partly(cluster, &format!("DEL z {}", names.join(" ")));
    let is_stored = |cluster: &Cluster| {
        let machine = &cluster.machines[&1];
        machine.node.write_back_all().unwrap();
        machine.engine.get(&dstore_storage::layout::key::encode(0, b"ab")).unwrap().is_some()
    };
    assert!(is_stored(cluster));
    cluster.until("the other key is swept", |cluster| !is_stored(cluster));
    assert!(records_of_locks(cluster, 1) > 0);
}
