//! Tests of the multi-range archive: replay across archiver restarts, gaps and corruption.

mod partial;

use std::fs;
use std::time::{Duration, SystemTime};

use dstore_range::{AbsorbedRange, FreezePoint, LocalDescriptor, SplitChildState, SplitMergePhase};
use dstore_storage::WriteOp;
use dstore_storage::layout::{local, tag};

use super::*;
use crate::files::AccessMode;
use crate::follow_ranges::MultiRangeArchiver;
use crate::hash::sha256;
use crate::location::StoreLocation;
use crate::log_source::{ArchivedLogEnd, CommitPosition, LogSource};
use crate::manifest::{FORMAT_MULTI_RANGE, RangeBackup};

const KEYS: u8 = 16;

/// The values of each key, in the order of their writes.
type History = BTreeMap<Bytes, Vec<u64>>;

/// The logs of a cluster whose ranges split and merge. Each step takes a millisecond.
struct Model {
    /// Range ids, by the first key of the range.
    ranges: BTreeMap<u8, u64>,
    /// The entry payloads of each range, from index 2 on.
    logs: BTreeMap<u64, Vec<Bytes>>,
    writes: Vec<(u64, Bytes)>,
    now_ms: u64,
}

fn key(number: u8) -> Bytes {
    vec![tag::USER, 0, number].into()
}

impl Model {
    fn new() -> Model {
        Model { ranges: [(0, 1)].into(), logs: [(1, Vec::new())].into(), writes: Vec::new(), now_ms: 10 }
    }

    fn log(&mut self, range: u64, op: WriteOp) {
        let stamp = Stamp::from_ms(self.now_ms);
        let payload = Entry { stamp, last_stamp: stamp, ops: vec![op] }.encode();
        self.logs.entry(range).or_default().extend([Bytes::new(), payload]);
    }

    fn reshape(&mut self, range: u64, phase: SplitMergePhase) {
        let shape = LocalDescriptor { span: key(0)..key(1), generation: self.now_ms, phase: Some(phase) };
        self.log(range, WriteOp::Put { key: local::span_key(RangeId(range)), value: shape.encode() });
    }

    fn owner(&self, number: u8) -> u64 {
        *self.ranges.range(..=number).next_back().unwrap().1
    }

    fn write(&mut self, number: u8, value: Bytes) {
        self.now_ms += 1;
        self.writes.push((self.now_ms, key(number)));
        self.log(self.owner(number), WriteOp::Put { key: key(number), value });
    }

    fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            let [written, cut, ..] = sha256(&self.now_ms.to_be_bytes());
            self.write(written % KEYS, Bytes::new());
            let (cut, child) = (1 + cut % (KEYS - 1), self.now_ms);
            if let Some(right) = self.ranges.remove(&cut) {
                let seal = FreezePoint { index: self.logs[&right].len() as u64 + 1, term: 1 };
                self.reshape(self.owner(cut), SplitMergePhase::Absorbed(AbsorbedRange { range: right, seal }));
            } else {
                self.reshape(
                    self.owner(cut),
                    SplitMergePhase::Divided(SplitChildState { child, end: key(2), ..SplitChildState::default() }),
                );
                self.ranges.insert(cut, child);
                self.logs.insert(child, Vec::new());
            }
        }
    }

    /// Writes enough incompressible data to rotate the archive file.
    fn fill_file(&mut self) {
        let noise = (0..5_u32 << 15).flat_map(|number| sha256(&number.to_be_bytes()));
        self.write(0, noise.collect::<Vec<u8>>().into());
    }

    fn backup(&self) -> Manifest {
        let stamp = Stamp::from_ms(self.now_ms).as_u64();
        let of = |&range: &u64| RangeBackup {
            range,
            index: self.logs[&range].len() as u64 + 1,
            stamp,
            ..Default::default()
        };
        let ranges = self.ranges.values().map(of).collect();
        Manifest {
            format: FORMAT_MULTI_RANGE,
            began_ms: self.now_ms,
            cluster: "c".to_owned(),
            ranges,
            ..Manifest::default()
        }
    }

    /// Archives up to now, three entries at a time. The node fails after `answers` replies.
    fn reach(&self, logs: &mut MultiRangeArchiver, answers: usize) -> anyhow::Result<()> {
        logs.archive_to_restore_point(&self.backup().restore_point(), false, &mut Node(self, answers))
    }

    fn archive(&self, logs: &mut MultiRangeArchiver) -> u64 {
        self.reach(logs, usize::MAX).unwrap();
        logs.add_complete_restore_point(self.now_ms).unwrap();
        self.now_ms
    }

    fn history(&self, backup: &Manifest, until_ms: u64) -> History {
        let mut history = History::new();
        for (ms, key) in self.writes.iter().filter(|(ms, _)| (backup.began_ms + 1..=until_ms).contains(ms)) {
            history.entry(key.clone()).or_default().push(*ms);
        }
        history
    }
}

