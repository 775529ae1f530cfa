//! Clients that wait for keys of several ranges.

use dstore_rpc::NodeId;

use super::*;

#[test]
fn clients_of_one_range_and_of_two_are_served_in_the_order_of_arrival() {
    let cluster = &mut cut_cluster();
    for waits in [["BLPOP a z 0", "BLPOP z 0", "BLPOP z z k 0"], ["BLPOP z 0", "BLPOP a z 0", "BLPOP z 0"]] {
        for (node, line) in [2, 3, 2].into_iter().zip(waits) {
            begin(cluster, node, line);
        }
        cluster.pass(10 * ELECTION_TIMEOUT);
        assert_eq!(run(cluster, 1, "RPUSH z 1 2 3"), ":3");
        assert_eq!(replies(cluster, 2, 2), ["*2 $1 z $1 1", "*2 $1 z $1 3"]);
        assert_eq!(replies(cluster, 3, 1), ["*2 $1 z $1 2"]);
        assert_nothing_is_left(cluster);
    }
}

#[test]
fn a_client_takes_one_element_when_both_its_keys_get_one() {
    let cluster = &mut cut_cluster();
    begin(cluster, 3, "BLPOP a z 0");
    run(cluster, 2, "MULTI; RPUSH a 1; RPUSH z 2; EXEC");
    assert_eq!(replies(cluster, 3, 1), ["*2 $1 a $1 1"]);
    assert_eq!(run(cluster, 2, "LPOP z"), "$1 2");
}

#[test]
fn a_wait_ends_at_its_timeout_and_not_for_a_key_of_another_type() {
    let cluster = &mut cut_cluster();
    begin(cluster, 3, "BLPOP a z 1");
    run(cluster, 1, "SET z text");
    cluster.pass(90);
    assert!(cluster.take_replies(3).is_empty());
    cluster.pass(10);
    assert_eq!(cluster.take_replies(3), ["*-1"]);
}

#[test]
fn client_unblock_ends_a_wait() {
    let cluster = &mut cut_cluster();
    for (how, expected) in [("TIMEOUT", "*-1"), ("ERROR", "-UNBLOCKED")] {
        begin(cluster, 3, "CLIENT ID; BLPOP a z 0");
        let id = replies(cluster, 3, 1).remove(0);
        begin(cluster, 3, &format!("CLIENT UNBLOCK {} {how}", &id[1..]));
        let mut both = replies(cluster, 3, 2);
        both.sort();
        assert!(both[0].starts_with(expected) && both[1] == ":1", "{both:?}");
    }
}

#[test]
fn client_unblock_is_repeated_if_the_leader_misses_it() {
    let cluster = &mut cut_cluster();
    begin(cluster, 3, "CLIENT ID; BLPOP z 0");
    let id = replies(cluster, 3, 1).remove(0);
    cluster.machine(1).away = true;
    assert_eq!(run(cluster, 3, &format!("CLIENT UNBLOCK {}", &id[1..])), ":1");
    cluster.pass(5 * ELECTION_TIMEOUT);
    assert_eq!(cluster.take_replies(3), ["*-1"]);
}

#[test]
fn client_unblock_ends_an_xread_whose_last_id_is_still_looked_up() {
    let cluster = &mut cut_cluster();
    cluster.machine(1).away = true;
    begin(cluster, 3, "CLIENT ID; XREAD BLOCK 0 STREAMS z $");
    let id = replies(cluster, 3, 1).remove(0);
    assert_eq!(run(cluster, 3, &format!("CLIENT UNBLOCK {}", &id[1..])), ":1");
    cluster.pass(5 * ELECTION_TIMEOUT);
    assert_eq!(cluster.take_replies(3), ["*-1"]);
}

#[test]
fn a_client_that_has_disconnected_takes_nothing_and_delays_nobody() {
    let cluster = &mut cut_cluster();
    let client = begin(cluster, 3, "BLPOP a z 0");
    begin(cluster, 2, "BLPOP z 0");
    cluster.machine(3).node.disconnect(client);
    cluster.pass(2);
    run(cluster, 1, "RPUSH z 1");
    assert_eq!(cluster.take_replies(2), ["*2 $1 z $1 1"]);
}

