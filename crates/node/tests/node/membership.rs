//! Nodes that join and leave, and data that goes where the log does not reach.

use std::time::Duration;

use crate::driver::cluster::Cluster;
use dstore_node::{Administer, Part, Remove, SYSTEM_RANGE, USER_RANGE};
use dstore_rpc::PublicKey;
use dstore_storage::layout::local;
use dstore_storage::{Direction, Reader};
use dstore_wire::messages::{ANNOUNCE, NodeRecord};
use prost::Message as _;

/// A node with some data.
fn with_data() -> Cluster {
    let mut cluster = Cluster::of_one();
    cluster.until("the node leads", |cluster| cluster.leader(USER_RANGE) == Some(1));
    let client = cluster.connect(1);
    for key in 0..100 {
        assert_eq!(cluster.request(1, client, &format!("SET key{key} value{key}")), "+OK");
    }
    cluster
}

/// Three voters with some data.
fn of_three() -> Cluster {
    let mut cluster = with_data();
    cluster.join(2, "two:1");
    cluster.join(3, "three:1");
    cluster.until("three vote", |cluster| cluster.vote(&[1, 2, 3]));
    cluster
}

#[test]
fn nodes_join_get_the_data_and_vote() {
    let mut cluster = of_three();
    for node in [2, 3] {
        let client = cluster.connect(node);
        assert_eq!(cluster.request(node, client, "GET key42"), "$7 value42");
        assert_eq!(cluster.request(node, client, &format!("SET from{node} x")), "+OK");
        assert!(cluster.machines[&node].snapshots_received >= 2, "one of each range");
    }
    cluster.flush();
    assert_eq!(cluster.differing(USER_RANGE), [].into());
    assert_eq!(cluster.differing(SYSTEM_RANGE), [].into());
}

#[test]
fn a_nodes_key_is_written_down_once_and_known_to_all_from_then_on() {
    let mut cluster = of_three();
    let others = |id: u64| [1, 2, 3].into_iter().filter(move |other| *other != id);
    let know_all = |cluster: &Cluster| {
        [1, 2, 3].iter().all(|id| {
            let known = &cluster.machines[id].keys;
            known
                .iter()
                .map(|(node, key)| (*node, *key))
                .eq(others(*id).map(|node| (node, PublicKey([node as u8; 32]))))
        })
    };
    cluster.until("all know all keys", know_all);
    // Whatever the node itself says later: only the connection proves a key.
    let leader = cluster.leader(SYSTEM_RANGE).unwrap();
    let liar = others(leader).next().unwrap();
    let lie = NodeRecord {
        node: liar,
        incarnation: 1,
        peer_address: "moved:1".to_owned(),
        key: vec![99; 32].into(),
        ..NodeRecord::default()
    };
    cluster.say(liar, leader, (ANNOUNCE.number, lie.encode_to_vec().into()));
    cluster.pass(100);
    assert!(know_all(&cluster));
    // A node knows them at its next start, before it has heard from anybody.
    cluster.machine(1).away = true;
    cluster.restart(1, "one:1", true);
    assert!(know_all(&cluster));
}

#[test]
fn nodes_beyond_the_voters_stand_by_and_take_the_place_of_one_that_leaves() {
    let mut cluster = of_three();
    cluster.join(4, "four:1");
    cluster.pass(500);
    assert_eq!(cluster.parts()[&4], Part::Learner);
    let follower = [1, 2, 3].into_iter().find(|id| Some(*id) != cluster.leader(USER_RANGE)).unwrap();
    assert_eq!(cluster.remove(follower, false).error, "");
    cluster.until("the fourth votes", |cluster| cluster.parts()[&4] == Part::Voter);
    assert!(!cluster.parts().contains_key(&follower));
    cluster.until("it is told", |cluster| cluster.machines[&follower].removed);
}

#[test]
fn a_leader_that_is_removed_hands_over_and_leaves() {
    let mut cluster = of_three();
    let leader = cluster.leader(USER_RANGE).unwrap();
    assert_eq!(cluster.remove(leader, false).error, "");
    cluster.until("another leads", |cluster| cluster.leader(USER_RANGE).is_some_and(|now| now != leader));
    cluster.until("it is told", |cluster| cluster.machines[&leader].removed);
    let other = cluster.leader(USER_RANGE).unwrap();
    let client = cluster.connect(other);
    assert_eq!(cluster.request(other, client, "GET key7"), "$6 value7");
    assert_eq!(cluster.request(other, client, "SET key7 again"), "+OK");
}