/// A node of the model, and the number of answers until it fails.
struct Node<'a>(&'a Model, usize);

impl LogSource for Node<'_> {
    fn entries(&mut self, _: &ArchiveWriter, end: ArchivedLogEnd) -> anyhow::Result<(u64, Bytes)> {
        self.1 = self.1.checked_sub(1).ok_or_else(|| anyhow::anyhow!("the node has failed"))?;
        let (mut records, entries) = (Vec::new(), (2_u64..).zip(&self.0.logs[&end.range]).skip(end.index as usize - 1));
        entries.take(3).for_each(|(index, payload)| Records::push(&mut records, &index.to_be_bytes(), payload));
        Ok((0, records.into()))
    }

    fn commit_position(&mut self, end: ArchivedLogEnd) -> anyhow::Result<CommitPosition> {
        Ok(CommitPosition { index: self.0.logs[&end.range].len() as u64 + 1, has_leader: true })
    }
}

struct TestStore {
    store: Store,
    files: Arc<dyn StorageBackend>,
    _scratch: tempfile::TempDir,
}

impl TestStore {
    fn new() -> TestStore {
        let scratch = tempfile::tempdir().unwrap();
        let place = StoreLocation::directory(scratch.path());
        TestStore {
            store: Store::open(&place, AccessMode::Adds).unwrap(),
            files: place.open(false).unwrap(),
            _scratch: scratch,
        }
    }

    fn follow(&self, backup: &Manifest) -> MultiRangeArchiver {
        MultiRangeArchiver::new(
            MultiRangeArchiveWriter::begin(self.files.clone(), backup).unwrap(),
            backup.restore_point(),
            backup.era(),
        )
    }

    fn paths(&self) -> Vec<std::path::PathBuf> {
        self.files
            .list_recursive(RESTORE_POINTS_DIR)
            .unwrap()
            .iter()
            .map(|file| self.files.display_path(&file.name))
            .collect()
    }

    fn restore(&self, backup: &Manifest, until_ms: u64) -> Result<(Option<u64>, History), StoreError> {
        let (route, mut history) = (self.store.plan_replay(backup, until_ms)?, History::new());
        self.store.replay::<StoreError>((backup, &route), |_, entry| {
            let key = entry.ops[0].key().filter(|key| key[0] == tag::USER).cloned();
            key.into_iter().for_each(|key| history.entry(key).or_default().push(entry.stamp.ms()));
            Ok(())
        })?;
        Ok((route.end_ms(), history))
    }
}

#[test]
fn each_key_gets_its_writes_in_order_from_any_backup_to_any_point() {
    let (kept, mut model) = (TestStore::new(), Model::new());
    let (mut backups, mut times) = (vec![model.backup()], Vec::new());
    let mut logs = kept.follow(&backups[0]);
    for round in 0..12 {
        model.run(20);
        model.reach(&mut logs, round).unwrap_err();
        backups.push(model.backup());
        model.run(1 + 7 * round);
        times.push(model.archive(&mut logs));
    }
    let named = |range: &&u64| backups.iter().any(|backup| backup.restore_point().indexes.contains_key(range));
    assert!(model.logs.keys().filter(|range| !named(range)).count() > 50, "ranges live only between two points");
    for backup in &backups {
        for &ms in times.iter().filter(|ms| **ms > backup.began_ms) {
            assert_eq!(kept.restore(backup, ms + 1).unwrap(), (Some(ms), model.history(backup, ms)));
        }
        assert_eq!(kept.restore(backup, backup.began_ms).unwrap(), (None, History::new()));
    }
    assert_eq!(kept.store.archived_until_ms(&backups).unwrap(), [model.now_ms; 13]);
    assert_eq!(kept.store.verify_logs(&backups).unwrap(), 1);
}

