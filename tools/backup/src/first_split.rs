//! [`FirstSplit`]: the moment at which the archive of a single range ends.
//!
//! The nodes keep their data of that moment frozen. So the archive of several ranges can begin with a backup of it, and no gap arises.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_import::Client;
use dstore_range::{METADATA_RANGE, metadata_span};
use dstore_storage::RangeId;
use dstore_storage::layout::key;

use crate::log_source::is_error_reply;
use crate::point::{INITIAL_LOG_INDEX, RestorePoint};
use crate::take::{BackupSession, OpenBackup, SourceCluster};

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

    /// Whether a node still has the frozen data, and hands it out for `backup`.
    pub(crate) fn is_frozen_for(self, backup: OpenBackup, client: &mut Client) -> anyhow::Result<bool> {
        match backup.select_range(client, RangeId(self.range), self.index) {
            Err(error) if is_error_reply(&error) => Ok(false),
            selected => selected.map(|_| true),
        }
    }

    /// Whether a node still has the frozen data. False if the cluster does not answer.
    pub(crate) fn is_frozen(self, cluster: &SourceCluster<'_>) -> bool {
        let asked = BackupSession::new(cluster, &mut |_| {})
            .connect()
            .and_then(|(_, _, mut client)| self.is_frozen_for(OpenBackup::open(&mut client)?, &mut client));
        asked.unwrap_or(false)
    }
}
