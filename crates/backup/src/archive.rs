//! The archived log: what was written after a backup, so that a cluster can be restored as it was at any time.
//!
//! ```text
//! DIR/log/CLUSTER/RANGE/INDEX-WRITER   the entries behind INDEX, in frames
//!
//! frame   0        4        8                    16
//!        +--------+--------+--------------------+---------------------------------+
//!        | bytes  | CRC32C | covered until, ms  | entries, compressed by Zstandard |
//!        | of 4.. | of 8.. |                    |                                  |
//!        +--------+--------+--------------------+---------------------------------+
//! ```
//!
//! All numbers are little-endian. Entries are records: the key is the index (u64, big endian), the value the payload of the log entry
//! (`docs/internals/node.md`), empty for entries without effects.
//!
//! In a directory, each frame is synced before the next one is written, so an interruption can only leave the last one incomplete. A file in a
//! bucket cannot grow: it is written anew, with the frames of some seconds more each time.
//!
//! WRITER is a random number for each process that archives. The next file of the same one begins where its last one ended. Others may archive
//! the same entries at the same time.

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Instant;

use dstore_storage::snapshot::Records;

use crate::ahead::in_order;
use crate::error::{StoreError, at};
use crate::files::{Files, Listed, now_ms, unique};
use crate::manifest::{Manifest, RangeBackup};
use crate::store::{COMPRESSION_LEVEL, Store};

const LOG: &str = "log";
/// A file is followed by another one from this size on.
const FILE_BYTES: usize = 4 << 20;
/// Maximum size of a frame. Above that of the largest entry.
const FRAME_BYTES_MAX: usize = 1 << 30;
const HEADER_BYTES: usize = 8;
/// A process that archives writes at least every few seconds. If it did not for so long, it has ended.
const ABANDONED_AFTER_MS: u64 = 60 * 60_000;

/// Appends to the archived log of a range.
#[derive(Debug)]
pub(crate) struct Archive {
    files: Arc<dyn Files>,
    directory: String,
    writer: u64,
    /// The newest file.
    name: String,
    content: Vec<u8>,
    /// How much of it is stored, and since when.
    stored: usize,
    stored_at: Option<Instant>,
}

impl Archive {
    /// The archive of a range. Nothing is written yet.
    pub(crate) fn new(files: Arc<dyn Files>, cluster: &str, range: u64) -> Archive {
        let (directory, name) = (directory(cluster, range), String::new());
        Archive { files, directory, writer: unique(), name, content: Vec::new(), stored: 0, stored_at: None }
    }

    /// Adds entries that follow the entry `after`. With them, everything is archived that was acknowledged until `covered_ms`.
    pub(crate) fn append(&mut self, after: u64, covered_ms: u64, entries: &[u8]) -> Result<(), StoreError> {
        if self.content.len() >= FILE_BYTES {
            self.store()?;
            (self.name, self.content, self.stored) = (String::new(), Vec::new(), 0);
        }
        if self.name.is_empty() {
            self.name = format!("{}/{after:020}-{:016x}", self.directory, self.writer);
        }
        let compressed = zstd::bulk::compress(entries, COMPRESSION_LEVEL);
        let compressed = compressed.map_err(at("write", &self.files.shown(&self.name)))?;
        let mut frame = vec![0; HEADER_BYTES];
        frame.extend_from_slice(&covered_ms.to_le_bytes());
        frame.extend_from_slice(&compressed);
        let length = u32::try_from(frame.len() - 4).expect("a node hands out a few megabytes at a time");
        frame[..4].copy_from_slice(&length.to_le_bytes());
        let crc = crc32c::crc32c(&frame[HEADER_BYTES..]);
        frame[4..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
        self.content.extend_from_slice(&frame);
        if self.stored_at.is_none_or(|at| at.elapsed() >= self.files.extend_interval()) { self.store() } else { Ok(()) }
    }

    /// Stores what was added, durably.
    pub(crate) fn store(&mut self) -> Result<(), StoreError> {
        if !self.is_stored() {
            self.files.extend(&self.name, &self.content, self.stored)?;
            (self.stored, self.stored_at) = (self.content.len(), Some(Instant::now()));
        }
        Ok(())
    }

    /// Whether everything is stored that was added.
    pub(crate) fn is_stored(&self) -> bool {
        self.stored == self.content.len()
    }
}

fn directory(cluster: &str, range: u64) -> String {
    format!("{LOG}/{cluster}/{range}")
}

/// A file of an archive.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LogFile {
    /// The index behind which it begins.
    after: u64,
    writer: String,
    name: String,
    changed_ms: u64,
}

