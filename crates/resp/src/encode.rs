//! Encodes replies exactly as Redis 7.0 does, in either version of the protocol.
//!
//! A reply is encoded into a [`ReplySink`]: small pieces are appended to its buffer, and a large bulk string is passed
//! on as it is, so that it can go to `writev` without a copy.

use bytes::Bytes;
use dstore_rdb::ScoreText;

use crate::reply::Reply;

/// The version of the protocol a connection speaks: RESP2 until `HELLO 3`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProtocolVersion {
    /// The version that every connection starts with.
    #[default]
    Resp2,
    /// Adds maps, sets, doubles, booleans, a null type and more.
    Resp3,
}

/// Minimum length of a bulk string that is passed on without a copy. Below a page, copying is cheaper than a separate
/// slice in `writev`.
pub const HAND_OVER_BYTES_MIN: usize = 4096;

/// Destination of encoded replies. The order of the bytes is kept.
pub trait ReplySink {
    /// The buffer to append to. Its existing contents must not be changed.
    fn buffer(&mut self) -> &mut Vec<u8>;

    /// Takes a large piece, which follows everything in the buffer. By default it is copied into the buffer.
    fn put_bytes(&mut self, bytes: Bytes) {
        self.buffer().extend_from_slice(&bytes);
    }
}

/// Collects everything in one buffer.
impl ReplySink for Vec<u8> {
    fn buffer(&mut self) -> &mut Vec<u8> {
        self
    }
}

/// An array whose items are encoded one by one as they are added, so that the work at the end does not depend on their
/// number. [`PieceEncoder`](crate::PieceEncoder) does the same for any reply, in less memory.
#[derive(Debug)]
pub struct ArrayEncoder {
    version: ProtocolVersion,
    items: usize,
    buffer: Vec<u8>,
    pieces: Vec<Bytes>,
}

/// Target size of the pieces of an array.
const PIECE_BYTES: usize = 64 << 10;

impl ArrayEncoder {
    /// Creates an empty array for this protocol version.
    pub fn new(version: ProtocolVersion) -> ArrayEncoder {
        // The first piece is the array's header.
        ArrayEncoder { version, items: 0, buffer: Vec::new(), pieces: vec![Bytes::new()] }
    }

    /// Adds an item.
    pub fn push(&mut self, item: &Reply) {
        self.items += 1;
        let version = self.version;
        encode(item, version, self);
        if self.buffer.len() >= PIECE_BYTES {
            self.seal();
        }
    }

    /// Returns the complete array.
    pub fn finish(mut self) -> Reply {
        self.seal();
        let mut header = Vec::new();
        put_length(&mut header, b'*', self.items);
        self.pieces[0] = header.into();
        Reply::Pieces(self.pieces)
    }

    fn seal(&mut self) {
        if !self.buffer.is_empty() {
            self.pieces.push(std::mem::take(&mut self.buffer).into());
        }
    }
}

impl ReplySink for ArrayEncoder {
    fn buffer(&mut self) -> &mut Vec<u8> {
        if self.buffer.capacity() == 0 {
            self.buffer.reserve(PIECE_BYTES + HAND_OVER_BYTES_MIN + 64);
        }
        &mut self.buffer
    }

    fn put_bytes(&mut self, bytes: Bytes) {
        self.seal();
        self.pieces.push(bytes);
    }
}

/// Appends the encoding of `reply`.
pub fn encode(reply: &Reply, version: ProtocolVersion, sink: &mut impl ReplySink) {
    let resp3 = version == ProtocolVersion::Resp3;
    match reply {
        Reply::Simple(text) => put_line(sink.buffer(), b'+', text.as_bytes()),
        Reply::Status(text) => put_line(sink.buffer(), b'+', text),
        Reply::Error(text) => put_line(sink.buffer(), b'-', text),
        Reply::Integer(value) => put_header(sink.buffer(), b':', *value),
        Reply::Bulk(bytes) => put_bulk(sink, bytes),
        Reply::Parts(parts) => {
            put_length(sink.buffer(), b'$', parts.iter().map(Bytes::len).sum());
            parts.iter().for_each(|part| put_bytes(sink, part));
            sink.buffer().extend_from_slice(b"\r\n");
        }
        Reply::Null => sink.buffer().extend_from_slice(if resp3 { b"_\r\n" } else { b"$-1\r\n" }),
        Reply::NullArray => sink.buffer().extend_from_slice(if resp3 { b"_\r\n" } else { b"*-1\r\n" }),
        Reply::Double(value) if resp3 => put_line(sink.buffer(), b',', &ScoreText::new(*value)),
        Reply::Double(value) => put_short_bulk(sink.buffer(), &ScoreText::new(*value)),
        Reply::Boolean(value) if resp3 => sink.buffer().extend_from_slice(if *value { b"#t\r\n" } else { b"#f\r\n" }),
        Reply::Boolean(value) => put_header(sink.buffer(), b':', (*value).into()),
        Reply::Decimal(digits) if resp3 => put_line(sink.buffer(), b',', digits),
        Reply::BigNumber(digits) if resp3 => put_line(sink.buffer(), b'(', digits),
        Reply::Decimal(digits) | Reply::BigNumber(digits) => put_short_bulk(sink.buffer(), digits),
        Reply::Array(items) => put_items(sink, b'*', items, version),
        Reply::Set(items) => put_items(sink, if resp3 { b'~' } else { b'*' }, items, version),
        Reply::Push(items) => put_items(sink, if resp3 { b'>' } else { b'*' }, items, version),
        Reply::Map(pairs) => {
            let (kind, count) = if resp3 { (b'%', pairs.len()) } else { (b'*', 2 * pairs.len()) };
            put_length(sink.buffer(), kind, count);
            for (key, value) in pairs {
                encode(key, version, sink);
                encode(value, version, sink);
            }
        }
        Reply::Pairs(pairs) => {
            put_length(sink.buffer(), b'*', if resp3 { pairs.len() } else { 2 * pairs.len() });
            for (first, second) in pairs {
                if resp3 {
                    put_length(sink.buffer(), b'*', 2);
                }
                encode(first, version, sink);
                encode(second, version, sink);
            }
        }
        Reply::Named(pairs) => {
            put_length(sink.buffer(), if resp3 { b'%' } else { b'*' }, pairs.len());
            for (name, value) in pairs {
                if !resp3 {
                    put_length(sink.buffer(), b'*', 2);
                }
                encode(name, version, sink);
                encode(value, version, sink);
            }
        }
        Reply::Text(text) | Reply::Markdown(text) if resp3 => {
            let format = if matches!(reply, Reply::Text(_)) { b"txt:" } else { b"mkd:" };
            let buffer = sink.buffer();
            put_length(buffer, b'=', format.len() + text.len());
            buffer.extend_from_slice(format);
            put_payload(sink, text);
        }
        Reply::Text(text) | Reply::Markdown(text) => put_bulk(sink, text),
        Reply::Encoded(bytes) => put_bytes(sink, bytes),
        Reply::Pieces(pieces) => pieces.iter().for_each(|piece| put_bytes(sink, piece)),
    }
}

