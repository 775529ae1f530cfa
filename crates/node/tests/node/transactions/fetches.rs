//! Evaluations that fetch their records. Node 3 has no replica, and node 1 leads all ranges.

use dstore_node::ReshapeKind;
use dstore_testkit::babble::Babble;
use dstore_transaction::messages::fetch::{Fetch, Page};

use super::spread::{cut_cluster, cut_cluster_with};
use super::*;
use crate::driver::limits;

/// Pages have 4 KiB, and a long evaluation spills after five.
fn with_small_pages() -> Cluster {
    cut_cluster_with(NodeLimits { portion_bytes_max: 16 << 10, fetched_bytes_max: 20 << 10, ..limits() })
}

/// Repeats a text, with a number in place of `#`.
pub(super) fn many(text: &str, count: usize) -> String {
    Vec::from_iter((0..count).map(|number| text.replace('#', &number.to_string()))).join(" ")
}

/// The last reply to requests of node 3, and the pages that they took. `between` runs before each message with fetches arrives.
pub(super) fn relay(
    cluster: &mut Cluster,
    lines: &str,
    mut between: impl FnMut(&mut Cluster, &[Fetch]),
) -> (String, Vec<Page>) {
    cluster.withholds = |_, _, method, body| {
        method == TRANSACT && Envelope::decode(body).is_ok_and(|it| it.fetches.len() + it.pages.len() > 0)
    };
    begin(cluster, 3, lines);
    let (mut all, mut pages) = (Vec::new(), Vec::new());
    for _ in 0..5000 {
        if cluster.withheld.is_empty() {
            cluster.pass(1);
        }
        for body in std::mem::take(&mut cluster.withheld) {
            let envelope = Envelope::decode(body.clone()).unwrap();
            if envelope.pages.is_empty() {
                between(cluster, &envelope.fetches);
                cluster.say(3, 1, (TRANSACT, body));
            } else {
                cluster.say(1, 3, (TRANSACT, body));
            }
            pages.extend(envelope.pages);
        }
        all.extend(cluster.take_replies(3));
        if all.len() == lines.split("; ").count() {
            heal(cluster);
            return (all.pop().unwrap(), pages);
        }
    }
    panic!("no reply");
}

pub(super) fn fill(cluster: &mut Cluster) {
    let collections = [
        ("HSET ah", "f# #"),
        ("SADD as", "m#"),
        ("ZADD kz", "# m#"),
        ("RPUSH kl", "a-longer-element-#"),
        ("MSET", "b# #"),
    ];
    for (start, each) in collections {
        assert!(!run(cluster, 1, &format!("{start} {}", many(each, 2000))).starts_with('-'));
    }
    run(cluster, 1, "EVAL for\ti=1,500\tdo\tredis.call('xadd',KEYS[1],i,'f',i)end 1 kx");
    run(cluster, 1, "XGROUP CREATE kx g 0; SETRANGE kt 300000 end; SETRANGE kt 100000 middle");
}

