//! No loop over commands is quadratic: four times the rounds cost far less than sixteen times the work.

use bytes::Bytes;
use dstore_kv::{Meter, Mode};
use dstore_resp::{Reply, resolve};

use crate::support::Store;

/// What fills the data, and what works it off. Each runs once for each `i`.
const LOOPS: [(&str, &str); 16] = [
    ("r('set', 'k' .. i, 1)", "local s = r('scan', at) at = s[1] for _, k in ipairs(s[2]) do r('del', k) end"),
    ("r('set', 'k' .. i, 1)", "for _, k in ipairs(r('scan', 0, 'count', 1)[2]) do r('del', k) end"),
    ("r('set', 'k' .. i, 1)", "r('del', r('kv.range', '', '', 'limit', 1, 'reverse')[1])"),
    ("r('set', 'k' .. i, 1)", "r('flushdb') r('keys', '*')"),
    ("r('hset', 'k' .. i, 'f', m:rep(50))", "r('del', r('kv.range', '', '', 'limit', 1)[1])"),
    ("r('zadd', 'k', i, m)", "r('zpopmin', 'k')"),
    ("r('zadd', 'k', i, m)", "r('zpopmax', 'k')"),
    ("r('zadd', 'k', i, m)", "r('zrem', 'k', r('zrangebyscore', 'k', 0, 'inf', 'limit', 0, 1)[1])"),
    ("r('rpush', 'k', m)", "r('lmove', 'k', 'l', 'left', 'right')"),
    ("r('rpush', 'k', m)", "r('rpop', 'k')"),
    ("r('sadd', 'k', m)", "r('spop', 'k')"),
    ("r('sadd', 'k', m)", "r('srem', 'k', r('sscan', 'k', 0, 'count', 1)[2][1])"),
    ("r('hset', 'k', m, 1) r('hexpire', 'k', 1000 + i, 'fields', 1, m)", "r('hdel', 'k', m)"),
    ("r('xadd', 'k', i, 'f', m)", "r('xdel', 'k', r('xrange', 'k', '-', '+', 'count', 1)[1][1])"),
    ("r('xadd', 'k', i, 'f', m)", "r('xtrim', 'k', 'minid', i)"),
    (
        "r('xadd', 'k', i, 'f', m) redis.pcall('xgroup', 'create', 'k', 'g', 0) r('xreadgroup', 'group', 'g', 'c', 'streams', 'k', '>')",
        "r('xack', 'k', 'g', r('xpending', 'k', 'g', '-', '+', 1)[1][1])",
    ),
];

fn work(fill: &str, work_off: &str, rounds: usize) -> u64 {
    let request = |body: &str| {
        let script =
            format!("local r, at = redis.call, 0 for i = 1, {rounds} do local m = ('m'):rep(100) .. i {body} end");
        [Bytes::from("eval"), script.into(), "0".into()]
    };
    let mut store = Store::new(1_000_000);
    store.limits.measures_scripts = false;
    assert_eq!(store.run(&request(fill)), Reply::Null, "{fill}");
    let (request, meter) = (request(work_off), Meter::new(u64::MAX));
    let mode = Mode::Write { stamp: store.next_stamp(), ordinal: 0 };
    let outcome = store.evaluate_metered(resolve(&request).unwrap(), &request, mode, &meter).unwrap();
    assert_eq!(outcome.reply, Reply::Null, "{work_off}");
    meter.spent()
}

#[test]
fn a_loop_does_not_pass_its_own_removals_again() {
    let growth = LOOPS.map(|(fill, work_off)| (work_off, [1000, 4000].map(|rounds| work(fill, work_off, rounds))));
    let quadratic: Vec<_> = growth.iter().filter(|(_, [short, long])| *long > 8 * short).collect();
    assert!(quadratic.is_empty(), "{quadratic:#?}");
}
