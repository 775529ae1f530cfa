//! Commands that read a long value in pieces, or only a part of it, answer as if they had read it whole.

use bytes::Bytes;
use dstore_kv::{Meter, Mode};
use dstore_resp::{Reply, resolve};
use xxhash_rust::xxh3::xxh3_64;

use crate::support::{Store, words};

/// The reply to a read that may cost at most `bytes_max`.
fn read_within(store: &mut Store, bytes_max: u64, line: &str) -> Reply {
    let (args, mode) = (words(line), Mode::Read { applied: store.applied });
    store.evaluate_metered(resolve(&args).unwrap(), &args, mode, &Meter::new(bytes_max)).expect(line).reply
}

/// Writes a string with short and missing chunks, and returns its bytes.
fn with_holes(store: &mut Store, name: &str, positions: &[usize]) -> Vec<u8> {
    let mut plain = vec![0; positions[0] + 5];
    for &at in positions {
        store.run(&words(&format!("setrange {name} {at} hello")));
        plain[at..at + 5].copy_from_slice(b"hello");
    }
    plain
}

#[test]
fn ranges_may_begin_and_end_in_holes_and_at_the_edges_of_chunks() {
    let mut store = Store::new(1_000);
    let plain = with_holes(&mut store, "k", &[90_000, 3, 16_382, 50_000]);
    let ones = Vec::from_iter((0..8 * plain.len()).filter(|bit| plain[bit / 8] << (bit % 8) >= 0x80));
    let mut run = |line: String| store.run(&words(&line));
    let edges = [0, 4, 16_383, 16_384, 20_000, 32_768, 40_000, 50_002, 90_004];
    for (number, from) in edges.into_iter().enumerate() {
        for &to in &edges[number..] {
            assert_eq!(run(format!("getrange k {from} {to}")), Reply::Bulk(plain[from..=to].to_vec().into()));
            let (from, to) = (8 * from + 2, 8 * to + 4);
            let within = Vec::from_iter(ones.iter().filter(|bit| (from..=to).contains(bit)));
            assert_eq!(run(format!("bitcount k {from} {to} bit")), Reply::Integer(within.len() as i64));
            let first = within.first().map_or(-1, |bit| **bit as i64);
            assert_eq!(run(format!("bitpos k 1 {from} {to} bit")), Reply::Integer(first));
        }
    }
    assert_eq!(run("digest k".into()), Reply::Bulk(format!("{:016x}", xxh3_64(&plain)).into()));
}

#[test]
fn a_string_is_compared_in_every_piece_whether_it_is_looked_up_or_scanned() {
    for last in [90_000, 17 << 20] {
        let mut store = Store::new(1_000);
        let plain = with_holes(&mut store, "k", &[last, 16_382, 50_000]);
        assert_eq!(read_within(&mut store, 60_000, "bitpos k 1 20000"), Reply::Integer(400_001));
        for changed in [Some(0), Some(40_000), Some(last + 4), None] {
            let mut given = plain.clone();
            if let Some(at) = changed {
                given[at] ^= 1;
            }
            assert_eq!(
                store.run(&["delifeq".into(), "k".into(), given.into()]),
                Reply::Integer(changed.is_none().into())
            );
        }
    }
}

#[test]
fn bitop_combines_long_strings_of_different_lengths() {
    let mut store = Store::new(1_000);
    let sources = [("a", [70_000, 16_380]), ("b", [90_000, 16_381]), ("c", [16_382, 7])]
        .map(|(name, positions)| with_holes(&mut store, name, &positions));
    let results = Vec::from_iter((0..90_005).map(|at| {
        let [a, b, c] = sources.each_ref().map(|source| source.get(at).copied().unwrap_or(0));
        [a & b & c, a | b | c, a ^ b ^ c, a & !(b | c), !a & (b | c), a & (b | c), (a ^ b ^ c) & !(a & b & c)]
    }));
    for (number, name) in ["and", "or", "xor", "diff", "diff1", "andor", "one"].into_iter().enumerate() {
        // The first destination has the last result, and is changed in place. The second is new.
        for out in ["out", name] {
            store.run(&words(&format!("bitop {name} {out} a b c")));
            let expected = Bytes::from_iter(results.iter().map(|result| result[number]));
            assert!(store.run(&words(&format!("get {out}"))) == Reply::Bulk(expected), "{name} into {out}");
        }
    }
    store.run(&words("bitop not out b"));
    assert!(store.run(&words("get out")) == Reply::Bulk(sources[1].iter().map(|byte| !byte).collect()));
    store.run(&words(&format!("bitop or out {}", ["a b c"; 30].join(" "))));
    assert!(store.run(&words("get out")) == store.run(&words("get or")));
}

#[test]
fn a_limit_bounds_what_sort_without_sorting_and_geosearch_with_any_read() {
    let mut store = Store::new(1_000);
    let each = |word: fn(u32) -> String| Vec::from_iter((0..5_000).map(word)).join(" ");
    store.run(&words(&format!("rpush list {}", each(|number| format!("member{number:04}")))));
    store.run(&words(&format!("geoadd places {}", each(|number| format!("13 52 member{number:04}")))));
    let members = |numbers: &[u32]| {
        Reply::Array(numbers.iter().map(|number| Reply::Bulk(format!("member{number:04}").into())).collect())
    };
    for name in ["list", "places"] {
        for (limit, expected) in [
            ("900 2", &[900, 901][..]),
            ("900 2 desc", &[4099, 4098]),
            ("4999 -1 desc", &[0]),
            ("5000 1", &[]),
            ("1 0", &[]),
        ] {
            assert_eq!(
                read_within(&mut store, 30_000, &format!("sort_ro {name} by nosort limit {limit}")),
                members(expected)
            );
        }
    }
    let found = read_within(&mut store, 80_000, "geosearch places fromlonlat 13 52 byradius 1 km count 100 any");
    assert_eq!(found, members(&Vec::from_iter(0..100)));
}

#[test]
fn a_repeated_bitop_writes_only_the_chunks_that_changed() {
    let mut store = Store::new(1_000);
    let mut plain = with_holes(&mut store, "k", &[1 << 20, 3]);
    with_holes(&mut store, "out", &[1 << 20, 70_000]);
    // The first round also fills a hole of the destination, and clears one of its chunks.
    for (at, len, chunks) in [(0, 1, 2), (0, 1, 0), (32_767, 2, 2), (1 << 20, 5, 1), (0, 300_000, 65)] {
        store.run(&words(&format!("setrange k {at} {}", "x".repeat(len))));
        plain[at..at + len].fill(b'x');
        store.run(&words("expire out 100"));
        let args = words("bitop or out k");
        let mode = Mode::Write { stamp: store.next_stamp(), ordinal: 0 };
        let outcome = store.evaluate_metered(resolve(&args).unwrap(), &args, mode, &Meter::new(u64::MAX)).unwrap();
        // The destination has patches, so each rewritten chunk loses its own.
        let (written, removed): (Vec<_>, Vec<_>) = outcome.changes.iter().partition(|change| change.record().is_some());
        assert!(written.len() == 1 + chunks && removed.len() <= chunks, "{len} bytes at {at}");
        store.run(&args);
        assert_eq!(store.run(&words("digest out")), Reply::Bulk(format!("{:016x}", xxh3_64(&plain)).into()));
        assert_eq!(store.run(&words("ttl out")), Reply::Integer(-1));
    }
}
