//! [`ReplyBudget`]: bounds the memory of a node's replies, from their first element until a socket has taken them.
//!
//! The size of a reply is known only when it is built. So it counts while it grows ([`Claim`]), and afterwards until its bytes
//! are dropped ([`Charge`]). Work whose reply may not grow drops what it has built, waits, and begins again.
//!
//! | reply | size | may be built |
//! |---|---|---|
//! | small | up to `small_reply_bytes_max` | always |
//! | medium | up to a sixteenth of the budget | while the budget is not used up |
//! | large | more | one at a time, in order, while less than half of the budget is used |
//!
//! Two leaders can each keep an answer that the other must fetch. So a fetch never waits for kept answers alone: if they stop the queue,
//! and all else takes less than a quarter of the budget, it passes.
//!
//! Clients that do not read could make the others wait for ever. The driver closes them: see [`ReplyBudget::shortage`].

use std::collections::BTreeSet;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;

use crate::limits::NodeLimits;

/// How often a waiting [`Claim`] is tried again. Memory is freed by other threads and by sockets, without an event.
pub const CLAIM_INTERVAL: Duration = Duration::from_millis(2);

/// A medium reply takes at most this part of the budget. Each thread for long work may build one.
const MEDIUM_SHARE: usize = 16;

/// Bounds the memory of the replies of a node. Clones share one budget.
#[derive(Clone, Debug)]
pub struct ReplyBudget(Arc<Account>);

#[derive(Debug)]
struct Account {
    bytes_max: usize,
    small_bytes_max: usize,
    used_bytes: AtomicUsize,
    /// The part of them that waits until another node fetches it.
    kept_bytes: AtomicUsize,
    queues: Mutex<Queues>,
}

/// The tickets of waiting claims. Tickets rise.
#[derive(Debug, Default)]
struct Queues {
    medium: BTreeSet<u64>,
    large: BTreeSet<u64>,
    builds_large: bool,
    last_ticket: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Size {
    Small,
    Medium,
    Large,
}

/// A claim waits for memory that other replies hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The same number for as long as the same claim waits.
    pub ticket: u64,
    /// The bytes that must be freed for it.
    pub bytes: usize,
}

impl ReplyBudget {
    /// An unused budget.
    pub fn new(limits: &NodeLimits) -> ReplyBudget {
        ReplyBudget(Arc::new(Account {
            bytes_max: limits.replies_bytes_max,
            small_bytes_max: limits.small_reply_bytes_max,
            used_bytes: AtomicUsize::new(0),
            kept_bytes: AtomicUsize::new(0),
            queues: Mutex::default(),
        }))
    }

    /// The bytes of all claims and charges.
    #[inline]
    pub fn used_bytes(&self) -> usize {
        self.0.used_bytes.load(Relaxed)
    }

    /// Whether more than small replies may be built.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.used_bytes() < self.0.bytes_max
    }

    /// Whether a reply of this size never waits.
    #[inline]
    pub fn is_small(&self, bytes: usize) -> bool {
        bytes <= self.0.small_bytes_max
    }

    /// Whether a reply that was built without a claim may be kept. Its size is needed only if there is no room.
    #[inline]
    pub fn admits(&self, bytes: impl FnOnce() -> usize) -> bool {
        self.has_room() || self.is_small(bytes())
    }

    /// Counts a finished reply until the result is dropped.
    pub fn charge(&self, bytes: usize) -> Charge {
        self.0.used_bytes.fetch_add(bytes, Relaxed);
        Charge { budget: self.clone(), bytes }
    }

    /// The same bytes, counted until their last slice is dropped.
    pub fn charged(&self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Charged { _charge: self.charge(bytes.len()), bytes })
    }

    /// The same for bytes that wait until another node fetches them.
    pub fn kept(&self, bytes: Bytes) -> Bytes {
        self.0.kept_bytes.fetch_add(bytes.len(), Relaxed);
        Bytes::from_owner(KeptBytes { charge: self.charge(bytes.len()), bytes })
    }

    /// The claim of a reply that is still empty.
    pub fn claim(&self) -> Claim {
        self.new_claim(false)
    }

    /// The claim of an answer that another node keeps.
    pub fn claim_for_fetch(&self) -> Claim {
        self.new_claim(true)
    }

    fn new_claim(&self, is_fetch: bool) -> Claim {
        Claim(Arc::new(Mutex::new(Claimed { charge: self.charge(0), granted: Size::Small, wanted: None, is_fetch })))
    }

    /// The claim that waits for memory, if any. One that only waits for its turn does not count.
    pub fn shortage(&self) -> Option<Shortage> {
        let (used, bytes_max) = (self.used_bytes(), self.0.bytes_max);
        let above_half = used.checked_sub(bytes_max / 2)?;
        let queues = self.queues();
        let (&ticket, above) = match queues.large.first().filter(|_| !queues.builds_large) {
            Some(ticket) => (ticket, above_half),
            None => (queues.medium.first()?, used.checked_sub(bytes_max)?),
        };
        Some(Shortage { ticket, bytes: above + 1 })
    }

    fn size_of(&self, bytes: usize) -> Size {
        match bytes {
            _ if self.is_small(bytes) => Size::Small,
            _ if bytes <= self.0.bytes_max / MEDIUM_SHARE => Size::Medium,
            _ => Size::Large,
        }
    }

    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.0.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queues {
    fn of(&mut self, size: Size) -> &mut BTreeSet<u64> {
        if size == Size::Large { &mut self.large } else { &mut self.medium }
    }
}

