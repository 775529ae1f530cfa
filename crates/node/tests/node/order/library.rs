//! A change of the library takes a hold in one range after the other.

use dstore_storage::RangeId;

use super::Client;
use crate::driver::cluster::Cluster;

#[test]
fn holds_that_take_longer_than_the_timeout_together_are_progress() {
    let cuts = Vec::from_iter((100..220).map(|number| number.to_string()));
    let cuts = Vec::from_iter(cuts.iter().map(String::as_str));
    let cluster = &mut Cluster::cut_at(&cuts, &[(1, "one:1"), (2, "two:1"), (3, "three:1")]);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.until("all ranges have leaders", |cluster| (0..=122).all(|range| cluster.leader(RangeId(range)).is_some()));
    cluster.pass(300);
    let far = (1..=3)
        .max_by_key(|node| (1..=122).filter(|range| cluster.leader(RangeId(*range)) == Some(*node)).count())
        .unwrap();
    let near = far % 3 + 1;
    Client::at(near, cluster).send(cluster, "ACL SETUSER ann on");
    let began = cluster.now.mono;
    let reply = (0..1000).find_map(|_| {
        cluster.delay(near, far);
        cluster.pass(15);
        cluster.end_delay();
        cluster.take_replies(near).pop()
    });
    assert_eq!(reply.as_deref(), Some("+OK"));
    assert!(cluster.now.mono.since(began) > crate::driver::limits().request_timeout);
}
