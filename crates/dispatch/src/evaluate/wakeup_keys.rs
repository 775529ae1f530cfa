//! [`WakeupKeys`]: keeps a command in a batch (many clients' requests in one transaction) from taking an element that is due to a blocked
//! client.
//!
//! After a push, a client that is blocked on the key, as in BLPOP, must get its element before the next command runs. But a batch knows
//! only some blocked clients: those that wait for its declared keys at the range where it was queued. So there are three cases when the
//! batch writes a list, sorted set or stream:
//!
//! - A known client waits for the key, and the batch serves it.
//! - A known client waits, but the batch cannot serve it. No later command of the batch may use the key.
//! - No known client waits. If the batch uses the key again, the key's leader refuses the batch if a client does wait there.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{Need, RemoteRanges, View, ViewError, Visitor};
use dstore_range::blocking::may_serve_blocked_client;
use dstore_storage::Direction;
use dstore_storage::layout::key;
use dstore_transaction::Waiters;

/// The keys that a batch has written and that could wake a blocked client.
pub(super) struct WakeupKeys<'a> {
    waiters: &'a BTreeMap<Bytes, Waiters>,
    /// The lists, sorted sets and streams that the batch has written. The flag is set if a client blocked on the key
    /// could not be served.
    keys: BTreeMap<Bytes, bool>,
    /// The keys with known blocked clients that were written since the last `take_ready_keys`.
    ready: Vec<Bytes>,
    /// All keys that the batch has written and on which a client is known to be blocked. Unlike `ready`, this set is never emptied.
    served: BTreeSet<Bytes>,
    reused: RefCell<BTreeSet<Bytes>>,
    overtook_waiter: Cell<bool>,
}

/// A view that detects when a command reads a list, sorted set or stream that an earlier command of the same batch wrote. A client blocked
/// on that key may have to be served first.
pub(super) struct WakeupKeysView<'a> {
    filled: &'a WakeupKeys<'a>,
    below: &'a dyn View,
}

impl<'a> WakeupKeys<'a> {
    pub(super) fn new(waiters: &'a BTreeMap<Bytes, Waiters>) -> WakeupKeys<'a> {
        let (keys, ready, served, reused, overtook_waiter) = Default::default();
        WakeupKeys { waiters, keys, ready, served, reused, overtook_waiter }
    }

    pub(super) fn tracking_view<'v>(&'v self, below: &'v dyn View) -> WakeupKeysView<'v> {
        WakeupKeysView { filled: self, below }
    }

    /// Notes that a command or MULTI block wrote a key, which may wake clients blocked on it. `record` is the key's new main record, or
    /// `None` if the key was deleted.
    pub(super) fn record_write(&mut self, data_key: &Bytes, record: Option<&[u8]>) {
        if may_serve_blocked_client(record) {
            self.keys.entry(data_key.clone()).or_default();
            if self.waiters.contains_key(data_key) && !self.ready.contains(data_key) {
                self.ready.push(data_key.clone());
                self.served.insert(data_key.clone());
            }
        } else if !self.keys.is_empty() {
            self.keys.remove(data_key);
        }
    }

    pub(super) fn contains(&self, data_key: &[u8]) -> bool {
        self.keys.contains_key(data_key)
    }

    pub(super) fn take_ready_keys(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.ready)
    }

    pub(super) fn mark_unserved(&mut self, data_key: Bytes) {
        self.keys.entry(data_key).and_modify(|is_due| *is_due = true);
    }

    pub(super) fn has_unserved_waiters(&self) -> bool {
        self.waiters.keys().any(|key| self.keys.get(key) == Some(&true))
    }

    /// Returns whether a command has accessed a key that should first have served a blocked client, and clears that flag.
    pub(super) fn take_waiter_overtaken_flag(&self) -> bool {
        self.overtook_waiter.take()
    }

    /// Returns two sets of keys that the batch wrote. The first holds the keys that the batch accessed again and that have no known blocked
    /// client. The second holds the keys on which a client was known to be blocked.
    pub(super) fn into_reused_and_awaited_keys(self) -> (BTreeSet<Bytes>, BTreeSet<Bytes>) {
        (self.reused.into_inner(), self.served)
    }

    fn record_access(&self, data_key: &Bytes, is_due: bool) {
        if is_due {
            self.overtook_waiter.set(true);
        } else if !self.waiters.contains_key(data_key) && !self.reused.borrow().contains(data_key) {
            self.reused.borrow_mut().insert(data_key.clone());
        }
    }
}

impl View for WakeupKeysView<'_> {
    fn announce(&self, need: Need) {
        self.below.announce(need);
    }

    /// Reads a record, and notes the access if the key could wake a blocked client. Tracking `get` is enough, because every access to a key
    /// reads the key's main record first.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if let Some((key, is_due)) = self.filled.keys.get_key_value(key) {
            self.filled.record_access(key, *is_due);
        }
        self.below.get(key)
    }

    fn remote(&self) -> Option<&dyn RemoteRanges> {
        self.below.remote()
    }

    /// Fails with `Locked` if the scan covers more than one user key, because the whole batch would then have to lock all those keys.
    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let is_in_one_key =
            |head: &[u8]| span.end.starts_with(head) || key::prefix_successor(head).is_some_and(|it| it == span.end);
        if key::is_users(span.start) && !key::head(span.start).is_ok_and(is_in_one_key) {
            return Err(ViewError::Locked);
        }
        self.below.scan(span, direction, visit)
    }

    /// Always fails with `Locked`, because counting keys would make the whole batch lock every key in the database.
    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        Err(ViewError::Locked)
    }
}
