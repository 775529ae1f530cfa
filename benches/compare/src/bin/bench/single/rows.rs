//! [`ROWS`]: every load that one node and its peers get. `c50` means 50 connections, and `p16` also 16 pipelined requests on each.

use super::bulk::{MEMBERS, Removal};
use super::others::Others;
use super::work::{Data, Work};
use crate::contender::Setup;

/// One line of the table.
#[derive(Clone, Copy)]
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) setup: Setup,
    /// What each server holds before the first request.
    pub(super) data: Data,
    pub(super) work: Work,
}

const fn row(name: &'static str, data: Data, work: Work) -> Row {
    Row { name, setup: Setup::Plain, data, work }
}

/// A row of `redis-benchmark`, with its arguments.
const fn stock(name: &'static str, data: Data, arguments: &'static str) -> Row {
    row(name, data, Work::Stock(arguments))
}

impl Row {
    const fn with(self, setup: Setup) -> Row {
        Row { setup, ..self }
    }
}

const SHORT: Data = Data::Keys { count: 100_000, value_bytes: 100 };
const LONG: Data = Data::Keys { count: 1_000, value_bytes: 10 << 10 };
const HUGE: Data = Data::Keys { count: 20, value_bytes: 1 << 20 };
const MILLION: Data = Data::Keys { count: 1_000_000, value_bytes: 1_000 };

/// The tool has no test of its own for it. The value has 100 bytes.
const SET_WITH_DEADLINE: &str = "-P 16 set key:__rand_int__ \
    xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx ex 3600";

pub(super) const ROWS: &[Row] = &[
    stock("set-c1", SHORT, "-c 1 -t set"),
    stock("set-c50", SHORT, "-t set"),
    stock("set-p16", SHORT, "-P 16 -t set"),
    stock("set-ex-p16", SHORT, SET_WITH_DEADLINE),
    stock("get-c1", SHORT, "-c 1 -t get"),
    stock("get-c50", SHORT, "-t get"),
    stock("get-p16", SHORT, "-P 16 -t get"),
    stock("set-c10", SHORT, "-c 10 -t set"),
    row("mixed-10-writers", SHORT, Work::Beside("-c 10 -t set", Others::Readers(40))),
    row("mixed-40-readers", SHORT, Work::Beside("-c 40 -t get", Others::Writers(10))),
    row("mget-100", SHORT, Work::Mget(100)),
    stock("set-10k", LONG, "-t set"),
    stock("get-10k", LONG, "-t get"),
    stock("set-1m", HUGE, "-c 5 -t set"),
    stock("get-1m", HUGE, "-c 5 -t get"),
    stock("hset-c50", Data::Hash, "hset myhash element:__rand_int__ __rand_int__"),
    stock("hset-p16", Data::Hash, "-P 16 hset myhash element:__rand_int__ __rand_int__"),
    // The tool's own HSET always writes the same value, which dstore does not store again.
    stock("hset-same-p16", Data::Hash, "-P 16 -t hset"),
    stock("hget-c50", Data::Hash, "hget myhash element:__rand_int__"),
    stock("hget-p16", Data::Hash, "-P 16 hget myhash element:__rand_int__"),
    stock("lpush-c50", Data::List, "-t lpush"),
    stock("lpush-p16", Data::List, "-P 16 -t lpush"),
    row("lpop-c50", Data::List, Work::Pop("-t lpop")),
    row("lpop-p16", Data::List, Work::Pop("-P 16 -t lpop")),
    stock("lrange-100", Data::List, "lrange mylist 0 99"),
    stock("sadd-c50", Data::Set, "-r 1000000000 -t sadd"),
    stock("sadd-p16", Data::Set, "-r 1000000000 -P 16 -t sadd"),
    stock("zadd-c50", Data::SortedSet, "-t zadd"),
    stock("zadd-p16", Data::SortedSet, "-P 16 -t zadd"),
    stock("zrange-c50", Data::SortedSet, "zrange myzset 50000 50009"),
    stock("zrange-p16", Data::SortedSet, "-P 16 zrange myzset 50000 50009"),
    stock("eval-p16", Data::Counters, "-P 16 eval return(redis.call('incr',KEYS[1])) 1 counter:__rand_int__"),
    row("evalsha-c50", Data::Nothing, Work::Limiter),
    row("publish-one", Data::Nothing, Work::Publish),
    row("publish-three", Data::Nothing, Work::Publish).with(Setup::ThreeNodes),
    stock("tls-set-c50", SHORT, "-t set").with(Setup::Tls),
    stock("tls-get-c50", SHORT, "-t get").with(Setup::Tls),
    stock("tls-get-p16", SHORT, "-P 16 -t get").with(Setup::Tls),
    stock("tls-set-1m", HUGE, "-c 5 -t set").with(Setup::Tls),
    stock("tls-get-1m", HUGE, "-c 5 -t get").with(Setup::Tls),
    row("bulk-zremrangebyscore", Data::Nothing, Work::Remove(Removal::Scores)),
    row("bulk-ltrim-half", Data::Nothing, Work::Remove(Removal::Trim(MEMBERS / 2))),
    row("bulk-ltrim-to-1000", Data::Nothing, Work::Remove(Removal::Trim(1_000))),
    row("bulk-expiry", Data::Nothing, Work::Remove(Removal::Expiry)),
    row("million-fill", MILLION, Work::Fill).with(Setup::Roomy),
    row("million-get-after-fill", MILLION, Work::AfterFill("-P 16 -t get")).with(Setup::Roomy),
    stock("million-get-p16", MILLION, "-P 16 -t get").with(Setup::Roomy),
    stock("million-set-p16", MILLION, "-P 16 -t set").with(Setup::Roomy),
];
