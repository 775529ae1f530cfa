//! The ranges of a cluster that was founded at level 20.

use std::ops::Range;

use bytes::Bytes;
use dstore_range::METADATA_RANGE;
use dstore_storage::{Log, RangeId, Reader};
use dstore_wire::NodeLimits;

use super::LEVEL;
use crate::NodeError;
use crate::metadata::{self, BOOTSTRAP_RANGES, USER_RANGE};

/// The [first ranges](crate::first_ranges) of an unsplit cluster.
pub fn unsplit_ranges() -> Vec<(RangeId, Option<Range<Bytes>>)> {
    BOOTSTRAP_RANGES.map(|range| (range, None)).into()
}

/// Whether a founder without data belongs to an unsplit cluster. After an early crash only its log tells: a founder of the new shape
/// begins the log of the metadata range before that of the first range.
pub(crate) fn is_founded_unsplit(data: &dyn Reader, log: &dyn Log, limits: &NodeLimits) -> Result<bool, NodeError> {
    if log.status(USER_RANGE).is_none() {
        return Ok(limits.level_max <= LEVEL);
    }
    Ok(log.status(METADATA_RANGE).is_none() || metadata::unborn(data, log)?.contains_key(&METADATA_RANGE))
}
