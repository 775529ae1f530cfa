//! [`CrossRangeCounts`]: counts the commands that need several ranges. Each command is counted under a pair of ranges: the one with its
//! lowest key and the one with its highest key.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_storage::RangeId;
use dstore_wire::traffic::{Crossing, Traffic};
use dstore_wire::{Batch, Work};

use super::outbox::Outbox;

/// The most pairs of ranges that are counted separately. Further pairs count only in the total.
const RANGE_PAIRS_MAX: usize = 256;

/// The statistics on cross-range commands keep at most this many bytes of each sample key.
const REPORTED_KEY_BYTES_MAX: usize = 66;

/// The number of commands across ranges, in total and for each pair of ranges.
#[derive(Debug, Default)]
pub(super) struct CrossRangeCounts {
    commands: u64,
    by_ranges: BTreeMap<(RangeId, RangeId), Crossing>,
}

impl CrossRangeCounts {
    /// Counts a transaction's commands as traffic between the two ranges that own `first` and `last`, the lowest and highest key of one of
    /// its requests. `keys` is the number of keys that the transaction used, or 0 if unknown.
    pub(super) fn record_requests<'a>(
        &mut self,
        (first, last): (&[u8], &[u8]),
        all: impl Iterator<Item = &'a Batch>,
        keys: usize,
        outbox: &Outbox<'_>,
    ) {
        let Some(pair) =
            outbox.ranges.owner_of(first).zip(outbox.ranges.owner_of(last)).filter(|(left, right)| left != right)
        else {
            return;
        };
        // Add two for MULTI and EXEC, as the other command counters do.
        let count = |work: &Work| if let Work::Block { commands, .. } = work { commands.len() as u64 + 2 } else { 1 };
        let commands = all.flat_map(|batch| &batch.items).map(|item| count(&item.work)).sum();
        let (first, last, load) =
            (truncate_key_for_report(first), truncate_key_for_report(last), u64::max(commands, keys as u64));
        let crossing = Crossing { left: pair.0.0, right: pair.1.0, first, last, commands, load };
        self.commands += commands;
        if self.by_ranges.len() < RANGE_PAIRS_MAX || self.by_ranges.contains_key(&pair) {
            self.by_ranges.entry(pair).and_modify(|known| known.add(&crossing)).or_insert(crossing);
        }
    }

    /// Returns the counts since the last call, and resets them.
    pub(super) fn take(&mut self) -> Traffic {
        let CrossRangeCounts { commands, by_ranges } = std::mem::take(self);
        Traffic { crossing: commands, crossings: by_ranges.into_values().collect(), ..Traffic::default() }
    }
}

/// Shortens an encoded key to at most `REPORTED_KEY_BYTES_MAX` bytes for the statistics on cross-range commands. It also cuts the key's
/// name at its first zero byte, which begins an escape sequence or the terminator.
fn truncate_key_for_report(head: &[u8]) -> Bytes {
    let name = &head[..head.len().min(REPORTED_KEY_BYTES_MAX)];
    let end = name.iter().skip(2).position(|byte| *byte == 0).map_or(name.len(), |at| at + 2);
    Bytes::copy_from_slice(&name[..end])
}
