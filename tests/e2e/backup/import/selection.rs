//! Teams that share a server or a cluster, and move one at a time: `--db` and `--match`.

use super::export::{load_library, start_export};
use super::*;

fn sorted_keys(address: SocketAddr, database: u8) -> String {
    let keys = call(address, &format!("SELECT {database}; KEYS *"));
    let mut names = Vec::from_iter(keys.split_whitespace().skip(1));
    names.sort_unstable();
    names.join(" ")
}

/// Takes the steps of a switch without a pause, up to `ready`.
pub(super) fn stop_writers(tool: &mut Import) {
    tool.go_on();
    tool.wait_for("stop the writers");
    tool.go_on();
    tool.wait_for("ready: the writers have stopped");
}

#[test]
fn a_second_team_arrives_in_another_database_and_leaves_while_the_first_writes() {
    let pair = Pair::new("teams", &[], &[]);
    let (source, node) = (pair.redis.address(), pair.cluster.address(0));
    pair.node("SET k first; FT.CREATE first SCHEMA t TEXT");
    load_library(node, "first", 1);
    load_library(source, "second", 2);
    pair.source("SET flushed 1");
    let mut import = pair.import(&[&pair.url(), "--db", "0:2"]);
    import.wait_for("following");
    drop(import);
    assert_has(&pair.import(&[&pair.url(), "--db", "0:3"]).ends_with(Some(1)), "other keys [--db 0:2] was interrupted");
    pair.source("FLUSHALL; SET k second PXAT 4102444800000; RPUSH list a b");
    let mut import = pair.import(&[&pair.url(), "--db", "0:2"]);
    import.wait_for("continuing");
    import.wait_for("following");
    assert_has(&import.switch(), "ready: the source has held back writes");
    let reads = "GET k; PEXPIRETIME k; LRANGE list 0 -1; EXISTS flushed; FCALL second 0";
    assert_eq!(pair.node(&format!("SELECT 2; {reads}")), "OK second 4102444800000 a b 0 2");
    assert_eq!(pair.node("KEYS *; GET k; FT._LIST; FCALL first 0"), "k first first 1");

    let target = start_redis8(&pair.scratch, "target", &[]);
    call(target.address(), "SELECT 2; SET k third");
    load_library(target.address(), "third", 3);
    let mut export = start_export(&pair.cluster, target.address(), &["--follow", "--db", "2:0"]);
    export.wait_for("following");
    pair.node("FLUSHDB; SELECT 2; RPUSH list c; SETRANGE large 5000000 x; SET brief 1 PX 2500");
    export.go_on();
    export.wait_for("ready: the cluster has held back writes");
    pair.node("INCR unpaused");
    // The log tells the expiry from a deletion, so this difference is no lost write.
    call(target.address(), "SET brief moved");
    until("a key expires after ready", || (pair.node("SELECT 2; DBSIZE") == "OK 3").then_some(()));
    export.go_on();
    assert_has(&export.ends_with(Some(0)), "every selected key was compared");
    assert_eq!(call(target.address(), &format!("{reads}; STRLEN large")), "second 4102444800000 a b c 0 2 5000001");
    assert_eq!(call(target.address(), "EXISTS unpaused; FCALL third 0; SELECT 2; GET k"), "0 3 OK third");
}

