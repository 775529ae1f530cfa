//! Multibulk requests: `*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n`.
//!
//! A call takes as many complete arguments as the input holds and lets the caller drop those bytes; only an incomplete
//! small argument stays in the input. A large argument is taken piece by piece. So each byte is copied once, and at
//! most one short line is ever scanned again.

use bytes::Bytes;
use dstore_rdb::parse_i64;

use super::limits::{
    ARG_OVERHEAD_BYTES, LINE_BYTES_MAX, Limits, SMALL_ARG_BYTES_MAX, UNAUTHENTICATED_ARGS_MAX,
    UNAUTHENTICATED_BULK_BYTES_MAX,
};
use super::{Decoded, ProtocolError};

/// Length of the end of a line and of an argument. As in Redis, only the CR of a line is searched for, and the bytes
/// after an argument are not checked.
const LINE_END_BYTES: usize = 2;

/// First allocation for a large argument of which little has arrived: its announced length cannot be trusted.
const LARGE_FIRST_BYTES: usize = 64 * 1024;

/// The next allocation, once the first is full. Each step of growth copies everything so far.
const LARGE_SECOND_BYTES: usize = 16 * LARGE_FIRST_BYTES;

/// Once so much has arrived, the rest is reserved at once, since a further copy would stall the caller. The system provides that memory
/// only when it is written.
const LARGE_COPIED_BYTES_MAX: usize = 8 << 20;

/// Once so many arguments have arrived, their list gets room for all announced ones, since a further copy would stall the caller.
const COPIED_ARGS_MAX: usize = LARGE_COPIED_BYTES_MAX / size_of::<Bytes>();

/// Minimum size of an argument: `$0\r\n\r\n`.
const ARG_BYTES_MIN: usize = 6;

/// Decodes the multibulk requests of one connection.
#[derive(Debug)]
pub(super) struct MultibulkDecoder {
    pub(super) limits: Limits,
    pub(super) unauthenticated: bool,
    /// The incomplete request, part of which was already taken from the input.
    pub(super) partial: Option<Multibulk>,
    /// Number of bytes at the start of the input that were scanned without finding the end of the line.
    scanned: usize,
}

/// A request of which some bytes were already taken from the input.
#[derive(Debug)]
pub(super) struct Multibulk {
    /// The complete arguments. `args.len() + missing` is the announced number.
    args: Vec<Bytes>,
    /// Number of arguments still missing, including the one in `large`.
    missing: usize,
    /// The large argument that is still incomplete.
    large: Option<Large>,
    /// Memory cost of the request so far; `<= Limits::request_bytes_max`.
    cost: usize,
}

/// A large argument that arrives in pieces.
#[derive(Debug)]
struct Large {
    /// The bytes received so far. The capacity never exceeds `length`.
    bytes: Vec<u8>,
    /// The announced length.
    length: usize,
    /// Number of bytes received of its line end.
    end_bytes: usize,
}

/// The result of looking for a line in the input.
enum Line<'a> {
    /// The text of the line after the type byte, and the position after the line.
    Whole(&'a [u8], usize),
    /// The input ends before the end of the line.
    Open,
}

impl MultibulkDecoder {
    pub(super) fn new(limits: Limits) -> MultibulkDecoder {
        MultibulkDecoder { limits, unauthenticated: false, partial: None, scanned: 0 }
    }

    /// See [`RequestDecoder::decode`](super::RequestDecoder::decode).
    pub(super) fn decode(&mut self, input: &[u8]) -> Result<Decoded<Vec<Bytes>>, ProtocolError> {
        let mut at = 0;
        let mut request = match self.partial.take() {
            Some(mut request) => {
                if let Some(large) = &mut request.large {
                    at = large.fill(input);
                    if !large.is_whole() {
                        self.partial = Some(request);
                        return Ok(if at == 0 { Decoded::Incomplete { needed: 1 } } else { Decoded::Skip(at) });
                    }
                    request.finish_large();
                }
                request
            }
            None => match self.begin(input, &mut at)? {
                Some(request) => request,
                None if at == 0 => return Ok(Decoded::Incomplete { needed: 0 }),
                None => return Ok(Decoded::Skip(at)),
            },
        };
        let needed = self.take_args(&mut request, input, &mut at)?;
        if request.missing == 0 {
            return Ok(Decoded::Message(request.args, at));
        }
        self.partial = Some(request);
        Ok(if at == 0 { Decoded::Incomplete { needed } } else { Decoded::Skip(at) })
    }

