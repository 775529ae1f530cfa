//! Removal of many members or keys at once: its results beside plain models, what it costs, and that nothing stays behind.

use std::collections::{BTreeMap, BTreeSet};

use dstore_kv::{Meter, Mode, SweepPosition, sweep};
use dstore_resp::{Reply, resolve};
use dstore_storage::layout::{Stamp, collection, key, local};
use dstore_testkit::requests::Random;

use crate::older_forms::remove_member_pages;
use crate::support::{Store, owner, words};

fn run(store: &mut Store, line: &str) -> Reply {
    let reply = store.run(&words(line));
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    reply
}

fn texts(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Bulk(text) => vec![String::from_utf8(text.to_vec()).unwrap()],
        Reply::Array(items) => items.into_iter().flat_map(texts).collect(),
        Reply::Null => Vec::new(),
        other => panic!("{other:?}"),
    }
}

/// Returns whether there is more to sweep.
fn sweep_once(store: &mut Store, records_max: usize) -> bool {
    store.now_ms += 100;
    let swept = sweep(&store.data, &owner(), store.next_stamp(), 0, records_max).unwrap();
    assert!(swept.happened.is_empty() && swept.effects.len() < records_max + 60);
    store.data.apply(&swept.effects);
    swept.more
}

/// The sizes of the records in a table, of all collections.
fn table(store: &Store, table: u8) -> Vec<usize> {
    let number = |key: &[u8]| Some(collection::decode(key::decode(key).ok()?.sub)?.1);
    store.data.0.iter().filter(|(key, _)| number(key) == Some(table)).map(|(_, record)| record.len()).collect()
}

/// The scores of the members of `z`.
#[derive(Default)]
struct Model(BTreeMap<String, u64>);

impl Model {
    fn add(&mut self, store: &mut Store, members: impl Iterator<Item = (u64, u64)>) {
        let (mut line, before) = ("zadd z".to_owned(), self.0.len());
        for (score, number) in members {
            line += &format!(" {score} {}", name(number));
            self.0.insert(name(number), score);
        }
        assert_eq!(run(store, &line), Reply::Integer((self.0.len() - before) as i64));
    }

    fn in_order(&self) -> Vec<String> {
        let mut members: Vec<_> = self.0.iter().collect();
        members.sort_by_key(|(_, score)| **score);
        members.into_iter().map(|(member, _)| member.clone()).collect()
    }

    fn check(&self, store: &mut Store, random: &mut Random) {
        let order = self.in_order();
        assert_eq!(texts(run(store, "zrange z 0 -1")), order);
        for member in (0..10).map(|_| name(random.below(MEMBERS))) {
            let rank = order.iter().position(|other| *other == member);
            let rank = rank.map_or(Reply::Null, |rank| Reply::Integer(rank as i64));
            assert_eq!(run(store, &format!("zrank z {member}")), rank);
        }
        for count in [2, 50] {
            let drawn = BTreeSet::from_iter(texts(run(store, &format!("zrandmember z {count}"))));
            assert!(drawn.len() == order.len().min(count) && drawn.iter().all(|member| self.0.contains_key(member)));
        }
        let scanned = texts(run(store, "zscan z 0 count 100"));
        assert!(scanned[1..].chunks(2).all(|pair| self.0[&pair[0]].to_string() == pair[1]));
    }
}

const MEMBERS: u64 = 1_500;
const NAME_BYTES: usize = 60;

fn name(number: u64) -> String {
    format!("{number:0NAME_BYTES$}")
}

