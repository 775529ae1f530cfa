//! The messages between founders, and a member's answer to nodes that try to bootstrap a cluster in its place.

use dstore_config::PeerAddress;
use dstore_config::identity::{Founder, Plan};
use dstore_node::LEVEL_MAX;
use dstore_rpc::service::{Incoming, Origin, Outcome, Reply};
use dstore_rpc::{Answer, ClusterId, NodeId};
use prost::Message;

use super::agreement::Heard;

/// A founder's state, in requests and answers. The handshake identifies the node.
#[derive(Clone, PartialEq, Message)]
pub struct Tell {
    /// The `--peers` that it was started with.
    #[prost(string, repeated, tag = "1")]
    peers: Vec<String>,
    /// The id of the plan's cluster on its disk: 16 bytes big-endian; empty without a plan.
    #[prost(bytes = "vec", tag = "2")]
    cluster: Vec<u8>,
    /// The nodes of the plan, in the order of `addresses`.
    #[prost(fixed64, repeated, tag = "3")]
    nodes: Vec<u64>,
    /// Their addresses.
    #[prost(string, repeated, tag = "4")]
    addresses: Vec<String>,
    /// Its own index in `peers`.
    #[prost(uint32, tag = "5")]
    pub place: u32,
    /// The feature level at which it founds. That decides the cluster's first ranges, so all founders need the same.
    #[prost(uint32, tag = "6")]
    level: u32,
}

dstore_rpc::service! {
    /// Called by founders as members of cluster 0. A founder that has met a member calls it again as a node of that
    /// cluster, to learn whose place is taken.
    pub mod founders {
        calls {
            /// Exchanges the states of two founders.
            ASK = 900: ask(Tell) -> Tell;
        }
        messages {}
        streams {}
    }
}

impl Tell {
    /// The state of the founder at index `place` of `peers`, with the plan on its disk, if any.
    pub fn new(peers: &[PeerAddress], place: usize, plan: Option<&Plan>) -> Tell {
        let founders = || plan.iter().flat_map(|plan| &plan.founders);
        Tell {
            peers: peers.iter().map(PeerAddress::to_string).collect(),
            cluster: plan.map(|plan| plan.cluster.0.to_be_bytes().to_vec()).unwrap_or_default(),
            nodes: founders().map(|founder| founder.node.0).collect(),
            addresses: founders().map(|founder| founder.address.clone()).collect(),
            place: place as u32,
            level: LEVEL_MAX,
        }
    }

    /// Interprets this message from the founder `node`.
    pub fn heard(self, node: NodeId) -> Heard {
        if self.level != LEVEL_MAX {
            return Heard::Away("runs another version of dstore, and all founders need the same".to_owned());
        }
        self.heard_at_any_level(node)
    }

    /// Interprets this message from `node`, which may be a member of a cluster already.
    pub fn heard_at_any_level(self, node: NodeId) -> Heard {
        let plan = if self.cluster.is_empty() {
            None
        } else {
            let cluster = <[u8; 16]>::try_from(&self.cluster[..]).map(u128::from_be_bytes).ok().filter(|id| *id != 0);
            let Some(cluster) = cluster.filter(|_| self.nodes.len() == self.addresses.len()) else {
                return Heard::Away("has a plan that makes no sense".to_owned());
            };
            let founders = self.nodes.into_iter().zip(self.addresses);
            let founders = founders.map(|(node, address)| Founder { node: NodeId(node), address }).collect();
            Some(Plan { cluster: ClusterId(cluster), founders })
        };
        Heard::Founder { node, peers: self.peers, plan }
    }
}

/// A member's answer to nodes that try to bootstrap a cluster.
#[derive(Clone, Debug)]
pub struct Founders(Tell);

impl Founders {
    /// Creates the answer for a cluster bootstrapped with `plan`.
    pub fn new(plan: &Plan) -> Founders {
        Founders(Tell::new(&[], 0, Some(plan)))
    }

    /// Answers a peer's request. Returns requests for other services.
    ///
    /// # Errors
    ///
    /// The request is for another service.
    pub fn answer(&mut self, origin: &Origin, incoming: Incoming) -> Result<Option<Outcome>, Incoming> {
        founders::dispatch(self, &mut (), origin, incoming)
    }
}

impl founders::Service<()> for Founders {
    fn ask(&mut self, (): &mut (), _: &Origin, _: Tell, reply: Reply<Tell>) -> Option<Answer> {
        Some(reply.ok(&self.0))
    }
}
