//! What a batch has waited for, so that the web console can explain slow requests.
//!
//! Each batch has a [`Stopwatch`]. The part that ends a wait notes its period and its [`Cause`] there. Periods never overlap, and the
//! time that nobody has noted is [`Cause::Work`]. So the parts of a request add up to its duration. Nodes tell each other only
//! durations, so their clocks need not agree. No decision of a node depends on a stopwatch.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use dstore_raft::{NodeId, Time};

/// A list has so many pairs of cause and node. Further waits are added up by their cause alone.
pub const NAMED_WAITS_MAX: usize = 16;

/// Until a batch is late, its stopwatch ignores the waits below one in so many parts of the time until then.
const IGNORED_PART: u32 = 8;

/// What a request has waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Cause {
    /// The rest: the request ran, or waited for its turn on a processor.
    Work = 0,
    /// Earlier requests of its connection.
    Connection = 1,
    /// Keys that other work had locked.
    Lock = 2,
    /// A write to the log, with its sync.
    Sync = 3,
    /// Data that was not in memory.
    Read = 4,
    /// The storage engine, which took no further writes.
    Flush = 5,
    /// The network, and another node as far as that has not explained its time.
    Peer = 6,
    /// A leader that accepts the request.
    Leader = 7,
}

/// The time spent on one cause at one node.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Wait {
    /// See [`Cause`]. An unknown number counts as work.
    #[prost(enumeration = "Cause", tag = "1")]
    pub cause: i32,
    /// The node; 0 if it is not known.
    #[prost(fixed64, tag = "2")]
    pub node: u64,
    /// Microseconds.
    #[prost(uint64, tag = "3")]
    pub us: u64,
}

impl Wait {
    /// A wait of this duration.
    pub fn new(cause: Cause, node: Option<NodeId>, took: Duration) -> Wait {
        Wait { cause: cause.into(), node: node.map_or(0, |node| node.0), us: micros(took) }
    }

    /// Adds the wait to the one of the same cause and node in a list.
    pub fn add_to(self, waits: &mut Vec<Wait>) {
        let cause = self.cause().into();
        match waits.iter().position(|known| (known.cause, known.node) == (cause, self.node)) {
            _ if self.us == 0 => {}
            Some(at) => waits[at].us = waits[at].us.saturating_add(self.us),
            None if waits.len() >= NAMED_WAITS_MAX && self.node != 0 => Wait { node: 0, ..self }.add_to(waits),
            None => waits.push(Wait { cause, ..self }),
        }
    }

    /// The wait, as far as it fits into the time that is left. Its duration is taken from that.
    fn within(self, left_us: &mut u64) -> Wait {
        let us = self.us.min(*left_us);
        *left_us -= us;
        Wait { us, ..self }
    }
}

/// A duration in whole microseconds.
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// The waits of a batch at one node. It allocates and locks nothing until a wait is noted.
#[derive(Debug, Default)]
pub struct Stopwatch {
    /// When the batch no longer waited for earlier requests of its connection.
    began: Time,
    /// From this time on the batch is *late*: it may turn out to be slow.
    late_at: Time,
    noted: OnceLock<Arc<Mutex<Noted>>>,
}

#[derive(Debug, Default)]
struct Noted {
    /// The end of the last period.
    until: Time,
    waits: Vec<Wait>,
}

impl Stopwatch {
    /// Starts a stopwatch.
    #[inline]
    pub fn new(began: Time, late_at: Time) -> Stopwatch {
        Stopwatch { began, late_at, noted: OnceLock::new() }
    }

    /// The same stopwatch, for a batch that continues this one.
    pub fn share(&self) -> Stopwatch {
        Stopwatch { noted: self.noted.get_or_init(Arc::default).clone().into(), ..*self }
    }

    /// Whether the batch may turn out to be slow. Until then, the ordinary waits for a commit or a leader's answer are not noted.
    #[inline]
    pub fn is_late(&self, now: Time) -> bool {
        now >= self.late_at
    }

    /// Microseconds until the batch is late.
    pub(crate) fn late_in_us(&self, now: Time) -> u64 {
        self.late_at.as_nanos().saturating_sub(now.as_nanos()) / 1000
    }

    /// Notes a wait, as far as it lies behind the last one.
    pub fn note(&self, period: Range<Time>, cause: Cause, node: Option<NodeId>) {
        self.note_parts(period, &[], cause, node);
    }

