//! "ready" is printed only while it is true.

use std::process::Command;

use dstore_testkit::process::{SMALL, Server, Signal, run, until};
use dstore_testkit::python::redis8_server;

use super::{Pair, assert_has, call, requirements, start_redis8};

#[test]
fn a_replica_is_never_ready_and_its_primary_continues_the_import() {
    let pair = Pair::new("replica", &[], &[]);
    let replica = start_redis8(&pair.scratch, "replica", &["--replicaof", "127.0.0.1", &pair.redis.port()]);
    pair.source("SET early 1 EX 3600; WAIT 1 0");
    until("the replica follows", || {
        call(replica.address(), "INFO replication").contains("link_status:up").then_some(())
    });
    let mut import = pair.import(&[&format!("redis://{}", replica.address())]);
    import.wait_for("following");
    import.go_on();
    assert_has(&import.wait_for("not ready: the source is a replica"), &pair.redis.address().to_string());
    import.go_on();
    assert!(!import.ends_with(Some(1)).contains("\nready"));
    pair.source("SET late 1");
    assert_has(&pair.follow().switch(), "continuing");
    pair.compare();
}

#[test]
fn no_writes_are_held_back_while_sentinel_watches() {
    let pair = Pair::new("sentinel", &[], &[]);
    let (file, port) = (pair.file("sentinel.conf"), pair.redis.port());
    let settings = format!(
        "port 0\nunixsocket socket\nsentinel monitor main 127.0.0.1 {port} 1\nsentinel down-after-milliseconds main 5000\n"
    );
    std::fs::write(&file, settings).unwrap();
    let mut command = Command::new(redis8_server(&requirements()));
    command.args([&file, "--sentinel"]).current_dir(pair.file(""));
    let is_ready = |line: &str| line.contains("+monitor").then_some(pair.redis.address());
    let _sentinel = Server::start(command, &pair.scratch, "sentinel.stderr", is_ready).unwrap();
    until("Sentinel watches", || pair.source("PUBSUB CHANNELS").contains("sentinel").then_some(()));
    let mut import = pair.follow();
    import.go_on();
    import.wait_for("not ready: Sentinel watches the source");
    pair.wait_applied();
    run(Command::new("redis-cli").args(["-s", "socket", "SENTINEL", "REMOVE", "main"]).current_dir(pair.file("")), b"");
    import.wait_for("ready");
    import.go_on();
    import.ends_with(Some(0));
    pair.compare();
}

#[test]
fn a_write_after_ready_fails_the_import() {
    let pair = Pair::new("lapse", &[], &[]);
    let mut import = pair.follow();
    import.go_on();
    import.wait_for("ready");
    import.signal(Signal::STOP);
    pair.source("CLIENT KILL TYPE normal; CLIENT UNPAUSE; SET late 1");
    import.go_on();
    import.signal(Signal::CONT);
    let output = import.ends_with(Some(1));
    assert_has(&output, "SET late");
    assert!(!output.contains("equal"), "{output}");
}

#[test]
fn a_source_that_is_cut_off_after_ready_fails_the_import_and_is_compared_again() {
    let pair = Pair::new("cut-off", &["--unixsocket", "socket"], &[]);
    let mut import = pair.follow();
    import.go_on();
    import.wait_for("ready");
    let by_socket = |words: &str| {
        run(Command::new("redis-cli").args(["-s", "socket"]).args(words.split(' ')).current_dir(pair.file("")), b"")
    };
    // The source goes on, but refuses connections as a broken tunnel does.
    by_socket("CONFIG SET port 0");
    by_socket("CLIENT KILL TYPE normal");
    assert_has(&import.ends_with(Some(1)), "the source is unreachable");
    for words in ["CLIENT UNPAUSE", "SET late 1", &format!("CONFIG SET port {}", pair.redis.port())] {
        by_socket(words);
    }
    let mut import = pair.import(&[&pair.url()]);
    import.wait_for("following");
    import.switch();
    assert_eq!(pair.node("GET late"), "1");
}

#[test]
fn the_source_may_be_stopped_after_ready() {
    let mut pair = Pair::new("stopped", &[], &[]);
    let mut import = pair.import(&[&pair.url(), "--allow-unreachable-source"]);
    import.wait_for("following");
    import.go_on();
    import.wait_for("ready");
    pair.redis.kill();
    let output = import.ends_with(Some(0));
    assert_has(&output, "both sides are equal");
    assert_has(&output, "the source is unreachable");
    assert_has(&output, "stop the source now");
}

