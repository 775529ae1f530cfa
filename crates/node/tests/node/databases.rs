//! Hits, misses, sizes and limits of each database, as any node shows them.

use dstore_node::{NodeLimits, Policy, SessionId, Traffic, USER_RANGE};

use crate::driver::cluster::Cluster;
use crate::driver::{Driver, limits};

/// Steps in which every node tells its counters and its report.
const REPORTED: u64 = 150;

fn field<'a>(info: &'a str, name: &str) -> &'a str {
    let value = info.split(' ').find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {name} in {info}"))
}

fn number(info: &str, name: &str) -> u64 {
    field(info, name).parse().unwrap()
}

/// A number in a line of the section `Databases`.
fn figure(info: &str, line: &str, name: &str) -> u64 {
    field(info, line).split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('=')).unwrap().parse().unwrap()
}

/// Runs commands that are separated by semicolons for a new client, and returns the last reply.
fn ask(cluster: &mut Cluster, node: u64, lines: &str) -> String {
    let client = cluster.connect(node);
    lines.split("; ").fold(String::new(), |_, line| cluster.request(node, client, line))
}

fn lookups(cluster: &mut Cluster, node: u64, client: SessionId, lines: &str) -> [u64; 2] {
    cluster.request(node, client, "CONFIG RESETSTAT");
    for line in lines.split("; ") {
        cluster.request(node, client, line);
    }
    let info = cluster.request(node, client, "INFO stats");
    ["keyspace_hits", "keyspace_misses"].map(|name| number(&info, name))
}

/// The expected numbers are those of Redis 8.8.
#[test]
fn hits_and_misses_are_counted_as_in_redis() {
    let mut cluster = Cluster::of_three();
    ask(&mut cluster, 1, &format!("MSET s v n none long {}", "v".repeat(200_000)));
    ask(&mut cluster, 1, "HSET h f v; RPUSH l a; SADD t a; ZADD z 1 a; XADD x 1-1 f v; PFADD p a; GEOADD g 1 1 a");
    let reads = [
        ("s", "GET ?; GETEX ?; STRLEN ?; GETRANGE ? 0 -1; TYPE ?; TTL ?; PEXPIRETIME ?; TOUCH ?; OBJECT ENCODING ?"),
        ("n", "GET ?; SET ? none XX GET"),
        ("h", "GET ?; HGET ? f; HMGET ? no f; HGETALL ?; HKEYS ?; HLEN ?; HSCAN ? 0; HTTL ? FIELDS 1 f"),
        ("l", "LLEN ?; LRANGE ? 0 -1; LINDEX ? 0"),
        ("t", "SMEMBERS ?; SCARD ?; SRANDMEMBER ?"),
        ("z", "ZSCORE ? a; ZMSCORE ? b a; ZRANK ? a; ZRANGE ? 0 -1 WITHSCORES"),
        ("x", "XLEN ?; XRANGE ? - +"),
        ("p", "PFCOUNT ?"),
        ("g", "GEOPOS ? b a"),
    ];
    let others = [
        ("MGET s no long no n", [3, 2]),
        ("EXISTS s no s", [2, 1]),
        ("SINTER t t", [2, 0]),
        ("SISMEMBER t b", [1, 0]),
        ("MULTI; GET s; MGET no s; HGETALL no; EXEC", [2, 2]),
        ("SET s v; SET s v NX; HSET h f v; DBSIZE; MEMORY USAGE s", [0, 0]),
    ];
    // A follower gets the replies of the leader in their encoded form.
    for (node, hello) in [(1, "HELLO 2"), (2, "HELLO 2"), (2, "HELLO 3")] {
        let client = cluster.connect(node);
        cluster.request(node, client, hello);
        for (key, line) in reads.iter().flat_map(|(key, lines)| lines.split("; ").map(move |line| (key, line))) {
            let counted = [key, "no"].map(|key| lookups(&mut cluster, node, client, &line.replace('?', key)));
            assert_eq!(counted, [[1, 0], [0, 1]], "{line} for {key} at node {node} after {hello}");
        }
        for (lines, expected) in others {
            assert_eq!(lookups(&mut cluster, node, client, lines), expected, "{lines} at node {node} after {hello}");
        }
    }
}

