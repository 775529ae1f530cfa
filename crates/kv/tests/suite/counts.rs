//! What Redis documents as O(1) or O(log N) touches about as many records at a hundred times the size, also after many deletions.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::{Bound, Range};

use bytes::Bytes;
use dstore_kv::{Context, Direction, Meter, Mode, View, ViewError, Visitor, evaluate};
use dstore_resp::{Reply, resolve};
use dstore_storage::WriteOp;

use crate::support::{Data, Store, words};

const SMALL: u64 = 300;
const LARGE: u64 = 100 * SMALL;
const ROUNDS: u64 = 20;

/// Counts lookups and the steps of scans. As in RocksDB, a scan also steps over deleted records.
struct Counted<'a> {
    data: &'a Data,
    tombstones: &'a BTreeSet<Bytes>,
    reads: Cell<usize>,
}

impl View for Counted<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.reads.update(|reads| reads + 1);
        self.data.get(key)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let (mut start, mut end, mut steps) = (span.start.to_vec(), span.end.to_vec(), 1);
        self.data.scan(span, direction, &mut |key, value| {
            steps += 1;
            let edge = if direction == Direction::Forward { &mut end } else { &mut start };
            visit(key, value).map_break(|()| *edge = key.to_vec())
        })?;
        steps += self.tombstones.range::<[u8], _>((Bound::Included(&start[..]), Bound::Excluded(&end[..]))).count();
        self.reads.update(|reads| reads + steps);
        Ok(())
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.data.key_count(db)
    }
}

struct CountingStore {
    store: Store,
    tombstones: BTreeSet<Bytes>,
}

impl CountingStore {
    /// Runs requests that are separated by semicolons, with a number for `#`. Returns the records read and written, and the KiB written.
    fn run(&mut self, requests: &str, number: u64) -> [f64; 3] {
        let [mut reads, mut writes, mut bytes] = [0; 3];
        for line in requests.replace('#', &(1_000_000 + number).to_string()).split("; ") {
            let (store, request) = (&mut self.store, words(line));
            let view = Counted { data: &store.data, tombstones: &self.tombstones, reads: Cell::new(0) };
            let stamp = store.next_stamp();
            let context = Context {
                db: 0,
                mode: Mode::Write { stamp, ordinal: 0 },
                now_ms: store.now_ms,
                limits: &store.limits,
                state: &store.state,
                cursors: &mut store.cursors,
                meter: &Meter::new(u64::MAX),
                user: None,
            };
            let outcome = evaluate(resolve(&request).unwrap(), &request, &view, context).unwrap();
            assert!(!matches!(outcome.reply, Reply::Error(_)), "{line}: {:?}", outcome.reply);
            reads += view.reads.get();
            bytes += outcome.changes.iter().map(|change| change.bytes_len()).sum::<usize>();
            for effect in store.apply(stamp, &outcome) {
                writes += 1;
                match effect {
                    WriteOp::Delete { key } => self.tombstones.insert(key),
                    WriteOp::Put { key, .. } => self.tombstones.remove(&key),
                    WriteOp::DeleteRange { .. } => false,
                };
            }
        }
        [reads as f64, writes as f64, bytes as f64 / 1024.0]
    }
}

/// `add` and `remove` change one member. Each row gets the numbers of existing members, and must leave them there.
fn assert_flat(setup: &str, add: &str, remove: &str, rows: &[&str]) {
    let costs = |members: Range<u64>| {
        let mut store = CountingStore { store: Store::new(1_000), tombstones: BTreeSet::new() };
        store.run(setup, 0);
        for (requests, end) in [(add, members.end), (remove, members.start)] {
            (0..end).for_each(|number| _ = store.run(requests, number));
        }
        let step = (members.end - members.start) / ROUNDS;
        Vec::from_iter(rows.iter().map(|row| {
            let all = Vec::from_iter((0..ROUNDS).map(|round| store.run(row, members.start + round * step)));
            [0, 1, 2].map(|kind| all.iter().map(|cost| cost[kind]).sum::<f64>() / ROUNDS as f64)
        }))
    };
    let (small, mut cliffs) = (costs(0..SMALL), Vec::new());
    for (name, members) in [("large", 0..LARGE), ("after deletions", LARGE - SMALL..LARGE)] {
        for ((row, small), cost) in rows.iter().zip(&small).zip(costs(members)) {
            // A tree has up to three levels instead of one.
            if small.iter().zip(cost).any(|(small, cost)| cost > 3.0 * small + 3.0) {
                cliffs.push(format!("{row}: {cost:.1?} {name}, but {small:.1?} when small"));
            }
        }
    }
    assert!(cliffs.is_empty(), "records read, records written, KiB written:\n{}", cliffs.join("\n"));
}

/// Rows for a value of any type.
const OF_KEY: &str = "type k; exists k; object encoding k; expire k 900; ttl k; persist k";

#[test]
fn keys() {
    let rows = [
        "get k#; strlen k#; exists k#; ttl k#; type k#; touch k#",
        "set k# 1; incr k#; append k# 1; getset k# 2",
        "expire k# 900; persist k#; getex k# ex 800",
        "del k#; setnx k# 1; unlink k#; set k# 1",
        "rename k# other; renamenx other k#",
        "dbsize",
    ];
    assert_flat("dbsize", "set k# 1", "del k#", &rows);
}

