//! [`Bootstrapped`]: a node that belongs to a cluster.

use std::net::SocketAddr;

use bytes::Bytes;
use dstore_config::data_dir::DataDir;
use dstore_config::identity::{Founder, Plan};
use dstore_config::random;
use dstore_node::Member;
use dstore_rpc::{KeyPair, NodeId, Secrets};

use super::place::Place;
use super::wire::Founders;

/// A node that belongs to a cluster.
#[derive(Debug)]
pub struct Bootstrapped {
    /// The ids of the cluster, the node and this start.
    pub identity: dstore_rpc::Identity,
    /// The founders of its cluster, including itself; empty if it joined later.
    pub founders: Vec<Member>,
    /// The members at the time it joined, including itself; empty if it is a founder.
    pub contacts: Vec<Member>,
    /// Its address for peers; empty for a single-node cluster that no node can join.
    pub peer_address: String,
    /// The pass shared by members: see [`dstore_node::NodeParts::pass`].
    pub pass: Bytes,
    /// The cluster's secrets. Random and unshared in a single-node cluster that no node can join.
    pub secrets: Secrets,
    /// The node's own key pair.
    pub key: KeyPair,
    /// The local address to listen on for peers; none in such a cluster.
    pub peer_listen: Option<SocketAddr>,
    /// Answers nodes that try to bootstrap a cluster in place of one of its members.
    pub tells: Founders,
}

impl Bootstrapped {
    /// The node at its address; the caller fills in the other members.
    pub(super) fn new(dir: &DataDir, node: NodeId, plan: &Plan, place: Place) -> anyhow::Result<Bootstrapped> {
        Ok(Bootstrapped {
            identity: dstore_rpc::Identity { cluster: plan.cluster, node, incarnation: dir.incarnation() },
            founders: Vec::new(),
            contacts: Vec::new(),
            peer_address: place.address,
            pass: Bytes::copy_from_slice(&random::bytes::<16>()?),
            secrets: place.secrets,
            key: dir.key().clone(),
            peer_listen: place.listen,
            tells: Founders::new(plan),
        })
    }
}

/// The nodes of a plan for the core, with their current addresses and whether these differ from `before`. For itself,
/// the node's own address is used.
pub(super) fn members(now: &Plan, own: NodeId, before: &Plan) -> Vec<Member> {
    let member = |(founder, before): (&Founder, &Founder)| Member {
        node: founder.node,
        peer_address: founder.address.clone(),
        moved: founder.node == own || founder.address != before.address,
    };
    now.founders.iter().zip(&before.founders).map(member).collect()
}
