//! Losses that a comparison could take for equality. A relay makes Redis 8.8 send what only other servers would.

use dstore_testkit::client::pack;

use super::export::relay;
use super::round_trip::export;
use super::*;

/// The URL of a relay to the source that replaces some bytes by as many others.
fn source_replacing(pair: &Pair, old: Vec<u8>, new: Vec<u8>) -> String {
    assert_eq!(old.len(), new.len());
    let address = relay(pair.redis.address(), move |bytes| {
        if let Some(at) = bytes.windows(old.len()).position(|window| window == old) {
            bytes[at..at + new.len()].copy_from_slice(&new);
        }
    });
    format!("redis://{address}")
}

/// Starts an import, which finds `command` in the replication stream in place of a SET of the key `pad`.
fn replicate(pair: &Pair, command: &str, flags: &[&str]) -> Import {
    let packed = |line: &str| {
        let mut request = Vec::new();
        pack(&mut request, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
        request
    };
    let sets = (1..100).map(|len| format!("SET pad {}", "x".repeat(len)));
    let set = sets.into_iter().find(|set| packed(set).len() == packed(command).len()).unwrap();
    let url = source_replacing(pair, packed(&set), packed(command));
    let mut import = pair.import(&[&[url.as_str(), "--match", "a:*", "--pause", "all"][..], flags].concat());
    import.wait_for("comparing");
    import.wait_for("following");
    pair.source(&set);
    import.wait_for("refused:");
    import
}

/// Takes the last steps of an import that must fail. `result` begins the line in between.
fn fail_switch(mut import: Import, result: &str) -> String {
    import.go_on();
    import.wait_for(result);
    import.go_on();
    import.ends_with(Some(1))
}

#[test]
fn an_unknown_command_that_gives_a_member_a_deadline_is_not_repaired_by_a_copy() {
    let pair = Pair::new("loss-command", &[], &[]);
    pair.source("SADD a:set member");
    let import = replicate(&pair, "EXPIREMEMBER a:set member 100", &[]);
    assert_has(&fail_switch(import, "not ready: 1 commands were refused"), "EXPIREMEMBER a:set");
}

#[test]
fn a_dump_whose_members_have_deadlines_does_not_equal_a_set_without_them() {
    let pair = Pair::new("loss-dump", &["--rdbcompression", "no"], &[]);
    let member = "m".repeat(64);
    pair.source(&format!("SADD set {member}"));
    let dump = Client::connect(pair.redis.address(), PATIENCE).unwrap().call(&[b"DUMP", b"set"]).unwrap();
    let Reply::Bulk(plain) = dump else { panic!("{dump:?}") };
    let mut with_deadline = [&b"\x23\0\0\0\0\0\x04\0\0\x01\x01\x40\x40"[..], member.as_bytes()].concat();
    dstore_rdb::seal_payload(&mut with_deadline, 17);
    let mut import = pair.import(&[&source_replacing(&pair, plain, with_deadline)]);
    import.wait_for("following");
    assert_has(&fail_switch(import, "not ready: 1 keys differ"), "set in database 0");
}

#[test]
fn a_rule_from_a_series_that_is_not_selected_is_named() {
    let pair = Pair::new("loss-rule", &[], &[]);
    pair.source("SET a:key 1");
    let import = replicate(&pair, "TS.CREATERULE samples a:sums AGGREGATION sum 10", &[]);
    assert_has(&fail_switch(import, "ready"), "a rule fills a selected series from one that is not selected");

    pair.node("TS.CREATE samples; TS.CREATE sums; TS.CREATERULE samples sums AGGREGATION sum 10");
    export(&pair, "out", &[], 0);
    let file = pair.scratch.path().join("out/dump.rdb").display().to_string();
    assert_has(&pair.import(&[&file, "--db", "0:1", "--match", "sums"]).ends_with(Some(1)), "Select both");
    pair.import(&[&file, "--db", "0:2", "--match", "s*"]).ends_with(Some(0));
}

#[test]
fn a_selected_database_is_scanned_although_info_does_not_list_it() {
    let pair = Pair::new("loss-database", &[], &[]);
    pair.source("SELECT 3; SET key 1");
    let mut import = pair.import(&[&source_replacing(&pair, b"db3:".into(), b"#   ".into()), "--scan", "--db", "3"]);
    import.wait_for("following");
    import.switch();
    assert_eq!(pair.node("SELECT 3; GET key"), "OK 1");
}

#[test]
fn an_unknown_field_of_a_file_is_named() {
    let pair = Pair::new("loss-field", &[], &[]);
    let rdb = b"REDIS0011\xFA\x09redis-ver\x017\xFA\x05novel\x01x\0\x01k\x01v\xFF\0\0\0\0\0\0\0\0";
    std::fs::write(pair.file("file"), rdb).unwrap();
    let output = pair.import(&[&pair.file("file")]).ends_with(Some(0));
    assert_has(&output, "the RDB has the unknown field novel");
    assert_eq!(output.matches("unknown field").count(), 1, "{output}");
}
