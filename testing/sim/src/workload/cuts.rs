//! Draws the cuts of a cluster: between the keys that its clients use, so that their commands cross ranges.

use std::collections::BTreeSet;

use bytes::Bytes;
use dstore_storage::layout::key::encode_prefix;

use super::habits::Habits;
use super::jobs::{MOVED, SCORED, WAITING};
use super::{
    array_writer, banker, cacher, contender, flooder, retrier, sampler, searcher, seeker, sketcher, tenant, trimmer,
    watcher,
};
use crate::checker::{COUNTERS, Key, REGISTERS, SETS, key_name};
use crate::random::Random;

/// Draws 1 to 8 ascending cuts, and changes the habits so that many transactions cross them.
pub fn draw_cuts(habits: &mut Habits, random: &mut Random) -> Vec<Bytes> {
    // Changes of different ranges must be under way at once.
    habits.watchers *= 3;
    // Blocks read some keys and write others, which is what write skew needs.
    habits.block_permille = habits.block_permille.max(200);
    (habits.keys, habits.others) = (habits.keys.max(4), habits.others.max(2));

    let wanted = *random.pick(&[1, 2, 3, 5, 7, 7, 8, 8]);
    let mut workloads = places(habits);
    let mut cuts = BTreeSet::new();
    if habits.producers > 0 {
        cuts.insert(encode_prefix(0, WAITING[1].as_bytes()).into());
    }
    // The workloads take turns, so that each gets its share.
    let mut turn = random.below(workloads.len() as u64) as usize;
    while cuts.len() < wanted && workloads.iter().any(|places| !places.is_empty()) {
        turn = (turn + 1) % workloads.len();
        let places = &mut workloads[turn];
        if !places.is_empty() {
            let at = random.below(places.len() as u64) as usize;
            cuts.insert(places.swap_remove(at));
        }
    }
    cuts.into_iter().collect()
}

/// Every cut that an operator may make: those of the workloads, and some that give ranges without keys, or with whole databases.
pub fn all_places(habits: &Habits) -> Vec<Bytes> {
    let odd = [(0, "a"), (0, watcher::PREFIX), (0, "zz"), (1, ""), (15, "")];
    let odd = odd.map(|(db, name)| Bytes::from(encode_prefix(db, name.as_bytes())));
    BTreeSet::from_iter(places(habits).into_iter().flatten().chain(odd)).into_iter().collect()
}

/// The possible cuts of each workload.
fn places(habits: &Habits) -> Vec<Vec<Bytes>> {
    let used = habits.all_keys().filter(|key| is_written(habits, *key));
    let checked = between(used.map(|key| (habits.db(key), key_name(key))));
    // The clients whose history is checked get two shares.
    let mut workloads = vec![checked.clone(), checked];
    if habits.bankers > 0 {
        workloads.insert(1, between((0..banker::ACCOUNTS).map(|account| (banker::DB, banker::money(account)))));
    }
    if habits.workers > 0 {
        workloads.push(between(WAITING.into_iter().chain([SCORED, MOVED]).map(|queue| (0, queue.to_owned()))));
    }
    if habits.watchers > 0 {
        workloads.push(between((0..watcher::KEYS).map(|number| (0, watcher::key(number)))));
    }
    if habits.cachers > 0 {
        workloads.push(between([0, cacher::KEYS / 2].into_iter().map(|number| (0, cacher::key(number)))));
    }
    if habits.trimmers > 0 {
        workloads.push(between([trimmer::MAP, trimmer::SET].into_iter().map(|name| (trimmer::DB, name.to_owned()))));
    }
    if habits.sketchers > 0 {
        workloads.push(between(sketcher::KEYS.into_iter().map(|name| (sketcher::DB, name.to_owned()))));
    }
    if habits.samplers > 0 {
        workloads.push(between(sampler::KEYS.into_iter().map(|name| (sampler::DB, name.to_owned()))));
    }
    if habits.array_writers > 0 {
        workloads.push(between(array_writer::KEYS.into_iter().map(|name| (array_writer::DB, name.to_owned()))));
    }
    if habits.contenders > 0 {
        workloads.push(between(contender::KEYS.into_iter().map(|name| (contender::DB, name.to_owned()))));
    }
    if habits.searchers > 0 {
        workloads.insert(0, between((0..2 * searcher::PAIRS).map(|at| (0, searcher::key(at % 2, at / 2)))));
    }
    if habits.seekers > 0 {
        workloads.insert(0, between((1..=5).map(|item| (0, seeker::name(item)))));
    }
    if habits.flooders > 0 {
        workloads.insert(0, between(flooder::GROUPS.into_iter().map(|group| (flooder::DB, group.to_owned()))));
    }
    if habits.retriers > 0 {
        let keys = retrier::COUNTERS.into_iter().chain([retrier::QUEUE]);
        workloads.insert(0, between(keys.map(|name| (retrier::DB, name.to_owned()))));
    }
    if let Some(task) = &habits.tenant {
        workloads.insert(0, tenant::GROUPS.map(|group| encode_prefix(task.db(), group.as_bytes()).into()).into());
    }
    workloads
}

/// A cut just before each of these keys, except the lowest. A key is a database and a name.
fn between(keys: impl Iterator<Item = (u8, String)>) -> Vec<Bytes> {
    let sorted: BTreeSet<Vec<u8>> = keys.map(|(db, name)| encode_prefix(db, name.as_bytes())).collect();
    sorted.into_iter().skip(1).map(Bytes::from).collect()
}

fn is_written(habits: &Habits, key: Key) -> bool {
    match key {
        REGISTERS.. => habits.register_permille > 0,
        COUNTERS.. => habits.counter_permille > 0,
        SETS.. => habits.set_permille > 0,
        _ => habits.register_permille + habits.counter_permille + habits.set_permille < 1000,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_one_to_eight_cuts_and_often_seven_or_more() {
        let mut many = 0;
        for seed in 0..300 {
            let mut random = Random::new(seed);
            let mut habits = Habits::draw(&mut random, false);
            habits.bankers = *random.pick(&[0, 2, 3, 4]);
            let cuts = draw_cuts(&mut habits, &mut random);
            assert!((1..=8).contains(&cuts.len()), "seed {seed}: {cuts:?}");
            many += usize::from(cuts.len() >= 7);
        }
        assert!(many > 75, "{many}");
    }
}
