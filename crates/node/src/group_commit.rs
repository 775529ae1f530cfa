//! [`GroupCommit`]: the node's one decision of when to seal the open entries of its ranges.
//!
//! An entry costs a sync and two messages for each follower, however many commands it holds. And clients that were just answered mostly write
//! again at once. So the open entries are sealed when they hold a *group*: half of the clients that recently wrote at the same time. One half is
//! then served while the other is synced. They are also sealed when they are large, or when writers stop coming. A single writer never waits.
//!
//! The missing writers may never come, for example if one program awaits the replies on all its connections. After such waits the node backs
//! off, so that at most 1/30 of the time is lost.

use std::time::Duration;

use dstore_raft::Time;
use dstore_range::Uncommitted;

/// Larger entries gain little from more commands.
const GROUP_BYTES_MAX: usize = 256 << 10;

/// A turn reads no more requests, so that clients get replies early and timers stay on time.
const TURN_REQUESTS_MAX: usize = 256;

/// Writers have stopped coming if none came for this part of the maximum delay.
const GAPS_IN_DELAY: u32 = 10;

/// With each group, the number of recent writers falls by one in so many.
const DECAY_ONE_IN: usize = 16;

/// A useless wait adds so many times its length to the backoff.
const BACKOFF_FACTOR: u32 = 30;

/// A shorter backoff is ignored: on a busy machine, clients are late now and then.
const BACKOFF_MIN: Duration = Duration::from_millis(100);

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct GroupCommit {
    delay_max: Duration,
    /// The most writers that recently waited for a commit at the same time.
    writers: usize,
    wait: Option<Wait>,
    backoff_until: Time,
}

/// Open entries wait for more writers.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Time,
    writers: usize,
    last_joined_at: Time,
}

impl GroupCommit {
    pub(crate) fn new(delay_max: Duration) -> GroupCommit {
        GroupCommit { delay_max, ..GroupCommit::default() }
    }

    /// Whether to seal the open entries now. `load` is the sum over all ranges. If not, ask again at the [deadline](Self::deadline).
    pub(crate) fn should_seal(&mut self, now: Time, load: Uncommitted) -> bool {
        self.writers = self.writers.max(load.open_writers + load.sealed_writers);
        if load.open_entries == 0 {
            self.wait = None;
            return false;
        }
        let is_full = load.open_writers >= self.group() || load.open_bytes >= GROUP_BYTES_MAX;
        if !is_full && self.keeps_waiting(now, load) {
            return false;
        }
        self.writers -= self.writers.div_ceil(DECAY_ONE_IN);
        self.wait = None;
        true
    }

    fn keeps_waiting(&mut self, now: Time, load: Uncommitted) -> bool {
        let is_idle = load.sealed_entries == 0;
        if is_idle && self.backoff_until > now + BACKOFF_MIN {
            return false;
        }
        let wait = self.wait.get_or_insert(Wait { since: now, writers: 0, last_joined_at: now });
        if load.open_writers != wait.writers {
            (wait.writers, wait.last_joined_at) = (load.open_writers, now);
        }
        let lost = now.since(wait.last_joined_at).min(self.delay_max);
        let has_time = self.deadline().is_some_and(|deadline| now < deadline);
        if !has_time && is_idle {
            self.writers = load.open_writers;
            self.backoff_until = self.backoff_until.max(now) + lost * BACKOFF_FACTOR;
        }
        has_time
    }

    /// When the open entries stop waiting.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.wait.map(|wait| (wait.last_joined_at + self.delay_max / GAPS_IN_DELAY).min(wait.since + self.delay_max))
    }

    /// Whether the loop should stop reading and end its turn. It has read `requests` of so many `clients`.
    pub(crate) fn is_turn_full(&self, requests: usize, clients: usize) -> bool {
        let _ = clients;
        requests >= TURN_REQUESTS_MAX
    }

    fn group(&self) -> usize {
        self.writers / 2
    }
}
