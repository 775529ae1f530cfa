//! [`Logs`]: archives the logs of several ranges from one [`Point`] to the next, through splits and merges.
//!
//! A point names only the ranges that exist at its moment. The logs name the others: an entry that splits names the child, and one that merges
//! names the absorbed range and its last entry that matters.

use std::collections::BTreeSet;

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use dstore_range::Entry;
use dstore_storage::snapshot::Records;

use crate::archive::Sequence;
use crate::point::{Indexes, Point, absorbed_by, advance};

/// Gives the entries of a range that follow an index, as `KV.BACKUP ENTRIES` does.
pub(crate) type Fetch<'a> = dyn FnMut(&mut Sequence, (u64, u64)) -> anyhow::Result<Bytes> + 'a;

/// See the [module](self). After a failure it goes on with any later point.
#[derive(Debug)]
pub(crate) struct Logs {
    pub(crate) sequence: Sequence,
    /// The ranges that exist at the end of the sequence, and their last entries in it.
    reached: Indexes,
    /// The same at its last point.
    pointed: Indexes,
}

impl Logs {
    pub(crate) fn new(sequence: Sequence, backup: Point) -> Logs {
        Logs { sequence, pointed: backup.indexes.clone(), reached: backup.indexes }
    }

    /// Archives all entries up to a point.
    pub(crate) fn reach(&mut self, point: &Point, fetch: &mut Fetch<'_>) -> anyhow::Result<()> {
        let next = |reached: &Indexes| {
            point.indexes.iter().find(|(range, index)| reached.get(range).is_some_and(|last| last < index))
        };
        while let Some((&range, &index)) = next(&self.reached) {
            self.reach_in((range, index), &mut BTreeSet::new(), fetch)?;
        }
        ensure!(self.reached.keys().eq(point.indexes.keys()), "its logs do not lead to the ranges that it has");
        Ok(())
    }

    /// Archives a range up to an index. The ranges in `waiting` absorb it, one through the other.
    fn reach_in(
        &mut self,
        (range, goal): (u64, u64),
        waiting: &mut BTreeSet<u64>,
        fetch: &mut Fetch<'_>,
    ) -> anyhow::Result<()> {
        ensure!(waiting.insert(range), "its logs say that range {range} absorbs itself");
        while let Some(&after) = self.reached.get(&range).filter(|last| **last < goal) {
            let entries = fetch(&mut self.sequence, (range, after))?;
            ensure!(!entries.is_empty(), "it sent no entry of range {range}");
            let wanted = usize::try_from(goal - after).unwrap_or(usize::MAX);
            for (index, payload) in Records::parse(&entries).map_err(anyhow::Error::msg)?.take(wanted) {
                let at = (range, u64::from_be_bytes(index.try_into()?));
                let entry = (!payload.is_empty()).then(|| Entry::decode(&entries.slice_ref(payload))).transpose()?;
                if let Some(right) = entry.as_ref().and_then(absorbed_by) {
                    self.reach_in(right, waiting, fetch)?;
                }
                advance(&mut self.reached, at, entry.as_ref()).map_err(|why| anyhow!("in its logs, {why}"))?;
                self.sequence.add_entry(at, payload)?;
            }
        }
        waiting.remove(&range);
        Ok(())
    }

    /// Whether entries were added since the last point.
    pub(crate) fn has_grown(&self) -> bool {
        self.reached != self.pointed
    }

    /// Archives the point that was reached. It may get more entries than its node has applied: those change no data.
    pub(crate) fn add_point(&mut self, at_ms: u64) -> anyhow::Result<()> {
        // The clocks of nodes differ.
        let at_ms = at_ms.max(self.sequence.archive.covered_ms() + 1);
        self.pointed = self.reached.clone();
        Ok(self.sequence.add_point(&Point { at_ms, indexes: self.reached.clone() })?)
    }
}
