//! Sources that refuse replicas, and are copied by SCAN: Kvrocks, and a Redis whose user has few rights.

use std::os::unix::fs::PermissionsExt;

use dstore_testkit::python::kvrocks;

use super::export::load_library;
use super::redis_cluster::RedisCluster;
use super::selection::stop_writers;
use super::*;

/// Starts an import as a user with all rights but these.
fn import_without(pair: &Pair, rights: &str, flags: &[&str]) -> Import {
    pair.source(&format!("ACL SETUSER mover reset on >secret ~* &* +@all {rights}"));
    let (url, password) = (format!("redis://mover@{}", pair.redis.address()), pair.file("password"));
    std::fs::write(&password, "secret").unwrap();
    std::fs::set_permissions(&password, PermissionsExt::from_mode(0o600)).unwrap();
    let mut import = pair.import(&[&[&url, "--source-password-file", &password, "--skip-users"], flags].concat());
    assert_has(&import.wait_for("the source 127"), "copied by SCAN");
    import.wait_for("following");
    import
}

#[test]
fn a_redis_without_psync_and_config_is_followed_by_events_and_compared_during_the_pause() {
    let pair = Pair::new("scan-redis", &["--notify-keyspace-events", "Egs$"], &[]);
    let (mut client, mut random) = (Client::connect(pair.redis.address(), PATIENCE).unwrap(), Random(seed()));
    (0..300).for_each(|_| write(&mut client, &mut random));
    pair.source(&include_str!("redis8.txt").trim().replace('\n', ";"));
    pair.source(
        "SETRANGE large 5000000 x; XADD queue 1 f v; XGROUP CREATE queue g 0; XREADGROUP GROUP g c STREAMS queue >",
    );
    load_library(pair.redis.address(), "library", 1);
    let import = import_without(&pair, "-psync -sync -config", &[]);
    (0..300).for_each(|_| write(&mut client, &mut random));
    pair.wait_applied();
    // These have no events.
    pair.source("XACK queue g 1; SELECT 1; FLUSHDB; RPUSH late a");
    assert_has(&import.switch(), "both sides are equal");
    pair.compare();
    assert_eq!(pair.node("FCALL library 0"), "1");
}

#[test]
fn without_dump_keys_are_read_by_commands_and_events_show_that_only_others_write() {
    let pair = Pair::new("scan-pages", &["--notify-keyspace-events", "KA"], &[]);
    pair.source(
        "SET s v PXAT 4102444800000; HSET h a 1 b 2; HPEXPIREAT h 4102444800000 FIELDS 1 a; RPUSH l a b; SADD t a; ZADD z 0.1 a; \
         XADD x 1 f v; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >; SELECT 5; SET other 1",
    );
    let mut import = import_without(&pair, "-psync -dump", &["--db", "0"]);
    import.go_on();
    import.wait_for("stop the writers");
    pair.source("XACK x g 1; DEL l; SADD t b");
    import.go_on();
    import.wait_for("ready: the writers have stopped");
    pair.source("SELECT 5; INCR other");
    import.go_on();
    import.ends_with(Some(0));
    pair.compare();

    let mut import = import_without(&pair, "-psync", &["--db", "0", "--existing", "delete"]);
    stop_writers(&mut import);
    pair.source("SELECT 5; FLUSHDB; SET other 1");
    import.go_on();
    assert_has(&import.ends_with(Some(1)), "does not show whether the copied keys are still written");
}

#[test]
fn only_keys_that_the_import_has_written_are_deleted() {
    let pair = Pair::new("scan-foreign", &[], &[]);
    pair.source("MSET kept 1 deleted 1");
    let mut import = pair.import(&[&pair.url(), "--scan"]);
    import.wait_for("following");
    pair.source("DEL deleted");
    pair.node("SET foreign 1");
    import.go_on();
    import.wait_for("not ready: 1 keys differ");
    import.go_on();
    assert_has(&import.ends_with(Some(1)), "1 keys differ:\n  foreign in database 0");
    assert_eq!(pair.node("MGET kept deleted foreign"), "1 nil 1");
}

#[test]
fn kvrocks_is_copied_once_its_writers_stop_and_its_own_types_are_named() {
    let scratch = Scratch::new("import-kvrocks");
    let redis = start_redis_like(&kvrocks(&requirements()), &scratch, scratch.path(), &["--log-dir", "stdout"]);
    let pair = Pair { redis, cluster: Plan::new("import-kvrocks-nodes").nodes(1).start(), scratch };
    pair.source(
        "SET s v PXAT 4102444800000; HSET h a 1; RPUSH l a 2; SADD t a; ZADD z 0.1 a; SETBIT b 100 1; SET gone 1; \
         JSON.SET j $ {\"a\":[1,2.5,1.0,1e30,\"é\"]}; XADD x 1-1 f v; XADD x 1-2 f w; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >",
    );
    let mut import = pair.import(&[&pair.url()]);
    import.wait_for("following");
    import.go_on();
    import.wait_for("stop the writers");
    pair.source("DEL gone; RPUSH l c; XACK x g 1-1");
    import.go_on();
    import.wait_for("ready: the writers have stopped");
    import.go_on();
    assert_has(&import.ends_with(Some(0)), "both sides are equal");
    let reads = "GET s; PEXPIRETIME s; HGETALL h; LRANGE l 0 -1; SMEMBERS t; GETBIT b 100; EXISTS gone; JSON.GET j $.a[1]; XRANGE x - +; XPENDING x g";
    assert_eq!(pair.node(&format!("{reads}; ZSCORE z a; DBSIZE")), pair.source(reads) + " 0.1 8");

    pair.source("PFADD counted a");
    let mut import = pair.import(&[&pair.url(), "--existing", "delete"]);
    assert_has(&import.wait_for("refused: RESTORE counted"), "hyperloglog");
    import.wait_for("following");
    import.go_on();
    import.wait_for("stop the writers");
    import.go_on();
    import.wait_for("not ready: 1 keys differ");
    pair.source("SET late 1");
    assert_has(&import.ends_with(Some(1)), "the source has accepted writes again");
}

#[test]
fn all_primaries_of_a_redis_cluster_are_scanned() {
    let source = RedisCluster::start("scan", redis8_server(&requirements()));
    let cluster = Plan::new("import-scan-cluster").nodes(1).start();
    let set = |value: u8| {
        ["b", "c", "a"].iter().enumerate().for_each(|(node, key)| _ = source.call(node, &format!("SET {key} {value}")))
    };
    set(1);
    let mut import = Import::start_with(&[&source.url(0), "--scan"], Stdio::null(), &cluster, cluster.scratch());
    import.wait_for("following");
    set(2);
    import.switch();
    assert_eq!(call(cluster.address(0), "MGET a b c; CONFIG GET cluster-commands"), "2 2 2 cluster-commands yes");

    call(cluster.address(0), "CONFIG SET cluster-commands no");
    let flags = [&source.url(0), "--scan", "--db", "0:1"];
    let mut import = Import::start_with(&flags, Stdio::null(), &cluster, cluster.scratch());
    assert_has(&import.wait_for("warning: CLUSTER fails here"), "clients in cluster mode cannot connect");
    import.wait_for("following");
    import.go_on();
    import.wait_for("ready");
    import.go_on();
    assert_has(&import.ends_with(Some(1)), "--skip-settings");
}
