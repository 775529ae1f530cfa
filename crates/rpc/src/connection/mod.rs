//! One connection between two nodes, as a pure state machine: bytes and the time go in, bytes and events come out.
//!
//! ```text
//!                    handle_input(now, bytes)          poll_output(now) -> bytes
//!     transport  --------------------------->  +---+  ---------------------------->  transport
//!                    handle_lost(now, why)     |   |   poll_timeout() -> when to call handle_timeout
//!                                              |   |
//!     application  call, cancel, send, answer  |   |   poll_event() -> Established, Completed, Request, ...
//!                -----------------------------> +---+  ---------------------------->  application
//! ```
//!
//! After the handshake both ends are equal: each calls and serves. The driver passes in what it reads, then polls
//! events, output and timeout until there is nothing more. It polls output only as fast as the transport sends it,
//! because the limits are measured on the output queued here.
//!
//! Invariants:
//! * every call ends in exactly one [`Event::Completed`], every stream in one [`Event::StreamClosed`], and the
//!   connection in one [`Event::Closed`]; only failures of calls made later follow it;
//! * whatever a peer sends, this end does not panic and holds no more memory than its [`Limits`](crate::Limits) allow;
//! * time comes only from the caller; a time that goes backwards causes nothing worse than late timeouts.

mod calls;
mod event;
mod heartbeat;
mod messages;
mod output;
mod requests;
mod streams;
mod transfers;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use prost::Message as _;

use self::calls::Calls;
pub use self::event::{CallId, CallOptions, Event, LinkId, RequestId, StreamId, TraceId};
use self::heartbeat::{Beat, Heartbeat};
use self::output::{Output, Senders};
use self::requests::Requests;
pub use self::streams::SendError;
use self::streams::Streams;
pub use crate::close::{CloseCode, CloseReason};
use crate::config::{Admission, Config};
use crate::entropy::Nonce;
use crate::frame::{Frame, Header, Kind};
use crate::handshake::{Failed, Handshake, Step, Tell};
use crate::identity::{Lane, NodeId};
use crate::metrics::Metrics;
use crate::noise::Session;
use crate::peer::{Peer, Refusal};
use crate::records::{ReadError, Reader};
use crate::status::{Code, Execution, Status};

/// Maximum number of frames queued for a peer that does not read, beyond the bounded replies: refusals and the like. If
/// more pile up, the connection is closed.
const QUEUED_FRAMES_MAX: usize = 1 << 16;

#[derive(Debug)]
enum Phase {
    Handshaking { handshake: Box<Handshake>, deadline: Instant },
    Established { peer: Peer, heartbeat: Heartbeat },
    Closed,
}

/// Parameters of the dialing end.
#[derive(Clone, Copy, Debug)]
pub struct Dial {
    /// Id of the connection, chosen by its owner.
    pub link: LinkId,
    /// Fresh random bytes.
    pub nonce: Nonce,
    /// Which of the cluster's secrets to use: their number, modulo the number of secrets.
    pub secret: usize,
    /// The purpose of the connection.
    pub lane: Lane,
    /// The node that must answer, if known.
    pub expected: Option<NodeId>,
    /// First id for calls and streams. Greater than any id used towards this peer before, so that ids are never reused.
    pub first_id: u64,
}

/// One connection. See the [module](self).
#[derive(Debug)]
pub struct Connection {
    config: Arc<Config>,
    link: LinkId,
    phase: Phase,
    /// The purpose. The dialer knows it from the start, the acceptor once the connection is established.
    lane: Option<Lane>,
    /// Dialers open streams with even ids, acceptors with odd ones.
    dialer: bool,
    /// Id of the next outgoing call or stream.
    next_id: u64,
    first_id: u64,
    /// The keys for frames, once the handshake is done on this end. They are kept to the end, to tell the peer the reason.
    session: Option<Session>,
    reader: Reader,
    output: Output,
    calls: Calls,
    requests: Requests,
    streams: Streams,
    events: VecDeque<Event>,
    metrics: Metrics,
}

