//! [`ChangeLog`]: names the keys that have changed in a source.

use bytes::Bytes;

use crate::command::{Command, Key};

/// Something that a log says has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoggedChange {
    /// A key was written or removed.
    Key {
        /// The key's database.
        database: u64,
        /// The key's name.
        name: Bytes,
        /// What has changed it.
        cause: Cause,
    },
    /// A request of KV.ONCE has left this receipt.
    Receipt(Receipt),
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

/// Why a key has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A command has written it, or the server has evicted it.
    Write,
    /// The key or some of its fields have expired. A copy repeats that by itself.
    Expiry,
    /// Either of these. Keyspace events do not tell them apart, nor does a log below feature level 21.
    Unclear,
}

/// A receipt of KV.ONCE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The smallest key of its request.
    pub key: Key,
    /// The id that the client has chosen.
    pub id: Bytes,
    /// The client's user.
    pub user: Bytes,
    /// The stored record, with its deadline and its reply.
    pub record: Bytes,
}

impl Receipt {
    /// The command that adds it to a database of another cluster.
    pub fn into_command(self, database: u64) -> Command {
        let Receipt { key, id, user, record } = self;
        let args = vec!["KV.RECEIPT".into(), key.name, id, user, record, key.database.to_string().into()];
        Command { database, args, change: None }
    }
}

/// A callback that receives changes.
pub type ChangeSink<'a> = dyn FnMut(LoggedChange) + 'a;

/// Reads the receipts that a cluster has stored. That may take long, so it uses another connection than the [`ChangeLog`].
pub trait StoredReceipts {
    /// Passes on the receipts of all requests that were acknowledged so far. `count` gets the bytes of each reply, and may sleep.
    ///
    /// # Errors
    ///
    /// A node has failed. The next call begins anew through another one.
    fn read(&mut self, sink: &mut ChangeSink<'_>, count: &mut dyn FnMut(u64)) -> anyhow::Result<()>;
}

/// The logs of a cluster, or the keyspace events of a server.
pub trait ChangeLog: Send {
    /// What messages call it.
    fn name(&self) -> &'static str;

    /// Makes the next reads pass on new receipts too, and returns a reader of the earlier ones. Only a cluster has any.
    fn include_receipts(&mut self) -> Option<Box<dyn StoredReceipts>> {
        None
    }

    /// Passes on each change that was acknowledged before this call, and after the first call that succeeded. A change is passed on once.
    ///
    /// # Errors
    ///
    /// A node has failed. The next call continues through another one.
    fn read_changes(&mut self, sink: &mut ChangeSink<'_>) -> anyhow::Result<()>;
}