#[test]
fn commands_on_large_values_answer_as_on_one_range() {
    let requests = "HMGET ah f1 f1999 none; HINCRBY ah f7 3; HDEL ah f1 f2 none; HSET ah f3 x new y; HLEN ah; \
        HEXPIRE ah 1000 FIELDS 1 f9; HPERSIST ah FIELDS 2 f9 f8; SMISMEMBER as m5 none; SMOVE as zs m5; SINTERCARD 2 as zs; \
        SORT as ALPHA LIMIT 700 3; ZRANK kz m1234; ZADD kz 5.5 m900 7 new; ZRANGE kz 3 9; ZREVRANGE kz 0 -1; ZPOPMAX kz 300; \
        ZREMRANGEBYSCORE kz 100 700; ZCOUNT kz 50 900; ZINTERSTORE zi 2 kz as; ZRANGE zi 0 -1 WITHSCORES; LINDEX kl 1000; \
        LSET kl 900 x; LINSERT kl BEFORE x y; LREM kl -1 x; RPOP kl 500; LTRIM kl 450 -2; LRANGE kl 0 -1; XREVRANGE kx 400 3; \
        XREADGROUP GROUP g c COUNT 250 STREAMS kx >; XACK kx g 7 200; XPENDING kx g; XDEL kx 150; XTRIM kx MAXLEN 120; \
        XADD kx 900 f v; XRANGE kx - +; GETRANGE kt 99999 100010; APPEND kt more; BITCOUNT kt; KV.RANGE a zz KEYSONLY; \
        KV.RANGE b99 zz REVERSE; RENAME ah zh; HGET zh f7; KEYS ??; DEL kz; KEYS *99*; DBSIZE";
    for (cut, cold_one_in) in [(&mut cut_cluster(), 0), (&mut with_small_pages(), 3)] {
        let whole = &mut Cluster::of_three();
        fill(cut);
        fill(whole);
        cut.machines.values().for_each(|machine| machine.engine.set_cold(cold_one_in, 1, false));
        let blocks = requests.split("; ").map(|line| format!("MULTI; GET z; {line}; GET a; EXEC"));
        for lines in blocks.chain(["KEYS *", "KEYS ??", "KV.RANGE a zz"].map(String::from)) {
            assert!(run(cut, 3, &lines) == run(whole, 3, &lines), "{lines}");
        }
    }
}

#[test]
fn a_scan_finds_all_keys_and_random_draws_come_to_an_end() {
    let cluster = &mut cut_cluster();
    fill(cluster);
    let (mut cursor, mut found) = ("0".to_owned(), std::collections::BTreeSet::new());
    while cursor != "0" || found.is_empty() {
        let reply = run(cluster, 3, &format!("SCAN {cursor} COUNT 150"));
        let mut words = reply.split(' ').filter(|word| !word.starts_with(['*', '$'])).map(String::from);
        cursor = words.next().unwrap();
        found.extend(words);
    }
    assert_eq!(found.len(), 2006);
    (0..5).for_each(|_| assert!(found.contains(run(cluster, 3, "RANDOMKEY").split(' ').nth(1).unwrap())));
    assert!(run(cluster, 3, "MULTI; SPOP as 5; ZRANDMEMBER kz 3; SCARD as; EXEC").ends_with(":1995"));
}

#[test]
fn members_with_tombstones_are_gone_for_other_nodes_too() {
    let mut limits = NodeLimits { level_max: dstore_node::LEVEL_MIN, ..limits() };
    limits.commands.rewritten_page_bytes_max = 1_000;
    let cluster = &mut cut_cluster_with(limits);
    assert_eq!(run(cluster, 1, &format!("SADD as {}; SREM as {}", many("m#", 500), many("m#", 497))), ":497");
    let lines = format!("MULTI; SREM as {}; SUNIONSTORE z as; SISMEMBER as m7; EXEC", many("m#", 498));
    assert_eq!(relay(cluster, &lines, |_, _| {}).0, "*3 :1 :2 :0");
}

#[test]
fn hashes_that_are_written_whole_are_changed_from_other_nodes() {
    let mut limits = NodeLimits { level_max: dstore_node::LEVEL_MIN, ..limits() };
    limits.commands.rewritten_page_bytes_max = 1_000;
    let (cluster, text) = (&mut cut_cluster_with(limits), "x".repeat(3_000));
    for name in ["a", "b", "k", "y", "z"] {
        assert_eq!(run(cluster, 1, &format!("HSET {name} views 1 text {text}")), ":2");
    }
    // All changes after the first exceed the limit, so the later commands read spilled records.
    let changes = format!("HINCRBY a views 1; HINCRBY z views 2; HINCRBY z views 3; HSET k views 7 text {text}");
    let lines =
        format!("MULTI; {changes}; HINCRBY k views 1; EXPIRE b 900; RENAME b x; HSET y views 9 text {text}; EXEC");
    assert_eq!(run(cluster, 3, &lines), "*8 :2 :3 :6 :0 :8 :1 +OK :0");
    for (name, views) in [("a", 2), ("z", 6), ("k", 8), ("x", 1), ("y", 9)] {
        assert_eq!(run(cluster, 3, &format!("HMGET {name} views text")), format!("*2 $1 {views} $3000 {text}"));
    }
}

