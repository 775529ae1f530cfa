//! [`StateLock`]: the lock of the record cache and the write buffer.
//!
//! It has eight shards. A reader takes only that of its thread, so readers do not slow each other down. A writer takes all.

use std::sync::PoisonError;

use crossbeam_utils::sync::{ShardedLock, ShardedLockReadGuard, ShardedLockWriteGuard};

use super::State;
use crate::preemption;

pub(super) type ReadGuard<'a> = ShardedLockReadGuard<'a, State>;
pub(super) type WriteGuard<'a> = ShardedLockWriteGuard<'a, State>;

/// See the [module](self).
pub(super) struct StateLock(ShardedLock<State>);

impl StateLock {
    pub(super) fn new(state: State) -> StateLock {
        StateLock(ShardedLock::new(state))
    }

    #[inline]
    pub(super) fn read(&self) -> ReadGuard<'_> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` while a writer has the lock or waits for it, and after one has panicked.
    #[inline]
    pub(super) fn try_read(&self) -> Option<ReadGuard<'_>> {
        self.0.try_read().ok()
    }

    pub(super) fn write(&self) -> WriteGuard<'_> {
        preemption::point();
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}
