//! [`Plan`]: the setup of a cluster, and the flags and directories of its nodes.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Cluster, Member};
use crate::namespaces::Network;
use crate::ports::free_ports;
use crate::powerloss::PowerLoss;
use crate::process::Dstore;
use crate::ranges;
use crate::scratch::Scratch;

/// The setup of a cluster.
#[derive(Debug)]
pub struct Plan {
    name: String,
    nodes: usize,
    flags: Vec<String>,
    cuts: Option<String>,
    is_watched: bool,
    is_in_memory: bool,
    pub(super) network: Option<Arc<Network>>,
    /// `None` for [`crate::process::dstore_program`].
    program: Option<PathBuf>,
}

impl Plan {
    /// Three nodes on loopback. `name` is part of the scratch directory's name.
    pub fn new(name: &str) -> Plan {
        Plan {
            name: name.to_owned(),
            nodes: 3,
            flags: Vec::new(),
            cuts: None,
            is_watched: false,
            is_in_memory: false,
            network: None,
            program: None,
        }
    }

    /// Sets the number of nodes.
    pub fn nodes(mut self, nodes: usize) -> Plan {
        self.nodes = nodes;
        self
    }

    /// Adds flags for `dstore start`, the same for all nodes.
    pub fn flags(mut self, flags: &[&str]) -> Plan {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }

    /// Uses another build of the program than the one under test.
    pub fn program(mut self, program: &Path) -> Plan {
        self.program = Some(program.to_path_buf());
        self
    }

    /// Lets [`Plan::start`] [split](ranges::split) at these keys, and wait until the leaders have spread.
    pub fn cuts(mut self, cuts: &str) -> Plan {
        self.cuts = Some(cuts.to_owned());
        self
    }

    /// Records writes to the data directories, so that power can be cut.
    pub fn watched(mut self) -> Plan {
        self.is_watched = true;
        self
    }

    /// Keeps the nodes' files in memory. For tests that need the default timeouts, and expect an answer in time or the same
    /// leader throughout: a real disk can stand still for seconds, and then the leader rightly hands over.
    pub fn in_memory(mut self) -> Plan {
        self.is_in_memory = true;
        self
    }

    /// Runs each node in its own namespace of this network.
    pub fn in_network(mut self, network: Arc<Network>) -> Plan {
        self.network = Some(network);
        self
    }

    /// Starts all nodes and waits until each of them serves clients.
    ///
    /// # Panics
    ///
    /// If one does not.
    pub fn start(self) -> Cluster {
        let mut cluster = self.prepare();
        cluster.start_all();
        // An older program may describe its cluster in another way.
        if cluster.plan.program.is_none() {
            cluster.wait_connected();
        }
        if let Some(cuts) = &cluster.plan.cuts {
            ranges::split(cluster.address(0), cuts);
            cluster.wait_balanced();
        }
        cluster
    }

    /// Chooses addresses and directories, without starting anything.
    ///
    /// # Panics
    ///
    /// If the scratch directory cannot be written.
    pub fn prepare(self) -> Cluster {
        let scratch = if self.is_in_memory { Scratch::in_memory(&self.name) } else { Scratch::new(&self.name) };
        let secret = write_secret(&scratch, "secret", "a secret for the nodes of one test");
        let at = |base: u16| -> Vec<SocketAddr> {
            match &self.network {
                Some(network) => (0..self.nodes).map(|node| SocketAddr::new(network.address(node), base)).collect(),
                None => free_ports(self.nodes).into_iter().map(|port| ([127, 0, 0, 1], port).into()).collect(),
            }
        };
        let (addresses, peers) = (at(7_000), at(7_100));
        let all_peers = peers.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
        let mut cluster = Cluster { members: Vec::new(), plan: self, secret, scratch };
        for (address, peer) in addresses.into_iter().zip(peers) {
            cluster.add_member(address, peer, ["--peers", &all_peers]);
        }
        cluster
    }
}

/// Writes the cluster secret to a file that only its owner may read.
///
/// # Panics
///
/// If the scratch directory cannot be written.
pub fn write_secret(scratch: &Scratch, name: &str, secret: &str) -> PathBuf {
    let path = scratch.path().join(name);
    let file = File::options().create(true).truncate(true).write(true).mode(0o600).open(&path);
    let written = file.and_then(|mut file| file.write_all(secret.as_bytes()));
    written.expect("the scratch directory can be written");
    path
}

impl Cluster {
    /// Adds a node that is not started yet. `entry` are the flags with which it finds its cluster.
    pub(super) fn add_member(&mut self, address: SocketAddr, peer: SocketAddr, entry: [&str; 2]) {
        let node = self.members.len();
        let data = self.scratch.directory(&format!("node{node}"));
        let (listen, peer_listen) = (address.to_string(), peer.to_string());
        let mut flags = vec!["--listen", &listen, "--peer-listen", &peer_listen];
        flags.extend(entry);
        flags.extend(["--cluster-secret-file", self.secret.to_str().expect("scratch paths are UTF-8")]);
        if self.plan.network.is_some() {
            flags.extend(["--protected-mode", "false"]); // there are no other hosts in that network
        }
        flags.extend(self.plan.flags.iter().map(String::as_str));
        let power = self.plan.is_watched.then(|| {
            let journal = self.scratch.path().join(format!("node{node}.journal"));
            // RocksDB writes its text log through stdio, which the library does not see. That is fine, because the log is never read back.
            PowerLoss::watch(&data, &journal).expect("the scratch directory can be written").tolerate("LOG")
        });
        let dstore = Dstore::on(&data).flags(&flags);
        let dstore = match &self.plan.program {
            Some(program) => dstore.program(program),
            None => dstore,
        };
        let (server, is_paused, is_gone) = (None, false, false);
        self.members.push(Member { dstore, data, address, peer, server, is_paused, is_gone, power });
    }

    /// Adds flags to one node, from its next start on.
    pub fn add_flags(&mut self, node: usize, flags: &[&str]) {
        let member = &mut self.members[node];
        member.dstore = member.dstore.clone().flags(flags);
    }

    /// Lets one node run another build of the program, from its next start on.
    pub fn use_program(&mut self, node: usize, program: &Path) {
        let member = &mut self.members[node];
        member.dstore = member.dstore.clone().program(program);
    }
}
