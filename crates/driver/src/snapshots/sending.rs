//! Outgoing snapshots: jobs read the chunks one after the other, within the read-ahead and rate limits; the loop writes
//! them to the stream as credit arrives.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_rpc::driver::{Host, Rpc};
use dstore_rpc::{NodeId, StreamId};
use dstore_storage::snapshot::Export;

use super::{Action, Progress, SnapshotJob};
use crate::peers::node_text;

/// Chunks to read ahead of the stream credit.
const AHEAD_CHUNKS: usize = 3;

/// Size of a piece on the stream: large enough for little frame overhead, small enough to use credit well.
const PIECE_BYTES: usize = 256 << 10;

/// The snapshot being sent.
pub(super) struct Outgoing {
    pub(super) transfer: u64,
    pub(super) stream: StreamId,
    to: NodeId,
    /// None while a job has it, and after everything was read.
    export: Option<Export>,
    limit: RateLimit,
    /// Lengths and chunks that were read and not sent yet. Never contains empty pieces.
    waiting: VecDeque<Bytes>,
    is_read: bool,
    is_ended: bool,
    /// Whether a timer delays the next read.
    is_paused: bool,
    progress: Progress,
}

impl Outgoing {
    /// Begins a transfer to a peer on a stream, at `rate` bytes per second.
    pub(super) fn new(now: Instant, to: NodeId, stream: StreamId, transfer: u64, export: Export, rate: u64) -> Self {
        Outgoing {
            transfer,
            stream,
            to,
            export: Some(export),
            limit: RateLimit { bytes_per_second: rate, next: now },
            waiting: VecDeque::new(),
            is_read: false,
            is_ended: false,
            is_paused: false,
            progress: Progress::new(now),
        }
    }

    /// Reads the next chunk, now or after a pause; unless a read is running, enough was read ahead, or everything was read.
    pub(super) fn next_read(&mut self, now: Instant) -> Option<Action> {
        // Each chunk takes two places: its length and its data.
        let is_ahead = self.waiting.len() >= 2 * AHEAD_CHUNKS;
        if is_ahead || self.is_paused || self.export.is_none() {
            return None;
        }
        self.is_paused = self.limit.next > now;
        if self.is_paused {
            return Some(Action::SetTimer(self.transfer, self.limit.next));
        }
        Some(Action::Start(SnapshotJob::Export(self.transfer, self.export.take()?)))
    }

    /// The pause for the rate limit is over.
    pub(super) fn resume(&mut self, now: Instant) -> Option<Action> {
        self.is_paused = false;
        self.next_read(now)
    }

    /// Adds a chunk that was read; none at the end.
    pub(super) fn add(&mut self, now: Instant, export: Export, chunk: Option<Bytes>) {
        let Some(chunk) = chunk else {
            self.is_read = true;
            return;
        };
        self.export = Some(export);
        self.limit.charge(now, chunk.len());
        let length = u32::try_from(chunk.len()).expect("a chunk has less than 4 GiB");
        self.waiting.push_back(Bytes::copy_from_slice(&length.to_le_bytes()));
        self.waiting.push_back(chunk);
    }

    /// Sends as much as there is credit for, and reads more. Errors of the stream are reported by its end.
    pub(super) fn pump(&mut self, rpc: &mut Rpc<impl Host>, now: Instant) -> Option<Action> {
        let mut sent_bytes = 0;
        while let Some(piece) = self.waiting.front_mut() {
            // Without credit this tries to send one byte, which registers for a notification of new credit.
            let room = rpc.stream_credit(self.stream).clamp(1, PIECE_BYTES);
            let bytes = piece.slice(..room.min(piece.len()));
            let sent = bytes.len();
            if rpc.stream_send(now, self.stream, bytes).is_err() {
                break;
            }
            sent_bytes += sent;
            if sent < piece.len() {
                *piece = piece.slice(sent..);
                continue;
            }
            self.waiting.pop_front();
        }
        if self.is_read && self.waiting.is_empty() && !self.is_ended {
            self.is_ended = true;
            let _ = rpc.stream_end(now, self.stream);
        }
        if let Some((mib, seconds)) = self.progress.add(now, sent_bytes) {
            tracing::info!("node {}: {mib} MiB of a snapshot sent in {seconds} s", node_text(self.to));
        }
        self.next_read(now)
    }
}

/// A rate limit in bytes per second.
struct RateLimit {
    bytes_per_second: u64,
    /// The time at which the bytes sent so far are paid for.
    next: Instant,
}

impl RateLimit {
    /// Counts sent bytes. Unused time does not accumulate.
    fn charge(&mut self, now: Instant, bytes: usize) {
        if self.bytes_per_second > 0 {
            let nanos = bytes as u128 * 1_000_000_000 / u128::from(self.bytes_per_second);
            self.next = self.next.max(now) + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // any instant will do
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_kept_and_idle_time_is_not_made_up_for() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut limit = RateLimit { bytes_per_second: 1000, next: start };
        let mut charge = |ms, bytes| {
            limit.charge(at(ms), bytes);
            limit.next
        };
        assert_eq!(charge(0, 500), at(500));
        assert_eq!(charge(10, 100), at(600), "it was read too early");
        assert_eq!(charge(600, 100), at(700));
        assert_eq!(charge(5000, 100), at(5100));
        let mut any = RateLimit { bytes_per_second: 0, next: start };
        any.charge(at(3), usize::MAX);
        assert_eq!(any.next, start);
    }
}
