//! Commands, scripts and WATCH in a healthy cluster.

use super::*;

#[test]
fn commands_on_keys_of_several_ranges_answer_as_on_one_range() {
    let requests = [
        "MSET a 1 k 2 z 3",
        "MGET z b a k",
        "MSETNX b 1 z 9",
        "EXISTS a b z z",
        "RENAME a y",
        "RENAME a y",
        "COPY y b",
        "MOVE b 1",
        "SADD c 1 2 3",
        "SADD l 2 3 4",
        "SINTERSTORE s c l",
        "SMOVE c s 1",
        "SMOVE c z 2",
        "MSET i1 3 i2 2 i3 1",
        "SORT s BY i* STORE d",
        "LMOVE d t LEFT LEFT",
        "LRANGE d 0 -1",
        "ZUNIONSTORE u 2 c l",
        "ZRANGE u 0 -1 WITHSCORES",
        "MULTI; INCR a; INCR s; INCR z; MGET a z; EXEC",
        "INCR a; INCR z; INCR k; INCR a; GET a",
        "KEYS *",
        "SCAN 0 COUNT 100",
        "DEL a k z x",
        "DBSIZE",
        "MULTI; FLUSHDB; SET k 1; DBSIZE; EXEC",
        "RANDOMKEY",
        "SELECT 1; GET b",
        "FLUSHALL",
        "SELECT 1; DBSIZE",
    ];
    let (cut, whole) = (&mut cut_cluster(), &mut Cluster::of_three());
    for (lines, node) in requests.into_iter().zip((1..=3).cycle()) {
        assert_eq!(run(cut, node, lines), run(whole, node, lines), "{lines}");
    }
    assert_nothing_is_left(cut);
}

#[test]
fn work_on_one_range_costs_one_entry_and_no_transaction() {
    let cluster = &mut cut_cluster();
    let script = "EVAL return(redis.call('incr','c')) 1 a";
    assert_eq!(run(cluster, 3, script), ":1");
    assert_nothing_is_left(cluster);
    withhold_steps(cluster);
    let ends = |cluster: &Cluster| RANGES.map(|range| status(cluster, 1, range).last);
    for (lines, entries) in [("MSET a 1 b 2", 1), ("MULTI; INCR a; DEL b; EXEC", 1), (script, 1), ("MGET a b", 0)] {
        let mut expected = ends(cluster);
        expected[0] += entries;
        assert!(!run(cluster, 3, lines).starts_with('-'));
        assert_eq!((ends(cluster), records(cluster, 1), take_steps(cluster)), (expected, (0, 0), vec![]), "{lines}");
    }
    heal(cluster);
    let before = ends(cluster);
    assert_eq!(run(cluster, 3, "EXISTS a k z"), ":1");
    assert_eq!(ends(cluster), before, "a read logs nothing, over several ranges too");
}

#[test]
fn a_script_that_touches_an_undeclared_key_of_another_range_runs_once() {
    let cluster = &mut cut_cluster();
    for (count, node) in (1..).zip([1, 2, 3, 1]) {
        let reply = run(cluster, node, "EVAL return{redis.call('incr',KEYS[1]),redis.call('incr','z')} 1 a");
        assert_eq!(reply, format!("*2 :{count} :{count}"));
    }
}

#[test]
fn clients_that_compete_for_the_same_keys_all_commit_in_one_order() {
    let cluster = &mut cut_cluster();
    for node in (1..=3).cycle().take(30) {
        let client = cluster.connect(node);
        ["MULTI", "INCR a", "INCR z", "EXEC"].iter().for_each(|line| cluster.send(node, client, line));
    }
    let all = [1, 2, 3].map(|node| replies(cluster, node, 40)).concat();
    assert!((1..=30).all(|count| all.contains(&format!("*2 :{count} :{count}"))), "{all:?}");
    assert_nothing_is_left(cluster);
}

#[test]
fn exec_fails_exactly_if_a_watched_key_of_any_range_has_changed() {
    let cluster = &mut cut_cluster();
    let cases = [
        ("SET z 1", "GET z", false),
        ("SET z 1", "MSET b 1 y 1", false),
        ("SET z 1", "SET z 1", true),
        ("MSET b 1 z 1", "MSET b 1 z 1", true),
        ("SET z 1", "FLUSHDB", true),
        ("SET z 1 PX 400", "PING", true),
        ("DEL z", "DEL b z", false),
        ("DEL z", "MSET b 1 z 1", true),
        ("DEL z", "MSET b 1 z 1; DEL b z", true),
    ];
    for (watch, body) in [("WATCH z", "SET a 1"), ("WATCH k z", "SET y 1"), ("WATCH a z", "GET k"), ("WATCH z", "PING")]
    {
        for (before, between, fails) in cases {
            run(cluster, 1, before);
            let client = begin(cluster, 3, &format!("{watch}; MULTI; {body}"));
            assert_eq!(replies(cluster, 3, 3), ["+OK", "+OK", "+QUEUED"]);
            run(cluster, 2, between);
            cluster.pass(40);
            let reply = cluster.request(3, client, "EXEC");
            assert!(
                reply.starts_with(if fails { "*-1" } else { "*1 " }),
                "{before}, {watch}, {between}, {body}: {reply}"
            );
        }
    }
}

