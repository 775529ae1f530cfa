//! Files: append-only ones in every form, dumps of Redis 8.8, and damaged ones.

use std::fs::{self, File};
use std::io::Write;
use std::process::{Command, Stdio};

use dstore_testkit::cluster::write_secret;
use dstore_testkit::process::{SMALL, run, until};

use super::{Import, Pair, assert_has};

fn import(pair: &Pair, name: &str, code: i32) -> String {
    pair.import(&[&pair.file(name), "--existing", "delete"]).ends_with(Some(code))
}

#[test]
fn append_only_files_are_replayed_to_their_end() {
    let pair =
        Pair::new("aof", &["--appendonly", "yes", "--appendfsync", "always", "--aof-timestamp-enabled", "yes"], &[]);
    let rewrite = || {
        pair.source("BGREWRITEAOF");
        until("the file is rewritten", || {
            pair.source("INFO persistence").contains("aof_rewrite_in_progress:0").then_some(())
        });
    };
    pair.source(
        "SET balance old; XADD x 1-1 f v; XADD x 2-1 f v; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >",
    );
    rewrite();
    pair.source(
        "SET balance new; SET later 1; XNACK x g FAIL IDS 1 1-1; XNACK x g FATAL IDS 1 2-1; SELECT 1; MULTI; SET session v PX 100; \
         HSETEX h PX 100 FIELDS 2 a 1 b 2; SET gone 1 PX 100; INCR gone; EXPIRE session 3600; HPERSIST h FIELDS 1 a; EXEC",
    );
    until("the first deadlines have passed", || (pair.source("SELECT 1; GET gone") == "OK nil").then_some(()));
    let parts = ["base.rdb", "incr.aof"].map(|part| format!("appendonlydir/appendonly.aof.2.{part}"));
    let whole = parts.each_ref().map(|part| fs::read(pair.file(part)).unwrap()).concat();
    fs::write(pair.file("whole.aof"), &whole).unwrap();
    run(Command::new("gzip").args(["--keep", &pair.file("whole.aof")]), b"");
    let check =
        || assert_eq!(pair.node("MGET balance later; SELECT 1; MGET session gone; HGETALL h"), "new 1 OK v nil a 1");
    for name in ["whole.aof", "whole.aof.gz", &parts[0], "appendonlydir"] {
        import(&pair, name, 0);
        check();
    }
    let input = File::open(pair.file("whole.aof")).unwrap().into();
    Import::start_with(&["-", "--existing", "delete"], input, &pair.cluster, &pair.scratch).ends_with(Some(0));
    pair.compare();
    for end in ["*3\r\n$3\r\nSET\r\n", "*1\r\n$5\r\nMULTI\r\n*2\r\n$3\r\nDEL\r\n$7\r\nsession\r\n"] {
        fs::write(pair.file("cut.aof"), [&whole, end.as_bytes()].concat()).unwrap();
        assert_has(&import(&pair, "cut.aof", 1), "cut off");
        check();
    }
    pair.compare();
    pair.source("CONFIG SET aof-use-rdb-preamble no");
    rewrite();
    import(&pair, "appendonlydir", 0);
    pair.compare();
}

#[test]
fn a_lone_part_without_a_manifest_does_not_pass_for_the_whole() {
    let pair = Pair::new("lone", &[], &[]);
    pair.source("SET early 1; SAVE");
    fs::copy(pair.file("dump.rdb"), pair.file("one.aof.1.base.rdb")).unwrap();
    assert_has(&import(&pair, "one.aof.1.base.rdb", 1), "is missing, and no increment is beside this base");
    fs::write(pair.file("other.aof.1.incr.aof"), "*2\r\n$4\r\nINCR\r\n$4\r\nlate\r\n").unwrap();
    assert_has(&import(&pair, "other.aof.1.incr.aof", 1), "not one base with its increments");
    assert_eq!(pair.node("MGET early late"), "1 nil");
}