#[test]
fn nothing_is_loaded_again_after_ready() {
    let pair = Pair::new("again", &[], &[]);
    let mut import = pair.follow();
    import.go_on();
    import.wait_for("ready");
    drop(import);
    pair.node("MSET anything newer own 1");
    // It has another history, as a restarted source does.
    let other = start_redis8(&pair.scratch, "other", &[]);
    call(other.address(), "SET anything older; SAVE");
    let url = format!("redis://{}", other.address());
    let dump = pair.file("../other/dump.rdb");
    for (source, existing) in [(url.as_str(), "delete"), (url.as_str(), "keep"), (dump.as_str(), "delete")] {
        let output = pair.import(&[source, "--existing", existing]).ends_with(Some(1));
        assert_has(&output, "To begin anew, delete the key dstore:import");
        assert_eq!(pair.node("MGET anything own"), "newer 1");
    }
    pair.node("DEL dstore:import");
    let mut import = pair.import(&[&url, "--existing", "delete"]);
    import.wait_for("following");
    import.switch();
    assert_eq!(pair.node("MGET anything own"), "older nil");
}

#[test]
fn an_import_that_was_never_ready_still_repairs() {
    let pair = Pair::new("unready", &[], &[]);
    let mut import = pair.follow();
    pair.node("SET foreign 1");
    import.go_on();
    import.wait_for("not ready: 1 keys differ");
    drop(import);
    pair.source("CLIENT UNPAUSE");
    pair.node("DEL foreign; SET anything other");
    let mut import = pair.import(&[&pair.url(), "--existing", "keep"]);
    import.wait_for("continuing");
    let output = import.switch();
    assert_has(&output, "repaired: anything in");
    // The cluster began empty, so it has kept no keys.
    assert_has(&output, "both sides are equal");
}

#[test]
fn a_continued_import_remembers_refusals() {
    let pair = Pair::new("remembered", &["--databases", "32"], &[]);
    let import = pair.follow();
    pair.source("SWAPDB 1 20");
    pair.wait_applied();
    // The refusal is stored before the next transaction.
    pair.wait_applied();
    drop(import);
    let mut import = pair.import(&[&pair.url()]);
    import.wait_for("continuing");
    import.go_on();
    import.wait_for("not ready: 1 commands were refused");
    import.go_on();
    import.ends_with(Some(1));
}

#[test]
fn refused_commands_are_shown_at_once_and_their_keys_repaired() {
    let pair = Pair::new("refused", &[], &[]);
    pair.source("RPUSH list a; SET lost 1; SET timed 1 EX 3600; XADD x 1-1 f v; XADD x 2-1 f v; XGROUP CREATE x g 0");
    let mut import = pair.follow();
    pair.node("SET list other; DEL lost; PERSIST timed");
    pair.source("RPUSH list b; XREADGROUP GROUP g c STREAMS x >; XNACK x g SILENT IDS 1 1-1");
    import.wait_for("refused: RPUSH list: WRONGTYPE");
    let output = import.switch();
    ["list", "lost", "timed"].iter().for_each(|key| assert_has(&output, &format!("repaired: {key} in")));
    assert_has(&output, "both sides are equal");
    pair.compare();
}

#[test]
fn keys_that_cannot_be_repaired_are_listed() {
    let pair = Pair::new("listed", &[], &SMALL);
    let mut import = pair.follow();
    pair.node("SET foreign 1");
    pair.source(&format!("SET long {0}; SET other {0}", "x".repeat(2 << 20)));
    assert_has(&import.wait_for("refused: SET long"), "--value-bytes-max");
    import.go_on();
    import.wait_for("not ready: 3 keys differ");
    import.go_on();
    assert_has(&import.ends_with(Some(1)), "foreign in database 0: only in the cluster");
    assert_eq!(pair.node("GET foreign"), "1");
}

#[test]
fn kept_keys_are_no_difference_and_still_expire() {
    let pair = Pair::new("kept", &[], &[]);
    pair.node("SET own 1");
    pair.source("SET key 1 EX 3600");
    let mut import = pair.import(&[&pair.url(), "--existing", "keep"]);
    import.wait_for("following");
    pair.node("SET lock 1 PX 1");
    until("the lock expires", || (pair.node("GET lock") == "nil").then_some(()));
    assert_has(&import.switch(), "the cluster has all keys of the source");
    assert_eq!(pair.node("MGET own key"), "1 1");
}

#[test]
fn users_that_are_not_copied_are_named() {
    let pair = Pair::new("users", &[], &[]);
    pair.source("ACL SETUSER alice on >secret ~* +get");
    let mut import = pair.follow();
    import.go_on();
    import.wait_for("ready");
    import.go_on();
    let output = import.ends_with(Some(1));
    assert_has(&output, "--skip-users accepts that");
    assert_has(&output, "not copied: 1 ACL users of the source (alice)");
    assert!(!output.contains("has everything"), "{output}");
}
