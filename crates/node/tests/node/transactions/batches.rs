//! Requests that share a transaction. A batch is no MULTI: each member gets what it would have got alone.

use dstore_node::ReshapeKind;

use super::*;

/// New clients of node 3 send these requests in one turn.
fn send_together(cluster: &mut Cluster, requests: &[&str]) {
    for lines in requests {
        let client = cluster.connect(3);
        lines.split("; ").for_each(|line| cluster.send(3, client, line));
    }
}

/// The same, and returns all replies but those of MULTI and of queued commands, sorted.
fn together(cluster: &mut Cluster, requests: &[&str]) -> Vec<String> {
    send_together(cluster, requests);
    let mut all = replies(cluster, 3, requests.iter().map(|lines| lines.split("; ").count()).sum());
    all.retain(|reply| !reply.starts_with('+'));
    all.sort();
    all
}

/// A client of node 3 that caches these keys.
fn caching(cluster: &mut Cluster, options: &str, keys: &str) -> SessionId {
    let client = begin(cluster, 3, &format!("HELLO 3; CLIENT TRACKING ON{options}; MGET {keys}"));
    replies(cluster, 3, 3);
    cluster.pass(10);
    client
}

#[test]
fn a_blocked_client_has_its_element_before_the_next_command_of_a_pipeline() {
    let cluster = &mut cut_cluster();
    for (wait, key) in [("BLPOP z 0", "z"), ("BLPOP a 0", "a"), ("BLPOP b z 0", "z"), ("BLMOVE z b LEFT LEFT 0", "z")] {
        begin(cluster, 2, wait);
        begin(cluster, 3, &format!("INCR k; RPUSH {key} job; INCR k; INCR c; DEL {key}; INCR k; INCR y"));
        let all = replies(cluster, 3, 7);
        assert_eq!([&all[1], &all[4]], [":1", ":0"], "{wait}");
        assert!(replies(cluster, 2, 1)[0].ends_with("$3 job"), "{wait}");
    }
    assert_nothing_is_left(cluster);
}

#[test]
fn a_watched_key_has_changed_although_a_batch_creates_and_deletes_it() {
    let cluster = &mut cut_cluster();
    let watcher = begin(cluster, 2, "WATCH z");
    assert_eq!(replies(cluster, 2, 1), ["+OK"]);
    assert_eq!(together(cluster, &["MSET a 1 z 1", "DEL a z"]), [":2"]);
    ["MULTI", "SET y 1", "EXEC"].into_iter().for_each(|line| cluster.send(2, watcher, line));
    assert_eq!(replies(cluster, 2, 3)[2], "*-1");
}

#[test]
fn only_the_members_that_would_grow_a_full_database_fail() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "MSET a 1 b 1 y 1 z 1");
    run(cluster, 1, "CONFIG SET maxmemory 1 maxmemory-policy noeviction");
    cluster.pass(300);
    let all = together(cluster, &["DEL a z", "MSETNX c 1 x 1", "DEL b y"]);
    assert!(all[0].starts_with("-OOM") && all[1..] == [":2", ":2"], "{all:?}");
}

#[test]
fn a_member_that_needs_a_range_without_a_leader_keeps_no_other_waiting() {
    let cluster = &mut cut_cluster();
    silence_range_4(cluster);
    cluster.pass(4 * ELECTION_TIMEOUT);
    let script = "EVAL redis.call('incr','a')return(redis.call('incr',ARGV[1])) 2 a k";
    send_together(cluster, &[&format!("{script} k"), &format!("{script} z"), &format!("{script} k")]);
    cluster.pass(10);
    assert_eq!(cluster.take_replies(3), [":1", ":2"]);
}

#[test]
fn noloop_hides_only_the_own_change() {
    let cluster = &mut cut_cluster();
    let (own, other) = (caching(cluster, " NOLOOP", "a b"), caching(cluster, "", "k"));
    cluster.send(3, own, "MSET a 1 b 1 z 1");
    cluster.send(3, other, "MSET b 2 z 2");
    cluster.pass(20);
    let mut all = cluster.take_replies(3);
    all.sort();
    assert_eq!(all, ["+OK", "+OK", ">2 $10 invalidate *1 $1 b"]);
}

#[test]
fn an_evaluation_over_the_last_batch_is_refused_after_any_other_change() {
    let cluster = &mut cut_cluster();
    withhold_steps(cluster);
    begin(cluster, 3, "MSET a 1 z 1");
    let prepares = take_steps(cluster);
    deliver(cluster, 1, &prepares);
    assert_eq!(cluster.take_replies(3), ["+OK"]);
    begin(cluster, 3, "MULTI; INCR a; INCR b; INCR z; EXEC");
    let steps = take_steps(cluster);
    assert!(steps.iter().any(|step| matches!(&step.action, Some(Action::Prepare(part)) if !part.after.is_empty())));
    assert_eq!(run(cluster, 1, "INCR b"), ":1");
    heal(cluster);
    deliver(cluster, 1, &steps);
    assert_eq!(replies(cluster, 3, 5)[4], "*3 :2 :2 :2");
    assert_nothing_is_left(cluster);
}

