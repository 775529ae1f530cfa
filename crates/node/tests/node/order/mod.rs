//! The order of changes, versions and messages when the key space is cut.

mod by_key;
mod feeds;
mod library;
mod messages;
mod spread;
mod versions;

use dstore_node::SessionId;
use dstore_storage::RangeId;

use crate::driver::cluster::Cluster;

/// A key of each range, with the range.
const KEYS: [(&str, u64); 5] = [("k:a", 1), ("k:g", 3), ("k:m", 4), ("k:s", 5), ("k:z", 6)];

/// Three nodes with five ranges, which all have keys that begin with `k:`. Not all have the same leader.
fn cluster() -> Cluster {
    let mut cluster = Cluster::cut_at(&["k:f", "k:l", "k:r", "k:x"], &[(1, "one:1"), (2, "two:1"), (3, "three:1")]);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.until("all ranges have leaders", |cluster| (0..=6).all(|range| cluster.leader(RangeId(range)).is_some()));
    cluster.pass(300);
    cluster
}

/// Two keys whose ranges have different leaders, each with its leader; and the third node.
fn apart(cluster: &Cluster) -> ([(&'static str, u64); 2], u64) {
    let [one, other] = led_apart(cluster);
    ([one, other], 6 - one.1 - other.1)
}

fn led_apart(cluster: &Cluster) -> [(&'static str, u64); 2] {
    let led = KEYS.map(|(key, range)| (key, cluster.leader(RangeId(range)).unwrap()));
    let other = *led.iter().find(|(_, leader)| *leader != led[0].1).expect("one node leads all ranges");
    [led[0], other]
}

/// A connection to a node.
#[derive(Clone, Copy)]
struct Client(u64, SessionId);

impl Client {
    fn at(node: u64, cluster: &mut Cluster) -> Client {
        Client(node, cluster.connect(node))
    }

    fn send(self, cluster: &mut Cluster, line: &str) {
        cluster.send(self.0, self.1, line);
    }

    fn call(self, cluster: &mut Cluster, line: &str) -> String {
        cluster.request(self.0, self.1, line)
    }

    /// Sends commands in a MULTI, without its EXEC.
    fn queue(self, cluster: &mut Cluster, lines: &[&str]) {
        self.call(cluster, "MULTI");
        lines.iter().for_each(|line| assert_eq!(self.call(cluster, line), "+QUEUED"));
    }
}

/// The strings and numbers in a reply. A null is `$-1`.
fn words(reply: &str) -> Vec<&str> {
    reply.split(' ').filter(|word| *word == "$-1" || !word.starts_with(['*', '$'])).collect()
}