/// Fills a cache beyond its limit, and checks what each of these nodes shows.
fn every_node_shows_the_same(cluster: &mut Cluster, nodes: &[u64]) {
    assert_eq!(ask(cluster, 1, "CONFIG SET maxmemory 1mb maxmemory-db 1\t20kb\tallkeys-lru\t2\t1\tnoeviction"), "+OK");
    cluster.pass(REPORTED);
    ask(cluster, 1, "SET a 1 EX 9000; SET k 1 EX 9000; SET z 1; SET brief 1 PX 1");
    // Each key is read a while after it was written, so it is in use when it is evicted.
    let (key, value) = (|number: usize| format!("{}{number}", ["a", "k", "z"][number % 3]), "v".repeat(100));
    for number in 0..300 {
        ask(cluster, 1, &format!("SELECT 1; SET {} {value}; GET {}", key(number), key(number.saturating_sub(40))));
        cluster.pass(3);
    }
    for node in nodes {
        ask(cluster, *node, "MGET a z no");
    }
    cluster.pass(4 * REPORTED);
    let infos = Vec::from_iter(nodes.iter().map(|node| ask(cluster, *node, "INFO")));
    let (first, count) = (&infos[0], nodes.len() as u64);
    let (bytes, cache_bytes) = (figure(first, "dstore_db0", "bytes"), figure(first, "dstore_db1", "bytes"));
    assert!((1..1000).contains(&bytes) && (10_000..=20_480).contains(&cache_bytes), "{first}");
    let evicted = 300 - figure(first, "db1", "keys");
    assert_eq!(infos.iter().map(|info| number(info, "evicted_keys")).sum::<u64>(), evicted);
    for (node, info) in nodes.iter().zip(&infos) {
        let counts = format!("hits={},misses={count},evicted=0,evicted_in_use=0,expired=1", 2 * count);
        assert_eq!(
            field(info, "dstore_db0"),
            format!("bytes={bytes},maxmemory=1048576,policy=noeviction,shared=1,{counts}")
        );
        let cache = format!("bytes={cache_bytes},maxmemory=20480,policy=allkeys-lru,shared=0,");
        assert!(field(info, "dstore_db1").starts_with(&cache), "{info}");
        assert!(
            field(info, "dstore_db2").starts_with("bytes=0,maxmemory=1,") && !info.contains("dstore_db3"),
            "{info}"
        );
        assert_eq!(figure(info, "dstore_all_databases", "evicted"), evicted);
        assert_eq!([number(info, "used_memory"), number(info, "used_memory_dataset")], [bytes, bytes + cache_bytes]);
        // The metrics and the console read this, and ask no other node first.
        let databases = cluster.machine(*node).node.status().unwrap().databases;
        let [data, cache, full] = &databases.used[..] else { panic!("{databases:?}") };
        assert_eq!((data.keys, data.expiring_keys, databases.shared.bytes), (3, 2, Some(bytes)));
        assert_eq!((data.own_counts.hits, data.counts.hits), (2, 2 * count));
        assert_eq!([data, cache, full].map(|it| it.evicts_keys_in_use), [false, true, false]);
        assert_eq!([data, cache, full].map(|it| it.quota.is_full), [false, false, true]);
    }
}

#[test]
fn every_node_shows_the_databases_of_the_only_range() {
    let mut cluster = Cluster::of_three();
    assert_eq!(cluster.leader(USER_RANGE), Some(1));
    every_node_shows_the_same(&mut cluster, &[1, 2, 3]);
    cluster.pass(6000);
    assert!(!cluster.machine(2).node.status().unwrap().databases.used[1].evicts_keys_in_use, "a minute has passed");
}

#[test]
fn a_node_without_ranges_shows_the_databases_too() {
    let policy = Policy { is_paused: true, ..Policy::default() };
    let founders = [(1, "one:1"), (2, "two:1"), (3, "three:1")];
    let mut cluster = Cluster::with_limits(NodeLimits { policy, ..limits() }, &["h", "p"], &founders);
    (1..=3).for_each(|node| cluster.back(node));
    cluster.join(4, "four:1");
    cluster.pass(400);
    every_node_shows_the_same(&mut cluster, &[1, 2, 3, 4]);
}

#[test]
fn a_reset_or_a_restart_takes_one_nodes_part_out_of_the_sums() {
    let mut cluster = Cluster::of_three();
    let misses = |cluster: &mut Cluster| {
        cluster.pass(REPORTED);
        figure(&ask(cluster, 1, "INFO databases"), "dstore_all_databases", "misses")
    };
    for (node, line) in [(1, "GET a"), (2, "MGET a b"), (3, "MGET a b c d")] {
        ask(&mut cluster, node, line);
    }
    assert_eq!(misses(&mut cluster), 7);
    ask(&mut cluster, 2, "CONFIG RESETSTAT");
    assert_eq!(misses(&mut cluster), 5);
    cluster.restart(3, "three:1", false);
    assert_eq!(misses(&mut cluster), 1);
}

