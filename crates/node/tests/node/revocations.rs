//! A revocation is complete when it is answered, also at a node that has not noticed that it lags.

use dstore_node::{METADATA_RANGE, NodeLimits, SessionId, USER_RANGE};
use dstore_wire::channels::{CLIENTS, HEARD};
use dstore_wire::messages::RAFT;

use crate::driver::cluster::Cluster;
use crate::driver::limits;

const NODES: [(u64, &str); 3] = [(1, "one:1"), (2, "two:1"), (3, "three:1")];

/// Three nodes, of which `slow` leads no range; an administrator at another node; and the user `bob`.
struct Site {
    cluster: Cluster,
    slow: u64,
    chief: (u64, SessionId),
}

impl Site {
    fn new(cuts: &[&str], follower_reads: bool) -> Site {
        // A confirmation of the users outlasts the second for which a change waits.
        let election_timeout = std::time::Duration::from_secs(2);
        let mut cluster =
            Cluster::with_limits(NodeLimits { follower_reads, election_timeout, ..limits() }, cuts, &NODES);
        (1..=3).for_each(|node| cluster.back(node));
        cluster.until("the first range serves", |cluster| cluster.leader(USER_RANGE).is_some());
        cluster.pass(400);
        let leads = |node: &u64| cluster.machines[node].node.status().unwrap().ranges.iter().any(|it| it.is_serving);
        assert!(!leads(&3), "node 3 is meant to follow");
        let chief = (1, cluster.connect(1));
        let mut site = Site { cluster, slow: 3, chief };
        for line in ["ACL SETUSER bob on >pw ~* &* +@all", "MSET a old z old", "RPUSH list job"] {
            site.administer(line);
        }
        site
    }

