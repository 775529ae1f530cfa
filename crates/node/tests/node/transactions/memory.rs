//! What large transactions keep in memory, and what they move between nodes. Node 3 coordinates.

use super::fetches::{fill, many};
use super::large::{deliver_until, user_records};
use super::*;
use crate::driver::limits;

/// Work on the values of [`fill`] is long, and spills after 10 KiB.
fn small() -> NodeLimits {
    NodeLimits { read_bytes_max: 10_000, fetched_bytes_max: 20 << 10, staged_records_max: 300, ..limits() }
}

fn used_bytes(cluster: &Cluster, node: u64) -> usize {
    cluster.machines[&node].node.replies().used_bytes()
}

/// The request for a script that declares keys of two ranges.
fn script(code: &str) -> String {
    format!("EVAL {} 2 a z", code.replace(' ', "\t"))
}

#[test]
fn spilled_values_equal_those_that_are_built_in_memory() {
    let (fields, copy) = (many("f#", 2000), "redis.call('copy','as','z','replace')");
    let requests = [
        "COPY kl z; LRANGE z 0 -1",
        "COPY kl kk; RENAME kk k; MOVE k 1; SELECT 1; LRANGE k 0 -1",
        &format!("COPY ah z REPLACE; HMGET z {fields}"),
        "COPY kz z REPLACE; ZRANGE z 0 -1 WITHSCORES",
        "COPY kx z REPLACE; XREADGROUP GROUP g c STREAMS z >",
        "COPY kt z REPLACE; GET z",
        "BITOP OR z kt b1; GET z",
        &format!("SADD zs {}; SUNIONSTORE z as zs as", many("m#0", 900)),
        "SORT z ALPHA",
        "SDIFFSTORE z z zs",
        "SINTERSTORE z z as; SORT z ALPHA",
        "ZUNIONSTORE z 2 kz zs; ZRANGESTORE a z 5 -5; ZRANGE a 0 -1 WITHSCORES",
        "SORT kl ALPHA STORE z; LRANGE z 0 -1",
        "SORT kl BY nosort DESC LIMIT 3 1500 STORE z; LRANGE z 0 -1",
        "SORT as BY nosort DESC STORE z; LRANGE z 0 -1",
        "SORT kz BY ah->* STORE z; LRANGE z 0 -1",
        &format!("RPUSH zn {}; SORT zn DESC LIMIT -1 -1 STORE z; LRANGE z 0 -1", many("# -#.5 #0", 400)),
        "SORT zn BY b* ALPHA DESC GET # GET b* STORE z; LRANGE z 0 -1",
        "MULTI; SORT kl STORE z; LLEN z; EXEC",
        "ZUNIONSTORE z 3 kz as kz WEIGHTS -1 7 0.5 AGGREGATE MAX; ZRANGE z 0 -1 WITHSCORES",
        "ZINTERSTORE z 2 kz zs WEIGHTS 0 2; ZRANGE z 0 -1 WITHSCORES",
        "ZDIFFSTORE z 2 kz zs; ZRANGESTORE z z 1900 5 BYSCORE REV LIMIT 9 1500; ZRANGE z 0 -1 WITHSCORES",
        "OBJECT ENCODING z",
        "ZDIFFSTORE z 2 kz as; EXISTS z",
        // Later commands read, change, copy and delete what has spilled.
        "MULTI; COPY kz z REPLACE; ZPOPMAX z 300; ZADD z 7.5 m900; ZRANK z m1000; COPY z a REPLACE; ZREM a m3; EXEC",
        "ZUNION 2 a z WITHSCORES",
        "MULTI; COPY kl z REPLACE; RPOP z 700; LSET z 600 x; RENAME z a; KEYS ?; LRANGE a 0 -1; EXEC",
        "MULTI; COPY ah z; HDEL z f1; HSET z f2 new; COPY kt y; APPEND y !; GETRANGE y -9 -1; DEL y; EXEC",
        &format!("HMGET z {fields}"),
        &format!("MULTI; {}; SREM z m2; SORT z ALPHA; EXEC", script(&format!("{copy} redis.call('srem','z','m1')"))),
        // The script's changes are too large, so what has spilled is discarded with the MULTI.
        &format!(
            "MULTI; {}; SUNIONSTORE z zs; EXEC",
            script(&format!("{copy} local m=('x'):rep(2^20) for i=1,260 do redis.call('publish','c',m) end"))
        ),
        "SORT z ALPHA",
        // New values are deferred behind a flush.
        "MULTI; FLUSHDB; SELECT 1; COPY k z DB 0; SELECT 0; LPOP z 500; EXEC",
        "LRANGE z 0 -1",
    ];
    let (whole, mut one_range) = (&mut Cluster::of_three(), Cluster::with_limits(small(), &[], &NODES));
    (1..=3).for_each(|node| one_range.back(node));
    one_range.pass(400);
    fill(whole);
    let expected = requests.map(|lines| run(whole, 3, lines));
    for cluster in &mut [one_range, cut_cluster_with(small()), spread::cut_cluster_with(small())] {
        fill(cluster);
        for (lines, expected) in requests.iter().zip(&expected) {
            let reply = run(cluster, 3, lines);
            let error = reply.starts_with('-').then(|| &reply[..10]);
            assert!(
                reply == *expected && error == lines.contains("publish").then_some("-EXECABORT"),
                "{lines:.99}: {reply:.200}, not {expected:.200}"
            );
        }
        run(cluster, 3, "DEL z; SELECT 1; DEL k");
        cluster.until("no record is left", |cluster| user_records(cluster) == 0);
        assert_eq!([1, 2, 3].map(|node| used_bytes(cluster, node)), [0; 3]);
    }
}

