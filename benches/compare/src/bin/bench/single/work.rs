//! [`Data`] and [`Work`]: what a server holds in a row, and what it does in each of its turns.

use anyhow::bail;
use dstore_bench::load::{Figures, Load, UNTIL_FILLED, Verb};
use dstore_bench::servers::call;
use dstore_testkit::client::Reply;

use super::bulk::Removal;
use super::others::Others;
use super::publish;
use crate::contender::Contender;
use crate::stock::benchmark;

/// The members of each collection, and the length of an element.
const MEMBERS: usize = 100_000;
const ELEMENT_BYTES: usize = 100;

/// A rate limiter, as applications have it: it reads, compares, counts, and lets the count expire.
const LIMITER: &str = "local n = tonumber(redis.call('GET', KEYS[1]) or 0) \
    if n >= tonumber(ARGV[1]) then return 0 end \
    redis.call('INCR', KEYS[1]) \
    if n == 0 then redis.call('EXPIRE', KEYS[1], ARGV[2]) end \
    return 1";

/// Keys and collections have the names that `redis-benchmark` uses.
#[derive(Clone, Copy)]
pub(super) enum Data {
    Nothing,
    Keys { count: usize, value_bytes: usize },
    Counters,
    Hash,
    List,
    Set,
    SortedSet,
}

impl Data {
    pub(super) fn fill(self, contender: &Contender) -> anyhow::Result<()> {
        match self {
            Data::Nothing => Ok(()),
            Data::Keys { count, value_bytes } => contender.fill_keys(count, value_bytes),
            Data::Counters => contender.fill("mset", MEMBERS, |number| format!("counter:{number:012} 0")),
            Data::Hash => contender.fill("hset myhash", MEMBERS, |number| format!("element:{number:012} x")),
            Data::List => push(contender, MEMBERS / 10),
            Data::Set => contender.fill("sadd myset", MEMBERS, |number| format!("element:{number:012}")),
            Data::SortedSet => {
                contender.fill("zadd myzset", MEMBERS, |number| format!("{number} element:{number:012}"))
            }
        }
    }

    /// How many keys or members requests choose from, and the length of the values that they write.
    pub(super) fn shape(self) -> (usize, usize) {
        if let Data::Keys { count, value_bytes } = self { (count, value_bytes) } else { (MEMBERS, ELEMENT_BYTES) }
    }
}

fn push(contender: &Contender, elements: usize) -> anyhow::Result<()> {
    contender.fill("lpush mylist", elements, |_| "x".repeat(ELEMENT_BYTES))
}

#[derive(Clone, Copy)]
pub(super) enum Work {
    /// `redis-benchmark` with these arguments.
    Stock(&'static str),
    /// The same, after the list has got an element for each request.
    Pop(&'static str),
    /// The same, right after the keys were written anew.
    AfterFill(&'static str),
    /// The same, beside other clients. Their requests do not count, but their processor time does.
    Beside(&'static str, Others),
    /// MGET of so many random keys.
    Mget(usize),
    /// EVALSHA of [`LIMITER`], for one of 10,000 users.
    Limiter,
    /// Pipelined SETs of all keys into an empty server.
    Fill,
    /// PUBLISH to many subscribers. Each message that a subscriber gets counts as a request.
    Publish,
    /// Removal of many members or keys at once. Each of them counts as a request.
    Remove(Removal),
}

impl Work {
    /// Whether a turn has as many requests as it is asked for. The others always do the same amount of work.
    pub(super) fn is_sized(self) -> bool {
        !matches!(self, Work::Fill | Work::Publish | Work::Remove(_))
    }

    /// Gets a server ready for a turn of so many requests. This is not measured.
    pub(super) fn prepare(self, contender: &Contender, data: Data, requests: u64) -> anyhow::Result<()> {
        let flush = || call(&mut contender.connect()?, "flushall").and_then(|_| contender.rest());
        match self {
            Work::Stock(_) | Work::Beside(..) | Work::Mget(_) | Work::Limiter | Work::Publish => Ok(()),
            Work::Pop(_) => push(contender, requests as usize).and_then(|()| contender.rest()),
            Work::AfterFill(_) => flush().and_then(|()| data.fill(contender)),
            Work::Fill => flush(),
            Work::Remove(removal) => flush().and_then(|()| removal.prepare(contender)),
        }
    }

    pub(super) fn measure(self, contender: &Contender, data: Data, requests: u64) -> anyhow::Result<Figures> {
        let (keys, value_bytes) = data.shape();
        // Of two equal flags, the later one counts.
        let stock =
            |arguments: &str| benchmark(contender, requests, &format!("-r {keys} -d {value_bytes} {arguments}"));
        match self {
            Work::Stock(arguments) | Work::Pop(arguments) | Work::AfterFill(arguments) => stock(arguments),
            Work::Beside(arguments, others) => {
                others.during(contender.addresses()[0], data.shape(), || stock(arguments))
            }
            Work::Mget(many) => stock(&format!("mget{}", " key:__rand_int__".repeat(many))),
            Work::Limiter => match contender.connect()?.call(&[b"SCRIPT", b"LOAD", LIMITER.as_bytes()])? {
                Reply::Bulk(sha) => {
                    stock(&format!("-r 10000 evalsha {} 1 rate:__rand_int__ 1000000 600", String::from_utf8(sha)?))
                }
                other => bail!("SCRIPT LOAD was answered with {other:?}"),
            },
            Work::Fill => {
                let fill = Load { verb: Verb::Fill(value_bytes), connections: 50, pipeline: 16, keys };
                fill.run(contender.addresses()[0], UNTIL_FILLED, 0)
            }
            Work::Publish => publish::run(&contender.addresses()),
            Work::Remove(removal) => removal.measure(contender),
        }
    }
}
