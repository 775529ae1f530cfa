//! `dstore export` into running servers: Redis 7.0 and 8.8, Valkey, and another cluster. Programs that share no code with it compare both sides.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use dstore_e2e::writes::write;
use dstore_rdb::{Sample, TimeSeriesValue};
use dstore_testkit::client::{Client, Reply};
use dstore_testkit::cluster::{Cluster, Plan};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{PATIENCE, Signal, dstore_program, start_redis_like, until};
use dstore_testkit::python::{redis7_server, valkey_server};
use dstore_testkit::ranges::{Churn, split};
use dstore_testkit::requests::Random;
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::seed;

use super::{Import, assert_has, call, compare, compare_exactly, requirements, start_redis8};

/// A target with this limit gets values from 256 KiB on in pieces.
const SMALL_ARGUMENTS: [&str; 4] = ["--save", "", "--proto-max-bulk-len", "1mb"];

pub(super) fn start_export(cluster: &Cluster, target: SocketAddr, flags: &[&str]) -> Import {
    start_export_to(cluster, &format!("redis://{target}"), flags)
}

fn start_export_to(cluster: &Cluster, url: &str, flags: &[&str]) -> Import {
    let mut command = Command::new(dstore_program());
    command.args(["export", url, "--connect", &cluster.address(0).to_string()]).args(flags);
    command.arg("--work-dir").arg(cluster.scratch().path());
    Import::spawn(command, Stdio::null(), cluster.scratch())
}

fn follow(cluster: &Cluster, target: SocketAddr) -> Import {
    let mut export = start_export(cluster, target, &["--follow"]);
    export.wait_for("following");
    export
}

/// Waits until the target has all small keys that were written so far.
pub(super) fn wait_copied(source: SocketAddr, target: SocketAddr) {
    // A round copies database 15 last. The first count may be copied before the logs of the other ranges are read.
    for _ in 0..2 {
        call(source, "SELECT 15; INCR copied");
        wait_for_same(source, target, "SELECT 15; GET copied");
    }
}

fn wait_for_same(source: SocketAddr, target: SocketAddr, commands: &str) {
    let expected = call(source, commands);
    until(commands, || (call(target, commands) == expected).then_some(()));
}

fn send(address: SocketAddr, args: &[&[u8]]) -> Reply {
    let reply = Client::connect(address, PATIENCE).unwrap().call(args).unwrap();
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    reply
}

pub(super) fn load_library(address: SocketAddr, name: &str, result: u32) {
    let code = format!("#!lua name={name}\nredis.register_function('{name}', function() return {result} end)");
    send(address, &[b"FUNCTION", b"LOAD", b"REPLACE", code.as_bytes()]);
}

/// Relays connections to `server`. `hook` gets each piece of a request or a reply before it is passed on, so a test can act at an exact
/// step of the export.
pub(super) fn relay(server: SocketAddr, hook: impl Fn(&mut [u8]) + Send + Sync + 'static) -> SocketAddr {
    let (listener, hook) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(hook));
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let Ok(server) = TcpStream::connect(server) else { continue };
            for (mut from, mut to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)] {
                let hook = hook.clone();
                thread::spawn(move || {
                    let mut buffer = vec![0; 1 << 16];
                    while let Ok(count @ 1..) = to.set_nodelay(true).and_then(|()| from.read(&mut buffer)) {
                        hook(&mut buffer[..count]);
                        let _ = to.write_all(&buffer[..count]);
                    }
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    });
    address
}

pub(super) fn find(bytes: &[u8], text: &str) -> Option<usize> {
    bytes.windows(text.len()).position(|window| window == text.as_bytes())
}

fn write_randomly(address: SocketAddr, count: usize) {
    let (mut client, mut random) = (Client::connect(address, PATIENCE).unwrap(), Random(seed()));
    (0..count).for_each(|_| write(&mut client, &mut random));
}

