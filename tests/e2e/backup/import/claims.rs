//! An import begins only in a cluster that it may fill, and never ends well after another one has come between.

use std::io::Write;
use std::process::{Command, Stdio};

use dstore_testkit::cluster::Plan;
use dstore_testkit::process::{SMALL, dstore_program, run_to_end, until};
use dstore_testkit::scratch::Scratch;

use super::{Import, Pair, assert_has, call};

/// A dump with the key `k`, and its end.
const DUMP: [&[u8]; 2] = [b"REDIS0011\xFE\0\0\x01k\x04file", b"\xFF\0\0\0\0\0\0\0\0"];

#[test]
fn a_node_without_the_range_knows_at_once_whether_the_cluster_is_empty() {
    let flags = ["--replicas", "1", "--placement-paused", "true"];
    let mut cluster = Plan::new("import-empty").nodes(1).flags(&SMALL).flags(&flags).in_memory().start();
    // A new node gets a replica of the first range while that is the only one.
    dstore_testkit::ranges::split(cluster.address(0), "b");
    let joined = cluster.join(0);
    let node = cluster.address(joined);
    let import = || {
        let mut command = Command::new(dstore_program());
        run_to_end(command.args(["import", "-", "--connect", &node.to_string()]), &DUMP.concat())
    };
    // INFO lags behind each of these writes for a moment.
    for _ in 0..2 {
        until("INFO has no key", || (!call(node, "INFO keyspace").contains("db0")).then_some(()));
        call(node, "SET k own");
        assert_has(&String::from_utf8_lossy(&import().stderr), "the cluster has keys already");
        assert_eq!(call(node, "GET k"), "own");
        until("INFO has the key", || call(node, "INFO keyspace").contains("db0").then_some(()));
        call(node, "FLUSHALL");
        let output = import();
        assert!(output.status.success(), "{output:?}");
        call(node, "FLUSHALL");
    }
}

/// Starts an import of a dump whose end does not come yet.
fn begin_loading(pair: &Pair, scratch: &Scratch) -> Import {
    let mut import = Import::start_with(&["-", "--existing", "delete"], Stdio::piped(), &pair.cluster, scratch);
    import.process.stdin.as_mut().unwrap().write_all(DUMP[0]).unwrap();
    import.wait_for("loading");
    import
}

fn end_loading(mut import: Import, code: i32) -> String {
    import.process.stdin.take().unwrap().write_all(DUMP[1]).unwrap();
    import.ends_with(Some(code))
}

#[test]
fn a_second_import_is_refused_while_one_runs() {
    let (pair, scratch) = (Pair::new("second", &[], &SMALL), Scratch::new("import-second-other"));
    let import = pair.follow();
    let second = Import::start_with(&[&pair.url(), "--existing", "keep"], Stdio::null(), &pair.cluster, &scratch);
    assert_has(&second.ends_with(Some(1)), "another import into this cluster is running");
    pair.wait_applied();
    import.switch();
    pair.compare();
}

#[test]
fn an_import_whose_keys_another_has_deleted_fails() {
    let (pair, scratch) = (Pair::new("overtaken", &[], &SMALL), Scratch::new("import-overtaken-other"));
    // Without this right, the imports cannot see each other.
    pair.node("ACL SETUSER default -subscribe");
    let first = begin_loading(&pair, &pair.scratch);
    until("the key is loaded", || (pair.node("GET k") == "file").then_some(()));
    let second = begin_loading(&pair, &scratch);
    assert_has(&end_loading(first, 1), "another import writes to the same cluster");
    end_loading(second, 0);
    assert_eq!(pair.node("KEYS *"), "k");
}