#[test]
fn info_has_the_rates_of_bytes() {
    let mut driver = Driver::new();
    let client = driver.connect();
    driver.pass(1000);
    driver.node.count_traffic(Traffic { input_bytes: 2048, output_bytes: 512 });
    driver.pass(1000);
    let info = driver.settle(client, "INFO stats");
    assert_eq!(["input", "output"].map(|way| field(&info, &format!("instantaneous_{way}_kbps"))), ["2.00", "0.50"]);
}

const NO_SUCH_DATABASE: &str = "-ERR DB index is out of range";

#[test]
fn the_number_of_databases_rises_on_all_nodes_and_never_falls() {
    let mut cluster = Cluster::of_three();
    for line in ["SELECT 16", "MOVE k 16", "COPY k k DB 16", "SWAPDB 0 16"] {
        assert_eq!(ask(&mut cluster, 2, line), NO_SUCH_DATABASE, "{line}");
    }
    assert_eq!(ask(&mut cluster, 2, "CONFIG SET databases 64"), "+OK");
    for node in 1..=3 {
        assert_eq!(ask(&mut cluster, node, "CONFIG GET databases"), "*2 $9 databases $2 64");
        assert_eq!(ask(&mut cluster, node, "SELECT 63; INCR n"), format!(":{node}"));
        assert_eq!(ask(&mut cluster, node, "SELECT 64"), NO_SUCH_DATABASE);
    }
    for (line, why) in [
        ("CONFIG SET databases 63", "the cluster has 64 databases, and their number cannot fall"),
        ("CONFIG SET databases 257", "between 16 and 256"),
        ("CONFIG SET maxmemory-db 64\t1mb\tnoeviction", "from 0 to 63"),
        ("KV.SETTING databases 16", "only CONFIG SET"),
        ("MULTI; CONFIG SET databases 80; CONFIG SET databases 70; EXEC", "has 80 databases"),
    ] {
        let reply = ask(&mut cluster, 3, line);
        assert!(reply.contains(why), "{line}: {reply}");
    }
    // The commands behind the SELECT have run in database 0, so it must not succeed.
    let replies = ask(&mut cluster, 1, "MULTI; CONFIG SET databases 256; SELECT 255; EXEC");
    assert_eq!(replies, format!("*2 +OK {NO_SUCH_DATABASE}"));
}

#[test]
fn further_databases_work_like_the_first_sixteen() {
    let mut cluster = Cluster::of_three();
    ask(&mut cluster, 1, "CONFIG SET databases 256 maxmemory-db 255\t4000\tallkeys-random\t16\t1\tnoeviction");
    assert_eq!(ask(&mut cluster, 2, "SET a 1 EX 1000; MOVE a 200; SELECT 200; COPY a b DB 17; SWAPDB 17 254"), "+OK");
    assert_eq!(ask(&mut cluster, 3, "EVAL redis.call('select',254);return(redis.call('get','b')) 0"), "$1 1");
    for number in 0..100 {
        assert_eq!(ask(&mut cluster, 2, &format!("SELECT 255; SET k{number} {}", "v".repeat(200))), "+OK");
    }
    cluster.pass(REPORTED);
    assert!(ask(&mut cluster, 3, "SELECT 16; SET k v").starts_with("-OOM"));
    let info = ask(&mut cluster, 3, "INFO");
    assert_eq!([figure(&info, "db200", "keys"), figure(&info, "db254", "expires")], [1, 1]);
    assert!(figure(&info, "dstore_db255", "evicted") > 70 && figure(&info, "dstore_db255", "bytes") <= 4000, "{info}");
    assert_eq!(ask(&mut cluster, 2, "SELECT 255; FLUSHDB; DBSIZE"), ":0");
    assert_eq!(ask(&mut cluster, 2, "SELECT 254; DBSIZE"), ":1");
    assert_eq!(ask(&mut cluster, 2, "FLUSHALL; INFO keyspace").matches("keys=").count(), 0);
}

#[test]
fn a_node_that_has_missed_the_new_number_does_not_refuse_a_further_database() {
    let mut cluster = Cluster::of_three();
    cluster.machine(3).away = true;
    assert_eq!(ask(&mut cluster, 1, "CONFIG SET databases 32"), "+OK");
    cluster.pass(300);
    let client = cluster.connect(3);
    cluster.send(3, client, "SELECT 31");
    cluster.pass(10);
    assert_eq!(cluster.take_replies(3), [""; 0]);
    cluster.back(3);
    cluster.pass(100);
    assert_eq!(cluster.take_replies(3), ["+OK"]);
}
