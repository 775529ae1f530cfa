//! KV.ORDER KEY: the commands of a pipeline go to their ranges in parallel.

use dstore_storage::layout::local;
use dstore_storage::{Direction, RangeId, Reader};

use super::{Client, Cluster, KEYS, apart, cluster};

fn by_key(node: u64, cluster: &mut Cluster) -> Client {
    let client = Client::at(node, cluster);
    assert_eq!(client.call(cluster, "KV.ORDER key"), "+OK");
    client
}

/// Waits for so many replies of a node.
fn replies(cluster: &mut Cluster, node: u64, count: usize) -> Vec<String> {
    let mut all = Vec::new();
    for _ in 0..1500 {
        cluster.pass(1);
        all.extend(cluster.take_replies(node));
        if all.len() >= count {
            break;
        }
    }
    all
}

/// Sends requests, which "; " separates, as a pipeline. Returns the replies in the same way.
fn pipeline(cluster: &mut Cluster, client: Client, lines: &str) -> String {
    lines.split("; ").for_each(|line| client.send(cluster, line));
    replies(cluster, client.0, lines.split("; ").count()).join("; ")
}

fn request_records(cluster: &Cluster, node: u64) -> usize {
    let (machine, mut count) = (&cluster.machines[&node], 0);
    machine.node.write_back_all().unwrap();
    for (_, range) in KEYS {
        let [first, end] = [0, u64::MAX].map(|node| local::request_bound(RangeId(range), node, 0));
        let mut cursor = machine.engine.scan(&first..&end, Direction::Forward).unwrap();
        while cursor.entry().is_some() {
            count += 1;
            cursor.advance().unwrap();
        }
    }
    count
}

#[test]
fn a_slow_range_holds_up_replies_but_no_commands_for_other_ranges() {
    let cluster = &mut cluster();
    let ([(a, slow), (b, fast)], third) = apart(cluster);
    let (client, other) = (by_key(third, cluster), Client::at(fast, cluster));
    cluster.machine(slow).away = true;
    let lines = [format!("INCR {a}"), format!("APPEND {b} x"), "PING".to_owned(), format!("INCRBY {a} 5")];
    lines.iter().chain([&format!("APPEND {b} y")]).for_each(|line| client.send(cluster, line));
    cluster.pass(2);
    assert_eq!(other.call(cluster, &format!("GET {b}")), "$2 xy");
    assert_eq!(cluster.take_replies(third), [""; 0]);
    cluster.back(slow);
    assert_eq!(replies(cluster, third, 5), [":1", ":1", "+PONG", ":6", ":2"]);
}

#[test]
fn it_holds_only_between_the_request_for_it_and_its_end() {
    for (before, behind) in
        [("PING", "KV.ORDER KEY"), ("KV.ORDER KEY; KV.ORDER ALL", "PING"), ("KV.ORDER KEY; RESET", "PING")]
    {
        let cluster = &mut cluster();
        let ([(a, slow), (b, fast)], third) = apart(cluster);
        let (client, other) = (Client::at(third, cluster), Client::at(fast, cluster));
        pipeline(cluster, client, before);
        cluster.machine(slow).away = true;
        [&format!("INCR {a}"), &format!("INCR {b}"), behind].iter().for_each(|line| client.send(cluster, line));
        cluster.pass(2);
        assert_eq!(other.call(cluster, &format!("GET {b}")), "$-1", "{before}");
    }
}

#[test]
fn an_operator_turns_it_on_for_users_unless_a_connection_has_chosen() {
    for (users, before, found) in
        [("*", "PING", "$1 1"), ("default", "PING", "$1 1"), ("other", "PING", "$-1"), ("*", "KV.ORDER ALL", "$-1")]
    {
        let cluster = &mut cluster();
        let ([(a, slow), (b, fast)], third) = apart(cluster);
        let (client, other) = (Client::at(third, cluster), Client::at(fast, cluster));
        assert_eq!(other.call(cluster, &format!("CONFIG SET order-by-key {users}")), "+OK");
        cluster.pass(200);
        pipeline(cluster, client, before);
        cluster.machine(slow).away = true;
        [a, b].iter().for_each(|key| client.send(cluster, &format!("INCR {key}")));
        cluster.pass(2);
        assert_eq!(other.call(cluster, &format!("GET {b}")), found, "{users}, {before}");
    }
}

