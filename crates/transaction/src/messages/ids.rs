//! The ids in the messages and records of transactions.

use std::fmt;

use dstore_rpc::{Incarnation, NodeId};
use dstore_storage::{RangeId, Term};
use dstore_wire::{LaneId, NumericId, Origin, id_message};

/// An encoded [`TransactionName`] from this value on is numbered. No encoded lane is as high.
const FIRST_NUMBERED: u64 = 0x1ff << 55;

/// Names one attempt of a transaction, or its unreplicated locks. The ids of a node only rise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    /// The coordinator's node.
    pub node: NodeId,
    /// That node's start.
    pub incarnation: Incarnation,
    /// Counts within the start.
    pub number: u64,
}

impl Id {
    /// The id from the numbers in a key.
    pub fn from_numbers([node, incarnation, number]: [u64; 3]) -> Id {
        Id { node: NodeId(node), incarnation: Incarnation(incarnation), number }
    }

    /// The numbers that stand for it in keys.
    pub fn numbers(self) -> [u64; 3] {
        [self.node.0, self.incarnation.0, self.number]
    }
}

/// Names a transaction at its coordinator, through all its attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransactionName {
    /// The transaction runs the current request of this lane of the coordinator's node.
    Lane(LaneId),
    /// The transaction runs a batch, or a forwarded request.
    Numbered(u64),
}

/// What a step and its answers are about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// The range.
    pub range: RangeId,
    /// The attempt.
    pub id: Id,
    /// The transaction.
    pub name: TransactionName,
}

/// A range that takes part in a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Participant {
    /// The range.
    pub range: RangeId,
    /// The only term in which the range may prepare.
    pub term: Term,
}

id_message!(Id { node = 1, incarnation = 2, number = 3 });
id_message!(Subject { range = 1, id = 2, name = 3 });
id_message!(Participant { range = 1, term = 2 });

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}-{}", self.node.0, self.incarnation.0, self.number)
    }
}

impl Subject {
    /// The lane whose request the transaction runs, if that is one of the coordinator's own.
    pub fn origin(&self) -> Option<Origin> {
        let TransactionName::Lane(lane) = self.name else { return None };
        Some(Origin { node: self.id.node, incarnation: self.id.incarnation, lane })
    }
}

impl Default for TransactionName {
    /// The name in the steps of a recovery. No session has this lane.
    fn default() -> Self {
        TransactionName::Lane(LaneId::default())
    }
}

impl NumericId for TransactionName {
    fn to_number(self) -> u64 {
        match self {
            TransactionName::Lane(lane) => lane.encode(),
            TransactionName::Numbered(number) => FIRST_NUMBERED + number,
        }
    }

    fn from_number(number: u64) -> Self {
        number
            .checked_sub(FIRST_NUMBERED)
            .map_or(TransactionName::Lane(LaneId::decode(number)), TransactionName::Numbered)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[derive(PartialEq, prost::Message)]
    struct PlainId {
        #[prost(uint64, tag = "1")]
        node: u64,
        #[prost(uint64, tag = "2")]
        incarnation: u64,
        #[prost(uint64, tag = "3")]
        number: u64,
    }

    #[derive(PartialEq, prost::Message)]
    struct PlainSubject {
        #[prost(uint64, tag = "1")]
        range: u64,
        #[prost(message, required, tag = "2")]
        id: PlainId,
        #[prost(uint64, tag = "3")]
        name: u64,
    }

    #[test]
    fn typed_ids_have_the_bytes_that_older_releases_derive_for_plain_numbers() {
        for (node, name) in [(0, 0), (300, 7), (u64::MAX, 3 << 56 | 7), (1, u64::MAX)] {
            let plain =
                PlainSubject { range: node / 2, id: PlainId { node, incarnation: node / 3, number: node / 5 }, name }
                    .encode_to_vec();
            let id = Id { node: NodeId(node), incarnation: Incarnation(node / 3), number: node / 5 };
            let typed = Subject { range: RangeId(node / 2), id, name: TransactionName::from_number(name) };
            assert_eq!(Subject::decode(&plain[..]), Ok(typed));
            assert_eq!((typed.encoded_len(), typed.encode_to_vec()), (plain.len(), plain));
        }
    }
}
