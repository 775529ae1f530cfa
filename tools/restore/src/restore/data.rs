//! [`OfflineView`]: runs read-only commands, such as DUMP, directly on a restored RocksDB. Export and undo need their replies without a
//! running node.

use bytes::Bytes;
use dstore_kv::{Context, Cursors, Direction, Limits, Meter, Mode, RangeState, View, ViewError, Visitor};
use dstore_storage::layout::Stamp;
use dstore_storage::{RangeId, Reader};
use dstore_storage_rocksdb::RocksEngine;

/// A read-only view of a restored RocksDB, on which commands can run.
pub(crate) struct OfflineView<'a>(pub &'a RocksEngine);

/// Calls `read` with the context needed to run read-only commands on database `db`. The commands see `at` as the current time, and have no
/// limit on reply size or CPU time.
pub(crate) fn with_read_context<T>(
    view: &dyn View,
    db: u8,
    at: Stamp,
    read: impl FnOnce(&dyn View, Context<'_>) -> T,
) -> T {
    with_limited_read_context(view, db, at, usize::MAX, read)
}

/// Like [`with_read_context`], but a command fails if its reply would be larger than `reply_bytes_max`.
pub(crate) fn with_limited_read_context<T>(
    view: &dyn View,
    db: u8,
    at: Stamp,
    reply_bytes_max: usize,
    read: impl FnOnce(&dyn View, Context<'_>) -> T,
) -> T {
    thread_local! {
        /// The state that commands need in order to run: a cache and the ACL users. Each thread keeps one instance, so that it is not
        /// rebuilt for every key.
        static STATE: RangeState = RangeState::default();
    }
    let limits = &Limits { reply_bytes_max, ..Limits::default() };
    let (mode, cursors, meter) = (Mode::Read { applied: at }, &mut Cursors::new(0), &Meter::new(u64::MAX));
    STATE.with(|state| read(view, Context { db, mode, now_ms: at.ms(), limits, state, cursors, meter, user: None }))
}

fn to_view_error(error: dstore_storage::EngineError) -> ViewError {
    ViewError::Unreadable(Box::new(error))
}

impl View for OfflineView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.0.get(key).map_err(to_view_error)
    }

    fn scan(
        &self,
        span: std::ops::Range<&[u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), ViewError> {
        let mut cursor = self.0.scan(span, direction).map_err(to_view_error)?;
        while let Some((key, value)) = cursor.entry() {
            if visit(key, value).is_break() {
                break;
            }
            cursor.advance().map_err(to_view_error)?;
        }
        Ok(())
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        dstore_kv::key_count(self, RangeId(1), db)
    }
}

/// An [`OfflineView`] for a command on one key, whose head record the caller has at hand. Looking that up again would cost more than the
/// command on a small value.
pub(crate) struct ViewAtHead<'a> {
    pub(crate) rest: OfflineView<'a>,
    pub(crate) data_key: &'a [u8],
    pub(crate) record: &'a [u8],
}

impl View for ViewAtHead<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if key == self.data_key { Ok(Some(Bytes::copy_from_slice(self.record))) } else { self.rest.get(key) }
    }

    fn scan(
        &self,
        span: std::ops::Range<&[u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), ViewError> {
        self.rest.scan(span, direction, visit)
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.rest.key_count(db)
    }
}
