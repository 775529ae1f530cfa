//! [`Spool`] saves new Raft log entries in a temporary file while a backup runs, because the cluster may truncate its logs before the
//! backup finishes.
//!
//! The entries cannot go into the log archive yet: if the backup failed, there would be no snapshot to replay them on. After the backup,
//! the archiver reads from the spool first, and asks a node for whatever the spool lacks. So it is safe for a spool to miss entries, or to
//! stop at any time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use dstore_range::Entry;
use dstore_resp_client::{Client, Target};
use dstore_storage::scratch::{BlockAddress, ScratchStorage};
use dstore_storage::snapshot::Records;

use crate::connection::dial;
use crate::encryption::EncryptedScratch;
use crate::files::lock;
use crate::log_source::{ArchivedLogEnd, fetch_commit_position, fetch_log_entries, is_error_reply};
use crate::point::{INITIAL_LOG_INDEX, range_absorbed_by, range_created_by};

const LOG_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of batches of log entries that are buffered in the temporary file during a backup. It keeps the file's in-memory
/// index within about 100 MB.
const SPOOLED_BATCHES_MAX: usize = 1 << 20;
/// If a node returns fewer bytes of log entries than this, the spool assumes that it has reached the end of the log.
const FULL_LOG_FETCH_BYTES_MIN: usize = 64 << 10;
/// If the archiver copies all new log entries within this time, it has caught up with the cluster. The temporary file that buffered the
/// logs during the backup is then dropped.
const CAUGHT_UP_THRESHOLD: Duration = Duration::from_secs(5);
/// The file takes at most so many bytes, and a quarter of the free space.
const FILE_BYTES_MAX: u64 = 16 << 30;

/// Buffers log entries in a temporary file, from the start of a backup until the archiver has caught up.
/// `Spool::default()` buffers nothing.
#[derive(Debug, Default)]
pub struct Spool {
    storage: Option<Arc<dyn ScratchStorage>>,
    /// The current spool file. Dropping it stops the thread that fills it.
    file: RefCell<Option<Arc<Mutex<SpoolFile>>>>,
}

/// For each range, the position of the last log entry that was copied to the temporary file.
pub(crate) enum LastSpooledPositions {
    SingleRange(ArchivedLogEnd),
    Ranges {
        ends: BTreeMap<u64, ArchivedLogEnd>,
        /// For each range that a merge has absorbed, the log index at which it stopped taking writes. Later entries are
        /// not needed.
        seals: BTreeMap<u64, u64>,
    },
}

impl Spool {
    /// Creates a spool that buffers no log entries yet. Once started, it gets its file from `storage`.
    pub fn new(storage: Arc<dyn ScratchStorage>) -> Spool {
        Spool { storage: Some(storage), ..Spool::default() }
    }

    /// Discards any spooled entries, and starts a thread that copies the log entries after the positions `ends` into a new temporary file.
    pub(crate) fn start_spooling(
        &self,
        target: Target,
        cluster_id: &str,
        mut ends: LastSpooledPositions,
    ) -> std::io::Result<()> {
        let Some(storage) = &self.storage else { return Ok(()) };
        self.file.take();
        // The first entry would only find that there is no room, and not why.
        storage.create()?;
        let bytes_max = FILE_BYTES_MAX.min(storage.free_bytes() / 4);
        let file = Arc::new(Mutex::new(SpoolFile::new(storage.clone(), bytes_max)?));
        let (filled, cluster_id) = (Arc::downgrade(&file), cluster_id.to_owned());
        std::thread::spawn(move || {
            for address in target.addresses.iter().cycle().take_while(|_| spool_file_has_room(&filled)) {
                // The error is ignored: the backup and the archiver report failing nodes themselves.
                let _ = dial(&target, address).and_then(|client| ends.spool_from_node(client, &cluster_id, &filled));
                std::thread::sleep(LOG_POLL_INTERVAL);
            }
        });
        self.file.replace(Some(file));
        Ok(())
    }

    /// Takes the error, if any, that has stopped the copying of log entries to the temporary file.
    pub(crate) fn take_spooling_error(&self) -> Option<std::io::Error> {
        lock(self.file.borrow().as_ref()?).failure.take()
    }

    /// Reads log entries that follow `end` from the temporary file. Returns the position of the last entry read and the entries, or `None`
    /// if there are none. The caller must check that no disaster recovery has since removed these entries from the cluster's log.
    pub(crate) fn read_entries_after(&self, end: ArchivedLogEnd) -> Option<(ArchivedLogEnd, Bytes)> {
        lock(self.file.borrow().as_ref()?).read(end)
    }

