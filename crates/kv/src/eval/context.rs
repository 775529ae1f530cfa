//! The input ([`Context`]) and output ([`Outcome`]) of an evaluation.

use std::sync::Arc;

use bytes::Bytes;
use dstore_acl::User;
use dstore_call::{Limits, Message};
use dstore_resp::{CommandFlags, CommandSpec, Reply};
use dstore_search::SegmentCache;
use dstore_storage::layout::Stamp;

use crate::eval::change::Changes;
use crate::eval::cursors::CursorTable;
use crate::eval::databases::DatabaseSet;
use crate::eval::errors;
use crate::eval::growth::Growth;
use crate::eval::key_use::UseRecorder;
use crate::eval::meter::Meter;
use crate::eval::own_error::OwnError;
use crate::eval::receipt_totals::ClusterReceipts;
use crate::eval::settings::shared::Shared;
use crate::eval::stale_series::StaleSeries;
use crate::eval::writable_forms::WritableForms;

/// Everything that a command's result depends on besides its arguments and the data.
pub struct Context<'a> {
    /// The selected database.
    pub db: u8,
    /// Whether the command is part of a log entry.
    pub mode: Mode,
    /// The node's wall clock, milliseconds since the Unix epoch. Reads outside the log take their time from it, and writes check the log's time against it.
    pub now_ms: u64,
    /// Limits for the command.
    pub limits: &'a Limits,
    /// The state of the range.
    pub state: &'a RangeState,
    /// The node's SCAN cursors: the only state that evaluation changes, and not part of the data.
    pub cursors: &'a mut dyn CursorTable,
    /// Limits how much may be read.
    pub meter: &'a Meter<'a>,
    /// The user whose rights a search, a listing of keys, a blocking command or the commands of a script need; none if everything is allowed.
    pub user: Option<&'a [u8]>,
}

impl Context<'_> {
    /// The rights of [`Context::user`]. A user that was deleted meanwhile has none.
    pub(crate) fn restricted_user(&self) -> Option<Arc<User>> {
        let name = self.user?;
        Some(
            self.state
                .shared
                .users
                .get(name)
                .cloned()
                .unwrap_or_else(|| Arc::new(User::new(Bytes::copy_from_slice(name)))),
        )
    }

    /// A test of whether [`Context::user`] may learn the name of a key in this database.
    pub(crate) fn visible_names(&self) -> impl Fn(&[u8]) -> bool + use<> {
        let (user, db) = (self.restricted_user(), self.db);
        move |name| user.as_ref().is_none_or(|user| user.may_know_key(Some(db), name))
    }

    /// The same context for a nested command.
    pub(crate) fn borrowed(&mut self) -> Context<'_> {
        let Context { db, mode, now_ms, limits, state, ref mut cursors, meter, user } = *self;
        Context { db, mode, now_ms, limits, state, cursors: &mut **cursors, meter, user }
    }
}

/// When a command runs, in terms of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Within a log entry: it may write, and its time is the entry's stamp.
    Write {
        /// The entry's stamp. Everything in the entry happens at this time.
        stamp: Stamp,
        /// Versions that earlier commands of the same entry used. This command's n-th written key (from 0) gets version
        /// `stamp + ordinal + n`.
        ordinal: u64,
    },
    /// Outside the log: it must not write.
    Read {
        /// The stamp of the last applied entry.
        applied: Stamp,
    },
}

/// The state of a range that commands depend on, besides its data.
#[derive(Clone, Debug, Default)]
pub struct RangeState {
    /// The cluster-wide settings.
    pub shared: Shared,
    /// The databases that have reached their limit, and in which nothing can be evicted.
    pub full: DatabaseSet,
    /// When and how often keys were used; none unless the settings [ask for that](Shared::records_uses).
    pub uses: Option<Arc<UseRecorder>>,
    /// Which writes are refused because disks are nearly full.
    pub growth: Option<Growth>,
    /// The node's cache for the segments of indexes.
    pub segments: SegmentCache,
    /// The size of the cluster's receipts, which their budget limits.
    pub receipts: Arc<ClusterReceipts>,
    /// The time series that this node will remove from the index of labels.
    pub stale_series: Arc<StaleSeries>,
    /// Which stored forms commands may write.
    pub level: Arc<WritableForms>,
}

impl RangeState {
    /// The error reply for a command that must not run in this database for lack of space.
    pub fn refusal(&self, spec: &CommandSpec, db: u8) -> Option<String> {
        if self.full.has(db) && spec.flags.has(CommandFlags::DENYOOM) {
            return Some(errors::FULL.to_owned());
        }
        self.growth.as_ref()?.refusal(spec)
    }
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Outcome {
    /// The reply. It may be sent once the changes are committed.
    pub reply: Reply,
    /// The changes; none for a read or an error. [`settle`](crate::settle) turns them into records.
    pub changes: Changes,
    /// Number of versions used. The versions of the entry's next command start after them.
    pub versions_used: u64,
    /// Whether the result depends on a time that the log may not have reached.
    ///
    /// For a read outside the log: a key's deadline has passed on the wall clock but not on the last applied stamp. The
    /// read can report it neither as present (too late) nor as expired (an older clock could bring it back). The reply
    /// is invalid; evaluate the command again through the log, with a new stamp.
    ///
    /// For a command in the log: it found a key expired by the entry's stamp. The entry must be logged even without
    /// changes, or an older clock could bring the key back.
    pub needs_time: bool,
    /// Keyspace events, and what a script publishes. They are sent once the changes are committed; those of a read, at once.
    pub messages: Vec<Message>,
    /// Set if the reply is an error that Redis lacks. A MULTI or script with this command must be discarded.
    pub own_error: Option<OwnError>,
}

impl Outcome {
    /// A reply without changes that does not depend on the time.
    pub fn unchanged(reply: Reply) -> Outcome {
        Outcome {
            reply,
            changes: Changes::new(),
            versions_used: 0,
            needs_time: false,
            messages: Vec::new(),
            own_error: None,
        }
    }
}