impl Connection {
    /// Creates the dialing end. Calls may be made at once; they are sent when the handshake is done. The handshake
    /// timeout starts here, so it includes connecting the transport.
    pub fn dial(config: Arc<Config>, admission: Admission, now: Instant, dial: Dial) -> Connection {
        let (handshake, greeting) = Handshake::dial(config.clone(), dial.nonce, dial.secret, dial.lane, dial.expected);
        let mut connection = Connection::new(config, admission, now, handshake, dial.link);
        connection.dialer = true;
        connection.lane = Some(dial.lane);
        connection.first_id = dial.first_id.max(1);
        connection.next_id = connection.first_id;
        connection.output.push_handshake(greeting);
        connection
    }

    /// Creates the accepting end. It can call its peer once the connection is established.
    pub fn accept(config: Arc<Config>, admission: Admission, now: Instant, link: LinkId, nonce: Nonce) -> Connection {
        let handshake = Handshake::accept(config.clone(), nonce);
        Connection::new(config, admission, now, handshake, link)
    }

    fn new(config: Arc<Config>, admission: Admission, now: Instant, handshake: Handshake, link: LinkId) -> Connection {
        Connection {
            link,
            phase: Phase::Handshaking { handshake: Box::new(handshake), deadline: now + config.timeouts.handshake },
            lane: None,
            dialer: false,
            next_id: 1,
            first_id: 1,
            session: None,
            reader: Reader::new(config.limits.body_bytes_max),
            output: Output::default(),
            calls: Calls::default(),
            requests: Requests::new(admission),
            streams: Streams::new(config.limits.stream_window_bytes),
            events: VecDeque::new(),
            metrics: Metrics::default(),
            config,
        }
    }

    /// The next event, in order.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Whether [`Connection::poll_output`] may return bytes.
    pub fn has_output(&self) -> bool {
        self.output.is_pending()
    }

    /// Whether the connection has ended. Output may be left: the reason for the peer.
    pub fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed)
    }

    /// Whether calls can be sent.
    pub fn is_established(&self) -> bool {
        matches!(self.phase, Phase::Established { .. })
    }

    /// The peer, while the connection is established.
    pub fn peer(&self) -> Option<&Peer> {
        match &self.phase {
            Phase::Established { peer, .. } => Some(peer),
            _ => None,
        }
    }

    /// The lowest id that a later connection to the same peer may start with.
    pub fn next_id(&self) -> u64 {
        self.next_id
    }

    /// Number of outgoing calls that have not ended.
    pub fn calls_inflight(&self) -> usize {
        self.calls.len()
    }

    /// Number of requests of the peer that are still admitted.
    pub fn requests_inflight(&self) -> usize {
        self.requests.len()
    }

    /// Number of open streams.
    pub fn streams_open(&self) -> usize {
        self.streams.len()
    }

    /// Bytes queued for the transport.
    pub fn output_bytes(&self) -> usize {
        self.output.queued_bytes()
    }

    /// Counters of this connection.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The purpose of the connection, once known.
    pub fn lane(&self) -> Option<Lane> {
        self.lane
    }

    fn event(&mut self, event: Event) {
        self.events.push_back(event);
    }
}

impl Connection {
    /// Handles bytes from the peer. Timeouts due before `now` are handled first, so the result does not depend on
    /// whether the driver reports the time before or after it reads.
    pub fn handle_input(&mut self, now: Instant, bytes: &[u8]) {
        self.handle_timeout(now);
        self.metrics.bytes_received += bytes.len() as u64;
        let mut input = bytes;
        while self.handle_next(now, &mut input) {}
    }

    /// Handles the next message or frame. Returns false if it is not complete, or the connection has ended.
    fn handle_next(&mut self, now: Instant, input: &mut &[u8]) -> bool {
        match &mut self.phase {
            Phase::Handshaking { handshake, .. } => {
                let step = handshake.handle_input(input);
                self.handle_handshake(now, step)
            }
            Phase::Established { .. } => self.handle_next_frame(now, input),
            Phase::Closed => false,
        }
    }

    /// A record as a hostile peer could send it.
    #[cfg(any(test, feature = "fuzz"))]
    pub(crate) fn forge(&mut self, plain: &[u8]) -> Bytes {
        self.output.seal(self.session.as_mut().expect("the connection is established"), plain)
    }

