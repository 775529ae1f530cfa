//! Admission of peers: messages are checked here first, so that the code behind may assert what it expects.
//!
//! ```text
//!  a message ──> is its sender a member? ──> can its entries be read? ──> Raft::step
//!  a batch ────> is its gateway a member? ─> can it be executed? ───────> Node::execute_for
//!  a snapshot ─> is its sender a member? ──> does its data say what its opening says? ──> Raft::step
//! ```
//!
//! Any node with the cluster's secret can connect and call [`GREET`](dstore_wire::messages::GREET) and
//! [`ADMINISTER`](dstore_wire::messages::ADMINISTER). Everything else from non-members is ignored. A node counts as a member according to:
//!
//! - the records of the system range, also as other members report them;
//! - the configurations of ranges that this node has;
//! - its own *proof*. While a node is away, every member that it knows may be replaced, so no node that it trusts can
//!   name the new members. But old and new members share the *pass*: random bytes in the system range that only members
//!   are told.
//!
//! Members are trusted as in Raft: they may crash but do not lie. Still, an invalid message from a member never stops another node.

use bytes::Bytes;
use dstore_range::SYSTEM_RANGE;
use dstore_rpc::{NodeId, Secret};
use dstore_storage::layout::system;
use dstore_storage::{Engine, Position, WriteOp};

use super::Registry;
use crate::cluster::store::Store;
use crate::{NodeError, metadata};

/// The pass shared by members: from the system range, or else the one this node was started with.
#[derive(Default)]
pub(super) struct Pass(pub(super) Bytes);

impl Pass {
    /// The pass that a node starts with. A node that joined stores the pass it was given, as it has no copy of the system range yet.
    pub(super) fn open(engine: &impl Engine, given: Bytes, joined: bool) -> Result<Pass, NodeError> {
        let key = system::pass_key();
        if let Some(stored) = engine.get(&key)? {
            return Ok(Pass(stored));
        }
        if joined && metadata::applied(engine, SYSTEM_RANGE)?.position == Position::default() {
            // The data of the system range will overwrite it.
            engine.write(&[WriteOp::Put { key, value: given.clone() }])?;
            engine.flush()?;
        }
        Ok(Pass(given))
    }

    /// The proof for `to` that `from` is a member.
    pub(super) fn proof(&self, from: NodeId, to: NodeId) -> Bytes {
        Secret::new(&self.0).map(|pass| Bytes::copy_from_slice(&pass.proof(&[from.0, to.0]))).unwrap_or_default()
    }

    pub(super) fn verify(&self, from: NodeId, to: NodeId, proof: &[u8]) -> bool {
        let proven = Secret::new(&self.0).is_ok_and(|pass| pass.is_proven(&[from.0, to.0], proof));
        if proven {
            mark!(MemberProven);
        }
        proven
    }
}

/// Whether a node is or was a member. Messages from a removed node are accepted, since ranges may need them until it has left.
pub(super) fn is_known(node: NodeId, registry: &Registry, ranges: &impl Store) -> bool {
    registry.get(node).is_some() || ranges.may_belong(node)
}

/// Whether this node accepts messages from another. A node that was declared lost may have entries that its ranges have given up.
pub(crate) fn admits(node: NodeId, registry: &Registry, ranges: &impl Store) -> bool {
    let known = is_known(node, registry, ranges);
    if !known {
        mark!(StrangerNotHeard);
    }
    known && !registry.is_lost(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_for_one_pass_one_sender_and_one_receiver() {
        let (pass, other) = (Pass(vec![1; 16].into()), Pass(vec![2; 16].into()));
        let [a, b, c] = [1, 2, 3].map(NodeId);
        let proof = pass.proof(a, b);
        assert!(pass.verify(a, b, &proof) && !other.verify(a, b, &proof));
        assert!([(b, a), (c, b), (a, c)].into_iter().all(|(from, to)| !pass.verify(from, to, &proof)));
    }
}
