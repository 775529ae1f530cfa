//! A range that is slow, or has no quorum, delays only the requests that need it.

use dstore_node::Space;

use super::*;

const TEN_SECONDS: u64 = 1000;
const LOAD: &str = "#!lua\tname=l\nredis.register_function('f',function()return(1)end)";

/// The replies that a new client gets within 50 ms.
fn at_once(cluster: &mut Cluster, node: u64, lines: &str) -> Vec<String> {
    begin(cluster, node, lines);
    cluster.pass(3);
    cluster.take_replies(node)
}

/// The same with only the first word of each.
fn kinds(cluster: &mut Cluster, node: u64, lines: &str) -> String {
    Vec::from_iter(at_once(cluster, node, lines).iter().map(|reply| reply.split(' ').next().unwrap())).join(" ")
}

#[test]
fn work_on_all_keys_holds_nothing_while_it_waits_for_a_long_transaction() {
    let cluster = &mut cut_cluster();
    use dstore_transaction::messages::{Id, LockRequest, Subject, WireKeys};
    let keys = WireKeys { keys: vec![dstore_storage::layout::key::encode(0, b"y")], bounds: Vec::new() };
    let hold = LockRequest { reads: keys.clone(), writes: keys, ..LockRequest::default() };
    for (number, work) in (1..).zip(["DBSIZE", "KEYS *", "FLUSHDB", "CONFIG SET maxmemory 1gb", "MSET a 1 y 1"]) {
        let subject = Subject {
            range: RangeId(4),
            id: Id { node: dstore_rpc::NodeId(3), incarnation: dstore_rpc::Incarnation(1), number },
            name: Default::default(),
        };
        let term = status(cluster, 1, RangeId(4)).term;
        let step = |action| Step { subject, term, replica_term: None, action: Some(action) };
        deliver(cluster, 1, &[step(Action::Lock(hold.clone().into())), step(Action::Renew(()))]);
        // A conflict makes it take holds.
        cluster.delay(2, 1);
        begin(cluster, 2, work);
        run(cluster, 1, &format!("SET b{number} 1"));
        cluster.end_delay();
        for _ in 0..10 {
            deliver(cluster, 1, &[step(Action::Renew(()))]);
            assert_eq!(kinds(cluster, 1, "SET a 1"), "+OK", "{work}");
            assert_eq!(kinds(cluster, 1, "MSET k 1 z 1"), "+OK", "{work}");
        }
        assert_eq!(cluster.take_replies(2), [""; 0], "{work}");
        // Its turn locks nothing either, however long its coordinator takes to answer.
        cluster.delay(2, 1);
        deliver(cluster, 1, &[step(Action::Release(()))]);
        cluster.pass(2);
        assert_eq!(kinds(cluster, 1, "SET y 2"), "+OK", "{work}");
        cluster.end_delay();
        assert!(!replies(cluster, 2, 1)[0].starts_with('-'), "{work}");
    }
}

#[test]
fn a_pipeline_frees_its_healthy_keys_when_one_of_its_ranges_falls_silent() {
    let cluster = &mut cut_cluster();
    silence_range_4(cluster);
    let (pipeline, other) = (cluster.connect(3), cluster.connect(3));
    ["INCR a", "INCR z", "INCR b"].into_iter().for_each(|line| cluster.send(3, pipeline, line));
    cluster.send(3, other, "MSET c 1 k 1");
    begin(cluster, 2, "EVAL redis.call('mset','d',1,'y',1) 2 d y");
    let mut all = replies(cluster, 3, 4);
    all.sort();
    assert!(all[0] == "+OK" && all[1].starts_with("-NOQUORUM not executed") && all[2..] == [":1", ":1"], "{all:?}");
    assert!(replies(cluster, 2, 1)[0].starts_with("-NOQUORUM not executed"));
    assert_eq!(at_once(cluster, 1, "GET d; EVAL return(redis.call('get','a')) 1 a"), ["$-1", "$1 1"]);
    heal(cluster);
    cluster.until("it has a leader", |cluster| cluster.leader(RangeId(4)).is_some());
    assert_nothing_is_left(cluster);
    assert_eq!(run(cluster, 2, "MGET a b y z"), "*4 $1 1 $1 1 $-1 $-1");
}

#[test]
fn a_node_without_a_vote_in_the_library_notices_its_loss() {
    let cluster = &mut cut_cluster();
    cluster.join(4, "four:1");
    run(cluster, 4, "SET a 1");
    cluster.pass(TEN_SECONDS);
    silence_metadata(cluster);
    cluster.pass(TEN_SECONDS);
    for node in 1..=4 {
        for work in ["EVAL redis.call('incr','a') 1 a", "CONFIG SET maxmemory 1gb"] {
            assert_eq!(kinds(cluster, node, &format!("{work}; SET a 1")), "-NOQUORUM +OK", "{work} at node {node}");
        }
    }
}

