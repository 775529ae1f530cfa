//! A cluster of real `dstore` processes, on loopback or each in its own namespace of a [`Network`].
//!
//! Tests can kill, pause, disconnect and restart nodes, and cut their power. Everything is cleaned up when the value is
//! dropped. Addresses stay the same through restarts.

mod membership;
mod plan;
mod processes;
mod status;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use plan::{Plan, write_secret};
pub use status::{RaftInfo, ReplicaInfo, have_their_copies};

use crate::client::Client;
use crate::namespaces::{Network, dial};
use crate::powerloss::PowerLoss;
use crate::process::{Dstore, Server};
use crate::scratch::Scratch;

#[derive(Debug)]
struct Member {
    dstore: Dstore,
    data: PathBuf,
    address: SocketAddr,
    peer: SocketAddr,
    /// `None` while the node is down.
    server: Option<Server>,
    is_paused: bool,
    /// Whether it was removed from the cluster for good.
    is_gone: bool,
    power: Option<PowerLoss>,
}

/// Opens connections to the nodes, from any thread.
#[derive(Clone, Debug)]
pub struct Dialer {
    network: Option<Arc<Network>>,
}

impl Dialer {
    /// Connects to a node. `timeout` limits the connecting and every reply.
    ///
    /// # Errors
    ///
    /// If there is no listener, or no answer in time.
    pub fn connect(&self, address: SocketAddr, timeout: Duration) -> io::Result<Client> {
        dial(self.network.as_deref(), address, |address| Client::connect(address, timeout))
    }
}

/// A running cluster. The nodes are numbered from 0. Dropping it kills them.
#[derive(Debug)]
pub struct Cluster {
    members: Vec<Member>,
    plan: Plan,
    secret: PathBuf,
    scratch: Scratch, // declared last, so that it is removed when nothing writes to it any more
}

impl Cluster {
    /// The numbers of the nodes that were not removed.
    pub fn living(&self) -> Vec<usize> {
        self.nodes().filter(|node| !self.members[*node].is_gone).collect()
    }

    /// Number of nodes, including those that joined later.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether there are no nodes.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The numbers of all nodes.
    pub fn nodes(&self) -> std::ops::Range<usize> {
        0..self.members.len()
    }

    /// The numbers of the other nodes that were not removed, starting after `node`.
    pub fn others(&self, node: usize) -> Vec<usize> {
        let others = (1..self.len()).map(|step| (node + step) % self.len());
        others.filter(|other| !self.members[*other].is_gone).collect()
    }

    /// The address of a node for clients.
    pub fn address(&self, node: usize) -> SocketAddr {
        self.members[node].address
    }

    /// The address of a node for other nodes.
    pub fn peer(&self, node: usize) -> SocketAddr {
        self.members[node].peer
    }

    /// The addresses of `nodes` for clients.
    pub fn addresses(&self, nodes: impl IntoIterator<Item = usize>) -> Vec<SocketAddr> {
        nodes.into_iter().map(|node| self.address(node)).collect()
    }

    /// A node's data directory.
    pub fn data(&self, node: usize) -> &Path {
        &self.members[node].data
    }

    /// How the node is started.
    pub fn dstore(&self, node: usize) -> &Dstore {
        &self.members[node].dstore
    }

    /// The directory that holds all files of this cluster.
    pub fn scratch(&self) -> &Scratch {
        &self.scratch
    }

    /// Opens connections to the nodes.
    pub fn dialer(&self) -> Dialer {
        Dialer { network: self.plan.network.clone() }
    }
}