/// Writes a key of each core type with `pieces` elements of 100 KB. The stream has a group with pending entries, one of them deleted.
fn write_large_keys(address: SocketAddr, pieces: u8) {
    for piece in 0..pieces {
        let (text, number) = (format!("{piece:03}{}", "x".repeat(100_000)), (piece + 1).to_string());
        let line = "APPEND large:string T; RPUSH large:list T; SADD large:set T; ZADD large:zset N T; HSET large:hash N T; \
                    XADD large:stream N f T";
        call(address, &line.replace(" N", &format!(" {number}")).replace(" T", &format!(" {text}")));
    }
    call(
        address,
        "XGROUP CREATE large:stream g 0; XREADGROUP GROUP g c COUNT 2 STREAMS large:stream >; XDEL large:stream 1",
    );
    call(address, "XGROUP CREATECONSUMER large:stream g idle; EXPIRE large:list 3600");
}

/// Writes until the server closes the connection, or `is_over` is set.
fn keep_writing(address: SocketAddr, is_over: &Arc<AtomicBool>) -> JoinHandle<()> {
    let is_over = is_over.clone();
    thread::spawn(move || {
        let (mut client, mut random) = (Client::connect(address, PATIENCE).unwrap(), Random(seed() + 1));
        while !is_over.load(Ordering::Relaxed) {
            write(&mut client, &mut random);
            thread::sleep(Duration::from_millis(2));
        }
    })
}

#[test]
fn a_cluster_is_followed_through_its_first_split_and_left_for_redis() {
    let cluster = Plan::new("export-follow").nodes(1).start();
    let redis = start_redis8(cluster.scratch(), "target", &SMALL_ARGUMENTS);
    let (source, target) = (cluster.address(0), redis.address());
    call(source, "SET flushed 1; SELECT 2; SET flushed 1");
    load_library(source, "deleted", 1);
    let export = follow(&cluster, target);
    assert_eq!(call(target, "GET flushed; FCALL deleted 0"), "1 1");

    call(source, "FLUSHALL; FUNCTION DELETE deleted; SET swapped 1; SELECT 2; SET flushed 2");
    call(source, &include_str!("redis8.txt").trim().replace('\n', ";"));
    load_library(source, "loaded", 2);
    wait_copied(source, target);
    split(source, "m");
    write_randomly(source, 200);
    write_large_keys(source, 4);
    call(source, "HEXPIRE large:hash 3600 FIELDS 1 1; XADD large:stream 9 f last");
    call(source, &format!("ARINSERT large:array 1.5 {0} {0} {0} {0}; ARRING ring 2 a b c", "x".repeat(100_000)));
    call(source, "VADD vectors VALUES 2 3 4 one SETATTR {}; MSET a 1 z 2");
    call(source, "SELECT 2; FLUSHDB; SET new 1");
    wait_copied(source, target);
    // These change no version.
    call(source, "SELECT 1; XACK x other 9-1; XGROUP SETID x g 0; HPERSIST h FIELDS 1 a");
    wait_copied(source, target);
    wait_for_same(source, target, "STRLEN large:string; PEXPIRETIME large:list; SCARD large:set; ZCARD large:zset");
    wait_for_same(source, target, "HPEXPIRETIME large:hash FIELDS 1 1; XRANGE large:stream 9 +");
    wait_for_same(source, target, "ARSCAN large:array 0 9; ARNEXT large:array; ARLASTITEMS ring 2");
    compare_exactly(source, target);
    assert_eq!(call(target, "FCALL loaded 0; FUNCTION LIST LIBRARYNAME deleted; SELECT 2; KEYS *"), "2  OK new");

    let writer = keep_writing(source, &Arc::default());
    let output = export.switch();
    assert_has(&output, "both sides were equal");
    assert!(!output.contains("starting over") && !output.contains("not copied"), "{output}");
    // The write that was held back is never executed.
    assert!(writer.join().is_err(), "the cluster should have disconnected its clients");
    call(source, "CLIENT UNPAUSE");
    compare_exactly(source, target);
}