    /// Drops the temporary file once the archiver no longer needs it. Called after each of the archiver's passes over the ranges' logs,
    /// with the time that the pass `took`. A quick pass means that the archiver has caught up. A full file is also dropped if the pass did
    /// not read from it.
    pub(crate) fn discard_if_caught_up(&self, took: Duration) {
        self.file.borrow_mut().take_if(|file| {
            let mut file = lock(file);
            let was_read = std::mem::take(&mut file.was_read);
            took < CAUGHT_UP_THRESHOLD || (file.is_full && !was_read)
        });
    }
}

fn spool_file_has_room(file: &Weak<Mutex<SpoolFile>>) -> bool {
    file.upgrade().is_some_and(|file| !lock(&file).is_full)
}

impl LastSpooledPositions {
    /// Builds the log positions after which entries are copied to the temporary file, for a cluster with several ranges. `indexes` maps
    /// each range id to a log index.
    pub(crate) fn from_log_indexes(indexes: &BTreeMap<u64, u64>) -> LastSpooledPositions {
        let ends = indexes.iter().map(|(&range, &index)| (range, ArchivedLogEnd { range, index, term: 0 })).collect();
        LastSpooledPositions::Ranges { ends, seals: BTreeMap::new() }
    }

    /// Copies log entries from one node into the temporary file. Stops when the connection fails, or when the file is full or has been
    /// dropped.
    fn spool_from_node(
        &mut self,
        mut client: Client,
        cluster_id: &str,
        file: &Weak<Mutex<SpoolFile>>,
    ) -> anyhow::Result<()> {
        ensure!(client.call_text(&["INFO", "all"])?.contains(cluster_id), "it belongs to another cluster");
        while spool_file_has_room(file) {
            let mut visited = 0;
            // A split gives the new range a higher id than its parent, so ascending order visits new ranges too.
            while let Some(end) = self.next_range_log_end(visited + 1) {
                self.spool_range_log(&mut client, end, file)
                    .or_else(|error| if is_error_reply(&error) { Ok(()) } else { Err(error) })?;
                visited = end.range;
            }
            std::thread::sleep(LOG_POLL_INTERVAL);
        }
        Ok(())
    }

    fn next_range_log_end(&self, range: u64) -> Option<ArchivedLogEnd> {
        match self {
            LastSpooledPositions::SingleRange(end) => Some(*end).filter(|end| end.range >= range),
            LastSpooledPositions::Ranges { ends, .. } => ends.range(range..).next().map(|(_, end)| *end),
        }
    }

    fn spool_range_log(
        &mut self,
        client: &mut Client,
        mut end: ArchivedLogEnd,
        file: &Weak<Mutex<SpoolFile>>,
    ) -> anyhow::Result<()> {
        let save = |end, term, piece: &[u8]| lock(&*file.upgrade().context("it has ended")?).append(end, term, piece);
        let (ends, seals) = match self {
            LastSpooledPositions::Ranges { ends, seals } => (ends, seals),
            LastSpooledPositions::SingleRange(end) => loop {
                let (_, piece) = fetch_log_entries(client, "LOG", *end, Duration::ZERO)?;
                *end = save(*end, end.term, &piece)?;
                if piece.len() < FULL_LOG_FETCH_BYTES_MIN {
                    return Ok(());
                }
            },
        };
        let goal = seals
            .get(&end.range)
            .map_or_else(|| fetch_commit_position(client, end).map(|tip| tip.index), |seal| Ok(*seal))?;
        while end.index < goal {
            let (term, piece) = fetch_log_entries(client, "ENTRIES", end, Duration::ZERO)?;
            end = save(end, term, &piece)?;
            ends.insert(end.range, end);
            for (_, payload) in Records::parse(&piece).map_err(anyhow::Error::msg)?.filter(|it| !it.1.is_empty()) {
                let entry = Entry::decode(&piece.slice_ref(payload))?;
                seals.extend(range_absorbed_by(&entry));
                ends.extend(
                    range_created_by(&entry)
                        .map(|range| (range, ArchivedLogEnd { range, index: INITIAL_LOG_INDEX, term: 0 })),
                );
            }
        }
        if seals.remove(&end.range).is_some() {
            ends.remove(&end.range);
        }
        Ok(())
    }
}

/// An append-only temporary file with batches of log entries, one batch for each reply of a node.
#[derive(Debug)]
struct SpoolFile {
    file: EncryptedScratch,
    /// Where each batch of log entries lies in the file, by range id and the index of the batch's last entry.
    batches: BTreeMap<(u64, u64), EntryBatch>,
    bytes_max: u64,
    is_full: bool,
    failure: Option<std::io::Error>,
    /// Whether the archiver has read from this file during its current pass over the ranges' logs. A full file is dropped after a pass that
    /// did not read it.
    was_read: bool,
}