    /// Handles what is due: deadlines and heartbeats.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.expire_calls(now);
        self.expire_requests(now);
        let timeouts = &self.config.timeouts;
        match &mut self.phase {
            Phase::Handshaking { deadline, .. } if now >= *deadline => {
                let reason = CloseReason::HandshakeTimeout(timeouts.handshake);
                self.end(now, reason);
            }
            Phase::Established { heartbeat, .. } => match heartbeat.handle_timeout(now, timeouts) {
                Beat::Nothing => {}
                Beat::Ping(id) => self.output.push_urgent(Header::new(Kind::Ping, id), Bytes::new()),
                Beat::Silent(silence) => self.end(now, CloseReason::Silent(silence)),
            },
            Phase::Handshaking { .. } | Phase::Closed => {}
        }
    }

    /// Handles a transport that broke, could not be connected, or was closed by the peer.
    pub fn handle_lost(&mut self, now: Instant, why: &str) {
        self.end(now, CloseReason::Lost(why.to_owned()));
    }

    /// Closes the connection from this end, and sends the peer the reason `why`.
    pub fn close(&mut self, now: Instant, why: &str) {
        self.end(now, CloseReason::Local(why.to_owned()));
    }

    /// Closes the connection because the peer is refused. Events of the peer that are still pending are dropped.
    pub fn refuse(&mut self, now: Instant, refusal: Refusal) {
        self.end(now, CloseReason::Refused(refusal));
        self.events.retain(|event| matches!(event, Event::Closed { .. }));
    }

    /// The next bytes to send. Call it only when the transport accepts more.
    pub fn poll_output(&mut self, now: Instant) -> Option<Bytes> {
        let Connection { phase, output, calls, requests, metrics, session, .. } = self;
        let bytes = output.poll(now, Senders { calls, requests, metrics, session })?;
        if let Phase::Established { heartbeat, .. } = phase {
            heartbeat.sent(now);
        }
        Some(bytes)
    }

    /// When [`Connection::handle_timeout`] must be called; `None` once closed.
    pub fn poll_timeout(&mut self) -> Option<Instant> {
        let phase = match &self.phase {
            Phase::Handshaking { deadline, .. } => *deadline,
            Phase::Established { heartbeat, .. } => heartbeat.next_deadline(&self.config.timeouts),
            Phase::Closed => return None,
        };
        [Some(phase), self.calls.next_deadline(), self.requests.next_deadline()].into_iter().flatten().min()
    }

    /// Carries out a step of the handshake. Returns false if it needs more input.
    fn handle_handshake(&mut self, now: Instant, step: Result<Step, Failed>) -> bool {
        match step {
            Ok(Step::Wait) => return false,
            Ok(Step::Answer(answer)) => self.output.push_handshake(answer),
            Ok(Step::Done { send, peer, session }) => {
                send.into_iter().for_each(|message| self.output.push_handshake(message));
                self.session = Some(session);
                self.establish(now, peer);
            }
            Err(Failed { reason, tell }) => {
                match tell {
                    Tell::Nothing => {}
                    Tell::Message(message) => self.output.push_handshake(message),
                    Tell::Frame(session) => {
                        self.session = Some(session);
                        self.output.open();
                    }
                }
                self.end(now, reason);
            }
        }
        true
    }

    /// Handles the next frame. Returns false if it is not complete.
    fn handle_next_frame(&mut self, now: Instant, input: &mut &[u8]) -> bool {
        let session = self.session.as_mut().expect("an established connection has keys");
        let frame = self.reader.next(session, input);
        if let Phase::Established { heartbeat, .. } = &mut self.phase
            && self.reader.has_heard()
        {
            heartbeat.received(now);
        }
        match frame {
            Ok(None) => return false,
            Ok(Some(frame)) => {
                self.metrics.frames_received += 1;
                self.handle_frame(now, frame);
            }
            Err(ReadError::Forged) => self.end(now, CloseReason::Forged),
            Err(ReadError::Frame(error)) => self.end(now, CloseReason::Frame(error)),
        }
        true
    }

    fn establish(&mut self, now: Instant, peer: Peer) {
        self.phase = Phase::Established { peer, heartbeat: Heartbeat::new(now) };
        self.lane = Some(peer.lane);
        self.event(Event::Established(peer));
        for id in self.output.forget_requests_above(peer.body_bytes_max) {
            self.complete_call(now, id, Err(Status::body_too_large()));
            self.finish_stream(id, "the opening body exceeds what the peer accepts");
        }
        self.output.open();
        for id in self.streams.set_peer_window(peer.stream_window_bytes) {
            let stream = self.stream_id(id);
            self.event(Event::StreamWritable { stream });
        }
    }

    fn handle_frame(&mut self, now: Instant, frame: Frame) {
        let Frame { header, body } = frame;
        match header.kind {
            Kind::Request => self.handle_request(now, header, body),
            Kind::Reply => self.handle_reply(now, header.id, Ok(body)),
            Kind::Failure => match Status::from_wire(body) {
                Some(status) => self.handle_reply(now, header.id, Err(status)),
                None => self.violation(now, "a failure without a status"),
            },
            Kind::Cancel => self.handle_cancel(now, header.id),
            Kind::OneWay => self.handle_message(now, header, body),
            Kind::Ping => self.output.push_urgent(Header::new(Kind::Pong, header.id), Bytes::new()),
            Kind::Pong => self.handle_pong(now, header.id),
            Kind::StreamOpen => self.handle_stream_open(now, header, body),
            Kind::StreamChunk => self.handle_stream_chunk(now, header, body),
            Kind::StreamCredit => self.handle_stream_credit(now, header.id, &body),
            Kind::StreamReset => self.handle_stream_reset(now, header.id, body),
            Kind::Close => self.handle_close(now, &body),
        }
        if self.output.queued_frames() > QUEUED_FRAMES_MAX {
            self.violation(now, "the peer sends and does not read");
        }
    }

    fn handle_pong(&mut self, now: Instant, id: u64) {
        if let Phase::Established { heartbeat, .. } = &mut self.phase {
            let known = heartbeat.pong(now, id);
            self.metrics.round_trip = heartbeat.round_trip().or(self.metrics.round_trip);
            if !known {
                self.violation(now, "an answer to a ping never sent");
            }
        }
    }

    fn handle_close(&mut self, now: Instant, body: &Bytes) {
        let reason = match CloseBody::decode(body.clone()) {
            Ok(body) => CloseReason::Peer {
                code: CloseCode::try_from(body.code).unwrap_or(CloseCode::Unknown),
                message: body.message,
            },
            Err(_) => CloseReason::Violation("a close without a reason"),
        };
        self.end(now, reason);
    }

    fn violation(&mut self, now: Instant, what: &'static str) {
        self.end(now, CloseReason::Violation(what));
    }

    /// Ends the connection; the only place that does. Calls, requests and streams end first, then the owner is told.
    fn end(&mut self, now: Instant, reason: CloseReason) {
        if self.is_closed() {
            return;
        }
        self.phase = Phase::Closed;
        self.output.clear();
        if self.session.is_some()
            && let Some(code) = reason.to_tell()
        {
            let message = match &reason {
                CloseReason::Local(why) => why.clone(),
                _ => reason.to_string(),
            };
            let body = CloseBody { code: code as i32, message };
            self.output.push_urgent(Header::new(Kind::Close, 0), body.encode_to_vec().into());
        }
        let why = reason.to_string();
        while let Some((id, call)) = self.calls.pop() {
            let status = Status::new(Code::Unavailable, call.execution(), why.as_str());
            self.end_call(now, id, call, Err(status));
        }
        while let Some(id) = self.streams.pop() {
            let status = Status::new(Code::Unavailable, Execution::MayHaveExecuted, why.as_str());
            let stream = self.stream_id(id);
            self.event(Event::StreamClosed { stream, result: Err(status) });
        }
        for id in self.requests.open_ids() {
            self.abandon_request(now, id, Code::Unavailable);
        }
        self.requests.clear();
        self.event(Event::Closed { reason });
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct CloseBody {
    #[prost(enumeration = "CloseCode", tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
}
