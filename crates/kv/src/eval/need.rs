//! [`Need`]: how much of its keys' head records a command looks at. A view over other nodes' data fetches no more.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec};

/// How much of its keys' head records a command looks at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Need {
    /// Only the head: type, version and expiry. The view may leave out the value behind it.
    Heads,
    /// The head and the length of the value. The view may show zeros in place of the value.
    Lengths,
    /// Whole records.
    #[default]
    Values,
}

impl Need {
    /// The need of a command. One that writes a value back, as EXPIRE does, needs that value.
    #[inline]
    pub fn of(spec: &CommandSpec, args: &[Bytes]) -> Need {
        use CommandId as Id;
        let has_option = |names: &[&str]| {
            args.iter().skip(3).any(|arg| names.iter().any(|name| arg.eq_ignore_ascii_case(name.as_bytes())))
        };
        match spec.id {
            Id::Exists | Id::Touch | Id::Type | Id::Del | Id::Unlink | Id::KvVersion | Id::KvCas => Need::Heads,
            Id::Ttl | Id::PTtl | Id::ExpireTime | Id::PExpireTime => Need::Heads,
            Id::SetEx | Id::PSetEx | Id::SetNx | Id::MSet | Id::MSetNx | Id::MSetEx => Need::Heads,
            Id::Keys | Id::Scan | Id::RandomKey => Need::Heads,
            Id::Set if !has_option(&["GET", "IFEQ", "IFNE", "IFDEQ", "IFDNE"]) => Need::Heads,
            Id::KvRange if has_option(&["KEYSONLY"]) => Need::Heads,
            Id::StrLen => Need::Lengths,
            _ => Need::Values,
        }
    }
}