#[test]
fn each_kind_of_target_gets_what_it_can_hold_and_the_rest_is_named() {
    let cluster = Plan::new("export-targets").nodes(1).start();
    let (source, scratch) = (cluster.address(0), cluster.scratch());
    write_large_keys(source, 3);
    call(
        source,
        "SADD packed a b; XADD x 1 f v; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >; XNACK x g FAIL IDS 1 1",
    );
    let old = start_redis_like(
        &redis7_server(),
        scratch,
        &scratch.directory("old"),
        &[&SMALL_ARGUMENTS[..], &["--databases", "4"]].concat(),
    );
    let output = start_export(&cluster, old.address(), &[]).ends_with(Some(1));
    assert_has(&output, "both sides were equal");
    assert_has(&output, "--skip-stream-extras accepts that");
    compare(source, old.address());

    call(source, "HSETEX fields EX 3600 FIELDS 1 f v; HEXPIRE large:hash 3600 FIELDS 1 1");
    let valkey =
        start_redis_like(&valkey_server(&requirements()), scratch, &scratch.directory("valkey"), &SMALL_ARGUMENTS);
    start_export(&cluster, valkey.address(), &["--skip-stream-extras"]).ends_with(Some(0));
    compare_exactly(source, valkey.address());

    call(source, "JSON.SET document $ [1]; VADD vectors VALUES 2 3 4 one; FT.SUGADD words apple 1; ACL SETUSER app on");
    call(source, "FT.CREATE index PREFIX 1 doc: SCHEMA t TEXT; HSET doc:1 t word; SELECT 9; SET ninth 1");
    call(source, "FT.ALIASADD alias index; FT.DICTADD terms one");
    let output = start_export(&cluster, old.address(), &["--existing", "delete"]).ends_with(Some(1));
    for line in [
        "cannot hold: hashes whose fields expire, arrays, JSON documents, vector sets, suggestions, \
            Bloom filters, cuckoo filters, count-min sketches, top-k sketches, t-digests, time series, search indexes",
        "only 4 databases, and the cluster has 1 keys in the others",
        "1 ACL users (app)",
        "9 keys, libraries or indexes differ",
        "  large:hash in database 0: the target cannot hold hashes whose fields expire",
        "  ninth in database 9: the target has no database 9",
        "  the search index index: the target has no search",
        "  the alias alias: the target has no search",
        "  the dictionary terms: the target has no search",
    ] {
        assert_has(&output, line);
    }
    assert_eq!(call(old.address(), "KEYS dstore:*; EXISTS large:hash doc:1"), " 1");

    let other = Plan::new("export-targets-other").nodes(1).start();
    start_export(&cluster, other.address(0), &["--skip-users"]).ends_with(Some(0));
    let read =
        "JSON.GET document; VEMB vectors one; FT.SUGGET words a; FT.SEARCH index word; HPEXPIRETIME fields FIELDS 1 f";
    assert_eq!(call(other.address(0), read), call(source, read));
}

#[test]
fn a_time_series_beyond_a_reply_is_read_in_parts_and_keeps_its_rule() {
    let cluster = Plan::new("export-series")
        .nodes(1)
        .flags(&["--memory-bytes-max", "16MiB", "--value-bytes-max", "1MiB"])
        .start();
    let other = Plan::new("export-series-other").nodes(1).start();
    let (source, target) = (cluster.address(0), other.address(0));
    call(source, "TS.CREATE long ENCODING UNCOMPRESSED LABELS kind cpu; TS.CREATE sums; EXPIRE long 3600");
    let mut samples = TimeSeriesValue::default();
    (0..1_200_000).for_each(|time_ms| samples.push(Sample { time_ms, value: (time_ms / 1000) as f64 }));
    send(source, &[b"KV.TSRESTORE", b"long", &samples.dump()]);
    call(source, "TS.CREATERULE long sums AGGREGATION sum 1000; TS.ADD long 2000000 5");
    let dumped = Client::connect(source, PATIENCE).unwrap().call(&[b"DUMP", b"long"]).unwrap();
    assert!(matches!(dumped, Reply::Error(_)), "the series should exceed a reply");

    start_export(&cluster, target, &[]).ends_with(Some(0));
    let sequel = "TS.MADD long 2000001 2 long 3000000 1; TS.GET sums; PEXPIRETIME long; TS.QUERYINDEX kind=cpu; \
                  TS.RANGE long - + AGGREGATION sum 100000";
    assert_eq!(call(target, sequel), call(source, sequel));
    assert_eq!(call(target, "TS.GET sums; TS.RANGE long 1199999 1199999"), "2000000 7 1199999 1199");
}

