//! [`Filled`]: tracks the lists, sorted sets and streams that a batch has written (*filled*), because blocked clients may wait for them.
//!
//! A blocked client must get its element before the next command runs. An evaluation knows only the clients that wait at its home range for keys that
//! its members name, and serves these itself. Any other key that is filled and then used again is *reused*: its leader refuses the batch if a client
//! waits for it. A key is *due* if the evaluation knows a waiting client but cannot serve it. No later item may use a due key.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{Need, RemoteRanges, View, ViewError, Visitor};
use dstore_range::blocking::may_serve;
use dstore_storage::Direction;
use dstore_storage::layout::key;
use dstore_transaction::Waiters;

/// The keys that a batch has written and that could wake a blocked client.
pub(super) struct Filled<'a> {
    waiters: &'a BTreeMap<Bytes, Waiters>,
    /// The filled keys. The flag is set if a blocked client of the key could not be served.
    keys: BTreeMap<Bytes, bool>,
    /// The keys with known blocked clients that were written since the last `take_ready`.
    ready: Vec<Bytes>,
    /// All keys that were ever in `ready`.
    served: BTreeSet<Bytes>,
    reused: RefCell<BTreeSet<Bytes>>,
    has_passed: Cell<bool>,
}

/// A view that notes the use of filled keys.
pub(super) struct FilledView<'a> {
    filled: &'a Filled<'a>,
    below: &'a dyn View,
}

impl<'a> Filled<'a> {
    pub(super) fn new(waiters: &'a BTreeMap<Bytes, Waiters>) -> Filled<'a> {
        let (keys, ready, served, reused, has_passed) = Default::default();
        Filled { waiters, keys, ready, served, reused, has_passed }
    }

    pub(super) fn over<'v>(&'v self, below: &'v dyn View) -> FilledView<'v> {
        FilledView { filled: self, below }
    }

    /// Records that an item has written a key's head record, or has deleted the key if `record` is none.
    pub(super) fn note(&mut self, data_key: &Bytes, record: Option<&[u8]>) {
        if may_serve(record) {
            self.keys.entry(data_key.clone()).or_default();
            if self.waiters.contains_key(data_key) && !self.ready.contains(data_key) {
                self.ready.push(data_key.clone());
                self.served.insert(data_key.clone());
            }
        } else if !self.keys.is_empty() {
            self.keys.remove(data_key);
        }
    }

    pub(super) fn has(&self, data_key: &[u8]) -> bool {
        self.keys.contains_key(data_key)
    }

    pub(super) fn take_ready(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.ready)
    }

    pub(super) fn set_due(&mut self, data_key: Bytes) {
        self.keys.entry(data_key).and_modify(|is_due| *is_due = true);
    }

    pub(super) fn has_due(&self) -> bool {
        self.waiters.keys().any(|key| self.keys.get(key) == Some(&true))
    }

    /// Whether, since the last call, an item has used a key from which a blocked client must be served first.
    pub(super) fn take_passed(&self) -> bool {
        self.has_passed.take()
    }

    /// Returns the keys that were filled and then used again, and the keys that were filled for known blocked clients.
    pub(super) fn into_keys(self) -> (BTreeSet<Bytes>, BTreeSet<Bytes>) {
        (self.reused.into_inner(), self.served)
    }

    fn note_use(&self, data_key: &Bytes, is_due: bool) {
        if is_due {
            self.has_passed.set(true);
        } else if !self.waiters.contains_key(data_key) && !self.reused.borrow().contains(data_key) {
            self.reused.borrow_mut().insert(data_key.clone());
        }
    }
}

impl View for FilledView<'_> {
    fn announce(&self, need: Need) {
        self.below.announce(need);
    }

    /// Every access to a key reads its head record first, so this sees all uses.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if let Some((key, is_due)) = self.filled.keys.get_key_value(key) {
            self.filled.note_use(key, *is_due);
        }
        self.below.get(key)
    }

    fn remote(&self) -> Option<&dyn RemoteRanges> {
        self.below.remote()
    }

    /// Refuses a scan over several keys, which would lock them all for the whole batch.
    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let is_in_one_key =
            |head: &[u8]| span.end.starts_with(head) || key::prefix_successor(head).is_some_and(|it| it == span.end);
        if key::is_users(span.start) && !key::head(span.start).is_ok_and(is_in_one_key) {
            return Err(ViewError::Locked);
        }
        self.below.scan(span, direction, visit)
    }

    /// Refuses to count keys, which would lock them all for the whole batch.
    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        Err(ViewError::Locked)
    }
}