/// Node 3 sends a change of the library. The metadata range votes, and loses its quorum before the Finish.
fn lose_metadata_after_vote(cluster: &mut Cluster, change: &str) {
    cluster.withholds = |_, _, method, body| {
        let finishes = |step: &Step| matches!(step.action, Some(Action::Finish(true)));
        method == TRANSACT && Envelope::decode(body).is_ok_and(|envelope| envelope.steps.iter().any(finishes))
    };
    let client = cluster.connect(3);
    change.split("; ").for_each(|line| cluster.send(3, client, line));
    cluster.until("it is committed", |cluster| !cluster.withheld.is_empty());
    silence_metadata(cluster);
    cluster.pass(TEN_SECONDS);
    cluster.take_replies(3);
}

#[test]
fn ranges_serve_if_the_library_is_lost_between_its_vote_and_its_finish() {
    let cluster = &mut cut_cluster();
    cluster.flush();
    run(cluster, 1, &format!("ACL SETUSER app on >old +@all ~*; FUNCTION LOAD {LOAD}"));
    lose_metadata_after_vote(cluster, "ACL SETUSER app resetpass >new");
    cluster.restart(2, "two:1", false);
    cluster.back(2);
    cluster.pass(TEN_SECONDS);
    for node in 1..=3 {
        let lines = "AUTH app old; AUTH app new; SET a 1; MSET a 1 z 1; FCALL f 1 z";
        begin(cluster, node, lines);
        let all = replies(cluster, node, 5);
        assert!(all[0].starts_with("-WRONGPASS") && all[1..] == ["+OK", "+OK", "+OK", ":1"], "{all:?} at {node}");
    }
    heal(cluster);
    assert_nothing_is_left(cluster);
    assert_eq!(run(cluster, 2, "ACL DELUSER app"), ":1");
    assert!(run(cluster, 3, "AUTH app new").starts_with("-WRONGPASS"));
}

#[test]
fn a_replaced_function_runs_if_the_library_is_lost_before_its_finish() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, &format!("FUNCTION LOAD {LOAD}"));
    lose_metadata_after_vote(cluster, &format!("FUNCTION LOAD REPLACE {}", LOAD.replace("(1)", "(2)")));
    for node in 1..=3 {
        assert_eq!(at_once(cluster, node, "FCALL f 1 z"), [":2"]);
        assert_eq!(at_once(cluster, node, "FCALL f 2 a z"), [":2"]);
    }
}

#[test]
fn requests_for_a_range_that_is_down_fail_at_once_until_it_returns() {
    let cluster = &mut cut_cluster();
    silence_range_4(cluster);
    cluster.pass(TEN_SECONDS);
    for work in ["GET z", "SET z 1", "MGET a z", "MSET a 1 z 1", "DBSIZE", "EVAL redis.call('get','z') 1 a"] {
        let lines = [work, "GET a"].repeat(4).join("; ");
        assert_eq!(kinds(cluster, 2, &lines), ["-NOQUORUM $-1"; 4].join(" "), "{work}");
    }
    heal(cluster);
    cluster.until("it has a leader", |cluster| cluster.leader(RangeId(4)).is_some());
    assert_eq!(kinds(cluster, 2, "MSET a 1 z 1"), "+OK");
}

#[test]
fn users_settings_and_new_functions_need_no_range_that_is_down() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "ACL SETUSER leaked on >secret +@all ~*; ACL SETUSER tenant on nopass +@all ~*");
    silence_range_4(cluster);
    cluster.pass(TEN_SECONDS);
    assert_eq!(run(cluster, 2, "ACL SETUSER new on >secret -@all; ACL SETUSER new >other +get &*"), "+OK");
    for revocation in ["ACL SETUSER tenant -incr", "ACL DELUSER leaked", "MULTI; ACL DELUSER leaked; EXEC"] {
        let reply = run(cluster, 2, revocation);
        assert!(reply.contains("-ERR the change is stored") && reply.contains("range 4"), "{revocation}: {reply}");
    }
    (1..=3).for_each(|node| assert!(run(cluster, node, "AUTH leaked secret").starts_with("-WRONGPASS")));
    assert_eq!(run(cluster, 3, "CONFIG SET stream-node-max-entries 1"), "+OK");
    assert_eq!(run(cluster, 3, &format!("FUNCTION LOAD {LOAD}; FCALL f 1 a")), ":1");
    for removal in ["FUNCTION DELETE l", &format!("FUNCTION LOAD REPLACE {LOAD}--")] {
        assert_eq!(kinds(cluster, 3, removal), "-NOQUORUM", "{removal}");
    }
    assert_eq!(kinds(cluster, 3, "FT.CREATE new SKIPINITIALSCAN SCHEMA t TAG"), "-NOQUORUM");
    heal(cluster);
    cluster.until("it has a leader", |cluster| cluster.leader(RangeId(4)).is_some());
    assert_eq!(run(cluster, 2, "ACL DELUSER leaked"), ":0");
    assert!(run(cluster, 2, "AUTH tenant any; EVAL redis.call('incr','z') 1 z").contains("ACL failure"));
    assert_eq!(run(cluster, 2, "FCALL f 1 z"), ":1");
    assert_eq!(run(cluster, 2, "XADD z 1 f v; XADD z 2 f v; XTRIM z MAXLEN ~ 1"), ":1");
    assert_eq!(run(cluster, 2, "FUNCTION DELETE l"), "+OK");
    assert_nothing_is_left(cluster);
}

