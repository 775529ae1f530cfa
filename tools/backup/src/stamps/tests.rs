//! A model of ranges with skewed clocks writes an archive. Each cut of that archive must have all that its changes depend on.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use dstore_range::{AbsorbedRange, FreezePoint, LocalDescriptor, SplitChildState, SplitMergePhase, metadata_span};
use dstore_storage::layout::head::{Head, Kind};
use dstore_storage::layout::{key, local, tag};
use dstore_storage::{Term, WriteOp};
use dstore_transaction::messages::{Participant, WireChange};
use prost::Message as _;

use super::*;
use crate::archive::MultiRangeArchiveWriter;
use crate::files::AccessMode;
use crate::hash::sha256;
use crate::location::StoreLocation;
use crate::manifest::{FORMAT_MULTI_RANGE, RangeBackup};
use crate::point::{INITIAL_LOG_INDEX, RestorePoint};
use crate::timeline::{KeyHistoryItem, Period};

const KEYS: u8 = 8;
const START_MS: u64 = 100;

/// The number of the change that has last written each key.
type State = BTreeMap<u8, u64>;

/// A plain write or a transaction. Its number is its position in `Model::changes`, and is the value that it writes.
#[derive(Default)]
struct Change {
    writes: BTreeSet<u8>,
    /// The changes that it has read or overwritten, or that have read what it overwrites.
    follows: BTreeSet<u64>,
    /// The timestamp of the entry, or of a transaction's evaluation. It does not divide the history.
    own_stamp: Stamp,
    is_committed: bool,
}

/// A transaction under way.
struct Running {
    number: u64,
    /// The keys that it reads, with what it has read. It writes some of them.
    read: BTreeMap<u8, Option<u64>>,
    ranges: BTreeMap<u64, BTreeSet<u8>>,
    unprepared: Vec<u64>,
    prepared: Vec<u64>,
    is_aborted: bool,
}

#[derive(Default)]
struct ModelRange {
    skew_ms: u64,
    last: Stamp,
    /// The operations of the next entry.
    open: Vec<WriteOp>,
    log: Vec<Entry>,
}

#[derive(Default)]
struct Model {
    seed: u64,
    now_ms: u64,
    /// Range ids, by the first key of the range.
    owners: BTreeMap<u8, u64>,
    ranges: BTreeMap<u64, ModelRange>,
    state: State,
    /// The changes that have read each key since its last write.
    readers: BTreeMap<u8, BTreeSet<u64>>,
    locked: BTreeSet<u8>,
    changes: Vec<Change>,
    running: Vec<Running>,
}

fn data_key(number: u8) -> Bytes {
    key::encode(0, &[b'a' + number])
}

fn boundary(number: u8) -> Bytes {
    match number {
        0 => vec![tag::USER].into(),
        KEYS => vec![tag::USER + 1].into(),
        _ => data_key(number),
    }
}

fn value(number: u64) -> Bytes {
    [&[Kind::String as u8, 0][..], &(number + 1).to_be_bytes()].concat().into()
}

fn put(key: u8, number: u64) -> WriteOp {
    WriteOp::Put { key: data_key(key), value: value(number) }
}

fn apply(state: &mut State, ops: &[WriteOp]) {
    for op in ops {
        if let WriteOp::Put { key, value } = op
            && key::is_users(key)
        {
            state.insert(key[2] - b'a', Head::decode(value).unwrap().version - 1);
        }
    }
}

impl Model {
    fn new(seed: u64, skews_ms: [u64; 2]) -> Model {
        let ranges = [1, 3].into_iter().zip(skews_ms.map(|skew_ms| ModelRange { skew_ms, ..ModelRange::default() }));
        let owners = [(0, 1), (KEYS / 2, 3)].into();
        Model { seed: seed << 32, now_ms: START_MS + 1, owners, ranges: ranges.collect(), ..Model::default() }
    }

    fn draw(&mut self, bound: usize) -> usize {
        self.seed += 1;
        usize::from(sha256(&self.seed.to_be_bytes())[0]) % bound
    }

    fn draw_key(&mut self) -> u8 {
        self.draw(KEYS.into()) as u8
    }

    fn owner(&self, key: u8) -> u64 {
        *self.owners.range(..=key).next_back().unwrap().1
    }

    fn span_of(&self, key: u8) -> Range<Bytes> {
        let start = self.owners.range(..=key).next_back().unwrap().0;
        boundary(*start)..boundary(self.owners.range(key + 1..).next().map_or(KEYS, |(end, _)| *end))
    }

    fn range(&mut self, id: u64) -> &mut ModelRange {
        self.ranges.get_mut(&id).unwrap()
    }

