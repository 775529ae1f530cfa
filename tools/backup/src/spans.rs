//! Reads selected key spans from a backup, skipping the chunk files outside those spans.
//!
//! The chunks are found by a binary search over their first keys, of which the manifest stores a prefix. If that prefix is too short to
//! decide, or an older release wrote no prefixes, the search reads the chunk itself.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use crate::error::StoreError;
use crate::manifest::{CHUNK_FIRST_KEY_BYTES_MAX, RangeBackup};
use crate::read::chunk_bytes_max;
use crate::read_ahead::{READ_AHEAD_BYTES_MAX, read_files_in_order};
use crate::store::Store;

/// The first keys of a range's chunks.
struct ChunkFirstKeys<'a> {
    store: &'a Store,
    range: &'a RangeBackup,
    known: Vec<Option<Vec<u8>>>,
    read_bytes: u64,
}

impl ChunkFirstKeys<'_> {
    /// Counts the backup chunks whose first key is less than `key`, by binary search.
    fn count_chunks_before(&mut self, key: &[u8]) -> Result<usize, StoreError> {
        let (mut low, mut high) = (0, self.known.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.chunk_begins_before(middle, key)? { low = middle + 1 } else { high = middle }
        }
        Ok(low)
    }

    fn chunk_begins_before(&mut self, at: usize, key: &[u8]) -> Result<bool, StoreError> {
        let decides = |start: &&Vec<u8>| start.len() != CHUNK_FIRST_KEY_BYTES_MAX || !key.starts_with(start);
        if let Some(start) = self.known[at].as_ref().filter(decides) {
            return Ok(start[..] < *key);
        }
        let id = &self.range.chunks[at];
        let chunk = self.store.get_chunk_with_limit(id, chunk_bytes_max(self.range).max(READ_AHEAD_BYTES_MAX))?;
        let mut first = None;
        for (key, value) in self.store.parse_chunk_records(id, &chunk)? {
            self.read_bytes += (key.len() + value.len()) as u64;
            first = first.or(Some(key));
        }
        Ok(self.known[at].insert(first.unwrap_or_default().to_vec())[..] < *key)
    }
}

impl Store {
    /// Passes a range's backed-up records within `spans` to `take`, in key order. Returns the number of record bytes read, including those
    /// outside the spans.
    ///
    /// # Errors
    ///
    /// A chunk is missing or damaged, or `take` has failed.
    pub fn read_spans<E: From<StoreError>>(
        &self,
        range: &RangeBackup,
        spans: &[Range<Bytes>],
        mut take: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<u64, E> {
        let own = range.spans().map_err(|why| self.damaged_file_error("", why))?;
        let known = (0..range.chunks.len()).map(|at| hex::decode(range.starts.get(at)?).ok()).collect();
        let (mut starts, mut needed) = (ChunkFirstKeys { store: self, range, known, read_bytes: 0 }, BTreeSet::new());
        let spans = Vec::from_iter(
            spans.iter().filter(|span| own.iter().any(|own| own.start < span.end && span.start < own.end)),
        );
        for span in &spans {
            needed.extend(
                starts.count_chunks_before(&span.start)?.saturating_sub(1)..starts.count_chunks_before(&span.end)?,
            );
        }
        let mut read_bytes = starts.read_bytes;
        read_files_in_order(
            &Vec::from_iter(needed.into_iter().map(|at| range.chunks[at])),
            chunk_bytes_max(range),
            |id, bytes_max| self.get_chunk_with_limit(id, bytes_max),
            |id, chunk| {
                for (key, value) in self.parse_chunk_records(id, &chunk)? {
                    read_bytes += (key.len() + value.len()) as u64;
                    if spans.iter().any(|span| span.start <= *key && *key < span.end) {
                        take(key, value)?;
                    }
                }
                Ok::<_, E>(ControlFlow::Continue(()))
            },
        )?;
        Ok(read_bytes)
    }
}

#[cfg(test)]
mod tests {
    use dstore_storage::snapshot::Records;

    use super::*;
    use crate::files::AccessMode;
    use crate::location::StoreLocation;
    use crate::manifest::encode_chunk_first_key;

    #[test]
    fn a_span_is_found_with_whole_first_keys_with_cut_ones_and_without_any() {
        let scratch = tempfile::tempdir().unwrap();
        let store = Store::open(&StoreLocation::directory(scratch.path()), AccessMode::Adds).unwrap();
        for (prefix_bytes, has_starts, extra_chunks_max) in
            [(1, true, 2), (CHUNK_FIRST_KEY_BYTES_MAX, true, 13), (1, false, 13)]
        {
            let key = |number: u8| Bytes::from([vec![3; prefix_bytes], vec![number]].concat());
            let mut range =
                RangeBackup { spans: vec![["03", "04"].map(str::to_owned)], bytes: 1 << 20, ..RangeBackup::default() };
            for first in (0..200).step_by(4) {
                let mut chunk = Vec::new();
                for number in first..first + 4 {
                    Records::push(&mut chunk, &key(number), b"");
                }
                range.chunks.push(store.put_chunk(&chunk).unwrap().0);
                range.starts.extend(has_starts.then(|| encode_chunk_first_key(&key(first))));
            }
            for (start, end) in [(0, 1), (3, 5), (4, 8), (77, 130), (199, 255), (200, 255)] {
                let mut found = Vec::new();
                let read = store.read_spans::<StoreError>(&range, &[key(start)..key(end)], |key, _| {
                    found.push(key[prefix_bytes]);
                    Ok(())
                });
                assert_eq!(found, Vec::from_iter(start..end.min(200)));
                assert!(read.unwrap() as usize / (prefix_bytes + 1) <= found.len() + 4 * extra_chunks_max);
            }
        }
    }
}
