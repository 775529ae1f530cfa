//! What a command reads is counted, and bounds what it does.

use std::cell::Cell;

use bytes::Bytes;
use dstore_kv::{Meter, Mode, ViewError};
use dstore_resp::{Reply, resolve};
use dstore_testkit::requests::Generator;

use crate::support::{Store, setting, words};

const MIB: u64 = 1 << 20;

/// What a request reads, by the meter.
fn cost(store: &mut Store, request: &[Bytes]) -> u64 {
    let mode = Mode::Write { stamp: store.next_stamp(), ordinal: 0 };
    let meter = Meter::new(u64::MAX);
    let outcome = store.evaluate_metered(resolve(request).unwrap(), request, mode, &meter).unwrap();
    assert!(!matches!(outcome.reply, Reply::Error(_)), "{:?}", outcome.reply);
    meter.spent()
}

#[test]
fn a_command_has_its_outcome_if_it_may_read_what_it_needs_and_none_with_a_byte_less() {
    let seed = setting("KV_SEED", 1);
    println!("KV_SEED={seed}");
    let mut generator = Generator::new(seed);
    let mut store = Store::new(1_000_000);
    for number in 0..5_000 {
        generator.large = number >= 4_700;
        let request = generator.request();
        let Ok(spec) = resolve(&request) else { continue };
        let mode = Mode::Write { stamp: store.next_stamp(), ordinal: 0 };
        // Cursors and random choices come out of a table that changes.
        if ["scan", "randomkey"].iter().any(|name| request[0].eq_ignore_ascii_case(name.as_bytes())) {
            continue;
        }
        let unbounded = Meter::new(u64::MAX);
        let outcome = store.evaluate_metered(spec, &request, mode, &unbounded).unwrap();
        let needed = unbounded.spent();
        let same = store.evaluate_metered(spec, &request, mode, &Meter::new(needed)).unwrap();
        assert_eq!(same, outcome, "{request:?}");
        if needed > 0 {
            let refused = store.evaluate_metered(spec, &request, mode, &Meter::new(needed - 1));
            assert!(matches!(refused, Err(ViewError::TooMuch)), "{request:?}: {refused:?}");
        }
        let _ = store.log(spec, &request);
    }
}

#[test]
fn whatever_takes_long_costs_much() {
    let mut store = Store::new(1_000_000);
    for (name, bytes) in [("long", 4 * MIB), ("a", 2_000), ("b", 3_000)] {
        store.run(&["set".into(), name.into(), vec![b'a'; bytes as usize].into()]);
    }
    store.run(&words(&format!("setrange holes {} x", 4 * MIB - 1)));
    let long_key = "a".repeat(30_000);
    store.run(&words(&format!("set {long_key} v")));
    let payload = store.run(&words("dump long"));
    let Reply::Bulk(payload) = payload else { panic!("{payload:?}") };
    for (line, at_least) in [
        ("bitcount long", 2 * MIB),
        ("digest long", 2 * MIB),
        ("bitcount holes", 4 * MIB),
        ("getrange holes 9 -1", 4 * MIB - 9),
        ("bitpos holes 1", 4 * MIB),
        ("get long", 4 * MIB),
        ("getset long v", 4 * MIB),
        ("copy long other", 4 * MIB),
        ("rename long other", 4 * MIB),
        ("bitop xor other long long long long", 16 * MIB),
        ("lcs a b len", 6_000_000),
        ("dump long", 8 * MIB),
    ] {
        let spent = cost(&mut store, &words(line));
        assert!((at_least..at_least + at_least / 8).contains(&spent), "{line}: {spent}");
    }
    assert!(cost(&mut store, &words(&format!("keys {}b", "*a".repeat(500)))) > 1_000 * 30_000);
    assert!(cost(&mut store, &["restore".into(), "other".into(), "0".into(), payload]) > 4 * MIB);
    for line in [
        "set long v",
        "append long v",
        "setbit long 70 1",
        "getrange long 5 10",
        "bitpos long 0",
        "strlen long",
        "del long",
    ] {
        let spent = cost(&mut store, &words(line));
        assert!(spent < 40_000, "{line}: {spent}");
    }
}

