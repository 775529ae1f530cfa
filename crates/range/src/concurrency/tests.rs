//! The history and the unreplicated locks, compared with plain models on seeded input.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_rpc::Incarnation;
use dstore_storage::WriteOp;
use dstore_storage::layout::{Stamp, key};
use dstore_testkit::requests::Random;
use dstore_testkit::seed::seed;
use dstore_transaction::messages::{Id, Subject};
use dstore_transaction::{KeySet, Locks};

use super::history::KeyChangeHistory;
use super::locks::{LockHolder, LockOwner, LockTable};
use super::unreplicated::{LockState, UnreplicatedLocks};

/// The names in each database, ascending. Some are prefixes of others.
const NAMES: [&[u8]; 8] = [b"", b"\0", b"a", b"a\0", b"a\0\xff", b"ab", b"b", b"\xff"];
/// Keys are numbered in their order, over three databases.
const KEYS: u64 = 24;

type Model = BTreeSet<u64>;

fn head(number: u64) -> Bytes {
    key::encode((number / 8) as u8, NAMES[number as usize % 8])
}

fn member(number: u64) -> Bytes {
    [&head(number)[..], b"member"].concat().into()
}

/// A span between two split keys.
fn any_span(random: &mut Random, keys_max: u64) -> (Range<Bytes>, Model) {
    let split_key = |number: u64| Bytes::from(key::encode_prefix((number / 8) as u8, NAMES[number as usize % 8]));
    let start = random.below(KEYS);
    let end = KEYS.min(start + 1 + random.below(keys_max));
    (split_key(start)..split_key(end), (start..end).collect())
}

fn any_op(random: &mut Random) -> (WriteOp, Model) {
    let (number, (Range { start, end }, in_span)) = (random.below(KEYS), any_span(random, 6));
    match random.below(3) {
        0 => (WriteOp::DeleteRange { start, end }, in_span),
        1 => (WriteOp::Delete { key: head(number) }, [number].into()),
        _ => (WriteOp::Put { key: member(number), value: Bytes::new() }, [number].into()),
    }
}

fn any_set(random: &mut Random) -> (KeySet, Model) {
    let (mut set, mut model) = (KeySet::default(), Model::new());
    for _ in 0..random.below(4) {
        let (op, keys) = any_op(random);
        set.add_op(&op);
        model.extend(keys);
    }
    (set, model)
}

#[test]
fn a_history_is_exact_for_recent_stamps_and_never_misses_a_change() {
    let (random, mut history) = (&mut Random(seed()), KeyChangeHistory::new(Stamp::from_u64(100)));
    let (mut changed_at, mut by_others_at, mut now) = ([100; KEYS as usize], [100; KEYS as usize], 101);
    let [known, other] = [1, 2].map(|number| Id { node: NodeId(1), incarnation: Incarnation(1), number });
    for round in 0..30_000 {
        now += random.below(2);
        // Later rounds change fewer keys, so that the last changes of the other keys drop out of the history.
        let (op, changed) = any_op(random);
        if changed.iter().all(|number| *number >= round / 2_000) {
            let batch = [None, Some(&known), Some(&other)][random.below(3) as usize];
            history.attribute_writes_to_batch(batch.cloned());
            history.record_write(Stamp::from_u64(now), &op);
            changed.iter().for_each(|number| changed_at[*number as usize] = now);
            changed.iter().filter(|_| batch != Some(&known)).for_each(|number| by_others_at[*number as usize] = now);
        }
        let (set, keys) = any_set(random);
        let last_of = |times: &[u64]| keys.iter().map(|number| times[*number as usize]).max().unwrap_or(100);
        let (last, recent) = (last_of(&changed_at), Stamp::from_u64(now - random.below(20)));
        assert_eq!(history.last_change_timestamp(&set, recent, |_| false).as_u64(), last.max(recent.as_u64()));
        let but_for_the_known = history.last_change_timestamp(&set, recent, |batch| *batch == known);
        assert_eq!(but_for_the_known.as_u64(), last_of(&by_others_at).max(recent.as_u64()));
        assert!(round % 50 != 0 || !history.is_unchanged(&set, Stamp::from_u64(last - 1), &[]), "{set:?}");
    }
    assert!(!history.is_unchanged(&KeySet::default(), Stamp::from_u64(100), &[]), "its memory is bounded");
}