#[test]
fn keys_that_may_be_outdated_or_evicted_need_their_flags() {
    let pair = Pair::new("doubts", &[], &[]);
    pair.source("SET key 1; SAVE");
    fs::write(pair.file("appendonly.aof"), "").unwrap();
    assert_has(&import(&pair, "dump.rdb", 1), "may have later writes");
    pair.node("FLUSHALL; CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru");
    let flags = [&pair.file("dump.rdb"), "--allow-outdated", "--allow-eviction"];
    assert_has(&pair.import(&flags[..2]).ends_with(Some(1)), "add --allow-eviction");
    assert_eq!(pair.node("DBSIZE"), "0");
    assert_has(&pair.import(&flags).ends_with(Some(0)), "accepted with --allow-outdated");
    assert_eq!(pair.node("GET key"), "1");
}

#[test]
fn a_deadline_in_the_preamble_is_renewed_by_a_command() {
    let pair = Pair::new("preamble", &[], &[]);
    // A string, and hashes of the types 22 and 23: all expire at 5 ms.
    let rdb: &[u8] = b"REDIS0012\xFE\0\xFC\x05\0\0\0\0\0\0\0\0\x01k\x01v\x16\x01h\x02\x05\x01f\x01v\x05\x01g\x01v\
        \x17\x01p\x0F\x0F\0\0\0\x03\0\x81f\x02\x81v\x02\x05\x01\xFF\xFF\0\0\0\0\0\0\0\0";
    let mut file = rdb.to_vec();
    for command in ["PERSIST k", "HPERSIST h FIELDS 1 f", "HPERSIST p FIELDS 1 f"] {
        dstore_testkit::client::pack(&mut file, &command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    }
    for (content, expected) in [(&file[..], "v v nil v"), (rdb, "nil nil nil nil")] {
        fs::write(pair.file("file"), content).unwrap();
        import(&pair, "file", 0);
        assert_eq!(pair.node("GET k; HMGET h f g; HGET p f"), expected);
    }
}

#[test]
fn an_entry_that_was_handed_back_stays_pending() {
    let pair = Pair::new("nack", &[], &[]);
    pair.source("XADD x 1-1 f v; XADD x 2-1 f v; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >; XNACK x g FAIL IDS 1 1-1; SAVE");
    import(&pair, "dump.rdb", 0);
    assert!(pair.node("XPENDING x g").starts_with("2 1-1 2-1"));
    pair.compare();
    assert_eq!(pair.node("XAUTOCLAIM x g other 3600000 0 JUSTID"), "0-0 1-1 ");
}

#[test]
fn arrays_keep_their_indexes_and_cursors() {
    let pair = Pair::new("types", &[], &[]);
    pair.source("ARSET array 100000 short 12 1.5 a-much-longer-string; ARINSERT ring a -5; SELECT 1; SET k v; SAVE");
    import(&pair, "dump.rdb", 0);
    assert_eq!(pair.node("ARGETRANGE array 99999 100003; ARNEXT ring"), "nil short 12 1.5 a-much-longer-string 2");
    pair.compare();
}

#[test]
fn values_of_other_types_are_named_and_skipped() {
    let pair = Pair::new("other-types", &[], &[]);
    // The value of a module with one integer, and a string in database 1.
    let file = b"REDIS0011\xFE\0\x07\x05gauge\x81\0\0\0\0\0\0\0\0\x02\x07\0\xFE\x01\0\x01k\x01v\xFF\0\0\0\0\0\0\0\0";
    fs::write(pair.file("file"), file).unwrap();
    assert_has(&import(&pair, "file", 1), "gauge: the cluster has no values of the type AAAAAAAAA\n");
    assert_eq!(pair.node("DBSIZE; SELECT 1; GET k"), "0 OK v");
}

#[test]
fn files_and_payloads_of_later_versions_load() {
    let pair = Pair::new("later", &[], &SMALL);
    // A template with two hashes, of which one is written in pieces; a bitmap; and a set in which no member expires.
    let long = [&b"\x80\0\x09\0\0"[..], &[b'x'; 9 << 16]].concat();
    let rdb = [
        &b"REDIS0017\xF2\0\x02\x01a\x01b\xFE\0\0\x01k\x01v\x20\x01h\0\x01x\x01y\x20\x05large\0"[..],
        &long,
        b"\x01z\x21\x04bits\x02\x1E\x01\0\0\0\0\0\0\0\0\0\0\0\x3A\x30\0\0\x01\0\0\0\0\0\0\0\x10\0\0\0\x09\0",
        b"\x23\x01s\0\0\0\0\0\0\0\0\x01\0\x01m\xFF\0\0\0\0\0\0\0\0",
    ];
    let mut file = rdb.concat();
    let mut payload = b"\x1F\x01\x01\x01f\x01w".to_vec();
    dstore_rdb::seal_payload(&mut payload, 15);
    dstore_testkit::client::pack(&mut file, &[&b"RESTORE"[..], b"restored", b"0", &payload]);
    fs::write(pair.file("file"), file).unwrap();
    import(&pair, "file", 0);
    assert_eq!(pair.node("GET k; HMGET h a b; HSTRLEN large a; HGET large b; HGET restored f"), "v x y 589824 z w");
    assert_eq!(pair.node("BITPOS bits 1; STRLEN bits; SMEMBERS s"), "9 2 m");
}

#[test]
fn what_the_cluster_cannot_keep_of_a_key_is_named() {
    let pair = Pair::new("omitted", &[], &[]);
    let series = dstore_rdb::ModuleWriter::new(dstore_rdb::ModuleName::TIME_SERIES, 4).finish();
    let keydb = b"REDIS0009\x04\x01a\x01\x01f\x01v\xFA\x13keydb-subexpire-key\x01f\xFA\x14keydb-subexpire-when\xC0\x05";
    for (start, cause, count) in [
        (&keydb[..], "a in database 0: the cluster cannot keep the deadlines that KeyDB", "2"),
        (
            b"REDIS0017\x23\x01a\x05\0\0\0\0\0\0\0\x01\x01\x01m",
            "a in database 0: the cluster cannot keep the deadlines of its",
            "2",
        ),
        (b"REDIS0017\xF1\0\x01a\x01v", "a in database 0: the cluster cannot keep its protection from eviction", "2"),
        (b"REDIS0017\x24\x01a\x05", "RESTORE a: the cluster has no values of the type GCRA", "1"),
        (
            b"REDIS0016\x21\x01a\x81\0\0\x01\0\0\0\0\0\x08\0\0\0\0\0\0\0\0",
            "RESTORE a: it is a bitmap that is longer",
            "1",
        ),
        (
            &[b"REDIS0009\x07\x01a", &series[..]].concat(),
            "version 4 of TSDB-TYPE (RedisTimeSeries 1.6 or earlier)",
            "1",
        ),
    ] {
        fs::write(pair.file("file"), [start, b"\0\x01k\x01v\xFF\0\0\0\0\0\0\0\0"].concat()).unwrap();
        assert_has(&import(&pair, "file", 1), cause);
        assert_eq!(pair.node("EXISTS a k"), count);
    }
}

#[test]
fn hostile_lengths_are_refused_before_their_bytes_come() {
    let pair = Pair::new("hostile", &[], &["--value-bytes-max", "64MiB"]);
    for (start, error) in [
        (&b"REDIS0011\0\x01k\x80\x1F\0\0\0"[..], "--value-bytes-max"),
        (b"REDIS0011\0\x01k\xC3\x10\x80\x1F\0\0\0", "--value-bytes-max"),
        (b"REDIS0011\0\x81\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF", "longer than allowed"),
        (b"*2\r\n$3\r\nDEL\r\n$500000000\r\n", "--value-bytes-max"),
        (b"<html>Not found</html>", "neither an RDB nor"),
    ] {
        let mut import = Import::start_with(&["-"], Stdio::piped(), &pair.cluster, &pair.scratch);
        import.process.stdin.as_mut().unwrap().write_all(start).unwrap();
        assert_has(&import.ends_with(Some(1)), error);
        assert_eq!(pair.node("DBSIZE"), "0");
    }
}

#[test]
fn a_huge_value_passes_through_in_little_memory() {
    let pair = Pair::new("huge", &[], &[]);
    let mut import = Import::start_with(&["-"], Stdio::piped(), &pair.cluster, &pair.scratch);
    let mut input = import.process.stdin.take().unwrap();
    // An array of 200 strings of 1 MiB.
    input.write_all(b"REDIS0014\x1C\x01k\x40\xC8\0").unwrap();
    let element = |index: u8| [&[0x40, index][..], b"\0\x80\0\x10\0\0", &vec![0; 1 << 20]].concat();
    (0..200).for_each(|index| input.write_all(&element(index)).unwrap());
    let status = fs::read_to_string(format!("/proc/{}/status", import.process.id())).unwrap();
    let peak_kib: u64 = status.split("VmHWM:").nth(1).unwrap().split_whitespace().next().unwrap().parse().unwrap();
    assert!(peak_kib < 100 << 10, "{peak_kib} KiB");
    input.write_all(b"\0\x01a\x01v\xFF\0\0\0\0\0\0\0\0").unwrap();
    drop(input);
    import.ends_with(Some(0));
    assert_eq!(pair.node("GET a; ARCOUNT k"), "v 200");
}

#[test]
fn zeros_after_a_dump_are_padding() {
    let pair = Pair::new("padded", &[], &SMALL);
    pair.source("SET k v EX 3600; SAVE");
    run(Command::new("gzip").args(["--keep", &pair.file("dump.rdb")]), b"");
    let pad = |name: &str, block: usize, end: &[u8]| {
        let mut content = fs::read(pair.file(name)).unwrap();
        content.resize((content.len() + 1).next_multiple_of(block), 0);
        fs::write(pair.file("padded"), [&content, end].concat()).unwrap();
    };
    for (name, block) in [("dump.rdb", 1), ("dump.rdb", 512), ("dump.rdb", 1 << 20), ("dump.rdb.gz", 512)] {
        pad(name, block, b"");
        import(&pair, "padded", 0);
        pair.compare();
    }
    pad("dump.rdb", 512, b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n");
    assert_has(&import(&pair, "padded", 1), "damaged");
}

#[test]
fn a_dump_of_a_valkey_that_was_getting_slots_is_loaded_as_incomplete() {
    let pair = Pair::new("getting", &[], &SMALL);
    let rdb = [&b"VALKEY080\xF3\x28"[..], &[b'a'; 40], b"\x01\x05\x7F\xFF\xFE\0\0\x01k\x01v\xFF\0\0\0\0\0\0\0\0"];
    fs::write(pair.file("file"), rdb.concat()).unwrap();
    assert_has(&import(&pair, "file", 1), "slots were moving to this node");
    assert_eq!(pair.node("GET k"), "v");
}

#[test]
fn only_the_keys_and_changes_that_the_cluster_gets_are_counted() {
    let pair = Pair::new("counts", &["--enable-debug-command", "yes"], &SMALL);
    pair.source("DEBUG SET-ACTIVE-EXPIRE 0; SET a 1; SET b 1; SETRANGE huge 2000000 x; SET dstore:import 1");
    pair.source("SET a-old 1 PX 1; SETRANGE a-old-large 700000 x; PEXPIRE a-old-large 1; SAVE");
    pair.node("ACL SETUSER some on >secret +@all ~a* ~huge ~dstore:*");
    let password = write_secret(&pair.scratch, "password", "secret");
    // The end of a packed file cannot be seen beforehand, so commands may follow, and deadlines are postponed.
    run(Command::new("gzip").args(["--keep", &pair.file("dump.rdb")]), b"");
    for (name, existing) in [("dump.rdb", "refuse"), ("dump.rdb", "prefer"), ("dump.rdb.gz", "refuse")] {
        let user = ["--user", "some", "--password-file", password.to_str().unwrap()];
        let output =
            pair.import(&[&[&*pair.file(name), "--existing", existing][..], &user].concat()).ends_with(Some(1));
        assert_has(&output, "\n1 keys loaded, 0 changes applied\n2 keys were not loaded, because they had expired");
        assert_eq!(pair.node("KEYS *; FLUSHALL"), "a OK");
    }
    let mut commands = redis::pipe();
    commands.set("a", "x").incr("a", 1).cmd("MULTI").incr("a", 1).cmd("SHUTDOWN").cmd("EXEC");
    fs::write(pair.file("refused.aof"), commands.get_packed_pipeline()).unwrap();
    assert_has(&import(&pair, "refused.aof", 1), "0 keys loaded, 1 changes applied\n3 commands were refused");
}