#[test]
fn a_staged_copy_holds_little_memory_and_outlasts_a_slow_disk() {
    let cluster = &mut cut_cluster_with(small());
    run(cluster, 1, &format!("RPUSH a {}", many(&"x".repeat(1000), 2000)));
    withhold_steps(cluster);
    begin(cluster, 3, "COPY a z");
    let steps = deliver_until(cluster, |action| matches!(action, Action::Stage(_)));
    assert!((10_000..100_000).contains(&used_bytes(cluster, 3)), "{}", used_bytes(cluster, 3));
    cluster.machine(3).reads_stand_still = true;
    heal(cluster);
    deliver(cluster, 1, &steps);
    cluster.pass(10 * ELECTION_TIMEOUT);
    assert_eq!((cluster.take_replies(3).len(), cluster.machine(3).readings.len()), (0, 1));
    cluster.read(3);
    assert_eq!(replies(cluster, 3, 1), [":1"]);
    assert!(run(cluster, 2, "LRANGE z 0 -1") == run(cluster, 2, "LRANGE a 0 -1"));
}

#[test]
fn copies_stay_in_memory_when_their_file_is_full() {
    let (cluster, value) = (&mut cut_cluster_with(small()), "x".repeat(3_000_000));
    run(cluster, 1, &format!("SET a {value}"));
    assert_eq!(run(cluster, 3, &script("for i=1,30 do redis.call('copy','a','z','replace') end return 1")), ":1");
    assert!(run(cluster, 2, "GET z") == format!("$3000000 {value}"));
}

#[test]
fn messages_wait_for_memory_and_count_until_they_are_published() {
    let cluster = &mut cut_cluster();
    let all = cluster.machines[&3].node.replies().charge(limits().replies_bytes_max);
    let code = "redis.call('mset','a',1,'z',1) for i=1,30 do redis.call('publish','c',('x'):rep(1e5)) end return 1";
    begin(cluster, 3, &script(code));
    cluster.pass(ELECTION_TIMEOUT);
    assert!(cluster.take_replies(3).is_empty());
    withhold_steps(cluster);
    drop(all);
    let steps = deliver_until(cluster, |action| matches!(action, Action::Prepare(_)));
    assert!(used_bytes(cluster, 3) >= 3_000_000);
    heal(cluster);
    deliver(cluster, 1, &steps);
    assert_eq!((replies(cluster, 3, 1), used_bytes(cluster, 3)), (vec![":1".to_owned()], 0));
}

