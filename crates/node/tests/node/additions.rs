//! A command that adds more items to a sketch than one log entry can take.

use dstore_node::NodeLimits;

use crate::driver::cluster::Cluster;
use crate::driver::limits;

#[test]
fn too_many_items_are_added_in_chunks_unless_they_are_in_a_multi() {
    let NodeLimits { commands, entry_bytes_max, .. } = NodeLimits::default();
    let founders = [(1, "node1:1"), (2, "node2:1"), (3, "node3:1")];
    let mut cluster = Cluster::with_limits(NodeLimits { commands, entry_bytes_max, ..limits() }, &[], &founders);
    cluster.pass(300);
    let follower = cluster.leader(dstore_node::USER_RANGE).unwrap() % 3 + 1;
    let pairs = Vec::from_iter((0..4_000).map(|item| format!("{item} 1"))).join(" ");
    let client = cluster.connect(follower);
    let mut ask = |line: &str| cluster.request(follower, client, line);
    assert_eq!(ask("CMS.INITBYDIM k 400000 40"), "+OK");
    for count in 1..=2 {
        assert!(ask(&format!("CMS.INCRBY k {pairs}")) == format!("*4000{}", format!(" :{count}").repeat(4_000)));
    }
    let replies = ["MULTI", &format!("CMS.INCRBY k {pairs}"), "EXEC"].map(&mut ask);
    assert!(
        replies[2].starts_with("-EXECABORT Transaction discarded because of: ERR too many items"),
        "{}",
        replies[2]
    );
    assert!(ask("CMS.INFO k").ends_with("+count :8000"));
}