#[test]
fn a_leader_that_hears_neither_the_library_nor_half_of_the_nodes_admits_nobody() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "ACL SETUSER leaked on >secret +@all ~*");
    cluster.withholds = |_, _, method, body| {
        method == dstore_wire::placement::NODE_REPORT.number || (method == RAFT_METHOD && body.starts_with(&[8, 2]))
    };
    cluster.pass(4 * ELECTION_TIMEOUT);
    assert_eq!(cluster.leader(RangeId(4)), Some(1));
    assert!(run(cluster, 1, "AUTH leaked secret").starts_with("-LOADING"));
    silence_metadata(cluster);
    cluster.pass(2 * ELECTION_TIMEOUT);
    assert_eq!(run(cluster, 1, "AUTH leaked secret"), "+OK");
}

/// Asks for the leadership of all ranges that have a leader.
fn hand_over(cluster: &mut Cluster, from: u64, to: u64) {
    cluster.hand_over(from, to);
    cluster.until("it leads", |cluster| cluster.leader(RangeId(1)) == Some(to));
}

#[test]
fn a_node_that_has_crashed_serves_while_the_library_has_no_quorum() {
    let cluster = &mut cut_cluster();
    cluster.flush();
    run(cluster, 1, "ACL SETUSER new on >secret +@all ~*");
    silence_metadata(cluster);
    cluster.pass(TEN_SECONDS);
    cluster.restart(2, "two:1", false);
    cluster.back(2);
    cluster.pass(5 * ELECTION_TIMEOUT);
    hand_over(cluster, 1, 2);
    assert_eq!(kinds(cluster, 2, "AUTH new secret; SET a 1; MSET a 1 z 1"), "+OK +OK +OK");
}

#[test]
fn a_leader_that_has_missed_a_change_of_the_library_hands_over() {
    let cluster = &mut cut_cluster();
    cluster.withholds = |_, to, method, body| to == 2 && method == RAFT_METHOD && body.starts_with(&[8, 2]);
    run(cluster, 1, "CONFIG SET maxmemory 1gb");
    silence_metadata(cluster);
    cluster.pass(TEN_SECONDS);
    hand_over(cluster, 1, 2);
    assert_eq!(run(cluster, 3, "SET a 1"), "+OK");
}

#[test]
fn deletes_commit_behind_a_transaction_that_was_prepared_before_the_disks_filled() {
    let cluster = &mut cut_cluster();
    withhold_steps(cluster);
    begin(cluster, 3, "MSET a 1 z 1");
    let prepares = take_steps(cluster);
    deliver(cluster, 1, &prepares);
    let now = cluster.now;
    cluster.machines.values_mut().for_each(|machine| machine.node.set_space(now, Space::Critical, 0));
    heal(cluster);
    cluster.pass(2 * ELECTION_TIMEOUT);
    assert_eq!(run(cluster, 2, "DEL a z"), ":2");
}

#[test]
fn a_transaction_in_doubt_does_not_keep_a_user_from_being_deleted() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "ACL SETUSER leaked on >secret");
    silence_range_4(cluster);
    begin(cluster, 3, "MSET a 1 z 1");
    cluster.machine(3).away = true;
    cluster.pass(TEN_SECONDS);
    assert!(run(cluster, 2, "GET a").contains("has locked a key"));
    assert!(run(cluster, 2, "ACL DELUSER leaked").starts_with("-ERR the change is stored"));
    assert!(run(cluster, 2, "AUTH leaked secret").starts_with("-WRONGPASS"));
    heal(cluster);
    cluster.pass(TEN_SECONDS);
    assert_eq!(run(cluster, 2, "GET a"), run(cluster, 2, "GET z"));
}