#[test]
fn members_that_were_removed_in_bulk_stay_gone_and_may_return_before_the_sweep() {
    for (seed, has_pages) in [(1, true), (2, false), (3, false)] {
        let (mut store, mut random, mut model) = (Store::new(1_000), Random(seed), Model::default());
        model.add(&mut store, (0..MEMBERS).map(|number| (number / 2, number)));
        if !has_pages {
            remove_member_pages(&mut store);
        }
        let mut has_detached = false;
        for step in 0..60 {
            store.limit_rewrites((step % 5 == 0).then_some(1_000));
            let (from, count, mut order) = (random.below(MEMBERS - 300), 1 + random.below(600), model.in_order());
            let mut gone = Vec::new();
            match random.below(10) {
                0 => {
                    let (min, max) = (from / 2, (from + count) / 2);
                    gone.extend(order.into_iter().filter(|member| (min..max).contains(&model.0[member])));
                    let removed = run(&mut store, &format!("zremrangebyscore z {min} ({max}"));
                    assert_eq!(removed, Reply::Integer(gone.len() as i64));
                }
                1 => {
                    gone.extend(order.into_iter().skip(from as usize).take(count as usize));
                    let removed = run(&mut store, &format!("zremrangebyrank z {from} {}", from + count - 1));
                    assert_eq!(removed, Reply::Integer(gone.len() as i64));
                }
                2 => {
                    let end = ["min", "max"][from as usize % 2];
                    if end == "max" {
                        order.reverse();
                    }
                    gone.extend(order.into_iter().take(count as usize));
                    run(&mut store, &format!("zpop{end} z {count}"));
                }
                // With their first scores, so that new pages need the places of detached ones.
                3 | 4 => model.add(&mut store, (from..from + count).map(|number| (number / 2, number))),
                5 => model.add(&mut store, (0..count).rev().map(|number| (number / 2, number))),
                6 => model.add(&mut store, (0..count).map(|_| (random.below(MEMBERS / 2), random.below(MEMBERS)))),
                7 if from % 4 == 0 && !order.is_empty() => {
                    run(&mut store, "rename z other");
                    run(&mut store, "rename other z");
                }
                _ => _ = sweep_once(&mut store, count as usize),
            }
            gone.iter().for_each(|member| _ = model.0.remove(member));
            model.check(&mut store, &mut random);
            has_detached |= !table(&store, collection::DETACHED_TABLE).is_empty();
        }
        assert!(has_detached);
        model.add(&mut store, (0..50).map(|number| (0, number)));
        let heads = store.data.heads();
        while sweep_once(&mut store, 300) {}
        model.check(&mut store, &mut random);
        assert!(store.data.heads() == heads && store.data.expiry_index().is_empty());
        assert!(table(&store, collection::DETACHED_TABLE).is_empty());
        let paged: usize = table(&store, 35).iter().map(|bytes| (bytes - 1) / (14 + NAME_BYTES)).sum();
        assert_eq!(table(&store, 1).len() + paged - table(&store, 36).len(), model.0.len(), "stored members");
        assert_eq!(table(&store, 2).iter().sum::<usize>(), model.0.len() * (9 + NAME_BYTES), "bytes of pages");
    }
}

#[test]
fn a_bulk_removal_reads_and_writes_far_fewer_records_than_it_removes_members() {
    let mut store = Store::new(1_000);
    let members = |prefix: &str| (0..20_000).map(|number| format!(" {prefix}m{number:05}")).collect::<String>();
    run(&mut store, &format!("zadd z{}", members("0 ")));
    run(&mut store, &format!("rpush l{}", members("")));
    for (line, changes_max) in [
        ("zremrangebyscore z 0 0", 1),
        ("zremrangebyrank z 1000 -1000", 100),
        ("zremrangebylex z - [m15000", 100),
        ("ltrim l 5000 -5000", 200),
        ("ltrim l 5000 5499", 20),
    ] {
        let (args, mode) = (words(line), Mode::Write { stamp: store.next_stamp(), ordinal: 0 });
        let outcome = store.evaluate_metered(resolve(&args).unwrap(), &args, mode, &Meter::new(300_000)).expect(line);
        assert!((1..=changes_max).contains(&outcome.changes.len()), "{line}: {}", outcome.changes.len());
    }
}

#[test]
fn ranges_of_scores_are_exact_after_a_removal_and_falling_additions() {
    let (mut store, mut random, mut model) = (Store::new(1_000), Random(6), Model::default());
    model.add(&mut store, (0..12_000).map(|number| (number, number)));
    for (min, max) in [(0, 3_000), (5_000, 9_000)] {
        run(&mut store, &format!("zremrangebyscore z {min} ({max}"));
        model.0.retain(|_, score| !(min..max).contains(score));
        model.add(&mut store, (max - 1_000..max).rev().map(|number| (number, number)));
    }
    while sweep_once(&mut store, 300) {}
    let order = Vec::from_iter(model.in_order().into_iter().map(|member| (model.0[&member], member)));
    for round in 0..200 {
        let (min, limit) = (random.below(12_500), [1, 30, 5_000][round % 3]);
        let max = min + random.below([10, 6_000][round % 2]);
        let within = order.iter().filter(|(score, _)| (min..=max).contains(score)).take(limit);
        let found = texts(run(&mut store, &format!("zrangebyscore z {min} {max} limit 0 {limit}")));
        assert!(found.iter().eq(within.map(|(_, member)| member)), "{min} to {max}, at most {limit}");
    }
}

