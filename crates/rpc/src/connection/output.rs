//! The output queue. Frames are queued unencoded, so that a call cancelled in the queue is never sent, and the timeout
//! in a request does not include its time in the queue.
//!
//! There are two queues. The urgent one (heartbeats, cancellations, credit) is sent before the normal one,
//! which keeps the order of the calls. The transport accepts bytes only as fast as the peer reads them, so the length
//! of the normal queue shows how slow the peer is.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};

use super::calls::Calls;
use super::requests::Requests;
use crate::frame::{HEADER_BYTES, Header, Kind};
use crate::metrics::Metrics;
use crate::noise::Session;
use crate::records::{LONG_RECORD_BYTES_MIN, PLAIN_BYTES_MAX, Writer};

/// What is checked or updated when a frame leaves the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gate {
    /// Nothing.
    None,
    /// The call must still be waiting; it is marked as sent.
    Call,
    /// The request's admission is released.
    Answer,
}

#[derive(Debug)]
struct Queued {
    header: Header,
    body: Bytes,
    gate: Gate,
}

impl Queued {
    fn bytes(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }
}

/// The parts of a connection that are updated when a frame is sent.
pub(super) struct Senders<'a> {
    pub(super) calls: &'a mut Calls,
    pub(super) requests: &'a mut Requests,
    pub(super) metrics: &'a mut Metrics,
    /// The keys for frames; `None` before the handshake is done.
    pub(super) session: &'a mut Option<Session>,
}

/// The output queues of a connection.
#[derive(Debug, Default)]
pub(super) struct Output {
    urgent: VecDeque<Queued>,
    normal: VecDeque<Queued>,
    /// Bytes of `urgent` and `normal` together.
    queued_bytes: usize,
    /// Messages of the handshake. They are sent first.
    handshake: VecDeque<Bytes>,
    /// Whether frames can be sent, because the handshake is done on this end.
    open: bool,
    /// The rest of the body whose frame has begun.
    rest: Bytes,
    /// Encoded frames for the next record. Empty between polls.
    plain: Vec<u8>,
    writer: Writer,
}

impl Output {
    /// Marks the handshake as done: there are keys for frames.
    pub(super) fn open(&mut self) {
        self.open = true;
    }

    /// Queues a message of the handshake.
    pub(super) fn push_handshake(&mut self, message: Bytes) {
        self.handshake.push_back(message);
    }

    /// Bytes queued, not counting those handed out.
    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Number of frames queued.
    pub(super) fn queued_frames(&self) -> usize {
        self.urgent.len() + self.normal.len()
    }

    /// Whether [`Output::poll`] may return bytes.
    pub(super) fn is_pending(&self) -> bool {
        let frames = !self.rest.is_empty() || !self.urgent.is_empty() || !self.normal.is_empty();
        !self.handshake.is_empty() || (self.open && frames)
    }

    pub(super) fn push_urgent(&mut self, header: Header, body: Bytes) {
        let queued = Queued { header, body, gate: Gate::None };
        self.queued_bytes += queued.bytes();
        self.urgent.push_back(queued);
    }

    pub(super) fn push(&mut self, header: Header, body: Bytes, gate: Gate) {
        let queued = Queued { header, body, gate };
        self.queued_bytes += queued.bytes();
        self.normal.push_back(queued);
    }

    /// A record with these bytes, which need not be frames.
    #[cfg(any(test, feature = "fuzz"))]
    pub(super) fn seal(&mut self, session: &mut Session, plain: &[u8]) -> Bytes {
        self.writer.seal(session, plain, 0)
    }

    /// Drops every frame that was not begun. Used when the connection ends.
    pub(super) fn clear(&mut self) {
        self.urgent.clear();
        self.normal.clear();
        self.queued_bytes = 0;
    }

