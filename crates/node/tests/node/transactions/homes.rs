//! Work on a hot key runs at the leader of its range, and takes effect once.

use super::*;

const TRANSFER: &str = "EVAL redis.call('incr','a')return(redis.call('incr','z')) 2 a z";

/// Lets requests of a node meet conflicts on a key, until it sends such work to that key's range, at node 1.
fn make_home(cluster: &mut Cluster, node: u64, key: &str) {
    run(cluster, node, TRANSFER);
    for _ in 0..2 {
        cluster.pass(5);
        cluster.delay(node, 1);
        begin(cluster, node, TRANSFER);
        run(cluster, 1, &format!("INCR {key}"));
        cluster.end_delay();
        replies(cluster, node, 1);
    }
    run(cluster, 1, "MSET a 0 z 0");
    cluster.pass(5);
}

#[test]
fn a_guest_runs_once_although_it_is_sent_again() {
    let cluster = &mut cut_cluster();
    make_home(cluster, 3, "a");
    // The first is prepared in its home, and the second waits in the queue.
    silence_range_4(cluster);
    (0..2).for_each(|_| _ = begin(cluster, 3, TRANSFER));
    assert_eq!(records(cluster, 1).0, 1);
    cluster.break_calls(3);
    cluster.pass(20);
    heal(cluster);
    let mut all = replies(cluster, 3, 2);
    all.sort();
    assert_eq!(all, [":1", ":2"]);
    assert_nothing_is_left(cluster);
    assert_eq!(run(cluster, 2, "MGET a z"), "*2 $1 2 $1 2");
}

#[test]
fn a_write_whose_second_attempt_is_rejected_is_uncertain() {
    let cluster = &mut cut_cluster();
    cluster.loses_answers = true;
    begin(cluster, 3, "INCR a");
    cluster.break_calls(3);
    cluster.pass(20);
    cluster.reject_calls(3);
    cluster.loses_answers = false;
    let reply = replies(cluster, 3, 1).concat();
    assert!(reply.starts_with("-UNCERTAIN the leader does not take it"), "{reply}");
    assert_eq!(run(cluster, 1, "GET a"), "$1 1");
}

#[test]
fn a_guest_runs_once_although_its_home_dies() {
    for is_committed in [false, true] {
        let cluster = &mut cut_cluster();
        make_home(cluster, 3, "a");
        cluster.loses_answers = true;
        if !is_committed {
            silence_range_4(cluster);
        }
        begin(cluster, 3, TRANSFER);
        (cluster.machine(1).away, cluster.loses_answers) = (true, false);
        heal(cluster);
        cluster.break_calls(3);
        assert_eq!(replies(cluster, 3, 1), [":1"]);
        assert_eq!(run(cluster, 2, "MGET a z"), "*2 $1 1 $1 1");
    }
}

#[test]
fn all_nodes_share_the_batches_of_a_home_and_plain_commands_do_not_starve() {
    let cluster = &mut cut_cluster();
    [2, 3].into_iter().for_each(|node| make_home(cluster, node, "a"));
    let (before, clients) = (entries(cluster), [2, 3].repeat(20).into_iter().map(|node| (node, cluster.connect(node))));
    let (clients, plain) = (Vec::from_iter(clients), cluster.connect(1));
    for round in 1..=10 {
        clients.iter().for_each(|(node, client)| cluster.send(*node, *client, TRANSFER));
        cluster.send(1, plain, ["GET a", "INCR a"][round % 2]);
        cluster.settle();
        assert_eq!([1, 2, 3].map(|node| cluster.take_replies(node).len()), [1, 20, 20], "round {round}");
    }
    assert!(entries(cluster) - before <= 60, "{} entries for 410 requests", entries(cluster) - before);
    assert_eq!(run(cluster, 1, "MGET a z"), "*2 $3 405 $3 400");
}

#[test]
fn nodes_that_have_learned_different_homes_soon_use_the_lower_one() {
    let cluster = &mut cut_cluster();
    make_home(cluster, 2, "a");
    make_home(cluster, 3, "z");
    let clients = [2, 3].map(|node| (node, cluster.connect(node)));
    let mut used = Vec::new();
    for _ in 0..12 {
        let before = entries(cluster);
        clients.iter().for_each(|(node, client)| cluster.send(*node, *client, TRANSFER));
        clients.iter().for_each(|(node, _)| _ = replies(cluster, *node, 1));
        cluster.pass(2);
        used.push(entries(cluster) - before);
    }

    // One Prepare and one Finish in each of two ranges; now and then also a Forget.
    assert!(used[6..].iter().sum::<u64>() <= 6 * 4 + 2, "entries of each round: {used:?}");
}
