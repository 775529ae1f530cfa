//! [`FlushSchedule`]: decides when a journal is flushed.
//!
//! Larger segments cost less for each document, but every search reads the documents of the journal. So a journal that no search reads is
//! flushed rarely, and any journal is flushed once searches have spent several times the fixed cost of a flush on it.

use crate::search::manifest::Manifest;

/// A journal is flushed at least this often.
const FLUSH_AFTER_MS: u64 = 200;
/// While a journal is being searched, it is flushed after this time if it has so many unread keys.
const SEARCHED_FLUSH_AFTER_MS: u64 = 40;
const SEARCHED_FLUSH_KEYS_MIN: u64 = 32;
/// A journal counts as being searched for so long after a search.
const SEARCHED_MS: u64 = 10_000;
/// A journal is flushed when searches have read so many of its keys, which takes them about 3 ms.
const READ_KEYS_MIN: u64 = 512;
/// A flush also rewrites the bitmaps of visible rows. That costs as much for so many rows as a search pays for a key.
const ROWS_PER_READ_KEY: u64 = 512;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct FlushSchedule {
    /// The keys that searches have read since the last flush began.
    read_keys: u64,
    searched_until_ms: u64,
}

impl FlushSchedule {
    pub(super) fn note_reads(&mut self, keys: u64, now_ms: u64) {
        if keys > 0 {
            self.read_keys += keys;
            self.searched_until_ms = now_ms + SEARCHED_MS;
        }
    }

    pub(super) fn begin_flush(&mut self) {
        self.read_keys = 0;
    }

    /// Whether a journal with `backlog` unread keys should be flushed. Its section last got a segment at `built_ms`.
    pub(super) fn is_due(&self, backlog: u64, manifest: &Manifest, built_ms: u64, now_ms: u64) -> bool {
        let is_searched = backlog >= SEARCHED_FLUSH_KEYS_MIN && now_ms < self.searched_until_ms;
        let delay_ms = if is_searched { SEARCHED_FLUSH_AFTER_MS } else { FLUSH_AFTER_MS };
        let rows = || manifest.segments.iter().map(|segment| u64::from(segment.rows)).sum::<u64>();
        backlog > 0 && (now_ms >= built_ms + delay_ms || self.read_keys >= READ_KEYS_MIN + rows() / ROWS_PER_READ_KEY)
    }
}