#[test]
fn clients_of_a_node_that_is_removed_get_their_answers_and_are_sent_away() {
    let mut cluster = of_three();
    let leaving = cluster.leader(USER_RANGE).unwrap();
    let (busy, idle) = (cluster.connect(leaving), cluster.connect(leaving));
    cluster.send(leaving, busy, "SET parting words");
    assert_eq!(cluster.remove(leaving, false).error, "");
    let are_gone = |cluster: &Cluster| [busy, idle].iter().all(|id| cluster.machines[&leaving].closed.contains(id));
    cluster.until("its clients are gone", are_gone);
    assert_eq!(cluster.take_replies(leaving), ["+OK"]);
    assert!(!cluster.machines[&leaving].removed, "it still belongs to the cluster while they go");
    let late = cluster.connect(leaving);
    cluster.settle();
    assert!(cluster.machines[&leaving].closed.contains(&late));
    cluster.until("it is told", |cluster| cluster.machines[&leaving].removed);
    let other = cluster.leader(USER_RANGE).unwrap();
    let client = cluster.connect(other);
    assert_eq!(cluster.request(other, client, "GET parting"), "$5 words");
}

#[test]
fn a_cluster_of_one_moves_to_another_node() {
    let mut cluster = with_data();
    let refused = cluster.remove(1, false).error;
    assert!(refused.contains("is the only one with the data"), "{refused}");
    cluster.join(2, "two:1");
    cluster.until("both vote", |cluster| cluster.vote(&[1, 2]));
    assert_eq!(cluster.remove(1, false).error, "");
    cluster
        .until("the other is alone", |cluster| cluster.machines[&1].removed && cluster.leader(USER_RANGE) == Some(2));
    let client = cluster.connect(2);
    assert_eq!(cluster.request(2, client, "GET key99"), "$7 value99");
}

#[test]
fn a_node_that_was_away_while_all_whom_it_knows_were_replaced_finds_the_others() {
    let mut cluster = of_three();
    cluster.machine(3).away = true;
    for (new, address, old) in [(4, "four:1", 1), (5, "five:1", 2)] {
        cluster.join(new, address);
        cluster.until("it has caught up", |cluster| cluster.parts().get(&new) == Some(&Part::Learner));
        cluster.pass(200);
        assert_eq!(cluster.remove(old, false).error, "");
        cluster.until("it is gone", |cluster| cluster.machines[&old].removed);
    }
    let leader = cluster.leader(USER_RANGE).unwrap();
    let client = cluster.connect(leader);
    assert_eq!(cluster.request(leader, client, "SET meanwhile written"), "+OK");
    cluster.back(3);
    cluster.until("it has everything", |cluster| cluster.differing(USER_RANGE).is_empty());
    let client = cluster.connect(3);
    assert_eq!(cluster.request(3, client, "GET meanwhile"), "$7 written");
}

#[test]
fn what_would_take_the_quorum_away_is_refused_unless_it_is_forced() {
    let mut cluster = of_three();
    let leader = cluster.leader(SYSTEM_RANGE).unwrap();
    let mut others = [1, 2, 3].into_iter().filter(|id| *id != leader);
    let (away, asked) = (others.next().unwrap(), others.next().unwrap());
    cluster.machine(away).away = true;
    cluster.pass(300);
    let refused = cluster.remove(asked, false).error;
    assert!(refused.contains("only 1 of 2 voters answer"), "{refused}");
    assert_eq!(cluster.remove(away, false).error, "", "the one that is away can go");
    cluster.pass(500);
    cluster.machine(away).away = false;
    cluster.until("it is told when it comes back", |cluster| cluster.machines[&away].removed);
}

