//! Paths that commands take only on much data, to save lookups: they must answer as the general ones do.

use std::collections::BTreeSet;

use dstore_resp::Reply;
use dstore_testkit::powerloss::{Choose, Seeded};

use crate::older_forms::remove_member_pages;
use crate::support::{Store, words};

/// The numbers of the names in a reply.
fn numbers(reply: Reply) -> Vec<usize> {
    match reply {
        Reply::Bulk(name) => vec![std::str::from_utf8(&name[1..]).unwrap().parse().unwrap()],
        Reply::Array(items) => items.into_iter().flat_map(numbers).collect(),
        Reply::Pairs(pairs) => pairs.into_iter().flat_map(|(name, _)| numbers(name)).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn short_ranges_and_the_ends_of_a_deep_sorted_set_are_those_of_a_model() {
    const MEMBERS: usize = 8_000;
    for (by_name, has_pages) in [(false, true), (true, true), (false, false)] {
        let (mut store, mut random, mut model) = (Store::new(1_000), Seeded::new(1), BTreeSet::from_iter(0..MEMBERS));
        let pair = |number: usize| format!(" {} m{number:05}", if by_name { 0 } else { number });
        store.run(&words(&format!("zadd k{}", String::from_iter((0..MEMBERS).map(pair)))));
        if !has_pages {
            remove_member_pages(&mut store);
        }
        let mut run = |line: String| store.run(&words(&line));
        for step in 0..600 {
            let (from, count) = (random.choose(MEMBERS), 1 + random.choose(if step % 50 == 0 { 600 } else { 40 }));
            let to = from + count;
            let lowest = Vec::from_iter(model.iter().copied().take(count));
            let highest = Vec::from_iter(model.iter().copied().rev().take(count));
            assert_eq!(numbers(run(format!("zrange k 0 {}", count - 1))), lowest);
            assert_eq!(numbers(run(format!("zrevrange k 0 {}", count - 1))), highest);
            match random.choose(6) {
                kind @ 0..2 => {
                    let (name, popped) = if kind == 0 { ("zpopmin", lowest) } else { ("zpopmax", highest) };
                    assert_eq!(numbers(run(format!("{name} k {count}"))), popped);
                    model.retain(|number| !popped.contains(number));
                }
                2..4 => {
                    let bounds =
                        if by_name { format!("lex k [m{from:05} (m{to:05}") } else { format!("score k {from} ({to}") };
                    let removed = (from..to).filter(|number| model.remove(number)).count();
                    assert_eq!(run(format!("zremrangeby{bounds}")), Reply::Integer(removed as i64), "step {step}");
                }
                _ => {
                    let added = (from..to).filter(|number| model.insert(*number)).count();
                    assert_eq!(
                        run(format!("zadd k{}", String::from_iter((from..to).map(pair)))),
                        Reply::Integer(added as i64)
                    );
                }
            }
            let rank = random.choose(model.len());
            assert_eq!(run(format!("zrank k m{:05}", model.iter().nth(rank).unwrap())), Reply::Integer(rank as i64));
        }
        assert_eq!(numbers(run("zrange k 0 -1".to_owned())), Vec::from_iter(model));
    }
}

#[test]
fn random_keys_from_a_sample_repeat_as_often_as_draws_from_all_keys() {
    let mut store = Store::new(1_000);
    // A sample has room for about 2,000 such names.
    store.run(&words(&format!("mset{}", String::from_iter((0..10_000).map(|number| format!(" k{number:0400} v"))))));
    let drawn = Vec::from_iter((0..10_000).flat_map(|_| numbers(store.run(&words("randomkey")))));
    for (draws, expected) in [(1_500, 1_393), (10_000, 6_321)] {
        let different = BTreeSet::from_iter(&drawn[..draws]).len();
        assert!(different.abs_diff(expected) < expected / 35, "{different} keys in {draws} draws");
    }
    assert!((200..300).contains(&drawn[..500].iter().filter(|number| **number < 5_000).count()));
}

#[test]
fn most_writes_to_a_large_collection_know_their_growth() {
    let lines: [fn(usize) -> String; 5] = [
        |number| format!("zadd k {} m{}", number * 7919 % 3001, number % 2000),
        |number| format!("hset k f{} {number}", number % 2000),
        |number| format!("sadd k m{number}"),
        |number| format!("rpush k e{number}"),
        |number| format!("xadd k {number}-1 f v"),
    ];
    for line in lines {
        let mut store = Store::new(1_000);
        // The store compares each growth that is known with the records.
        (1..=5_000).for_each(|number| _ = store.run(&words(&line(number))));
        assert!(store.known_growths > 4_250, "{} times {}", store.known_growths, line(1));
    }
}