#[test]
fn few_pages_and_bytes_are_fetched() {
    // A member comes with those that share its record.
    let member_bytes_max = 3_500;
    let cluster = &mut cut_cluster_with(limits());
    fill(cluster);
    let sum = "EVAL local\ts=0\tfor\ti=0,999\tdo\ts=s+redis.call('get','b'..i)end\treturn(s) 2 a z";
    for (lines, reply, pages_max, bytes_max) in [
        (format!("EXISTS z {}", many("b#", 100)), ":100", 2, 3_000),
        ("DBSIZE".into(), ":2006", 3, 300),
        ("KEYS *1999".into(), "*1 $5 b1999", 3, 500),
        ("MULTI; HMGET ah f1 f2; SISMEMBER as m3; GET z; EXEC".into(), "*3 *2 $1 1 $1 2 :1 $-1", 3, member_bytes_max),
        ("SUNIONSTORE z as".into(), ":2000", 14, 300_000),
        (sum.into(), ":499500", 70, 200_000),
    ] {
        let (got, pages) = relay(cluster, &lines, |_, _| {});
        let bytes: usize = pages.iter().map(Page::encoded_len).sum();
        assert_eq!(got, reply);
        assert!(pages.len() <= pages_max && bytes <= bytes_max, "{lines}: {} pages, {bytes} bytes", pages.len());
    }
}

#[test]
fn a_script_never_sees_records_of_two_moments() {
    let cluster = &mut cut_cluster();
    let mut rounds = 0;
    run(cluster, 1, "MSET a b b current c unused");
    let (reply, _) = relay(cluster, "EVAL return(redis.call('get',redis.call('get','a'))) 2 a z", |cluster, _| {
        rounds += 1;
        if rounds == 2 {
            run(cluster, 1, "MSET a c b unused c current");
        }
    });
    assert_eq!(reply, "$7 current");
}

#[test]
fn the_pages_of_a_sorted_set_are_read_ahead_while_other_records_are_missing() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, &format!("ZADD k {}; SADD z more {}", many("# member#", 20_000), many("member#", 20_000)));
    let (reply, pages) = relay(cluster, "ZINTERCARD 2 k z", |_, _| {});
    assert!(reply == ":20000" && pages.len() < 120, "{reply}, {} pages", pages.len());
}

#[test]
fn scripts_end_that_loop_on_a_wrong_guess_or_name_keys_after_the_time() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "SET z 1");
    assert_eq!(run(cluster, 3, "EVAL repeat\tuntil(redis.call('get','z'))return(1) 2 a z"), ":1");
    let script = "EVAL return(redis.call('incr','z'..redis.call('time')[2])) 2 a z";
    assert_eq!(relay(cluster, script, |cluster, _| cluster.pass(1)).0, ":1");
}

#[test]
fn a_long_read_is_of_one_moment_and_lets_writers_pass() {
    let (cluster, mut writes, mut waiting, mut waiting_max) = (&mut with_small_pages(), 0, 0, 0);
    run(cluster, 1, &format!("MSET a! 1 {}", many("b# #", 7000)));
    let writer = cluster.connect(1);
    let (reply, _) = relay(cluster, "KEYS *!", |cluster, _| {
        cluster.send(1, writer, ["RENAME a! c!", "RENAME c! a!"][writes % 2]);
        cluster.pass(10);
        (writes, waiting) = (writes + 1, waiting + 1 - cluster.take_replies(1).len());
        waiting_max = waiting_max.max(waiting);
    });
    assert!(reply.starts_with("*1 ") && writes > 60 && waiting_max < 10, "{reply}, {writes}, {waiting_max}");
}