#[test]
fn a_forced_removal_waits_until_the_others_can_go_on_without_the_node() {
    let mut cluster = of_three();
    let leader = cluster.leader(SYSTEM_RANGE).unwrap();
    cluster.until("one leads both ranges", |cluster| cluster.leader(USER_RANGE) == Some(leader));
    let mut others = [1, 2, 3].into_iter().filter(|id| *id != leader);
    let (away, leaving) = (others.next().unwrap(), others.next().unwrap());
    cluster.machine(away).away = true;
    cluster.pass(300);
    let remove = Remove { node: leaving, force: true, ..Remove::default() };
    let answer = cluster.administer(leader, &Administer { remove: Some(remove), ..Administer::default() });
    assert_eq!((answer.error.as_str(), answer.pending), ("", true));
    let client = cluster.connect(leader);
    for round in 0..20 {
        cluster.pass(20);
        assert_eq!(cluster.request(leader, client, &format!("SET key round{round}")), "+OK");
    }
    assert!(!cluster.machines[&leaving].removed, "with it, two of three decide; without it, one of two cannot");
    cluster.back(away);
    cluster.until("it leaves", |cluster| cluster.machines[&leaving].removed);
    assert_eq!(cluster.request(leader, client, "GET key"), "$7 round19");
}

/// After a power loss, a leader's copy of the system range may predate a removal. If it added the node again, the range
/// would count on a voter that has stopped for good.
#[test]
fn a_range_that_has_let_a_node_go_never_takes_it_in_again() {
    // The leader loses power when the user range has let the node go, and the system range has not. Its copy of that may then
    // be from before the removal, and it leads the user range alone, at once.
    let mut old_copies = 0;
    for seed in 0..10 {
        let mut cluster = with_data();
        cluster.join(2, "two:1");
        cluster.until("both vote", |cluster| cluster.vote(&[1, 2]));
        cluster.flush();
        let leader = cluster.leader(SYSTEM_RANGE).unwrap();
        let remove = Remove { node: 2, ..Remove::default() };
        let answer = cluster.administer(leader, &Administer { remove: Some(remove), ..Administer::default() });
        assert_eq!(answer.error, "");
        let belongs = |cluster: &Cluster| cluster.parts().get(&2).is_some_and(|part| *part != Part::None);
        cluster.until("the user range has let it go", |cluster| !belongs(cluster));
        assert!(!cluster.machines[&2].removed);
        let applied = |cluster: &Cluster| cluster.machines[&1].node.applied(SYSTEM_RANGE).unwrap().position;
        let before = applied(&cluster);
        cluster.lose_power(1, "one:1", true, seed);
        old_copies += u32::from(applied(&cluster) < before);
        for _ in 0..500 {
            cluster.pass(1);
            assert!(!belongs(&cluster), "seed {seed}: the user range counts on a node that it had let go");
        }
        cluster.until("it is told", |cluster| cluster.machines[&2].removed);
        let client = cluster.connect(1);
        assert_eq!(cluster.request(1, client, "GET key7"), "$6 value7");
        assert_eq!(cluster.request(1, client, "SET key7 again"), "+OK");
    }
    assert!(old_copies > 0, "no copy was old");
}

#[test]
fn a_join_that_makes_no_sense_is_refused() {
    let mut cluster = of_three();
    let refused = cluster.ask_to_join(9, "two:1").error;
    assert!(refused.contains("is the address of node 0000000000000002"), "{refused}");
    assert_eq!(cluster.remove(3, false).error, "");
    let refused = cluster.ask_to_join(3, "three:2").error;
    assert!(refused.contains("was removed from this cluster"), "{refused}");
    let refused = cluster.remove(77, false).error;
    assert!(refused.contains("there is no node"), "{refused}");
    cluster.join(5, "three:1");
    cluster.until("the place is taken", |cluster| cluster.parts().get(&5) == Some(&Part::Voter));
}

