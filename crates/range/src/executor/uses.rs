//! Records when and how often keys are accessed, for LRU and LFU eviction. Sends these access stats to the other replicas, so that a new
//! leader has them too.

use std::time::Duration;

use dstore_kv::{KeyHash, USES_TOLD_EVERY_MS, Use};
use dstore_raft::NodeId;
use dstore_resp::CommandId;
use dstore_storage::Engine;
use dstore_storage::layout::{Stamp, key};
use dstore_transaction::messages::Action;
use dstore_wire::eviction::{USES, Uses};
use dstore_wire::{Batch, Now};

use super::Executor;
use crate::output::Output;
use crate::replica::Replica;
use crate::scheduler::Scheduler;

/// Maximum number of keys in one message of access statistics, which is then about 200 KiB.
pub(crate) const ACCESS_STATS_KEYS_MAX: usize = 1 << 14;

impl Executor {
    /// Records which keys a batch of client commands accesses, for LRU and LFU eviction. Call it once when the batch arrives, because the
    /// commands may be retried.
    #[inline]
    pub(crate) fn record_batch_accesses(&self, now: Now, batch: &Batch, replica: &Replica<impl Engine>) {
        let Some(uses) = &self.settings.state.uses else { return };
        let now_ms = replica.corrected_wall_clock_ms(now);
        for item in &batch.items {
            for command in item.work.commands().iter().filter(|it| !item.no_touch || it.spec.id == CommandId::Touch) {
                uses.note_command(now_ms, command.db, command.spec, &command.args);
            }
        }
    }

    /// Marks keys as recently used, for eviction. Each is given by its database and its name.
    pub(crate) fn record_key_accesses<'a>(
        &self,
        now: Now,
        keys: impl Iterator<Item = (u8, &'a [u8])>,
        replica: &Replica<impl Engine>,
    ) {
        let Some(uses) = &self.settings.state.uses else { return };
        let now_ms = replica.corrected_wall_clock_ms(now);
        keys.for_each(|(db, name)| uses.note(now_ms, &key::encode_buf(db, name)));
    }

    /// Marks the keys that a transaction has read as recently used, for eviction. Does nothing unless `action` is a Validate or a Prepare.
    pub(crate) fn record_transaction_accesses(&self, now: Now, action: &Action, replica: &Replica<impl Engine>) {
        let Some(uses) = &self.settings.state.uses else { return };
        let (part, date_ms) = match action {
            Action::Validate(part) => (part, replica.corrected_wall_clock_ms(now)),
            // Cap the access time at the transaction's timestamp. Otherwise a key would seem to have been read again after its write.
            Action::Prepare(part) => {
                (part, replica.corrected_wall_clock_ms(now).min(Stamp::from_u64(part.assumptions.stamp).ms()))
            }
            _ => return,
        };
        part.locks.reads.keys.iter().for_each(|data_key| uses.note(date_ms, data_key));
    }

    /// Periodically sends the access stats of recently used keys to the range's other replicas. A lost message only makes eviction slightly
    /// less accurate.
    #[inline]
    pub(crate) fn maybe_send_access_stats(
        &mut self,
        now: Now,
        replica: &Replica<impl Engine>,
        scheduler: &mut Scheduler,
    ) {
        let Some(uses) = self.settings.state.uses.as_ref().filter(|_| now.mono >= self.next_access_report_at) else {
            return;
        };
        self.next_access_report_at = now.mono + Duration::from_millis(USES_TOLD_EVERY_MS);
        let (now_ms, raft) = (replica.corrected_wall_clock_ms(now), replica.raft());
        for keys in uses.take_untold().chunks(ACCESS_STATS_KEYS_MAX) {
            let accesses = keys.iter().filter_map(|key| Some((*key, uses.get(now_ms, *key)?)));
            let peers = Vec::from_iter(raft.configuration().members().into_iter().filter(|node| *node != raft.id()));
            send_access_stats(now_ms, accesses, &peers, scheduler);
        }
    }

    /// Merges key access stats from another node into this node's own. The keys may belong to any range.
    pub(crate) fn merge_access_stats(&self, now: Now, received: &Uses, replica: &Replica<impl Engine>) {
        let (Some(uses), now_ms) = (&self.settings.state.uses, replica.corrected_wall_clock_ms(now)) else { return };
        for ((key, idle_ms), count) in
            received.keys.iter().zip(&received.idle_ms).zip(&received.counts).take(ACCESS_STATS_KEYS_MAX)
        {
            uses.merge(now_ms, KeyHash(*key), Use { at_ms: received.now_ms.saturating_sub(*idle_ms), count: *count });
        }
    }
}

/// Tells the replicas on the nodes `to` when and how often keys were accessed, so that a new leader can use this for eviction. Pass at most
/// [`ACCESS_STATS_KEYS_MAX`] keys.
pub(crate) fn send_access_stats(
    now_ms: u64,
    accesses: impl Iterator<Item = (KeyHash, Use)>,
    to: &[NodeId],
    scheduler: &mut Scheduler,
) {
    if to.is_empty() {
        return;
    }
    let mut uses = Uses { now_ms, ..Uses::default() };
    for (key, Use { at_ms, count }) in accesses {
        uses.keys.push(key.0);
        uses.idle_ms.push(now_ms.saturating_sub(at_ms));
        uses.counts.push(count);
    }
    let body = USES.encode(&uses);
    to.iter().for_each(|to| scheduler.push_output(Output::Send { to: *to, method: USES.number, body: body.clone() }));
}
