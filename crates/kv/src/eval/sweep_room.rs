//! [`SweepRoom`]: how much more one sweep may remove.

/// The most bytes that a sweep logs for deadlines, and again for garbage. The key of a record may contain a member as long as a value.
const LOGGED_BYTES_MAX: usize = 1 << 20;

/// A sweep ends once the records that it deletes have this size, since it reads them on the event loop.
const READ_BYTES_MAX: usize = 4 << 20;

/// An upper bound for the bytes that a deletion takes in a log entry besides the key of its record.
pub(crate) const DELETION_BYTES: usize = 24;

/// The size of one sweep. It applies to deadlines and to garbage separately, so that neither delays the other.
#[derive(Clone, Copy, Debug)]
pub struct SweepLimits {
    /// The most records to delete. With 1, garbage is removed only if no deadline is due: that is the smallest sweep.
    pub records_max: usize,
    /// The most bytes to log. A single longer deletion gets a sweep of its own.
    pub bytes_max: usize,
}

/// So many records, of any usual size.
impl From<usize> for SweepLimits {
    fn from(records_max: usize) -> SweepLimits {
        SweepLimits { records_max, bytes_max: LOGGED_BYTES_MAX }
    }
}

/// See the [module](self).
pub(crate) struct SweepRoom {
    /// Index records, orphans and fields.
    pub(crate) records: usize,
    logged_bytes: usize,
    read_bytes: usize,
    /// Nothing was removed yet.
    is_unused: bool,
}

impl SweepRoom {
    pub(crate) fn new(limits: SweepLimits) -> SweepRoom {
        let logged_bytes = limits.bytes_max.min(LOGGED_BYTES_MAX);
        SweepRoom { records: limits.records_max, logged_bytes, read_bytes: READ_BYTES_MAX, is_unused: true }
    }

    pub(crate) fn has_room(&self) -> bool {
        self.records > 0 && self.logged_bytes > 0 && self.read_bytes > 0
    }

    /// Takes room for a removal that logs so many bytes, if there is room. A very long one gets a sweep of its own.
    pub(crate) fn take(&mut self, bytes: usize) -> bool {
        let is_too_long = bytes > self.logged_bytes;
        if self.records == 0 || (is_too_long && !self.is_unused) {
            return false;
        }
        self.records = if is_too_long { 0 } else { self.records - 1 };
        self.logged_bytes = self.logged_bytes.saturating_sub(bytes);
        self.is_unused = false;
        true
    }

    /// Takes room for the deletion of a record with a key and a value of these sizes, if there is room.
    pub(crate) fn take_record(&mut self, key_bytes: usize, value_bytes: usize) -> bool {
        let has_room = self.read_bytes > 0 && self.take(key_bytes + DELETION_BYTES);
        self.read_bytes = self.read_bytes.saturating_sub(value_bytes);
        has_room
    }

    /// Counts a small change that is made even without room.
    pub(crate) fn force(&mut self, bytes: usize) {
        self.records = self.records.saturating_sub(1);
        self.logged_bytes = self.logged_bytes.saturating_sub(bytes);
        self.is_unused = false;
    }
}
