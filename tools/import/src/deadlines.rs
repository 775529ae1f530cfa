//! [`Deadlines`]: postpones the deadlines (expiry times) of keys and fields, so that only the source decides what has expired.
//!
//! The copy lags behind its source. If the cluster expired a key by its own clock, a later EXPIRE or PERSIST of the source would find
//! nothing. So every deadline is moved by [`SHIFT_MS`], and keys go when the source's DEL arrives, as at a Redis replica. The real deadline
//! can be computed from the stored one: it moves with a RENAME, and survives an import that is killed. `expiry` moves it back.

use std::cell::Cell;

use dstore_rdb::{Dialect, RdbError, has_field_deadlines, rewrite_hash};

use crate::report::Report;

/// The offset that postpones a deadline: about 212 million years, and far from the round numbers that applications use for "never". Stored deadlines
/// depend on it: do not change it.
const SHIFT_MS: i64 = 0x5D57 << 48;
/// Deadlines from this time on, after the year 10,000, are not postponed. Redis allows none of them for fields.
const SPAN_MS: i64 = 1 << 48;

/// Which expiry times in the cluster may still be postponed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Postponed {
    Nothing,
    Keys,
    KeysAndFields,
}

/// Maps the source's expiry times to those written to the cluster, and tracks whether any is postponed.
pub(crate) struct Deadlines {
    report: Report,
    postpones: Cell<bool>,
    postponed: Cell<Postponed>,
}

impl Deadlines {
    /// Starts with expiry times passed through unchanged.
    pub(crate) fn new(report: &Report) -> Deadlines {
        Deadlines { report: report.clone(), postpones: false.into(), postponed: Postponed::Nothing.into() }
    }

    pub(crate) fn postpones(&self) -> bool {
        self.postpones.get()
    }

    /// Sets whether expiry times are shifted into the far future from now on, so that the cluster expires no key by itself.
    pub(crate) fn set_postpones(&self, postpones: bool) {
        self.postpones.set(postpones);
    }

    pub(crate) fn postponed(&self) -> Postponed {
        self.postponed.get()
    }

    pub(crate) fn set_postponed(&self, postponed: Postponed) {
        if self.postponed.replace(postponed) != postponed {
            self.report.set_postponing(postponed != Postponed::Nothing);
        }
    }

    /// The value to write for a key's expiry time or TTL: shifted by `SHIFT_MS` while deadlines are postponed.
    pub(crate) fn of_key(&self, ms: i64) -> i64 {
        self.choose(ms, Postponed::Keys)
    }

    /// Like `of_key`, for a field of a hash.
    pub(crate) fn of_field(&self, ms: i64) -> i64 {
        self.choose(ms, Postponed::KeysAndFields)
    }

    fn choose(&self, ms: i64, what: Postponed) -> i64 {
        if !self.postpones() || ms >= SPAN_MS {
            return storable(ms);
        }
        self.set_postponed(self.postponed().max(what));
        storable(ms) + SHIFT_MS
    }

    /// A DUMP payload with the deadlines of its fields postponed. None if it needs no change.
    pub(crate) fn of_payload(&self, payload: &[u8], bytes_max: usize) -> Result<Option<Vec<u8>>, RdbError> {
        if !self.postpones() || !has_field_deadlines(payload) {
            return Ok(None);
        }
        rewrite_hash(payload, Dialect::Valkey, bytes_max, &|ms| self.of_field(ms.cast_signed()).cast_unsigned())
            .map(Some)
    }
}

/// The original expiry time if `stored_ms` is postponed; none otherwise.
pub(crate) fn real(stored_ms: i64) -> Option<i64> {
    stored_ms.checked_sub(SHIFT_MS).filter(|ms| (0..SPAN_MS).contains(ms))
}

/// Adjusts a deadline so that it is positive, and cannot be mistaken for a postponed deadline.
pub(crate) fn storable(ms: i64) -> i64 {
    if real(ms).is_some() { SHIFT_MS + SPAN_MS } else { ms.max(1) }
}
