//! Nodes that die, join or send nonsense, and ranges without a quorum.

use dstore_testkit::babble::Babble;

use super::*;

#[test]
fn a_coordinator_that_dies_with_1000_open_transactions_leaves_no_lock_and_no_half() {
    let cluster = &mut cut_cluster();
    cluster.flush();
    withhold_steps(cluster);
    for number in 0..1000 {
        let client = cluster.connect(3);
        cluster.send(3, client, &format!("MSET a{number} 1 z{number} 1"));
        // Requests of one turn would share a transaction.
        let now = cluster.now;
        cluster.machine(3).node.end_turn(now).unwrap();
    }
    cluster.pass(5);
    let steps = take_steps(cluster);
    assert_eq!(steps.len(), 2000);
    cluster.machine(3).away = true;
    // Of four transactions, one loses its first part and one its second.
    let arrived = steps.into_iter().enumerate().filter(|(at, _)| !matches!(at % 8, 0 | 3));
    deliver(cluster, 1, &Vec::from_iter(arrived.map(|(_, step)| step)));
    assert_eq!(records(cluster, 1), (1500, 0));
    cluster.pass(2 * ELECTION_TIMEOUT - 2);
    assert_eq!(records(cluster, 1), (0, 1000));
    assert_eq!(run(cluster, 2, "KEYS a*").replace('a', "z"), run(cluster, 2, "KEYS z*"));
    assert_eq!(run(cluster, 2, "DBSIZE"), ":1000");
    begin(cluster, 1, "FLUSHDB");
    assert_eq!(cluster.take_replies(1), ["+OK"], "no key is locked");
    heal(cluster);
    cluster.restart(3, "three:1", false);
    cluster.back(3);
    assert_nothing_is_left(cluster);
}

#[test]
fn a_range_without_a_quorum_is_named_and_other_keys_are_served() {
    let cluster = &mut cut_cluster();
    silence_range_4(cluster);
    // The coordinator cannot revoke it.
    begin(cluster, 3, "MSET a 1 z 1");
    cluster.withholds =
        |from, _, method, body| (from, method) == (3, TRANSACT) || (method == RAFT_METHOD && body.starts_with(&[8, 4]));
    let in_doubt = replies(cluster, 3, 1).remove(0);
    assert!(in_doubt.starts_with("-UNCERTAIN"), "{in_doubt}");
    for line in ["GET z", "MSET b 1 y 1", "MGET b y", "GET a", "MSET a 2 k 2"] {
        let reply = run(cluster, 2, line);
        assert!(reply.starts_with("-NOQUORUM not executed") && reply.contains("range 4"), "{line}: {reply}");
    }
    assert_eq!(run(cluster, 2, "INCR b; RENAME b k; GET k"), "$1 1");
    heal(cluster);
    cluster.until("it has a leader", |cluster| cluster.leader(RangeId(4)).is_some());
    assert_nothing_is_left(cluster);
    assert_eq!(run(cluster, 2, "GET a"), run(cluster, 2, "GET z"));
}

#[test]
fn a_change_of_the_library_does_not_spread_the_outage_of_a_range() {
    let cluster = &mut cut_cluster();
    silence_range_4(cluster);
    assert!(
        run(cluster, 3, "FUNCTION LOAD #!lua\tname=l\nredis.register_function('f',function()end)").starts_with('-')
    );
    assert_eq!(run(cluster, 2, "GET a"), "$-1");
}

#[test]
fn a_node_whose_replicas_lag_by_250_ms_commits_on_a_busy_key() {
    let (cluster, mut under_way) = (&mut cut_cluster(), std::collections::VecDeque::new());
    // Only the entries of range 1 are slow, and only to node 3.
    cluster.withholds = |from, to, method, body| (from, to, method) == (1, 3, RAFT_METHOD) && body.starts_with(&[8, 1]);
    let [writer, other, client] = [1, 1, 3].map(|node| cluster.connect(node));
    for step in 0..700 {
        cluster.send(1, writer, "INCR a");
        cluster.send(1, other, "INCR b");
        if step == 50 {
            cluster.send(3, client, "COPY a z");
        }
        cluster.pass(1);
        under_way.extend(cluster.withheld.drain(..).map(|body| (step + 25, body)));
        while let Some((_, body)) = under_way.pop_front_if(|(due, _)| *due <= step) {
            cluster.say(1, 3, (RAFT_METHOD, body));
        }
    }
    assert_eq!(cluster.take_replies(3), [":1"]);
}

#[test]
fn a_node_that_joins_gets_all_ranges_and_coordinates() {
    let cluster = &mut cut_cluster();
    run(cluster, 2, "MSET a 1 k 2 z 3");
    let loaded = run(cluster, 2, "SCRIPT LOAD return(redis.call('incr','a')+redis.call('incr','z'))");
    cluster.join(4, "four:1");
    assert_eq!(run(cluster, 4, "MGET a k z"), "*3 $1 1 $1 2 $1 3");
    assert_eq!(run(cluster, 4, &format!("EVALSHA {} 0", &loaded["$40 ".len()..])), ":6");
    assert_nothing_is_left(cluster);
}

#[test]
fn whatever_steps_a_member_sends_nobody_ends() {
    let work = ["MSET a 1 z 1", "MGET a k", "BLPOP b y 1", "RPUSH y 1", "WATCH a z; MULTI; DEL a z; EXEC", "FLUSHDB"];
    for seed in 1..=20 {
        let (cluster, mut babble) = (&mut cut_cluster(), Babble::new(seed));
        babble.spares_texts = seed % 2 == 0;
        cluster.withholds = |_, _, method, _| method == TRANSACT;
        for lines in work.iter().cycle().take(30) {
            begin(cluster, 3, lines);
            // The changed copies come first: a leader votes only once.
            for body in std::mem::take(&mut cluster.withheld).into_iter().take(8) {
                babble.hear(TRANSACT, &body);
                let copies = (0..3).map(|_| babble.say()).filter(|(method, _)| *method == TRANSACT);
                for message in copies.chain([(TRANSACT, body)]) {
                    cluster.say(3, 1, message.clone());
                    cluster.say(1, 3, message);
                }
            }
        }
        heal(cluster);
        cluster.pass(2 * ELECTION_TIMEOUT);
    }
}