#[test]
fn a_follower_that_was_away_while_the_log_was_cut_gets_the_data() {
    let mut cluster = of_three();
    let leader = cluster.leader(USER_RANGE).unwrap();
    let away = [1, 2, 3].into_iter().find(|id| *id != leader).unwrap();
    cluster.machine(away).away = true;
    let client = cluster.connect(leader);
    let begin = cluster.log_begin(leader, USER_RANGE);
    for round in 0..4 {
        for key in 0..50 {
            assert_eq!(cluster.request(leader, client, &format!("SET key{key} round{round}")), "+OK");
        }
        // Longer than a member may be silent before the log waits for it no more.
        cluster.pass(1100);
        cluster.flush();
    }
    cluster.flush();
    let cut = cluster.log_begin(leader, USER_RANGE);
    assert!(cut >= begin + 100, "the log begins at {cut}, and began at {begin}");
    let before = cluster.machines[&away].snapshots_received;
    cluster.machine(away).away = false;
    cluster.until("it got a snapshot", |cluster| cluster.machines[&away].snapshots_received > before);
    cluster.flush();
    assert_eq!(cluster.differing(USER_RANGE), [].into());
    // What came as data is there after a loss of power too, and the node goes on.
    cluster.restart(away, ["one:1", "two:1", "three:1"][away as usize - 1], away == 1);
    cluster.flush();
    assert_eq!(cluster.differing(USER_RANGE), [].into());
}

#[test]
fn the_log_is_kept_for_one_that_is_away_for_a_moment() {
    let mut cluster = of_three();
    cluster.flush();
    let leader = cluster.leader(USER_RANGE).unwrap();
    let away = [1, 2, 3].into_iter().find(|id| *id != leader).unwrap();
    let begin = cluster.log_begin(leader, USER_RANGE);
    cluster.machine(away).away = true;
    let client = cluster.connect(leader);
    for round in 0..5 {
        assert_eq!(cluster.request(leader, client, &format!("SET key round{round}")), "+OK");
        cluster.flush();
    }
    assert_eq!(cluster.log_begin(leader, USER_RANGE), begin, "five flushes, eight seconds");
    let before = cluster.machines[&away].snapshots_received;
    cluster.machine(away).away = false;
    cluster.pass(200);
    cluster.flush();
    assert_eq!(cluster.machines[&away].snapshots_received, before);
    assert_eq!(cluster.differing(USER_RANGE), [].into());
}

#[test]
fn a_range_that_hardly_writes_does_not_keep_the_log_for_one_that_is_away() {
    let mut cluster = of_three();
    cluster.flush();
    // The leader dies, so each range has an entry that it lacks: the one that opens the next term.
    let away = cluster.leader(SYSTEM_RANGE).unwrap();
    cluster.machine(away).away = true;
    cluster.until("another leads", |cluster| cluster.leader(SYSTEM_RANGE).is_some_and(|now| now != away));
    cluster.pass(1100);
    (0..4).for_each(|_| cluster.flush());
    cluster.pass(200);
    for survivor in [1, 2, 3].into_iter().filter(|id| *id != away) {
        let applied = cluster.machines[&survivor].node.applied(SYSTEM_RANGE).unwrap().position.index.0;
        assert_eq!(
            cluster.log_begin(survivor, SYSTEM_RANGE),
            applied,
            "node {survivor}: the files behind are kept too"
        );
    }
}

#[test]
fn a_gateway_that_restarts_leaves_the_leaders_cache_as_it_is() {
    let mut cluster = of_three();
    let leader = cluster.leader(USER_RANGE).unwrap();
    let gateway = [2, 3].into_iter().find(|id| *id != leader).unwrap();
    for key in 0..5 {
        let client = cluster.connect(gateway);
        assert_eq!(cluster.request(gateway, client, &format!("SET from{key} it")), "+OK");
    }
    let client = cluster.connect(leader);
    assert_eq!(cluster.request(leader, client, "GET key42"), "$7 value42");
    cluster.restart(gateway, ["two:1", "three:1"][gateway as usize - 2], false);
    cluster.until("it is in touch again", |cluster| cluster.leader(USER_RANGE) == Some(leader));
    let other = cluster.connect(gateway);
    assert_eq!(cluster.request(gateway, other, "SET from5 it"), "+OK");
    cluster.pass(300);

    let engine = cluster.machines[&leader].engine.clone();
    cluster.machines[&leader].node.write_back_all().unwrap();
    let [first, end] = [0, 2].map(|start| local::request_bound(USER_RANGE, gateway, start));
    let left = engine.scan(&first..&end, Direction::Forward).unwrap().entry().is_some();
    assert!(!left, "what its last start had executed is forgotten");
    engine.set_cold(1, 1, false);
    let rehearsals = |cluster: &Cluster| cluster.machines[&leader].node.status().unwrap().stats.rehearsals;
    let before = rehearsals(&cluster);
    assert_eq!(cluster.request(leader, client, "GET key42"), "$7 value42");
    assert_eq!(rehearsals(&cluster), before, "it is in memory still");
}

