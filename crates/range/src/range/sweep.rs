//! Cleanup on the leader: removes expired keys, and request records that are no longer needed.
//!
//! Request records of earlier gateway starts and of removed nodes are deleted one by one, a limited number at a time. A
//! single range delete would be simpler, but it clears the record cache, and clients would wait for the disk after
//! every node restart.

use std::time::Duration;

use bytes::Bytes;
use dstore_kv::ViewError;
use dstore_storage::layout::{Stamp, local};
use dstore_storage::{Direction, Engine, Reader, WriteOp};
use dstore_wire::Now;

use super::Range;
use crate::error::NodeError;
use crate::parked::{Chore, Parked};
use crate::replica::{Order, Swept};

/// Interval between sweeps for expired keys; as in Redis.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// The interval while more keys are expired than one sweep removes.
const SWEEP_BACKLOG_INTERVAL: Duration = Duration::from_millis(10);
/// Expiry index records read per sweep. Bounds how long it blocks the loop.
const SWEEP_RECORDS_MAX: usize = 500;
/// Interval between sweeps for outdated changes of watched keys, which are kept for an hour.
const FEED_SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Records of such changes deleted per sweep.
const FEED_RECORDS_MAX: usize = 500;
/// An upper estimate of the bytes that an operation takes besides its key.
const SWEEP_RECORD_OVERHEAD_BYTES: usize = 64;

/// Request records of one node deleted per second. More than most gateways have connections.
const PORTION: usize = 1000;

impl<E: Engine> Range<E> {
    /// Removes expired keys, if this node leads. Returns the time until the next sweep.
    pub(super) fn sweep(&mut self, now: Now, is_congested: bool) -> Result<Duration, NodeError> {
        // Skip the sweep while the node is overloaded.
        let is_held_up = self.parking.is_rehearsed(Chore::Sweep) || !self.long_writes.locked.is_empty();
        if self.serving().is_none() || is_congested || self.replica.is_behind() || is_held_up {
            return Ok(SWEEP_INTERVAL);
        }
        self.seal();
        let (from_ms, records_max) = (self.sweep_from_ms, self.sweep_records_max());
        let patience = self.parking.patience_of(Chore::Sweep);
        let at_hand = (&self.engine, self.limits.entry_bytes_max);
        let mut sweep_up_to = |records_max| self.replica.sweep(now, (from_ms, records_max), patience, at_hand);
        let swept = match sweep_up_to(records_max) {
            Ok(Swept::TooLarge { .. }) => sweep_up_to(1),
            swept => swept,
        };
        let swept = match swept {
            Err(NodeError::View(ViewError::NotInMemory)) => {
                mark!(ColdSweep);
                let (owner, stamp) = (self.replica.owner().clone(), Stamp::from_ms(now.wall_ms()));
                let token = self
                    .read_elsewhere(move |view| dstore_kv::sweep(view, &owner, stamp, from_ms, records_max).map(drop));
                self.parking.keep(token, Parked::Chore(Chore::Sweep));
                return Ok(SWEEP_BACKLOG_INTERVAL);
            }
            swept => swept?,
        };
        self.parking.has_done(Chore::Sweep);
        let sweep = match swept {
            Swept::Proposed(sweep) => sweep,
            Swept::TooLarge { resume_ms } => return Ok(self.skip_too_long(now, resume_ms)),
        };
        self.sweep_from_ms = sweep.resume_ms;
        self.counts.expired_keys += sweep.keys_removed;
        self.call_watchers();
        self.replica.publish(now, self.limits.commands.shared.events.messages(&sweep.happened));
        self.make_room_for_cleanup();
        let has_more = self.sweep_feeds(now)? | self.evict(now, sweep.more)? | sweep.more;
        Ok(if has_more { SWEEP_BACKLOG_INTERVAL } else { SWEEP_INTERVAL })
    }

    /// Seals an open entry that is half full. The effects of commands are checked against its limit; those of a cleanup are not.
    pub(super) fn make_room_for_cleanup(&mut self) {
        if self.replica.open_bytes() > self.limits.entry_bytes_max / 2 {
            self.seal();
        }
    }

