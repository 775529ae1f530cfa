//! A command that adds more items to a sketch than one log entry can take.

use dstore_node::NodeLimits;

use crate::driver::cluster::Cluster;
use crate::driver::limits;

/// The replies to such a command, alone and in a MULTI, and the sketch's CMS.INFO.
fn add_many_items(level_max: u32) -> [String; 3] {
    let NodeLimits { commands, entry_bytes_max, .. } = NodeLimits::default();
    let founders = [(1, "node1:1"), (2, "node2:1"), (3, "node3:1")];
    let limits = NodeLimits { commands, entry_bytes_max, level_max, ..limits() };
    let mut cluster = Cluster::with_limits(limits, &[], &founders);
    cluster.pass(300);
    let follower = cluster.leader(dstore_node::USER_RANGE).unwrap() % 3 + 1;
    let add = format!("CMS.INCRBY k {}", Vec::from_iter((0..4_000).map(|item| format!("{item} 1"))).join(" "));
    let client = cluster.connect(follower);
    let lines = ["CMS.INITBYDIM k 400000 40", &add, "MULTI", &add, "EXEC", "CMS.INFO k"];
    let [_, alone, _, _, in_multi, info] = lines.map(|line| cluster.request(follower, client, line));
    [alone, in_multi, info]
}

#[test]
fn any_number_of_items_is_added_at_once() {
    let [alone, in_multi, info] = add_many_items(u32::MAX);
    assert!(alone == format!("*4000{}", " :1".repeat(4_000)), "{alone:.100}");
    assert!(in_multi == format!("*1 *4000{}", " :2".repeat(4_000)), "{in_multi:.100}");
    assert!(info.ends_with("+count :8000"), "{info}");
}

#[test]
fn at_level_20_too_many_items_are_refused_with_the_remedy() {
    let [alone, in_multi, info] = add_many_items(dstore_node::LEVEL_MIN);
    assert!(alone.starts_with("-ERR too many items") && alone.ends_with("Send fewer at a time"), "{alone:.200}");
    assert!(in_multi.starts_with("-EXECABORT Transaction discarded because of: ERR too many items"), "{in_multi:.200}");
    assert!(info.ends_with("+count :0"), "{info}");
}
