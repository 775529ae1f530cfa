//! Bounds the memory of all clients together, and chooses which to disconnect when they exceed it.
//!
//! There is no accounting per request. The memory of clients can only grow by what they send, by replies that they do
//! not read, and by the overhead of requests. When this growth has reached half of the remaining budget, the loop adds
//! up the actual memory of every client. If the total exceeds the budget, the clients with the most memory are closed,
//! as with Redis's `maxmemory-clients`: slow readers, incomplete large requests, and transactions that only ever queue.
//! Clients that have stopped reading go first, if that is enough. Otherwise they could fill the budget with small shares, and every
//! client that asks for a large value would be closed.
//!
//! Replies that are not small wait for memory before they are built ([`ReplyBudget`]), so a client that reads them is not closed for
//! their size. If a reply waits for long, the clients that hold the memory are closed.
//!
//! Memory of clients is taken from the cache of records, so the whole process stays within `memory_bytes_max`.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use dstore_net::{Application, ConnectionId, Net};
use dstore_node::ReplyBudget;

use super::LoggedCount;

/// At least this fraction (1/STEP) of the budget may be added before the next count, however little remains.
pub(crate) const STEP: usize = 32;

/// The cache of records shrinks in steps of this fraction of the budget.
const CACHE_STEPS: usize = 8;

/// Upper estimate of the memory that a request needs besides its bytes.
const REQUEST_OVERHEAD_BYTES: u64 = 512;

/// A client counts as having stopped reading if its socket has been full for so long. That includes slow readers:
/// the socket takes more only when a third of its buffer is free, which can be a megabyte.
pub(crate) const STUCK_AFTER: Duration = Duration::from_secs(1);

/// When a reply has waited so long for memory, clients that hold it are closed even if they still read.
const SHORTAGE_MAX: Duration = Duration::from_secs(10);

/// Interval between counts while a reply waits for memory.
const SHORTAGE_INTERVAL: Duration = Duration::from_millis(100);

/// The memory budget for clients, and how much of it is in use.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes_max: usize,
    /// The size of the cache of records while clients use little.
    cache_bytes: usize,
    /// Memory currently taken from the cache for clients.
    taken_bytes: usize,
    /// Bytes that the loop had buffered in total at the last count.
    buffered_then: u64,
    /// The memory of replies, and how much of it was used at the last count.
    replies: ReplyBudget,
    reply_bytes_then: usize,
    wait: Option<Wait>,
    /// Requests since the last count.
    requests: u64,
    /// Growth in bytes until the next count.
    headroom: u64,
    closed: LoggedCount,
}

/// A reply that waits for memory.
#[derive(Clone, Copy, Debug)]
struct Wait {
    ticket: u64,
    since: Instant,
    next_count: Instant,
}

impl Budget {
    pub(crate) fn new(bytes_max: usize, cache_bytes: usize, replies: ReplyBudget) -> Budget {
        Budget {
            bytes_max,
            cache_bytes,
            taken_bytes: 0,
            buffered_then: 0,
            replies,
            reply_bytes_then: 0,
            wait: None,
            requests: 0,
            headroom: headroom(bytes_max, 0),
            closed: LoggedCount::default(),
        }
    }

    /// Whether clients may use too much memory by now, so that it must be counted. `buffered` is [`Net::gathered_bytes`](dstore_net::Net::gathered_bytes),
    /// `requests` the number of requests since the last call.
    pub(crate) fn is_due(&mut self, now: Instant, buffered: u64, requests: usize) -> bool {
        self.requests += requests as u64;
        self.wait = self.replies.shortage().map(|shortage| {
            let new = Wait { ticket: shortage.ticket, since: now, next_count: now + SHORTAGE_INTERVAL };
            self.wait.filter(|wait| wait.ticket == shortage.ticket).unwrap_or(new)
        });
        if let Some(wait) = self.wait.as_mut().filter(|wait| wait.next_count <= now) {
            wait.next_count = now + SHORTAGE_INTERVAL;
            return true;
        }
        buffered - self.buffered_then + self.requests * REQUEST_OVERHEAD_BYTES >= self.headroom
            || self.replies.used_bytes().abs_diff(self.reply_bytes_then) >= self.bytes_max / CACHE_STEPS
    }

    /// The clients to close so that the rest fit into the budget, or so that a waiting reply gets its memory.
    pub(crate) fn surplus(&self, now: Instant, mut shares: Vec<Share>, used: usize) -> Vec<Share> {
        let bytes_max = self.bytes_max + self.replies.used_bytes().min(self.bytes_max);
        let Some((wait, shortage)) = self.wait.zip(self.replies.shortage()).filter(|_| used <= bytes_max) else {
            return surplus(shares, used, bytes_max);
        };
        let is_overdue = now - wait.since >= SHORTAGE_MAX;
        // The memory may be held for other nodes. Then closing clients that read would gain nothing.
        let is_enough = shares.iter().map(|share| share.unread_bytes).sum::<usize>() >= shortage.bytes;
        shares.retain(|share| {
            let holds_much = !self.replies.is_small(share.unread_bytes);
            if share.is_stuck {
                // The last unread bytes of a long string keep all of it in memory.
                is_overdue || (holds_much && !share.goes_last)
            } else {
                is_overdue && holds_much && is_enough
            }
        });
        surplus(shares, used, used.saturating_sub(shortage.bytes))
    }

