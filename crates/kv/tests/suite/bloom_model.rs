//! Compares a Bloom filter, whose bits may be pending in buffers, with a plain set of bits.

use std::collections::BTreeSet;

use dstore_rdb::BloomSubFilter;
use dstore_resp::Reply;
use dstore_testkit::requests::Random;

use crate::json::converse;
use crate::support::{Store, words};

/// MurmurHash64A of fewer than eight bytes. Redis's filters take their first seed from its multiplier.
fn murmur(item: &[u8], seed: u64) -> u64 {
    let word = item.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
    let hash = (seed ^ (item.len() as u64).wrapping_mul(MULTIPLIER) ^ word).wrapping_mul(MULTIPLIER);
    let hash = (hash ^ hash >> 47).wrapping_mul(MULTIPLIER);
    hash ^ hash >> 47
}

const MULTIPLIER: u64 = 0xC6A4_A793_5BD1_E995;

struct Model {
    sub_filters: Vec<BloomSubFilter>,
    /// The set bits of all sub-filters, which lie one behind the other.
    bits: BTreeSet<u64>,
    /// 0 if the filter does not grow.
    expansion: u64,
}

impl Model {
    fn positions(&self, item: u64, at: usize) -> Vec<u64> {
        let (item, sub_filter) = (item.to_string(), self.sub_filters[at]);
        let start = 8 * self.sub_filters[..at].iter().map(|it| it.bytes).sum::<u64>();
        let first = murmur(item.as_bytes(), MULTIPLIER);
        let step = murmur(item.as_bytes(), first);
        let position = |number: u32| start + first.wrapping_add(step.wrapping_mul(number.into())) % sub_filter.bits;
        (0..sub_filter.hashes).map(position).collect()
    }

    fn has(&self, item: u64) -> bool {
        (0..self.sub_filters.len()).any(|at| self.positions(item, at).iter().all(|bit| self.bits.contains(bit)))
    }

    /// Whether the item is new; none if the filter is full.
    fn add(&mut self, item: u64) -> Option<bool> {
        if self.has(item) {
            return Some(false);
        }
        let last = *self.sub_filters.last().unwrap();
        if last.items >= last.capacity {
            if self.expansion == 0 {
                return None;
            }
            self.sub_filters.push(BloomSubFilter::new(last.capacity * self.expansion, last.error_rate / 2.0));
        }
        self.bits.extend(self.positions(item, self.sub_filters.len() - 1));
        self.sub_filters.last_mut().unwrap().items += 1;
        Some(true)
    }

    /// Compares a chunk of BF.SCANDUMP, and then overwrites its end with zeros. They must also overwrite the bits that are pending.
    fn compare_and_clear(&mut self, store: &mut Store, iterator: u64) {
        let Reply::Array(chunk) = store.run(&words(&format!("BF.SCANDUMP k {iterator}"))) else { panic!("no chunk") };
        let [Reply::Integer(next @ 200..), Reply::Bulk(dumped)] = &chunk[..] else { return };
        let (end, mut expected) = (*next as u64 - 1, vec![0; dumped.len()]);
        let start = end - dumped.len() as u64;
        for bit in self.bits.range(8 * start..8 * end) {
            expected[(bit / 8 - start) as usize] |= 1 << (bit % 8);
        }
        assert!(expected == *dumped, "bytes {start} to {end}");
        let zeros = vec![0; dumped.len().div_ceil(4).min(40_000)];
        self.bits.extract_if(8 * (end - zeros.len() as u64)..8 * end, |_| true).for_each(drop);
        assert_eq!(store.run(&[words(&format!("BF.LOADCHUNK k {next}")), vec![zeros.into()]].concat()), Reply::OK);
    }
}

/// Runs a command with these items. An error among its replies is none.
fn ask(store: &mut Store, command: &str, items: &[u64]) -> Vec<Option<bool>> {
    let line = format!("{command}{}", String::from_iter(items.iter().map(|item| format!(" {item}"))));
    let Reply::Array(replies) = store.run(&words(&line)) else { panic!("{command} has failed") };
    replies.iter().map(|reply| if let Reply::Boolean(answer) = reply { Some(*answer) } else { None }).collect()
}

#[test]
fn pending_bits_change_no_reply_and_no_dump() {
    // Without levels; growing through the first ones; and with all five.
    for (capacity, expansion, steps) in [(4_000, 0, 400), (30, 3, 6_000), (400_000_000, 2, 6_000)] {
        let (store, mut random) = (&mut Store::new(1_000), Random(5));
        let (option, error_rate) =
            if expansion == 0 { ("NONSCALING".to_owned(), 0.01) } else { (format!("EXPANSION {expansion}"), 0.005) };
        converse(store, &format!("BF.RESERVE k 0.01 {capacity} {option} => OK"));
        let sub_filters = vec![BloomSubFilter::new(capacity, error_rate)];
        let mut model = Model { sub_filters, bits: BTreeSet::new(), expansion };
        for step in 1..=steps {
            let items = Vec::from_iter((0..=random.below(40)).map(|_| random.below(30 * step)));
            if step % 3 == 2 {
                let expected = Vec::from_iter(items.iter().map(|item| Some(model.has(*item))));
                assert_eq!(ask(store, "BF.MEXISTS k", &items), expected, "{capacity}, step {step}");
            } else {
                let mut expected = Vec::from_iter(items.iter().map_while(|item| model.add(*item)).map(Some));
                expected.extend((expected.len() < items.len()).then_some(None));
                assert_eq!(ask(store, "BF.MADD k", &items), expected, "{capacity}, step {step}");
            }
            if step % 100 == 0 {
                model.compare_and_clear(store, 1 + random.below(step));
            }
        }
        converse(store, "COPY k copy => 1");
        let items = Vec::from_iter(0..30 * steps);
        assert!(ask(store, "BF.MEXISTS copy", &items).into_iter().eq(items.iter().map(|item| Some(model.has(*item)))));
        assert!(store.run(&words("DUMP copy")) == store.run(&words("DUMP k")));
        converse(store, "DEL k copy => 2");
        store.data.check(true);
    }
}