#[test]
fn a_replaced_function_never_runs_again_even_at_a_node_that_lags() {
    let cluster = &mut cut_cluster();
    for (version, call) in (1..).zip(["FCALL f 1 a", "FCALL_RO f 1 z", "FCALL f 2 a z", "FCALL f 0"]) {
        let function = format!("function_name='f',flags={{'no-writes'}},callback=function()return({version})end");
        cluster.delay(1, 3);
        let load = format!("FUNCTION LOAD REPLACE #!lua\tname=l\nredis.register_function{{{function}}}");
        assert_eq!(run(cluster, 2, &load), "$1 l");
        begin(cluster, 3, call);
        cluster.end_delay();
        assert_eq!(replies(cluster, 3, 1), [format!(":{version}")], "{call}");
        assert_nothing_is_left(cluster);
    }
}

#[test]
fn changes_beyond_one_entry_are_written() {
    let cluster = &mut cut_cluster();
    let pairs = Vec::from_iter((0..600).map(|number| format!("z{number} {}", "x".repeat(10_000))));
    assert_eq!(run(cluster, 3, &format!("MSET k 1 {}", pairs.join(" "))), "+OK");
    assert_eq!([run(cluster, 2, "DBSIZE"), run(cluster, 2, "STRLEN z599")], [":601", ":10000"]);
    assert_nothing_is_left(cluster);
}

#[test]
fn wait_counts_the_replicas_of_all_ranges_at_any_node() {
    let cluster = &mut cut_cluster();
    for node in 1..=3 {
        assert_eq!(run(cluster, node, "SET z 1; WAIT 2 1000"), ":2");
        assert_eq!(run(cluster, node, "MSET a 1 z 1; WAITAOF 1 2 0"), "*2 :1 :2");
    }
    // Only range 4 lags, at node 2. What its leader has told so far does not count.
    cluster.withholds =
        |_, to, method, body| (to, method) == (2, dstore_node::RAFT_METHOD) && body.starts_with(&[8, 4]);
    assert_eq!(run(cluster, 3, "SET z 2; WAIT 1 0"), ":1");
    assert_eq!(run(cluster, 3, "SET z 3; WAIT 2 100"), ":1");
    begin(cluster, 3, "WAIT 2 0");
    cluster.pass(10);
    assert!(cluster.take_replies(3).is_empty());
    heal(cluster);
    assert_eq!(replies(cluster, 3, 1), [":2"]);
}

#[test]
fn a_gateway_whose_clock_is_ahead_expires_no_key_early() {
    let cluster = &mut cut_cluster();
    cluster.machine(3).ahead = std::time::Duration::from_millis(1500);
    cluster.pass(300);
    assert_eq!(run(cluster, 1, "SET b owner PX 1000"), "+OK");
    assert_eq!(run(cluster, 3, "MSET a 1 z 1"), "+OK");
    assert_eq!(run(cluster, 1, "GET b"), "$5 owner");
}

#[test]
fn a_gateway_whose_clock_is_behind_shortens_no_lifetime() {
    let cluster = &mut cut_cluster();
    (1..=2).for_each(|node| cluster.machine(node).ahead = std::time::Duration::from_millis(1500));
    cluster.pass(300);
    assert_eq!(run(cluster, 3, "MULTI; SET a owner PX 1000; SET z 1; EXEC"), "*2 +OK +OK");
    assert_eq!(run(cluster, 1, "GET a"), "$5 owner");
}

#[test]
fn a_node_that_lags_refuses_nothing_for_the_size_of_deleted_keys() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, &format!("SET a {}; COPY a b", "x".repeat(3_000_000)));
    cluster.pass(20);
    cluster.delay(1, 3);
    assert_eq!(run(cluster, 1, "DEL a b"), ":2");
    begin(cluster, 3, "MULTI; COPY a y; COPY b z; EXEC");
    cluster.end_delay();
    assert_eq!(replies(cluster, 3, 4)[3], "*2 :0 :0");
}
