//! Reads that rely on no clock: what confirms a leader, what does not, and how many messages that takes.

use bytes::Bytes;
use dstore_node::{NodeLimits, Output, Part, RAFT_METHOD, RoundTicket, SessionId, USER_RANGE};
use dstore_raft::{Body, Message};
use dstore_rpc::{ClusterId, Identity, Incarnation, NodeId};
use dstore_storage::{LogIndex, RangeId, Term};
use dstore_wire::channels::{CLIENTS, ClientsAsked};
use dstore_wire::messages::EXECUTE;
use dstore_wire::{Execute, RaftBody};
use prost::Message as _;

use crate::driver::cluster::Cluster;
use crate::driver::{limits, text_of};

const NODES: [(u64, &str); 5] = [(1, "one:1"), (2, "two:1"), (3, "three:1"), (4, "four:1"), (5, "five:1")];

/// With these cuts, the keys `a` and `z` lie in different ranges.
const CUTS: &[&str] = &["p"];

const SCRIPT: &str = "EVAL_RO return(redis.call('MGET',KEYS[1],KEYS[2])) 2 a z";

fn with_leases() -> NodeLimits {
    NodeLimits { lease_reads: true, ..limits() }
}

/// So many voters. Node 1 leads all ranges, and the keys `a` and `z` have the value `old`.
fn start(limits: NodeLimits, cuts: &[&str], voters: usize) -> Cluster {
    let mut cluster = Cluster::with_limits(NodeLimits { voters_max: voters, ..limits }, cuts, &NODES[..voters]);
    (1..=voters as u64).for_each(|node| cluster.back(node));
    cluster.pass(400);
    (2..=voters as u64).for_each(|node| cluster.hand_over(node, 1));
    cluster.pass(10);
    assert_eq!(cluster.leader(USER_RANGE), Some(1));
    let client = cluster.connect(1);
    assert_eq!(cluster.request(1, client, "MSET a old z old"), "+OK");
    // The first use of a script stores it.
    assert_eq!(cluster.request(1, client, SCRIPT), "*2 $3 old $3 old");
    cluster.pass(200);
    cluster
}

/// A client that the node has served, so that its next request waits for nothing but its own confirmation.
fn known_client(cluster: &mut Cluster, node: u64) -> SessionId {
    let client = cluster.connect(node);
    assert_eq!(cluster.request(node, client, "GET a"), "$3 old");
    client
}

/// The reply to a request while no time passes, and the number of messages between nodes meanwhile.
fn ask(cluster: &mut Cluster, node: u64, line: &str) -> (String, u64) {
    let client = known_client(cluster, node);
    let before = cluster.messages;
    cluster.send(node, client, line);
    cluster.settle();
    (cluster.take_replies(node).join(" | "), cluster.messages - before)
}

/// The reply to a GET at a node while no message of Raft arrives.
fn get_without_round(cluster: &mut Cluster, node: u64) -> String {
    let client = known_client(cluster, node);
    cluster.withholds = |_, _, method, _| method == RAFT_METHOD;
    cluster.send(node, client, "GET a");
    cluster.settle();
    cluster.take_replies(node).join(" | ")
}

fn last_entries(cluster: &Cluster) -> Vec<u64> {
    cluster.machines[&1].node.status().unwrap().ranges.iter().map(|range| range.last).collect()
}

/// The reply of node 1 after a pause with stopped clocks, during which others have taken over and written `new`.
fn reply_after_pause(limits: NodeLimits, cuts: &[&str], line: &str) -> String {
    let mut cluster = start(limits, cuts, 3);
    let (client, writer) = (known_client(&mut cluster, 1), cluster.connect(2));
    cluster.pause_during(1, |cluster| {
        cluster.pass(300);
        assert_eq!(cluster.request(2, writer, "MSET a new z new"), "+OK");
    });
    cluster.request(1, client, line)
}

#[test]
fn a_leader_that_was_paused_with_its_clocks_answers_with_the_new_value() {
    assert_eq!(reply_after_pause(with_leases(), &[], "GET a"), "$3 old", "a lease does not notice such a pause");
    for (cuts, line, expected) in [
        (&[][..], "GET a", "$3 new"),
        (&[], "SET a other NX GET", "$3 new"),
        (&[], SCRIPT, "*2 $3 new $3 new"),
        (CUTS, "MGET a z", "*2 $3 new $3 new"),
        (CUTS, SCRIPT, "*2 $3 new $3 new"),
    ] {
        assert_eq!(reply_after_pause(limits(), cuts, line), expected, "{line}");
    }
}

