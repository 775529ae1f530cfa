//! What differs in the report of an unsplit cluster's only range. This file goes with level 20.

use crate::placement::RangeReport;

impl RangeReport {
    /// Whether the size is an estimate from the engine's size, which has the indexes already. False once the cluster has split.
    pub(crate) fn counts_indexes_in_bytes(&self) -> bool {
        self.shape.is_none() && self.database_bytes.is_empty()
    }
}
