//! [`GarbageSurvey`]: finds the bytes on disk that belong to deleted or shortened records, however few these are.
//!
//! A write does not know the size of the value that it replaces, and reading that would slow every write down. So a survey looks up
//! the `samples` of each table in the present data. It needs no note of any write, and so finds the garbage from before a restart too.
//!
//! Under load, RocksDB's own compactions soon reach the garbage. A survey therefore ignores less than [`WRITES_AHEAD`] would write.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dstore_storage::EngineError;
use rocksdb::{ColumnFamily, DB};

use crate::files::{self, DataFile};
use crate::samples::{self, RecordSample};

/// The rate of writes is measured over this time. It is also the shortest pause between surveys.
const INTERVAL: Duration = Duration::from_secs(5);
/// Garbage must exceed the writes of so much time, at their present rate.
const WRITES_AHEAD: Duration = Duration::from_secs(120);
/// Less garbage is never worth a compaction.
const GARBAGE_BYTES_MIN: u64 = 4 << 20;

/// A survey shares so many lookups among the tables. Only a table that shows garbage gets more.
const LOOKUPS: usize = 1_024;
/// The smallest share. It finds a table with a quarter of garbage nine times in ten.
const TABLE_LOOKUPS_MIN: usize = 8;
/// Surveys make at most a hundred lookups a second, on average.
const PAUSE_PER_LOOKUP: Duration = Duration::from_millis(10);
/// A survey ends with so many samples of garbage. The next one continues with the remaining tables.
const FOUND_MAX: usize = 4_096;

/// A survey also ends when it has scanned so many bytes of tables that have no stored samples.
const SCANNED_BYTES_MAX: u64 = 256 << 20;
/// The samples of so many scanned tables are kept, in about 4 MiB. Further ones wait until some of these are compacted.
const SCANNED_TABLES_MAX: usize = 1_024;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct GarbageSurvey {
    /// Bytes written in this interval.
    written_bytes: AtomicU64,
    schedule: Mutex<Schedule>,
    /// The samples of the tables that earlier releases have written, by file number. Locked during a survey.
    scanned: Mutex<BTreeMap<u64, Vec<RecordSample>>>,
}

#[derive(Default)]
struct Schedule {
    interval_start: Option<Instant>,
    /// What is left of the pause after the last survey.
    pause: Duration,
    due: Option<Conditions>,
    /// The conditions at the start of the last complete pass over the tables. The same ones would give the same result.
    surveyed: Option<Conditions>,
    /// The file numbers that an unfinished pass has yet to visit, and the conditions at its start.
    unfinished: Option<(RangeInclusive<u64>, Conditions)>,
}

#[derive(Clone, Copy, PartialEq)]
struct Conditions {
    sequence: u64,
    disk_bytes: u64,
    garbage_bytes_min: u64,
}

/// The result of a survey.
pub(crate) struct Garbage {
    /// In the order of their keys.
    pub(crate) samples: Vec<RecordSample>,
    /// Less garbage is left to RocksDB.
    pub(crate) bytes_min: u64,
}

impl GarbageSurvey {
    pub(crate) fn note_written(&self, bytes: usize) {
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Decides whether a survey is due. `state` returns the last sequence number, and the size of all files.
    pub(crate) fn tick(&self, now: Instant, state: impl FnOnce() -> (u64, u64)) {
        let mut schedule = lock(&self.schedule);
        let elapsed = now.saturating_duration_since(*schedule.interval_start.get_or_insert(now));
        if elapsed < INTERVAL {
            return;
        }
        schedule.interval_start = Some(now);
        schedule.pause = schedule.pause.saturating_sub(elapsed);
        let bytes_per_second = self.written_bytes.swap(0, Ordering::Relaxed) / elapsed.as_secs();
        let garbage_bytes_min = GARBAGE_BYTES_MIN.max(bytes_per_second * WRITES_AHEAD.as_secs());
        let (sequence, disk_bytes) = state();
        let conditions = Conditions { sequence, disk_bytes, garbage_bytes_min };
        let may_find_more = disk_bytes >= garbage_bytes_min && schedule.surveyed != Some(conditions);
        schedule.due = (may_find_more && schedule.pause.is_zero()).then_some(conditions);
    }

    pub(crate) fn is_due(&self) -> bool {
        lock(&self.schedule).due.is_some()
    }

    /// Runs a survey, if one is due. Blocks on the disk.
    pub(crate) fn run(
        &self,
        db: &DB,
        family: &ColumnFamily,
        is_cancelled: &AtomicBool,
    ) -> Result<Option<Garbage>, EngineError> {
        let Some(conditions) = lock(&self.schedule).due else { return Ok(None) };
        let mut tables = files::all(db, family)?;
        tables.retain(|file| !file.is_blob);
        tables.sort_by_key(|table| table.number);
        let newest = tables.last().map_or(0, |table| table.number);
        let (numbers, at_start) = lock(&self.schedule).unfinished.take().unwrap_or((0..=newest, conditions));
        let mut scanned = lock(&self.scanned);
        scanned.retain(|number, _| tables.iter().any(|table| table.number == *number));
        let mut source = SampleSource { dir: db.path(), scanned: &mut scanned, scanned_bytes: 0, is_cancelled };
        let share = TABLE_LOOKUPS_MIN.max(LOOKUPS / tables.len().max(1));
        let (mut found, mut lookups) = (Vec::new(), 0);
        let mut unfinished = None;
        for table in tables.iter().filter(|table| numbers.contains(&table.number)) {
            let has_done_enough = found.len() >= FOUND_MAX || source.scanned_bytes >= SCANNED_BYTES_MAX;
            if has_done_enough || is_cancelled.load(Ordering::Acquire) {
                unfinished = Some((table.number..=*numbers.end(), at_start));
                break;
            }
            let found_before = found.len();
            for (rank, sample) in source.samples(table).into_iter().enumerate() {
                if rank >= share && found.len() == found_before {
                    break;
                }
                lookups += 1;
                if sample.is_garbage(db, family) {
                    found.push(sample);
                }
            }
        }
        found.sort_by(|a, b| a.key.cmp(&b.key));
        let mut schedule = lock(&self.schedule);
        schedule.due = None;
        schedule.pause = PAUSE_PER_LOOKUP * lookups;
        schedule.surveyed = unfinished.is_none().then_some(at_start);
        schedule.unfinished = unfinished;
        Ok(Some(Garbage { samples: found, bytes_min: conditions.garbage_bytes_min }))
    }
}

/// Gets the samples of tables during one survey.
struct SampleSource<'a> {
    dir: &'a Path,
    scanned: &'a mut BTreeMap<u64, Vec<RecordSample>>,
    scanned_bytes: u64,
    is_cancelled: &'a AtomicBool,
}

impl SampleSource<'_> {
    fn samples(&mut self, table: &DataFile) -> Vec<RecordSample> {
        let path = self.dir.join(table.name());
        if let Some(known) = self.scanned.get(&table.number).cloned().or_else(|| samples::stored(&path)) {
            return known;
        }
        if self.scanned.len() >= SCANNED_TABLES_MAX {
            return Vec::new();
        }
        self.scanned_bytes += table.bytes;
        let drawn = samples::scan(&path, self.is_cancelled);
        self.scanned.insert(table.number, drawn.clone());
        drawn
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