/// The last reply to requests of node 3, and the bytes that node 1 has sent for their transactions. An old leader knows no stubs.
fn run_counted(cluster: &mut Cluster, lines: &str, is_leader_old: bool) -> (String, usize) {
    cluster.withholds = |_, _, method, _| method == TRANSACT;
    begin(cluster, 3, lines);
    let (mut all, mut bytes) = (Vec::new(), 0);
    for _ in 0..5000 {
        let Some(body) = (!cluster.withheld.is_empty()).then(|| cluster.withheld.remove(0)) else {
            all.extend(cluster.take_replies(3));
            if all.len() == lines.split("; ").count() {
                heal(cluster);
                return (all.pop().unwrap(), bytes);
            }
            cluster.pass(1);
            continue;
        };
        let mut envelope = Envelope::decode(body.clone()).unwrap();
        for fetch in envelope.fetches.iter_mut().filter(|_| is_leader_old) {
            fetch.takes_stubs.clear();
            fetch.scans.iter_mut().for_each(|scan| scan.takes_stubs = false);
        }
        if envelope.pages.is_empty() && envelope.answers.is_empty() {
            cluster.say(3, 1, (TRANSACT, envelope.encode_to_vec().into()));
        } else {
            bytes += body.len();
            cluster.say(1, 3, (TRANSACT, body));
        }
    }
    panic!("no reply to {lines}");
}

fn set_values(cluster: &mut Cluster) {
    let (value, elements) = ("v".repeat(50_000), many(&"e".repeat(5_000), 20));
    run(cluster, 1, &format!("DEL k; RPUSH k {elements}; MSET a {value} b {value} y {value} z {value}"));
}

#[test]
fn commands_that_need_names_or_sizes_move_no_values() {
    let (cluster, whole) = (&mut spread::cut_cluster(), &mut Cluster::of_three());
    let commands = "EXISTS a k z; TOUCH a z; TYPE a; STRLEN a; TTL a; PEXPIRETIME a; LLEN k; DEL a k z; UNLINK a z; MSET a 1 k 1 z 1; \
        MSETNX a 1 z 1; SET a 1 XX; SETEX a 99 1; KEYS *; SCAN 0; DBSIZE; KV.RANGE a zz KEYSONLY";
    for command in commands.split("; ") {
        let call = script(&format!("return redis.call('{}')", command.replace(' ', "','")));
        for lines in [command.to_owned(), format!("WATCH b y; MULTI; EXISTS b y; {command}; EXEC"), call] {
            set_values(whole);
            let expected = run(whole, 3, &lines);
            for is_leader_old in [true, false] {
                set_values(cluster);
                let (reply, bytes) = run_counted(cluster, &lines, is_leader_old);
                assert_eq!(reply, expected, "{lines}");
                assert!(is_leader_old || bytes < 3_000, "{lines}: {bytes} bytes");
            }
        }
    }
}

#[test]
fn a_value_is_fetched_when_a_later_command_needs_it() {
    let whole = &mut Cluster::of_three();
    for cluster in &mut [spread::cut_cluster(), spread::cut_cluster_with(small())] {
        for lines in [
            "MULTI; EXISTS a z; GET a; STRLEN z; SET z 1 GET; EXEC",
            "MULTI; KEYS *; KV.RANGE a zz; EXEC",
            "MULTI; TTL a; EXPIRE a 99; TYPE z; RENAME z b; EXEC; MGET a b",
            &script("redis.call('keys','*') return redis.call('kv.range','a','zz','limit',4,'reverse')"),
            &script("if redis.call('strlen','a')>0 then return redis.call('mget','a','z') end"),
        ] {
            set_values(whole);
            set_values(cluster);
            assert!(run(cluster, 3, lines) == run(whole, 3, lines), "{lines}");
        }
    }
}