#[derive(Debug)]
struct EntryBatch {
    /// The index of the log entry that precedes this batch of entries.
    after: u64,
    term: u64,
    address: BlockAddress,
}

impl SpoolFile {
    fn new(storage: Arc<dyn ScratchStorage>, bytes_max: u64) -> std::io::Result<SpoolFile> {
        Ok(SpoolFile {
            file: EncryptedScratch::new(storage)?,
            batches: BTreeMap::new(),
            bytes_max,
            is_full: false,
            failure: None,
            was_read: false,
        })
    }

    /// Appends to the file a range's log entries that follow the position `end`. Returns the position of the last appended entry.
    fn append(&mut self, end: ArchivedLogEnd, term: u64, entries: &[u8]) -> anyhow::Result<ArchivedLogEnd> {
        let count = Records::parse(entries).map_err(anyhow::Error::msg)?.count() as u64;
        ensure!(count > 0, "it sent no entry");
        ensure!(!self.is_full, "the spool is full");
        let bytes_max = if self.batches.len() < SPOOLED_BATCHES_MAX { self.bytes_max } else { 0 };
        let appended = self.file.append(entries, bytes_max);
        self.is_full |= appended.is_err();
        let address = appended.map_err(|error| self.failure = Some(error)).ok().context("the spool is full")?;
        let index = end.index + count;
        self.batches.insert((end.range, index), EntryBatch { after: end.index, term, address });
        Ok(ArchivedLogEnd { index, term, ..end })
    }

    fn read(&mut self, ArchivedLogEnd { range, index, .. }: ArchivedLogEnd) -> Option<(ArchivedLogEnd, Bytes)> {
        let (&(_, last), piece) = self.batches.range((range, index + 1)..=(range, u64::MAX)).next()?;
        let (skipped, mut entries) = (index.checked_sub(piece.after)?, Vec::new());
        let batch = self.file.read(piece.address).ok()?;
        for (index, payload) in Records::parse(&batch).ok()?.skip(skipped as usize) {
            Records::push(&mut entries, index, payload);
        }
        self.was_read = true;
        Some((ArchivedLogEnd { range, index: last, term: piece.term }, entries.into()))
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use dstore_storage::scratch::ScratchFile;

    use super::*;

    /// One file, whose bytes the test can change.
    #[derive(Clone, Debug, Default)]
    struct OpenFile(Arc<Mutex<Vec<u8>>>);

    impl ScratchStorage for OpenFile {
        fn create(&self) -> io::Result<Box<dyn ScratchFile>> {
            Ok(Box::new(self.clone()))
        }

        fn free_bytes(&self) -> u64 {
            u64::MAX
        }
    }

    impl ScratchFile for OpenFile {
        fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
            io::Write::write_all(&mut *lock(&self.0), bytes)
        }

        fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
            io::Read::read_exact(&mut &lock(&self.0)[offset as usize..], bytes)
        }
    }

    fn piece(indexes: std::ops::RangeInclusive<u64>) -> Bytes {
        let mut entries = Vec::new();
        indexes.for_each(|index| Records::push(&mut entries, &index.to_be_bytes(), b"effects"));
        entries.into()
    }

    #[test]
    fn a_file_gives_only_the_undamaged_entries_that_continue_a_log() {
        let raw = OpenFile::default();
        let mut file = SpoolFile::new(Arc::new(raw.clone()), u64::MAX).unwrap();
        let end = |range, index| ArchivedLogEnd { range, index, term: 0 };
        let saved = file.append(end(1, 4), 7, &piece(5..=8)).unwrap();
        file.append(end(2, 1), 3, &piece(2..=20)).unwrap();
        let saved = file.append(saved, 8, &piece(9..=9)).unwrap();
        file.bytes_max = lock(&raw.0).len() as u64;
        assert!(file.append(saved, 8, &piece(10..=10)).is_err() && file.failure.is_some());

        let read = |file: &mut SpoolFile, end| file.read(end).map(|(last, entries)| (last.term, last.index, entries));
        let expected = [None, Some((7, 8, piece(5..=8))), Some((7, 8, piece(8..=8))), Some((8, 9, piece(9..=9))), None];
        assert_eq!([3, 4, 7, 8, 9].map(|index| read(&mut file, end(1, index))), expected);
        lock(&raw.0)[20] ^= 1;
        assert_eq!([end(1, 4), end(2, 1)].map(|end| read(&mut file, end)), [None, Some((3, 20, piece(2..=20)))]);
    }
}
