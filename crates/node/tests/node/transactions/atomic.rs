//! KV.ATOMIC: any error discards all writes of a request.

use super::*;

const DISCARDED: &str = "-EXECABORT Transaction discarded because of: ";
const NO_INTEGER: &str = "ERR value is not an integer or out of range";

fn remark(position: usize, name: &str) -> String {
    format!(" (KV.ATOMIC: command {position}, '{name}', failed, and nothing was done)")
}

/// A script that increments the keys `a` and `other`, publishes, and ends with `end`.
fn script(other: &str, end: &str) -> String {
    format!("EVAL redis.call('incr','a')redis.call('incr','{other}')redis.call('publish','news',1){end} 1 a")
}

/// Requests that write `a` and `other` and then fail, each with the position and the name of the failing command.
fn failing(other: &str) -> Vec<(String, usize, &'static str)> {
    let long_work = format!("for\ti=1,20000\tdo\tredis.call('hset','{other}:new',i,i)end;error('late')");
    let ends = ["error('no')", "redis.call('incr','btext')", "return{err='NO'}", "return{1,{err='NO'}}", &long_work];
    let mut requests = Vec::from_iter(ends.map(|end| (format!("KV.ATOMIC {}", script(other, end)), 1, "eval")));
    requests.extend([
        (format!("MULTI; KV.ATOMIC INCR a; INCR {other}; PUBLISH news 1; INCR btext; EXEC"), 4, "incr"),
        (format!("MULTI; KV.ATOMIC INCR a; INCR {other}; PUBLISH {:01025} 1; EXEC", 0), 3, "publish"),
        (format!("MULTI; KV.ATOMIC; PING; INCR {other}; LPUSH btext x; INCR a; EXEC"), 4, "lpush"),
        (format!("WATCH a; MULTI; KV.ATOMIC FLUSHALL; {}; EXEC", script(other, "error()")), 2, "eval"),
        (format!("MULTI; KV.ATOMIC INCR a; SELECT 1000; INCR {other}; EXEC"), 2, "select"),
        ("MULTI; KV.ATOMIC INCR a; PING too many; EXEC".to_owned(), 2, "ping"),
        (format!("MULTI; KV.ATOMIC GET {other}; LLEN btext; EXEC"), 2, "llen"),
        (format!("KV.ATOMIC TS.MADD aseries 1 1 {other} 1 1"), 1, "ts.madd"),
    ]);
    requests
}

#[test]
fn any_error_discards_writes_events_and_messages_in_one_range_and_across_ranges() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "SET btext text; TS.CREATE aseries; CONFIG SET notify-keyspace-events KEA");
    run(cluster, 3, "PSUBSCRIBE *");
    cluster.pass(100);
    for (node, other) in [(1, "b"), (2, "b"), (1, "z"), (2, "z")] {
        for (request, position, name) in failing(other) {
            let reply = run(cluster, node, &request);
            assert!(reply.starts_with('-') && reply.ends_with(&remark(position, name)), "{request}: {reply}");
            assert_eq!(reply.starts_with(DISCARDED), request.ends_with("EXEC"), "{request}: {reply}");
            assert_eq!(["DBSIZE", "TS.GET aseries"].map(|it| run(cluster, node, it)), [":2", "*0"], "{request}");
        }
    }
    cluster.pass(100);
    assert_eq!(cluster.take_replies(3), [""; 0]);
}

#[test]
fn without_an_error_or_with_a_caught_one_the_writes_stay() {
    let cluster = &mut cut_cluster();
    assert_eq!(run(cluster, 2, "MULTI; KV.ATOMIC; INCR a; INCR z; SELECT 0; EXEC"), "*4 +OK :1 :1 +OK");
    assert_eq!(run(cluster, 2, &format!("KV.ATOMIC {}", script("z", "redis.pcall('lpop','a')return(7)"))), ":7");
    assert_eq!(run(cluster, 2, "MULTI; INCR a; LPOP a; DISCARD; KV.ATOMIC INCR a"), ":3");
    assert!(run(cluster, 2, "MULTI; KV.ATOMIC; DISCARD; MULTI; INCR z; LPOP z; EXEC").starts_with("*2 :3 -WRONGTYPE"));
}

#[test]
fn a_failure_leaves_the_other_requests_of_its_batch_alone() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "SET btext text");
    let clients = [(); 12].map(|()| cluster.connect(2));
    for (at, client) in clients.into_iter().enumerate() {
        let last = if at % 2 == 0 { "INCR btext" } else { "GET btext" };
        for line in ["MULTI", "KV.ATOMIC INCR a", "INCR z", last, "EXEC"] {
            cluster.send(2, client, line);
        }
    }
    cluster.pass(200);
    assert_eq!(run(cluster, 3, "MGET a z"), "*2 $1 6 $1 6");
}