#[test]
fn copies_of_a_long_name_cost_more_than_their_memory() {
    let mut store = Store::new(1_000_000);
    // These members are too long for a page, so each takes a copy.
    let members: Vec<String> = (0..1_000).map(|number| format!("{number} {number:0200}")).collect();
    let (name, members) = ("n".repeat(10_000), members.join(" "));
    store.run(&words(&format!("hset short {members}")));
    for line in [format!("hset {name} {members}"), format!("zadd {name} {members}"), format!("copy short {name}")] {
        let spent = cost(&mut store, &words(&line));
        assert!(spent > 1_000 * 10_000 * 4, "{}: {spent}", &line[..4]);
    }
}

#[test]
fn whoever_evaluates_is_asked_after_every_portion() {
    let mut store = Store::new(1_000_000);
    store.run(&["set".into(), "long".into(), vec![0; 2 << 20].into()]);
    let request = words("bitcount long");
    let (spec, mode) = (resolve(&request).unwrap(), Mode::Read { applied: store.applied });
    // It is asked once for the value as a whole, and then for every portion of it.
    for (most, ends) in [(1_000, true), (1, false), (5, false)] {
        let asked = std::cell::Cell::new(0);
        let goes_on = |_| {
            asked.set(asked.get() + 1);
            asked.get() < most
        };
        let ended = store.evaluate_metered(spec, &request, mode, &Meter::in_portions(64 << 10, &goes_on)).is_ok();
        assert_eq!(ended, ends);
        assert!(if ends { (16..30).contains(&asked.get()) } else { asked.get() == most }, "{}", asked.get());
    }
}

#[test]
fn what_a_command_reads_of_its_own_changes_takes_time_and_is_no_data_that_it_reads() {
    let mut store = Store::new(1_000_000);
    let members: Vec<String> = (0..2_000).map(|number| format!("{number} m{number}")).collect();
    let request = words(&format!("zadd z {}", members.join(" ")));
    let told = Cell::new(0);
    let goes_on = |read| {
        told.set(read);
        true
    };
    let meter = Meter::in_portions(1_000, &goes_on);
    let mode = Mode::Write { stamp: store.next_stamp(), ordinal: 0 };
    let outcome = store.evaluate_metered(resolve(&request).unwrap(), &request, mode, &meter).unwrap();
    assert_eq!(outcome.reply, Reply::Integer(2_000));
    assert!(told.get() > 0 && meter.spent() > 3 * told.get(), "{} and {}", told.get(), meter.spent());
}

#[test]
fn a_plain_get_answers_and_costs_as_its_evaluation_does() {
    let mut store = Store::new(1_000);
    for line in ["SET plain v", "SET alive v PXAT 2001", "SET due v PXAT 2000", "SETRANGE long 99999 v", "SADD set v"] {
        store.run(&words(line));
    }
    store.now_ms = 2_000;
    for name in ["absent", "plain", "alive", "due", "long", "set"] {
        let (args, [short, full]) = (words(&format!("GET {name}")), [u64::MAX; 2].map(Meter::new));
        let plain = dstore_kv::get_plain(&store.data, &short, (0, &args[1]), store.now_ms).unwrap();
        let mode = Mode::Read { applied: store.applied };
        let reply = store.evaluate_metered(resolve(&args).unwrap(), &args, mode, &full).unwrap().reply;
        let expected = if ["due", "long", "set"].contains(&name) { (None, 0) } else { (Some(reply), full.spent()) };
        assert_eq!((plain, short.spent()), expected, "{name}");
    }
}

#[test]
fn a_compressed_bitmap_counts_before_it_is_expanded() {
    // It claims 8 MiB. Only the expansion would show that it is damaged.
    let mut payload = b"\x21\x80\x00\x80\x00\x00\x01x".to_vec();
    dstore_rdb::seal_payload(&mut payload, 16);
    let (mut store, request) = (Store::new(1_000), ["restore".into(), "bits".into(), "0".into(), payload.into()]);
    let mode = Mode::Write { stamp: store.next_stamp(), ordinal: 0 };
    let tried = store.evaluate_metered(resolve(&request).unwrap(), &request, mode, &Meter::new(MIB));
    assert!(matches!(tried, Err(ViewError::TooMuch)), "{tried:?}");
}
