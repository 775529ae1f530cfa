//! [`PartialTransactions`]: the changed keys of transactions that only some of their ranges have reported.
//!
//! Redis sends one invalidation for a flush, and one for all keys with a prefix that a command changes. The ranges of a transaction finish
//! one by one, so their changes wait here for the last one.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::Time;
use dstore_wire::{AppliedEntry, Touched};

/// After this time the clients hear what is known. The missing range may be down.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// The changes of further transactions are passed on range by range.
const TRANSACTIONS_MAX: usize = 1024;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct PartialTransactions {
    by_id: BTreeMap<Bytes, Partial>,
}

#[derive(Debug)]
struct Partial {
    changes: Touched,
    reported: u32,
    until: Time,
}

impl PartialTransactions {
    /// Takes the changes of an entry. Adds those to `ready` that wait for no other range.
    pub(super) fn add(&mut self, now: Time, entry: AppliedEntry, ready: &mut Touched) {
        let AppliedEntry { touched: Touched { keys, all }, finished, .. } = entry;
        ready.all |= all && !finished.iter().any(|part| part.is_flush);
        let mut keys = keys.into_iter();
        for part in finished {
            let new = || Partial { changes: Touched::default(), reported: 0, until: now + WAIT_MAX };
            let mut partial = self.by_id.remove(&part.transaction).unwrap_or_else(new);
            partial.changes.keys.extend(keys.by_ref().take(part.keys as usize));
            partial.changes.all |= part.is_flush;
            partial.reported += 1;
            if partial.reported < part.parts && self.by_id.len() < TRANSACTIONS_MAX {
                self.by_id.insert(part.transaction, partial);
            } else {
                ready.append(partial.changes);
            }
        }
        ready.keys.extend(keys);
    }

    /// Takes the changes that have waited too long, if there are any.
    pub(super) fn take_overdue(&mut self, now: Time) -> Option<Touched> {
        let mut overdue = None::<Touched>;
        for (_, partial) in self.by_id.extract_if(.., |_, partial| partial.until <= now) {
            overdue.get_or_insert_default().append(partial.changes);
        }
        overdue
    }
}