#[test]
fn a_stream_beyond_a_reply_keeps_its_released_entries_and_names_the_loss_of_its_idempotent_ids() {
    let flags = ["--memory-bytes-max", "16MiB", "--value-bytes-max", "1MiB"];
    let cluster = Plan::new("export-stream").nodes(1).flags(&flags).start();
    let redis = start_redis8(cluster.scratch(), "target", &[]);
    let (source, target) = (cluster.address(0), redis.address());
    for id in 1..=200 {
        call(source, &format!("XADD x {id} f {}", "x".repeat(100_000)));
    }
    call(source, "XGROUP CREATE x first 0; XGROUP CREATE x g 0; XREADGROUP GROUP g c COUNT 3 STREAMS x >");
    call(source, "XNACK x g FAIL IDS 1 2; XCFGSET x IDMP-DURATION 3600");
    let dumped = Client::connect(source, PATIENCE).unwrap().call(&[b"DUMP", b"x"]).unwrap();
    assert!(matches!(dumped, Reply::Error(_)), "the stream should exceed a reply");

    start_export(&cluster, target, &[]).ends_with(Some(0));
    let read = "XPENDING x g 2 2 1; XINFO GROUPS x";
    assert_eq!(call(target, read), call(source, read));
    assert_has(&call(target, "XINFO STREAM x"), "idmp-duration 3600");

    call(source, "XADD x IDMP producer message * f v");
    assert_has(&start_export(&cluster, target, &["--existing", "delete"]).ends_with(Some(1)), "--skip-stream-extras");
}

/// A node behind a relay that makes it refuse the aggregator `countall`, as RedisTimeSeries 1.12 does, and hides that it is DSTORE.
fn with_old_time_series(node: SocketAddr) -> SocketAddr {
    relay(node, |bytes| {
        for word in ["countall", "dstore_version"] {
            if let Some(at) = find(bytes, word) {
                bytes[at] = b'x';
            }
        }
    })
}

#[test]
fn series_that_need_redis_8_6_never_reach_an_older_module() {
    let [cluster, other] = ["export-nan", "export-nan-other"].map(|name| Plan::new(name).nodes(1).start());
    let (source, target) = (cluster.address(0), with_old_time_series(other.address(0)));
    call(source, "TS.ADD load 1 1; TS.CREATE counts");
    call(other.address(0), "SET theirs 1");
    for (change, feature, way_back) in [
        ("TS.CREATERULE load counts AGGREGATION countall 10", "a rule with countnan", "TS.DELETERULE load counts"),
        ("TS.ADD load 2 nan", "samples that are NaN", "TS.DEL load 2 2"),
    ] {
        call(source, change);
        assert_has(&start_export(&cluster, target, &["--existing", "delete"]).ends_with(Some(1)), feature);
        assert_eq!(call(other.address(0), "KEYS *"), "theirs");
        call(source, way_back);
    }
    let mut export = start_export(&cluster, target, &["--existing", "delete", "--follow"]);
    export.wait_for("following");
    assert_eq!(call(other.address(0), "EXISTS load"), "1");
    call(source, "TS.ADD load 3 nan");
    assert_has(&export.wait_for("not copied: load"), "samples that are NaN");
    until("the outdated series is gone", || (call(other.address(0), "EXISTS load") == "0").then_some(()));
}

#[test]
fn a_vector_set_whose_size_may_not_be_read_is_not_dumped() {
    let cluster = Plan::new("export-vcard").nodes(1).start();
    call(cluster.address(0), "VADD vectors VALUES 2 3 4 one; ACL SETUSER default -vcard");
    let redis = start_redis8(cluster.scratch(), "target", &[]);
    assert_has(&start_export(&cluster, redis.address(), &[]).ends_with(Some(1)), "NOPERM");
    assert_eq!(call(redis.address(), "EXISTS vectors"), "0");
}

