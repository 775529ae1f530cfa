//! [`ExpiryPostponer`]: shifts the expiry times (deadlines) of imported keys and hash fields into the far future, so that only the source
//! Redis decides what expires during an import.
//!
//! The cluster lags behind the source. If it expired a key by its own clock, an EXPIRE or PERSIST that is still on its way would find no
//! key to keep alive. So the import adds [`POSTPONE_OFFSET_MS`] to every expiry time, and a key disappears only when the source's DEL
//! arrives, as on a Redis replica.
//!
//! The offset is constant, so the real time can always be computed from the stored one, even after a RENAME or a killed import. The
//! `expiry` module subtracts the offset at the end.

use std::cell::Cell;

use dstore_rdb::RdbError;
use dstore_transfer::member_expiry;

use crate::report::ImportReport;

/// A live import adds this offset, about 212 million years, to expiry times so that the target cluster expires no key by itself. The value
/// avoids the round numbers that applications use for "never". Do not change it, because clusters may already store expiry times that
/// include it.
const POSTPONE_OFFSET_MS: i64 = 0x5D57 << 48;
/// The import shifts an expiry time into the far future only if the time is below this limit, which lies after the year 10,000. Redis has
/// the same limit for the expiry times of hash fields.
const POSTPONABLE_EXPIRY_MS_MAX: i64 = 1 << 48;

/// The kinds of expiry times that the import may have shifted into the far future and not yet restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PostponedExpiryKinds {
    Nothing,
    Keys,
    KeysAndFields,
}

/// Shifts imported expiry times into the far future, so that the target cluster expires nothing during a live import. Also tracks whether
/// any shifted times remain to be restored.
pub(crate) struct ExpiryPostponer {
    report: ImportReport,
    postpones: Cell<bool>,
    postponed: Cell<PostponedExpiryKinds>,
}

impl ExpiryPostponer {
    /// Creates a postponer that is switched off. It shifts expiry times into the far future only after `set_postponing(true)`.
    pub(crate) fn new(report: &ImportReport) -> ExpiryPostponer {
        ExpiryPostponer {
            report: report.clone(),
            postpones: false.into(),
            postponed: PostponedExpiryKinds::Nothing.into(),
        }
    }

    pub(crate) fn is_postponing(&self) -> bool {
        self.postpones.get()
    }

    /// Sets whether expiry times are shifted into the far future from now on, so that the cluster expires no key by itself.
    pub(crate) fn set_postponing(&self, postpones: bool) {
        self.postpones.set(postpones);
    }

    pub(crate) fn postponed_expiry_kinds(&self) -> PostponedExpiryKinds {
        self.postponed.get()
    }

    pub(crate) fn set_postponed_expiry_kinds(&self, postponed: PostponedExpiryKinds) {
        if self.postponed.replace(postponed) != postponed {
            self.report.set_postponing_expiries(postponed != PostponedExpiryKinds::Nothing);
        }
    }

    /// Returns the expiry time or TTL to store for an imported key. As long as the import must keep keys from expiring, this adds
    /// `POSTPONE_OFFSET_MS` to `ms`.
    pub(crate) fn key_deadline_to_write(&self, ms: i64) -> i64 {
        self.deadline_to_write(ms, PostponedExpiryKinds::Keys)
    }

    /// Returns the expiry time or TTL to store for an imported hash field. As long as the import must keep fields from expiring, this adds
    /// `POSTPONE_OFFSET_MS` to `ms`.
    pub(crate) fn field_deadline_to_write(&self, ms: i64) -> i64 {
        self.deadline_to_write(ms, PostponedExpiryKinds::KeysAndFields)
    }

    fn deadline_to_write(&self, ms: i64, what: PostponedExpiryKinds) -> i64 {
        if !self.is_postponing() || ms >= POSTPONABLE_EXPIRY_MS_MAX {
            return to_storable_deadline(ms);
        }
        self.set_postponed_expiry_kinds(self.postponed_expiry_kinds().max(what));
        to_storable_deadline(ms) + POSTPONE_OFFSET_MS
    }

    /// Rewrites a hash's DUMP payload so that the expiry times of its fields are shifted into the far future. Returns `None` if postponing
    /// is off, or if the payload has no such expiry times.
    pub(crate) fn postpone_dump_field_deadlines(
        &self,
        payload: &[u8],
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, RdbError> {
        if !self.is_postponing() {
            return Ok(None);
        }
        member_expiry::map_in_payload(payload, bytes_max, &|ms| self.field_deadline_to_write(ms))
    }
}

/// Recovers the real expiry time from one that the import has shifted into the far future. Returns `None` if `stored_ms` is not such a
/// shifted time.
pub(crate) fn original_deadline_ms(stored_ms: i64) -> Option<i64> {
    stored_ms.checked_sub(POSTPONE_OFFSET_MS).filter(|ms| (0..POSTPONABLE_EXPIRY_MS_MAX).contains(ms))
}

/// Adjusts an expiry time so that it is positive and cannot be mistaken for one that the import has postponed. The import would otherwise
/// subtract `POSTPONE_OFFSET_MS` from it later.
pub(crate) fn to_storable_deadline(ms: i64) -> i64 {
    if original_deadline_ms(ms).is_some() { POSTPONE_OFFSET_MS + POSTPONABLE_EXPIRY_MS_MAX } else { ms.max(1) }
}
