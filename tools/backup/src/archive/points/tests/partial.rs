//! Tests of partial restore points: ranges without a leader, open transactions, and logs that disaster recovery has
//! shortened.

use dstore_resp_client::{ErrorReply, has_error_code};
use dstore_transaction::messages::{Part, Participant, Record, WireChange};
use prost::Message as _;

use super::*;
use crate::log_source::LOG_DIVERGED_ERROR_CODE;
use crate::transactions::OpenTransaction;

/// The logs of the ranges 1 to 3.
#[derive(Default)]
struct Cluster {
    /// Each range's log entries as (term, payload), starting at index 1.
    logs: BTreeMap<u64, Vec<(u64, Bytes)>>,
    down: Option<u64>,
    /// The commit index that each range reports to its first `commit_position` request.
    first_tips: BTreeMap<u64, u64>,
    now_ms: u64,
}

fn record_key(range: u64, number: u8) -> Bytes {
    local::transaction_key(RangeId(range), [1, 1, number.into()])
}

impl Cluster {
    fn start(kept: &TestStore) -> (Cluster, Manifest, MultiRangeArchiver) {
        let logs = (1..=3).map(|range| (range, vec![(1, Bytes::new())])).collect();
        let cluster = Cluster { logs, now_ms: 10, ..Cluster::default() };
        let backup = cluster.backup();
        let logs = kept.follow(&backup);
        (cluster, backup, logs)
    }

    fn backup(&self) -> Manifest {
        let stamp = Stamp::from_ms(self.now_ms).as_u64();
        let ranges = self.logs.iter().map(|(&range, log)| RangeBackup {
            range,
            index: log.len() as u64,
            term: log.last().unwrap().0,
            stamp,
            ..Default::default()
        });
        Manifest {
            format: FORMAT_MULTI_RANGE,
            began_ms: self.now_ms,
            cluster: "c".to_owned(),
            ranges: ranges.collect(),
            ..Manifest::default()
        }
    }

    fn log(&mut self, range: u64, ops: Vec<WriteOp>) {
        self.now_ms += 1;
        let (stamp, log) = (Stamp::from_ms(self.now_ms), self.logs.get_mut(&range).unwrap());
        log.push((log.last().unwrap().0, Entry { stamp, last_stamp: stamp, ops }.encode()));
    }

    fn write(&mut self, range: u64, number: u8) {
        self.log(range, vec![WriteOp::Delete { key: key(number) }]);
    }

    /// Logs a transaction record in each of `ranges`. Transaction `number` writes the key with the same number.
    fn record(&mut self, ranges: &[u64], (number, participants): (u8, [u64; 2]), is_committed: bool) {
        let changes = Vec::from_iter((!is_committed).then(|| WireChange { key: key(number), ..WireChange::default() }));
        let part = Part {
            changes,
            participants: participants
                .map(|range| Participant { range: RangeId(range), term: dstore_storage::Term(1) })
                .into(),
            ..Part::default()
        };
        let record = Record { part, is_committed, ..Record::default() };
        for &range in ranges {
            self.log(
                range,
                vec![WriteOp::Put { key: record_key(range, number), value: record.encode_to_vec().into() }],
            );
        }
    }

    /// Simulates disaster recovery: truncates range 3 to its first entry, and continues in a new term.
    fn recover(&mut self) {
        self.logs.insert(3, vec![(1, Bytes::new()), (1 << 20, Bytes::new())]);
    }

    fn partial(&mut self, logs: &mut MultiRangeArchiver) -> u64 {
        self.now_ms += 1;
        let lag = logs.archive_all_committed(self).unwrap().unwrap();
        logs.add_partial_restore_point(self.now_ms, &lag).unwrap();
        self.now_ms
    }

    fn complete(&mut self, logs: &mut MultiRangeArchiver) -> anyhow::Result<u64> {
        self.now_ms += 1;
        logs.archive_to_restore_point(&self.backup().restore_point(), true, self)?;
        logs.add_complete_restore_point(self.now_ms).map(|()| self.now_ms)
    }

    fn log_with(&self, end: ArchivedLogEnd) -> anyhow::Result<&[(u64, Bytes)]> {
        let log = &self.logs[&end.range];
        anyhow::ensure!(
            log.get(end.index as usize - 1).is_some_and(|(term, _)| *term == end.term),
            ErrorReply::new(LOG_DIVERGED_ERROR_CODE)
        );
        Ok(log)
    }
}

impl LogSource for Cluster {
    fn entries(&mut self, _: &ArchiveWriter, end: ArchivedLogEnd) -> anyhow::Result<(u64, Bytes)> {
        let ((term, payload), mut records) = (&self.log_with(end)?[end.index as usize], Vec::new());
        Records::push(&mut records, &(end.index + 1).to_be_bytes(), payload);
        Ok((*term, records.into()))
    }

