//! How requests find the only range of an unsplit cluster. This file goes with level 20.
//!
//! Each difference is one function here. To delete the file, replace each call by what the function returns once the cluster has split.

use bytes::Bytes;
use dstore_raft::NodeId;
use dstore_storage::RangeId;

use crate::cache::RangeCache;

impl RangeCache {
    /// The only range, if the cluster is unsplit as far as this node knows. Any other has the metadata range too. Only files that go with
    /// level 20 call this.
    #[inline]
    pub fn unsplit_range(&self) -> Option<RangeId> {
        if let [only] = self.ids_in_key_order() { Some(*only) } else { None }
    }

    /// The range that executes every request, even one without keys: it has the metadata too.
    #[inline]
    pub(crate) fn range_of_all_requests(&self) -> Option<RangeId> {
        self.unsplit_range()
    }

    /// Whether nodes coordinate transactions. A range without a span takes part in none.
    #[inline]
    pub(crate) fn has_coordinators(&self) -> bool {
        self.unsplit_range().is_none()
    }

    /// The nodes that publish the messages of all writes, if those do not depend on the session: the leader of the only range.
    pub(crate) fn common_publishers(&self) -> Option<Vec<NodeId>> {
        self.unsplit_range().map(|only| Vec::from_iter(self.leader(only)))
    }

    /// Whether the replicas of a range with these bounds store a generation, to compare with the one in its descriptor.
    pub(crate) fn stores_generation((start, end): (&Bytes, &Bytes)) -> bool {
        !start.is_empty() || !end.is_empty()
    }
}
