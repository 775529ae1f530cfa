//! From a client's bytes to requests, and from replies to bytes: on the loop, or on an I/O thread.

use bytes::Bytes;
use dstore_net::{Application, ConnectionId, Decoded, Net};
use dstore_resp::{ProtocolError, ProtocolVersion, Reply, ReplySink, RequestDecoder, encode};
use dstore_rpc::handshake::is_greeting;

/// A decoded request, or an invalid one.
pub(crate) type Request = Result<Vec<Bytes>, BadRequest>;

/// Why input is not a request.
pub(crate) enum BadRequest {
    /// Malformed protocol data.
    Malformed(ProtocolError),
    /// Another node, or a `dstore` command, has confused this port with the port for nodes.
    WrongPort,
}

/// Decodes the requests of one client.
pub(crate) struct Requests {
    decoder: RequestDecoder,
    /// Whether any input has arrived.
    begun: bool,
    /// The input was invalid; the rest of the stream is ignored.
    ended: bool,
    decoded_bytes: usize,
}

impl Requests {
    pub(crate) fn new(limits: dstore_resp::Limits) -> Requests {
        Requests { decoder: RequestDecoder::new(limits), begun: false, ended: false, decoded_bytes: 0 }
    }

    /// Sets whether the small limits before authentication apply.
    pub(crate) fn set_restricted(&mut self, is_restricted: bool) {
        self.decoder.set_unauthenticated(is_restricted);
    }

    /// Invalid input becomes a message too, so that its error is sent after the replies still owed.
    #[inline]
    pub(crate) fn decode(&mut self, input: &[u8]) -> Decoded<Request> {
        if self.ended {
            return Decoded::Skip(input.len());
        }
        if !std::mem::replace(&mut self.begun, true) && is_greeting(input) {
            self.ended = true;
            return Decoded::Message(Err(BadRequest::WrongPort), input.len());
        }
        match self.decoder.decode(input) {
            Ok(dstore_resp::Decoded::Message(args, length)) => {
                self.decoded_bytes += length;
                Decoded::Message(Ok(args), length)
            }
            Ok(dstore_resp::Decoded::Skip(length)) => {
                self.decoded_bytes += length;
                Decoded::Skip(length)
            }
            Ok(dstore_resp::Decoded::Incomplete { needed }) => Decoded::Incomplete { needed },
            Err(error) => {
                self.ended = true;
                Decoded::Message(Err(BadRequest::Malformed(error)), input.len())
            }
        }
    }

    /// The bytes that were decoded since the last call.
    pub(crate) fn take_decoded_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.decoded_bytes) as u64
    }

    /// Memory of the incomplete request.
    pub(crate) fn held_bytes(&self) -> usize {
        self.decoder.held_bytes()
    }
}

/// Encodes a reply into a connection's output, and adds its length to `total_bytes`. Returns the length of that output.
#[inline]
pub(crate) fn write_reply(
    net: &mut Net<impl Application>,
    id: ConnectionId,
    (reply, version): (&Reply, ProtocolVersion),
    total_bytes: &mut u64,
) -> usize {
    let Some(output) = net.output(id) else { return net.output_len(id) };
    let before = output.len();
    encode(reply, version, &mut Sink(output));
    *total_bytes += (output.len() - before) as u64;
    output.len()
}

/// Long values are added to the output without a copy.
struct Sink<'a>(&'a mut dstore_net::Output);

impl ReplySink for Sink<'_> {
    fn buffer(&mut self) -> &mut Vec<u8> {
        self.0.buffer_vec()
    }

    fn put_bytes(&mut self, bytes: Bytes) {
        self.0.put_bytes(bytes);
    }
}