#[test]
fn a_long_read_outlasts_a_restart_a_split_and_moves_of_its_range() {
    let events: [fn(&mut Cluster); 4] = [
        |cluster| {
            cluster.restart(1, "one:1", false);
            cluster.back(1);
        },
        |cluster| assert_eq!(cluster.split("b5").error, ""),
        |cluster| assert_eq!(cluster.relocate(RangeId(1), 1, 3).error, ""),
        |cluster| assert_eq!(cluster.merge("h").error, ""),
    ];
    for event in events {
        let cluster = &mut with_small_pages();
        run(cluster, 1, &format!("MSET z 1 {}", many("b# #", 1000)));
        cluster.flush();
        let (reply, _) = relay(cluster, "KEYS *", |cluster, fetches| {
            if fetches.iter().any(|fetch| fetch.number == 10) {
                heal(cluster);
                event(cluster);
            }
        });
        assert!(reply.starts_with("*1001 "), "{reply}");
    }
}

#[test]
fn long_work_ends_although_ranges_change_during_each_of_its_evaluations() {
    for request in ["KEYS *k", "EVAL redis.call('set','a',1)return(redis.call('keys','*k')) 0"] {
        let cluster = &mut cut_cluster();
        run(cluster, 1, &format!("MSET k v {}", many("k# v m# v z# v", 3000)));
        cluster.machine(3).reads_stand_still = true;
        begin(cluster, 3, request);
        let answered = [ReshapeKind::Split, ReshapeKind::Merge].repeat(20).into_iter().find_map(|kind| {
            let evaluations = std::mem::take(&mut cluster.machine(3).readings);
            cluster.ask_to_reshape(kind, "l", 0);
            cluster.pass(10);
            let now = cluster.now;
            evaluations
                .into_iter()
                .for_each(|evaluation| cluster.machine(3).node.handle_read(now, evaluation.run()).unwrap());
            cluster.pass(5);
            cluster.take_replies(3).pop()
        });
        assert_eq!(answered.as_deref(), Some("*1 $1 k"), "{request}");
    }
}

#[test]
fn a_feed_has_the_changes_of_a_child_whose_news_is_late() {
    let cluster = &mut cut_cluster();
    let begun = run(cluster, 3, "KV.WATCH k");
    let follow = format!("KV.WATCH k FROM {}", begun.split(' ').nth(2).unwrap());
    run(cluster, 1, "SET kz first");
    cluster.withholds = |_, to, method, _| to == 3 && method != TRANSACT;
    split(cluster, "km");
    run(cluster, 1, "SET kz second; SET ka third");
    begin(cluster, 3, &follow);
    heal(cluster);
    let reply = replies(cluster, 3, 1).remove(0);
    assert_eq!(reply.matches(" $3 set ").count(), 3, "{reply}");
    merge(cluster, "km");
    assert_eq!(run(cluster, 3, &follow), reply);
}

#[test]
fn a_silent_leader_fails_a_request_in_time_but_a_slow_disk_does_not() {
    let cluster = &mut with_small_pages();
    run(cluster, 1, &format!("MSET {}", many("b# #", 100)));
    cluster.withholds = |_, _, method, body| {
        method == TRANSACT
            && Envelope::decode(body).unwrap().fetches.iter().any(|fetch| fetch.subject.range == RangeId(4))
    };
    let began = cluster.now.mono;
    assert!(run(cluster, 3, "MSET y 1 z 1; EVAL return(redis.call('get','z')) 2 a z").contains("no quorum of range 4"));
    assert!(cluster.now.mono.since(began) < limits().request_timeout + 2 * limits().election_timeout);
    heal(cluster);
    cluster.machine(1).reads_stand_still = true;
    begin(cluster, 3, "KEYS *");
    cluster.pass(10 * ELECTION_TIMEOUT);
    assert_eq!((cluster.take_replies(3).len(), cluster.machine(1).readings.len()), (0, 1));
    cluster.read(1);
    assert!(replies(cluster, 3, 1)[0].starts_with("*102 "));
}

