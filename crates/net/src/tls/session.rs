//! [`Session`]: the state of TLS on one connection, without any I/O.
//!
//! It uses the unbuffered interface of `rustls`, so all buffers are here and are counted. An idle session has none of its own;
//! all sessions of a loop share [`Buffers`].

use std::sync::Arc;

use bytes::Bytes;
use rustls::ServerConfig;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic};

use super::error::TlsError;
use crate::timers::TimerId;

/// Maximum plaintext in a record, by the standard.
pub(crate) const RECORD_BYTES_MAX: usize = 16 * 1024;
/// Estimate of what a record adds to its plaintext. If it is too low, `rustls` tells the right size.
const RECORD_OVERHEAD_BYTES: usize = 32;
/// Maximum size of an incomplete record or handshake message. Chains of client certificates have a few kilobytes.
const HELD_BYTES_MAX: usize = 32 * 1024;
/// Size of the buffer for received records: the largest incomplete record or message, and as much behind it.
const RECEIVE_BYTES: usize = 2 * HELD_BYTES_MAX;
/// Memory of a session besides its buffers: keys and the state of `rustls`. Measured.
const SESSION_BYTES: usize = 4 * 1024;
/// The first byte of every TLS connection: the type of a handshake record.
const HANDSHAKE_RECORD: u8 = 22;

/// Reads a peer's name from its certificate.
pub(super) type NameOf = fn(&[u8]) -> Option<Bytes>;

/// The phase of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Handshake,
    /// Plaintext can be sent and received.
    Open,
    /// This side has ended its stream.
    Ended,
    /// Only the alert or the answer that says why is still to be sent.
    Failed,
}

/// What a call to [`Session::open`] has brought besides plaintext.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Opened {
    /// Number of records with plaintext.
    pub(crate) records: usize,
    /// The peer has ended its stream.
    pub(crate) ended: bool,
}

/// Buffers that all connections with TLS share. Empty until there is a listener with TLS.
#[derive(Default)]
pub(crate) struct Buffers {
    /// Received records.
    pub(crate) received: Vec<u8>,
    /// Their plaintext; or plaintext to encrypt that comes from several pieces of output.
    pub(crate) plain: Vec<u8>,
}

impl Buffers {
    pub(crate) fn prepare(&mut self) {
        self.received.resize(RECEIVE_BYTES, 0);
    }
}

/// The state of TLS on one connection.
pub(crate) struct Session {
    tls: UnbufferedServerConnection,
    phase: Phase,
    /// Received bytes that `rustls` still needs: an incomplete record or handshake message. It must see them again, at the front of
    /// its input, in every call.
    held: Vec<u8>,
    /// Encrypted bytes; `sealed[sent..]` is still to be sent.
    sealed: Vec<u8>,
    sent: usize,
    /// Number of bytes at the front of the connection's output that are in `sealed`. They are removed there once all of `sealed` is
    /// sent, so the output's length is right for water marks and limits.
    covered: usize,
    answer_to_plaintext: Bytes,
    name_of: Option<NameOf>,
    /// Whether anything was received.
    begun: bool,
    /// Timer of the handshake.
    pub(crate) timer: Option<TimerId>,
    /// Bytes of `held` that are counted in the loop's total of unfinished handshakes.
    pub(crate) counted: usize,
}

/// What to do when `rustls` has processed its input.
enum Then<'a> {
    Nothing,
    Seal(&'a [u8]),
    End,
}

impl Session {
    pub(crate) fn new(config: Arc<ServerConfig>, answer_to_plaintext: Bytes) -> Result<Session, rustls::Error> {
        Ok(Session {
            tls: UnbufferedServerConnection::new(config)?,
            phase: Phase::Handshake,
            held: Vec::new(),
            sealed: Vec::new(),
            sent: 0,
            covered: 0,
            answer_to_plaintext,
            name_of: None,
            begun: false,
            timer: None,
            counted: 0,
        })
    }

    pub(super) fn with_peer_names(self, name_of: Option<NameOf>) -> Session {
        Session { name_of, ..self }
    }