    /// Counts and logs a client that is closed.
    pub(crate) fn note_closed(&mut self, now: Instant, share: &Share, peer: &str, used: usize) {
        let Some(closed) = self.closed.add(now) else { return };
        tracing::warn!(
            "closed client {peer}: it took {} KiB of memory, {} of them unread replies, and all clients together {} KiB, which leaves \
             too little of their share of memory_bytes_max, {} KiB; {closed} closed for that since the start",
            share.bytes >> 10,
            share.unread_bytes >> 10,
            used >> 10,
            self.bytes_max >> 10,
        );
    }

    /// Ends a count. Returns the new size of the cache of records if it changes. It changes only in large steps: each step evicts
    /// records or lets the cache refill.
    pub(crate) fn counted(&mut self, buffered: u64, used: usize) -> Option<usize> {
        (self.buffered_then, self.requests) = (buffered, 0);
        self.headroom = headroom(self.bytes_max, used);
        self.reply_bytes_then = self.replies.used_bytes();
        let step = self.bytes_max / CACHE_STEPS;
        let taken = used.max(self.reply_bytes_then) / step * step;
        let is_new = std::mem::replace(&mut self.taken_bytes, taken) != taken;
        is_new.then(|| self.cache_bytes.saturating_sub(taken).max(self.cache_bytes / 4))
    }

    /// Clients closed since the start because all together used too much memory.
    pub(crate) fn closed(&self) -> u64 {
        self.closed.total
    }
}

/// Half of the remaining budget, so that the budget is not exceeded by much even if all new memory stays.
fn headroom(bytes_max: usize, used: usize) -> u64 {
    (bytes_max.saturating_sub(used) / 2).max(bytes_max / STEP) as u64
}

/// The memory of one client.
#[derive(Debug)]
pub(crate) struct Share<Id = ConnectionId> {
    pub(crate) id: Id,
    /// The client asked to be evicted last (CLIENT NO-EVICT).
    pub(crate) goes_last: bool,
    /// The client has stopped reading: see [`STUCK_AFTER`].
    pub(crate) is_stuck: bool,
    pub(crate) bytes: usize,
    /// The part of it that is unread replies.
    pub(crate) unread_bytes: usize,
}

impl<Id> Share<Id> {
    /// The share of a connection's socket, with `held_bytes` in its decoder.
    pub(crate) fn of_socket(id: Id, net: &Net<impl Application>, socket: ConnectionId, held_bytes: usize) -> Share<Id> {
        let (bytes, is_stuck) =
            (held_bytes + net.buffered_bytes(socket), net.output_refused_for(socket) >= STUCK_AFTER);
        Share { id, goes_last: false, is_stuck, bytes, unread_bytes: net.output_len(socket) }
    }

    /// The same with the bytes of its session, for a connection of the loop.
    pub(crate) fn with_session(self, id: ConnectionId, (bytes, goes_last): (usize, bool)) -> Share {
        Share { id, goes_last, is_stuck: self.is_stuck, bytes: self.bytes + bytes, unread_bytes: self.unread_bytes }
    }
}

/// The memory of all clients.
pub(crate) struct Census {
    pub(crate) shares: Vec<Share>,
    /// The bytes that all loops had gathered when it began.
    pub(crate) gathered_bytes: u64,
}

/// The clients to close so that the rest fit into `bytes_max`: see the [module](self).
fn surplus<Id>(mut shares: Vec<Share<Id>>, mut used: usize, bytes_max: usize) -> Vec<Share<Id>> {
    let stuck = shares.iter().filter(|share| share.is_stuck && !share.goes_last);
    let stuck_go_first = used - stuck.map(|share| share.bytes).sum::<usize>() <= bytes_max;
    shares.sort_unstable_by_key(|share| (share.goes_last, Reverse((stuck_go_first && share.is_stuck, share.bytes))));
    let goes = |share: &Share<Id>| {
        let is_over = used > bytes_max;
        used -= if is_over { share.bytes } else { 0 };
        is_over
    };
    shares.into_iter().take_while(goes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Those that are closed within a budget of 100. Clients with capital letters are stuck.
    fn closed(clients: &[(char, usize)]) -> String {
        let share = |&(id, bytes): &(char, usize)| Share {
            id,
            goes_last: false,
            is_stuck: id.is_uppercase(),
            bytes,
            unread_bytes: bytes,
        };
        let used = clients.iter().map(|(_, bytes)| bytes).sum();
        surplus(clients.iter().map(share).collect(), used, 100).iter().map(|share| share.id).collect()
    }

    #[test]
    fn clients_that_stopped_reading_go_first_if_that_is_enough() {
        assert_eq!(closed(&[('A', 30), ('b', 70)]), "");
        assert_eq!(closed(&[('A', 29), ('B', 30), ('C', 31), ('d', 60)]), "CB");
        assert_eq!(closed(&[('A', 5), ('b', 60), ('c', 61)]), "c");
    }
}