    fn commit_position(&mut self, end: ArchivedLogEnd) -> anyhow::Result<CommitPosition> {
        if self.down == Some(end.range) {
            return Ok(CommitPosition::default());
        }
        let last = self.log_with(end)?.len() as u64;
        Ok(CommitPosition { index: self.first_tips.remove(&end.range).unwrap_or(last), has_leader: true })
    }
}

impl TestStore {
    fn resolve_transactions(&self, backup: &Manifest, until_ms: u64) -> Option<TransactionResolution> {
        self.store.plan_transaction_resolution((backup, &self.store.plan_replay(backup, until_ms).unwrap())).unwrap()
    }

    fn written(&self, backup: &Manifest, until_ms: u64) -> Vec<u8> {
        self.restore(backup, until_ms).unwrap().1.keys().map(|key| key[2]).collect()
    }
}

fn unfinished(settlement: &TransactionResolution) -> Vec<(u64, u8)> {
    settlement.unfinished.iter().map(|(range, part)| (range.0, part.changes[0].key[2])).collect()
}

#[test]
fn healthy_ranges_go_on_and_the_other_one_catches_up() {
    let kept = TestStore::new();
    let (mut cluster, backup, mut logs) = Cluster::start(&kept);
    cluster.write(3, 1);
    let complete_ms = cluster.complete(&mut logs).unwrap();
    cluster.write(3, 2);
    let later = cluster.backup();
    cluster.down = Some(3);
    cluster.partial(&mut logs);
    cluster.write(1, 3);
    let partial_ms = cluster.partial(&mut logs);
    let settlement = kept.resolve_transactions(&backup, u64::MAX).unwrap();
    assert_eq!((settlement.complete_ms, settlement.behind), (complete_ms, [(3, complete_ms)].into()));
    assert_eq!(kept.resolve_transactions(&later, u64::MAX).unwrap().behind, [(3, later.began_ms)].into());
    assert_eq!(kept.written(&later, u64::MAX), [3]);
    assert_eq!(kept.store.archived_until_ms(std::slice::from_ref(&backup)).unwrap(), [complete_ms]);
    assert_eq!(logs.sequence.archive.upload_status().covered_ms, complete_ms);

    cluster.down = None;
    cluster.complete(&mut logs).unwrap();
    for (ms, keys) in [(complete_ms, &[1][..]), (partial_ms, &[1, 3]), (u64::MAX, &[1, 2, 3])] {
        assert_eq!(kept.written(&backup, ms), keys);
        assert_eq!(kept.resolve_transactions(&backup, ms).is_some(), ms == partial_ms);
    }
    kept.store.verify_logs(&[backup, later]).unwrap();
}

#[test]
fn only_a_finish_proves_a_commit() {
    let kept = TestStore::new();
    let (mut cluster, backup, mut logs) = Cluster::start(&kept);
    let [forgotten, prepared, revoked, begun, done] = [1, 2, 3, 4, 5].map(|number| (number, [1, 2]));
    for transaction in [forgotten, prepared, revoked, begun, done] {
        // Range 2 logs its record twice, as transaction recovery does.
        cluster.record(&[1, 2, 2], transaction, false);
    }
    cluster.record(&[1], forgotten, true);
    cluster.log(1, vec![WriteOp::Delete { key: record_key(1, forgotten.0) }]);
    cluster.log(1, vec![WriteOp::Delete { key: record_key(1, revoked.0) }, WriteOp::Delete { key: key(revoked.0) }]);
    cluster.write(2, begun.0);
    cluster.record(&[1, 2], done, true);
    cluster.record(&[1, 3], (6, [1, 3]), false);
    cluster.record(&[1], (6, [1, 3]), true);
    cluster.down = Some(3);
    cluster.partial(&mut logs);
    let settlement = kept.resolve_transactions(&backup, u64::MAX).unwrap();
    assert_eq!(unfinished(&settlement), [(2, forgotten.0), (1, begun.0), (2, begun.0)]);
    assert_eq!(Vec::from_iter(settlement.undecided.iter().map(|open| open.id.number as u8)), [prepared.0, revoked.0]);
    let [OpenTransaction { keys, missing, .. }] = &settlement.torn[..] else { panic!("{settlement:?}") };
    assert_eq!((keys, missing), (&[key(6)].into(), &vec![3]));
}