    /// The name in the peer's certificate. None during the handshake, when the peer has not yet proved that it has the key.
    pub(crate) fn peer_name(&self) -> Option<Bytes> {
        let name_of = self.name_of.filter(|_| self.phase == Phase::Open)?;
        name_of(self.tls.peer_certificates()?.first()?)
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    /// Whether anything was received.
    pub(crate) fn has_begun(&self) -> bool {
        self.begun
    }

    /// Memory of the session with its buffers.
    pub(crate) fn memory(&self) -> usize {
        SESSION_BYTES + self.held.capacity() + self.sealed.capacity()
    }

    /// Size of the incomplete record or message.
    pub(crate) fn held_len(&self) -> usize {
        self.held.len()
    }

    // Receiving.

    /// Copies the incomplete record to the front of `buffer`, so that the next bytes can be received behind it. Returns its length.
    pub(crate) fn put_held(&self, buffer: &mut [u8]) -> usize {
        buffer[..self.held.len()].copy_from_slice(&self.held);
        self.held.len()
    }

    /// Processes `input`, which begins with what [`Session::put_held`] has put there, and replaces what is in `opened` by the plaintext.
    ///
    /// After an error, the alert for the peer is among the unsent bytes.
    pub(crate) fn open(&mut self, input: &mut [u8], opened: &mut Vec<u8>) -> Result<Opened, TlsError> {
        // It is shared and may contain plaintext of another connection.
        opened.clear();
        if !std::mem::replace(&mut self.begun, true)
            && input.first().is_some_and(|first| *first != HANDSHAKE_RECORD)
            && !self.answer_to_plaintext.is_empty()
        {
            self.phase = Phase::Failed;
            self.sealed.extend_from_slice(&self.answer_to_plaintext);
            return Err(TlsError::Plaintext);
        }
        let sealed = self.sealed.len();
        let mut news = Opened::default();
        let result = self.process(input, opened, &mut news, Then::Nothing).map_err(TlsError::from);
        let result = result.and_then(|done| {
            let rest = if news.ended { &[] } else { &input[done..] };
            self.held.clear();
            if rest.len() > HELD_BYTES_MAX {
                return Err(TlsError::TooLarge);
            }
            self.held.extend_from_slice(rest);
            Ok(())
        });
        if let Err(error) = result {
            // The plaintext was authentic, but the stream is not any more, so none of it counts.
            opened.clear();
            self.give_up();
            return Err(error);
        }
        if self.held.is_empty() {
            self.held = Vec::new();
        }
        if self.phase == Phase::Ended {
            // Nothing may follow the end of this side's stream.
            self.sealed.truncate(sealed);
        }
        if self.phase == Phase::Handshake && !self.tls.is_handshaking() {
            self.phase = Phase::Open;
        }
        Ok(news)
    }

    /// Ends the session after an error. What `rustls` has to tell the peer is still to be sent.
    pub(crate) fn give_up(&mut self) {
        self.phase = Phase::Failed;
        self.held = Vec::new();
        // The connection discards its output, also what is partly sent.
        self.covered = 0;
        while self.tls.wants_write() {
            match self.tls.process_tls_records(&mut []).state {
                Ok(ConnectionState::ReadTraffic(mut traffic)) => while traffic.next_record().is_some() {},
                Ok(ConnectionState::EncodeTlsData(mut data)) => {
                    if encode(&mut data, &mut self.sealed).is_err() {
                        return;
                    }
                }
                _ => return,
            }
        }
    }

    // Sending.

    /// The encrypted bytes to send.
    pub(crate) fn unsent(&self) -> &[u8] {
        &self.sealed[self.sent..]
    }

    /// Removes the first `count` unsent bytes, which were sent. Once there are none left, returns the number of bytes of the
    /// connection's output that were sent with them.
    pub(crate) fn advance(&mut self, count: usize) -> usize {
        self.sent += count;
        assert!(self.sent <= self.sealed.len(), "sent {count} bytes more than there were");
        if self.sent < self.sealed.len() {
            return 0;
        }
        self.sealed.clear();
        self.sent = 0;
        std::mem::take(&mut self.covered)
    }

    /// Encrypts `plain`, the front of the connection's output. Everything encrypted before must be sent.
    pub(crate) fn seal(&mut self, plain: &[u8]) -> Result<(), TlsError> {
        assert!(self.phase == Phase::Open && self.covered == 0, "sealed in phase {:?}", self.phase);
        self.covered = plain.len();
        self.work(Then::Seal(plain))
    }

    /// Tells the peer that this side's stream has ended.
    pub(crate) fn end(&mut self) -> Result<(), TlsError> {
        assert!(self.phase == Phase::Open, "ended in phase {:?}", self.phase);
        self.work(Then::End)?;
        self.phase = Phase::Ended;
        Ok(())
    }

    /// Buffer for encrypted bytes, if there is none.
    pub(crate) fn lacks_buffer(&self) -> bool {
        self.sealed.capacity() == 0
    }

    pub(crate) fn lend(&mut self, buffer: Vec<u8>) {
        assert!(self.lacks_buffer() && buffer.is_empty(), "lend only what is lacking");
        self.sealed = buffer;
    }

    /// Takes the buffer back once everything is sent.
    pub(crate) fn reclaim(&mut self) -> Option<Vec<u8>> {
        (self.sealed.is_empty() && !self.lacks_buffer()).then(|| std::mem::take(&mut self.sealed))
    }

    fn work(&mut self, then: Then<'_>) -> Result<(), TlsError> {
        let (mut held, mut opened) = (std::mem::take(&mut self.held), Vec::new());
        let done = self.process(&mut held, &mut opened, &mut Opened::default(), then)?;
        if done > 0 || !opened.is_empty() {
            // A bug of `rustls`, perhaps one that a peer can trigger: end this connection, not the process.
            return Err(rustls::Error::General("an incomplete record was complete".to_owned()).into());
        }
        self.held = held;
        Ok(())
    }

    /// Lets `rustls` process `input` until it needs more. Returns the number of bytes that it no longer needs.
    fn process(
        &mut self,
        input: &mut [u8],
        opened: &mut Vec<u8>,
        news: &mut Opened,
        then: Then<'_>,
    ) -> Result<usize, rustls::Error> {
        let mut done = 0;
        loop {
            let UnbufferedStatus { mut discard, state } = self.tls.process_tls_records(&mut input[done..]);
            let mut is_over = false;
            match state? {
                ConnectionState::ReadTraffic(mut traffic) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record?;
                        discard += record.discard;
                        opened.extend_from_slice(record.payload);
                        news.records += 1;
                    }
                }
                ConnectionState::EncodeTlsData(mut data) => encode(&mut data, &mut self.sealed)?,
                ConnectionState::TransmitTlsData(data) => data.done(),
                ConnectionState::PeerClosed => news.ended = true,
                ConnectionState::WriteTraffic(mut traffic) => {
                    write(&mut traffic, &mut self.sealed, &then)?;
                    is_over = true;
                }
                ConnectionState::BlockedHandshake | ConnectionState::Closed => is_over = true,
                // Data before the end of the handshake could be replayed by an attacker, so no configuration may allow it.
                state => return Err(rustls::Error::General(format!("unexpected state {state:?}"))),
            }
            done += discard;
            if is_over {
                return Ok(done);
            }
        }
    }
}