#[test]
fn long_strings() {
    let rows =
        [OF_KEY, "strlen k", "getbit k #", "setbit k # 1", "append k x", "bitfield k incrby u8 # 1", "getrange k 9 99"];
    assert_flat("setrange k 130000 x", &format!("append k {}", "#".repeat(60)), "strlen k", &rows);
}

#[test]
fn hashes() {
    let rows = [
        OF_KEY,
        "hget k f#; hexists k f#; hstrlen k f#; hlen k; hget k absent#",
        "hset k f# 2; hincrby k f# 1; hincrbyfloat k f# 0.5",
        "hdel k f#; hsetnx k f# 1",
        "hgetdel k fields 1 f#; hsetex k ex 900 fields 1 f# 1",
        "hexpire k 800 fields 1 f#; httl k fields 1 f#; hgetex k ex 700 fields 1 f#; hpersist k fields 1 f#",
        "hrandfield k",
        "hrandfield k -3 withvalues",
        "hscan k 0",
        "memory usage k",
        "unlink k",
    ];
    assert_flat(&format!("hset k outgrown {}", "x".repeat(65)), "hset k f# 1", "hdel k f#", &rows);
}

#[test]
fn arrays() {
    // Dense, and with one element in each of Redis's slices.
    for index in ["#", "#0000"] {
        let rows = [
            OF_KEY,
            "arlen k; arcount k; arnext k; arinfo k; arseek k 7; memory usage k",
            "arget k @; armget k @ 5",
            "arset k @ other; armset k @ value",
            "ardel k @; arset k @ value",
            "ardelrange k @ @; arset k @ value",
            "arset k 99999999999 last; ardel k 99999999999",
            "arscan k 0 99999999999 limit 3; arscan k 99999999999 0 limit 3",
            "argrep k - + match a limit 2; arop k @ @ sum",
            "arseek k @; arinsert k value; arlastitems k 3",
            "ardelrange k 0 99999999999",
        ];
        let rows = rows.map(|row| row.replace('@', index));
        let (add, remove) = (format!("arset k {index} value"), format!("ardel k {index}"));
        assert_flat("dbsize", &add, &remove, &rows.each_ref().map(String::as_str));
    }
    assert_flat("dbsize", "arring k 999999 value", "arlen k", &["arring k 999999 a; arlastitems k 3"]);
}

#[test]
fn sets() {
    let rows = [
        OF_KEY,
        "sismember k m#; smismember k m# absent#; scard k",
        "srem k m#; sadd k m#",
        "smove k other m#; smove other k m#",
        "sadd few m#; sinter few k; sdiff few k; del few",
        "sintercard 2 k k limit 2",
        "srandmember k",
        "srandmember k 3",
        "sscan k 0",
        "spop k",
        "unlink k",
    ];
    assert_flat("dbsize", "sadd k m#", "srem k m#", &rows);
}

#[test]
fn sorted_sets() {
    let rows = [
        OF_KEY,
        "zscore k m#; zmscore k m# absent#; zcard k",
        "zrank k m#; zrevrank k m#; zcount k # +inf",
        "zrange k 100 109; zrevrange k 0 9",
        "zrangebyscore k # +inf limit 0 10; zrevrangebyscore k # -inf limit 0 10",
        "zincrby k 100 m#; zadd k # m#",
        "zrem k m#; zadd k # m#",
        "zremrangebyscore k # #; zadd k # m#",
        "zrandmember k",
        "zscan k 0",
        "zpopmin k; zpopmax k; zmpop 1 k min; zremrangebyrank k 0 0",
        "unlink k",
    ];
    assert_flat("dbsize", "zadd k # m#", "zrem k m#", &rows);
}

#[test]
fn lists() {
    let rows = [
        OF_KEY,
        "llen k; lindex k 0; lindex k -1; lrange k 0 9; lrange k -10 -1",
        "lpush k e#; rpop k",
        "rpushx k e#; lpop k",
        "lmove k k left right; rpoplpush k k; lset k 0 e#",
        "lpush k e#; ltrim k 0 -2",
        "unlink k",
    ];
    assert_flat("dbsize", "rpush k e#", "lpop k", &rows);
}

#[test]
fn streams() {
    let rows = [
        OF_KEY,
        "xlen k; xinfo stream k; xinfo groups k; xinfo consumers k g",
        "xrange k - + count 5; xrevrange k + - count 5; xread count 5 streams k #",
        "xpending k g",
        "xpending k g - + 5; xpending k g - + 5 c",
        "xreadgroup group g c count 5 streams k 0",
        "xclaim k g d 0 #-1; xautoclaim k g c 0 0 count 5",
        "xack k g #-1; xclaim k g c 0 #-1 force",
        "xadd k * f v; xreadgroup group g c count 1 streams k >",
        "xgroup create k g# $; xgroup destroy k g#",
        "xackdel k g ids 1 #-1",
        "unlink k",
    ];
    let add = "xadd k #-1 f v; xreadgroup group g c streams k >";
    assert_flat("xgroup create k g 0 mkstream", add, "xack k g #-1; xdel k #-1", &rows);
}
