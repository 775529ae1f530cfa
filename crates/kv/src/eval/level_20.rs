//! At feature level 20 the changes of a request must fit into one log entry. This file goes with that level.
//!
//! So work that has rewritten many pages leaves the others alone: it gives members records of their own and
//! [tombstones](crate::types::collection::members), and hashes that are written whole a new generation.

use crate::eval::context::Context;

/// The first feature level at which changes of any size can be deferred.
const DEFERRING_LEVEL: u32 = 21;

impl Context<'_> {
    /// How much of the pages of collections the work may rewrite, if there is a limit.
    #[inline]
    pub(crate) fn rewritten_bytes_max(&self) -> Option<usize> {
        (!self.state.level.has(DEFERRING_LEVEL)).then_some(self.limits.rewritten_page_bytes_max)
    }
}
