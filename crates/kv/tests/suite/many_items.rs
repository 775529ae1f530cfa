//! A command with many items reads its sketch whole: it has the results of single commands, and reads far less.

use std::ops::Range;

use dstore_kv::{Meter, Mode};
use dstore_resp::{Reply, resolve};

use crate::support::{Store, words};

fn line(start: &str, items: Range<u32>) -> String {
    items.fold(start.to_owned(), |line, item| line + &format!(" {item}"))
}

fn replies(store: &mut Store, line: &str) -> Vec<Reply> {
    let Reply::Array(replies) = store.run(&words(line)) else { panic!("{line:.40} has no array") };
    replies
}

fn one_by_one(store: &mut Store, start: &str, items: Range<u32>) -> Vec<Reply> {
    items.flat_map(|item| replies(store, &format!("{start} {item}"))).collect()
}

/// The reply of a command, which changes nothing, and what it has spent.
fn cost(store: &mut Store, line: &str) -> (Reply, u64) {
    let (args, meter) = (words(line), Meter::new(u64::MAX));
    let mode = Mode::Write { stamp: store.next_stamp(), ordinal: 0 };
    (store.evaluate_metered(resolve(&args).unwrap(), &args, mode, &meter).unwrap().reply, meter.spent())
}

#[test]
fn many_items_set_the_same_bits_as_single_ones() {
    for options in ["100", "10000", "100 EXPANSION 2000", "2500 NONSCALING"] {
        let [mut whole, mut single] = [(); 2].map(|()| Store::new(1_000_000));
        for store in [&mut whole, &mut single] {
            store.run(&words(&format!("BF.RESERVE f 0.001 {options}")));
        }
        for items in [0..1000, 500..2000, 1900..4000] {
            let mut expected = one_by_one(&mut single, "BF.MADD f", items.clone());
            expected
                .truncate(expected.iter().position(|it| matches!(it, Reply::Error(_))).map_or(usize::MAX, |at| at + 1));
            assert!(replies(&mut whole, &line("BF.MADD f", items.clone())) == expected, "{options}");
            // These leave pending bits.
            let later = 10_000 + items.end..10_100 + items.end;
            assert_eq!(one_by_one(&mut whole, "BF.MADD f", later.clone()), one_by_one(&mut single, "BF.MADD f", later));
            assert!(whole.run(&words("DUMP f")) == single.run(&words("DUMP f")), "{options}");
        }
        let found = replies(&mut whole, &line("BF.MEXISTS f", 0..15_000));
        assert!(found == one_by_one(&mut single, "BF.MEXISTS f", 0..15_000), "{options}");
    }
}

#[test]
fn many_items_look_up_no_page_for_each_bit() {
    let store = &mut Store::new(1_000_000);
    store.run(&words(&line("BF.MADD f", 0..20_000)));
    for start in ["BF.MADD f", "BF.MEXISTS f"] {
        let (_, spent) = cost(store, &line(start, 20_000..40_000));
        assert!(spent < 20_000 * 1_000, "{start}: {spent}");
    }
}

#[test]
fn a_deep_sketch_is_read_by_rows_or_refuses_at_once() {
    for (create, add, read) in [
        ("CMS.INITBYDIM s 50 2000", "CMS.INCRBY s", "CMS.QUERY s"),
        ("TOPK.RESERVE s 3 50 2000 0.9", "TOPK.INCRBY s", "TOPK.COUNT s"),
    ] {
        let store = &mut Store::new(1_000_000);
        store.run(&words(create));
        replies(store, &line(add, 1..41));
        let (reply, spent) = cost(store, &line(read, 0..100));
        assert_eq!(reply, Reply::Array(one_by_one(store, read, 0..100)));
        assert!(spent < 100 * 2000 * 50, "{read}: {spent}");
    }
    let store = &mut Store::new(1_000_000);
    store.run(&words("CMS.INITBYDIM s 1 10000000"));
    let (reply, spent) = cost(store, &line("CMS.QUERY s", 0..1000));
    assert!(
        matches!(reply, Reply::Error(text) if text.starts_with(b"ERR too many items for the depth")) && spent < 10_000
    );
}