#[test]
fn an_entry_that_is_offered_to_a_dead_node_goes_to_the_next_client() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "XGROUP CREATE a g $ MKSTREAM; XGROUP CREATE z g $ MKSTREAM");
    begin(cluster, 3, "XREADGROUP GROUP g dead BLOCK 0 STREAMS a z > >");
    begin(cluster, 2, "XREADGROUP GROUP g next BLOCK 0 STREAMS z >");
    cluster.machine(3).away = true;
    run(cluster, 1, "XADD z 1-1 job 1");
    cluster.pass(2 * ELECTION_TIMEOUT);
    assert_eq!(cluster.take_replies(2), ["*1 *2 $1 z *1 *2 $3 1-1 *2 $3 job $1 1"]);
}

#[test]
fn no_element_is_taken_for_a_node_whose_link_is_down() {
    for wait in ["BLPOP z 0", "BLPOP a z 0"] {
        let cluster = &mut cut_cluster();
        begin(cluster, 3, wait);
        begin(cluster, 2, "BLPOP z 0");
        cluster.machine(3).away = true;
        let now = cluster.now;
        cluster.machine(1).node.handle_link(now, NodeId(3), false);
        run(cluster, 1, "RPUSH z 1");
        cluster.pass(2 * ELECTION_TIMEOUT);
        assert_eq!(cluster.take_replies(2), ["*2 $1 z $1 1"], "{wait}");
    }
}

#[test]
fn an_element_that_is_taken_for_a_node_that_is_cut_off_reaches_its_client_later() {
    for wait in ["BLPOP z 0", "BLPOP a z 0"] {
        let cluster = &mut cut_cluster();
        begin(cluster, 3, wait);
        (cluster.machine(3).away, cluster.loses_answers) = (true, true);
        run(cluster, 1, "RPUSH z 1 2");
        cluster.pass(20);
        cluster.loses_answers = false;
        cluster.back(3);
        cluster.break_calls(3);
        assert_eq!(replies(cluster, 3, 1), ["*2 $1 z $1 1"], "{wait}");
        assert_eq!(run(cluster, 2, "LRANGE z 0 -1"), "*1 $1 2", "{wait}");
    }
}

#[test]
fn a_wait_outlasts_a_change_of_leader() {
    let cluster = &mut cut_cluster();
    begin(cluster, 3, "BZPOPMIN a z 0");
    lead_at(cluster, 2);
    run(cluster, 1, "ZADD z 1 m");
    assert_eq!(replies(cluster, 3, 1), ["*3 $1 z $1 m $1 1"]);
}

#[test]
fn blmove_into_another_range_wakes_the_client_that_waits_there() {
    let cluster = &mut cut_cluster();
    begin(cluster, 3, "BLMOVE z a LEFT LEFT 0");
    begin(cluster, 2, "BLPOP a 0");
    run(cluster, 1, "RPUSH z 1");
    assert_eq!(replies(cluster, 3, 1), ["$1 1"]);
    assert_eq!(replies(cluster, 2, 1), ["*2 $1 a $1 1"]);
    assert_eq!(run(cluster, 1, "DBSIZE"), ":0");
}

#[test]
fn blmove_keeps_its_turn_when_its_destination_in_a_later_range_changes() {
    blmove_keeps_its_turn("a", "z");
}

#[test]
fn blmove_keeps_its_turn_when_its_destination_in_an_earlier_range_changes() {
    blmove_keeps_its_turn("z", "a");
}

