//! [`Size`]: the size of the data, which the leader needs for `maxmemory` if the key space is not cut.
//!
//! Another thread measures the data once, frozen at an applied entry. The loop adds what each later entry changes. So the size is
//! exact, and costs nothing without a `maxmemory`. It is measured anew by each leader, and after FLUSHDB and FLUSHALL.

use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::{has_size, size_of_record};
use dstore_storage::layout::key;
use dstore_storage::{Direction, EngineError, Reader};

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Size {
    /// Names the measurement.
    token: u64,
    /// The measurement ends when this is dropped.
    _wanted: Arc<()>,
    /// Of the frozen data; none while it is measured.
    measured_bytes: Option<u64>,
    /// Of the entries that were applied since.
    pub(super) grown_bytes: i64,
}

impl Size {
    /// Begins to measure frozen data. Also returns the work for the other thread, which has no result if it ends early.
    pub(crate) fn measure(
        token: u64,
        data: Box<dyn Reader + Send + Sync>,
    ) -> (Size, impl FnOnce() -> Result<Option<u64>, EngineError>) {
        let wanted = Arc::new(());
        let is_wanted = Arc::downgrade(&wanted);
        let reading = move || {
            let (span, mut bytes) = (key::user_span(), 0);
            let mut cursor = data.scan(&span.start..&span.end, Direction::Forward)?;
            while let Some((key, stored)) = cursor.entry() {
                if is_wanted.strong_count() == 0 {
                    return Ok(None);
                }
                bytes += if has_size(key) { size_of_record(key, stored) } else { 0 };
                cursor.advance()?;
            }
            Ok(Some(bytes))
        };
        (Size { token, _wanted: wanted, measured_bytes: None, grown_bytes: 0 }, reading)
    }

    /// Takes the result of a measurement, unless it is that of an earlier one.
    pub(crate) fn measured(&mut self, token: u64, bytes: u64) {
        if token == self.token {
            self.measured_bytes = Some(bytes);
        }
    }

    /// The size of the applied data, once it is known.
    pub(crate) fn bytes(&self) -> Option<u64> {
        Some(self.measured_bytes?.saturating_add_signed(self.grown_bytes))
    }
}

/// By how many bytes `data` grows with these records; one without a value is deleted. No key may occur twice. Commands read
/// what they replace, so this seldom waits for the disk.
pub(crate) fn growth<'a>(
    records: impl Iterator<Item = (&'a Bytes, Option<&'a Bytes>)>,
    data: &impl Reader,
) -> Result<i64, EngineError> {
    let mut bytes = 0;
    for (key, new) in records.filter(|(key, _)| has_size(key)) {
        let size = |stored: Option<&Bytes>| stored.map_or(0, |stored| size_of_record(key, stored).cast_signed());
        bytes += size(new) - size(data.get(key)?.as_ref());
    }
    Ok(bytes)
}
