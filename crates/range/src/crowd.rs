//! [`Crowd`]: decides whether the open entry should wait for more writers, although the disks are free.
//!
//! A fast disk syncs again and again for a few commands each, and every sync costs as much processor time as several commands.
//! Clients that were just answered mostly write again at once. So an entry waits for two thirds of the recent writers.
//! Of several hundred, it waits for half, so that the others fill the next entry. PostgreSQL's `commit_siblings` has the same purpose.
//!
//! Sometimes writers go in *parts* instead, so that one part is served while another is synced. Large writes take long enough for that to
//! pay. So do small ones in a range without other voters, where an entry costs no messages. The numbers of parts are from measurements.
//!
//! The writers may not come, for example if one program awaits the replies on all its connections. Only a small share of all time
//! may be lost that way.

use std::time::Duration;

use dstore_raft::Time;

/// An entry waits for no more writers than this, unless that is less than half of them.
const WANTED_USUAL_MAX: usize = 128;

/// More writers take longer to come. So waits are multiplied by a *scale*: 1 for every so many recent writers, up to [`SCALE_MAX`].
const WRITERS_PER_SCALE: usize = 128;
const SCALE_MAX: usize = 5;

/// More writers than this do not go in parts. The gain was measured with 50.
const PARTED_WRITERS_MAX: usize = 256;

/// Writes are large if each of their parts has this many bytes.
const PART_BYTES_MIN: usize = 16 << 10;

/// The parts of large writes, and of small ones without other voters.
const PARTS_OF_LARGE: usize = 2;
const PARTS_ALONE: usize = 3;

/// With each commit, the number of recent writers falls by one in so many.
const FORGETS_ONE_IN: usize = 16;

/// A wait in vain is paid off after so many times its length.
const PAID_AFTER: u32 = 30;

/// There are no waits while more than this is to be paid off. It is multiplied by the scale too.
const DEBT_MAX: Duration = Duration::from_millis(100);

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Crowd {
    /// Fewer writers never wait for each other. At least 2.
    writers_min: usize,
    /// The most batches that recently waited for a commit at the same time.
    writers: usize,
    /// What a batch wrote on average in the last entry.
    batch_bytes: usize,
    /// Whether the last entry needed no other node.
    is_alone: bool,
    committed_at: Time,
    /// Since when the open entry waits for writers.
    waits_since: Option<Time>,
    /// When the waits in vain are paid off.
    paid_at: Time,
}

impl Crowd {
    pub(crate) fn new(writers_min: usize) -> Crowd {
        Crowd { writers_min: writers_min.max(2), ..Crowd::default() }
    }

    /// An entry is committed. So many batches waited, for it and for later entries.
    pub(crate) fn note_commit(&mut self, now: Time, writers: usize) {
        self.writers = writers.max(self.writers - self.writers.div_ceil(FORGETS_ONE_IN));
        (self.committed_at, self.waits_since) = (now, None);
    }

    /// An entry of this size was proposed for so many batches.
    pub(crate) fn note_entry(&mut self, bytes: usize, batches: usize, is_alone: bool) {
        self.is_alone = is_alone;
        self.batch_bytes = bytes.checked_div(batches).unwrap_or(self.batch_bytes);
    }

    /// In how many parts the writers go, if they do.
    pub(crate) fn parts(&self) -> Option<usize> {
        let are_large = self.writers / PARTS_OF_LARGE * self.batch_bytes >= PART_BYTES_MIN;
        let parts = if are_large { Some(PARTS_OF_LARGE) } else { self.is_alone.then_some(PARTS_ALONE) };
        parts.filter(|_| self.writers <= PARTED_WRITERS_MAX)
    }

    /// How many batches an entry should have, and the time of the last commit. None if entries should not wait.
    pub(crate) fn wanted(&self) -> Option<(usize, Time)> {
        let may_wait = self.writers >= self.writers_min && self.paid_at <= self.committed_at + DEBT_MAX * self.scale();
        let wanted = self.parts().map_or(self.writers * 2 / 3, |parts| (self.writers / parts).max(1));
        may_wait.then(|| (wanted.min(WANTED_USUAL_MAX.max(self.writers / 2)), self.committed_at))
    }

    /// How long an entry waits for the wanted batches, if `usual` is the time for few writers.
    pub(crate) fn patience(&self, usual: Duration) -> Duration {
        usual * self.scale()
    }

    fn scale(&self) -> u32 {
        (self.writers / WRITERS_PER_SCALE).clamp(1, SCALE_MAX) as u32
    }

    /// The open entry stays open.
    pub(crate) fn note_wait(&mut self, now: Time) {
        self.waits_since.get_or_insert(now);
    }

    /// The open entry has waited as long as it may: see [`Crowd::patience`].
    pub(crate) fn give_up(&mut self, now: Time, usual: Duration) {
        let waited_max = self.patience(usual);
        let waited = self.waits_since.take().map_or(Duration::ZERO, |since| now.since(since).min(waited_max));
        (self.writers, self.paid_at) = (0, self.paid_at.max(now) + waited * PAID_AFTER);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_waits_for_a_share_of_many_writers_and_never_for_few() {
        let (mut crowd, now) = (Crowd::new(16), Time::from_millis(1));
        crowd.note_commit(now, 50);
        assert_eq!(crowd.wanted(), Some((33, now)));
        crowd.note_entry(33_000, 33, false);
        assert_eq!(crowd.wanted(), Some((25, now)));
        crowd.note_entry(3_300, 33, true);
        assert_eq!(crowd.wanted(), Some((16, now)));
        (0..20).for_each(|_| crowd.note_commit(now, 15));
        assert_eq!(crowd.wanted(), None);
    }

    #[test]
    fn an_entry_waits_longer_for_half_of_a_large_crowd() {
        for (writers, wanted, patience_ms) in [(150, 100, 2), (250, 128, 2), (400, 200, 6), (10_000, 5_000, 10)] {
            let (mut crowd, now) = (Crowd::new(16), Time::from_millis(1));
            crowd.note_commit(now, writers);
            assert_eq!(crowd.wanted(), Some((wanted, now)));
            assert_eq!(crowd.patience(Duration::from_millis(2)), Duration::from_millis(patience_ms));
        }
    }

    #[test]
    fn writers_that_never_come_cost_a_small_share_of_the_time() {
        let (mut crowd, mut lost_ms, at) = (Crowd::new(16), 0, Time::from_millis);
        for ms in 0..10_000 {
            crowd.note_commit(at(ms), 50);
            if crowd.wanted().is_some() {
                crowd.note_wait(at(ms));
                crowd.give_up(at(ms + 1), Duration::from_millis(2));
                lost_ms += 1;
            }
        }
        assert!((300..350).contains(&lost_ms), "{lost_ms} ms");
    }
}
