//! Orders a leader's writes after those of other ranges, and reserves key versions for transactions.
//!
//! Invariant: the range's clock advances only through the log, so that the next leader continues from the same time.

use dstore_storage::Engine;
use dstore_storage::layout::Stamp;
use dstore_wire::Now;

use super::Proposals;
use crate::leader::open_entry::OpenEntry;
use crate::replica::Replica;
use crate::replica::validator::TIMESTAMP_MAX;

impl Proposals {
    /// Advances the range's hybrid logical clock beyond `stamp`, and ensures that the new time is logged.
    pub(in crate::leader) fn advance_clock_past(&mut self, now: Now, stamp: Stamp, replica: &Replica<impl Engine>) {
        let open = self.ensure_open_entry(now, replica);
        open.carries_time = true;
        if open.stamp <= stamp {
            open.next_version = open.next_version.max(stamp.as_u64() + 1);
            open.refresh_timestamp(replica.corrected_wall_clock_ms(now));
        }
    }

    /// Starts a new log entry whose timestamps are all above `stamp`. The previous entry must already be proposed to Raft.
    pub(in crate::leader) fn begin_entry_after_timestamp(
        &mut self,
        now: Now,
        stamp: Stamp,
        replica: &Replica<impl Engine>,
    ) {
        assert!(!self.has_entry_to_propose(), "the open entry was sealed");
        let used = replica.state().last_timestamp().max(stamp);
        self.open = Some(OpenEntry::at(Stamp::next(used.as_u64(), replica.corrected_wall_clock_ms(now))));
    }

    /// Returns a timestamp that is below the version of every future write, and that is logged already or about to be.
    pub(in crate::leader) fn timestamp_before_future_writes(&self, replica: &Replica<impl Engine>) -> Stamp {
        let open = self.open.as_ref().filter(|open| open.must_be_logged());
        open.map_or(replica.state().last_timestamp(), |open| Stamp::from_u64(open.next_version - 1))
    }

    /// Advances the range's clock beyond a timestamp from another range, unless the log has already reached it or [must wait](Self::may_advance_to).
    pub(crate) fn advance_clock_if_behind(&mut self, now: Now, stamp: u64, replica: &Replica<impl Engine>) {
        if replica.state().last_timestamp().as_u64() < stamp
            && stamp < TIMESTAMP_MAX
            && self.may_advance_to(now, Stamp::from_u64(stamp), replica)
        {
            self.advance_clock_past(now, Stamp::from_u64(stamp), replica);
        }
    }

    /// False for a timestamp of a later era, as long as that would bring an expired key back.
    #[inline]
    pub(crate) fn may_advance_to(&self, now: Now, stamp: Stamp, replica: &Replica<impl Engine>) -> bool {
        stamp.era() <= replica.state().last_timestamp().era() || self.allows_new_era(now, replica)
    }

    /// Whether the range's time may fall to the date without bringing an expired key back.
    pub(crate) fn allows_new_era(&self, now: Now, replica: &Replica<impl Engine>) -> bool {
        self.swept.allows_new_era(now, replica)
    }

    /// Reserves `count` consecutive key versions, and returns the first. The log entry being built is then proposed even if it has no
    /// writes.
    pub(in crate::leader) fn reserve_versions(&mut self, now: Now, count: u64, replica: &Replica<impl Engine>) -> u64 {
        let open = self.ensure_open_entry(now, replica);
        let first = open.next_version;
        (open.next_version, open.carries_time) = (first + count, true);
        self.last_version = first + count - 1;
        first
    }

    pub(in crate::leader) fn last_version(&self) -> u64 {
        self.last_version
    }
}
