//! [`FirstSplit`]: the moment at which the archive of a single range ends.
//!
//! The nodes keep their data of that moment frozen. So the archive of several ranges can begin with a backup of it, and no gap arises.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_range::{METADATA_RANGE, metadata_span};
use dstore_storage::RangeId;
use dstore_storage::layout::key;

use crate::point::{INITIAL_LOG_INDEX, RestorePoint};

/// The log entry that splits the metadata range off a cluster's only range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FirstSplit {
    pub(crate) range: u64,
    pub(crate) index: u64,
    /// The entry's time, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
}

impl FirstSplit {
    /// The positions of both ranges right after the split, and their ids by first key.
    pub(crate) fn restore_point(self) -> (RestorePoint, BTreeMap<Bytes, RangeId>) {
        let indexes = [(self.range, self.index), (METADATA_RANGE.0, INITIAL_LOG_INDEX)].into();
        let starts = [(key::user_span().start.into(), RangeId(self.range)), (metadata_span().start, METADATA_RANGE)];
        (RestorePoint { at_ms: self.at_ms, indexes, ..RestorePoint::default() }, starts.into())
    }
}
