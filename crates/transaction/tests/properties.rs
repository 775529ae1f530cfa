//! Key sets, the history and the holds, compared with plain models on seeded input.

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
use dstore_transaction::messages::{Id, Subject, WireKeys};
use dstore_transaction::{History, HoldState, Holds, KeyBag, KeySet, LockOwner, LockTable, Locks};
use prost::Message as _;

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

/// A span between two cuts.
fn any_span(random: &mut Random, keys_max: u64) -> (Range<Bytes>, Model) {
    let cut = |number: u64| Bytes::from(key::encode_prefix((number / 8) as u8, NAMES[number as usize % 8]));
    let start = random.below(KEYS);
    let end = KEYS.min(start + 1 + random.below(keys_max));
    (cut(start)..cut(end), (start..end).collect())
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

fn keys_of(set: &KeySet) -> Model {
    assert!((0..KEYS).all(|number| set.has(&head(number)) == set.has(&member(number))), "{set:?}");
    (0..KEYS).filter(|number| set.has(&head(*number))).collect()
}

#[test]
fn key_sets_meet_cover_and_join_like_plain_sets() {
    let random = &mut Random(seed());
    for _ in 0..5_000 {
        let ((mut a, in_a), (b, in_b)) = (any_set(random), any_set(random));
        assert_eq!(keys_of(&a), in_a);
        assert_eq!(a.meets(&b), !in_a.is_disjoint(&in_b), "{a:?} {b:?}");
        // A span also has the keys between those of the model.
        if a.covers(&b) || b.spans().is_empty() {
            assert_eq!(a.covers(&b), in_a.is_superset(&in_b), "{a:?} {b:?}");
        }
        a.join(&b);
        assert_eq!(keys_of(&a), &in_a | &in_b);
        assert!(a.covers(&b), "{a:?} {b:?}");
    }
}

#[test]
fn the_share_of_a_range_has_exactly_its_keys_and_survives_the_wire() {
    let random = &mut Random(seed());
    for _ in 0..5_000 {
        let ((set, in_set), (span, in_span)) = (any_set(random), any_span(random, KEYS));
        let share = set.within(&span);
        assert_eq!(keys_of(&share), &in_set & &in_span);
        assert!(set.covers(&share) && KeySet::from(span).covers(&share), "{share:?}");
        let sent = WireKeys::from(&share).encode_to_vec();
        assert_eq!(KeySet::from(&WireKeys::decode(&sent[..]).unwrap()), share);
    }
}

#[test]
fn a_set_that_overflows_stays_small_and_misses_no_key() {
    let (mut random, mut set) = (Random(seed()), KeySet::default());
    let names: Vec<_> = (0..25_000).map(|_| random.next().to_be_bytes()).collect();
    let (keys, spans) =
        (names.iter().map(|name| key::encode(0, name)), names[..500].iter().map(|name| key::encode(1, name)));
    keys.clone().for_each(|head| set.add(&head));
    spans.clone().for_each(|head| set.add_span(&head, &key::prefix_successor(&head).unwrap()));
    assert!(set.keys().count() <= 10_000 && set.spans().len() <= 100);
    assert!(keys.chain(spans).all(|head| set.has(&head)));
}

#[test]
fn a_bag_has_the_keys_of_the_sets_that_are_left() {
    let (random, mut bag, mut sets) = (&mut Random(seed()), KeyBag::default(), Vec::<(KeySet, Model)>::new());
    for _ in 0..5_000 {
        let at = random.below(6) as usize;
        if at < sets.len() {
            bag.remove(&sets.swap_remove(at).0);
        } else {
            let added = any_set(random);
            bag.add(&added.0);
            sets.push(added);
        }
        let (all, (other, in_other)) = (Model::from_iter(sets.iter().flat_map(|set| set.1.clone())), any_set(random));
        assert_eq!(Model::from_iter((0..KEYS).filter(|number| bag.has(&member(*number)))), all);
        assert_eq!((bag.is_empty(), bag.meets(&other)), (all.is_empty(), !all.is_disjoint(&in_other)));
    }
}

#[test]
fn a_history_is_exact_for_recent_stamps_and_never_misses_a_change() {
    let (random, mut history) = (&mut Random(seed()), History::new(Stamp::from_u64(100)));
    let (mut changed_at, mut by_others_at, mut now) = ([100; KEYS as usize], [100; KEYS as usize], 101);
    let [known, other] = [1, 2].map(|number| Id { node: NodeId(1), incarnation: Incarnation(1), number });
    for round in 0..30_000 {
        now += random.below(2);
        // Ever fewer keys change, so the last changes of the others leave the history.
        let (op, changed) = any_op(random);
        if changed.iter().all(|number| *number >= round / 2_000) {
            let batch = [None, Some(&known), Some(&other)][random.below(3) as usize];
            history.set_batch(batch.cloned());
            history.note(Stamp::from_u64(now), &op);
            changed.iter().for_each(|number| changed_at[*number as usize] = now);
            changed.iter().filter(|_| batch != Some(&known)).for_each(|number| by_others_at[*number as usize] = now);
        }
        let (set, keys) = any_set(random);
        let last_of = |times: &[u64]| keys.iter().map(|number| times[*number as usize]).max().unwrap_or(100);
        let (last, recent) = (last_of(&changed_at), Stamp::from_u64(now - random.below(20)));
        assert_eq!(history.changed_at(&set, recent, |_| false).as_u64(), last.max(recent.as_u64()));
        let but_for_the_known = history.changed_at(&set, recent, |batch| *batch == known);
        assert_eq!(but_for_the_known.as_u64(), last_of(&by_others_at).max(recent.as_u64()));
        assert!(round % 50 != 0 || !history.is_unchanged(&set, Stamp::from_u64(last - 1), &[]), "{set:?}");
    }
    assert!(!history.is_unchanged(&KeySet::default(), Stamp::from_u64(100), &[]), "its memory is bounded");
}

struct PlainHold {
    id: Id,
    reads: Model,
    writes: Model,
    is_granted: bool,
    renewed_ms: u64,
}

impl PlainHold {
    fn conflicts_with(&self, other: &PlainHold) -> bool {
        !self.writes.is_disjoint(&(&other.reads | &other.writes)) || !self.reads.is_disjoint(&other.writes)
    }
}

#[test]
fn a_hold_is_granted_exactly_when_no_earlier_one_conflicts_with_it() {
    let (random, mut holds, mut table) = (&mut Random(seed()), Holds::default(), LockTable::default());
    let mut model = Vec::<PlainHold>::new();
    for ms in 0..10_000 {
        let (now, at) = (Time::from_millis(ms), random.below(16) as usize);
        if at >= model.len() {
            let ((reads, read), (writes, written)) = (any_set(random), any_set(random));
            let (id, locks) = (
                Id { node: NodeId(random.below(3)), incarnation: Incarnation(1), number: ms },
                Locks { reads, writes },
            );
            let new = PlainHold { id, reads: read, writes: written, is_granted: false, renewed_ms: ms };
            assert_eq!(holds.are_awaited(&locks), model.iter().any(|old| !old.is_granted && old.conflicts_with(&new)));
            holds.set(now, Subject { id, ..Subject::default() }, HoldState::Queued(locks));
            model.push(new);
        } else if random.one_in(3) {
            holds.renew(now, model[at].id);
            model[at].renewed_ms = ms;
        } else {
            assert!(holds.end(model.remove(at).id, &mut table).is_some());
        }
        let is_woken = table.take_released();
        for (subject, locks) in holds.dequeue(&table) {
            assert!(is_woken || subject.id.number == ms, "a leader looks at the queue only after a release");
            assert!(!table.conflicts_with(&locks));
            table.lock(LockOwner::Hold(subject.id), locks);
            holds.set(now, subject, HoldState::Granted(Stamp::ZERO));
            model.iter_mut().find(|hold| hold.id == subject.id).unwrap().is_granted = true;
        }
        let expired = holds.expired(now, Duration::from_millis(20));
        for (at, hold) in model.iter().enumerate() {
            assert_eq!(hold.is_granted, !model[..at].iter().any(|earlier| earlier.conflicts_with(hold)), "at {ms} ms");
            assert_eq!(expired.contains(&hold.id), ms - hold.renewed_ms > 20);
        }
    }
}
