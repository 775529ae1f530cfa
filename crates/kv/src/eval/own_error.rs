//! [`OwnError`]: the errors of commands that would succeed in Redis.
//!
//! Redis goes on after an error inside EXEC or `redis.pcall`, and applications are written for the errors that Redis has. They cannot
//! expect ours: after an LRANGE that has met a limit, the DEL behind it would destroy the list. So an own error discards the whole MULTI
//! or script. Each new limit or unsupported option is a variant here.

use bytes::Bytes;
use dstore_call::Limits;

use crate::eval::errors::{FULL, STRING_TOO_LONG, TOO_MANY_PAGES};

/// Declares the enum, with the text of each variant and the list of all variants.
macro_rules! own_errors {
    ($($(#[$doc:meta])* $name:ident => $text:expr,)*) => {
        /// An error that Redis lacks. It discards the whole MULTI or script in which it occurs.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum OwnError {
            $($(#[$doc])* $name,)*
        }

        impl OwnError {
            /// Every variant.
            pub const ALL: &[OwnError] = &[$(OwnError::$name),*];

            /// The reply, unless the place of the error has a more exact one.
            pub(crate) fn text(self) -> &'static str {
                match self {
                    $(OwnError::$name => $text,)*
                }
            }
        }
    };
}

own_errors! {
    /// A command has panicked, or has met a state that cannot be.
    Bug => "ERR this command has met a bug of this server, and changed nothing; the log of the node tells where",
    /// A database has reached a quota that Redis lacks, or the disks are full.
    Space => FULL,
    /// The log's time is far ahead of the date, and the command would store a time.
    TimeAhead => "ERR the cluster's time is far ahead of the date, so this deadline or timestamp would be wrong: correct the \
        clocks, and if they are right, run `dstore cluster reset-time`",
    /// The size of a key.
    KeySize => "ERR key exceeds maximum allowed size (key-bytes-max)",
    /// The size of a value, where Redis allows more: see `Stop::value_too_long`.
    ValueSize => STRING_TOO_LONG,
    /// The size of all fields of a stream's entry.
    EntrySize => "ERR Elements are too large to be stored",
    /// The size of a reply.
    ReplySize => "ERR reply exceeds maximum allowed size (reply-bytes-max)",
    /// The size of a pattern, or of the name of a channel.
    PatternSize => "ERR pattern exceeds maximum allowed size (pattern-bytes-max)",
    /// The size of the databases of SWAPDB.
    SwapSize => "ERR SWAPDB rewrites both databases, which may have 50000 keys and 32 MiB together until the upgrade is \
        final; let the clients SELECT the other database instead",
    /// The number of prefixes that KV.WATCH follows.
    FeedCount => "ERR too many prefixes are watched",
    /// The number of users, or the size of a user's rules.
    UsersSize => "ERR too many users",
    /// A command, option or payload of Redis that is not implemented.
    Unsupported => "ERR this command is not supported",
    /// The pages of sketches that one request changes.
    SketchPages => TOO_MANY_PAGES,
    /// The size of a sketch.
    SketchSize => "ERR sketch exceeds maximum allowed size (proto-max-bulk-len)",
    /// The size of a JSON document.
    JsonSize => "ERR JSON document exceeds maximum allowed size (proto-max-bulk-len)",
    /// The memory of a JSON command.
    JsonMemory => "ERR JSON command needs too much memory (reply-bytes-max)",
    /// The work of a JSON command.
    JsonWork => "ERR JSON command needs too many steps",
    /// The size or the depth of a JSON path.
    JsonPath => "ERR JSON path is too large",
    /// The size of a regular expression of ARGREP.
    RegexSize => "ERR the regular expression is too large",
    /// The size of the labels or the rules of a time series.
    SeriesSize => "ERR TSDB: the labels of a series may have 1 MiB",
    /// The size of a vector set, or of a projection, name or filter of it.
    VectorSetSize => "ERR the FILTER expression is longer than 256 KiB",
    /// The size of a suggestion or of its payload.
    SuggestionSize => "ERR a suggestion is too long",
    /// The number of indexes, or the size of a name or definition.
    CatalogSize => "ERR too many indexes",
    /// A limit of the search language, or an option that it lacks.
    SearchRequest => "ERR the search request is beyond a limit",
    /// The memory or the work of a search.
    SearchCost => "ERR the search takes too much work for the documents that it reads",
    /// The size of a script or library, or of a name in it.
    ScriptSize => "ERR a script or library may have 4 MiB",
    /// The memory of the interpreter.
    ScriptMemory => "ERR Error running script: not enough memory",
    /// The size of a script's changes or keyspace events.
    ScriptChanges => "ERR the changes of the script are too large for one log entry; nothing was done",
    /// The number or the size of a script's calls about the server.
    ScriptQuestions => "ERR the script asks too much about the server",
    /// A script writes a key under KV.PAUSE. It has not declared that key, or it would have waited.
    PausedKey => "ERR writes to this key are paused (KV.PAUSE)",
    /// SCRIPT KILL or FUNCTION KILL. Redis kills no script that has written.
    ScriptKilled => "ERR Script killed by user with SCRIPT KILL... Its changes were dropped.",
}

/// The default of Redis's `proto-max-bulk-len`.
const REDIS_VALUE_BYTES_MAX: u64 = 512 << 20;

/// Whether Redis too would refuse a value of `bytes` that exceeds our limit. A limit below our lowest default stands for the same setting in Redis.
pub(crate) fn redis_refuses_value(limits: &Limits, bytes: u64) -> bool {
    bytes > REDIS_VALUE_BYTES_MAX || limits.value_bytes_max < Limits::default().value_bytes_max
}

/// The reply of a script that is discarded because of the error with this text.
pub(crate) fn discarded_script(text: &[u8]) -> Bytes {
    // Clients know a lack of space by the beginning of its text.
    if text.starts_with(b"OOM ") {
        return [text, b" The script was not executed."].concat().into();
    }
    [b"ERR not executed: the script was discarded because of: ", text].concat().into()
}
