//! A block does what its commands do one after the other, and leaves nothing behind; and what changes mean for a range.

use bytes::Bytes;
use dstore_kv::{Block, Change, Context, Meter, Mode, Owner, settle, sweep};
use dstore_resp::{Reply, resolve};
use dstore_storage::WriteOp;
use dstore_storage::layout::{Stamp, key};
use dstore_testkit::requests::{Generator, KEYS};

use crate::support::{RANGE, Store, as_received, owner, setting, words};

const BLOCKS: u64 = 8_000;
/// One block of so many is on long values, which take longer.
const LONG_ONE_IN: u64 = 20;

/// A database and a request to it.
type Request = (u8, Vec<Bytes>);

/// Runs requests in one entry, each over the effects of those before it.
fn one_by_one(store: &mut Store, requests: &[Request]) -> Vec<Reply> {
    let stamp = store.next_stamp();
    let mut ordinal = 0;
    let mut replies = Vec::new();
    for (db, request) in requests {
        store.db = *db;
        let outcome = store.evaluate(resolve(request).unwrap(), request, Mode::Write { stamp, ordinal });
        ordinal += outcome.versions_used;
        store.settle(stamp, &outcome);
        replies.push(outcome.reply);
    }
    (store.applied, store.last_used) = (stamp, stamp.as_u64() + ordinal.saturating_sub(1));
    replies
}

/// The same in a block.
fn in_a_block(store: &mut Store, requests: &[Request]) -> Vec<Reply> {
    let stamp = store.next_stamp();
    let mut block = Block::new(&store.data);
    let mut replies = Vec::new();
    for (db, request) in requests {
        let mode = Mode::Write { stamp, ordinal: 0 };
        let (now_ms, limits, cursors) = (store.now_ms, &store.limits, &mut store.cursors);
        let meter = &Meter::new(u64::MAX);
        meter.set_unwatched(!store.is_watched);
        let context = Context { db: *db, mode, now_ms, limits, state: &store.state, cursors, meter, user: None };
        replies.push(as_received(block.evaluate(resolve(request).unwrap(), request, context).unwrap()));
    }
    let outcome = block.into_outcome(Reply::Null);
    let mut names: Vec<_> = outcome.changes.iter().filter_map(name).collect();
    let all = names.len();
    names.sort();
    names.dedup();
    assert_eq!(names.len(), all, "one change for each record");
    store.apply(stamp, &outcome);
    replies
}

fn name(change: &Change) -> Option<&Bytes> {
    match change {
        Change::Key { key, .. } | Change::Sub { key, .. } => Some(key),
        Change::Emptied { .. } => None,
    }
}

fn sweep_all(store: &mut Store) {
    loop {
        let stamp = store.next_stamp();
        let swept = sweep(&store.data, &owner(), stamp, 0, 1_000).unwrap();
        store.data.apply(&swept.effects);
        (store.applied, store.last_used) = (stamp, stamp.as_u64());
        if !swept.more {
            return;
        }
    }
}

#[test]
fn a_block_does_what_its_commands_do_one_after_the_other() {
    let seed = setting("KV_SEED", 1);
    println!("KV_SEED={seed}");
    let mut generator = Generator::new(seed);
    let (mut ours, mut theirs) = (Store::new(1_000_000), Store::new(1_000_000));
    let mut long_values = 0;
    for number in 0..setting("KV_BLOCKS", BLOCKS) {
        generator.large = number % LONG_ONE_IN == 0;
        let mut requests: Vec<Request> = Vec::new();
        for _ in 0..=generator.random.below(12) {
            let request = generator.request();
            if resolve(&request).is_ok() {
                requests.push((generator.random.below(3) as u8, request));
            }
        }
        assert_eq!(in_a_block(&mut ours, &requests), one_by_one(&mut theirs, &requests), "{requests:?}");
        assert_eq!(ours.data.heads(), theirs.data.heads(), "{requests:?}");
        assert_eq!((ours.data.counts(), ours.last_used), (theirs.data.counts(), theirs.last_used));
        ours.data.check(false);
        long_values += ours.data.heads().iter().filter(|(.., head, _)| head.chunked.is_some()).count();
        let passed_ms = generator.random.below(200);
        (ours.now_ms, theirs.now_ms) = (ours.now_ms + passed_ms, theirs.now_ms + passed_ms);
        if generator.random.one_in(10) {
            sweep_all(&mut ours);
            sweep_all(&mut theirs);
        }
    }
    assert!(long_values > 0, "no long value to be seen");

    let removals = (0..16).flat_map(|db| KEYS.map(|key| (db, vec![Bytes::from("del"), Bytes::from(key)])));
    in_a_block(&mut ours, &removals.collect::<Vec<_>>());
    let orphans_due_ms = 1_000;
    ours.now_ms = ours.applied.ms() + orphans_due_ms;
    sweep_all(&mut ours);
    let span = key::user_span();
    let left: Vec<_> = ours.data.0.range(span.start..span.end).map(|(data_key, _)| data_key).collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn what_begins_and_ends_in_a_block_is_never_written() {
    let mut store = Store::new(1_000);
    let long = Bytes::from(vec![b'x'; 100_000]);
    let set = |key: &'static str| (0, vec![Bytes::from("set"), Bytes::from(key), long.clone()]);
    let requests = [set("a"), (0, words("setrange a 5 y")), (0, words("rename a b")), (0, words("del b"))];
    in_a_block(&mut store, &requests);
    assert_eq!(store.data.0.len(), 0, "{:?} is left", store.data.0.keys().next());

    in_a_block(&mut store, &[set("a"), (1, words("set a 1")), (0, words("flushall")), (0, words("dbsize"))]);
    assert_eq!(store.data.0.len(), 0, "{:?} is left", store.data.0.keys().next());
}

#[test]
fn a_block_that_only_reads_goes_by_the_applied_state() {
    let mut store = Store::new(1_000);
    store.run(&words("set a 1 px 10"));
    store.now_ms += 100;
    let mut block = Block::new(&store.data);
    let mode = Mode::Read { applied: store.applied };
    let request = words("get a");
    let spec = resolve(&request).unwrap();
    assert!(!spec.writes());
    let (now_ms, limits, cursors, meter) = (store.now_ms, &store.limits, &mut store.cursors, &Meter::new(u64::MAX));
    let context = Context { db: 0, mode, now_ms, limits, state: &store.state, cursors, meter, user: None };
    block.evaluate(spec, &request, context).unwrap();
    assert!(block.into_outcome(Reply::Null).needs_time, "the deadline has passed by the clock alone");
}

#[test]
fn a_range_empties_what_it_owns_of_a_database() {
    let mut store = Store::new(1_000);
    for line in ["set a 1", "set m 1", "set z 1"] {
        store.run(&words(line));
    }
    let owner = Owner { range: RANGE, span: key::encode(0, b"m")..key::encode(1, b"m") };
    let effects = |db| {
        let (changes, mut effects) = ([Change::Emptied { db }], Vec::new());
        settle(changes, &owner, Stamp::from_ms(2_000), &store.data, &mut effects).unwrap();
        effects
    };
    let removed = |start: &[u8], end: &[u8]| WriteOp::DeleteRange {
        start: Bytes::copy_from_slice(start),
        end: Bytes::copy_from_slice(end),
    };
    assert_eq!(effects(Some(0))[0], removed(&owner.span.start, &[3, 1]));
    assert_eq!(effects(None)[0], removed(&owner.span.start, &owner.span.end));
    assert!(
        !effects(Some(2)).iter().any(|effect| matches!(effect, WriteOp::DeleteRange { .. })),
        "it owns nothing there"
    );
}
