//! Names that consensus, log, engine and protocol share: who ([`NodeId`]), what ([`RangeId`]), when ([`Term`]) and where in a log
//! ([`LogIndex`]).
//!
//! Each is a number of a type of its own, so that a term is never passed for an index. The number is public, because codecs and files have to
//! write it.

use std::fmt;
use std::ops::{Add, Sub};

/// A node of a cluster. Never given twice: a node that lost its disk comes back under another id, since the old one may have voted. 0 is no node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// A range: one replicated piece of the key space, with a log of its own inside the node's shared log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RangeId(pub u64);

/// Raft's logical clock: at most one leader exists in each term. 0 stands before any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

/// A position in the log of a range. The first entry has index 1; 0 stands before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogIndex(pub u64);

impl Term {
    /// The term after this one. Terms come from peers; one that cannot grow is refused at the door.
    #[must_use]
    pub fn next(self) -> Term {
        Term(self.0 + 1)
    }
}

impl LogIndex {
    /// Before the first entry.
    pub const ZERO: LogIndex = LogIndex(0);

    /// The position after this one.
    #[must_use]
    pub fn next(self) -> LogIndex {
        LogIndex(self.0 + 1)
    }

    /// The position before this one; that of 0 is 0.
    #[must_use]
    pub fn prev(self) -> LogIndex {
        LogIndex(self.0.saturating_sub(1))
    }
}

impl Add<u64> for LogIndex {
    type Output = LogIndex;
    fn add(self, n: u64) -> LogIndex {
        LogIndex(self.0 + n)
    }
}

impl Sub for LogIndex {
    type Output = u64;
    fn sub(self, other: LogIndex) -> u64 {
        self.0 - other.0
    }
}

/// As operators write it: in hexadecimal digits.
impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

impl fmt::LowerHex for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

macro_rules! display_number {
    ($($name:ident),*) => { $(impl fmt::Display for $name {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            self.0.fmt(f)
        }
    })* };
}
display_number!(RangeId, Term, LogIndex);
