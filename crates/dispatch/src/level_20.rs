//! How requests find the only range of an unsplit cluster. This file goes with level 20: its callers then keep their case for `None`.

use dstore_storage::RangeId;

use crate::cache::RangeCache;

impl RangeCache {
    /// The range that gets all requests, if the cluster is unsplit as far as this node knows. Any other has the metadata range too.
    #[inline]
    pub fn unsplit_range(&self) -> Option<RangeId> {
        if let [only] = self.ids_in_key_order() { Some(*only) } else { None }
    }
}