#[test]
fn a_trimmed_list_keeps_its_order_size_and_deadline() {
    let (mut store, mut random, mut model) = (Store::new(1_000), Random(5), Vec::new());
    for round in 0..40 {
        let new: Vec<_> = (0..=random.below(2_000)).map(|number| name(round * 10_000 + number)).collect();
        run(&mut store, &format!("{} l {}", ["lpush", "rpush"][round as usize % 2], new.join(" ")));
        model = if round % 2 == 0 { new.into_iter().rev().chain(model).collect() } else { [model, new].concat() };
        run(&mut store, "pexpireat l 1000000");
        assert_eq!(texts(run(&mut store, "lrange l 0 -1")), model);
        let len = model.len() as u64;
        let kept = 1 + random.below(if round % 3 == 0 { len.min(40) } else { len });
        let first = [0, len - kept, random.below(len - kept + 1)][random.below(3) as usize];
        run(&mut store, &format!("ltrim l {first} {}", first + kept - 1));
        model = model[first as usize..][..kept as usize].to_vec();
        let from = random.below(kept) as usize;
        assert_eq!(texts(run(&mut store, &format!("lrange l {from} -1"))), model[from..]);
        assert_eq!(run(&mut store, &format!("lpos l {} rank -1", model[0])), Reply::Integer(0));
        assert_eq!(run(&mut store, "pexpiretime l"), Reply::Integer(1_000_000));
        let Reply::Integer(bytes) = run(&mut store, "memory usage l") else { panic!("no size") };
        assert!((bytes as usize).abs_diff(model.len() * NAME_BYTES) < 1_500, "{bytes} bytes for {kept}");
        while sweep_once(&mut store, 300) {}
        assert!(table(&store, 4).iter().sum::<usize>() <= model.len() * (NAME_BYTES + 10), "nodes are left");
    }
}

/// Otherwise each sweep would pass the tombstones of all earlier ones.
#[test]
fn the_sweep_resumes_among_keys_with_one_deadline() {
    let mut store = Store::new(1_000);
    (0..10).for_each(|number| _ = run(&mut store, &format!("set key{number} v pxat 2000")));
    let from = |position: SweepPosition, records| {
        sweep(&store.data, &owner(), Stamp::from_ms(3_000), position, records).unwrap()
    };
    // Nothing is applied, so a sweep from the start would find all ten.
    assert_eq!(from(from(0.into(), 6).resume, 100).keys_removed, 4);
}

#[test]
fn a_field_that_keeps_its_value_is_not_written_again() {
    let mut store = Store::new(1_000);
    run(&mut store, &format!("hset h long {} a 1 b 2 c 3", "x".repeat(5_000)));
    run(&mut store, "hexpire h 100 fields 1 c");
    for (line, changes) in [("hset h a 1", 1), ("hset h a 1 b 3", 2), ("hset h c 3", 3)] {
        let args = words(line);
        assert_eq!(store.log(resolve(&args).unwrap(), &args).changes.len(), changes, "{line}");
    }
}

#[test]
fn each_sweep_of_orphans_ends_with_their_index_record() {
    // The live export tells such sweeps from writes by that record. Some of these limits are reached exactly at the last orphan.
    for records_max in 1..20 {
        let mut store = Store::new(1_000);
        (0..12).for_each(|_| _ = run(&mut store, &format!("rpush k {}", "x".repeat(10_000))));
        run(&mut store, "del k");
        store.now_ms += 5_000;
        assert_eq!(store.data.orphans().len(), 1);
        while !store.data.expiry_index().is_empty() {
            let effects = sweep(&store.data, &owner(), store.next_stamp(), 0, records_max).unwrap().effects;
            assert!(effects.last().and_then(|op| local::decode_expiry(op.key()?)).is_some(), "{records_max}");
            store.data.apply(&effects);
        }
        assert!(store.data.orphans().is_empty());
    }
}
