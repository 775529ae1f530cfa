//! The routes of searches, and searches of an index that is being written.

use super::*;

const RED: &str = "FT.SEARCH all @color:{red} NOCONTENT";

fn index(cluster: &mut Cluster) {
    run(cluster, 1, "FT.CREATE all SCHEMA color TAG; HSET a color red; HSET k color blue; HSET z color blue");
    cluster.pass(30);
}

/// So many clients of node 3 send these requests, and meet a conflict. Returns the steps that follow, which are withheld.
fn after_conflict(cluster: &mut Cluster, lines: &str, clients: usize) -> Vec<Step> {
    withhold_steps(cluster);
    (0..clients).for_each(|_| _ = begin(cluster, 3, lines));
    run(cluster, 1, "HINCRBY k writes 1");
    let validations = take_steps(cluster);
    deliver(cluster, 1, &validations);
    take_steps(cluster)
}

fn transactions(cluster: &Cluster) -> u64 {
    let counts = cluster.machines[&3].node.status().unwrap().transactions.unwrap().counts;
    counts.reads + counts.commits
}

#[test]
fn a_shared_snapshot_shows_all_writes_before_its_searches_and_none_after_its_locks() {
    let cluster = &mut cut_cluster();
    index(cluster);
    let locks = after_conflict(cluster, RED, 1);
    deliver(cluster, 1, &locks);
    let validations = take_steps(cluster);
    deliver(cluster, 1, &validations[..1]);
    run(cluster, 1, "HSET b color red");
    heal(cluster);
    begin(cluster, 3, RED);
    deliver(cluster, 1, &validations[1..]);
    let mut found = replies(cluster, 3, 2);
    found.sort();
    assert_eq!(found, ["*2 :1 $1 a", "*3 :2 $1 a $1 b"]);
}

#[test]
fn searches_share_one_lock_in_each_range_which_ends_before_they_run() {
    let cluster = &mut cut_cluster();
    index(cluster);
    let script = "EVAL return(redis.call('ft.search','all','@color:{red}','nocontent')) 0";
    for lines in [script, RED, &format!("MULTI; EXISTS k; {RED}; EXEC")] {
        let expected = run(cluster, 3, lines);
        cluster.pass(ELECTION_TIMEOUT);
        let locks = after_conflict(cluster, lines, 4);
        assert!(locks.len() == 3 && locks.iter().all(|step| matches!(step.action, Some(Action::Lock(_)))), "{locks:?}");
        cluster.machines.values_mut().for_each(|machine| machine.reads_stand_still = true);
        deliver(cluster, 1, &locks);
        let validations = take_steps(cluster);
        assert_eq!(validations.len(), 3);
        deliver(cluster, 1, &validations);
        assert_eq!(run(cluster, 1, "HSET a color blue; HSET z color red"), ":0");
        Vec::from_iter(cluster.machines.keys().copied()).into_iter().for_each(|node| cluster.read(node));
        assert_eq!(cluster.take_replies(3).iter().filter(|reply| **reply == expected).count(), 4, "{lines}");
        assert_eq!(take_steps(cluster), []);
        heal(cluster);
        run(cluster, 1, "HSET a color red; HSET z color blue");
    }
}

#[test]
fn under_constant_searches_a_writer_keeps_most_of_its_rate() {
    let cluster = &mut cut_cluster();
    index(cluster);
    let (writer, searcher) = (cluster.connect(1), cluster.connect(3));
    let (mut writes, mut searches, mut is_writing) = (0, 0, false);
    (0..100).for_each(|_| cluster.send(3, searcher, RED));
    // The writer could write once in each step, and a round trip of node 3 takes one.
    for _ in 0..300 {
        cluster.delay(3, 1);
        cluster.pass(1);
        if !std::mem::replace(&mut is_writing, true) {
            cluster.send(1, writer, "HINCRBY a writes 1");
            cluster.settle();
        }
        if !cluster.take_replies(1).is_empty() {
            writes += 1;
            is_writing = false;
        }
        cluster.end_delay();
        searches += cluster.take_replies(3).iter().inspect(|reply| assert_eq!(*reply, "*2 :1 $1 a")).count();
    }
    assert!(writes >= 200 && searches >= 20, "{writes} writes, {searches} searches");
}

#[test]
fn a_search_outlasts_the_loss_of_its_shared_snapshot() {
    let faults: [fn(&mut Cluster); 3] = [|_| (), |cluster| split(cluster, "d"), |cluster| lead_at(cluster, 2)];
    let cluster = &mut cut_cluster();
    index(cluster);
    for fault in faults {
        let locks = after_conflict(cluster, &format!("MULTI; {RED}; EXEC"), 1);
        deliver(cluster, 1, &locks[1..]);
        heal(cluster);
        fault(cluster);
        assert_eq!(replies(cluster, 3, 3)[2], "*1 *2 :1 $1 a");
        cluster.pass(ELECTION_TIMEOUT);
    }
}

#[test]
fn a_transaction_that_searches_and_writes_locks_the_prefix() {
    let cluster = &mut cut_cluster();
    index(cluster);
    withhold_steps(cluster);
    begin(cluster, 3, &format!("MULTI; {RED}; SET y 1; EXEC"));
    let prepares = take_steps(cluster);
    deliver(cluster, 1, &prepares[..1]);
    begin(cluster, 1, "HSET b color red");
    assert!(cluster.take_replies(1).is_empty());
    heal(cluster);
    deliver(cluster, 1, &prepares[1..]);
    assert_eq!(replies(cluster, 3, 4)[3], "*2 *2 :1 $1 a +OK");
    assert_eq!(replies(cluster, 1, 1), [":1"]);
}

#[test]
fn a_search_of_one_range_is_no_transaction_and_a_wrong_route_costs_one() {
    let (cluster, count) = (&mut cut_cluster(), "FT.SEARCH main * LIMIT 0 0");
    run(cluster, 1, "FT.CREATE k PREFIX 1 k SCHEMA n TAG; FT.CREATE z PREFIX 1 z SCHEMA n TAG; FT.ALIASADD main k");
    let check = |cluster: &mut Cluster, lines: &str, reply: &str, expected: u64| {
        let before = transactions(cluster);
        assert_eq!((&run(cluster, 3, lines)[..], transactions(cluster) - before), (reply, expected), "{lines}");
    };
    check(cluster, count, "*1 :0", 1);
    check(cluster, &format!("{count}; HSET k1 n 1; FT.INFO main; GET a; {count}"), "*1 :1", 0);
    check(cluster, &format!("MULTI; HSET k2 n 1; {count}; EXEC"), "*2 :1 *1 :2", 0);
    run(cluster, 1, "FT.ALIASUPDATE main z");
    check(cluster, &format!("KV.ORDER KEY; HSET z1 n 1; {count}; HSET z9 n 1; {count}"), "*1 :2", 1);
    split(cluster, "z5");
    cluster.pass(ELECTION_TIMEOUT);
    check(cluster, count, "*1 :2", 1);
    merge(cluster, "z5");
    cluster.pass(ELECTION_TIMEOUT);
    check(cluster, count, "*1 :2", 0);
    run(cluster, 1, "FT.DROPINDEX z");
    check(cluster, count, "-main: no such index", 1);
}
