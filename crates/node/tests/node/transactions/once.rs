//! KV.ONCE: a request runs at most once, and its repeats get the first reply.

use super::*;

/// Increments its declared key and an undeclared one.
const SCRIPT: &str = "return{redis.call('incr',KEYS[1]),redis.call('incr',ARGV[1])}";

/// Requests within a range and across ranges, each with its reply on an empty cluster.
fn requests() -> [(String, &'static str); 8] {
    [
        ("KV.ONCE 1 INCR a".to_owned(), ":1"),
        ("KV.ONCE 2 EX 900 RPUSH list x y".to_owned(), ":2"),
        ("KV.ONCE 3 LPOP list".to_owned(), "$1 x"),
        ("KV.ONCE 4 LMOVE list zlist LEFT LEFT".to_owned(), "$1 y"),
        ("MULTI; KV.ONCE 5 INCR a; INCR z; EXEC".to_owned(), "*2 :2 :1"),
        ("MULTI; KV.ONCE 6 SELECT 1; INCR k; GET k; EXEC".to_owned(), "*3 +OK :1 $1 1"),
        (format!("KV.ONCE 7 EVAL {SCRIPT} 1 z a"), "*2 :2 :3"),
        (format!("KV.ONCE 8 EVAL {SCRIPT} 1 k l"), "*2 :1 :1"),
    ]
}

/// Sends all [`requests`] through a node, and checks that they have taken effect once.
#[track_caller]
fn assert_run_once(cluster: &mut Cluster, node: u64) {
    for (request, reply) in requests() {
        let last = run(cluster, node, &request);
        assert!(last.ends_with(reply), "{request}: {last}");
    }
    assert_eq!(run(cluster, node, "MGET a k l z"), "*4 $1 3 $1 1 $1 1 $1 2");
    assert_eq!(run(cluster, node, "EXISTS list"), ":0");
}

fn stat(cluster: &mut Cluster, node: u64, name: &str) -> u64 {
    let info = run(cluster, node, "INFO stats");
    info.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix(':')).unwrap().parse().unwrap()
}

#[test]
fn a_repeat_gets_the_first_reply_at_any_node_and_after_a_failover_a_split_and_a_merge() {
    let cluster = &mut cut_cluster();
    (1..=3).for_each(|node| assert_run_once(cluster, node));
    assert_eq!([1, 2, 3].map(|node| stat(cluster, node, "dstore_receipts_replayed")), [0, 8, 8]);
    lead_at(cluster, 2);
    assert_run_once(cluster, 3);
    for name in ["a", "l", "z"] {
        split(cluster, name);
        assert_run_once(cluster, 1);
    }
    for name in ["l", "h", "z", "p", "a"] {
        merge(cluster, name);
        assert_run_once(cluster, 2);
    }
    cluster.pass(400);
    assert_eq!([1, 2, 3].map(|node| stat(cluster, node, "dstore_receipts")), [8; 3]);
}

#[test]
fn copies_that_are_under_way_together_run_once() {
    let cluster = &mut cut_cluster();
    for (request, reply) in requests() {
        for node in [1, 1, 2, 3] {
            let client = cluster.connect(node);
            request.split("; ").for_each(|line| cluster.send(node, client, line));
        }
        for (node, copies) in [(1, 2), (2, 1), (3, 1)] {
            let all = replies(cluster, node, copies * request.split("; ").count());
            assert_eq!(all.iter().filter(|it| *it == reply).count(), copies, "{request}: {all:?}");
        }
    }
    assert_run_once(cluster, 1);
}

#[test]
fn a_receipt_takes_no_log_entry_and_no_message() {
    let cost = |request: &str| {
        let cluster = &mut cut_cluster();
        let before = (entries(cluster), cluster.messages);
        run(cluster, 2, request);
        cluster.pass(100);
        (entries(cluster) - before.0, cluster.messages - before.1)
    };
    assert_eq!(cost("KV.ONCE id INCR a"), cost("INCR a"));
    assert_eq!(cost("MULTI; KV.ONCE id INCR a; INCR z; EXEC"), cost("MULTI; INCR a; INCR z; EXEC"));
    assert_eq!(cost("KV.ONCE id MSET a 1 z 1"), cost("MSET a 1 z 1"));
    assert_eq!(cost(&format!("KV.ONCE id EVAL {SCRIPT} 1 k l")), cost(&format!("EVAL {SCRIPT} 1 k l")));
}

#[test]
fn a_node_that_has_lost_unflushed_data_in_a_crash_lets_a_repeat_wait() {
    let cluster = &mut cut_cluster();
    assert_run_once(cluster, 2);
    cluster.lose_power(2, "two:1", true, 1);
    let client = cluster.connect(2);
    cluster.send(2, client, "KV.ONCE 1 INCR a");
    cluster.back(2);
    assert_eq!(replies(cluster, 2, 1), [":1"]);
}

