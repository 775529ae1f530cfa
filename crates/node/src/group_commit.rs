//! [`GroupCommit`]: the node's one decision of when to seal the open entries of its ranges.
//!
//! An entry costs a sync and two messages for each follower, however many commands it holds. So open entries wait for two things: the commit of
//! the entries before them, and then a *group*, which is about half of the clients that recently wrote at the same time. Clients that were just
//! answered mostly write again at once, so one half is served while the other is synced. Each of the two waits ends after the maximum delay;
//! a slow disk or network thus has several entries in flight. Large entries never wait, nor does a node's only writer.
//!
//! A slow disk syncs one entry at a time, so with two halves each write would take two syncs. There, the first wait lasts a sync longer, and
//! the second is for all writers, if they [come back](GroupCommitDelay) in less time than a commit takes.
//!
//! With several ranges, a node's entries compete with those of other leaders. If commits queue, more entries would only lengthen the queues.
//! So the maximum delay grows by the time that recent commits have queued.
//!
//! An entry that only ends transactions waits for the next writer, up to five times the maximum delay: no client waits for it, and it would
//! delay the next one. That is long enough for a busy home to fetch and evaluate its next batch.
//!
//! The group may never come, for example if one program awaits the replies on all its connections. After such waits the node backs off, so that
//! at most 1/30 of the time is lost.

use std::time::Duration;

use dstore_raft::Time;
use dstore_range::{GroupCommitDelay, UncommittedWriteCounts};

/// Larger entries gain little from more commands.
const GROUP_BYTES_MAX: usize = 256 << 10;

/// A group may lack so many writers. So few also meet by chance, and need not come again.
const GROUP_SLACK: usize = 3;

/// A node serves about so many writers within the maximum delay. More take longer to come back, so the delay grows in proportion.
const WRITERS_PER_DELAY: usize = 128;

/// Queueing and a slow disk each add at most so many times the maximum delay.
const ADDED_DELAYS_MAX: u32 = 10;

/// With quicker syncs, serving one half of the writers while the other is synced gains more than saving a sync.
const SLOW_SYNC: Duration = Duration::from_micros(500);

/// A commit that has taken longer than so many slow syncs was held up by something else.
const COMMIT_SYNCS_MAX: u32 = 3;

/// An entry that nobody needs waits so many times the maximum delay.
const PATIENT_DELAYS: u32 = 5;

/// A turn reads no more requests, so that clients get replies early and timers stay on time.
pub(crate) const TURN_REQUESTS_MAX: usize = 256;

/// With each seal, the number of recent writers falls by one in so many.
const DECAY_ONE_IN: usize = 16;

/// A useless wait adds so many times its length to the backoff.
const BACKOFF_FACTOR: u32 = 30;

/// A shorter backoff is ignored: on a busy machine, clients are late now and then.
const BACKOFF_MIN: Duration = Duration::from_millis(100);

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct GroupCommit {
    delay_max: Duration,
    queueing: Duration,
    /// The time of a sync, if the disk is slow. Otherwise zero.
    slow_sync: Duration,
    /// The wait for all writers on a slow disk, and its end while open entries wait for that.
    regrouping: GroupCommitDelay,
    regroups_until: Option<Time>,
    /// The most writers that recently waited for a commit at the same time.
    writers: usize,
    is_committing: bool,
    /// The last seal while `is_committing`, else the last commit. The maximum delay counts from here.
    delay_from: Time,
    /// Since when open entries wait, if they do.
    waits_since: Option<Time>,
    /// Until when patient entries wait for a writer, while there are no others.
    patient_until: Option<Time>,
    backoff_until: Time,
}

impl GroupCommit {
    pub(crate) fn new(delay_max: Duration) -> GroupCommit {
        GroupCommit { delay_max, ..GroupCommit::default() }
    }

    /// Recent commits have taken so much longer than they can.
    pub(crate) fn set_queueing(&mut self, queueing: Duration) {
        self.queueing = queueing.min(self.delay_max * ADDED_DELAYS_MAX);
    }

    /// This node's syncs have recently taken at least so long.
    pub(crate) fn set_sync_time(&mut self, time: Duration) {
        self.slow_sync = if time < SLOW_SYNC { Duration::ZERO } else { time.min(self.delay_max * ADDED_DELAYS_MAX) };
    }