    /// Goes on behind a record whose removal exceeds the size of an entry. It was written under higher limits. The next leader tries again.
    fn skip_too_long(&mut self, now: Now, resume_ms: u64) -> Duration {
        tracing::warn!(
            "range {}: the space of a deleted or expired member is not freed, because the member is too long for a log entry; \
             raise value_bytes_max to what it was",
            self.id()
        );
        self.replica.keep_time(now);
        self.sweep_from_ms = resume_ms.max(self.sweep_from_ms + 1);
        SWEEP_INTERVAL
    }

    /// Deletes outdated changes of watched keys, if it is time. True if there may be more.
    fn sweep_feeds(&mut self, now: Now) -> Result<bool, NodeError> {
        if now.mono < self.next_feed_sweep || self.parking.is_rehearsed(Chore::Feeds) {
            return Ok(false);
        }
        let (now_ms, patience) = (self.replica.date_ms(now), self.parking.patience_of(Chore::Feeds));
        let view = self.replica.view(Order::Logged, patience, &self.engine);
        let ops = match dstore_kv::sweep_feeds(&view, now_ms, FEED_RECORDS_MAX) {
            Err(ViewError::NotInMemory) => {
                let token =
                    self.read_elsewhere(move |view| dstore_kv::sweep_feeds(view, now_ms, FEED_RECORDS_MAX).map(drop));
                self.parking.keep(token, Parked::Chore(Chore::Feeds));
                return Ok(true);
            }
            ops => ops?,
        };
        self.parking.has_done(Chore::Feeds);
        let has_more = ops.len() >= FEED_RECORDS_MAX;
        if !ops.is_empty() {
            ops.into_iter().for_each(|op| self.replica.put(now, op));
            self.replica.read_feeds(&self.engine)?;
        }
        if !has_more {
            self.next_feed_sweep = now.mono + FEED_SWEEP_INTERVAL;
        }
        Ok(has_more)
    }

    /// The keys of one sweep must fit into one entry, even at maximum key length. Each key occurs twice: in its record
    /// and in the index.
    fn sweep_records_max(&self) -> usize {
        let record_bytes = 2 * (self.limits.commands.key_bytes_max + SWEEP_RECORD_OVERHEAD_BYTES);
        (self.limits.entry_bytes_max / 2 / record_bytes).clamp(1, SWEEP_RECORDS_MAX)
    }

    /// Deletes the request records of gateways' earlier starts, if this node leads.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn forget_earlier_starts(&mut self, now: Now) -> Result<(), NodeError> {
        if self.serving().is_none() {
            return Ok(());
        }
        for (node, start) in self.gateways.restarted.clone() {
            if self.forget_requests(now, node, start)? {
                mark!(GatewayRestarted);
            } else {
                self.gateways.restarted.remove(&node);
            }
        }
        Ok(())
    }

    /// Deletes the request records of a node that was removed long ago.
    ///
    /// # Errors
    ///
    /// The engine failed: the node must stop.
    pub fn forget_node(&mut self, now: Now, node: u64) -> Result<(), NodeError> {
        // The node sends no new requests, so this repeats until no record is found.
        if !self.gateways.forgotten.contains(&node) && !self.forget_requests(now, node, u64::MAX)? {
            self.gateways.forgotten.insert(node);
        }
        Ok(())
    }

    /// Deletes request records from a node's starts before `start`. False if there were none.
    fn forget_requests(&mut self, now: Now, node: u64, start: u64) -> Result<bool, NodeError> {
        let [first, end] = [0, start].map(|start| local::request_bound(self.id(), node, start));
        let mut keys = Vec::new();
        let mut cursor = self.engine.scan(&first..&end, Direction::Forward)?;
        while let Some((key, _)) = cursor.entry().filter(|_| keys.len() < PORTION) {
            keys.push(Bytes::copy_from_slice(key));
            cursor.advance()?;
        }
        drop(cursor);
        let found = !keys.is_empty();
        self.make_room_for_cleanup();
        keys.into_iter().for_each(|key| self.replica.put(now, WriteOp::Delete { key }));
        Ok(found)
    }
}
