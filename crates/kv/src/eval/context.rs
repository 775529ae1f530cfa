//! The input ([`Context`]) and output ([`Outcome`]) of an evaluation.

use std::sync::Arc;

use bytes::Bytes;
use dstore_acl::User;
use dstore_call::{Limits, Message};
use dstore_resp::{CommandFlags, CommandSpec, Reply};
use dstore_search::{SegmentCache, SegmentFormat};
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
    /// An empty list for the changes. That of an earlier outcome saves an allocation.
    pub spare: Changes,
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
        let Context { db, mode, now_ms, limits, state, ref mut cursors, meter, user, ref mut spare } = *self;
        Context { db, mode, now_ms, limits, state, cursors: &mut **cursors, meter, user, spare: std::mem::take(spare) }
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
    /// What the cluster's level allows.
    pub features: Features,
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

/// The features that every node of the cluster supports. By default, all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Features {
    /// Whether collections are enabled. They are not while a node of the cluster does not support them.
    pub has_collections: bool,
    /// The same for streams, scripts and functions.
    pub has_streams: bool,
    /// The same for users.
    pub has_users: bool,
    /// The same for members of sorted sets that are counted late.
    pub has_late_counts: bool,
    /// The same for SCAN cursors of 53 bits.
    pub has_short_cursors: bool,
    /// What the commands and options of Redis 8 store.
    pub has_redis_8: bool,
    /// Quotas for single databases, counts of the keys with an expiry, HOTKEYS, and users that are limited to databases.
    pub has_quotas: bool,
    /// The setting `order-by-key`.
    pub has_default_order: bool,
    /// JSON and search.
    pub has_documents: bool,
    /// The stored sections of indexes, suggestions and dictionaries.
    pub has_sections: bool,
    /// Vector sets and FT.HYBRID.
    pub has_vector_sets: bool,
    /// Pages for the short members of hashes, sets and sorted sets.
    pub has_member_pages: bool,
    /// Indexes of the attributes of vector sets.
    pub has_attribute_indexes: bool,
    /// Centres in the indexes of dense vector sets.
    pub has_vector_centres: bool,
    /// One chunk for all fields of a hash that is written whole.
    pub has_hash_chunks: bool,
    /// KV.XMERGE.
    pub has_stream_merges: bool,
    /// The receipts of KV.ONCE.
    pub has_receipts: bool,
    /// Bloom filters and the other sketches, with their settings and ACL categories.
    pub has_sketches: bool,
    /// Arrays and time series, with their settings and ACL categories.
    pub has_arrays_and_time_series: bool,
    /// The setting `databases`, and with it the databases from 16 on.
    pub has_more_databases: bool,
    /// Patches for the chunks of strings, and pending bits of Bloom filters.
    pub has_patches: bool,
    /// The records, requests and settings of search that level 17 adds.
    pub has_search_of_redis_8: bool,
    /// The format in which indexes are built, and by whose rules they are searched.
    pub segment_format: SegmentFormat,
}

impl Features {
    /// The feature level of [`Features::has_search_of_redis_8`].
    pub const SEARCH_OF_REDIS_8_LEVEL: u32 = 17;

    /// The feature level of [`Features::has_more_databases`].
    pub const MORE_DATABASES_LEVEL: u32 = 20;

    /// Whether every node knows the commands that this feature level adds.
    #[inline]
    pub fn has_commands_of(&self, level: u32) -> bool {
        match level {
            0 => true,
            8 => self.has_redis_8,
            9 => self.has_quotas,
            12 => self.has_documents,
            13 => self.has_sections,
            14 => self.has_vector_sets,
            18 => self.has_stream_merges,
            19 => self.has_sketches,
            20 => self.has_arrays_and_time_series,
            // A group of commands with another level needs its arm here.
            _ => false,
        }
    }
}

impl Default for Features {
    fn default() -> Features {
        Features {
            has_collections: true,
            has_streams: true,
            has_users: true,
            has_late_counts: true,
            has_short_cursors: true,
            has_redis_8: true,
            has_quotas: true,
            has_default_order: true,
            has_documents: true,
            has_sections: true,
            has_vector_sets: true,
            has_member_pages: true,
            has_attribute_indexes: true,
            has_vector_centres: true,
            has_hash_chunks: true,
            has_stream_merges: true,
            has_receipts: true,
            has_sketches: true,
            has_arrays_and_time_series: true,
            has_more_databases: true,
            has_patches: true,
            has_search_of_redis_8: true,
            segment_format: SegmentFormat::default(),
        }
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