#[test]
fn keys_are_selected_by_patterns_and_a_late_write_to_them_is_noticed() {
    let pair = Pair::new("patterns", &[], &[]);
    let node = pair.cluster.address(0);
    pair.node("MSET a:old 1 other ours");
    pair.source("MSET a:1 1 a:gone 1 b 2 other theirs x 3; SELECT 1; SET a:2 2; SELECT 0");
    let flags = [&pair.url(), "--db", "0", "--match", "a:*", "--match", "b", "--existing", "delete"];
    assert_has(&pair.import(&flags[..7]).ends_with(Some(1)), "the cluster has keys already");
    let mut import = pair.import(&flags);
    assert!(!import.wait_for("comparing").contains(" of "), "the source does not count the keys of a pattern");
    import.wait_for("following");
    pair.source("MSET a:3 3 y 4; RENAME x a:renamed; RENAME a:gone z; SET a:brief 1 PX 2500");
    stop_writers(&mut import);
    pair.source("INCR unpaused; PUBLISH channel text");
    until("a key expires after ready", || (pair.source("EXISTS a:brief") == "0").then_some(()));
    import.go_on();
    assert_has(&import.ends_with(Some(0)), "every selected key was compared: both sides are equal");
    assert_eq!([0, 1].map(|database| sorted_keys(node, database)), ["a:1 a:3 a:renamed b other", ""]);
    assert_eq!(pair.node("MGET other a:renamed"), "ours 3");

    let mut import = pair.import(&flags);
    import.wait_for("following");
    stop_writers(&mut import);
    pair.source("DEL b");
    assert_has(&import.ends_with(Some(1)), "the cluster lacks them. The first one is DEL b");

    pair.node("DEL dstore:import; SELECT 5; SET a:5 5");
    let mut export = start_export(
        &pair.cluster,
        pair.redis.address(),
        &["--follow", "--db", "0:7", "--match", "a:?", "--pause", "none"],
    );
    export.wait_for("following");
    assert_has(&export.output, "copying: 0 keys");
    stop_writers(&mut export);
    assert_eq!(sorted_keys(pair.redis.address(), 7), "a:1 a:3");
    pair.node("DEL a:3");
    assert_has(&export.ends_with(Some(1)), "the target lacks them. They changed a:3");
}

#[test]
fn an_export_by_pattern_says_that_idle_clients_stay_connected() {
    let pair = Pair::new("idle-clients", &[], &[]);
    pair.node("SET a:1 1");
    let mut export = start_export(&pair.cluster, pair.redis.address(), &["--follow", "--match", "a:*"]);
    export.wait_for("following");
    assert_has(&export.switch(), "ACL SETUSER name off and CLIENT KILL USER name");
}

#[test]
fn an_export_says_that_it_has_selected_no_key() {
    let pair = Pair::new("no-key", &[], &[]);
    pair.node("SET a:1 1");
    let mut export = start_export(&pair.cluster, pair.redis.address(), &["--follow", "--match", "b:*"]);
    export.wait_for("following");
    assert_has(&export.switch(), "warning: --db and --match select no key");
}

#[test]
fn a_team_whose_keys_appear_during_the_import_is_not_paused() {
    let pair = Pair::new("late-team", &[], &[]);
    for flags in [&["--db", "0:1"][..], &["--db", "0:2", "--scan"]] {
        pair.source("FLUSHALL; SET ours 1");
        pair.node("DEL dstore:import");
        let mut import = pair.import(&[&[pair.url().as_str()][..], flags].concat());
        import.wait_for("following");
        pair.source("SELECT 5; SET theirs 1");
        import.go_on();
        import.wait_for("stop the writers");
        import.signal(Signal::TERM);
        import.ends_with(None);
    }
}

#[test]
fn files_are_selected_too_and_what_others_share_is_left_alone() {
    let pair = Pair::new("selected-files", &["--appendonly", "yes"], &[]);
    let node = pair.cluster.address(0);
    pair.node("MSET a:1 1 b:1 2; FT.CREATE a PREFIX 1 a: SCHEMA t TEXT; FT.CREATE b PREFIX 1 b: SCHEMA t TEXT");
    load_library(node, "shared", 1);
    let file = pair.file("part.rdb");
    let mut export = Command::new(dstore_program());
    run(export.args(["export", &file, "--db", "0", "--match", "a:*", "--connect", &node.to_string()]), b"");
    let output = pair.import(&[&file, "--db", "0:4"]).ends_with(Some(1));
    assert_has(&output, "1 commands were refused by the cluster:\n  FT.CREATE a: it may cover selected keys");
    assert_eq!(sorted_keys(node, 4), "a:1");

    pair.source("SET k 1; SELECT 1; SET moved 1; MOVE moved 0; SET unselected 1");
    load_library(pair.redis.address(), "shared", 2);
    let output = pair.import(&[&pair.file("appendonlydir"), "--db", "0:5"]).ends_with(Some(1));
    assert_has(&output, "MOVE moved: it also uses keys that are not selected");
    assert_has(&output, "the cluster has another library of this name");
    assert_eq!((sorted_keys(node, 5), pair.node("FCALL shared 0; DBSIZE")), ("k".to_owned(), "1 2".to_owned()));
}