#[test]
fn a_forwarded_read_takes_no_more_messages_on_three_voters_than_with_a_lease() {
    for (cuts, follower_reads) in [(&[][..], false), (&[], true), (CUTS, false)] {
        let [mut leased, mut confirmed] =
            [with_leases(), limits()].map(|limits| start(NodeLimits { follower_reads, ..limits }, cuts, 3));
        for line in ["GET a", "MGET a z", SCRIPT] {
            let expected = ask(&mut leased, 2, line);
            assert!(expected.0.ends_with("$3 old") && expected.1 == 2, "{line}: {expected:?}");
            assert_eq!(ask(&mut confirmed, 2, line), expected, "{line}, {cuts:?}, {follower_reads}");
        }
    }
}

#[test]
fn the_reads_of_a_turn_at_the_leader_share_one_round_and_log_nothing() {
    let mut cluster = start(limits(), &[], 3);
    let clients = [(); 10].map(|()| known_client(&mut cluster, 1));
    let (entries, messages) = (last_entries(&cluster), cluster.messages);
    for (client, line) in clients.into_iter().zip(["GET a", "SET a other NX GET"].into_iter().cycle()) {
        cluster.send(1, client, line);
    }
    cluster.settle();
    assert_eq!(cluster.take_replies(1), ["$3 old"; 10]);
    assert_eq!((last_entries(&cluster), cluster.messages - messages), (entries, 4));
}

#[test]
fn a_read_across_ranges_logs_nothing() {
    let mut cluster = start(limits(), CUTS, 3);
    let entries = last_entries(&cluster);
    for line in ["MGET a z", SCRIPT] {
        assert_eq!(ask(&mut cluster, 1, line).0, "*2 $3 old $3 old");
    }
    assert_eq!(last_entries(&cluster), entries);
}

#[test]
fn the_only_voter_asks_nobody() {
    let mut cluster = start(limits(), &[], 1);
    cluster.join(2, "two:1");
    cluster.until("the second node is a learner", |cluster| cluster.parts().get(&2) == Some(&Part::Learner));
    cluster.pass(200);
    let entries = last_entries(&cluster);
    for line in ["GET a", "SET a other NX GET"] {
        assert_eq!(ask(&mut cluster, 1, line), ("$3 old".to_owned(), 0), "{line}");
    }
    assert_eq!(last_entries(&cluster), entries);
}

#[test]
fn only_a_forwarder_that_makes_a_quorum_with_the_leader_spares_the_round() {
    assert_eq!(get_without_round(&mut start(limits(), &[], 3), 2), "$3 old");
    assert_eq!(get_without_round(&mut start(limits(), &[], 5), 2), "", "two of five");

    let mut cluster = start(limits(), &[], 3);
    cluster.join(4, "four:1");
    cluster.until("the fourth node is a learner", |cluster| cluster.parts().get(&4) == Some(&Part::Learner));
    cluster.pass(200);
    assert_eq!(get_without_round(&mut cluster, 4), "", "a learner");
}

