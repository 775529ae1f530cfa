//! Fused commands: they answer, and leave their keys, as the same commands do one by one.

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_testkit::powerloss::{Choose, Seeded};

use crate::support::{Store, words};

/// Makes a request from a member's name and a number.
type Line = fn(&str, usize) -> String;

/// For each type: its fusible commands, some of which fail at times; other writes; and the read of all its content.
const TYPES: [(&[Line], Line, &str); 4] = [
    (
        &[
            |name, n| format!("zadd k {n} {name}"),
            |name, n| format!("zadd k {} {n} {name}", ["nx", "xx", "gt ch", "incr", "lt incr"][n % 5]),
            |name, n| format!("zadd k {n} {name} {} other {n}.5 {name}", if n == 7 { "x" } else { "1" }),
            |name, n| format!("zincrby k {} {name}", ["inf", "-inf"].get(n).unwrap_or(&"3")),
        ],
        |_, n| format!("zremrangebyrank k {n} {}", 2 * n),
        "zrange k 0 -1 withscores",
    ),
    (
        &[
            |name, n| format!("hset k {name} {n}"),
            |name, n| format!("hmset k {name} {n} other {}", if n == 7 { "text odd" } else { "text" }),
            |name, n| format!("hincrby k {} {n}", if n == 7 { "other" } else { name }),
        ],
        |name, n| format!("hpexpire k {n} fields 1 {name}"),
        "hgetall k",
    ),
    (
        &[|name, _| format!("sadd k {name}"), |_, n| format!("sadd k {n} {}", n / 2)],
        |name, _| format!("srem k {name}"),
        "smembers k",
    ),
    (
        &[|name, _| format!("lpush k {name}"), |name, n| format!("rpush k {name} {n}")],
        |_, n| format!("lpop k {n}"),
        "lrange k 0 -1",
    ),
];

/// The order of a large hash or set depends on the version that created it.
fn content(store: &mut Store, read: &str) -> Vec<String> {
    let mut items = match store.run(&words(read)) {
        Reply::Set(items) => Vec::from_iter(items.iter().map(|item| format!("{item:?}"))),
        Reply::Map(items) => Vec::from_iter(items.iter().map(|item| format!("{item:?}"))),
        ordered => vec![format!("{ordered:?}")],
    };
    items.sort();
    items.extend(["object encoding k", "pexpiretime k"].map(|line| format!("{:?}", store.run(&words(line)))));
    items
}

#[test]
fn fused_commands_do_what_they_do_one_by_one() {
    for (seed, (lines, other_write, read)) in TYPES.into_iter().enumerate() {
        let (mut fused, mut alone, mut random) = (Store::new(1_000), Store::new(1_000), Seeded::new(seed as u64));
        let (mut successes, mut failures) = (0, 0);
        for round in 0..400 {
            let (line, count) = (lines[random.choose(lines.len())], 2 + random.choose(31));
            let mut draw = |line: Line| {
                let member = random.choose(1 + round % 100 * 20);
                words(&line(&format!("m{member:0width$}", width = member % 7 * (round / 100) * 5), random.choose(100)))
            };
            let requests: Vec<Vec<Bytes>> = (0..count).map(|_| draw(line)).collect();
            let expected = Vec::from_iter(requests.iter().map(|args| alone.run(args)));
            let replies = fused.run_fused(&requests);
            assert_eq!(
                replies.is_none(),
                expected.iter().any(|reply| matches!(reply, Reply::Error(_))),
                "{requests:?}"
            );
            *(if replies.is_some() { &mut successes } else { &mut failures }) += 1;
            let replies = replies.unwrap_or_else(|| requests.iter().map(|args| fused.run(args)).collect());
            assert_eq!(replies, expected, "{requests:?}");
            let between = match round % 100 {
                95 => words("pexpire k 25"),
                _ => draw(other_write),
            };
            let [fused, alone] = [&mut fused, &mut alone].map(|store| {
                let found = (content(store, read), store.run(&between));
                store.now_ms += 10;
                store.data.check(true);
                found
            });
            assert_eq!(fused, alone, "{read}, round {round}");
        }
        assert!(successes > 200 && (failures > 0 || seed > 1), "{read}: {successes} and {failures}");
    }
}

