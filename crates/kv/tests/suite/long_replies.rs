//! The limit on replies counts the bytes that the client gets.

use std::cell::Cell;

use dstore_kv::{Meter, Mode};
use dstore_resp::{ProtocolVersion, Reply, encode, resolve};

use crate::support::{Store, words};

const MEMBERS: usize = 5_000;

fn filled() -> Store {
    let mut store = Store::new(1_000_000);
    let each =
        |form: &str| String::from_iter((0..MEMBERS).map(|at| form.replace('#', &(at * 7919 % MEMBERS).to_string())));
    for (start, form) in
        [("SADD s", " #"), ("RPUSH l", " #"), ("HSET h", " # v#"), ("ZADD z", " #.5 #"), ("MSET", " k# v")]
    {
        store.run(&words(&format!("{start}{}", each(form))));
    }
    (1..=MEMBERS).for_each(|at| _ = store.run(&words(&format!("XADD x {at} f v"))));
    store
}

/// The encoded reply under a limit, and the most memory that the command has announced.
fn reply(store: &mut Store, line: &str, version: ProtocolVersion, bytes_max: usize) -> (Vec<u8>, usize) {
    let (args, peak, mut bytes) = (words(line), Cell::new(0), Vec::new());
    let may_hold = |held: usize| peak.replace(held.max(peak.get())) < usize::MAX;
    let meter = Meter::new(u64::MAX).with_memory(&may_hold);
    meter.set_protocol(version);
    store.limits.reply_bytes_max = bytes_max;
    let mode = Mode::Write { stamp: store.next_stamp(), ordinal: 0 };
    encode(&store.evaluate_metered(resolve(&args).unwrap(), &args, mode, &meter).unwrap().reply, version, &mut bytes);
    (bytes, peak.get())
}

#[test]
fn a_reply_of_short_members_fits_a_limit_of_its_own_size() {
    let store = &mut filled();
    let lines = "SMEMBERS s; SINTER s s; SDIFF s none; LRANGE l 0 -1; HGETALL h; HKEYS h; HVALS h; ZRANGE z 0 -1; \
        ZREVRANGEBYSCORE z +inf 0 WITHSCORES; XRANGE x - +; KEYS *; KV.RANGE k l; DUMP s; DUMP h; DUMP z";
    for line in lines.split("; ") {
        for version in [ProtocolVersion::Resp2, ProtocolVersion::Resp3] {
            let (expected, _) = reply(store, line, version, usize::MAX);
            let bytes_max = expected.len() + 500;
            let (found, peak) = reply(store, line, version, bytes_max);
            assert!(found == expected && peak <= bytes_max, "{line}, {version:?}: {} bytes, {peak}", found.len());
            let (refusal, _) = reply(store, line, version, expected.len() - 500);
            assert!(refusal.starts_with(b"-ERR reply exceeds"), "{line}, {version:?}");
        }
    }
}

#[test]
fn a_script_gets_the_elements_of_a_long_reply() {
    let line = "EVAL return#redis.call('smembers','s') 0";
    assert_eq!(reply(&mut filled(), line, ProtocolVersion::Resp2, 80 * MEMBERS).0, b":5000\r\n");
}

#[test]
fn a_sort_with_a_limit_needs_memory_only_for_that() {
    let store = &mut filled();
    for order in ["s", "s DESC", "z ALPHA", "l BY k* ALPHA", "l BY k* ALPHA DESC", "s BY nothing"] {
        store.limits.reply_bytes_max = usize::MAX;
        let Reply::Array(all) = store.run(&words(&format!("SORT {order}"))) else { panic!("{order}") };
        store.limits.reply_bytes_max = 5_000;
        assert_eq!(
            store.run(&words(&format!("SORT {order} LIMIT 3 10"))),
            Reply::Array(all[3..13].to_vec()),
            "{order}"
        );
    }
}