fn put_items(sink: &mut impl ReplySink, kind: u8, items: &[Reply], version: ProtocolVersion) {
    put_length(sink.buffer(), kind, items.len());
    for item in items {
        match item {
            // Most items are short strings.
            Reply::Bulk(bytes) if bytes.len() < HAND_OVER_BYTES_MIN => put_short_bulk(sink.buffer(), bytes),
            _ => encode(item, version, sink),
        }
    }
}

fn put_bulk(sink: &mut impl ReplySink, bytes: &Bytes) {
    put_length(sink.buffer(), b'$', bytes.len());
    put_payload(sink, bytes);
}

fn put_payload(sink: &mut impl ReplySink, bytes: &Bytes) {
    put_bytes(sink, bytes);
    sink.buffer().extend_from_slice(b"\r\n");
}

/// Writes bytes unchanged: long ones are passed on, short ones copied.
fn put_bytes(sink: &mut impl ReplySink, bytes: &Bytes) {
    if bytes.len() >= HAND_OVER_BYTES_MIN {
        sink.put_bytes(bytes.clone());
    } else {
        sink.buffer().extend_from_slice(bytes);
    }
}

#[inline]
fn put_short_bulk(buffer: &mut Vec<u8>, bytes: &[u8]) {
    put_length(buffer, b'$', bytes.len());
    buffer.extend_from_slice(bytes);
    buffer.extend_from_slice(b"\r\n");
}

/// Writes a status or error line. Each CR and LF would end it early and becomes a space, as in Redis.
fn put_line(buffer: &mut Vec<u8>, kind: u8, text: &[u8]) {
    buffer.reserve(text.len() + 3);
    buffer.push(kind);
    let start = buffer.len();
    buffer.extend_from_slice(text);
    for byte in &mut buffer[start..] {
        if matches!(byte, b'\r' | b'\n') {
            *byte = b' ';
        }
    }
    buffer.extend_from_slice(b"\r\n");
}

#[inline]
pub(crate) fn put_length(buffer: &mut Vec<u8>, kind: u8, length: usize) {
    put_header(buffer, kind, i64::try_from(length).expect("no object is longer than isize::MAX"));
}

/// Writes a type byte, a number, and CR LF.
#[inline]
fn put_header(buffer: &mut Vec<u8>, kind: u8, value: i64) {
    // Most numbers are short. A line of a fixed length is copied without a call.
    let digit = |unit: i64| b'0' + (value / unit % 10) as u8;
    match value {
        0..10 => buffer.extend_from_slice(&[kind, digit(1), b'\r', b'\n']),
        10..100 => buffer.extend_from_slice(&[kind, digit(10), digit(1), b'\r', b'\n']),
        100..1000 => buffer.extend_from_slice(&[kind, digit(100), digit(10), digit(1), b'\r', b'\n']),
        _ => put_long_header(buffer, kind, value),
    }
}

fn put_long_header(buffer: &mut Vec<u8>, kind: u8, value: i64) {
    // Type byte, sign, 19 digits, CR LF; filled from the end.
    let mut line = [0u8; 23];
    line[21..].copy_from_slice(b"\r\n");
    let mut at = 21;
    let mut rest = value.unsigned_abs();
    loop {
        at -= 1;
        line[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if value < 0 {
        at -= 1;
        line[at] = b'-';
    }
    at -= 1;
    line[at] = kind;
    buffer.extend_from_slice(&line[at..]);
}

/// Appends a request, as clients send it.
///
/// ```
/// let mut output = Vec::new();
/// dstore_resp::encode_request(&["GET", "key"], &mut output);
/// assert_eq!(output, b"*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n");
/// ```
pub fn encode_request<A: AsRef<[u8]>>(args: &[A], output: &mut Vec<u8>) {
    put_length(output, b'*', args.len());
    for arg in args {
        let arg = arg.as_ref();
        put_length(output, b'$', arg.len());
        output.extend_from_slice(arg);
        output.extend_from_slice(b"\r\n");
    }
}