#[test]
fn with_an_id_in_either_order_a_repeat_gets_the_same_failure() {
    let cluster = &mut cut_cluster();
    let evaluation = script("z", "return(redis.call('incr','k'))");
    let starts = ["KV.ONCE 1 KV.ATOMIC", "KV.ATOMIC KV.ONCE 2 EX 90", "KV.ATOMIC; KV.ONCE 3", "KV.ONCE 4; KV.ATOMIC"];
    let multis = starts.map(|start| format!("MULTI; {start} INCR a; INCR z; INCR k; EXEC"));
    let singles = ["KV.ONCE 5 KV.ATOMIC", "KV.ATOMIC KV.ONCE 6"].map(|start| format!("{start} {evaluation}"));
    let requests = [&multis[..], &singles].concat();
    run(cluster, 1, "SET k text");
    let first = Vec::from_iter(requests.iter().map(|request| run(cluster, 1, request)));
    assert_eq!(first[0], format!("{DISCARDED}{NO_INTEGER}{}", remark(3, "incr")));
    assert!(first.iter().all(|reply| reply.contains(NO_INTEGER)), "{first:?}");
    run(cluster, 1, "DEL k");
    assert_eq!(Vec::from_iter(requests.iter().map(|request| run(cluster, 2, request))), first);
    assert_eq!(run(cluster, 1, "DBSIZE"), ":0");
    assert!(run(cluster, 1, &format!("KV.ONCE 5 {evaluation}")).contains("used for another request"));
    let succeeds = "MULTI; KV.ATOMIC KV.ONCE 7 INCR a; EXEC";
    assert_eq!([1, 2].map(|node| run(cluster, node, succeeds)), ["*1 :1"; 2]);
}

#[test]
fn an_unknown_script_keeps_its_code_and_leaves_the_id_free() {
    let cluster = &mut cut_cluster();
    let by_hash = format!("KV.ATOMIC KV.ONCE id EVALSHA {} 0", "0".repeat(40));
    assert!(run(cluster, 2, &by_hash).starts_with("-NOSCRIPT "));
    assert!(run(cluster, 2, &format!("MULTI; {by_hash}; EXEC")).starts_with(&format!("{DISCARDED}NOSCRIPT ")));
    assert_eq!(run(cluster, 2, "KV.ATOMIC KV.ONCE id EVAL return(1) 0"), ":1");
}

#[test]
fn rights_and_keys_are_those_of_the_command() {
    let cluster = &mut cut_cluster();
    assert_eq!(run(cluster, 1, "COMMAND GETKEYS KV.ATOMIC KV.ONCE id EX 5 MSET a 1 z 2"), "*2 $1 a $1 z");
    run(cluster, 1, "ACL SETUSER app on >secret ~a +incr +decr +eval +multi +exec");
    cluster.pass(10);
    assert!(run(cluster, 1, "ACL DRYRUN app KV.ATOMIC INCR z").contains("no permissions to access the 'z' key"));
    let app = cluster.connect(2);
    let as_app = |cluster: &mut Cluster, lines: &str| {
        Vec::from_iter(lines.split("; ").map(|line| cluster.request(2, app, line))).pop().unwrap()
    };
    assert_eq!(as_app(cluster, "AUTH app secret; KV.ATOMIC INCR a"), ":1");
    assert_eq!(as_app(cluster, "KV.ATOMIC INCR z"), as_app(cluster, "INCR z"));
    let reply = as_app(cluster, &format!("MULTI; KV.ATOMIC {}; EXEC", script("k", "")));
    assert!(reply.starts_with(DISCARDED), "{reply}");
    assert!(run(cluster, 2, "ACL LOG 1").contains("lua $6 object $1 k"));
    as_app(cluster, "MULTI; KV.ATOMIC INCR a; DECR a");
    run(cluster, 1, "ACL SETUSER app -decr");
    cluster.pass(10);
    let reply = as_app(cluster, "EXEC");
    assert!(reply.starts_with(&format!("{DISCARDED}NOPERM ")) && reply.ends_with(&remark(2, "decr")), "{reply}");
    assert_eq!(run(cluster, 1, "GET a"), "$1 1");
}

#[test]
fn what_cannot_be_discarded_is_refused() {
    let cluster = &mut cut_cluster();
    for (request, error) in [
        ("KV.ATOMIC", "-ERR KV.ATOMIC needs a command"),
        ("KV.ATOMIC INCR", "-ERR wrong number of arguments for 'incr'"),
        ("KV.ATOMIC KV.ONCE", "-ERR wrong number of arguments for 'kv.once'"),
        ("KV.ATOMIC GET a", "-ERR KV.ATOMIC takes a write"),
        ("KV.ATOMIC KV.ATOMIC INCR a", "-ERR KV.ATOMIC takes a write"),
        ("KV.ATOMIC BLPOP list 0", "-ERR KV.ATOMIC does not take BLPOP"),
        ("MULTI; INCR a; KV.ATOMIC; EXEC", "-EXECABORT "),
        ("MULTI; KV.ONCE 1 KV.ATOMIC; KV.ONCE 2 INCR a; EXEC", "-EXECABORT "),
        ("MULTI; KV.ATOMIC INCR a; CONFIG SET maxmemory 1; EXEC", "-EXECABORT "),
        ("MULTI; KV.ATOMIC INCR a; CLIENT SETNAME x; EXEC", "-EXECABORT "),
    ] {
        let reply = run(cluster, 2, request);
        assert!(reply.starts_with(error), "{request}: {reply}");
    }
    assert_eq!(run(cluster, 1, "DBSIZE"), ":0");
}

#[test]
fn it_is_refused_until_the_upgrade_is_final() {
    let cluster = &mut cut_cluster_with(NodeLimits { level_max: dstore_node::LEVEL_MIN, ..crate::driver::limits() });
    assert!(run(cluster, 2, "KV.ATOMIC INCR a").contains("KV.ATOMIC works once the upgrade is final"));
    assert!(run(cluster, 2, "MULTI; KV.ATOMIC; INCR a; EXEC").starts_with("-EXECABORT "));
    assert_eq!(run(cluster, 1, "DBSIZE"), ":0");
}
