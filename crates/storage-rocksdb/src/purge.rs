//! [`Purge`]: moves tombstones and new values down to the data that they replace, in compactions that need little space.
//!
//! Level 0 is compacted at once, because its newest table may remove all the others. If that does not fit, as after a snapshot, its
//! tables go one by one, oldest first. Below level 0, each table that removes much goes to the next level by itself. So every step
//! frees the space for the next. The guard aborts a step that does not fit.
//!
//! Tables that are newer than the oldest frozen view wait: a compaction would copy everything that the view sees.

use dstore_storage::EngineError;

use crate::database::Database;
use crate::files::{self, DataFile};

/// The last of RocksDB's seven levels. It holds most of the data.
const BOTTOM: i32 = 6;
/// A table removes much if one of so many entries is a tombstone.
const ENTRIES_PER_TOMBSTONE: u64 = 16;
/// Overwritten values leave no tombstone. They are likely if level 0 has so many tables that are not small,
const LEVEL_0_TABLES: usize = 4;
/// or if another level is more than this fraction (a quarter) of those below it. RocksDB aims at a tenth.
const LEVEL_SHARE: u64 = 4;
/// A purge gives up after so many aborted compactions.
const ABORTS_MAX: u32 = 4;
/// So many small tables in level 0 are merged, since every read looks into each.
const SMALL_TABLES_MAX: usize = 16;
const SMALL_TABLE_BYTES: u64 = 1 << 20;

/// One pass over the tables. Automatic compactions must be held while it runs.
pub(crate) struct Purge<'a> {
    database: &'a Database,
    tables: Vec<DataFile>,
    /// The levels that have outgrown their size while automatic compactions were held.
    overfull: Vec<i32>,
    /// Whether a compaction may have run since `tables` was listed.
    is_outdated: bool,
    /// Every frozen view sees the writes up to this sequence number.
    seen_by_all: u64,
    /// Small tables refer to many long values. Only their compaction shows which of these are alive.
    is_mostly_blobs: bool,
    aborts: u32,
}

impl<'a> Purge<'a> {
    pub(crate) fn plan(database: &'a Database) -> Result<Purge<'a>, EngineError> {
        let (tables_bytes, blobs_bytes) = database.disk_bytes();
        let mut purge = Purge {
            database,
            tables: Vec::new(),
            overfull: Vec::new(),
            seen_by_all: database.oldest_view().unwrap_or(u64::MAX),
            is_mostly_blobs: tables_bytes < blobs_bytes / 8,
            is_outdated: true,
            aborts: 0,
        };
        purge.refresh()?;
        Ok(purge)
    }

    pub(crate) fn has_work(&self) -> bool {
        self.tables.iter().any(|table| self.is_due(table)) || self.small_tables().is_some()
    }

    /// Whether a frozen view keeps removed data.
    pub(crate) fn is_held(&self) -> bool {
        self.tables.iter().any(|table| table.tombstones > 0 && self.removes_much(table) && !self.is_due(table))
    }

    /// Whether removed data is left because a compaction did not fit.
    pub(crate) fn lacks_room(&self) -> bool {
        self.aborts > 0 && self.has_work()
    }

    pub(crate) fn run(&mut self) -> Result<(), EngineError> {
        self.is_outdated = true;
        self.refresh()?;
        self.purge_level_0()?;
        self.purge_below()?;
        if let Some(small) = self.small_tables() {
            self.compact(&small, 0)?;
        }
        self.refresh()
    }

    fn refresh(&mut self) -> Result<(), EngineError> {
        if std::mem::take(&mut self.is_outdated) {
            self.tables = files::tables(&self.database.db, self.database.data())?;
            self.overfull = (0..BOTTOM).filter(|level| self.is_overfull(*level)).collect();
        }
        Ok(())
    }

    fn purge_level_0(&mut self) -> Result<(), EngineError> {
        let oldest_first = self.level(0).into_iter().rev();
        let tables: Vec<DataFile> = oldest_first.take_while(|table| table.sequence_max <= self.seen_by_all).collect();
        // A flushed table spans all keys, so in the last level it would meet all data.
        let base = self.level_below(0).min(BOTTOM - 1);
        if !tables.iter().any(|table| self.is_due(table)) || self.compact(&tables, base)? || tables.len() == 1 {
            return Ok(());
        }
        for table in tables {
            if self.aborts >= ABORTS_MAX || !self.compact(&[table], base)? {
                break;
            }
            // RocksDB takes tables together whose range tombstones touch. So these must be gone before the next ones come.
            if table.range_tombstones > 0 {
                self.purge_below()?;
            }
        }
        Ok(())
    }

    fn purge_below(&mut self) -> Result<(), EngineError> {
        for level in 1..=BOTTOM {
            self.refresh()?;
            for table in self.level(level) {
                if self.aborts < ABORTS_MAX && self.is_due(&table) {
                    self.compact(&[table], self.level_below(level))?;
                }
            }
        }
        Ok(())
    }

    /// False if it did not fit.
    fn compact(&mut self, tables: &[DataFile], level: i32) -> Result<bool, EngineError> {
        let database = self.database;
        let fits = files::compact(&database.db, database.data(), tables, level, database.file_bytes)?;
        self.aborts += u32::from(!fits);
        self.is_outdated |= fits;
        Ok(fits)
    }

    fn is_due(&self, table: &DataFile) -> bool {
        self.removes_much(table) && table.sequence_max <= self.seen_by_all
    }

    fn removes_much(&self, table: &DataFile) -> bool {
        let has_many = table.range_tombstones > 0 || table.tombstones * ENTRIES_PER_TOMBSTONE > table.entries;
        if table.level == BOTTOM {
            // Here tombstones remove only older entries of their own table. A table of a snapshot has none.
            has_many && table.sequence_min < table.sequence_max
        } else {
            has_many || self.is_mostly_blobs || self.overfull.contains(&table.level)
        }
    }

    fn is_overfull(&self, level: i32) -> bool {
        let sizes = self.level(level).into_iter().map(|table| table.bytes);
        if level == 0 {
            return sizes.filter(|bytes| *bytes >= SMALL_TABLE_BYTES).count() >= LEVEL_0_TABLES;
        }
        let below: u64 = self.tables.iter().filter(|table| table.level > level).map(|table| table.bytes).sum();
        sizes.sum::<u64>() > self.database.file_bytes.max(below / LEVEL_SHARE)
    }

    /// The newest tables of level 0, if they are small and too many.
    fn small_tables(&self) -> Option<Vec<DataFile>> {
        let small: Vec<_> = self.level(0).into_iter().take_while(|table| table.bytes < SMALL_TABLE_BYTES).collect();
        (small.len() >= SMALL_TABLES_MAX).then_some(small)
    }

    fn level(&self, level: i32) -> Vec<DataFile> {
        self.tables.iter().filter(|table| table.level == level).copied().collect()
    }

    /// The next level that has tables, or the last.
    fn level_below(&self, level: i32) -> i32 {
        self.tables.iter().map(|table| table.level).find(|other| *other > level).unwrap_or(BOTTOM)
    }
}