    /// Reads the line that starts a request. `None` if there is no request; `at` tells whether the line was complete.
    fn begin(&mut self, input: &[u8], at: &mut usize) -> Result<Option<Multibulk>, ProtocolError> {
        let (count, after) = match common_line(b'*', input) {
            Some(line) => {
                self.scanned = 0;
                line
            }
            None => {
                let Line::Whole(text, after) = self.line(input, 0, &ProtocolError::MultibulkLineTooLong)? else {
                    return Ok(None);
                };
                let announced = parse_i64(text).filter(|count| *count <= i64::from(i32::MAX));
                // Like Redis, treat a negative number of arguments as no request.
                (announced.ok_or(ProtocolError::InvalidMultibulkLength)?.max(0) as usize, after)
            }
        };
        *at = after;
        if count == 0 {
            return Ok(None);
        }
        if self.unauthenticated && count > UNAUTHENTICATED_ARGS_MAX {
            return Err(ProtocolError::UnauthenticatedMultibulkLength);
        }
        let cost = count * ARG_OVERHEAD_BYTES;
        if cost > self.limits.request_bytes_max {
            return Err(ProtocolError::InvalidMultibulkLength);
        }
        Ok(Some(Multibulk { args: Vec::new(), missing: count, large: None, cost }))
    }

    /// Takes the complete arguments from `at` on, and the beginning of a large one. If the request is still incomplete,
    /// returns the length that the input should have if nothing of it is dropped, or 0 if unknown.
    fn take_args(&mut self, request: &mut Multibulk, input: &[u8], at: &mut usize) -> Result<usize, ProtocolError> {
        while request.missing > 0 {
            let Some((length, start)) = self.begin_arg(request, input, *at)? else {
                return Ok(0);
            };
            let end = start + length + LINE_END_BYTES;
            if length > SMALL_ARG_BYTES_MAX {
                request.cost += length;
                let mut large = Large { bytes: Vec::new(), length, end_bytes: 0 };
                *at = start + large.fill(&input[start..]);
                let whole = large.is_whole();
                request.large = Some(large);
                if !whole {
                    return Ok(0);
                }
                request.finish_large();
            } else if end <= input.len() {
                request.cost += length;
                let bytes = &input[start..start + length];
                let name = if request.args.is_empty() { common_name(bytes) } else { None };
                let arg = name.map_or_else(|| Bytes::copy_from_slice(bytes), Bytes::from_static);
                request.push(arg, input.len() - start);
                *at = end;
            } else {
                return Ok(end);
            }
        }
        Ok(0)
    }

    /// Reads the line at `at` that starts an argument. Returns the argument's length, checked against all limits, and
    /// its position; `None` if the line is incomplete.
    fn begin_arg(
        &mut self,
        request: &Multibulk,
        input: &[u8],
        at: usize,
    ) -> Result<Option<(usize, usize)>, ProtocolError> {
        let (length, start) = match common_line(b'$', &input[at..]) {
            Some((length, after)) => {
                self.scanned = 0;
                (length, at + after)
            }
            None => match self.bulk_line(input, at)? {
                Some(line) => line,
                None => return Ok(None),
            },
        };
        if length > self.limits.bulk_bytes_max {
            return Err(ProtocolError::InvalidBulkLength);
        }
        if self.unauthenticated && length > UNAUTHENTICATED_BULK_BYTES_MAX {
            return Err(ProtocolError::UnauthenticatedBulkLength);
        }
        if length > self.limits.request_bytes_max - request.cost {
            return Err(ProtocolError::RequestTooBig);
        }
        Ok(Some((length, start)))
    }

    /// Reads the line that starts an argument. Returns the announced length and the argument's position; `None` if the
    /// line is incomplete.
    fn bulk_line(&mut self, input: &[u8], at: usize) -> Result<Option<(usize, usize)>, ProtocolError> {
        let Line::Whole(text, start) = self.line(input, at, &ProtocolError::BulkLineTooLong)? else {
            return Ok(None);
        };
        if input[at] != b'$' {
            let got = if matches!(input[at], b'\r' | b'\n') { b' ' } else { input[at] };
            return Err(ProtocolError::ExpectedBulk(got));
        }
        let length = parse_i64(text).and_then(|length| usize::try_from(length).ok());
        Ok(Some((length.ok_or(ProtocolError::InvalidBulkLength)?, start)))
    }