    /// Whether to seal the open entries now. `load` is the sum over all ranges. Ask in every turn, and at the [deadline](Self::deadline).
    pub(crate) fn should_seal(&mut self, now: Time, load: UncommittedWriteCounts) -> bool {
        self.writers = self.writers.max(load.open_writers + load.sealed_writers);
        if self.is_committing && load.sealed_entries == 0 {
            // On busy cores a commit takes longer than its sync, and writers also need longer to come back.
            let commit = now.since(self.delay_from).clamp(self.slow_sync, self.slow_sync * COMMIT_SYNCS_MAX);
            (self.is_committing, self.delay_from, self.waits_since) = (false, now, None);
            self.regrouping.record_batch_end(now, load.open_writers, usize::MAX, commit * 3 / 4);
        }
        self.regroups_until = None;
        let waits_since = self.waits_since.take().unwrap_or(now);
        let patient_until = self.patient_until.take();
        if load.open_entries == 0 {
            return false;
        }
        if load.unawaited_entries == load.open_entries && load.open_bytes < GROUP_BYTES_MAX {
            let until = patient_until.unwrap_or(now + self.delay_max * PATIENT_DELAYS);
            self.patient_until = Some(until).filter(|until| now < *until);
            return self.patient_until.is_none() && self.seal(now, load);
        }
        let lacks_writers = load.open_writers < self.group() && self.backoff_until <= now + BACKOFF_MIN;
        if (self.is_committing || lacks_writers) && load.open_bytes < GROUP_BYTES_MAX {
            if now < self.delay_from + self.delay() {
                self.waits_since = Some(waits_since);
                return false;
            }
            if !self.is_committing {
                let lost = now.since(waits_since).min(self.delay());
                (self.writers, self.backoff_until) = (0, self.backoff_until.max(now) + lost * BACKOFF_FACTOR);
            }
        }
        self.regroups_until =
            self.regrouping.delayed_until(now, load.open_writers).filter(|_| load.open_bytes < GROUP_BYTES_MAX);
        self.regroups_until.is_none() && self.seal(now, load)
    }

    fn seal(&mut self, now: Time, load: UncommittedWriteCounts) -> bool {
        self.regrouping.record_batch_start(now, load.open_writers);
        self.writers -= self.writers.div_ceil(DECAY_ONE_IN);
        (self.is_committing, self.delay_from) = (true, now);
        true
    }

