//! [`Record`]: what a client did and saw.

use dstore_sim::checker::{Key, MicroOp, Outcome, Token, Transaction};

/// What a request did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// Appends to lists and reads of lists.
    Lists(Vec<MicroOp>),
    /// INCR, and the number in its answer.
    Increment(Key, Option<u64>),
    /// GET of a counter.
    Count(Key, u64),
    /// A new token replaced the old value of a register.
    Swap {
        /// The register.
        key: Key,
        /// The old value. The client made the change on the condition that the register had it.
        old: Option<Token>,
        /// The new value.
        new: Token,
    },
    /// GET of a register.
    Look(Key, Option<Token>),
}

impl What {
    /// Number of values it changes.
    pub fn writes(&self) -> u64 {
        match self {
            What::Lists(ops) => ops.iter().filter(|op| matches!(op, MicroOp::Append { .. })).count() as u64,
            What::Increment(..) | What::Swap { .. } => 1,
            What::Count(..) | What::Look(..) => 0,
        }
    }
}

/// One request, as its client saw it. Times are in nanoseconds on a clock that all clients share.
#[derive(Clone, Debug)]
pub struct Record {
    /// The generation of its keys.
    pub generation: u32,
    /// The connection it was sent over.
    pub connection: u64,
    /// The node it was sent to.
    pub node: usize,
    /// When it was sent.
    pub invoked: u64,
    /// When the answer arrived.
    pub completed: Option<u64>,
    /// Its outcome.
    pub outcome: Outcome,
    /// What it did.
    pub what: What,
}

impl Record {
    /// The same as the checker of simulated histories takes it, with the operations that it stands for.
    pub(crate) fn transaction(&self, ops: Vec<MicroOp>) -> Transaction {
        let Record { connection, node, invoked, completed, outcome, .. } = *self;
        Transaction { connection, node: node as u64, invoked, completed, outcome, ops, is_conditional: false }
    }
}

/// A message from a client to the judge.
#[derive(Debug)]
pub enum Told {
    /// A completed request.
    Record(Record),
    /// An answer that no client should ever get.
    Strange(String),
}