#[test]
fn a_forwarder_names_the_term_of_its_replica_and_not_that_of_its_route() {
    let mut cluster = start(limits(), &[], 3);
    let (client, now) = (known_client(&mut cluster, 2), cluster.now);
    let term = cluster.machines[&2].node.status().unwrap().user_range().unwrap().term;
    // The route changes only at the end of the turn in which the replica hears of a later term.
    let body = Body::Heartbeat { round: 1, commit: LogIndex(0) };
    let mut news = RaftBody::of(USER_RANGE, Message { from: NodeId(3), to: NodeId(2), term: Term(term + 1), body });
    let third = Identity { cluster: ClusterId(1), node: NodeId(3), incarnation: Incarnation(1) };
    // A lower offset than before would show a disk that went back in time.
    news.log_offset = u64::MAX / 2;
    cluster.machine(2).node.handle_message(now, third, RAFT_METHOD, news.encode_to_vec().into()).unwrap();
    cluster.send(2, client, "GET a");
    let node = &mut cluster.machine(2).node;
    node.end_turn(now).unwrap();
    let call = std::iter::from_fn(|| node.poll_output()).find_map(|output| match output {
        Output::Call { to: NodeId(1), method, body, .. } if method == EXECUTE.number => Some(body),
        _ => None,
    });
    let execute = Execute::decode(call.unwrap()).unwrap();
    assert_eq!((execute.term, execute.replica_term), (term, Some(term + 1)));

    // The leader answers with one message, or sends two heartbeats. The last read waits for the round after those.
    cluster.machines.remove(&2);
    cluster.withholds = |_, _, method, _| method == RAFT_METHOD;
    for (replica_term, expected) in [(Some(term), (1, 0)), (Some(term + 1), (2, 2)), (None, (0, 0))] {
        let before = (cluster.messages, cluster.withheld.len());
        cluster.say(2, 1, (EXECUTE.number, Execute { replica_term, ..execute.clone() }.encode_to_vec().into()));
        assert_eq!((cluster.messages - before.0, cluster.withheld.len() - before.1), expected, "{replica_term:?}");
    }
}

#[test]
fn a_node_on_probation_confirms_no_leader() {
    let mut cluster = Cluster::of_three();
    let (leader, client) = (cluster.leader(USER_RANGE).unwrap(), cluster.connect(1));
    assert_eq!(cluster.request(1, client, "SET a old"), "+OK");
    let (restarted, absent) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.flush();
    cluster.machine(absent).away = true;
    cluster.restart(restarted, NODES[restarted as usize - 1].1, restarted == 1);
    cluster.back(restarted);
    let client = cluster.connect(restarted);
    cluster.send(restarted, client, "GET a");
    cluster.pass(30);
    assert!(cluster.machines[&restarted].node.is_on_probation() && cluster.leader(USER_RANGE) == Some(leader));
    assert_eq!(cluster.take_replies(restarted), [""; 0]);
}

#[test]
fn an_io_thread_reads_only_after_a_round_that_has_confirmed_the_leader() {
    let mut cluster = start(limits(), CUTS, 3);
    let (mut reader, client) = (cluster.machine(1).node.add_thread(), known_client(&mut cluster, 1));
    cluster.pass(10);
    cluster.machine(1).node.review_permits();
    let mut permit = cluster.machine(1).node.permit(client).unwrap();
    let words = |line: &'static str| Vec::from_iter(line.split(' ').map(Bytes::from));
    let other = RangeId(3);
    let ranges = ["GET a", "GET z", "MGET a z", "SET a 1"].map(|line| reader.range_to_confirm(&permit, &words(line)));
    assert_eq!(ranges, [Some(USER_RANGE), Some(other), None, None]);
    for (confirmed, expected) in [(None, None), (Some(other), None), (Some(USER_RANGE), Some("$3 old"))] {
        let read = reader.read_after_round(cluster.now, &mut permit, words("GET a"), confirmed);
        assert_eq!(read.ok().map(|(reply, _)| text_of(&reply, permit.version())).as_deref(), expected);
    }

    cluster.machine(1).node.request_round(USER_RANGE, RoundTicket { thread: 0, turn: 0 });
    cluster.settle();
    assert_eq!(cluster.machine(1).rounds, [true]);
    cluster.pause_during(1, |cluster| cluster.pass(300));
    cluster.machine(1).node.request_round(USER_RANGE, RoundTicket { thread: 0, turn: 1 });
    cluster.settle();
    assert_eq!(cluster.machine(1).rounds, [true, false]);
}

#[test]
fn a_leader_vouches_for_the_users_only_after_a_round() {
    for (limits, expected) in [(with_leases(), (1, 0)), (limits(), (2, 2))] {
        let mut cluster = start(limits, &[], 3);
        cluster.withholds = |_, _, method, _| method == RAFT_METHOD;
        let question = ClientsAsked { args: vec!["ACL".into()], ranges: vec![USER_RANGE.0], ..ClientsAsked::default() };
        let before = cluster.messages;
        cluster.say(2, 1, (CLIENTS.number, question.encode_to_vec().into()));
        assert_eq!((cluster.messages - before, cluster.withheld.len()), expected, "an answer, or two heartbeats");
    }
}
