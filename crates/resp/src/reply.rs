//! [`Reply`]: the answer to a command, independent of the protocol version.

use bytes::Bytes;

/// The answer to one command. RESP3 has a type for each variant; RESP2 merges several, exactly as Redis does (`Map`
/// becomes a flat array, `Null` a null bulk string, `Double` a bulk string, `Boolean` an integer, ...).
///
/// The tag that tells the variants apart takes eight bytes, not one. So a reply is copied in whole words, which is measurably faster.
#[derive(Clone, Debug, PartialEq)]
#[repr(u64)]
pub enum Reply {
    /// A short status such as `OK`.
    Simple(&'static str),
    /// A status line built at run time. CR and LF become spaces when it is encoded.
    Status(Bytes),
    /// An error line that starts with its code: `ERR syntax error`. CR and LF become spaces when it is encoded.
    Error(Bytes),
    /// A signed 64-bit integer.
    Integer(i64),
    /// A binary-safe string.
    Bulk(Bytes),
    /// The same for a long string that is stored in parts, which are passed on as they are.
    Parts(Vec<Bytes>),
    /// Null: `$-1` in RESP2, `_` in RESP3.
    Null,
    /// A null array: `*-1` in RESP2 (as for an EXEC whose WATCH failed), `_` in RESP3.
    NullArray,
    /// An integer of any size, as decimal text; a bulk string in RESP2.
    BigNumber(Bytes),
    /// A floating-point number.
    Double(f64),
    /// True or false; `1` or `0` in RESP2.
    Boolean(bool),
    /// A double given as text, so that its exact digits are kept; a string in RESP2.
    Decimal(Bytes),
    /// Replies in order.
    Array(Vec<Reply>),
    /// Pairs in order.
    Map(Vec<(Reply, Reply)>),
    /// Ordered pairs, such as members with scores: in RESP3 an array with an array of two for each pair, in RESP2 one flat array.
    Pairs(Vec<(Reply, Reply)>),
    /// Names with their values, such as streams with their entries: a map in RESP3, and in RESP2 an array with an array of two for each pair.
    Named(Vec<(Reply, Reply)>),
    /// Unordered members.
    Set(Vec<Reply>),
    /// An out-of-band message (RESP3); an array in RESP2.
    Push(Vec<Reply>),
    /// Text for people: a verbatim string in RESP3.
    Text(Bytes),
    /// The same in Markdown.
    Markdown(Bytes),
    /// One complete reply that is already encoded in the reader's protocol version, written unchanged. Used for replies of other
    /// nodes. It is not checked: the code that creates one must make sure that it is exactly one reply, in the right version.
    Encoded(Bytes),
    /// As `Encoded`, for a long reply in several pieces that are written one after the other.
    Pieces(Vec<Bytes>),
}

const ERROR_CODE_BYTES_MAX: usize = 64;

impl Reply {
    /// The status reply `OK`.
    pub const OK: Reply = Reply::Simple("OK");

    /// An error reply with this text, which includes the code.
    pub fn error(text: impl Into<String>) -> Reply {
        Reply::Error(Bytes::from(text.into()))
    }

    /// The code of an error with this text: its first word. Scripts choose codes freely, so long ones are cut.
    pub fn error_code(text: &[u8]) -> &[u8] {
        let text = &text[..text.len().min(ERROR_CODE_BYTES_MAX)];
        text.split(|byte| matches!(byte, b' ' | b'\r')).next().unwrap_or(text)
    }

    /// Approximate memory used by the reply: its text, and the size of a [`Reply`] for every element.
    #[inline]
    pub fn bytes_len(&self) -> usize {
        // Each reply is measured several times on its way, and most need no call for that.
        match self {
            Reply::Simple(_) | Reply::Integer(_) | Reply::Null => size_of::<Reply>(),
            Reply::Bulk(text) | Reply::Encoded(text) => size_of::<Reply>() + text.len(),
            _ => self.bytes_len_of_any(),
        }
    }

    fn bytes_len_of_any(&self) -> usize {
        size_of::<Reply>()
            + match self {
                Reply::Status(text) | Reply::Error(text) | Reply::Bulk(text) => text.len(),
                Reply::Text(text) | Reply::Markdown(text) => text.len(),
                Reply::BigNumber(bytes) | Reply::Decimal(bytes) | Reply::Encoded(bytes) => bytes.len(),
                Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
                    items.iter().map(Reply::bytes_len).sum()
                }
                Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Named(pairs) => {
                    pairs.iter().map(|(key, value)| key.bytes_len() + value.bytes_len()).sum()
                }
                Reply::Parts(pieces) | Reply::Pieces(pieces) => pieces.iter().map(Bytes::len).sum(),
                Reply::Simple(_)
                | Reply::Integer(_)
                | Reply::Null
                | Reply::NullArray
                | Reply::Double(_)
                | Reply::Boolean(_) => 0,
            }
    }

    /// A bulk string from static text.
    pub fn bulk_static(text: &'static str) -> Reply {
        Reply::Bulk(Bytes::from_static(text.as_bytes()))
    }
}
