//! The connections through which the backup threads talk to their own node, without a socket.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use dstore_driver::{InternalMail, Mail};
use dstore_net::Mailbox;
use dstore_resp::{Decoded, Limits, ProtocolVersion, Reply, RequestDecoder, encode};
use dstore_resp_client::{Client, Login, Stream, Target};

/// The address of this node in the messages of the backup code.
const ADDRESS: &str = "itself";

/// Describes the node behind `mailbox` as a cluster with one address, and without a password.
pub(crate) fn own_node(mailbox: Mailbox<Mail>) -> Target {
    let dial = move |_: &str, timeout| Ok(Client::from_stream(InternalStream::open(mailbox.clone(), timeout)?));
    Target { addresses: vec![ADDRESS.to_owned()], login: Login::default(), dial: Arc::new(dial) }
}

/// Posts a message to the node's loop.
pub(super) fn post(mailbox: &Mailbox<Mail>, mail: InternalMail) -> io::Result<()> {
    let posted = mailbox.post(Mail::Internal(Box::new(mail)));
    posted.map_err(|_| io::Error::new(ErrorKind::BrokenPipe, "the node takes no more requests"))
}

/// Turns written bytes into requests for the loop, and the loop's replies into bytes to read.
struct InternalStream {
    mailbox: Mailbox<Mail>,
    connection: u64,
    decoder: RequestDecoder,
    /// Written bytes that are not decoded yet.
    input: Vec<u8>,
    /// The backup code has at most two requests in flight, which bounds this queue.
    replies: Receiver<Reply>,
    /// The encoded reply that is being read.
    output: io::Cursor<Vec<u8>>,
    timeout_ms: AtomicU64,
}

impl InternalStream {
    fn open(mailbox: Mailbox<Mail>, timeout: Duration) -> io::Result<InternalStream> {
        static CONNECTIONS: AtomicU64 = AtomicU64::new(0);
        let (connection, (sender, replies)) = (CONNECTIONS.fetch_add(1, Ordering::Relaxed), channel());
        // Sending fails only if the stream was dropped, and then the reply is not needed.
        post(&mailbox, InternalMail::Open(connection, Box::new(move |reply| drop(sender.send(reply)))))?;
        Ok(InternalStream {
            mailbox,
            connection,
            decoder: RequestDecoder::new(Limits::default()),
            input: Vec::new(),
            replies,
            output: io::Cursor::default(),
            timeout_ms: AtomicU64::new(timeout.as_millis() as u64),
        })
    }
}

impl Write for InternalStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.input.extend_from_slice(bytes);
        let mut decoded = 0;
        while decoded < self.input.len() {
            decoded += match self.decoder.decode(&self.input[decoded..]).map_err(io::Error::other)? {
                Decoded::Message(args, length) => {
                    post(&self.mailbox, InternalMail::Request(self.connection, args))?;
                    length
                }
                Decoded::Skip(length) => length,
                Decoded::Incomplete { .. } => break,
            };
        }
        self.input.drain(..decoded);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for InternalStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.output.position() == self.output.get_ref().len() as u64 {
            let reply = match self.replies.recv_timeout(Duration::from_millis(*self.timeout_ms.get_mut())) {
                Ok(reply) => reply,
                Err(RecvTimeoutError::Timeout) => return Err(ErrorKind::TimedOut.into()),
                Err(RecvTimeoutError::Disconnected) => return Ok(0),
            };
            self.output = io::Cursor::default();
            encode(&reply, ProtocolVersion::default(), self.output.get_mut());
        }
        self.output.read(buffer)
    }
}

impl Stream for InternalStream {
    fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.timeout_ms.store(timeout.as_millis() as u64, Ordering::Relaxed);
        Ok(())
    }
}

impl Drop for InternalStream {
    fn drop(&mut self) {
        // A loop that has ended has no sessions to close.
        let _ = post(&self.mailbox, InternalMail::Close(self.connection));
    }
}
