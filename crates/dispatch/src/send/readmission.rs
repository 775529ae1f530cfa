//! Admits commands again after a change of users.
//!
//! A sub-batch leaves with the version of the gateway's current users, and a range with newer users refuses it. So the gateway must
//! [check](Sender::readmit) the commands that it has admitted by older users, whenever they are about to be sent.

use std::sync::Arc;

use dstore_raft::Time;
use dstore_wire::{Batch, SessionLane, Work};

use super::queue::{SubBatch, SubBatchLocation};
use super::{FinishedSubBatch, Sender};

impl SubBatch {
    #[cold]
    pub(super) fn set_users_version(&mut self, users_version: u64) {
        let Batch { first, items, stopwatch, .. } = &*self.batch;
        self.batch =
            Arc::new(Batch { first: *first, items: items.clone(), stopwatch: stopwatch.share(), users_version });
    }
}

impl Sender {
    /// Takes the version of the gateway's new users, and retries the commands that ranges may have refused for the old one.
    pub fn set_users_version(&mut self, now: Time, users_version: u64) {
        if std::mem::replace(&mut self.router.users_version, users_version) != users_version {
            self.retry_held_sub_batches(now);
        }
    }

    /// Passes the items of a sub-batch that is about to be sent to `admit`, which may name the user whose rights they need, or return an
    /// error. The sub-batch ends before the first item with an error. If that is its first item, it is returned as finished.
    #[cold]
    pub fn readmit(
        &mut self,
        id: SessionLane,
        mut admit: impl FnMut(&mut Work) -> Result<(), String>,
    ) -> Option<FinishedSubBatch> {
        let queue = self.queues.get_mut(id)?;
        let sub_batch = queue.sub_batch_mut().filter(|sub_batch| sub_batch.place == SubBatchLocation::Held)?;
        let mut items = sub_batch.batch.items.clone();
        let refused = items.iter_mut().enumerate().find_map(|(at, item)| Some((at, admit(&mut item.work).err()?)));
        sub_batch.batch = sub_batch.batch.with_items(items);
        let (at, error) = refused?;
        if sub_batch.maybe_executed {
            let text = "UNCERTAIN the user has lost the right, but an earlier attempt may have been executed";
            return self.fail_sub_batch(id, text, true);
        }
        queue.cut_sub_batch(at);
        if at == 0 { self.fail_sub_batch(id, &error, false) } else { None }
    }
}