#[test]
fn a_request_that_changed_nothing_or_failed_keeps_its_reply() {
    let cluster = &mut cut_cluster();
    let requests = ["KV.ONCE 1 LPOP list", "KV.ONCE 2 INCR text", "KV.ONCE 3 SET text new NX"];
    run(cluster, 1, "SET text word");
    let first = requests.map(|request| run(cluster, 1, request));
    assert_eq!(first, ["$-1", "-ERR value is not an integer or out of range", "$-1"]);
    run(cluster, 1, "RPUSH list x; DEL text");
    assert_eq!(requests.map(|request| run(cluster, 2, request)), first);
    assert_eq!([run(cluster, 1, "LLEN list"), run(cluster, 1, "EXISTS text")], [":1", ":0"]);
}

#[test]
fn a_repeat_has_the_protocol_of_its_connection() {
    let cluster = &mut cut_cluster();
    assert_eq!(run(cluster, 1, "KV.ONCE id ZINCRBY a 1.5 m"), "$3 1.5");
    assert_eq!(run(cluster, 2, "HELLO 3; KV.ONCE id ZINCRBY a 1.5 m"), ",1.5");
}

#[test]
fn receipts_are_no_keys_and_outlast_a_flush() {
    let cluster = &mut cut_cluster();
    assert_eq!(run(cluster, 1, "KV.ONCE 1 INCR a; DBSIZE"), ":1");
    assert_eq!(run(cluster, 1, "KEYS *"), "*1 $1 a");
    assert_eq!(run(cluster, 2, "KV.ONCE 2 FLUSHALL"), "+OK");
    assert_eq!(run(cluster, 3, "KV.ONCE 1 INCR a; SET z 1; KV.ONCE 2 FLUSHALL; MGET a z"), "*2 $-1 $1 1");
}

#[test]
fn a_receipt_answers_before_a_failed_watch_and_a_full_database() {
    let cluster = &mut cut_cluster();
    for (id, keys) in [(1, ["a", "b"]), (2, ["k", "z"])] {
        let multi = format!("MULTI; KV.ONCE {id} INCR {}; INCR {}; EXEC", keys[0], keys[1]);
        let after_change = |cluster: &mut Cluster, watched: &str| {
            run(cluster, 2, &format!("WATCH {watched}; SET {watched} 1; {multi}"))
        };
        assert_eq!(after_change(cluster, "c"), "*-1");
        assert_eq!(run(cluster, 2, &multi), "*2 :1 :1");
        assert_eq!(["c", "zz"].map(|watched| after_change(cluster, watched)), ["*2 :1 :1"; 2]);
    }
    assert_eq!(run(cluster, 1, "KV.ONCE 3 INCR a"), ":2");
    run(cluster, 1, "CONFIG SET maxmemory 1");
    cluster.pass(400);
    assert!(run(cluster, 2, "KV.ONCE 4 INCR a").starts_with("-OOM "));
    let script = format!("KV.ONCE 5 EVAL {SCRIPT} 1 x y");
    assert!(run(cluster, 2, &script).starts_with("-OOM "));
    assert_eq!(run(cluster, 2, "KV.ONCE 3 INCR a"), ":2");
    assert_eq!(run(cluster, 2, "MULTI; KV.ONCE 2 INCR k; INCR z; EXEC"), "*2 :1 :1");
    run(cluster, 1, "CONFIG SET maxmemory 0");
    cluster.pass(400);
    assert_eq!(run(cluster, 2, "KV.ONCE 4 INCR a"), ":3");
    assert_eq!(run(cluster, 2, &script), "*2 :1 :1");
}

#[test]
fn a_script_is_the_same_request_by_its_text_and_by_its_hash() {
    let cluster = &mut cut_cluster();
    let hash = run(cluster, 1, &format!("SCRIPT LOAD {SCRIPT}")).replace("$40 ", "");
    run(cluster, 1, "SCRIPT FLUSH");
    let by_hash = format!("KV.ONCE id EVALSHA {hash} 1 a z");
    assert!(run(cluster, 2, &by_hash).starts_with("-NOSCRIPT "));
    assert_eq!(run(cluster, 2, &format!("KV.ONCE id EVAL {SCRIPT} 1 a z")), "*2 :1 :1");
    run(cluster, 1, "SCRIPT FLUSH");
    assert_eq!(run(cluster, 3, &by_hash), "*2 :1 :1");
}

#[test]
fn each_user_has_own_ids_and_needs_the_rights_of_the_command() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "ACL SETUSER app on >secret ~a +incr +get +eval_ro +multi +exec");
    cluster.pass(10);
    let as_app = |cluster: &mut Cluster, lines: &str| run(cluster, 2, &format!("AUTH app secret; {lines}"));
    assert_eq!(run(cluster, 2, "KV.ONCE id INCR a"), ":1");
    assert_eq!([(); 2].map(|()| as_app(cluster, "KV.ONCE id INCR a")), [":2"; 2]);
    assert_eq!(as_app(cluster, "KV.ONCE 2 INCR z"), as_app(cluster, "INCR z"));
    assert_eq!(as_app(cluster, "KV.ONCE 2 DECR a"), as_app(cluster, "DECR a"));
    assert_eq!(as_app(cluster, "MULTI; KV.ONCE 2; INCR a; EXEC"), "*2 +OK :3");
    let reads = ["MULTI; KV.ONCE 3 GET a; EXEC", "KV.ONCE 4 EVAL_RO return(1) 0"];
    assert!(reads.iter().all(|read| as_app(cluster, read).contains("NOPERM a request that only reads")));
    run(cluster, 1, "ACL SETUSER app -incr +kv.once");
    cluster.pass(10);
    assert!(as_app(cluster, "KV.ONCE id INCR a").starts_with("-NOPERM "));
    assert_eq!(reads.map(|read| as_app(cluster, read)), ["*1 $1 3", ":1"]);
}