    /// Finds the end of the line that starts at `at`.
    fn line<'a>(&mut self, input: &'a [u8], at: usize, too_long: &ProtocolError) -> Result<Line<'a>, ProtocolError> {
        let from = if at == 0 { std::mem::take(&mut self.scanned) } else { at };
        let found = input[from..].iter().position(|byte| *byte == b'\r');
        let end = found.map_or(input.len(), |found| from + found);
        if end - at > LINE_BYTES_MAX {
            return Err(too_long.clone());
        }
        if end + LINE_END_BYTES > input.len() {
            if at == 0 {
                self.scanned = end;
            }
            return Ok(Line::Open);
        }
        // An empty line has no type byte; the caller sees the CR in its place.
        Ok(Line::Whole(&input[end.min(at + 1)..end], end + LINE_END_BYTES))
    }
}

/// Fast path for the usual line at the start of `input`: the expected type byte, a number of up to eight digits, CR and
/// one more byte. Returns the number and the position after the line. Any other line is left to the slower
/// [`MultibulkDecoder::line`].
#[inline]
fn common_line(kind: u8, input: &[u8]) -> Option<(usize, usize)> {
    let [first, rest @ ..] = input else {
        return None;
    };
    let mut number = 0;
    for (at, byte) in rest.iter().enumerate().take(9) {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            let is_number = at > 0 && (rest[0] != b'0' || at == 1);
            let is_whole = *first == kind && *byte == b'\r' && rest.len() > at + 1;
            return (is_number && is_whole).then_some((number, at + 3));
        }
        number = number * 10 + usize::from(digit);
    }
    None
}

/// The name of a frequent command, in the spelling that clients use: it needs no allocation.
fn common_name(bytes: &[u8]) -> Option<&'static [u8]> {
    const NAMES: [&[u8]; 10] =
        [b"GET", b"SET", b"get", b"set", b"DEL", b"MGET", b"INCR", b"EXISTS", b"EXPIRE", b"PING"];
    NAMES.into_iter().find(|name| *name == bytes)
}

impl Multibulk {
    /// Adds a complete argument. The `input_left` remaining bytes of input limit how many more may follow at once.
    fn push(&mut self, arg: Bytes, input_left: usize) {
        if self.args.len() == self.args.capacity() {
            // Grow by doubling, but never for more arguments than announced.
            let room = match self.args.len() {
                COPIED_ARGS_MAX.. => self.missing,
                count => count.max(input_left / ARG_BYTES_MIN + 1),
            };
            self.args.reserve_exact(room.min(self.missing));
        }
        self.missing -= 1;
        self.args.push(arg);
    }

    /// Memory held for the arguments so far.
    pub(super) fn held_bytes(&self) -> usize {
        let announced = self.args.len() + self.missing;
        let arg_bytes = self.cost - announced * ARG_OVERHEAD_BYTES;
        let (promised, held) = self.large.as_ref().map_or((0, 0), |large| (large.length, large.held_bytes()));
        let slots = self.args.capacity().min(2 * self.args.len().max(COPIED_ARGS_MAX));
        slots * ARG_OVERHEAD_BYTES + arg_bytes - promised + held
    }

    /// Moves the complete large argument to the others.
    fn finish_large(&mut self) {
        let large = self.large.take().expect("the caller has seen it");
        self.push(Bytes::from(large.bytes), 0);
    }
}

impl Large {
    /// Takes the bytes that belong to the argument from the start of `input`, and returns their number.
    fn fill(&mut self, input: &[u8]) -> usize {
        let taken = input.len().min(self.length - self.bytes.len());
        if self.bytes.capacity() - self.bytes.len() < taken {
            // Later steps double it, but never beyond the argument's length: the last step is exact.
            let is_first = self.bytes.len() + taken <= LARGE_FIRST_BYTES;
            let least = if is_first { LARGE_FIRST_BYTES } else { LARGE_SECOND_BYTES };
            let room = match self.bytes.len() {
                LARGE_COPIED_BYTES_MAX.. => self.length,
                length => taken.max(length).max(least.saturating_sub(length)),
            };
            self.bytes.reserve_exact(room.min(self.length - self.bytes.len()));
        }
        self.bytes.extend_from_slice(&input[..taken]);
        if self.bytes.len() < self.length {
            return taken;
        }
        let end_taken = (input.len() - taken).min(LINE_END_BYTES - self.end_bytes);
        self.end_bytes += end_taken;
        taken + end_taken
    }

    /// Its memory, without most of what is only reserved.
    fn held_bytes(&self) -> usize {
        self.bytes.capacity().min(2 * self.bytes.len().max(LARGE_COPIED_BYTES_MAX))
    }

    fn is_whole(&self) -> bool {
        self.end_bytes == LINE_END_BYTES
    }
}
