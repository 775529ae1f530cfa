//! [`Sorter`]: an external sort, for long writes that must order more data than fits into their memory.
//!
//! Its entries spill to the [`Overflow`] as a generation that no head names, so they are never logged.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_storage::layout::collection;
use dstore_storage::layout::key::{self, KeyBuf};
use dstore_storage::{Direction, join};

use crate::eval::evaluation::Evaluation;
use crate::eval::overflow::{CHANGE_OVERHEAD_BYTES, Overflow};
use crate::eval::stop::Stop;

/// See the [module](self).
pub(crate) struct Sorter<'a> {
    overflow: &'a dyn Overflow,
    /// The name of its generation. All keys in `buffer` begin with it.
    prefix: Vec<u8>,
    buffer: Vec<(Bytes, Bytes)>,
    buffer_bytes: usize,
    has_spilled: bool,
}

impl<'a> Sorter<'a> {
    /// An empty sorter, which uses up a version.
    pub(crate) fn new(evaluation: &mut Evaluation<'_>, overflow: &'a dyn Overflow) -> Sorter<'a> {
        let prefix = collection::generation(evaluation.next_version()).prefix(&key::encode_buf(0, b""));
        Sorter { overflow, prefix, buffer: Vec::new(), buffer_bytes: 0, has_spilled: false }
    }

    /// Adds an entry. No other entry may have the same key.
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) {
        let mut entry = join(&[&self.prefix, key, value]);
        self.buffer_bytes += entry.len() + CHANGE_OVERHEAD_BYTES;
        self.buffer.push((entry.split_to(self.prefix.len() + key.len()), entry));
        if self.buffer_bytes >= self.overflow.buffer_bytes_max() {
            self.spill();
        }
    }

    /// Spills entries that are sorted already. They replace spilled entries with the same keys.
    pub(crate) fn spill_run<'e>(&mut self, entries: impl Iterator<Item = (KeyBuf, &'e [u8])>) {
        self.overflow.spill(&mut entries.map(|(key, value)| {
            let mut entry = join(&[&self.prefix, &key, value]);
            (entry.split_to(self.prefix.len() + key.len()), entry)
        }));
        self.has_spilled = true;
    }

    /// See [`Overflow::buffer_bytes_max`].
    pub(crate) fn buffer_bytes_max(&self) -> usize {
        self.overflow.buffer_bytes_max()
    }

    pub(crate) fn has_spilled(&self) -> bool {
        self.has_spilled
    }

    fn spill(&mut self) {
        self.buffer.sort_unstable();
        self.overflow.spill(&mut self.buffer.drain(..));
        self.buffer_bytes = 0;
        self.has_spilled = true;
    }

    /// Visits the key and the value of each entry, in the order of the keys.
    pub(crate) fn each(
        mut self,
        direction: Direction,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        if !self.has_spilled {
            self.buffer.sort_unstable();
            if direction == Direction::Backward {
                self.buffer.reverse();
            }
            return self.buffer.into_iter().try_for_each(|(key, value)| visit(&key[self.prefix.len()..], &value));
        }
        self.spill();
        let (end, mut result) = (key::prefix_successor(&self.prefix).expect("it begins with tag 0x03"), Ok(()));
        self.overflow.scan(&self.prefix[..]..&end[..], direction, &mut |key, value| {
            result = visit(&key[self.prefix.len()..], value);
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result
    }
}