#[test]
fn keys_statistics_and_events_are_those_of_the_command() {
    let cluster = &mut cut_cluster();
    assert_eq!(run(cluster, 1, "COMMAND GETKEYS KV.ONCE id EX 5 MSET a 1 z 2"), "*2 $1 a $1 z");
    run(cluster, 1, "CONFIG SET notify-keyspace-events E$ slowlog-log-slower-than 0");
    run(cluster, 3, "SUBSCRIBE __keyevent@0__:incrby");
    cluster.pass(100);
    run(cluster, 1, "KV.ONCE id INCR a; KV.ONCE id INCR a");
    cluster.pass(100);
    assert_eq!(cluster.take_replies(3), ["*3 $7 message $21 __keyevent@0__:incrby $1 a"]);
    let stats = run(cluster, 1, "INFO commandstats");
    assert!(stats.contains("cmdstat_incr:calls=2,") && !stats.contains("kv.once"), "{stats}");
}

#[test]
fn the_budget_refuses_new_requests_until_receipts_expire() {
    let cluster = &mut cut_cluster();
    assert_eq!(run(cluster, 1, "CONFIG SET receipts-max-bytes 200"), "+OK");
    for (id, key) in ["a", "k", "z"].into_iter().enumerate() {
        assert_eq!(run(cluster, 1, &format!("KV.ONCE {id} EX 20 INCR {key}")), ":1");
    }
    lead_at(cluster, 2);
    cluster.pass(400);
    assert_eq!(stat(cluster, 3, "dstore_receipts"), 3);
    let full = "-OOM not executed: the receipts of KV.ONCE have reached 'receipts-max-bytes'";
    assert_eq!(["KV.ONCE new INCR a", "KV.ONCE 0 INCR a", "INCR a"].map(|it| run(cluster, 3, it)), [full, ":1", ":2"]);
    cluster.pass(2500);
    assert_eq!(["dstore_receipts", "dstore_receipts_bytes"].map(|name| stat(cluster, 3, name)), [0, 0]);
    assert_eq!(["KV.ONCE new INCR a", "KV.ONCE 0 INCR a"].map(|it| run(cluster, 3, it)), [":3", ":4"]);
}

#[test]
fn what_cannot_be_repeated_safely_is_refused_and_changes_nothing() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "SETRANGE large 1100000 x; KV.ONCE used INCR a");
    let long_id = format!("KV.ONCE {} INCR a", "i".repeat(129));
    for (request, error) in [
        ("KV.ONCE", "-ERR wrong number of arguments for 'kv.once'"),
        ("KV.ONCE id", "-ERR KV.ONCE needs a command"),
        ("KV.ONCE id INCR", "-ERR wrong number of arguments for 'incr'"),
        ("KV.ONCE id NOTHING a", "-ERR unknown command"),
        (&long_id, "-ERR the id of KV.ONCE must have 1 to 128 bytes"),
        ("KV.ONCE id EX 0 INCR a", "-ERR invalid expire time"),
        ("KV.ONCE id EX 2592001 INCR a", "-ERR invalid expire time"),
        ("KV.ONCE id EX soon INCR a", "-ERR value is not an integer"),
        ("KV.ONCE id GET a", "-ERR KV.ONCE takes a write, a script or a function, and GET is none of these"),
        ("KV.ONCE id KV.ONCE id INCR a", "-ERR KV.ONCE takes a write"),
        ("KV.ONCE id BLPOP list 0", "-ERR KV.ONCE does not take BLPOP"),
        ("KV.ONCE used DECR a", "-ERR not executed: this id of KV.ONCE was used for another request"),
        ("KV.ONCE id GETDEL large", "-ERR not executed: KV.ONCE stores replies of up to 1 MiB"),
        ("MULTI; KV.ONCE id INCR a; GET large; EXEC", "-ERR not executed: KV.ONCE stores replies of up to 1 MiB"),
        ("MULTI; KV.ONCE id EXEC; INCR a; EXEC", "-EXECABORT "),
        ("MULTI; INCR a; KV.ONCE id INCR a; EXEC", "-EXECABORT "),
        ("MULTI; KV.ONCE id INCR a; CONFIG SET maxmemory 1; EXEC", "-EXECABORT "),
    ] {
        let reply = run(cluster, 2, request);
        assert!(reply.starts_with(error), "{request}: {reply}");
    }
    assert_eq!(["GET a", "EXISTS large"].map(|it| run(cluster, 1, it)), ["$1 1", ":1"]);
}
