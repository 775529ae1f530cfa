//! Writes that are in flight when their leader is replaced, or when the members change. Each takes effect once.

use dstore_node::{Administer, Part, USER_RANGE};

use crate::driver::cluster::Cluster;

/// Three connected nodes, of which node 1 leads.
fn start() -> Cluster {
    let mut cluster = Cluster::of_three();
    (1..=3).for_each(|node| cluster.back(node));
    cluster.pass(100);
    assert_eq!(cluster.leader(USER_RANGE), Some(1));
    cluster
}

fn ask(cluster: &mut Cluster, node: u64, line: &str) -> String {
    let client = cluster.connect(node);
    cluster.request(node, client, line)
}

/// Cuts node 1 off until another node leads. Returns that node.
fn depose(cluster: &mut Cluster) -> u64 {
    cluster.machine(1).away = true;
    cluster.until("another node leads", |cluster| cluster.leader(USER_RANGE).is_some());
    cluster.leader(USER_RANGE).unwrap()
}

#[test]
fn a_write_that_the_next_leader_commits_is_answered_and_does_not_run_again() {
    let mut cluster = start();
    let client = cluster.connect(1);
    cluster.withholds = |_, to, _, _| to == 1;
    cluster.send(1, client, "INCR a");
    cluster.pass(2);
    assert_eq!(cluster.take_replies(1), [""; 0]);
    let leader = depose(&mut cluster);
    assert_eq!(ask(&mut cluster, leader, "GET a"), "$1 1");

    cluster.withholds = |_, _, _, _| false;
    cluster.back(1);
    cluster.pass(50);
    assert_eq!(cluster.take_replies(1), [":1"]);
    assert_eq!(ask(&mut cluster, 1, "GET a"), "$1 1");
}

#[test]
fn a_deposed_leader_forgets_the_writes_that_only_it_had_logged() {
    let mut cluster = start();
    let client = cluster.connect(1);
    cluster.machine(1).away = true;
    cluster.send(1, client, "APPEND a x");
    cluster.pass(2);
    let leader = depose(&mut cluster);
    assert_eq!(ask(&mut cluster, leader, "APPEND a y"), ":1");

    cluster.back(1);
    cluster.pass(50);
    assert_eq!(cluster.take_replies(1), [":2"]);
    cluster.hand_over(leader, 1);
    cluster.until("node 1 leads again", |cluster| cluster.leader(USER_RANGE) == Some(1));
    assert_eq!(ask(&mut cluster, 1, "APPEND a z"), ":3");
    assert_eq!(ask(&mut cluster, 1, "GET a"), "$3 yxz");
}

#[test]
fn a_write_whose_large_answer_is_lost_with_its_leader_is_uncertain() {
    let mut cluster = start();
    assert_eq!(ask(&mut cluster, 2, "SETRANGE long 2999999 x"), ":3000000");
    let (unread, client) = (cluster.machines[&2].node.replies().charge(256 << 20), cluster.connect(2));
    cluster.send(2, client, "GETDEL long");
    cluster.pass(10);
    assert_eq!(ask(&mut cluster, 3, "EXISTS long"), ":0");

    cluster.restart(1, "one:1", true);
    cluster.back(1);
    drop(unread);
    cluster.pass(700);
    let replies = cluster.take_replies(2);
    assert!(matches!(&replies[..], [reply] if reply.starts_with("-UNCERTAIN")), "{replies:?}");
}

#[test]
fn an_entry_that_is_open_while_the_members_change_keeps_its_writes() {
    let mut cluster = start();
    cluster.join(4, "four:1");
    cluster.pass(200);
    let remove = Some(dstore_node::Remove { node: 3, ..dstore_node::Remove::default() });
    cluster.administer(1, &Administer { remove, ..Administer::default() });
    let mut count = 0;
    while cluster.parts().contains_key(&3) || cluster.parts()[&4] != Part::Voter {
        // While one entry waits for the disks, the next stays open.
        for node in [1, 2, 3, 4] {
            cluster.sync_once(node);
            let client = cluster.connect(1);
            cluster.send(1, client, "INCR a");
            cluster.settle();
            count += 1;
        }
        cluster.pass(1);
        assert!(count < 4000, "{:?}", cluster.parts());
    }
    cluster.machines.values_mut().for_each(|machine| machine.disk_stands_still = false);
    cluster.pass(10);
    assert_eq!(cluster.take_replies(1), Vec::from_iter((1..=count).map(|value| format!(":{value}"))));
}