#[test]
fn no_read_sees_a_batch_whose_outcome_is_open() {
    let cluster = &mut cut_cluster();
    withhold_steps(cluster);
    begin(cluster, 3, "MSET a 1 z 1");
    let prepares = take_steps(cluster);
    cluster.machine(3).away = true;
    deliver(cluster, 1, &prepares[..1]);
    assert_eq!(run(cluster, 1, "GET a"), "$-1");
}

#[test]
fn a_multi_fails_if_a_request_of_the_same_turn_has_changed_its_watched_key() {
    let cluster = &mut cut_cluster();
    let watcher = begin(cluster, 3, "WATCH z; MULTI; INCR a; INCR z");
    replies(cluster, 3, 4);
    send_together(cluster, &["MSET a 5 z 5"]);
    cluster.send(3, watcher, "EXEC");
    let mut all = replies(cluster, 3, 2);
    all.sort();
    // Either may run first.
    assert!(["*-1", "*2 :1 :1"].contains(&&*all[0]), "{all:?}");
}

#[test]
fn the_messages_of_members_have_the_order_of_their_writes() {
    let cluster = &mut cut_cluster();
    let script = "EVAL redis.call('incr','a')redis.call('publish','news',redis.call('incr','z')) 2 a z";
    run(cluster, 3, script);
    run(cluster, 2, "SUBSCRIBE news");
    cluster.pass(10);
    together(cluster, &[script; 3]);
    assert_eq!(replies(cluster, 2, 3), [2, 3, 4].map(|count| format!("*3 $7 message $4 news $1 {count}")));
}

#[test]
fn a_condition_holds_for_the_keys_of_all_ranges() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "SET z old");
    for write in ["MSETNX a new z new", "MSETEX 2 a new z new NX", "MSETEX 2 a new z new XX"] {
        let reply = run(cluster, 3, write);
        assert_eq!([run(cluster, 1, "GET a"), run(cluster, 1, "GET z")], ["$-1", "$3 old"], "{write}");
        assert_eq!(reply, ":0", "{write}");
    }
}

#[test]
fn a_version_that_a_script_returns_is_the_stored_one() {
    let cluster = &mut cut_cluster();
    withhold_steps(cluster);
    begin(cluster, 3, "EVAL redis.call('mset','a',1,'z',1)return(redis.call('kv.version','a')) 2 a z");
    let steps = take_steps(cluster);
    run(cluster, 1, "SET b 1");
    heal(cluster);
    deliver(cluster, 1, &steps);
    assert_eq!(replies(cluster, 3, 1), [run(cluster, 1, "KV.VERSION a")]);
}

#[test]
fn a_new_leader_finishes_the_parts_of_a_release_without_batches() {
    let cluster = &mut cut_cluster();
    withhold_steps(cluster);
    begin(cluster, 3, "MSET a 1 z 1");
    let mut steps = take_steps(cluster);
    for step in &mut steps {
        if let Some(Action::Prepare(part)) = &mut step.action {
            part.assumptions.is_batch = false;
        }
    }
    cluster.machine(3).away = true;
    deliver(cluster, 1, &steps);
    lead_at(cluster, 2);
    assert_eq!(run(cluster, 2, "MGET a z"), "*2 $1 1 $1 1");
}

#[test]
fn the_requests_of_a_turn_share_their_entries() {
    let cluster = &mut cut_cluster();
    let script = "EVAL return(redis.call('incr','a')+redis.call('incr','z')) 2 a z";
    run(cluster, 3, script);
    cluster.pass(10);
    let before = entries(cluster);
    let requests = [script, "MULTI; INCR b; INCR y; EXEC", "INCR c; INCR x; INCR c; INCR x; INCR c"].repeat(20);
    assert_eq!(together(cluster, &requests).len(), 20 * 7);
    assert!(entries(cluster) - before <= 4, "{} entries", entries(cluster) - before);
    assert_eq!(run(cluster, 2, "MGET a b c"), "*3 $2 21 $2 20 $2 60");
}