/// Bytes that count against a [`ReplyBudget`] until this is dropped.
#[derive(Debug)]
pub struct Charge {
    budget: ReplyBudget,
    bytes: usize,
}

impl Charge {
    fn set(&mut self, bytes: usize) {
        // Wraps around to subtract.
        self.budget.0.used_bytes.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

struct Charged {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

struct KeptBytes {
    bytes: Bytes,
    charge: Charge,
}

impl AsRef<[u8]> for KeptBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for KeptBytes {
    fn drop(&mut self) {
        self.charge.budget.0.kept_bytes.fetch_sub(self.bytes.len(), Relaxed);
    }
}

/// The memory of a reply that is being built, or its place in the queue. The loop and the building thread each have a clone.
#[derive(Clone, Debug)]
pub struct Claim(Arc<Mutex<Claimed>>);

#[derive(Debug)]
struct Claimed {
    charge: Charge,
    granted: Size,
    /// The size that it waits for, and its ticket.
    wanted: Option<(Size, u64)>,
    is_fetch: bool,
}

impl Claim {
    /// The reply grows to `bytes`. If this returns false, drop the reply, and begin again after [`Claim::try_grant`].
    pub fn hold(&self, bytes: usize) -> bool {
        let mut claimed = self.lock();
        let size = claimed.charge.budget.size_of(bytes);
        if size > claimed.granted && claimed.wanted.is_none() {
            claimed.enqueue(size);
        }
        let is_granted = claimed.try_grant();
        let held = if is_granted { bytes.max(claimed.charge.bytes) } else { 0 };
        claimed.charge.set(held);
        is_granted
    }

    /// The memory that it has now.
    pub fn held_bytes(&self) -> usize {
        self.lock().charge.bytes
    }

    /// Whether it was refused, and has not been granted since.
    pub fn waits(&self) -> bool {
        self.lock().wanted.is_some()
    }

    /// Whether the work may begin now.
    pub fn try_grant(&self) -> bool {
        self.lock().try_grant()
    }

    /// The reply was dropped, and will be built again.
    pub fn clear(&self) {
        self.lock().charge.set(0);
    }

    fn lock(&self) -> MutexGuard<'_, Claimed> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Claimed {
    fn enqueue(&mut self, size: Size) {
        let mut queues = self.charge.budget.queues();
        queues.last_ticket += 1;
        let ticket = queues.last_ticket;
        queues.of(size).insert(ticket);
        self.wanted = Some((size, ticket));
    }

    fn try_grant(&mut self) -> bool {
        let Some((size, ticket)) = self.wanted else { return true };
        let budget = &self.charge.budget;
        let mut queues = budget.queues();
        let others = budget.used_bytes() - self.charge.bytes;
        let (half, kept) = (budget.0.bytes_max / 2, budget.0.kept_bytes.load(Relaxed));
        let passes = self.is_fetch && others >= half && others < kept + half / 2;
        let is_granted = if size == Size::Large {
            !queues.builds_large && (passes || (others < half && queues.large.first() == Some(&ticket)))
        } else {
            passes || others < budget.0.bytes_max
        };
        if is_granted {
            queues.of(size).remove(&ticket);
            queues.builds_large |= size == Size::Large;
            (self.granted, self.wanted) = (size, None);
        }
        is_granted
    }
}

impl Drop for Claimed {
    fn drop(&mut self) {
        let mut queues = self.charge.budget.queues();
        queues.builds_large &= self.granted != Size::Large;
        if let Some((size, ticket)) = self.wanted {
            queues.of(size).remove(&ticket);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Small up to 10 bytes, medium up to 100.
    fn budget() -> ReplyBudget {
        ReplyBudget::new(&NodeLimits { replies_bytes_max: 1600, small_reply_bytes_max: 10, ..NodeLimits::default() })
    }

    #[test]
    fn large_replies_are_built_one_at_a_time_and_in_order() {
        let budget = budget();
        let [first, gone, second, third] = [(); 4].map(|()| budget.claim());
        assert!(first.hold(101) && second.hold(100));
        assert!(!gone.hold(101) && !second.hold(101) && !third.hold(101));
        assert_eq!((budget.used_bytes(), budget.shortage()), (101, None));
        drop((first, gone));
        assert!(!third.try_grant() && second.try_grant() && !third.try_grant());
        drop(second);
        assert!(third.try_grant());
    }

    #[test]
    fn one_fetch_at_a_time_passes_the_answers_that_are_kept_for_other_nodes() {
        let budget = budget();
        let kept = budget.kept(vec![0; 1600].into());
        let (built, first, second) = (budget.claim(), budget.claim_for_fetch(), budget.claim_for_fetch());
        assert!(!budget.claim().hold(100) && budget.claim_for_fetch().hold(100));
        assert!(!built.hold(101) && first.hold(101) && !second.hold(101));
        let unread = budget.charge(400);
        drop(first);
        assert!(!second.try_grant());
        drop((unread, kept));
        assert!(!second.try_grant() && built.try_grant(), "the queue has its order again");
    }

    #[test]
    fn unread_replies_stop_large_ones_first_and_small_ones_never() {
        let budget = budget();
        let unread = budget.charged(vec![0; 800].into()).slice(1..2);
        let large = budget.claim();
        assert!(!large.hold(101) && budget.claim().hold(100));
        let more = budget.charge(800);
        assert!(!budget.claim().hold(11) && budget.claim().hold(10));
        assert_eq!(budget.shortage(), Some(Shortage { ticket: 1, bytes: 801 }));
        drop((unread, more));
        assert!(large.try_grant());
        assert_eq!(budget.used_bytes(), 0);
    }
}