#[test]
fn an_archive_does_not_go_on_after_a_reset_of_the_time() {
    let (kept, mut model) = (TestStore::new(), Model::new());
    let mut logs = kept.follow(&model.backup());
    model.run(3);
    model.archive(&mut logs);
    let stamp = Stamp::first_of_era(1).unwrap().with_ms(5);
    let op = WriteOp::Put { key: key(0), value: Bytes::new() };
    let payload = Entry { stamp, last_stamp: stamp, ops: vec![op] }.encode();
    model.logs.entry(1).or_default().push(payload);
    for _ in 0..2 {
        let error = model.reach(&mut logs, usize::MAX).unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(crate::StoreError::TimeWasReset)), "{error}");
    }
}

#[test]
fn partial_points_follow_splits_and_merges_too() {
    let (kept, mut model) = (TestStore::new(), Model::new());
    let backup = model.backup();
    let mut logs = kept.follow(&backup);
    for round in 0..8 {
        model.run(1 + 9 * round);
        let lag = logs.archive_all_committed(&mut Node(&model, usize::MAX)).unwrap().unwrap();
        logs.add_partial_restore_point(model.now_ms, &lag).unwrap();
        assert_eq!(kept.restore(&backup, u64::MAX).unwrap(), (Some(model.now_ms), model.history(&backup, u64::MAX)));
    }
}

#[test]
fn another_writer_continues_a_run_only_if_no_entry_is_missing_between_them() {
    let (kept, mut model) = (TestStore::new(), Model::new());
    let first = model.backup();
    let mut one = kept.follow(&first);
    model.run(9);
    let mut other = kept.follow(&model.backup());
    model.run(9);
    model.archive(&mut one);
    model.run(9);
    let end_ms = model.archive(&mut other);
    assert_eq!(kept.restore(&first, u64::MAX).unwrap(), (Some(end_ms), model.history(&first, end_ms)));
    model.run(9);
    let backups = [first, model.backup()];
    let mut late = kept.follow(&backups[1]);
    model.run(9);
    model.archive(&mut late);
    assert!(
        matches!(kept.restore(&backups[0], u64::MAX), Err(StoreError::Interrupted { end_ms: ms, .. }) if ms == end_ms)
    );
    assert_eq!(kept.store.archived_until_ms(&backups).unwrap(), [end_ms, model.now_ms]);
    assert_eq!(kept.store.verify_logs(&backups).unwrap(), 3);
    assert!(matches!(kept.store.verify_logs(&backups[..1]), Err(StoreError::Interrupted { .. })));
}

#[test]
fn a_restarted_writer_makes_no_gap_between_two_points_of_the_first() {
    let (kept, mut model) = (TestStore::new(), Model::new());
    let first = model.backup();
    let mut one = kept.follow(&first);
    model.run(9);
    let before_ms = model.archive(&mut one);
    model.run(9);
    // Nothing is written from here on, so the second backup has this timestamp.
    let last_write = model.backup();
    model.now_ms += 5;
    let stopped_ms = model.archive(&mut one);
    model.now_ms += 5;
    let mut other = kept.follow(&Manifest { began_ms: model.now_ms, ..last_write });
    let end_ms = model.archive(&mut other);
    assert_eq!(kept.store.archived_until_ms(std::slice::from_ref(&first)).unwrap(), [end_ms]);
    for ms in before_ms..=end_ms {
        let point_ms = [end_ms, stopped_ms, before_ms].into_iter().find(|point_ms| *point_ms <= ms).unwrap();
        assert_eq!(kept.restore(&first, ms).unwrap(), (Some(point_ms), model.history(&first, point_ms)), "{ms}");
    }
}