/// Commands that are fused across keys. Their keys are often of another type, so many of them fail.
const OF_ANY_KEY: [Line; 14] = [
    |key, n| format!("set {key} {n} {}", ["nx", "xx", "get", "px 30", "keepttl", "pxat 1", "px x"][n % 7]),
    |key, n| format!("set {key} {}", "v".repeat(1 + n * 20)),
    |key, n| format!("psetex {key} {n} 1"),
    |key, n| format!("incrby {key} {n}"),
    |key, n| format!("pexpire {key} {n}"),
    |key, _| format!("del {key}"),
    |key, n| format!("hset {key} f{n} {}", "v".repeat(1 + n)),
    |key, n| format!("hdel {key} f{n}"),
    |key, n| format!("sadd {key} {}", "m".repeat(1 + n)),
    |key, n| format!("srem {key} {}", "m".repeat(1 + n)),
    |key, n| format!("zadd {key} {n} {}", "m".repeat(1 + n)),
    |key, n| format!("zrem {key} {}", "m".repeat(1 + n)),
    |key, n| format!("rpush {key} {n}"),
    |key, _| format!("unlink {key}"),
];

#[test]
fn commands_on_different_keys_run_up_to_the_first_that_fails() {
    let (mut fused, mut alone, mut random) = (Store::new(1_000), Store::new(1_000), Seeded::new(1));
    let (mut whole, mut cut) = (0, 0);
    for round in 0..2_000 {
        let kind = random.choose(OF_ANY_KEY.len());
        // Mostly, each type has keys of its own.
        let first = if round % 5 == 0 { random.choose(100) } else { kind / 2 * 16 };
        let keys = Vec::from_iter((first..first + 2 + random.choose(14)).map(|key| format!("k{key}")));
        let requests = Vec::from_iter(keys.iter().map(|key| words(&OF_ANY_KEY[kind](key, random.choose(100)))));
        let expected = Vec::from_iter(requests.iter().map(|args| alone.run(args)));
        let mut replies = fused.run_fused(&requests).unwrap_or_default();
        assert_eq!(replies.len(), expected.iter().take_while(|reply| !matches!(reply, Reply::Error(_))).count());
        whole += usize::from(replies.len() == requests.len());
        cut += usize::from((1..requests.len()).contains(&replies.len()));
        replies.extend(requests[replies.len()..].iter().map(|args| fused.run(args)));
        assert_eq!(replies, expected, "{requests:?}");
        let [fused, alone] = [&mut fused, &mut alone].map(|store| {
            let reads = ["type", "pexpiretime", "get", "hlen", "scard", "zcard", "llen"];
            let lines = keys.iter().flat_map(|key| reads.map(|read| format!("{read} {key}")));
            let found = Vec::from_iter(lines.map(|line| store.run(&words(&line))));
            store.now_ms += 10;
            store.data.check(true);
            found
        });
        assert_eq!(fused, alone, "{requests:?}");
    }
    assert!(whole > 300 && cut > 100, "{whole} and {cut}");
}

#[test]
fn of_heavy_commands_only_the_first_ones_run() {
    let mut store = Store::new(1_000);
    let request = |first: usize| {
        words(&format!(
            "zadd k{}",
            String::from_iter((first..first + 200).map(|n| format!(" {} m{n}", n * 7919 % 1009)))
        ))
    };
    let replies = store.run_fused(&Vec::from_iter((0..32).map(|at| request(200 * at)))).unwrap();
    assert!((1..16).contains(&replies.len()) && replies.iter().all(|it| *it == Reply::Integer(200)), "{replies:?}");
    assert_eq!(store.run(&words("zcard k")), Reply::Integer(200 * replies.len() as i64));
}

#[test]
fn a_key_of_another_type_fails_all_fused_commands() {
    let mut store = Store::new(1_000);
    store.run(&words("set k v"));
    for line in TYPES.iter().flat_map(|(lines, ..)| *lines) {
        assert_eq!(store.run_fused(&[words(&line("a", 10)), words(&line("b", 20))]), None);
    }
    assert_eq!(store.run(&words("get k")), Reply::Bulk("v".into()));
}