#[test]
fn commands_on_several_ranges_or_on_unnamed_keys_wait_for_all_earlier_ones() {
    let cluster = &mut cluster();
    for node in 1..=3 {
        let client = by_key(node, cluster);
        let mut run = |lines| pipeline(cluster, client, lines);
        assert_eq!(
            run("FLUSHALL; INCR k:a; INCR k:z; MGET k:a k:z; INCR k:z; GET k:a"),
            "+OK; :1; :1; *2 $1 1 $1 1; :2; $1 1"
        );
        assert_eq!(
            run("INCR k:a; INCR k:z; MULTI; INCR k:z; EXEC; INCR k:a; INCR k:z"),
            ":2; :3; +OK; +QUEUED; *1 :4; :3; :5"
        );
        assert_eq!(run("INCR k:g; INCR k:z; EVAL return(redis.call('incr','k:z')) 1 k:a; INCR k:z"), ":1; :6; :7; :8");
        assert_eq!(run("RPUSH k:b z; INCR k:z; SORT k:b BY nosort GET k:*; INCR k:z"), ":1; :9; *1 $1 9; :10");
        assert_eq!(run("INCR k:z; MOVE k:a 1; SELECT 1; INCR k:a; SELECT 0"), ":11; :1; +OK; :4; +OK");
        assert_eq!(run("KV.ORDER NONE"), "-ERR syntax error");
    }
}

#[test]
fn each_command_runs_once_when_its_answer_is_lost_with_the_leader() {
    let cluster = &mut cluster();
    let ([(a, lost), (b, _)], third) = apart(cluster);
    let client = by_key(third, cluster);
    // The leader gets its commands and replicates them, but learns of no commit.
    cluster.machine(lost).disk_stands_still = true;
    cluster.delay(third, lost);
    (0..3).flat_map(|_| [a, b]).for_each(|key| client.send(cluster, &format!("INCR {key}")));
    cluster.pass(2);
    assert_eq!(cluster.take_replies(third), [""; 0]);
    cluster.machine(lost).away = true;
    assert_eq!(replies(cluster, third, 6), [":1", ":1", ":2", ":2", ":3", ":3"]);
    assert_eq!(pipeline(cluster, client, &format!("GET {a}; GET {b}")), "$1 3; $1 3");
}

#[test]
fn the_request_records_of_all_lanes_go_with_the_connection() {
    let cluster = &mut cluster();
    let (_, third) = apart(cluster);
    let client = by_key(third, cluster);
    assert_eq!(pipeline(cluster, client, "INCR k:a; INCR k:g; INCR k:m; INCR k:s; INCR k:z"), ":1; :1; :1; :1; :1");
    assert!(request_records(cluster, third) >= 2);
    cluster.machine(third).node.disconnect(client.1);
    cluster.until("no record is left", |cluster| request_records(cluster, third) == 0);
}

#[test]
fn a_read_with_an_event_leaves_no_request_record() {
    let cluster = &mut cluster();
    let ([(key, leader), _], third) = apart(cluster);
    let (writer, reader) = (Client::at(leader, cluster), by_key(third, cluster));
    writer.call(cluster, "CONFIG SET notify-keyspace-events Em");
    let before = request_records(cluster, third);
    // WATCH makes the block run in log order.
    reader.call(cluster, &format!("WATCH {key}"));
    reader.queue(cluster, &[&format!("GET {key}")]);
    assert_eq!(reader.call(cluster, "EXEC"), "*1 $-1");
    cluster.pass(50);
    assert_eq!(request_records(cluster, third), before);
}