#[test]
fn each_member_keeps_its_database_protocol_rights_and_errors() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "ACL SETUSER tenant on nopass +@all ~a* ~y*");
    let script = "EVAL redis.call('incr','a')return(redis.call('incr',ARGV[1])) 2 a y";
    let members = [
        ("AUTH tenant any", format!("{script} z")),
        ("HELLO 3", "EVAL redis.call('incr','y')return(redis.call('get','b')) 2 b y".to_owned()),
        ("SELECT 0", "EVAL redis.call('incr','a')error('fails') 2 a z".to_owned()),
        ("SELECT 0", format!("{script} y")),
    ];
    let clients = members.each_ref().map(|(first, _)| begin(cluster, 3, first));
    replies(cluster, 3, 4);
    clients.into_iter().zip(&members).for_each(|(client, (_, line))| cluster.send(3, client, line));
    let all = replies(cluster, 3, 4);
    assert!(all[0].contains("no permissions") && all[2].contains("fails"), "{all:?}");
    assert_eq!([&all[1], &all[3]], ["_", ":2"]);
    // As in Redis, a script that fails keeps what it has done.
    assert_eq!(run(cluster, 2, "MGET a z"), "*2 $1 3 $-1");
}

#[test]
fn a_client_that_caches_hears_of_its_own_write_with_the_reply() {
    for write in ["MSET a 1 k new z 1", "FLUSHALL"] {
        let cluster = &mut cut_cluster();
        run(cluster, 1, "SET k old");
        let client = caching(cluster, "", "k");
        cluster.send(3, client, write);
        // No time passes, so the Finish has not waited for a later entry.
        cluster.settle();
        let all = cluster.take_replies(3);
        assert!(
            all.contains(&"+OK".to_owned()) && all.iter().any(|it| it.starts_with(">2 $10 invalidate")),
            "{write}: {all:?}"
        );
    }
}

#[test]
fn a_client_goes_on_waiting_for_a_key_of_another_type_after_a_split() {
    let cluster = &mut cut_cluster();
    for wait in ["BLPOP k 0", "BLMOVE k z LEFT LEFT 0"] {
        begin(cluster, 3, wait);
        run(cluster, 1, "SET k text");
        split(cluster, "j");
        merge(cluster, "j");
        cluster.pass(ELECTION_TIMEOUT);
        assert_eq!(cluster.take_replies(3), [""; 0], "{wait}");
        run(cluster, 1, "DEL k; RPUSH k job");
        assert!(replies(cluster, 3, 1)[0].ends_with("$3 job"), "{wait}");
    }
}

#[test]
fn members_that_an_evaluation_had_no_room_for_are_answered_after_a_split() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "SETRANGE a 100000 x; SETRANGE z 100000 x");
    cluster.pass(10);
    withhold_steps(cluster);
    send_together(cluster, &["MGET a z"; 12]);
    cluster.pass(1);
    assert_eq!(cluster.ask_to_reshape(ReshapeKind::Split, "x", 0).map(|it| it.error), Some(String::new()));
    cluster.pass(10);
    heal(cluster);
    assert_eq!(replies(cluster, 3, 12).len(), 12);
}

#[test]
fn the_write_of_a_client_that_has_left_is_not_tried_again() {
    let cluster = &mut cut_cluster();
    withhold_steps(cluster);
    let client = begin(cluster, 3, "MULTI; INCR a; INCR z; EXEC");
    let steps = take_steps(cluster);
    cluster.machine(3).node.disconnect(client);
    cluster.settle();
    run(cluster, 1, "SET a 5");
    heal(cluster);
    deliver(cluster, 1, &steps);
    assert_nothing_is_left(cluster);
    assert_eq!(run(cluster, 1, "MGET a z"), "*2 $1 5 $-1");
}

#[test]
fn after_a_wasted_batch_a_locked_key_costs_the_other_members_no_attempt() {
    let cluster = &mut cut_cluster();
    let clients = Vec::from_iter((0..40).map(|_| cluster.connect(2)));
    let mut conflicts = Vec::new();
    for round in 0..3 {
        cluster.delay(2, 1);
        clients.iter().zip(0..).for_each(|(client, at)| cluster.send(2, *client, &format!("MSET a{at} 1 z{at} 1")));
        cluster.settle();
        withhold_steps(cluster);
        begin(cluster, 3, &format!("MSET a{round} 2 k 2"));
        let prepares = take_steps(cluster);
        deliver(cluster, 1, &prepares);
        cluster.end_delay();
        assert_eq!(replies(cluster, 2, 39).len(), 39);
        heal(cluster);
        assert_eq!(replies(cluster, 2, 1), ["+OK"]);
        let info = run(cluster, 2, "INFO transactions");
        conflicts.push(info.split(' ').find(|line| line.starts_with("transaction_conflicts")).unwrap().to_owned());
    }
    assert_eq!(conflicts, ["transaction_conflicts:1"; 3]);
}
