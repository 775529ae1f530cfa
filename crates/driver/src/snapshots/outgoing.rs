//! [`Outgoing`]: one snapshot that is being sent. Jobs read its chunks one after the other; it outlives a broken stream.

use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_node::{SNAPSHOT, SNAPSHOT_REST};
use dstore_rpc::driver::{Host, Rpc};
use dstore_rpc::{Code, NodeId, Status, StreamId, TraceId};
use dstore_storage::RangeId;
use dstore_storage::snapshot::Export;

use super::backlog::Backlog;
use super::{Progress, RESUME_WITHIN, refusal};
use crate::peers::node_text;

/// Chunks to read ahead of the stream.
const AHEAD_CHUNKS: usize = 3;
/// Size of a piece on the stream: large enough for little frame overhead, small enough to use credit well.
const PIECE_BYTES: usize = 256 << 10;
/// Delay before each attempt to continue.
const REOPEN_AFTER: Duration = Duration::from_millis(200);
/// A receiver that takes nothing for so long loses its turn.
const STALL_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum State {
    New,
    Sending(StreamId),
    /// All is sent, and the acknowledgement is missing.
    Ended(StreamId),
    Broken {
        reopen_at: Instant,
    },
    /// The receiver is asked how much it has.
    Resuming(StreamId),
}

/// See the [module](self). An error of any method ends the transfer.
pub(super) struct Outgoing {
    range: RangeId,
    to: NodeId,
    opening: Bytes,
    state: State,
    /// None while a job has it, and after everything was read.
    export: Option<Export>,
    is_read: bool,
    backlog: Backlog,
    /// Set while the transfer waits for its receiver.
    gives_up_at: Option<Instant>,
    progress: Progress,
}

impl Outgoing {
    pub(super) fn new(now: Instant, range: RangeId, to: NodeId, opening: Bytes, export: Export) -> Outgoing {
        Outgoing {
            range,
            to,
            opening,
            state: State::New,
            export: Some(export),
            is_read: false,
            backlog: Backlog::default(),
            gives_up_at: None,
            progress: Progress::new(now),
        }
    }

    pub(super) fn range(&self) -> RangeId {
        self.range
    }

    pub(super) fn stream(&self) -> Option<StreamId> {
        match self.state {
            State::Sending(stream) | State::Ended(stream) | State::Resuming(stream) => Some(stream),
            State::New | State::Broken { .. } => None,
        }
    }

    /// Opens a stream if one is due.
    pub(super) fn connect(&mut self, rpc: &mut Rpc<impl Host>, now: Instant) -> Result<(), &'static str> {
        if self.gives_up_at.is_some_and(|at| now >= at) {
            return Err("it does not answer");
        }
        let mut open = |method| {
            let stream = rpc.open_stream_raw(now, self.to, method, self.opening.clone(), TraceId(0));
            stream.ok_or("it is no peer of this node any more")
        };
        match self.state {
            State::New => self.state = State::Sending(open(SNAPSHOT.number)?),
            State::Broken { reopen_at } if now >= reopen_at => {
                self.state = State::Resuming(open(SNAPSHOT_REST.number)?)
            }
            State::Broken { .. } | State::Sending(_) | State::Ended(_) | State::Resuming(_) => {}
        }
        Ok(())
    }

    /// The export, if a job should read its next chunk.
    pub(super) fn poll_read(&mut self) -> Option<Export> {
        // Each chunk takes two places: its length and its data.
        self.export.take_if(|_| self.backlog.unsent_pieces() < 2 * AHEAD_CHUNKS)
    }

    /// Adds a chunk that was read; none at the end.
    pub(super) fn handle_read(&mut self, export: Export, chunk: Option<Bytes>) {
        let Some(chunk) = chunk else {
            self.is_read = true;
            return;
        };
        self.export = Some(export);
        let length = u32::try_from(chunk.len()).expect("a chunk has less than 4 GiB");
        self.backlog.push(Bytes::copy_from_slice(&length.to_le_bytes()));
        self.backlog.push(chunk);
    }

    /// Sends one piece, if there is one and credit for it. Returns its size. Errors of the stream are reported by its end.
    pub(super) fn send_piece(&mut self, rpc: &mut Rpc<impl Host>, now: Instant) -> Option<usize> {
        let State::Sending(stream) = self.state else { return None };
        let credit = rpc.stream_credit(stream);
        self.backlog.note_credit(credit);
        self.gives_up_at = (credit == 0).then(|| self.gives_up_at.unwrap_or(now + STALL_MAX));
        // Without credit this tries to send one byte, which registers for a notification of new credit.
        let bytes =
            self.backlog.send(credit.clamp(1, PIECE_BYTES), |piece| rpc.stream_send(now, stream, piece).is_ok())?;
        if let Some((mib, seconds)) = self.progress.poll_report(now, self.backlog.offset()) {
            let to = node_text(self.to);
            tracing::info!("range {}: {mib} MiB of a snapshot sent to node {to} in {seconds} s", self.range);
        }
        Some(bytes)
    }

    /// Ends the stream if everything is sent.
    pub(super) fn maybe_end(&mut self, rpc: &mut Rpc<impl Host>, now: Instant) {
        if let State::Sending(stream) = self.state
            && self.is_read
            && self.backlog.unsent_pieces() == 0
        {
            (self.state, self.gives_up_at) = (State::Ended(stream), Some(now + STALL_MAX));
            let _ = rpc.stream_end(now, stream);
        }
    }

    /// Takes in bytes from the receiver.
    pub(super) fn handle_answer(&mut self, body: &[u8]) -> Result<(), &'static str> {
        let State::Resuming(stream) = self.state else { return Ok(()) };
        if !body.try_into().is_ok_and(|offset| self.backlog.rewind(u64::from_le_bytes(offset))) {
            return Err("it asks for bytes that are not kept");
        }
        let (to, offset) = (node_text(self.to), self.backlog.offset());
        tracing::info!("range {}: the snapshot for node {to} continues at byte {offset}", self.range);
        (self.state, self.gives_up_at) = (State::Sending(stream), None);
        Ok(())
    }

    /// The stream has failed. True if the transfer continues on another.
    pub(super) fn survives(&mut self, now: Instant, status: &Status) -> bool {
        if status.code != Code::Unavailable || self.backlog.offset() == 0 {
            return false;
        }
        if !matches!(self.state, State::Resuming(_)) {
            let to = node_text(self.to);
            tracing::info!("range {}: the snapshot for node {to} is interrupted: {status}", self.range);
            self.gives_up_at = Some(now + RESUME_WITHIN);
        }
        self.state = State::Broken { reopen_at: now + REOPEN_AFTER };
        true
    }

    pub(super) fn cancel(&self, rpc: &mut Rpc<impl Host>, now: Instant, why: &str) {
        if let Some(stream) = self.stream() {
            rpc.stream_reset(now, stream, refusal(Code::Cancelled, why));
        }
    }
}
