//! What transactions cost: in log entries, and under contention.

use super::*;

/// Each request comes from a new client of node 3. They arrive while a transaction on `a` waits for another. Returns all replies but OK and QUEUED.
fn behind_a_conflict(cluster: &mut Cluster, requests: &[&str]) -> Vec<String> {
    let all = ["MSET a 0 z 0", "MSET a 0 z 0"].iter().chain(requests);
    for lines in all.clone() {
        let (client, now) = (cluster.connect(3), cluster.now);
        lines.split("; ").for_each(|line| cluster.send(3, client, line));
        cluster.machine(3).node.end_turn(now).unwrap();
    }
    let mut replies = replies(cluster, 3, all.map(|lines| lines.split("; ").count()).sum());
    replies.retain(|reply| !reply.starts_with('+'));
    replies
}

#[test]
fn requests_for_the_same_keys_share_a_commit_and_get_their_own_replies() {
    let cluster = &mut cut_cluster();
    let before = entries(cluster);
    let mut requests = vec!["MULTI; INCR a; DECR z; EXEC"; 20];
    requests.extend(["RENAMENX a z", "MULTI; LPOP a; INCR k; GET z; EXEC"]);
    let replies = behind_a_conflict(cluster, &requests);
    assert_eq!(replies[..20], Vec::from_iter((1..=20).map(|count| format!("*2 :{count} :-{count}"))));
    assert_eq!(replies[20], ":0");
    assert!(replies[21].starts_with("*3 -WRONGTYPE") && replies[21].ends_with(":1 $3 -20"), "{}", replies[21]);
    assert!(entries(cluster) - before <= 20, "{} entries", entries(cluster) - before);
    assert_nothing_is_left(cluster);
}

#[test]
fn a_feed_has_the_change_of_each_such_request() {
    let cluster = &mut cut_cluster();
    let begun = run(cluster, 3, "KV.WATCH z");
    let cursor = begun.split(' ').nth(2).unwrap();
    let requests = ["MSET a 1 z first", "MSET a 2 z second", "MSET a 3 z third"];
    assert_eq!(behind_a_conflict(cluster, &requests), [""; 0]);
    let feed = run(cluster, 3, &format!("KV.WATCH z FROM {cursor}"));
    assert_eq!(feed.matches("$1 z").count(), 5, "{feed}");
}

#[test]
fn such_a_request_is_served_although_its_neighbour_is_too_large() {
    let cluster = &mut cut_cluster();
    let large = "MULTI; INCR a; SETRANGE y 536870000 x; EXEC";
    let alone = run(cluster, 3, large);
    run(cluster, 3, "FLUSHALL");
    let replies = behind_a_conflict(cluster, &[large, "MULTI; STRLEN a; INCR z; EXEC"]);
    assert!(replies.contains(&alone) && replies.contains(&"*2 :1 :1".to_owned()), "{replies:?}");
}

#[test]
fn the_end_of_a_transaction_shares_its_entries_with_the_next() {
    let cluster = &mut cut_cluster();
    let (client, before) = (cluster.connect(3), entries(cluster));
    for count in 0..10 {
        cluster.send(3, client, &format!("MSET a{count} 1 z{count} 1"));
        cluster.settle();
        assert_eq!(cluster.take_replies(3), ["+OK"]);
    }
    assert_eq!(entries(cluster) - before, 20);
    // A reader does not wait for the next one.
    for line in ["GET z9", "MGET a9 a8"] {
        cluster.send(3, client, line);
    }
    cluster.settle();
    assert_eq!(cluster.take_replies(3), ["$1 1", "*2 $1 1 $1 1"]);
}

#[test]
fn a_pipeline_that_meets_a_hot_key_sends_only_that_command_alone() {
    let cluster = &mut cut_cluster();
    let (client, other) = (cluster.connect(3), cluster.connect(1));
    let half = |name: &'static str| (0..12).map(move |at| format!("INCR {}{name}{at}", ["a", "k", "z"][at % 3]));
    cluster.delay(3, 1);
    half("x").chain(["INCR hot".to_owned()]).chain(half("y")).for_each(|line| cluster.send(3, client, &line));
    cluster.settle();
    assert_eq!(cluster.request(1, other, "INCR hot"), ":1");
    let before = entries(cluster);
    cluster.end_delay();
    assert_eq!(replies(cluster, 3, 25), [&[":1"; 12][..], &[":2"], &[":1"; 12]].concat());
    assert!(entries(cluster) - before <= 17, "{} entries", entries(cluster) - before);
    assert_nothing_is_left(cluster);
}

#[test]
fn a_pipeline_of_samples_whose_rules_reach_into_another_range_shares_its_transactions() {
    let cluster = &mut cut_cluster();
    let for_each_series = |cluster: &mut Cluster, line: &str, reply: &str| {
        let (client, before) = (cluster.connect(3), entries(cluster));
        (0..50).for_each(|number| cluster.send(3, client, &line.replace('#', &number.to_string())));
        assert_eq!(replies(cluster, 3, 50), [reply; 50], "{line}");
        entries(cluster) - before
    };
    for line in ["TS.CREATE k#", "TS.CREATE z#", "TS.CREATERULE k# z# AGGREGATION sum 10"] {
        for_each_series(cluster, line, "+OK");
    }
    for_each_series(cluster, "TS.ADD k# 1 5", ":1");
    // Each of these samples closes a bucket.
    let logged = for_each_series(cluster, "TS.ADD k# 11 7", ":11");
    assert!(logged <= 12, "{logged} entries");
    assert_eq!(run(cluster, 3, "TS.GET z49"), "*2 :0 +5");
    assert_nothing_is_left(cluster);
}

#[test]
fn a_long_write_waits_in_the_queue_for_a_transaction_that_has_read_its_key() {
    let cluster = &mut cut_cluster();
    let add = "EVAL for\ti=1,30000\tdo\tredis.call('incr',KEYS[1])end\treturn(1) 1 a";
    assert_eq!(run(cluster, 1, add), ":1");
    cluster.pass(10);
    withhold_steps(cluster);
    begin(cluster, 3, "COPY a z");
    let prepares = take_steps(cluster);
    deliver(cluster, 1, &prepares[..1]);
    let conflicts =
        |cluster: &Cluster| cluster.machines[&1].node.status().unwrap().transactions.unwrap().counts.conflicts;
    let before = conflicts(cluster);
    begin(cluster, 1, add);
    cluster.pass(10);
    assert!(cluster.take_replies(1).is_empty());
    deliver(cluster, 1, &prepares[1..]);
    heal(cluster);
    assert_eq!(replies(cluster, 1, 1), [":1"]);
    assert_eq!(conflicts(cluster), before, "it is evaluated once");
    assert_eq!(run(cluster, 1, "MGET a z"), "*2 $5 60000 $5 30000");
}