#[test]
fn two_woken_blmoves_in_opposite_directions_both_keep_their_turn() {
    let cluster = &mut cut_cluster();
    for (node, line) in
        [(3, "BLMOVE a z LEFT RIGHT 0"), (3, "BLMOVE z a LEFT RIGHT 0"), (2, "BLPOP a 0"), (2, "BLPOP z 0")]
    {
        begin(cluster, node, line);
    }
    run(cluster, 1, "MULTI; RPUSH a 1; RPUSH z 2; EXEC");
    cluster.pass(10);
    let (mut moved, mut popped) = (cluster.take_replies(3), cluster.take_replies(2));
    moved.sort();
    popped.sort();
    assert_eq!(moved, ["$1 1", "$1 2"]);
    assert_eq!(popped, ["*2 $1 a $1 2", "*2 $1 z $1 1"]);
}

fn blmove_keeps_its_turn(source: &str, destination: &str) {
    let cluster = &mut cut_cluster();
    begin(cluster, 3, &format!("BLMOVE {source} {destination} LEFT LEFT 2"));
    begin(cluster, 2, &format!("BLPOP {source} 2"));
    withhold_steps(cluster);
    run(cluster, 1, &format!("RPUSH {source} 1"));
    cluster.pass(8);
    run(cluster, 1, &format!("RPUSH {destination} other"));
    let steps = take_steps(cluster);
    heal(cluster);
    deliver(cluster, 1, &steps);
    assert_eq!(replies(cluster, 3, 1), ["$1 1"]);
}

#[test]
fn all_readers_of_two_streams_get_a_new_entry() {
    let cluster = &mut cut_cluster();
    run(cluster, 1, "XADD a 1-1 f old; XADD z 1-1 f old; XGROUP CREATE a g $; XGROUP CREATE z g $");
    for line in [
        "XREAD BLOCK 0 STREAMS a z $ $",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS a z > >",
        "XREAD BLOCK 0 STREAMS k z 0 1-1",
    ] {
        begin(cluster, 3, line);
        cluster.pass(30);
    }
    run(cluster, 1, "XADD z 2-1 f new");
    assert_eq!(replies(cluster, 3, 3), ["*1 *2 $1 z *1 *2 $3 2-1 *2 $1 f $3 new"; 3]);
}

#[test]
fn a_consumer_of_two_streams_notices_idle_entries_and_expiry() {
    let cluster = &mut cut_cluster();
    run(
        cluster,
        1,
        "XGROUP CREATE a g $ MKSTREAM; XADD z 1-1 f v; XGROUP CREATE z g 0; XREADGROUP GROUP g c STREAMS z >",
    );
    begin(cluster, 3, "XREADGROUP GROUP g d BLOCK 0 CLAIM 1000 STREAMS a z > >");
    cluster.pass(10);
    assert_eq!(cluster.take_replies(3), [""; 0]);
    assert!(replies(cluster, 3, 1)[0].starts_with("*1 *2 $1 z *1 *4 $3 1-1"));
    run(cluster, 1, "PEXPIRE z 500");
    begin(cluster, 3, "XREADGROUP GROUP g d BLOCK 0 STREAMS a z > >");
    assert!(replies(cluster, 3, 1)[0].starts_with("-NOGROUP"));
}

#[test]
fn a_setting_holds_for_the_streams_of_all_ranges() {
    let cluster = &mut cut_cluster();
    run(cluster, 3, "CONFIG SET stream-node-max-entries 1");
    run(cluster, 2, "XADD a 1 f v; XADD a 2 f v; XADD z 1 f v; XADD z 2 f v");
    for key in ["a", "z"] {
        begin(cluster, 1, &format!("XTRIM {key} MAXLEN ~ 1"));
        assert_eq!(replies(cluster, 1, 1), [":1"]);
    }
}

#[test]
fn the_guest_of_one_home_does_not_overtake_that_of_another() {
    let cluster = &mut cut_cluster();
    begin(cluster, 3, "BLPOP k z 0");
    run(cluster, 3, "RPUSH z 0");
    cluster.pass(10);
    cluster.take_replies(3);
    begin(cluster, 2, "BLPOP a z 0");
    begin(cluster, 1, "BLPOP k z 0");
    assert_eq!(run(cluster, 3, "RPUSH z 1"), ":1");
    assert_eq!(replies(cluster, 2, 1), ["*2 $1 z $1 1"]);
}