#[test]
fn a_leader_whose_clock_jumps_ahead_hands_over_and_nothing_expires_early() {
    let mut cluster = of_three();
    let odd = cluster.leader(USER_RANGE).unwrap();
    let client = cluster.connect(odd);
    assert_eq!(cluster.request(odd, client, "SET lock mine PX 60000"), "+OK");
    cluster.pass(10);
    cluster.machine(odd).ahead = Duration::from_secs(3600);
    assert_eq!(cluster.request(odd, client, "SET other lock PX 60000"), "+OK");
    assert_eq!(cluster.request(odd, client, "GET lock"), "$4 mine");
    let another_leads = |cluster: &Cluster| {
        [SYSTEM_RANGE, USER_RANGE].iter().all(|range| cluster.leader(*range).is_some_and(|leader| leader != odd))
    };
    cluster.until("another leads", another_leads);
    for _ in 0..50 {
        cluster.pass(100);
        assert!(another_leads(&cluster), "it leads again");
    }
    for key in ["lock", "other"] {
        assert!(cluster.request(odd, client, &format!("GET {key}")).starts_with('$'), "50 s have passed");
    }
    cluster.pass(1200);
    assert_eq!(cluster.request(odd, client, "MGET lock other"), "*2 $-1 $-1", "more than a minute has");
}

#[test]
fn a_node_whose_clock_strays_leads_where_nobody_else_can() {
    let mut cluster = of_three();
    let odd = [1, 2, 3].into_iter().find(|id| Some(*id) != cluster.leader(USER_RANGE)).unwrap();
    cluster.machine(odd).ahead = Duration::from_secs(3600);
    cluster.pass(300);
    // One dies, and what was written then the other does not get: the odd one alone has all of it.
    let leader = cluster.leader(USER_RANGE).unwrap();
    let behind = [1, 2, 3].into_iter().find(|id| ![leader, odd].contains(id)).unwrap();
    cluster.machine(behind).away = true;
    let client = cluster.connect(leader);
    assert_eq!(cluster.request(leader, client, "SET lock mine PX 60000"), "+OK");
    cluster.machine(leader).away = true;
    cluster.back(behind);
    cluster.until("it leads", |cluster| cluster.leader(USER_RANGE) == Some(odd));
    let client = cluster.connect(odd);
    assert_eq!(cluster.request(odd, client, "GET lock"), "$4 mine");
}

#[test]
fn a_node_that_has_moved_says_so_itself() {
    let mut cluster = of_three();
    let leader = cluster.leader(USER_RANGE).unwrap();
    let moved = [2, 3].into_iter().find(|id| *id != leader).unwrap();
    cluster.restart(moved, "elsewhere:1", false);
    cluster.pass(300);
    let client = cluster.connect(leader);
    assert_eq!(cluster.request(leader, client, "SET key after"), "+OK");
    cluster.flush();
    assert_eq!(cluster.differing(USER_RANGE), [].into());
    let status = cluster.machines[&leader].node.status().unwrap();
    let member = status.members.iter().find(|member| member.node == moved).unwrap();
    assert_eq!(member.peer_address, "elsewhere:1");
}

#[test]
fn a_node_that_lost_where_the_others_are_is_told_by_them() {
    let mut cluster = with_data();
    cluster.join(2, "two:1");
    cluster.until("two vote", |cluster| cluster.vote(&[1, 2]));
    // Its log counts the other as a voter, and its data does not have the record of where that is: neither can be decided
    // without the other.
    cluster.restart(1, "one:1", true);
    cluster.until("both ranges are led", |cluster| {
        cluster.leader(SYSTEM_RANGE).is_some() && cluster.leader(USER_RANGE).is_some()
    });
    assert_eq!(cluster.machines[&1].node.status().unwrap().members.len(), 2);
}

