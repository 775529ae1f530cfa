//! [`Wrapped`]: a request that begins with KV.ONCE, KV.ATOMIC, or both in either order.

use bytes::Bytes;

use super::{CommandId, CommandSpec};

/// The parts of `[KV.ONCE id [EX seconds]] [KV.ATOMIC] [command ...]`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wrapped<'a> {
    /// The id of KV.ONCE.
    pub id: Option<&'a Bytes>,
    /// Its option EX.
    pub seconds: Option<&'a Bytes>,
    /// Whether the request has KV.ATOMIC.
    pub is_atomic: bool,
    /// The command with its arguments; empty if there is none. It is a wrapper only if that is repeated, or lacks its id.
    pub inner: &'a [Bytes],
}

impl Wrapped<'_> {
    /// Takes the wrappers off a request.
    pub fn split(args: &[Bytes]) -> Wrapped<'_> {
        let mut parts = Wrapped { inner: args, ..Wrapped::default() };
        loop {
            match (parts.inner.first().and_then(|name| CommandSpec::lookup(name)).map(|spec| spec.id), parts.inner) {
                (Some(CommandId::KvAtomic), [_, inner @ ..]) if !parts.is_atomic => {
                    parts = Wrapped { is_atomic: true, inner, ..parts };
                }
                (Some(CommandId::KvOnce), [_, id, rest @ ..]) if parts.id.is_none() => {
                    let (seconds, inner) = match rest {
                        [option, seconds, inner @ ..] if option.eq_ignore_ascii_case(b"EX") => (Some(seconds), inner),
                        inner => (None, inner),
                    };
                    parts = Wrapped { id: Some(id), seconds, inner, ..parts };
                }
                _ => return parts,
            }
        }
    }

    /// The command inside, unless there is none or it is a wrapper again.
    pub fn command(&self) -> Option<&[Bytes]> {
        let is_wrapper = CommandSpec::lookup(self.inner.first()?).is_some_and(|spec| spec.id.is_wrapper());
        (!is_wrapper).then_some(self.inner)
    }
}

impl CommandId {
    /// Whether it is KV.ONCE or KV.ATOMIC.
    #[inline]
    pub fn is_wrapper(self) -> bool {
        matches!(self, CommandId::KvOnce | CommandId::KvAtomic)
    }
}