#[test]
fn an_interruption_leaves_an_earlier_point_and_damage_is_named() {
    let (kept, mut model) = (TestStore::new(), Model::new());
    let backups @ [backup] = &[model.backup()];
    let (mut logs, mut sizes) = (kept.follow(backup), BTreeMap::from([(0, None)]));
    let path = &kept.paths()[0];
    for _ in 0..3 {
        model.run(4);
        let ms = model.archive(&mut logs);
        sizes.insert(fs::metadata(path).unwrap().len() as usize, Some(ms));
    }
    let (whole, last_frame) = (fs::read(path).unwrap(), *sizes.keys().nth(2).unwrap());
    for at in 0..whole.len() {
        fs::write(path, &whole[..at]).unwrap();
        let ms = *sizes.range(..=at).next_back().unwrap().1;
        assert_eq!(kept.restore(backup, u64::MAX).unwrap(), (ms, model.history(backup, ms.unwrap_or(0))), "{at} bytes");
    }
    for at in 0..last_frame {
        let mut content = whole.clone();
        content[at] ^= 1;
        fs::write(path, content).unwrap();
        assert!(matches!(kept.restore(backup, u64::MAX), Err(StoreError::Damaged { .. })), "byte {at}");
        assert!(matches!(kept.store.verify_logs(backups), Err(StoreError::Damaged { .. })), "byte {at}");
    }
    // A whole frame is lost.
    fs::write(path, [&whole[..*sizes.keys().nth(1).unwrap()], &whole[last_frame..]].concat()).unwrap();
    assert!(matches!(kept.restore(backup, u64::MAX), Err(StoreError::Damaged { .. })));
}

#[test]
fn a_lost_file_is_noticed_and_only_files_before_all_backups_are_removed() {
    let (kept, mut model) = (TestStore::new(), Model::new());
    let mut backups = vec![model.backup()];
    let mut logs = kept.follow(&backups[0]);
    for _ in 0..2 {
        model.fill_file();
        model.run(9);
        model.archive(&mut logs);
        model.run(9);
        backups.push(model.backup());
    }
    model.run(9);
    let (end_ms, paths) = (model.archive(&mut logs), kept.paths());
    assert_eq!(paths.len(), 3);
    for path in &paths[..2] {
        let whole = fs::read(path).unwrap();
        fs::write(path, &whole[..whole.len() - 1]).unwrap();
        assert!(matches!(kept.restore(&backups[0], u64::MAX), Err(StoreError::Damaged { .. })));
        fs::remove_file(path).unwrap();
        assert!(kept.restore(&backups[0], u64::MAX).is_err());
        assert!(kept.store.verify_logs(&backups[..1]).is_err());
        assert!(kept.store.verify_logs(&backups).is_err(), "later backups do not hide it");
        fs::write(path, whole).unwrap();
    }
    for (removed, backup) in backups.iter().enumerate() {
        kept.store.prune_log(&backups[removed..]).unwrap();
        assert_eq!(kept.paths(), paths[removed..]);
        assert_eq!(kept.restore(backup, u64::MAX).unwrap(), (Some(end_ms), model.history(backup, end_ms)));
    }
    kept.store.prune_log(&[]).unwrap();
    assert_eq!(kept.paths().len(), 1, "it may still grow");
    let file = fs::File::options().append(true).open(&paths[2]).unwrap();
    file.set_modified(SystemTime::now() - Duration::from_secs(7200)).unwrap();
    kept.store.prune_log(&[]).unwrap();
    assert_eq!(kept.paths().len(), 0);
}

#[test]
fn files_after_the_last_write_before_a_backup_are_removed_too() {
    let (kept, mut model) = (TestStore::new(), Model::new());
    let mut logs = kept.follow(&model.backup());
    model.fill_file();
    let backups = [Manifest { began_ms: 60, ..model.backup() }];
    model.now_ms = 50;
    model.archive(&mut logs);
    model.now_ms = 60;
    model.run(9);
    let (end_ms, paths) = (model.archive(&mut logs), kept.paths());
    kept.store.prune_log(&backups).unwrap();
    assert_eq!((paths.len(), kept.paths()), (2, paths[1..].to_vec()));
    kept.store.verify_logs(&backups).unwrap();
    assert_eq!(kept.restore(&backups[0], 60).unwrap().1, History::new());
    assert_eq!(kept.restore(&backups[0], u64::MAX).unwrap(), (Some(end_ms), model.history(&backups[0], end_ms)));
}

#[test]
fn a_point_in_the_millisecond_of_a_write_is_followed_by_another() {
    let (kept, mut model) = (TestStore::new(), Model::new());
    let mut logs = kept.follow(&model.backup());
    model.write(0, Bytes::new());
    model.archive(&mut logs);
    assert!(logs.needs_restore_point());
    model.now_ms += 1;
    model.archive(&mut logs);
    assert!(!logs.needs_restore_point());
}
