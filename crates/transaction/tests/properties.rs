//! Key sets, compared with plain models on seeded input.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use dstore_storage::WriteOp;
use dstore_storage::layout::key;
use dstore_testkit::requests::Random;
use dstore_testkit::seed::seed;
use dstore_transaction::messages::WireKeys;
use dstore_transaction::{KeyBag, KeySet};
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

/// A span between two split keys.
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