impl LogFile {
    fn parse(file: Listed) -> Option<LogFile> {
        let (after, writer) = file.last_part().split_once('-')?;
        Some(LogFile {
            after: after.parse().ok()?,
            writer: writer.to_owned(),
            changed_ms: file.changed_ms,
            name: file.name,
        })
    }
}

/// The files of an archive in order: those with entries behind an index, and the others. The newest file of a writer is always among the first,
/// because it may still grow.
fn files_in(files: &dyn Files, directory: &str, index: u64) -> Result<(Vec<LogFile>, Vec<LogFile>), StoreError> {
    let mut found: Vec<LogFile> = files.list(directory)?.into_iter().filter_map(LogFile::parse).collect();
    found.sort();
    // Where the next file of each writer begins, from behind.
    let (mut next, mut needed, mut past) = (BTreeMap::new(), Vec::new(), Vec::new());
    for file in found.into_iter().rev() {
        let next = next.insert(file.writer.clone(), file.after);
        if next.is_some_and(|next| next <= index) { past.push(file) } else { needed.push(file) }
    }
    needed.reverse();
    Ok((needed, past))
}

/// Takes the next frame from a file: the time that it covers, and its entries. None at the end, also if an interruption has left it incomplete.
fn next_frame(file: &mut &[u8]) -> Result<Option<(u64, Vec<u8>)>, String> {
    let Some((header, rest)) = file.split_first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let [bytes, crc] = [0, 4].map(|at| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes")));
    let Some((frame, rest)) = rest.split_at_checked((bytes as usize).saturating_sub(4)) else { return Ok(None) };
    let Some((covered, entries)) = frame.split_first_chunk::<8>() else { return Ok(None) };
    if crc32c::crc32c(frame) != crc {
        // After a loss of power, the last one may have its length, but not its content.
        return if rest.is_empty() { Ok(None) } else { Err("a frame does not match its checksum".to_owned()) };
    }
    *file = rest;
    let mut records = Vec::new();
    let decoder = zstd::Decoder::new(entries).map(|decoder| decoder.take(FRAME_BYTES_MAX as u64));
    let decoded = decoder.and_then(|mut decoder| decoder.read_to_end(&mut records));
    decoded.map(|_| Some((u64::from_le_bytes(*covered), records))).map_err(|error| error.to_string())
}

impl Store {
    /// Passes the archived log entries that follow a backup to `take`, in order, until it breaks, or everything is there that was acknowledged
    /// until a date. Returns the date until which everything is archived, in milliseconds; 0 if nothing is.
    ///
    /// # Errors
    ///
    /// A file cannot be read, entries are missing between others, or `take` has failed.
    pub fn read_log<E: From<StoreError>>(
        &self,
        backup: (&Manifest, &RangeBackup),
        until_ms: u64,
        mut take: impl FnMut(&[u8]) -> Result<ControlFlow<()>, E>,
    ) -> Result<u64, E> {
        let (manifest, range) = backup;
        let (files, _) = files_in(self.files(), &directory(&manifest.cluster, range.range), range.index)?;
        let (mut last, mut covered_ms) = (range.index, 0);
        let read =
            |file: &LogFile| Ok::<_, StoreError>((file.after, file.name.clone(), self.files().read(&file.name)?));
        in_order(&files, read, |(after, name, content)| {
            let damaged = |why: String| E::from(self.damaged(&name, why));
            if after > last {
                let path = self.files().shown(&name);
                return Err(StoreError::NotArchived { last, covered_ms, after, path }.into());
            }
            let content = content.unwrap_or_default();
            let mut rest = &content[..];
            while let Some((covered, entries)) = next_frame(&mut rest).map_err(damaged)? {
                for (key, payload) in Records::parse(&entries).map_err(damaged)? {
                    let index = key.try_into().map(u64::from_be_bytes);
                    let index = index.map_err(|_| damaged("an entry has no index".to_owned()))?;
                    if index > last + 1 {
                        return Err(damaged(format!("entry {index} follows entry {last}")));
                    }
                    // Two processes may have archived the same entries.
                    if index == last + 1 {
                        last = index;
                        if take(payload)?.is_break() {
                            covered_ms = covered.max(covered_ms);
                            return Ok(ControlFlow::Break(()));
                        }
                    }
                }
                covered_ms = covered.max(covered_ms);
                if covered_ms >= until_ms {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(covered_ms)
    }

    /// Removes archived entries that no backup needs.
    pub(crate) fn thin_log(&self, backups: &[Manifest]) -> Result<(), StoreError> {
        // The entry behind which the log of each range is needed.
        let mut needed: BTreeMap<String, u64> = BTreeMap::new();
        for backup in backups {
            for range in &backup.ranges {
                let index = needed.entry(directory(&backup.cluster, range.range)).or_insert(range.index);
                *index = range.index.min(*index);
            }
        }
        for cluster in self.files().list(LOG)? {
            for range in self.files().list(&cluster.name)? {
                // The log of a cluster without a backup is not needed.
                let index = needed.get(&range.name).copied().unwrap_or(u64::MAX);
                let (needed_files, past) = files_in(self.files(), &range.name, index)?;
                past.iter().try_for_each(|file| self.files().remove(&file.name))?;
                for file in needed_files.iter().filter(|file| file.changed_ms + ABANDONED_AFTER_MS < now_ms()) {
                    if self.last_in(file)? <= index {
                        self.files().remove(&file.name)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// The index of the last entry in a file.
    fn last_in(&self, file: &LogFile) -> Result<u64, StoreError> {
        let (content, mut last) = (self.files().read(&file.name)?.unwrap_or_default(), file.after);
        let (damaged, mut rest) = (|why| self.damaged(&file.name, why), &content[..]);
        while let Some((_, entries)) = next_frame(&mut rest).map_err(damaged)? {
            let index = Records::parse(&entries).map_err(damaged)?.last().and_then(|(key, _)| key.try_into().ok());
            last = index.map_or(last, u64::from_be_bytes);
        }
        Ok(last)
    }

    /// Reads all files of the archived logs. Returns their number.
    ///
    /// # Errors
    ///
    /// One cannot be read, or is damaged.
    pub(crate) fn verify_logs(&self) -> Result<usize, StoreError> {
        let files = self.files().list_below(LOG)?;
        let check = |file: &Listed| {
            let content = self.files().read(&file.name)?.unwrap_or_default();
            let mut rest = &content[..];
            while let Some((_, entries)) = next_frame(&mut rest).map_err(|why| self.damaged(&file.name, why))? {
                Records::parse(&entries).map_err(|why| self.damaged(&file.name, why))?;
            }
            Ok::<_, StoreError>(())
        };
        in_order(&files, check, |()| Ok::<_, StoreError>(ControlFlow::Continue(())))?;
        Ok(files.len())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::files::Use;
    use crate::manifest::FORMAT;
    use crate::place::Place;

    fn open(path: &Path) -> (Store, Arc<dyn Files>) {
        let place = Place::Directory(path.to_owned());
        (Store::open(&place, Use::Adds).unwrap(), place.open(false).unwrap())
    }

    fn entries(indexes: std::ops::Range<u64>) -> Vec<u8> {
        let mut entries = Vec::new();
        indexes
            .for_each(|index| Records::push(&mut entries, &index.to_be_bytes(), format!("entry {index}").as_bytes()));
        entries
    }

    fn backup(index: u64) -> Manifest {
        let range = RangeBackup { range: 1, index, ..RangeBackup::default() };
        Manifest { format: FORMAT, began_ms: 0, cluster: "c".to_owned(), ranges: vec![range] }
    }

    /// Until when the log behind an entry is there, and the numbers of entries.
    fn read(store: &Store, index: u64) -> Result<(u64, Vec<String>), StoreError> {
        let manifest = backup(index);
        let mut found = Vec::new();
        let covered = store.read_log((&manifest, &manifest.ranges[0]), u64::MAX, |payload| {
            found.push(String::from_utf8_lossy(&payload[6..]).into_owned());
            Ok::<_, StoreError>(ControlFlow::Continue(()))
        })?;
        Ok((covered, found))
    }

    #[test]
    fn what_follows_a_backup_is_read_whoever_has_archived_it() {
        let scratch = tempfile::tempdir().unwrap();
        let (store, files) = open(scratch.path());
        assert_eq!(read(&store, 3).unwrap(), (0, vec![]));
        let mut archive = Archive::new(files.clone(), "c", 1);
        archive.append(3, 100, &entries(4..6)).unwrap();
        archive.append(5, 200, &entries(6..8)).unwrap();
        // Another process has begun later, and both went on.
        let mut other = Archive::new(files.clone(), "c", 1);
        other.append(5, 300, &entries(6..10)).unwrap();
        archive.append(7, 250, &entries(8..9)).unwrap();
        assert_eq!(read(&store, 3).unwrap(), (300, (4..10).map(|index| index.to_string()).collect()));
        assert_eq!(read(&store, 8).unwrap(), (300, vec!["9".to_owned()]));
        assert_eq!(read(&store, 9).unwrap(), (300, vec![]));
        // One has ended early. What the other one has archived since is found, although its file begins before the second one's.
        let mut early = Archive::new(files.clone(), "c", 1);
        early.append(7, 300, &entries(8..9)).unwrap();
        assert_eq!(read(&store, 7).unwrap().1, ["8", "9"]);
        assert!(
            matches!(read(&store, 1), Err(StoreError::NotArchived { last: 1, after: 3, .. })),
            "the entries 2 and 3 are missing"
        );
    }

    #[test]
    fn an_interruption_costs_the_last_frame_only() {
        let scratch = tempfile::tempdir().unwrap();
        let (store, files) = open(scratch.path());
        let mut archive = Archive::new(files.clone(), "c", 1);
        archive.append(0, 100, &entries(1..3)).unwrap();
        let (path, bytes) = (files.shown(&archive.name), archive.stored);
        archive.append(2, 200, &entries(3..5)).unwrap();
        let whole = fs::read(&path).unwrap();
        for length in bytes..whole.len() {
            fs::write(&path, &whole[..length]).unwrap();
            assert_eq!(read(&store, 0).unwrap(), (100, vec!["1".to_owned(), "2".to_owned()]), "{length} bytes");
        }
        Archive::new(files.clone(), "c", 1).append(2, 300, &entries(3..4)).unwrap();
        assert_eq!(read(&store, 0).unwrap().1.len(), 3);
    }

    #[test]
    fn damage_before_the_last_frame_is_no_interruption() {
        let scratch = tempfile::tempdir().unwrap();
        let (store, files) = open(scratch.path());
        let mut archive = Archive::new(files.clone(), "c", 1);
        archive.append(0, 100, &entries(1..3)).unwrap();
        let first = archive.stored;
        archive.append(2, 200, &entries(3..5)).unwrap();
        let path = files.shown(&archive.name);
        let mut content = fs::read(&path).unwrap();
        content[first - 1] ^= 1;
        fs::write(&path, &content).unwrap();
        assert!(matches!(read(&store, 0), Err(StoreError::Damaged { .. })));
        assert!(matches!(store.verify_logs(), Err(StoreError::Damaged { .. })));
    }

    #[test]
    fn only_what_no_backup_needs_is_removed() {
        let scratch = tempfile::tempdir().unwrap();
        let (store, files) = open(scratch.path());
        for (cluster, after) in [("c", 0), ("c", 2), ("c", 4), ("lost", 0), ("lost", 2)] {
            Archive::new(files.clone(), cluster, 1).append(after, after, &entries(after + 1..after + 3)).unwrap();
        }
        let backups = [backup(3), backup(5)];
        store.thin_log(&backups).unwrap();
        assert_eq!(files.list_below(LOG).unwrap().len(), 5, "all may still grow");
        for file in files.list_below(LOG).unwrap() {
            let file = fs::File::options().append(true).open(files.shown(&file.name)).unwrap();
            file.set_modified(SystemTime::now() - Duration::from_secs(7200)).unwrap();
        }
        store.thin_log(&backups).unwrap();
        assert_eq!(files.list_below(LOG).unwrap().len(), 2);
        assert_eq!(read(&store, 3).unwrap().1, ["4", "5", "6"]);
        assert!(read(&store, 1).is_err());
    }
}