#[test]
fn a_log_is_read_on_just_until_it_has_its_parts_of_finished_transactions() {
    let kept = TestStore::new();
    let (mut cluster, backup, mut logs) = Cluster::start(&kept);
    for transaction @ (_, participants) in [(1, [1, 2]), (2, [2, 3])] {
        cluster.record(&participants, transaction, false);
        cluster.record(&participants, transaction, true);
    }
    cluster.first_tips = [(1, 1), (2, 1)].into();
    cluster.partial(&mut logs);
    let settlement = kept.resolve_transactions(&backup, u64::MAX).unwrap();
    assert_eq!((unfinished(&settlement), settlement.torn), (vec![(1, 1), (2, 2)], vec![]));
}

#[test]
fn a_shortened_log_is_noticed_whatever_its_new_length_and_is_never_mixed_with_the_old_one() {
    for new_writes in 0..4 {
        let kept = TestStore::new();
        let (mut cluster, old, mut logs) = Cluster::start(&kept);
        (1..=3).for_each(|number| cluster.write(3, number));
        cluster.complete(&mut logs).unwrap();
        cluster.recover();
        (0..new_writes).for_each(|_| cluster.write(3, 7));
        let new = cluster.backup();
        assert!(has_error_code(&cluster.complete(&mut logs).unwrap_err(), LOG_DIVERGED_ERROR_CODE));
        cluster.write(1, 4);
        let partial_ms = cluster.partial(&mut logs);
        assert_eq!(Vec::from_iter(logs.progress_of_lagging_ranges().unwrap().keys()), [&3]);
        assert!(kept.written(&new, u64::MAX).iter().all(|key| *key == 4), "{new_writes}");

        (0..5).for_each(|_| cluster.write(3, 8));
        cluster.complete(&mut kept.follow(&new)).unwrap();
        assert_eq!(kept.written(&old, partial_ms), [1, 2, 3, 4]);
        assert_eq!(kept.written(&new, u64::MAX), [4, 8]);
        assert!(matches!(kept.restore(&old, u64::MAX), Err(StoreError::Interrupted { .. })));
        kept.store.verify_logs(&[old, new]).unwrap();
    }
}

#[test]
fn a_range_that_is_given_up_at_its_first_entry_is_noticed_too() {
    let kept = TestStore::new();
    let (mut cluster, _, mut logs) = Cluster::start(&kept);
    cluster.recover();
    assert!(has_error_code(&cluster.complete(&mut logs).unwrap_err(), LOG_DIVERGED_ERROR_CODE));
}

#[test]
fn later_runs_continue_a_partial_archive_with_what_only_that_has() {
    for has_complete_point in [false, true] {
        let kept = TestStore::new();
        let (mut cluster, backup, mut logs) = Cluster::start(&kept);
        cluster.write(3, 1);
        if has_complete_point {
            cluster.complete(&mut logs).unwrap();
        }
        cluster.write(3, 2);
        let mut times = vec![cluster.partial(&mut logs)];
        cluster.down = Some(3);
        for number in [3, 4] {
            cluster.write(1, number);
            logs = MultiRangeArchiver::resume(&kept.store, &backup, |_| {}).unwrap();
            times.push(cluster.partial(&mut logs));
            assert_eq!(kept.resolve_transactions(&backup, u64::MAX).unwrap().behind, [(3, times[0])].into());
        }
        cluster.down = None;
        cluster.write(3, 5);
        times.push(cluster.complete(&mut logs).unwrap());
        for (last, ms) in (2..).zip(times) {
            assert_eq!(kept.written(&backup, ms), Vec::from_iter(1..=last));
        }
        kept.store.verify_logs(&[backup]).unwrap();
    }
}

#[test]
fn a_time_between_points_has_a_transaction_only_if_all_its_prepares_are_earlier() {
    let kept = TestStore::new();
    let (mut cluster, backup, mut logs) = Cluster::start(&kept);
    let [early, late] = [(1, [1, 2]), (2, [1, 3])];
    cluster.record(&[1, 2], early, false);
    cluster.record(&[1], late, false);
    cluster.write(1, 7);
    // The clock of range 3 is ahead, so this Finish and the write after it have lower timestamps than a Prepare that
    // they follow.
    cluster.record(&[1], late, true);
    cluster.write(1, 8);
    let at_ms = cluster.now_ms;
    cluster.record(&[3], late, false);
    cluster.record(&[3], late, true);
    cluster.record(&[2], early, false);
    cluster.record(&[1, 2], early, true);
    cluster.complete(&mut logs).unwrap();
    let prefixes = kept.store.find_consistent_log_prefixes((&backup, &ReplayPlan::default()), at_ms).unwrap().unwrap();
    assert_eq!(prefixes.end.indexes, LastLogIndexByRange::from([(1, 4), (2, 2), (3, 1)]));
    assert_eq!(unfinished(&prefixes.settlement), [(1, early.0), (2, early.0)]);
}
