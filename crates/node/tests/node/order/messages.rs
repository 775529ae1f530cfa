//! The messages of a connection keep their order, and tracking clients hear of all ranges.

use dstore_storage::RangeId;

use super::{Client, apart, cluster, words};
use crate::driver::cluster::Cluster;

#[test]
fn no_message_overtakes_one_from_another_node() {
    let cluster = &mut cluster();
    let ([(remote_key, remote), (local_key, local)], third) = apart(cluster);
    let (publisher, subscriber) = (Client::at(local, cluster), Client::at(third, cluster));
    publisher.call(cluster, "CONFIG SET notify-keyspace-events E$m");
    subscriber.call(cluster, "PSUBSCRIBE *");
    let script = "EVAL redis.call('publish','c',ARGV[1])";
    // The node that sends the message, and the command.
    let ways = [
        (remote, format!("SET {remote_key}# v")),
        (remote, format!("{script} 1 {remote_key} #")),
        (local, format!("SET {local_key}# v")),
        (local, format!("{script} 2 {remote_key} {local_key} #")),
        (local, format!("EVAL redis.call('set','{local_key}#',1) 1 {remote_key}")),
        (local, "PUBLISH c #".to_owned()),
        (remote, format!("GET {remote_key}-#")),
        (local, format!("GET {local_key}-#")),
    ];
    // The first run of a script stores it, which takes a transaction.
    publisher.call(cluster, &ways[1].1);
    for ((sender, first), (_, second)) in ways.iter().flat_map(|first| ways.iter().map(move |second| (first, second))) {
        cluster.take_replies(third);
        cluster.delay(*sender, third);
        publisher.send(cluster, &first.replace('#', "#1"));
        publisher.send(cluster, &second.replace('#', "#2"));
        cluster.pass(4);
        cluster.end_delay();
        cluster.pass(6);
        let heard = cluster.take_replies(third);
        assert!(
            heard.iter().map(|message| &message[message.len() - 2..]).eq(["#1", "#2"]),
            "{first}; {second}: {heard:?}"
        );
    }
}

#[test]
fn no_message_overtakes_one_from_before_a_change_of_leader() {
    fn lead_at(cluster: &mut Cluster, to: u64) {
        (1..=3).filter(|node| *node != to).for_each(|node| cluster.hand_over(node, to));
        cluster.pass(10);
    }
    let (plain, script) = ("PUBLISH c #", "EVAL return(redis.call('publish','c',ARGV[1])) 1 k:a #");
    // The publisher is at node 1. The node that leads at first sends the first message.
    for (first, second, old, new) in [(script, plain, 2, 1), (script, script, 2, 1), (plain, script, 1, 2)] {
        let cluster = &mut cluster();
        lead_at(cluster, old);
        let (publisher, subscriber) = (Client::at(1, cluster), Client::at(3, cluster));
        publisher.call(cluster, script);
        subscriber.call(cluster, "SUBSCRIBE c");
        cluster.delay(old, 3);
        assert_eq!(publisher.call(cluster, &first.replace('#', "#1")), ":1");
        cluster.hand_over(old, new);
        cluster.pass(10);
        assert_eq!(cluster.leader(RangeId(1)), Some(new));
        publisher.send(cluster, &second.replace('#', "#2"));
        cluster.pass(4);
        cluster.end_delay();
        cluster.pass(6);
        let heard = cluster.take_replies(3);
        assert!(
            heard.iter().map(|message| &message[message.len() - 2..]).eq(["#1", "#2"]),
            "{first}; {second}: {heard:?}"
        );
    }
}

#[test]
fn a_tracking_client_hears_of_transactions_and_flushes() {
    let cluster = &mut cluster();
    let (cacher, writer) = (Client::at(1, cluster), Client::at(2, cluster));
    for line in ["HELLO 3", "CLIENT TRACKING ON", "MGET k:a k:z"] {
        cacher.call(cluster, line);
    }
    let mut told = |client: Client, line| {
        client.send(cluster, line);
        cluster.pass(20);
        let mut told: Vec<_> =
            cluster.take_replies(1).iter().map(|push| words(push).last().unwrap().to_string()).collect();
        told.sort();
        told
    };
    assert_eq!(told(writer, "MSET k:a 1 k:m 1 k:z 1"), ["k:a", "k:z"]);
    assert_eq!(told(writer, "FLUSHALL"), ["_"], "one for all ranges");
    assert_eq!(told(cacher, "FLUSHALL"), ["+OK", "_"]);
}

#[test]
fn noloop_hides_the_changes_of_a_transaction_whichever_node_leads() {
    let cluster = &mut cluster();
    let ([(local_key, local), (remote_key, _)], _) = apart(cluster);
    let client = Client::at(local, cluster);
    client.call(cluster, "HELLO 3");
    client.call(cluster, "CLIENT TRACKING ON BCAST NOLOOP");
    client.send(cluster, &format!("MSET {local_key} 1 {remote_key} 1"));
    cluster.pass(20);
    let told = cluster.take_replies(local).concat();
    assert_eq!(told, "+OK");
}
