//! [`Bug`]: a planted bug.

use std::fmt;

use dstore_node::Planted;

/// A planted bug of every node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Bug(pub(crate) Planted);

impl Bug {
    /// Every bug.
    pub fn all() -> impl Iterator<Item = Bug> {
        Planted::ALL.into_iter().map(Bug)
    }
}

impl fmt::Debug for Bug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
