//! [`Once`]: what KV.ONCE adds to a command or a MULTI.

use bytes::Bytes;

/// Makes a request run at most once. The request leaves a *receipt* with its reply, which answers its repeats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Once {
    /// The key of the receipt. It has the request's smallest key, the id and the user.
    pub receipt_key: Bytes,
    /// A hash of the request, which tells a repeat from another request with the same id.
    pub digest: u64,
    /// For how long the receipt is kept.
    pub keep_s: u32,
    /// Whether a coordinator has learned that a watched key has changed. The request then gets its receipt's reply or none, and does not run.
    pub has_failed_watch: bool,
}