    /// Logs the open entry of a range, if it has one. Returns the range's last timestamp.
    fn seal(&mut self, id: u64) -> Stamp {
        let now_ms = self.now_ms;
        let range = self.range(id);
        if !range.open.is_empty() {
            range.last = Stamp::next(range.last.as_u64(), now_ms + range.skew_ms);
            range.log.push(Entry { stamp: range.last, last_stamp: range.last, ops: std::mem::take(&mut range.open) });
        }
        range.last
    }

    /// Notes that a change reads `key`, and perhaps writes it.
    fn access(&mut self, number: u64, key: u8) {
        let change = &mut self.changes[number as usize];
        let readers = self.readers.entry(key).or_default();
        change.follows.extend(self.state.get(&key));
        change.is_committed = true;
        if change.writes.contains(&key) {
            change.follows.append(readers);
            self.state.insert(key, number);
        } else {
            readers.insert(number);
        }
    }

    /// `COPY from to` within one range. It shares its entry with the Prepares and Finishes before it.
    fn copy(&mut self, from: u8, to: u8) {
        let (range, number) = (self.owner(to), self.changes.len() as u64);
        if self.owner(from) != range || self.locked.contains(&from) || self.locked.contains(&to) {
            return;
        }
        if self.ranges[&range].open.iter().any(|op| op.key() == Some(&data_key(to))) {
            self.seal(range);
        }
        self.range(range).open.push(put(to, number));
        let own_stamp = self.seal(range);
        self.changes.push(Change { writes: [to].into(), own_stamp, ..Change::default() });
        for key in BTreeSet::from([from, to]) {
            self.access(number, key);
        }
    }

    fn evaluate(&mut self, reads: &[u8], writes: &[u8]) {
        let read = BTreeMap::from_iter(reads.iter().chain(writes).map(|key| (*key, self.state.get(key).copied())));
        let mut ranges: BTreeMap<u64, BTreeSet<u8>> = BTreeMap::new();
        for key in read.keys() {
            ranges.entry(self.owner(*key)).or_default().insert(*key);
        }
        let seen = ranges.keys().map(|range| self.ranges[range].last.as_u64()).max().unwrap();
        let (number, own_stamp) = (self.changes.len() as u64, Stamp::next(seen, self.now_ms));
        self.changes.push(Change { writes: writes.iter().copied().collect(), own_stamp, ..Change::default() });
        let unprepared = ranges.keys().copied().collect();
        self.running.push(Running { number, read, ranges, unprepared, prepared: Vec::new(), is_aborted: false });
    }

    fn record(&self, running: &Running, range: u64, is_committed: bool) -> WriteOp {
        let (mut record, change) =
            (Record { is_committed, ..Record::default() }, &self.changes[running.number as usize]);
        let participant = |range: &u64| Participant { range: RangeId(*range), term: Term(1) };
        record.part.participants = running.ranges.keys().map(participant).collect();
        if !is_committed {
            record.part.assumptions.stamp = change.own_stamp.as_u64();
            let write = |key: &u8| WireChange { key: data_key(*key), record: Some(value(running.number)), was: None };
            record.part.changes = running.ranges[&range].intersection(&change.writes).map(write).collect();
        }
        let key = local::transaction_key(RangeId(range), [1, 1, running.number]);
        WriteOp::Put { key, value: record.encode_to_vec().into() }
    }

    /// Takes the next step of a running transaction: a Prepare, a Finish or an abort in one range.
    fn advance(&mut self, at: usize) {
        let mut running = self.running.remove(at);
        if !running.unprepared.is_empty() {
            self.prepare(&mut running);
        } else if !running.prepared.is_empty() {
            let range = running.prepared.swap_remove(self.draw(running.prepared.len()));
            self.locked.retain(|key| !running.ranges[&range].contains(key));
            if running.is_aborted {
                let key = local::transaction_key(RangeId(range), [1, 1, running.number]);
                self.range(range).open.push(WriteOp::Delete { key });
            } else {
                self.finish(&running, range);
            }
        }
        if !running.prepared.is_empty() {
            self.running.insert(at, running);
        }
    }

    fn prepare(&mut self, running: &mut Running) {
        let range = running.unprepared.swap_remove(self.draw(running.unprepared.len()));
        let is_current = |key: &u8| {
            self.owner(*key) == range && !self.locked.contains(key) && self.state.get(key).copied() == running.read[key]
        };
        if !running.ranges[&range].iter().all(is_current) {
            running.is_aborted = true;
            return running.unprepared.clear();
        }
        self.locked.extend(&running.ranges[&range]);
        running.prepared.push(range);
        let (record, evaluated) = (self.record(running, range, false), self.changes[running.number as usize].own_stamp);
        let own = self.range(range);
        own.last = own.last.max(evaluated);
        own.open.push(record);
        if running.unprepared.is_empty() {
            // The votes are sent when the Prepares are in the logs.
            for range in &running.prepared {
                self.seal(*range);
            }
        }
    }

