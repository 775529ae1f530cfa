//! [`FirstSplit`]: the data at the cluster's first split, frozen until the archives have a backup of it.
//!
//! The archive of a single range ends at that split, and the archive of several ranges must begin with a backup. A backup of any later
//! moment would leave a gap between them.

use std::sync::Arc;

use dstore_range::{AppliedState, METADATA_RANGE, backup_spans_of};
use dstore_storage::snapshot::{Export, Spans};
use dstore_storage::{Caching, Engine, LogIndex, RangeId, Reader};

use super::Ranges;
use crate::cluster::health::Space;
use crate::metadata::USER_RANGE;

/// See the [module](self).
pub(super) struct FirstSplit {
    view: Arc<dyn Reader + Send + Sync>,
    ranges: Vec<(RangeId, AppliedState, Spans)>,
}

impl<E: Engine> Ranges<E> {
    /// Freezes the data if the node keeps its log for an archive. The entry of the first split must be the last one applied.
    pub(super) fn freeze_first_split(&mut self) {
        if self.archived_index(USER_RANGE).is_some() {
            let replicas = [USER_RANGE, METADATA_RANGE].into_iter().filter_map(|id| self.get(id));
            let ranges = replicas.map(|it| (it.id(), it.applied_state(), backup_spans_of(it.id(), it.descriptor())));
            let view = self.engine().freeze(Caching::Pass).into();
            self.first_split = Some(FirstSplit { view, ranges: ranges.collect() });
        }
    }

    /// Begins to read a range from the frozen data, if the first split left it at this index.
    pub(crate) fn export_first_split(&self, range: RangeId, index: LogIndex) -> Option<(AppliedState, Export)> {
        let FirstSplit { view, ranges } = self.first_split.as_ref()?;
        let (_, applied, spans) =
            ranges.iter().find(|(id, applied, _)| (*id, applied.position.index) == (range, index))?;
        Some((*applied, Export::of_view(Box::new(view.clone()), 0, spans.clone())))
    }

    pub(crate) fn has_frozen_first_split(&self) -> bool {
        self.first_split.is_some()
    }

    /// Releases the frozen data once all archives have passed it or are given up, or when the disk runs short.
    pub(super) fn release_first_split(&mut self, space: Space) {
        let is_awaited = |(id, applied, _): &(RangeId, AppliedState, Spans)| {
            self.archived_index(*id).is_some_and(|archived| archived <= applied.position.index)
        };
        if space != Space::Ample || !self.first_split.as_ref().is_some_and(|it| it.ranges.iter().all(is_awaited)) {
            self.first_split = None;
        }
    }
}