    /// When the open entries stop waiting, if they wait.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.waits_since.map(|_| self.delay_from + self.delay()).or(self.patient_until).or(self.regroups_until)
    }

    fn delay(&self) -> Duration {
        let sync = if self.is_committing { self.slow_sync } else { Duration::ZERO };
        self.delay_max * self.writers.max(WRITERS_PER_DELAY) as u32 / WRITERS_PER_DELAY as u32 + self.queueing + sync
    }

    fn group(&self) -> usize {
        (self.writers / 2).saturating_sub(GROUP_SLACK)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dstore_numbers::SplitMix64;

    use super::*;

    const DELAY: Duration = Duration::from_millis(2);

    fn load(open_writers: usize, sealed_writers: usize) -> UncommittedWriteCounts {
        let (open_entries, sealed_entries) = (open_writers.min(1), sealed_writers.min(1));
        let open_bytes = 100 * open_writers;
        UncommittedWriteCounts {
            open_entries,
            unawaited_entries: 0,
            open_bytes,
            open_writers,
            sealed_entries,
            sealed_writers,
        }
    }

    /// An entry of so many writers is committed.
    fn commit(policy: &mut GroupCommit, now: Time, writers: usize) {
        assert!(!policy.should_seal(now, UncommittedWriteCounts { sealed_writers: writers, ..load(0, 0) }));
    }

    #[test]
    fn a_single_writer_never_waits() {
        let (mut policy, now) = (GroupCommit::new(DELAY), Time::from_millis(1));
        for _ in 0..10 {
            assert!(policy.should_seal(now, load(1, 0)));
            commit(&mut policy, now, 1);
        }
    }

    #[test]
    fn the_end_of_a_transaction_waits_for_the_next_writer_or_the_delay() {
        let (mut policy, at) = (GroupCommit::new(DELAY), Time::from_millis);
        let patient = UncommittedWriteCounts { open_entries: 1, unawaited_entries: 1, ..load(0, 0) };
        assert!(!policy.should_seal(at(10), patient) && policy.should_seal(at(11), load(1, 0)));
        assert!(!policy.should_seal(at(12), patient) && !policy.should_seal(at(13), patient));
        assert_eq!(policy.deadline(), Some(at(22)));
        assert!(policy.should_seal(at(22), patient) && policy.deadline().is_none());
    }

    #[test]
    fn a_slow_commit_holds_the_next_entry_until_it_is_old_or_large() {
        let (mut policy, at) = (GroupCommit::new(DELAY), Time::from_millis);
        assert!(policy.should_seal(at(10), load(1, 0)));
        assert!(!policy.should_seal(at(11), load(5, 1)));
        assert_eq!(policy.deadline(), Some(at(12)));
        assert!(policy.should_seal(at(12), load(5, 1)));
        assert_eq!(policy.deadline(), None);
        assert!(policy.should_seal(at(12), UncommittedWriteCounts { open_bytes: GROUP_BYTES_MAX, ..load(1, 6) }));
    }

    #[test]
    fn entries_wait_longer_while_commits_queue_but_a_single_writer_does_not() {
        for (queueing_ms, deadline_ms) in [(5, 17), (1000, 32)] {
            let (mut policy, at) = (GroupCommit::new(DELAY), Time::from_millis);
            policy.set_queueing(Duration::from_millis(queueing_ms));
            assert!(policy.should_seal(at(10), load(1, 0)) && !policy.should_seal(at(13), load(1, 1)));
            assert_eq!(policy.deadline(), Some(at(deadline_ms)));
            assert!(policy.should_seal(at(14), load(1, 0)));
        }
    }

    #[test]
    fn an_entry_waits_for_about_half_of_any_number_of_writers() {
        for (writers, group) in [(10, 2), (50, 22), (800, 397)] {
            let (mut policy, now) = (GroupCommit::new(DELAY), Time::from_millis(10));
            assert!(policy.should_seal(now, load(writers, 0)));
            commit(&mut policy, now, writers);
            assert_eq!((1..writers).find(|open| policy.should_seal(now, load(*open, 0))), Some(group));
        }
    }

    /// The mean latency of a write, in syncs. The disk syncs all sealed entries together. `comes_at` says when a writer writes next, from
    /// its number and the time of its answer. Times are in microseconds.
    fn latency(sync_us: u64, is_told: bool, writers: u64, mut comes_at: impl FnMut(u64, u64) -> u64) -> f64 {
        let mut policy = GroupCommit::new(DELAY);
        policy.set_sync_time(Duration::from_micros(if is_told { sync_us } else { 0 }));
        let mut coming = BTreeSet::from_iter((0..writers).map(|it| (comes_at(it, 0) + 2 * sync_us * it / writers, it)));
        let (mut open, mut sealed, mut syncing) = (Vec::new(), Vec::new(), Vec::<(u64, u64)>::new());
        let (mut synced_at, mut waited, mut writes) = (0, 0, 0);
        for us in (0..2_000 * sync_us).step_by(10) {
            for (came, writer) in syncing.extract_if(.., |_| us >= synced_at) {
                (waited, writes) = (waited + us - came, writes + 1);
                coming.insert((comes_at(writer, us), writer));
            }
            open.extend(coming.extract_if(..(us, 0), |_| true));
            if policy.should_seal(Time::from_nanos(1000 * us), load(open.len(), sealed.len() + syncing.len())) {
                sealed.append(&mut open);
            }
            if syncing.is_empty() && !sealed.is_empty() {
                (syncing, synced_at) = (std::mem::take(&mut sealed), us + sync_us);
            }
        }
        waited as f64 / (writes * sync_us) as f64
    }

    #[test]
    fn on_a_slow_disk_writers_that_come_back_at_once_share_each_sync() {
        for (sync_us, writers) in [(1_000, 2), (1_000, 10), (1_000, 50), (5_000, 10), (5_000, 200)] {
            let syncs = |is_told| latency(sync_us, is_told, writers, |writer, us| us + 50 + 10 * writer);
            let (before, after) = (syncs(false), syncs(true));
            assert!(before > 1.6 && after < 1.3, "{writers} writers, {sync_us} us: {before:.2} and {after:.2} syncs");
        }
    }

    #[test]
    fn on_a_slow_disk_writers_that_come_at_random_times_lose_little() {
        for writers in [10, 50, 200, 2_000] {
            let syncs = |is_told| {
                let mut random = SplitMix64::new(1);
                latency(1_000, is_told, writers, |_, us| us + random.up_to(200_000))
            };
            let (before, after) = (syncs(false), syncs(true));
            assert!(after < 1.1 * before, "{writers} writers: {before:.2} and {after:.2} syncs");
        }
    }

    #[test]
    fn writers_that_never_come_cost_a_small_share_of_the_time() {
        let (mut policy, mut lost_ms, at) = (GroupCommit::new(DELAY), 0, Time::from_millis);
        for ms in (0..10_000).step_by(2) {
            commit(&mut policy, at(ms), 50);
            if !policy.should_seal(at(ms), load(1, 0)) {
                assert!(policy.should_seal(at(ms + 2), load(1, 0)));
                lost_ms += 2;
            }
        }
        assert!((300..350).contains(&lost_ms), "{lost_ms} ms");
    }
}