    fn finish(&mut self, running: &Running, range: u64) {
        for &key in &running.ranges[&range] {
            self.access(running.number, key);
            if self.changes[running.number as usize].writes.contains(&key) {
                self.range(range).open.push(put(key, running.number));
                if self.draw(3) == 0 {
                    self.seal(range);
                }
            }
        }
        let record = self.record(running, range, true);
        self.range(range).open.push(record);
    }

    fn log_shape(&mut self, range: u64, span: Range<Bytes>, phase: SplitMergePhase) -> Stamp {
        let shape = LocalDescriptor { span, generation: self.now_ms, phase: Some(phase) };
        self.range(range).open.push(WriteOp::Put { key: local::span_key(RangeId(range)), value: shape.encode() });
        self.seal(range)
    }

    /// Splits at the key `cut`, or merges if a range begins there. The keys that move must not be locked.
    fn reshape(&mut self, cut: u8) {
        let (owner, span) = (self.owner(cut), self.span_of(cut));
        if cut == 0 || self.locked.iter().any(|key| *key >= cut && self.owner(*key) == owner) {
            return;
        }
        if self.owners.remove(&cut).is_some() {
            let sealed = self.seal(owner);
            let seal = FreezePoint { index: self.last_index(owner), term: 1 };
            let (left, phase) = (self.owner(cut), SplitMergePhase::Absorbed(AbsorbedRange { range: owner, seal }));
            self.range(left).last = self.ranges[&left].last.max(sealed);
            self.log_shape(left, self.span_of(cut), phase);
        } else {
            let child = self.ranges.keys().max().unwrap() + 1;
            let phase = SplitMergePhase::Divided(SplitChildState { child, end: span.end, ..Default::default() });
            let last = self.log_shape(owner, span.start..boundary(cut), phase);
            let skew_ms = self.draw(20) as u64;
            self.owners.insert(cut, child);
            self.ranges.insert(child, ModelRange { skew_ms, last, ..ModelRange::default() });
        }
    }

    fn last_index(&self, range: u64) -> u64 {
        INITIAL_LOG_INDEX + self.ranges[&range].log.len() as u64
    }

    fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            self.now_ms += self.draw(2) as u64;
            let keys = [(); 4].map(|()| self.draw_key());
            match self.draw(12) {
                0 => self.reshape(keys[0]),
                1..=3 => self.copy(keys[0], keys[0] ^ (keys[1] % 2)),
                _ if self.running.len() <= self.draw(2) => {
                    let reads = self.draw(3);
                    self.evaluate(&keys[..reads], &keys[reads..3]);
                }
                _ => {
                    let at = self.draw(self.running.len());
                    self.advance(at);
                }
            }
        }
    }

    /// Ends all transactions, and archives the logs in long runs of one range, as an archiver does that catches up.
    fn archive(mut self) -> Archived {
        while !self.running.is_empty() {
            self.advance(0);
        }
        let ids = Vec::from_iter(self.ranges.keys().copied());
        let end_ms = ids.iter().map(|id| self.seal(*id).ms()).max().unwrap() + 1;
        let mut positions = BTreeMap::from([(1, 0), (3, 0)]);
        let mut sequence = Vec::new();
        while positions.iter().any(|(id, at)| *at < self.ranges[id].log.len()) {
            let id = *positions.keys().nth(self.draw(positions.len())).unwrap();
            for _ in 0..=self.draw(30) {
                let Some(entry) = self.ranges[&id].log.get(positions[&id]) else { break };
                let is_behind = |right| positions.get(&right).is_none_or(|at| *at < self.ranges[&right].log.len());
                if range_absorbed_by(entry).is_some_and(|(right, _)| is_behind(right)) {
                    break;
                }
                positions.extend(range_created_by(entry).map(|child| (child, 0)));
                *positions.get_mut(&id).unwrap() += 1;
                sequence.push(((id, INITIAL_LOG_INDEX + positions[&id] as u64), entry.clone()));
            }
        }
        let indexes = self.owners.values().map(|id| (*id, self.last_index(*id))).chain([(2, INITIAL_LOG_INDEX)]);
        let end = RestorePoint { at_ms: end_ms, indexes: indexes.collect(), ..RestorePoint::default() };
        Archived::write(self.changes, sequence, &end)
    }
}

