//! Reads and verifies the records of backups. Records are stored in files called chunks, and no record is delivered before its chunk's hash
//! is checked.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use dstore_storage::snapshot::{Records, SpanSum};

use crate::chunk::ChunkId;
use crate::compression::COMPRESSED_FILE_BYTES_MAX;
use crate::error::StoreError;
use crate::manifest::{Manifest, RangeBackup};
use crate::read_ahead::read_files_in_order;
use crate::store::Store;

/// The totals of a successful verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VerificationTotals {
    /// The number of chunks that were verified.
    pub chunks: usize,
    /// Total size of the keys and values in the chunks.
    pub bytes: u64,
    /// The number of archived log files that were verified.
    pub log_files: usize,
}

/// An upper bound on the size of a range's chunks: all its records with their length fields, plus the overhead of compression.
pub(crate) fn chunk_bytes_max(range: &RangeBackup) -> u64 {
    let bytes = range.records.saturating_mul(8).saturating_add(range.bytes);
    bytes.saturating_add(bytes / 128).min(COMPRESSED_FILE_BYTES_MAX)
}

impl Store {
    /// Passes the records of a range to `take`, in order. Verifies each chunk before using its records, and the range's checksum at the
    /// end.
    ///
    /// # Errors
    ///
    /// A chunk is missing or damaged, the records do not match the manifest's totals and checksum, or `take` has failed.
    pub fn read_range_records<E: From<StoreError>>(
        &self,
        range: &RangeBackup,
        mut take: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut sum = SpanSum::default();
        read_files_in_order(
            &range.chunks,
            chunk_bytes_max(range),
            |id, bytes_max| self.get_chunk_with_limit(id, bytes_max),
            |id, chunk| {
                for (key, value) in self.parse_chunk_records(id, &chunk)? {
                    sum.add(key, value);
                    take(key, value)?;
                }
                Ok::<_, E>(ControlFlow::Continue(()))
            },
        )?;
        if sum != range.record_totals_and_checksum() {
            let why =
                format!("the records of range {} are {sum}, not {}", range.range, range.record_totals_and_checksum());
            return Err(self.damaged_file_error("", why).into());
        }
        Ok(())
    }

    pub(crate) fn parse_chunk_records<'a>(&self, id: &ChunkId, chunk: &'a [u8]) -> Result<Records<'a>, StoreError> {
        Records::parse(chunk).map_err(|why| self.damaged_file_error("", format!("chunk {id} has {why}")))
    }

    /// Verifies all chunks of the backups with these names and manifests, and all archived logs. Calls `show` with the number of chunks read so far and their total.
    ///
    /// # Errors
    ///
    /// A chunk or log file is missing or damaged, or the totals of a manifest do not match its chunks.
    pub fn verify_chunks_and_logs(
        &self,
        (names, backups): (&[String], &[Manifest]),
        mut show: impl FnMut(usize, usize),
    ) -> Result<VerificationTotals, StoreError> {
        let mut contents: BTreeMap<ChunkId, (u64, u64)> = BTreeMap::new();
        let all = backups.iter().flat_map(Manifest::chunks);
        contents.extend(all.map(|id| (*id, (0, 0))));
        let count = contents.len();
        let (ids, mut done): (Vec<ChunkId>, _) = (contents.keys().copied().collect(), 0);
        let bytes_max = backups.iter().flat_map(|backup| &backup.ranges).map(chunk_bytes_max).max().unwrap_or(0);
        read_files_in_order(
            &ids,
            bytes_max,
            |id, bytes_max| self.get_chunk_with_limit(id, bytes_max),
            |id, chunk| {
                let mut content = (0, 0);
                for (key, value) in self.parse_chunk_records(id, &chunk)? {
                    content = (content.0 + 1, content.1 + (key.len() + value.len()) as u64);
                }
                contents.insert(*id, content);
                done += 1;
                show(done, count);
                Ok::<_, StoreError>(ControlFlow::Continue(()))
            },
        )?;
        for range in backups.iter().flat_map(|backup| &backup.ranges) {
            let (records, bytes) = range
                .chunks
                .iter()
                .map(|id| contents[id])
                .fold((0, 0), |sum, chunk| (sum.0 + chunk.0, sum.1 + chunk.1));
            if (records, bytes) != (range.records, range.bytes) {
                let why = format!(
                    "range {} of a backup has {records} records with {bytes} bytes, not {} with {}",
                    range.range, range.records, range.bytes
                );
                return Err(self.damaged_file_error("", why));
            }
        }
        let bytes = contents.values().map(|(_, bytes)| bytes).sum();
        let log_files = self.verify_logs(&self.backups_with_archive(names, backups)?)?;
        Ok(VerificationTotals { chunks: count, bytes, log_files })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::AccessMode;
    use crate::location::StoreLocation;
    use crate::read_ahead::READ_AHEAD_BYTES_MAX;

    #[test]
    fn a_huge_chunk_is_read_only_if_the_backup_is_as_large() {
        let scratch = tempfile::tempdir().unwrap();
        let store = Store::open(&StoreLocation::directory(scratch.path()), AccessMode::Adds).unwrap();
        let (value, mut chunk, mut sum) = (vec![7; READ_AHEAD_BYTES_MAX as usize], Vec::new(), SpanSum::default());
        Records::push(&mut chunk, b"key", &value);
        sum.add(b"key", &value);
        let (SpanSum { records, bytes, crc32c }, chunks) = (sum, vec![store.put_chunk(&chunk).unwrap().0]);
        let range = RangeBackup { records, bytes, crc32c, chunks, ..RangeBackup::default() };
        let read = |range: &RangeBackup| store.read_range_records::<StoreError>(range, |_, _| Ok(()));
        read(&range).unwrap();
        assert!(read(&RangeBackup { bytes: 1000, ..range }).unwrap_err().is_too_large());
    }
}