#[test]
fn an_unfit_target_is_refused_and_stays_as_it_is() {
    let cluster = Plan::new("export-refusals").nodes(1).start();
    let (source, scratch) = (cluster.address(0), cluster.scratch());
    call(source, "SET key ours");
    let refusal = |target, flags: &[&str]| start_export(&cluster, target, flags).ends_with(Some(1));
    assert_has(&refusal(source, &["--existing", "delete"]), "the target is a node of the cluster that is exported");
    let bus_port = free_ports(1)[0].to_string();
    let sharded = start_redis8(scratch, "sharded", &["--cluster-enabled", "yes", "--cluster-port", &bus_port]);
    assert_has(&refusal(sharded.address(), &[]), "a node of a Redis Cluster");

    let redis = start_redis8(scratch, "target", &["--databases", "32"]);
    let target = redis.address();
    call(target, "SELECT 20; SET key theirs");
    assert_has(&refusal(target, &[]), "it has 1 keys");
    call(source, "SET dstore:import unfinished");
    assert_has(&refusal(target, &["--existing", "delete"]), "an import into the cluster is not finished");
    assert_eq!(
        call(source, "DEL dstore:import; GET key") + &call(target, "DBSIZE; SELECT 20; GET key"),
        "1 ours0 OK theirs"
    );

    call(target, "ACL SETUSER mover on >secret ~* +@all; CONFIG SET maxmemory 1");
    assert_has(&refusal(target, &["--existing", "delete"]), "the target is full");
    call(target, "CONFIG SET maxmemory 1gb; ACL SETUSER default -restore");
    let password = scratch.path().join("password");
    std::fs::write(&password, "secret").unwrap();
    std::fs::set_permissions(&password, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    assert_has(&refusal(target, &["--existing", "delete"]), "allow RESTORE");
    let flags = ["--existing", "delete", "--target-password-file", password.to_str().unwrap()];
    let output = start_export_to(&cluster, &format!("redis://mover@{target}"), &flags).ends_with(Some(0));
    assert_has(&output, "maxmemory is 1024 MiB. The export");
    assert_eq!(call(target, "GET key; SELECT 20; DBSIZE"), "ours OK 0");
}

#[test]
fn the_switch_repairs_the_target_and_notices_a_write_that_gets_through() {
    let cluster = Plan::new("export-switch").nodes(1).start();
    let redis = start_redis8(cluster.scratch(), "target", &[]);
    let (source, target) = (cluster.address(0), redis.address());
    call(source, "MSET changed 1 expired 1 renewed 1; EXPIRE renewed 3600");
    let mut export = follow(&cluster, target);
    // The target has expired a key whose renewal is on the way.
    call(target, "DEL renewed expired; SET changed 2; SET foreign 1");
    call(source, "EXPIRE renewed 7200");
    send(source, &[b"SET", b"large", &[b'x'; 300_000]]);
    wait_copied(source, target);
    assert_eq!(call(target, "PEXPIRETIME renewed"), call(source, "PEXPIRETIME renewed"));
    assert!((0..3).any(|_| export.wait_for("following").contains("s for large in database 0")));
    export.go_on();
    export.wait_for("not ready: 1 keys");
    export.go_on();
    assert_has(&export.ends_with(Some(1)), "foreign in database 0: only in the target");
    assert_eq!(call(target, "MGET changed expired foreign"), "1 1 1");

    call(source, "CLIENT UNPAUSE");
    let mut export = start_export(&cluster, target, &["--follow", "--existing", "delete"]);
    export.wait_for("following");
    export.go_on();
    export.wait_for("ready");
    export.signal(Signal::STOP);
    // A renewal that was already sent can arrive after an UNPAUSE.
    until("a write gets through", || {
        call(source, "CLIENT UNPAUSE");
        Client::connect(source, Duration::from_secs(1)).ok()?.call(&[b"SET", b"late", b"1"]).ok()
    });
    export.signal(Signal::CONT);
    assert_has(&export.ends_with(Some(1)), "the target lacks them. They changed late");
}

#[test]
fn a_target_that_restarts_is_filled_again_but_not_after_ready() {
    let cluster = Plan::new("export-restart").nodes(1).start();
    let redis = start_redis8(cluster.scratch(), "target", &["--enable-debug-command", "yes"]);
    let (source, target) = (cluster.address(0), redis.address());
    let restart = || assert!(Client::connect(target, PATIENCE).unwrap().call(&[b"DEBUG", b"RESTART"]).is_err());
    call(source, "SET key 1");
    let mut export = follow(&cluster, target);
    restart();
    export.wait_for("starting over: the target has restarted");
    export.wait_for("following");
    assert_eq!(call(target, "GET key"), "1");
    export.go_on();
    export.wait_for("ready");
    restart();
    assert_has(&export.ends_with(Some(1)), "the target has restarted after the last comparison");
}

#[test]
fn a_target_that_would_lose_compared_keys_ends_the_export() {
    let [cluster, other] = ["export-losing", "export-losing-other"].map(|name| Plan::new(name).nodes(1).start());
    call(cluster.address(0), "SET key 1");
    let export = follow(&cluster, other.address(0));
    call(other.address(0), "CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lru");
    assert_has(&export.ends_with(Some(1)), "the target may evict keys");
    let again = start_export(&cluster, other.address(0), &["--existing", "delete"]);
    assert_has(&again.ends_with(Some(1)), "the target may evict keys");
    assert_eq!(call(other.address(0), "GET key"), "1");

    // The cluster is idle, so no refused write shows that a primary is about to replace the target's keys.
    let [redis, primary] = ["target", "primary"].map(|name| start_redis8(cluster.scratch(), name, &[]));
    let export = follow(&cluster, redis.address());
    call(redis.address(), &format!("REPLICAOF 127.0.0.1 {}", primary.address().port()));
    assert_has(&export.ends_with(Some(1)), "the target has become a replica");
}

#[test]
fn without_a_pause_the_exit_code_is_0_only_if_both_sides_were_equal_at_one_moment() {
    let cluster = Plan::new("export-once").nodes(1).start();
    let redis = start_redis8(cluster.scratch(), "target", &[]);
    let (source, target) = (cluster.address(0), redis.address());
    // Each round asks the target for its libraries after it has copied the changed keys.
    let export_with_writes = |writes: usize| {
        let count = AtomicUsize::new(0);
        let hook = move |bytes: &mut [u8]| {
            if find(bytes, "WITHCODE").is_some() && count.fetch_add(1, Ordering::Relaxed) < writes {
                call(source, "INCR counter");
            }
        };
        start_export(&cluster, relay(target, hook), &["--existing", "delete"])
    };
    let output = export_with_writes(usize::MAX).ends_with(Some(1));
    assert_has(&output, "1 changed in the cluster during the last comparison:\n  counter in database 0\n");
    assert_ne!(call(target, "GET counter"), call(source, "GET counter"));
    assert_has(&export_with_writes(2).ends_with(Some(0)), "both sides were equal at 20");
    assert_eq!(call(target, "GET counter"), call(source, "GET counter"));

    let set_clock_ahead = |bytes: &mut [u8]| {
        if let Some(at) = find(bytes, "server_time_usec:") {
            bytes[at + "server_time_usec:".len()] += 1;
        }
    };
    let output = start_export(&cluster, relay(target, set_clock_ahead), &["--existing", "delete"]).ends_with(Some(1));
    assert_has(&output, "so keys would expire early");
}

#[test]
fn aliases_and_dictionaries_are_copied_and_followed() {
    let [cluster, other] = ["export-search", "export-search-other"].map(|name| Plan::new(name).nodes(1).start());
    let (source, target) = (cluster.address(0), other.address(0));
    call(
        source,
        "FT.CREATE i SCHEMA t TEXT; FT.CREATE j SCHEMA t TAG; FT.ALIASADD a i; FT.ALIASADD b i; FT.DICTADD d x y",
    );
    call(target, "FT.DICTADD theirs x");
    assert_has(&start_export(&cluster, target, &[]).ends_with(Some(1)), "it has 1 dictionaries");
    let mut export = start_export(&cluster, target, &["--follow", "--existing", "delete"]);
    export.wait_for("following");
    let read = "FT._LIST; FT._LIST _OTHERS; FT.DICTDUMP d";
    assert_eq!(call(target, read), "i j a i b i d x y");
    for changes in [
        "FT.DICTDEL d x; FT.DICTADD d z; FT.DICTADD gone x",
        "FT.DICTDEL gone x",
        "FT.ALIASUPDATE a j; FT.ALIASDEL b; FT.CREATE b SCHEMA t TAG",
        // The target's index is dropped with its alias, and created again.
        "FT.ALTER j SCHEMA ADD u TAG; FT.DICTADD d altered",
    ] {
        call(source, changes);
        wait_for_same(source, target, read);
    }
    split(source, "m");
    let output = export.switch();
    assert!(!output.contains("not copied"), "{output}");
    assert_eq!(call(target, read), "b i j a j d altered y z");

    call(source, "CLIENT UNPAUSE; ACL SETUSER default -ft._list");
    let redis = start_redis8(cluster.scratch(), "target", &[]);
    assert_has(&start_export(&cluster, redis.address(), &[]).ends_with(Some(1)), "the cluster refuses FT._LIST");
}

#[test]
fn the_first_copy_waits_for_the_target_starts_over_at_once_and_ignores_an_early_request() {
    let cluster = Plan::new("export-first-copy").nodes(1).start();
    let redis = start_redis8(cluster.scratch(), "target", &["--enable-debug-command", "yes"]);
    let (source, target) = (cluster.address(0), redis.address());
    call(source, "SET last 1; SELECT 1; SET first 1");
    let (has_refused, last_copies) = (AtomicBool::new(false), Arc::new(AtomicUsize::new(0)));
    let counted = last_copies.clone();
    let hook = move |bytes: &mut [u8]| {
        if find(bytes, "$5\r\nfirst").is_some() && !has_refused.swap(true, Ordering::Relaxed) {
            call(target, "CONFIG SET min-replicas-to-write 1");
        }
        counted.fetch_add(find(bytes, "RESTORE\r\n$4\r\nlast").is_some().into(), Ordering::Relaxed);
    };
    let mut export = start_export(&cluster, relay(target, hook), &["--follow"]);
    assert_has(&export.wait_for("waiting up to 300 s for the target"), "NOREPLICAS");
    export.go_on();
    assert!(Client::connect(target, PATIENCE).unwrap().call(&[b"DEBUG", b"RESTART"]).is_err());
    export.wait_for("starting over: the target has restarted");
    export.wait_for("ignored: a request to go on");
    export.wait_for("following");
    assert_eq!(last_copies.load(Ordering::Relaxed), 1);
    wait_copied(source, target);
    export.switch();

    call(target, "CONFIG SET requirepass secret");
    assert_has(&start_export(&cluster, target, &[]).ends_with(Some(1)), "the target needs --target-password-file");
}

#[test]
fn a_large_key_that_expires_during_its_copy_is_no_loss() {
    let cluster = Plan::new("export-expiring").nodes(1).start();
    let redis = start_redis8(cluster.scratch(), "target", &SMALL_ARGUMENTS);
    let (source, target) = (cluster.address(0), redis.address());
    let hook = move |bytes: &mut [u8]| {
        if find(bytes, "RENAME").is_some() {
            until("the key expires", || (call(source, "EXISTS large") == "0").then_some(()));
        }
    };
    let mut export = start_export(&cluster, relay(target, hook), &["--follow"]);
    export.wait_for("following");
    let mut random = Random(seed());
    let value = Vec::from_iter((0..300_000).map(|_| random.below(256) as u8));
    send(source, &[b"SET", b"large", &value, b"PX", b"1500"]);
    wait_copied(source, target);
    let output = export.switch();
    assert!(!output.contains("not copied"), "{output}");
}

#[test]
#[ignore = "writes 100 MB: make test-export"]
fn a_lost_log_starts_the_copy_over_and_keys_beyond_a_reply_are_read_in_pages() {
    let flags = [
        "--memory-bytes-max",
        "16MiB",
        "--value-bytes-max",
        "1MiB",
        "--log-segment-bytes",
        "10MiB",
        "--log-bytes-max",
        "4MiB",
    ];
    let cluster = Plan::new("export-lost-log").nodes(1).flags(&flags).start();
    let redis = start_redis8(cluster.scratch(), "target", &[]);
    let (source, target) = (cluster.address(0), redis.address());
    call(source, "SET deleted 1");
    let mut export = follow(&cluster, target);
    export.signal(Signal::STOP);
    call(source, "DEL deleted");
    for piece in 1..=200 {
        let text = format!("{piece}{}", "x".repeat(100_000));
        call(
            source,
            &format!(
                "RPUSH list {text}; SADD set {text}; ZADD zset 1 {text}; HSET hash {piece} {text}; XADD stream {piece} f {text}"
            ),
        );
    }
    call(
        source,
        "XGROUP CREATE stream g 0; XREADGROUP GROUP g c COUNT 2 STREAMS stream >; XDEL stream 1; HEXPIRE hash 3600 FIELDS 1 1",
    );
    let dumped = Client::connect(source, PATIENCE).unwrap().call(&[b"DUMP", b"stream"]).unwrap();
    assert!(matches!(dumped, Reply::Error(_)), "the stream should exceed a reply");
    export.signal(Signal::CONT);
    export.wait_for("starting over: the nodes no longer have the log");
    export.wait_for("following");
    assert_eq!(
        call(target, "EXISTS deleted; LLEN list; SCARD set; ZCARD zset; HLEN hash; XLEN stream"),
        "0 200 200 200 200 199"
    );
    export.switch();
    for read in [
        "LINDEX list 199; ZRANGE zset 0 0; HGET hash 7; HPEXPIRETIME hash FIELDS 2 1 2",
        "XRANGE stream 200 +; XPENDING stream g; XINFO GROUPS stream",
    ] {
        assert!(call(target, read) == call(source, read), "{read}");
    }
}

#[test]
#[ignore = "takes minutes: make test-export"]
fn from_redis_and_back_with_churn_and_a_killed_node_both_ends_are_equal() {
    let scratch = Scratch::new("export-and-back");
    let [first, last] = ["first", "last"].map(|name| start_redis8(&scratch, name, &[]));
    let mut cluster = Plan::new("export-and-back-nodes").nodes(4).start();
    write_randomly(first.address(), 5_000);
    write_large_keys(first.address(), 50);
    let churn = Churn::with_moves(&cluster.addresses(cluster.nodes()), cluster.scratch());
    let is_over = Arc::new(AtomicBool::new(false));
    let writer = keep_writing(first.address(), &is_over);
    let mut import = Import::start(&format!("redis://{}", first.address()), &cluster, &scratch);
    import.wait_for("following");
    churn.wait_for_changes(2);
    is_over.store(true, Ordering::Relaxed);
    writer.join().unwrap();
    import.switch();
    call(first.address(), "CLIENT UNPAUSE");

    // The export reads through node 0, which dies. Every write goes to the first Redis too, so that it stays the model.
    let mut export = start_export(&cluster, last.address(), &["--follow"]);
    let mut random = Random(seed());
    export.wait_for("copying");
    write_to_both(first.address(), cluster.address(1), &mut random);
    export.wait_for("following");
    for round in 0..3 {
        churn.forget_changes();
        write_to_both(first.address(), cluster.address(1), &mut random);
        churn.wait_for_changes(2);
        match round {
            0 => cluster.kill(0),
            1 => cluster.restart(0),
            _ => {}
        }
    }
    wait_copied(cluster.address(1), last.address());
    // The log alone has led here: no comparison has repaired anything yet.
    compare(first.address(), last.address());
    println!("{}", export.switch());
    compare(first.address(), last.address());
    compare_exactly(cluster.address(1), last.address());
}

/// Makes the same writes of all core types in a Redis and in a cluster. Each can be repeated, because a node may fail meanwhile.
fn write_to_both(model: SocketAddr, node: SocketAddr, random: &mut Random) {
    const WRITES: [&str; 10] = [
        "SET string:K N",
        "MSET a:K N z:K N",
        "DEL counter:K list:K",
        "SADD set:K N",
        "ZADD zset:K N N",
        "HSET hash:K N N",
        "PEXPIREAT set:K 4102444800N",
        "SORT set:K ALPHA STORE list:K",
        "XTRIM stream:K MAXLEN 3",
        "XGROUP DESTROY large:stream g",
    ];
    for _ in 0..300 {
        let (key, number) = (random.below(40), 100 + random.below(900));
        let line = random.pick(&WRITES).replace(":K", &format!(":{key}")).replace(" N", &format!(" {number}"));
        let line = line.replace("0N", &format!("0{number}"));
        call(model, &line);
        let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
        until(&line, || {
            Client::connect(node, PATIENCE).ok()?.call(&words).ok().filter(|reply| !matches!(reply, Reply::Error(_)))
        });
    }
}