/// Encrypts what `then` asks for behind `sealed`.
fn write<D>(traffic: &mut WriteTraffic<'_, D>, sealed: &mut Vec<u8>, then: &Then<'_>) -> Result<(), rustls::Error> {
    match then {
        Then::Nothing => Ok(()),
        Then::Seal(plain) => {
            let estimate = plain.len() + plain.len().div_ceil(RECORD_BYTES_MAX) * RECORD_OVERHEAD_BYTES;
            append(sealed, estimate, |room| traffic.encrypt(plain, room))
        }
        Then::End => append(sealed, 2 * RECORD_OVERHEAD_BYTES, |room| traffic.queue_close_notify(room)),
    }
}

/// Appends a message of the handshake, or an alert.
fn encode<D>(data: &mut EncodeTlsData<'_, D>, sealed: &mut Vec<u8>) -> Result<(), rustls::Error> {
    append(sealed, 0, |room| {
        data.encode(room).map_err(|error| match error {
            EncodeError::InsufficientSize(size) => EncryptError::InsufficientSize(size),
            EncodeError::AlreadyEncoded => EncryptError::EncryptExhausted,
        })
    })
}

/// Appends what `put` writes into the room that it gets. It tells how much it needs if `estimate` is too little.
fn append(
    sealed: &mut Vec<u8>,
    estimate: usize,
    mut put: impl FnMut(&mut [u8]) -> Result<usize, EncryptError>,
) -> Result<(), rustls::Error> {
    let begin = sealed.len();
    let mut room = estimate;
    loop {
        sealed.resize(begin + room, 0);
        match put(&mut sealed[begin..]) {
            Ok(written) => {
                sealed.truncate(begin + written);
                return Ok(());
            }
            Err(EncryptError::InsufficientSize(size)) if size.required_size > room => room = size.required_size,
            Err(_) => {
                sealed.truncate(begin);
                return Err(rustls::Error::EncryptError);
            }
        }
    }
}

#[cfg(test)]
mod tests;
