//! [`Layout`]: the nodes and ranges that hold the cache. Their files are in memory, since counts do not depend on the disk.

use std::net::SocketAddr;

use dstore_bench::servers::start_dstore;
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::process::Server;
use dstore_testkit::scratch::Scratch;
use dstore_testkit::spread;

const NODES: usize = 6;
pub(super) const RANGES: usize = 12;

/// With the default sizes, six nodes would prepare gigabytes of log.
const FLAGS: [&str; 6] = ["--value-bytes-max", "1MiB", "--log-segment-bytes", "16MiB", "--memory-bytes-max", "512MiB"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// One node with one range.
    One,
    /// Six nodes with twelve ranges. The leaders have spread, and the planner is paused.
    Six,
    /// The same, and a leader is killed in the middle of each run.
    Failover,
}

pub(super) const LAYOUTS: [Layout; 3] = [Layout::One, Layout::Six, Layout::Failover];

impl Layout {
    pub(super) fn name(self) -> &'static str {
        match self {
            Layout::One => "one",
            Layout::Six => "six",
            Layout::Failover => "failover",
        }
    }

    /// Starts the nodes. A cluster is split at `cuts`.
    pub(super) fn start(self, cuts: &[String]) -> anyhow::Result<Nodes> {
        if self == Layout::One {
            let scratch = Scratch::in_memory("bench-cache");
            return Ok(Nodes::Single { server: start_dstore(&scratch, None, &FLAGS)?, _scratch: scratch });
        }
        let cluster = spread::start(Plan::new("bench-cache").nodes(NODES).in_memory().flags(&FLAGS), &cuts.join(","));
        spread::wait_for_leaders(&cluster);
        spread::administer(&cluster, 0, &["placement", "--pause"]);
        Ok(Nodes::Cluster(Box::new(cluster)))
    }
}

/// The running nodes of a layout.
pub(super) enum Nodes {
    Single { server: Server, _scratch: Scratch },
    Cluster(Box<Cluster>),
}

impl Nodes {
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        match self {
            Nodes::Single { server, .. } => vec![server.address()],
            Nodes::Cluster(cluster) => cluster.addresses(cluster.nodes()),
        }
    }

    /// Kills the node of a cluster that leads most ranges, with SIGKILL.
    pub(super) fn kill_leader(&mut self) {
        let Nodes::Cluster(cluster) = self else { panic!("a single node has no failover") };
        let led = spread::led(&spread::list(cluster, 0), &spread::ids(cluster));
        let busiest = cluster.nodes().max_by_key(|node| led[*node]).expect("a cluster has nodes");
        cluster.kill(busiest);
    }

    /// Starts the node that was killed, if there is one.
    pub(super) fn revive(&mut self) {
        if let Nodes::Cluster(cluster) = self {
            cluster.start_all();
        }
    }
}

/// The names that part these into so many ranges of equal size.
pub(super) fn quantiles(mut names: Vec<String>, ranges: usize) -> Vec<String> {
    names.sort_unstable();
    (1..ranges).map(|range| names[range * names.len() / ranges].clone()).collect()
}
