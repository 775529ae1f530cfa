//! [`SweepRoom`]: how much more one sweep may remove.

/// Maximum bytes in the keys of the orphans and fields of one sweep. Such a key contains a member, which may be as long as a value.
const MEMBER_BYTES_MAX: usize = 1 << 20;

/// See the [module](self).
pub(crate) struct SweepRoom {
    /// Index records, orphans and fields.
    pub(crate) records: usize,
    member_bytes: usize,
    /// Nothing was removed yet.
    pub(crate) is_unused: bool,
}

impl SweepRoom {
    pub(crate) fn new(records: usize) -> SweepRoom {
        SweepRoom { records, member_bytes: MEMBER_BYTES_MAX, is_unused: true }
    }

    /// Takes room for an orphan or field with so many bytes in its keys, if there is room. A very long one gets a sweep of its own.
    pub(crate) fn take_member(&mut self, bytes: usize) -> bool {
        let is_too_long = bytes > self.member_bytes;
        if self.records == 0 || (is_too_long && !self.is_unused) {
            return false;
        }
        self.records = if is_too_long { 0 } else { self.records - 1 };
        self.member_bytes = self.member_bytes.saturating_sub(bytes);
        self.is_unused = false;
        true
    }
}