#[test]
fn work_that_waits_for_a_stalled_disk_gives_up_its_keys() {
    let cluster = &mut with_small_pages();
    run(cluster, 1, &format!("MSET{}", String::from_iter((0..3000).map(|number| format!(" z{number} v")))));
    cluster.machine(1).reads_stand_still = true;
    begin(cluster, 3, "KEYS *");
    // The writes make its first attempt fail. The next one locks all keys, and then waits for a fetch.
    let is_locked = (0..1000).any(|number| {
        let (now, machine) = (cluster.now, cluster.machine(1));
        for reading in std::mem::take(&mut machine.readings) {
            machine.node.handle_read(now, reading.run()).unwrap();
        }
        begin(cluster, 1, &format!("SET a{number} 1"));
        cluster.pass(3);
        cluster.take_replies(1).is_empty()
    });
    assert!(is_locked);
    cluster.pass(2 * ELECTION_TIMEOUT);
    assert_eq!((cluster.take_replies(1), cluster.take_replies(3).len()), (vec!["+OK".to_owned()], 0));
    cluster.read(1);
    assert!(replies(cluster, 3, 1)[0].starts_with("*3"));
}

#[test]
fn a_long_change_of_the_library_does_not_keep_all_keys_while_its_thread_stalls() {
    let cluster = &mut with_small_pages();
    run(cluster, 1, &format!("MSET {}", many("z# v", 3000)));
    cluster.machine(1).reads_stand_still = true;
    begin(cluster, 1, "MULTI; FT.CREATE i PREFIX 1 z SCHEMA t TAG; EVAL return(#redis.call('keys','z*')) 0; EXEC");
    cluster.pass(3);
    // The first evaluation shows that it must lock all keys. The second one does not end.
    let (now, machine) = (cluster.now, cluster.machine(1));
    for reading in std::mem::take(&mut machine.readings) {
        machine.node.handle_read(now, reading.run()).unwrap();
    }
    cluster.pass(5);
    begin(cluster, 3, "SET a 1");
    cluster.pass(3);
    assert!(cluster.take_replies(3).is_empty());
    cluster.pass(2 * ELECTION_TIMEOUT);
    assert_eq!(cluster.take_replies(3), ["+OK"]);
    cluster.read(1);
    assert_eq!(replies(cluster, 1, 4)[3], "*2 +OK :3000");
}

#[test]
fn a_range_that_only_a_wrong_guess_needs_may_be_down() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "SET a 1");
    cluster.withholds = |_, _, method, body| method == dstore_node::RAFT_METHOD && body.starts_with(&[8, 4]);
    cluster.pass(5 * ELECTION_TIMEOUT);
    assert_eq!(run(cluster, 3, "EVAL return(redis.call('get','a')or(redis.call('get','z'))) 2 a k"), "$1 1");
}

#[test]
fn work_may_fetch_more_than_fits_into_memory_but_not_more_than_fits_on_the_disk() {
    let cluster = &mut cut_cluster_with(NodeLimits { fetched_bytes_max: 1 << 20, ..limits() });
    run(cluster, 1, &format!("SET a {}", "x".repeat(3_000_000)));
    (0..32).for_each(|number| assert_eq!(run(cluster, 1, &format!("COPY a a{number}")), ":1"));
    let script =
        |last| format!("EVAL local\ts=0\tfor\ti=0,{last}\tdo\ts=s+redis.call('bitcount','a'..i)end\treturn(s) 2 a z");
    assert!(run(cluster, 3, &script(31)).contains("this node cannot keep in a temporary file"));
    assert_eq!(run(cluster, 3, &script(8)), ":108000000");
}

#[test]
fn whatever_fetches_and_pages_a_member_sends_nobody_ends() {
    let (cluster, mut babble) = (&mut with_small_pages(), Babble::new(1));
    fill(cluster);
    cluster.withholds = |_, _, method, _| method == TRANSACT;
    let work = ["KEYS *", "MGET b1 kt", "ZINTERCARD 2 kz as", "RANDOMKEY", "KV.RANGE a z REVERSE LIMIT 9", "DBSIZE"];
    for lines in work.iter().cycle().take(300) {
        begin(cluster, 3, lines);
        for body in std::mem::take(&mut cluster.withheld).into_iter().take(4) {
            babble.hear(TRANSACT, &body);
            let copies = (0..3).map(|_| babble.say()).filter(|(method, _)| *method == TRANSACT);
            for message in copies.chain([(TRANSACT, body)]) {
                cluster.say(3, 1, message.clone());
                cluster.say(1, 3, message);
            }
        }
    }
}
