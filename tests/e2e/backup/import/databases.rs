//! A Redis with more than 16 databases, on its way through a cluster: import, splits and merges, restart, backup, undo and export.

use dstore_testkit::ranges::{command, split};

use super::*;

const READS: &str = "GET k; SELECT 16; GET k; SELECT 40; MGET a z; PEXPIRETIME z; SELECT 63; HGET h f";
const REPLIES: &str = "0 OK 16 OK first last 4102444800000 OK v";

#[test]
fn further_databases_are_imported_split_backed_up_and_exported() {
    let mut pair = Pair::new("databases", &["--databases", "64"], &[]);
    pair.source("SET k 0; SELECT 16; SET k 16; SELECT 40; SET a first; SET z last PXAT 4102444800000");
    let import = pair.follow();
    pair.source("SELECT 63; HSET h f v; SELECT 0; DEL anything");
    assert_has(&import.switch(), "the source has 64 databases");
    assert_eq!(pair.node("CONFIG GET databases"), "databases 64");
    assert_eq!(pair.node(READS), REPLIES);

    let address = pair.cluster.address(0);
    let keyspace = || {
        Vec::from_iter(
            call(address, "INFO keyspace").lines().filter_map(|line| Some(line.split_once(",avg")?.0.to_owned())),
        )
    };
    let counts = ["db0:keys=1,expires=0", "db16:keys=1,expires=0", "db40:keys=2,expires=1", "db63:keys=1,expires=0"];
    split(address, "m");
    for (change, db) in [("split", "40"), ("split", "50"), ("merge", "50")] {
        run(&mut command(&[address], &[change, "m", "--db", db]), b"");
        until("the counts are right", || (keyspace() == counts).then_some(()));
    }
    pair.cluster.kill(0);
    pair.cluster.restart(0);
    until("the node serves", || (keyspace() == counts).then_some(()));
    assert_eq!(pair.node(READS), REPLIES);

    let tool = |args: &[&str]| {
        let mut command = Command::new(dstore_program());
        run(command.args(args).args(["--connect", &address.to_string()]).current_dir(pair.scratch.path()), b"")
    };
    tool(&["backup", "backups"]);
    assert_has(&tool(&["export", "dump.rdb"]), "the server needs `databases 64` or more");
    for restore in [&["undo", "backups", "--at", "2"][..], &["import", "dump.rdb"]] {
        assert_eq!(pair.node("FLUSHALL; SELECT 40; DBSIZE; SELECT 63; DBSIZE"), "OK OK 0 OK 0");
        tool(restore);
        assert_eq!(pair.node(READS), REPLIES, "{restore:?}");
    }
    let spare = Plan::new("databases-spare").nodes(1).start();
    let undo_on_spare = |flags: &[&str]| {
        let mut command = Command::new(dstore_program());
        command.args(["undo", "backups", "--at", "2", "--other-cluster", "--connect", &spare.address(0).to_string()]);
        command.args(flags).current_dir(pair.scratch.path()).output().unwrap()
    };
    let refused = undo_on_spare(&[]);
    assert_eq!(refused.status.code(), Some(1));
    assert_has(&String::from_utf8_lossy(&refused.stderr), "CONFIG SET databases 64 adds it");
    assert_eq!(call(spare.address(0), "DBSIZE"), "0");
    assert!(undo_on_spare(&["--definition", "setting:databases"]).status.success());
    let resumed = undo_on_spare(&[]);
    assert!(resumed.status.success());
    assert_has(&String::from_utf8_lossy(&resumed.stdout), "when an unfinished run of this undo began");
    assert_eq!(call(spare.address(0), READS), REPLIES);

    pair.source("FLUSHALL");
    tool(&["export", &pair.url()]);
    assert_eq!(pair.source(READS), REPLIES);
}