#[test]
fn a_resting_history_misses_no_change_and_is_exact_again_once_woken() {
    let (random, mut history) = (&mut Random(seed()), KeyChangeHistory::resting_when_unused(Stamp::from_u64(100)));
    let (mut changed_at, mut woken_at, mut has_rested) = ([100; KEYS as usize], 100, false);
    for now in 101..40_000 {
        let (op, changed) = any_op(random);
        history.record_writes(Stamp::from_u64(now), &[op]);
        changed.iter().for_each(|number| changed_at[*number as usize] = now);
        let (set, keys) = any_set(random);
        let last = keys.iter().map(|number| changed_at[*number as usize]).max().unwrap_or(100);
        assert!(!history.is_unchanged(&set, Stamp::from_u64(last - 1), &[]), "{set:?}");
        let since = Stamp::from_u64(last.max(woken_at));
        let is_exact = history.is_unchanged(&set, since, &[]);
        assert!(is_exact || now > woken_at + 1_000, "{set:?}");
        has_rested |= !is_exact && now - since.as_u64() < 10;
        if now % 10_000 == 0 {
            history.wake();
            woken_at = now;
        }
    }
    assert!(has_rested);
}

struct PlainLock {
    id: Id,
    reads: Model,
    writes: Model,
    is_granted: bool,
    renewed_ms: u64,
}

impl PlainLock {
    fn conflicts_with(&self, other: &PlainLock) -> bool {
        !self.writes.is_disjoint(&(&other.reads | &other.writes)) || !self.reads.is_disjoint(&other.writes)
    }
}

#[test]
fn a_lock_is_granted_exactly_when_no_earlier_one_conflicts_with_it() {
    let (random, mut unreplicated, mut table) =
        (&mut Random(seed()), UnreplicatedLocks::default(), LockTable::default());
    let mut model = Vec::<PlainLock>::new();
    for ms in 0..10_000 {
        let (now, at) = (Time::from_millis(ms), random.below(16) as usize);
        if at >= model.len() {
            let ((reads, read), (writes, written)) = (any_set(random), any_set(random));
            let (id, locks) = (
                Id { node: NodeId(random.below(3)), incarnation: Incarnation(1), number: ms },
                Locks { reads, writes },
            );
            let new = PlainLock { id, reads: read, writes: written, is_granted: false, renewed_ms: ms };
            assert_eq!(
                unreplicated.conflicts_with_queued(&locks),
                model.iter().any(|old| !old.is_granted && old.conflicts_with(&new))
            );
            unreplicated.add_transaction_lock(now, Subject { id, ..Subject::default() }, false);
            unreplicated.set_state(id.into(), LockState::Queued(locks));
            model.push(new);
        } else if random.one_in(3) {
            unreplicated.renew(now, model[at].id);
            model[at].renewed_ms = ms;
        } else {
            assert!(unreplicated.release(model.remove(at).id.into(), &mut table).is_some());
        }
        let is_woken = table.take_locks_released_flag();
        for (holder, locks) in unreplicated.dequeue_grantable(&table) {
            let LockHolder::Transaction(id) = holder else { panic!("{holder:?}") };
            assert!(is_woken || id.number == ms, "a leader looks at the queue only after a release");
            assert!(!table.conflicts_with(&locks));
            table.lock(LockOwner::Unreplicated(holder), locks);
            unreplicated.set_state(holder, LockState::Granted(Stamp::ZERO));
            model.iter_mut().find(|lock| lock.id == id).unwrap().is_granted = true;
        }
        let expired = unreplicated.expired_transactions(now, Duration::from_millis(20));
        for (at, lock) in model.iter().enumerate() {
            assert_eq!(lock.is_granted, !model[..at].iter().any(|earlier| earlier.conflicts_with(lock)), "at {ms} ms");
            assert_eq!(expired.contains(&lock.id), ms - lock.renewed_ms > 20);
        }
    }
}

#[test]
fn a_pinned_history_stays_exact_beyond_its_memory() {
    let (random, since) = (&mut Random(seed()), Stamp::from_u64(100));
    for mut history in [KeyChangeHistory::new(Stamp::ZERO), KeyChangeHistory::resting_when_unused(Stamp::ZERO)] {
        history.record_write(since, &WriteOp::Delete { key: head(0) });
        history.pin(since);
        history.record_write(Stamp::from_u64(101), &WriteOp::Delete { key: head(1) });
        for stamp in 102..20_000 {
            history.record_write(Stamp::from_u64(stamp), &WriteOp::Delete { key: head(2) });
        }
        for (set, keys) in (0..100).map(|_| any_set(random)) {
            assert_eq!(history.is_unchanged(&set, since, &[]), keys.is_disjoint(&[1, 2].into()), "{set:?}");
        }
        history.unpin();
        assert!(!history.is_unchanged(&KeySet::default(), since, &[]));
    }
}