#[test]
fn replicas_that_differ_are_found_and_named() {
    let mut cluster = of_three();
    for range in [SYSTEM_RANGE, USER_RANGE] {
        let answer = cluster.check(range);
        assert_eq!(answer.error, "");
        assert_eq!(answer.done.matches(" has ").count(), 3, "{}", answer.done);
    }
    let leader = cluster.leader(USER_RANGE).unwrap();
    let odd = [1, 2, 3].into_iter().find(|id| *id != leader).unwrap();
    cluster.damage(odd);
    let answer = cluster.check(USER_RANGE);
    assert!(answer.error.starts_with("REPLICAS DIFFER"), "{answer:?}");
    let status = cluster.machines[&leader].node.status().unwrap();
    assert_eq!(status.user_range().unwrap().check.as_ref().unwrap().diverged_nodes(), [odd]);
    assert_eq!(status.stats.checks_failed, 1);
}

#[test]
fn every_node_reports_a_replica_that_differs_until_it_agrees_or_is_removed() {
    let report = |cluster: &Cluster, nodes: &[u64], suspects: &[u64]| {
        nodes.iter().all(|id| cluster.machines[id].node.status().unwrap().user_range().unwrap().suspects == suspects)
    };
    let mut cluster = of_three();
    // The second flip of the bit repairs the first.
    for suspects in [&[3][..], &[], &[3]] {
        cluster.damage(3);
        cluster.check(USER_RANGE);
        cluster.until("all nodes know the result", |cluster| report(cluster, &[1, 2, 3], suspects));
    }
    assert_eq!(cluster.leader(USER_RANGE), Some(1));
    cluster.restart(1, "one:1", true);
    cluster.pass(500);
    assert!(report(&cluster, &[1, 2, 3], &[3]), "the result outlives the leader that found it");
    assert_eq!(cluster.remove(3, false).error, "");
    cluster.until("nobody is suspect", |cluster| report(cluster, &[1, 2], &[]));
}

#[test]
fn a_check_does_not_wait_for_one_that_is_away() {
    let mut cluster = of_three();
    let leader = cluster.leader(USER_RANGE).unwrap();
    let away = [1, 2, 3].into_iter().find(|id| *id != leader).unwrap();
    cluster.machine(away).away = true;
    let answer = cluster.check(USER_RANGE);
    assert_eq!(answer.error, "");
    assert!(answer.done.contains(&format!("node {away:016x} did not answer")), "{}", answer.done);
}

#[test]
fn a_new_leaders_check_ends_although_a_replica_still_sums_for_the_old_one() {
    let mut cluster = Cluster::of_three();
    let check = |id| Administer {
        check: Some(dstore_node::Check { range: USER_RANGE.0, id, ..Default::default() }),
        ..Administer::default()
    };
    cluster.machines.values_mut().for_each(|machine| machine.reads_stand_still = true);
    let old = cluster.leader(USER_RANGE).unwrap();
    assert!(cluster.administer(old, &check(0)).pending);
    cluster.pass(50);
    cluster.machine(old).away = true;
    cluster.until("another leader", |cluster| cluster.leader(USER_RANGE).is_some_and(|leader| leader != old));
    cluster.back(old);
    cluster.pass(100);
    let new = cluster.leader(USER_RANGE).unwrap();
    let id = cluster.administer(new, &check(0)).check;
    cluster.pass(50);
    cluster.machines.keys().copied().collect::<Vec<_>>().into_iter().for_each(|node| cluster.read(node));
    cluster.pass(50);
    assert!(!cluster.administer(new, &check(id)).pending);
}

#[test]
fn a_node_on_probation_waits_for_a_peer_that_has_left_its_known_address() {
    let mut cluster = of_three();
    cluster.flush();
    for node in [1, 2] {
        cluster.machine(node).away = true;
    }
    cluster.restart(3, "elsewhere:1", false);
    cluster.machine(3).away = true;
    cluster.back(2);
    cluster.restart(1, "one:1", true);
    let now = cluster.now;
    cluster.machine(1).node.handle_link(now, dstore_rpc::NodeId(3), false);
    cluster.pass(150);
    assert!(cluster.machine(1).node.is_on_probation(), "only node 3 may know that the disk is old");
    cluster.back(3);
    cluster.settle();
    assert!(!cluster.machine(1).node.is_on_probation());
}
