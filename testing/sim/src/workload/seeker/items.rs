//! The *items* that seekers store. An item's vector follows from its number and its *state*, which is one byte.

use std::ops::RangeInclusive;

use crate::random::Random;

/// All keys of seekers begin with this.
pub(in crate::workload) const PREFIX: &str = "vector:";
pub(super) const INDEX: &str = "NEAR";
pub(super) const SET: &str = "vector:set";

/// The states of an item that exists. One that was never written has the state 0.
pub(super) const STATES: RangeInclusive<u8> = b'a'..=b'z';
pub(super) const DELETED: u8 = b'-';

/// The place of some items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Store {
    /// Hashes with an HNSW field.
    Index,
    Set,
}

/// The key of a hash, or the name of an element.
pub(in crate::workload) fn name(item: usize) -> String {
    format!("{PREFIX}item:{item}")
}

impl Store {
    pub(super) fn items(self) -> usize {
        match self {
            Store::Index => 48,
            // Without the deleted ones, these are still too many for an exact VSIM.
            Store::Set => 600,
        }
    }

    fn dimensions(self) -> usize {
        match self {
            Store::Index => 32,
            Store::Set => 8,
        }
    }

    /// The key of the string that has the states of all items.
    pub(super) fn states_key(self) -> String {
        format!("{PREFIX}states:{self:?}")
    }

    pub(super) fn vector(self, item: usize, state: u8) -> Vec<i8> {
        let mut random = Random::new(256 * item as u64 + u64::from(state));
        // The bytes in a hash are printable.
        let least = if self == Store::Index { 48 } else { -32 };
        (0..self.dimensions()).map(|_| least + random.below(64) as i8).collect()
    }

    /// A vector as arguments of a command.
    pub(super) fn encode(self, vector: &[i8]) -> String {
        match self {
            Store::Index => vector.iter().map(|number| char::from(*number as u8)).collect(),
            Store::Set => {
                format!("VALUES {} {}", vector.len(), Vec::from_iter(vector.iter().map(i8::to_string)).join(" "))
            }
        }
    }

    /// The squared Euclidean distance for the index; 1 minus VSIM's score for the set.
    pub(super) fn distance(self, one: &[i8], other: &[i8]) -> f64 {
        let dot = |a: &[i8], b: &[i8]| a.iter().zip(b).map(|(a, b)| f64::from(*a) * f64::from(*b)).sum::<f64>();
        match self {
            Store::Index => dot(one, one) + dot(other, other) - 2.0 * dot(one, other),
            Store::Set => (1.0 - dot(one, other) / (dot(one, one) * dot(other, other)).sqrt()) / 2.0,
        }
    }

    /// The command that gives an item a state.
    pub(super) fn write(self, item: usize, state: u8) -> String {
        let (name, vector) = (name(item), self.encode(&self.vector(item, state)));
        match (self, state) {
            (Store::Index, DELETED) => format!("DEL {name}"),
            (Store::Index, _) => format!("HSET {name} state {state} v {vector}"),
            (Store::Set, DELETED) => format!("VREM {SET} {name}"),
            (Store::Set, _) => format!(r#"VADD {SET} {vector} {name} NOQUANT SETATTR {{"state":{state}}}"#),
        }
    }
}

pub(super) fn create_index() -> String {
    let field = format!("VECTOR HNSW 6 TYPE INT8 DIM {} DISTANCE_METRIC L2", Store::Index.dimensions());
    format!("FT.CREATE {INDEX} PREFIX 1 {PREFIX}item: SCHEMA state NUMERIC v {field}")
}
