//! [`ChangeLog`]: names the keys that have changed in a source.

use bytes::Bytes;

/// Something that a log says has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoggedChange {
    /// A key was written or removed.
    Key {
        /// The key's database.
        database: u64,
        /// The key's name.
        name: Bytes,
        /// Whether the change may be only the expiry of the key or of its fields, which a copy repeats by itself.
        may_be_expiry: bool,
    },
    /// A database was emptied.
    Flush {
        /// Its number.
        database: u64,
    },
    /// A function library, a search index, an alias or a dictionary has changed.
    Definitions,
    /// Anything may have changed, because a part of the logs is lost.
    Unknown {
        /// The cause, for the operator.
        why: &'static str,
    },
}

/// A callback that receives changes.
pub type ChangeSink<'a> = dyn FnMut(LoggedChange) + 'a;

/// The logs of a cluster, or the keyspace events of a server.
pub trait ChangeLog: Send {
    /// What messages call it.
    fn name(&self) -> &'static str;

    /// Passes on each change that was acknowledged before this call, and after the first call that succeeded. A change is passed on once.
    ///
    /// # Errors
    ///
    /// A node has failed. The next call continues through another one.
    fn read_changes(&mut self, sink: &mut ChangeSink<'_>) -> anyhow::Result<()>;
}