struct Archived {
    changes: Vec<Change>,
    sequence: Vec<((u64, u64), Entry)>,
    end_ms: u64,
    backup: Manifest,
    store: Store,
    _scratch: tempfile::TempDir,
}

impl Archived {
    fn write(changes: Vec<Change>, sequence: Vec<((u64, u64), Entry)>, end: &RestorePoint) -> Archived {
        let spans =
            [(1, boundary(0)..boundary(KEYS / 2)), (3, boundary(KEYS / 2)..boundary(KEYS)), (2, metadata_span())];
        let ranges = spans.map(|(range, span)| RangeBackup {
            range,
            index: INITIAL_LOG_INDEX,
            stamp: Stamp::from_ms(START_MS).as_u64(),
            spans: vec![[hex::encode(&span.start), hex::encode(&span.end)]],
            ..RangeBackup::default()
        });
        let backup = Manifest {
            format: FORMAT_MULTI_RANGE,
            cluster: "c".to_owned(),
            ranges: ranges.into(),
            ..Manifest::default()
        };
        let scratch = tempfile::tempdir().unwrap();
        let place = StoreLocation::directory(scratch.path());
        let store = Store::open(&place, AccessMode::Adds).unwrap();
        store.commit_backup("1", &backup).unwrap();
        let mut writer = MultiRangeArchiveWriter::begin(place.open(false).unwrap(), &backup).unwrap();
        for (position, entry) in &sequence {
            writer.add_entry(*position, &entry.encode()).unwrap();
        }
        writer.add_restore_point(end).unwrap();
        Archived { changes, sequence, end_ms: end.at_ms, backup, store, _scratch: scratch }
    }

    /// The timestamp that `dstore backup history` gives each change, by its number.
    fn listed_stamps(&self) -> BTreeMap<u64, Stamp> {
        let mut stamps = BTreeMap::new();
        for key in 0..KEYS {
            let mut take = |item: KeyHistoryItem<'_>| {
                let KeyHistoryItem::Change(change, _) = item else { return };
                let known = stamps.insert(change.after.as_ref().unwrap().head.version - 1, change.stamp);
                assert!(known.is_none_or(|known| known == change.stamp), "a transaction has one timestamp");
            };
            let period = Period { from_ms: 0, to_ms: u64::MAX };
            self.store.read_key_history(self.backup.cluster_id(), (0, &[b'a' + key]), period, &mut take).unwrap();
        }
        stamps
    }

    /// The changes that an undo to the cutoff `end` replays, and the resulting state.
    fn undo_to(&self, end: Stamp) -> (BTreeSet<u64>, State) {
        let (mut included, mut state) = (BTreeSet::new(), State::new());
        let replayed = self.store.replay_writes_around_cutoff::<StoreError>(&self.backup, end, |writes| {
            for op in writes.earlier {
                apply(&mut state, &[op]);
                included.extend(state.values());
            }
            Ok(())
        });
        replayed.unwrap();
        (included, state)
    }

    fn restore_to(&self, at_ms: u64) -> State {
        let before = (&self.backup, &ReplayPlan::default());
        let (prefixes, mut state) =
            (self.store.find_consistent_log_prefixes(before, at_ms).unwrap().unwrap(), State::new());
        let replayed = self.store.replay_logs_to_cutoff::<StoreError>((&self.backup, &prefixes), |_, entry| {
            apply(&mut state, &entry.ops);
            Ok(())
        });
        replayed.unwrap();
        for WireChange { key, record, .. } in
            prefixes.settlement.unfinished.into_iter().flat_map(|(_, part)| part.changes)
        {
            apply(&mut state, &[WriteOp::Put { key, value: record.unwrap() }]);
        }
        state
    }

    /// The state after these changes, or `None` if one of them follows a change that is not included.
    fn state_after(&self, included: &BTreeSet<u64>) -> Option<State> {
        let changes = Vec::from_iter(included.iter().map(|number| (*number, &self.changes[*number as usize])));
        let is_closed = changes.iter().all(|(_, change)| change.is_committed && change.follows.is_subset(included));
        // The writers of a key have rising numbers, since each has read the one before it.
        let writes = changes.iter().flat_map(|(number, change)| change.writes.iter().map(move |key| (*key, *number)));
        is_closed.then(|| writes.collect())
    }

    /// Whether the changes' own timestamps would give a state that never existed.
    fn is_misordered_by_own_stamps(&self) -> bool {
        let is_later = |number: &u64, than: &Change| self.changes[*number as usize].own_stamp > than.own_stamp;
        self.changes.iter().any(|change| change.follows.iter().any(|number| is_later(number, change)))
    }

    fn check_all_cutoffs(&self, seed: u64) {
        let listed = self.listed_stamps();
        for end in BTreeSet::from_iter(listed.values().flat_map(|stamp| [*stamp, successor(*stamp)])) {
            let (included, state) = self.undo_to(end);
            assert_eq!(self.state_after(&included), Some(state), "seed {seed}, before {end:?}");
            for (number, stamp) in &listed {
                assert_eq!(included.contains(number), *stamp < end, "seed {seed}, change {number} before {end:?}");
            }
        }
        for at_ms in (START_MS + 1..self.end_ms).step_by(5) {
            assert_eq!(self.restore_to(at_ms), self.undo_to(Stamp::from_ms(at_ms + 1)).1, "seed {seed}, at {at_ms} ms");
        }
    }
}