#[test]
fn a_job_for_a_worker_of_two_ranges_takes_one_entry_in_each() {
    let cluster = &mut cut_cluster();
    (0..21).for_each(|_| _ = begin(cluster, 2, "BRPOP a z 0"));
    let producer = begin(cluster, 3, "LPUSH z first");
    cluster.pass(20);
    let before = entries(cluster);
    for _ in 0..20 {
        cluster.send(3, producer, "LPUSH z job");
        cluster.settle();
    }
    assert_eq!([2, 3].map(|node| cluster.take_replies(node).len()), [21, 21]);
    assert_eq!(entries(cluster) - before, 2 * 20);
}

#[test]
fn a_worker_that_arrives_with_its_job_takes_it_in_the_same_commit() {
    let cluster = &mut cut_cluster();
    (0..9).for_each(|_| _ = begin(cluster, 2, "BRPOP a z 0"));
    let (producer, worker) = (begin(cluster, 3, "LPUSH z first"), cluster.connect(1));
    cluster.pass(20);
    let before = entries(cluster);
    cluster.send(1, worker, "BRPOP a z 0");
    cluster.send(3, producer, "LPUSH z 1 2 3 4 5 6 7 8 9");
    cluster.send(3, producer, "DEL z");
    cluster.settle();
    assert_eq!(cluster.take_replies(1), ["*2 $1 z $1 9"]);
    assert_eq!(entries(cluster) - before, 2);
}

#[test]
fn a_chain_of_moves_has_ended_when_its_push_is_answered() {
    for [first, second, third] in [["a", "z", "a"], ["z", "a", "z"], ["a", "k", "z"], ["a", "b", "z"], ["a", "y", "z"]]
    {
        let cluster = &mut cut_cluster();
        begin(cluster, 3, &format!("BRPOPLPUSH {first} {second} 0"));
        begin(cluster, 3, &format!("BRPOPLPUSH {second} {third} 0"));
        // KV.VERSION joins no batch, so the read follows right behind the reply.
        begin(cluster, 1, &format!("RPUSH {first} job; KV.VERSION l; LLEN {third}"));
        assert_eq!(replies(cluster, 1, 3)[2], ":1", "{first} {second} {third}");
    }
}

#[test]
fn clients_keep_their_order_when_one_transaction_fills_both_their_keys() {
    let cluster = &mut cut_cluster();
    ["RIGHT COUNT 1", "LEFT COUNT 9", "LEFT COUNT 1"]
        .into_iter()
        .for_each(|how| _ = begin(cluster, 3, &format!("BLMPOP 0 2 z a {how}")));
    begin(cluster, 3, "MULTI; RPUSH z 1 2 3; RPUSH a 4; EXEC");
    let mut all = replies(cluster, 3, 7);
    all.sort();
    assert_eq!(all[..3], ["*2 $1 a *1 $1 4", "*2 $1 z *1 $1 3", "*2 $1 z *2 $1 1 $1 2"]);
}

#[test]
fn a_pipelined_pop_does_not_overtake_a_client_that_waits_at_a_home() {
    let cluster = &mut cut_cluster();
    begin(cluster, 2, "BLPOP a z 0");
    cluster.pass(10 * ELECTION_TIMEOUT);
    begin(cluster, 3, "RPUSH z 1 2; BLPOP z 0; BLPOP z 0; LLEN z");
    assert_eq!(replies(cluster, 2, 1), ["*2 $1 z $1 1"]);
    assert_eq!(replies(cluster, 3, 2), [":2", "*2 $1 z $1 2"]);
    assert_eq!(run(cluster, 1, "RPUSH z 3 4"), ":2");
    assert_eq!(replies(cluster, 3, 2), ["*2 $1 z $1 3", ":1"]);
    assert_nothing_is_left(cluster);
}
