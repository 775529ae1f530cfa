//! [`SweptTime`]: up to which time a range has deleted its expired keys.
//!
//! An expired key is hidden only by the range's time until a sweep deletes it. The time falls when a new era of timestamps begins, so a
//! range whose time is ahead of the date must not begin one before those deletions are committed.

use dstore_storage::layout::Stamp;
use dstore_storage::{Engine, LogIndex};
use dstore_wire::Now;

use crate::replica::Replica;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct SweptTime {
    /// No deadline up to this time is left in the applied data.
    applied: Stamp,
    /// The same will hold for this time once the log is applied up to this entry.
    proposed: Option<(Stamp, LogIndex)>,
}

impl SweptTime {
    /// Records a sweep: its time if it has found nothing to delete, or else none. All earlier writes must be proposed.
    pub(super) fn record(&mut self, complete_at: Option<Stamp>, replica: &Replica<impl Engine>) {
        let Some(stamp) = complete_at else {
            *self = SweptTime::default();
            return;
        };
        let applied_index = replica.state().applied().position.index;
        if let Some((earlier, _)) = self.proposed.take_if(|(_, index)| *index <= applied_index) {
            self.applied = earlier;
        }
        self.proposed.get_or_insert((stamp, replica.state().last_index()));
    }

    /// Whether no expired key would come back if the range's time were set to the date.
    pub(crate) fn allows_new_era(&self, now: Now, replica: &Replica<impl Engine>) -> bool {
        let last = replica.state().last_timestamp();
        replica.is_system()
            || last.ms() <= replica.corrected_wall_clock_ms(now)
            || self.applied >= last.with_ms(last.ms())
    }
}