    /// Drops the frames of a stream that was reset. Returns true if its opening was among them, so that the peer never
    /// learns of the stream. Linear in the length of the queue, and rare.
    pub(super) fn forget_stream(&mut self, id: u64) -> bool {
        let streams = [Kind::StreamOpen, Kind::StreamChunk, Kind::StreamCredit];
        let mut unopened = false;
        for queue in [&mut self.urgent, &mut self.normal] {
            let queued_bytes = &mut self.queued_bytes;
            queue.retain(|queued| {
                let keep = queued.header.id != id || !streams.contains(&queued.header.kind);
                *queued_bytes -= if keep { 0 } else { queued.bytes() };
                unopened |= !keep && queued.header.kind == Kind::StreamOpen;
                keep
            });
        }
        unopened
    }

    /// Drops the requests whose body exceeds what the peer accepts, and returns their ids.
    pub(super) fn forget_requests_above(&mut self, body_bytes_max: usize) -> Vec<u64> {
        let mut forgotten = Vec::new();
        let queued_bytes = &mut self.queued_bytes;
        self.normal.retain(|queued| {
            let keep = queued.body.len() <= body_bytes_max;
            if !keep {
                *queued_bytes -= queued.bytes();
                forgotten.push(queued.header.id);
            }
            keep
        });
        forgotten
    }

    /// The next bytes to send: a message of the handshake, or a record.
    pub(super) fn poll(&mut self, now: Instant, mut senders: Senders<'_>) -> Option<Bytes> {
        let piece = match self.handshake.pop_front() {
            Some(message) => {
                #[cfg(test)]
                crate::tap::note(crate::tap::Sent::Handshake(message.len()));
                message
            }
            None => self.next_record(now, &mut senders)?,
        };
        senders.metrics.bytes_sent += piece.len() as u64;
        Some(piece)
    }

    /// Fills a record with frames and encrypts it. Long bodies are encrypted from where they are.
    fn next_record(&mut self, now: Instant, senders: &mut Senders<'_>) -> Option<Bytes> {
        if !self.open {
            return None;
        }
        if self.rest.len() >= LONG_RECORD_BYTES_MIN {
            let part = self.rest.split_to(self.rest.len().min(PLAIN_BYTES_MAX));
            let session = senders.session.as_mut().expect("open means that there are keys");
            return Some(self.writer.seal(session, &part, self.rest.len()));
        }
        self.plain.clear();
        while self.rest.len() < LONG_RECORD_BYTES_MIN {
            let part = self.rest.len().min(PLAIN_BYTES_MAX - self.plain.len());
            self.plain.extend_from_slice(&self.rest[..part]);
            self.rest.advance(part);
            if PLAIN_BYTES_MAX - self.plain.len() < HEADER_BYTES {
                break;
            }
            let Some(queued) = self.pop() else { break };
            self.encode(now, queued, senders);
        }
        if self.plain.is_empty() {
            return None;
        }
        let session = senders.session.as_mut().expect("open means that there are keys");
        Some(self.writer.seal(session, &self.plain, self.rest.len() + self.queued_bytes))
    }

    fn pop(&mut self) -> Option<Queued> {
        let queued = self.urgent.pop_front().or_else(|| self.normal.pop_front())?;
        self.queued_bytes -= queued.bytes();
        Some(queued)
    }

    /// Begins the frame: its body is left in `rest`.
    fn encode(&mut self, now: Instant, queued: Queued, senders: &mut Senders<'_>) {
        let Queued { mut header, body, gate } = queued;
        match gate {
            Gate::None => {}
            Gate::Answer => senders.requests.answer_sent(header.id),
            Gate::Call => match senders.calls.sent(header.id, now) {
                None => return,
                Some(left) => header.timeout_us = timeout_to_wire(left),
            },
        }
        senders.metrics.frames_sent += 1;
        #[cfg(test)]
        crate::tap::note(crate::tap::Sent::Frame(header, body.clone()));
        self.plain.extend_from_slice(&header.to_wire(body.len()));
        self.rest = body;
    }
}

/// Encodes a deadline for the wire: the remaining time in microseconds, at least 1 and at most about 71 minutes; 0 means no deadline.
fn timeout_to_wire(left: Option<Duration>) -> u32 {
    left.map_or(0, |left| u32::try_from(left.as_micros()).unwrap_or(u32::MAX).max(1))
}
