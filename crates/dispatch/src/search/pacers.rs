//! [`Gates`]: pacers that limit how often the search snapshots of all nodes pause the writers of an index. No result depends on them.
//!
//! A pacer (*gate*) admits all waiting snapshots together. When their pauses have ended, it stays shut for a multiple of the time that they took.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dstore_raft::Time;
use dstore_transaction::messages::{Pause, Subject};

/// A gate stays shut for this multiple of the last pause, so writers wait at most a quarter of the time.
const REST_FOR_EACH_PAUSE: u32 = 3;

/// Limits on the number of shut gates, and on the requests that wait at each. Further requests are admitted at once.
const GATES_MAX: usize = 1024;
const WAITING_MAX: usize = 1024;

#[derive(Default)]
struct Gate {
    waiting: Vec<Subject>,
    pausing: Vec<Subject>,
    opened_at: Time,
    opens_at: Time,
}

/// This node's snapshot pacers, keyed by a checksum of the index's first key.
pub(super) struct Gates {
    shut: BTreeMap<u32, Gate>,
    admitted: VecDeque<Subject>,
    /// The longest wait for the message that ends a pause, which may be lost. Also the longest time that a gate stays shut after a pause.
    patience: Duration,
}

impl Gates {
    pub(super) fn new(election_timeout: Duration) -> Gates {
        Gates { shut: BTreeMap::new(), admitted: VecDeque::new(), patience: election_timeout / 2 }
    }

    pub(super) fn handle_pause(&mut self, now: Time, Pause { subject, gate, has_ended }: Pause) {
        if !has_ended && self.shut.len() < GATES_MAX {
            self.shut.entry(gate).or_default();
        }
        match self.shut.get_mut(&gate) {
            Some(gate) if has_ended => {
                gate.waiting.retain(|other| *other != subject);
                if gate.pausing.extract_if(.., |other| *other == subject).count() > 0 && gate.pausing.is_empty() {
                    gate.opens_at = now + self.patience.min(now.since(gate.opened_at) * REST_FOR_EACH_PAUSE);
                }
            }
            Some(gate) if gate.waiting.len() < WAITING_MAX => gate.waiting.push(subject),
            _ => self.admitted.extend((!has_ended).then_some(subject)),
        }
        self.handle_timeout(now);
    }

    /// Opens the gates whose time has come.
    #[inline]
    pub(super) fn handle_timeout(&mut self, now: Time) {
        if self.shut.is_empty() {
            return;
        }
        self.shut.retain(|_, gate| now < gate.opens_at || !gate.waiting.is_empty());
        for gate in self.shut.values_mut().filter(|gate| gate.opens_at <= now) {
            let pausing = std::mem::take(&mut gate.waiting);
            self.admitted.extend(&pausing);
            *gate = Gate { waiting: Vec::new(), pausing, opened_at: now, opens_at: now + self.patience };
        }
    }

    /// When [`Gates::handle_timeout`] has work.
    #[inline]
    pub(super) fn deadline(&self) -> Time {
        self.shut.values().map(|gate| gate.opens_at).min().unwrap_or(Time::FAR_FUTURE)
    }

    #[inline]
    pub(super) fn has_admitted(&self) -> bool {
        !self.admitted.is_empty()
    }

    /// The next snapshot transaction that may pause the writers.
    #[inline]
    pub(super) fn poll_admitted(&mut self) -> Option<Subject> {
        self.admitted.pop_front()
    }
}