    /// Notes all time since the last wait as another.
    pub fn note_until(&self, now: Time, cause: Cause, node: Option<NodeId>) {
        self.note(self.began..now, cause, node);
    }

    /// Notes a wait for a node's answer, with the parts of it that the node has `told`.
    pub fn note_answer(&self, period: Range<Time>, node: Option<NodeId>, told: &[Wait]) {
        self.note_parts(period, told, Cause::Peer, node);
    }

    /// Notes a wait of which some parts are known. What they leave of the period has the cause `rest`.
    pub fn note_parts(&self, Range { start, end }: Range<Time>, parts: &[Wait], rest: Cause, node: Option<NodeId>) {
        if end <= start || (!self.is_late(end) && end.since(start) < self.late_at.since(self.began) / IGNORED_PART) {
            return;
        }
        let mut noted = lock(self.noted.get_or_init(Arc::default));
        let rest = Wait::new(rest, node, end.since(start.max(noted.until).max(self.began)));
        noted.until = noted.until.max(end);
        let mut left_us = rest.us;
        for part in parts.iter().take(2 * NAMED_WAITS_MAX).chain([&rest]) {
            part.within(&mut left_us).add_to(&mut noted.waits);
        }
    }

    /// Adds the parts of the time since a request of the batch has `arrived` to a list. `here` is this node.
    pub fn explain(&self, arrived: Time, now: Time, here: NodeId, waits: &mut Vec<Wait>) {
        let mut left_us = micros(now.since(arrived));
        Wait::new(Cause::Connection, None, self.began.since(arrived)).within(&mut left_us).add_to(waits);
        if let Some(noted) = self.noted.get() {
            for wait in &lock(noted).waits {
                let is_local = wait.node == 0 && matches!(wait.cause(), Cause::Lock | Cause::Read | Cause::Flush);
                Wait { node: if is_local { here.0 } else { wait.node }, ..*wait }.within(&mut left_us).add_to(waits);
            }
        }
        Wait { cause: Cause::Work.into(), node: here.0, us: left_us }.add_to(waits);
    }

    /// The parts of the batch's time at this node, for its gateway on another.
    pub fn report(&self, now: Time, here: NodeId) -> Vec<Wait> {
        let mut waits = Vec::new();
        self.explain(self.began, now, here, &mut waits);
        waits
    }
}

/// Only the loop takes the lock. It exists because other threads read the batch.
fn lock(noted: &Mutex<Noted>) -> MutexGuard<'_, Noted> {
    noted.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: fn(u64) -> Time = Time::from_millis;

    #[test]
    fn periods_that_overlap_count_once_and_gaps_are_work() {
        let stopwatch = Stopwatch::new(AT(10), AT(5));
        stopwatch.note(AT(0)..AT(30), Cause::Lock, None);
        stopwatch.share().note(AT(20)..AT(35), Cause::Leader, None);
        let mut waits = Vec::new();
        stopwatch.explain(AT(0), AT(42), NodeId(1), &mut waits);
        assert_eq!(
            Vec::from_iter(waits.iter().map(|wait| (wait.cause(), wait.node, wait.us / 1000))),
            [(Cause::Connection, 0, 10), (Cause::Lock, 1, 20), (Cause::Leader, 0, 5), (Cause::Work, 1, 7)]
        );
    }

    #[test]
    fn the_parts_are_few_and_add_up_whatever_a_peer_tells() {
        for us in [1, u64::MAX] {
            let stopwatch = Stopwatch::default();
            let told = Vec::from_iter((0..1000).map(|number| Wait { cause: number, node: number as u64, us }));
            stopwatch.note_answer(AT(0)..AT(9), Some(NodeId(2)), &told);
            let waits = stopwatch.report(AT(10), NodeId(1));
            assert_eq!(waits.iter().map(|wait| wait.us).sum::<u64>(), 10_000);
            assert!(waits.len() <= NAMED_WAITS_MAX + 2, "{waits:?}");
        }
    }

    #[test]
    fn a_short_wait_of_a_fast_batch_allocates_nothing() {
        let stopwatch = Stopwatch::new(AT(0), AT(50));
        stopwatch.note(AT(0)..AT(1), Cause::Read, None);
        assert!(stopwatch.noted.get().is_none());
    }
}