#[test]
fn a_copy_between_evaluation_and_prepare_precedes_the_transaction() {
    let ([x, y, far], mut model) = ([0, 1, KEYS - 1], Model::new(0, [0, 0]));
    let [first, mset, copy] = [0, 1, 2];
    model.copy(x, x);
    model.evaluate(&[], &[x, far]);
    model.now_ms += 2;
    model.copy(x, y);
    let archived = model.archive();
    let between = successor(archived.changes[mset as usize].own_stamp);
    assert!(archived.is_misordered_by_own_stamps());
    assert_eq!(archived.undo_to(between).1, [(x, first)].into());
    assert_eq!(archived.undo_to(archived.listed_stamps()[&mset]).1, [(x, first), (y, copy)].into());
    archived.check_all_cutoffs(0);
}

#[test]
fn the_cutoff_before_a_change_keeps_the_earlier_ones_whatever_the_clocks() {
    let mut model = Model::new(0, [0, 50]);
    model.evaluate(&[], &[0, KEYS - 1]);
    (0..4).for_each(|_| model.advance(0));
    model.seal(1);
    model.copy(0, 1);
    model.copy(1, 2);
    let archived = model.archive();
    for (number, stamp) in archived.listed_stamps() {
        assert_eq!(archived.undo_to(stamp).0, (0..number).collect());
    }
}

#[test]
fn each_timestamp_gives_a_state_that_once_existed() {
    let mut misordered = 0;
    for seed in 0..24 {
        let mut model = Model::new(seed, [0, seed % 20]);
        model.run(120);
        let archived = model.archive();
        archived.check_all_cutoffs(seed);
        misordered += u32::from(archived.is_misordered_by_own_stamps());
    }
    assert!(misordered >= 5, "only {misordered} runs need effective timestamps");
}

#[test]
fn a_finish_does_not_wait_for_a_prepare_before_the_backup() {
    let key = |range| local::transaction_key(RangeId(range), [1; 3]);
    let mut record = Record { is_committed: true, ..Record::default() };
    record.part.participants = [1, 3].map(|range| Participant { range: RangeId(range), term: Term(1) }).into();
    let finish = (1, WriteOp::Put { key: key(1), value: record.encode_to_vec().into() });
    let forget = (3, WriteOp::Delete { key: key(3) });
    for order in [[finish.clone(), forget.clone()], [forget, finish]] {
        let mut stamper = EntryStamper::new([1, 3], Backlog::new(0));
        for (range, op) in order {
            stamper.push(range, Entry { stamp: Stamp::ZERO, last_stamp: Stamp::ZERO, ops: vec![op] }).unwrap();
        }
        assert_eq!(std::iter::from_fn(|| stamper.pop().unwrap()).count(), 2);
        assert!(stamper.transactions.is_empty());
    }
}

#[test]
fn entries_that_wait_in_a_file_get_the_same_timestamps() {
    let mut model = Model::new(1, [0, 9]);
    model.run(600);
    let archived = model.archive();
    let stamp_all = |memory_bytes_max| {
        let (mut stamper, mut stamped) = (EntryStamper::new([1, 3], Backlog::new(memory_bytes_max)), Vec::new());
        let mut waiting_max = 0;
        for (read, ((range, _), entry)) in (1..).zip(&archived.sequence) {
            stamper.push(*range, entry.clone()).unwrap();
            while let Some((range, it)) = stamper.pop().unwrap() {
                stamped.push((range, it.effective, it.entry));
            }
            waiting_max = waiting_max.max(read - stamped.len());
        }
        assert!(waiting_max > 10 && stamped.len() == archived.sequence.len() && stamper.transactions.is_empty());
        stamped
    };
    assert_eq!([stamp_all(0), stamp_all(200)], [stamp_all(usize::MAX), stamp_all(usize::MAX)]);
}
