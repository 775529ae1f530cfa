//! [`Inventory`]: the replicas of one survivor at the ends of its logs. It has no values of clients, and of their keys only the cuts.

use bytes::Bytes;
use dstore_range::{LocalDescriptor, SYSTEM_RANGE};
use dstore_storage::Position;
use dstore_wire::messages::MemberAddress;

use super::level_20;
use super::survey::Survey;
use super::transactions::Account;

/// What one survivor holds of each range.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Inventory {
    /// The survivor's id.
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    /// Its id in the new cluster.
    #[prost(fixed64, tag = "2")]
    pub successor: u64,
    /// The nodes of the old cluster that it knows.
    #[prost(message, repeated, tag = "3")]
    pub nodes: Vec<MemberAddress>,
    #[prost(message, required, tag = "4")]
    pub(super) system: Replica,
    /// The replicas of the other ranges.
    #[prost(message, repeated, tag = "5")]
    pub(super) replicas: Vec<Replica>,
}

/// A replica at the end of its log.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Replica {
    #[prost(uint64, tag = "1")]
    pub(super) range: u64,
    /// Empty if the range has no shape.
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) shape: Bytes,
    #[prost(uint64, tag = "3")]
    pub(super) index: u64,
    /// That of its last entry.
    #[prost(uint64, tag = "4")]
    pub(super) term: u64,
    #[prost(uint64, tag = "5")]
    pub(super) stamp: u64,
    #[prost(message, required, tag = "6")]
    pub(super) account: Account,
}

impl Replica {
    pub(super) fn last(&self) -> Position {
        Position::new(self.index, self.term)
    }
}

impl Inventory {
    /// The inventory of a surveyed node, which will be `successor`.
    pub fn of(own: &Survey, successor: u64) -> Inventory {
        let nodes =
            own.nodes().into_iter().map(|info| MemberAddress { node: info.node, peer_address: info.peer_address });
        let mut inventory = Inventory { node: own.node, successor, nodes: nodes.collect(), ..Inventory::default() };
        for found in own.ranges() {
            let replica = Replica {
                range: found.range.0,
                shape: found.shape.as_ref().map(LocalDescriptor::encode).unwrap_or_default(),
                index: found.last.index.0,
                term: found.last.term.0,
                stamp: found.stamp.as_u64(),
                account: own.ledger.account(found.range),
            };
            if found.range == SYSTEM_RANGE {
                inventory.system = replica;
            } else if level_20::is_usable(found, own) {
                inventory.replicas.push(replica);
            }
        }
        inventory
    }
}