    fn administer(&mut self, line: &str) {
        let reply = self.cluster.request(self.chief.0, self.chief.1, line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }

    fn bob(&mut self) -> SessionId {
        let bob = self.cluster.connect(self.slow);
        assert_eq!(self.cluster.request(self.slow, bob, "AUTH bob pw"), "+OK");
        bob
    }

    /// Makes a change of which the slow node hears nothing. Heartbeats, which are shorter than entries, still reach it.
    fn change_unnoticed(&mut self, line: &str) {
        self.cluster.withholds =
            |_, to, method, body| to == 3 && (method == HEARD.number || (method == RAFT.number && body.len() > 50));
        self.administer(line);
    }

    /// Lets the slow node act on what it knows, and then catch up. Returns the replies to its clients.
    fn catch_up(&mut self) -> Vec<String> {
        self.cluster.pass(10);
        self.cluster.withholds = |_, _, _, _| false;
        self.cluster.pass(300);
        self.cluster.take_replies(self.slow)
    }

    fn assert_data_unchanged(&mut self) {
        let (node, chief) = self.chief;
        assert_eq!(self.cluster.request(node, chief, "MGET a z"), "*2 $3 old $3 old");
        assert_eq!(self.cluster.request(node, chief, "LLEN list"), ":1");
    }
}

const DATA_COMMANDS: [&str; 8] = [
    "GET a",
    "SET a new",
    "MGET a z",
    "MSET a new z new",
    "BLPOP list 0",
    "BLPOP a-list list 0",
    "WATCH a",
    "EVAL return(redis.call('set',KEYS[1],'new')) 1 z",
];

#[test]
fn commands_that_an_outdated_node_has_admitted_are_admitted_again() {
    for (cuts, follower_reads) in [(&[][..], false), (&[], true), (&["h"], false)] {
        for (change, refusals) in [("ACL DELUSER bob", 0), ("ACL SETUSER bob resetkeys", DATA_COMMANDS.len())] {
            let mut site = Site::new(cuts, follower_reads);
            let clients = DATA_COMMANDS.map(|line| (site.bob(), line));
            site.change_unnoticed(change);
            clients.iter().for_each(|(bob, line)| site.cluster.send(site.slow, *bob, line));
            let replies = site.catch_up();
            assert!(replies.iter().all(|reply| reply.starts_with("-NOPERM")), "{change}, {cuts:?}: {replies:?}");
            assert_eq!((replies.len(), site.cluster.machine(3).closed.len()), (refusals, clients.len() - refusals));
            site.assert_data_unchanged();
        }
    }
}

#[test]
fn a_pipeline_keeps_the_commands_that_are_still_allowed() {
    let mut site = Site::new(&[], false);
    let bob = site.bob();
    site.change_unnoticed("ACL SETUSER bob -set");
    let script = "EVAL return(redis.pcall('set','a','new')) 0";
    for line in ["GET a", "SET a new", "INCR n", "MULTI", "INCR n", "SET a new", "EXEC", script, "GET n"] {
        site.cluster.send(site.slow, bob, line);
    }
    let replies = site.catch_up();
    let expected = ["$3 old", "-NOPERM", ":1", "+OK", "+QUEUED", "+QUEUED", "-EXECABORT", "-", "$1 1"];
    assert!(replies.len() == 9 && replies.iter().zip(expected).all(|(is, start)| is.starts_with(start)), "{replies:?}");
    site.assert_data_unchanged();
}

#[test]
fn commands_that_reach_no_leader_wait_for_the_latest_users() {
    let mut site = Site::new(&[], false);
    let lines = ["PUBLISH c m", "SUBSCRIBE c", "CLIENT LIST", "ACL LIST", "CONFIG GET *", "MONITOR", "SLOWLOG GET"];
    let clients = lines.map(|line| (site.bob(), line));
    let stranger = site.cluster.connect(site.slow);
    site.change_unnoticed("ACL SETUSER bob -@all resetpass");
    clients.iter().for_each(|(bob, line)| site.cluster.send(site.slow, *bob, line));
    site.cluster.send(site.slow, stranger, "AUTH bob pw");
    let mut replies = site.catch_up();
    replies.sort();
    assert!(replies.pop().unwrap().starts_with("-WRONGPASS"), "{replies:?}");
    assert!(replies.len() == lines.len() && replies.iter().all(|reply| reply.starts_with("-NOPERM")), "{replies:?}");
}

#[test]
fn waiting_requests_share_their_questions() {
    let mut site = Site::new(&[], false);
    let (bob, before) = (site.bob(), site.cluster.messages);
    (0..100).for_each(|_| site.cluster.send(site.slow, bob, "PUBLISH c m"));
    site.cluster.settle();
    assert_eq!(site.cluster.take_replies(site.slow), [":0"; 100]);
    assert!(site.cluster.messages - before < 20, "{} messages", site.cluster.messages - before);
}

#[test]
fn a_client_that_connects_after_a_password_was_set_does_not_get_in() {
    let mut site = Site::new(&[], false);
    let early = site.cluster.connect(site.slow);
    site.cluster.pass(300);
    site.change_unnoticed("CONFIG SET requirepass secret");
    let clients = ["GET a", "SET a new", "ACL SETUSER eve on nopass"].map(|line| (site.cluster.connect(3), line));
    clients.iter().for_each(|(client, line)| site.cluster.send(site.slow, *client, line));
    let replies = site.catch_up();
    assert!(replies.iter().all(|reply| reply.starts_with("-NOAUTH")), "{replies:?}");
    site.assert_data_unchanged();
    assert_eq!(site.cluster.request(site.slow, early, "ACL GETUSER eve"), "$-1");
}

#[test]
fn a_subscriber_of_an_outdated_node_gets_no_message_that_it_has_lost_the_right_to() {
    let mut site = Site::new(&[], false);
    let (bob, other) = (site.bob(), site.cluster.connect(3));
    for client in [bob, other] {
        site.cluster.request(site.slow, client, "SUBSCRIBE c");
    }
    site.change_unnoticed("ACL SETUSER bob resetchannels");
    site.administer("PUBLISH c secret");
    assert_eq!(site.catch_up(), ["*3 $7 message $1 c $6 secret"]);
    assert_eq!(site.cluster.machine(3).closed, [bob]);
}

#[test]
fn the_first_password_keeps_a_new_client_from_commands_that_reach_no_leader() {
    let mut site = Site::new(&[], false);
    site.administer("ACL DELUSER bob");
    site.cluster.pass(300);
    site.change_unnoticed("CONFIG SET requirepass secret");
    for line in ["PUBLISH c m", "MONITOR", "CLIENT LIST"] {
        let client = site.cluster.connect(site.slow);
        site.cluster.send(site.slow, client, line);
    }
    let replies = site.catch_up();
    assert!(replies.iter().all(|reply| reply.starts_with("-NOAUTH")), "{replies:?}");
}

#[test]
fn a_monitor_of_an_outdated_node_sees_no_command_after_it_has_lost_the_right() {
    for change in ["ACL DELUSER bob", "ACL SETUSER bob -monitor"] {
        let mut site = Site::new(&[], false);
        let (bob, other) = (site.bob(), site.cluster.connect(3));
        assert_eq!(site.cluster.request(site.slow, bob, "MONITOR"), "+OK");
        site.cluster.send(site.slow, other, "SET a before");
        assert!(site.catch_up().iter().any(|reply| reply.contains("before")));
        site.change_unnoticed(change);
        site.cluster.send(site.slow, other, "SET a secret");
        assert_eq!(site.catch_up(), ["+OK"], "{change}");
        assert_eq!(site.cluster.machine(3).closed, [bob], "{change}");
    }
}

#[test]
fn a_node_that_has_heard_of_newer_users_names_no_changed_key() {
    let mut site = Site::new(&["h"], false);
    let bob = site.bob();
    for line in ["HELLO 3", "CLIENT TRACKING ON BCAST"] {
        site.cluster.request(site.slow, bob, line);
    }
    site.cluster.pass(100);
    site.cluster.take_replies(site.slow);
    site.cluster.withholds = |_, to, method, body| to == 3 && method == RAFT.number && body.len() > 50;
    site.administer("ACL SETUSER bob resetkeys");
    site.administer("SET secret 1");
    let replies = site.catch_up();
    assert!(replies.iter().all(|reply| !reply.contains("secret")), "{replies:?}");
}

#[test]
fn another_leader_confirms_the_users_if_that_of_the_metadata_sends_heartbeats_but_no_answer() {
    let mut site = Site::new(&["h"], false);
    let metadata = site.cluster.leader(METADATA_RANGE).unwrap();
    let mut leaders = [1, 3].into_iter().filter_map(|range| site.cluster.leader(dstore_storage::RangeId(range)));
    let other = leaders.find(|leader| *leader != metadata).expect("another node is meant to lead");
    // The first round makes the node ask the leader of the metadata, whichever it has asked so far.
    for silent in [other, metadata] {
        site.cluster.ignored_calls = Some((silent, CLIENTS.number));
        let bob = site.cluster.connect(site.slow);
        site.cluster.send(site.slow, bob, "AUTH bob pw");
        site.cluster.pass(100);
        site.cluster.break_calls(site.slow);
        site.cluster.pass(20);
        assert_eq!(site.cluster.take_replies(site.slow), ["+OK"], "node {silent} is silent");
    }
}
