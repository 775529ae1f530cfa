//! Three dstore nodes.

use std::path::Path;

use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::delays::Delays;
use dstore_testkit::process::dstore_program;

use super::load::System;
use super::resp::Connection;

/// The nodes.
pub(crate) struct Nodes {
    cluster: Cluster,
    leader: usize,
}

impl Nodes {
    /// Starts nodes of this build or of another.
    pub(crate) fn of(program: &Path, delays: Delays) -> anyhow::Result<Nodes> {
        let mut cluster = Plan::new("bench-dstore").program(program).prepare();
        delays.impose(&mut cluster, program)?;
        cluster.start_all();
        let leader = cluster.leader();
        Ok(Nodes { cluster, leader })
    }
}

impl System for Nodes {
    type Client = Connection;

    fn title() -> String {
        "dstore".to_owned()
    }

    fn start(delays: Delays) -> anyhow::Result<Nodes> {
        Nodes::of(&dstore_program(), delays)
    }

    fn pids(&self) -> Vec<u32> {
        self.cluster.nodes().map(|node| self.cluster.pid(node)).collect()
    }

    fn leader(&self) -> usize {
        self.leader
    }

    async fn connect(&self, node: usize) -> anyhow::Result<Connection> {
        Connection::to(self.cluster.address(node), false).await
    }
}
