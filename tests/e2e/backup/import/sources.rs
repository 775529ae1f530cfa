//! Sources with large values, few rights, TLS, or no disk.

use std::process::Command;

use dstore_testkit::client::Client;
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{PATIENCE, SMALL, dstore_program, run, start_redis_like};
use dstore_testkit::python::valkey_server;

use super::{Pair, assert_has, requirements};

/// Values of 1.2 MB. The stream has a pending entry whose message is deleted, and one without a consumer.
const FILL: &str = "for i = 1, 300 do
    local text = string.rep('x', 4000) .. i
    redis.call('RPUSH', 'list', text) redis.call('SADD', 'set', text) redis.call('ZADD', 'zset', i / 7, text)
    redis.call('HSET', 'hash', i, text) redis.call('XADD', 'stream', i .. '-1', 'f', text)
end";

#[test]
fn large_values_are_copied_compared_and_repaired_in_pieces() {
    let pair = Pair::new("large", &[], &SMALL);
    Client::connect(pair.redis.address(), PATIENCE).unwrap().call(&[b"EVAL", FILL.as_bytes(), b"0"]).unwrap();
    pair.source(
        "SETRANGE string 1048575 x; EXPIRE string 3600; EXPIRE list 3600; HEXPIRE hash 3600 FIELDS 2 7 250; XGROUP CREATE stream g 0; \
         XREADGROUP GROUP g c COUNT 40 STREAMS stream >; XDEL stream 2-1; XNACK stream g FAIL IDS 1 3-1; XCFGSET stream IDMP-MAXSIZE 7",
    );
    // A refused DUMP is also what a value gets that is too large for one reply.
    pair.node("ACL SETUSER default -dump");
    let import = pair.follow();
    assert!(!import.output.contains("repaired"), "{}", import.output);
    let info = pair.node("XINFO STREAM stream FULL COUNT 1");
    ["nacked-count 1", "idmp-maxsize 7"].iter().for_each(|field| assert_has(&info, field));
    pair.node(
        "LSET list 299 x; SPOP set; ZPOPMAX zset; HPERSIST hash FIELDS 1 250; XACK stream g 39-1; SETRANGE string 9 x",
    );
    // A transaction that is too large for one of the cluster.
    pair.source(&format!("MULTI; {}EXEC", format!("RPUSH queue {}; ", "x".repeat(900_000)).repeat(7)));
    let output = import.switch();
    assert_eq!(output.matches("repaired").count(), 6, "{output}");
    pair.compare();
}

#[test]
fn a_large_array_is_copied_followed_and_repaired_in_pieces() {
    let pair = Pair::new("array", &[], &SMALL);
    let fill = "for i = 1, 30000 do redis.call('ARSET', 'a', i * 7, string.rep('x', i % 300), i, i .. '.5') end";
    Client::connect(pair.redis.address(), PATIENCE).unwrap().call(&[b"EVAL", fill.as_bytes(), b"0"]).unwrap();
    pair.source(
        "ARSET a 18446744073709551614 last; ARSEEK a 18446744073709551615; EXPIRE a 3600; ARRING ring 3 a b c d",
    );
    // A refused DUMP is also what a value gets that is too large for one reply.
    pair.node("ACL SETUSER default -dump");
    let import = pair.follow();
    pair.source("ARDELRANGE a 70 7000; ARMSET a 3 x 9 y; ARRING ring 5 e; ARINSERT log 1 2; ARDEL log 0");
    pair.wait_applied();
    assert!(!import.output.contains("repaired"), "{}", import.output);
    pair.node("ARSEEK a 5");
    let output = import.switch();
    assert_eq!(output.matches("repaired").count(), 1, "{output}");
    pair.node("ACL SETUSER default +dump");
    let reads = "ARINFO a; ARNEXT a; PEXPIRETIME a; ARSCAN a 18446744073709551614 0 LIMIT 9; ARLASTITEMS ring 9";
    assert_eq!(pair.node(reads), pair.source(reads));
    pair.compare();
}

#[test]
fn the_stream_commands_of_redis_8_are_followed_without_repairs() {
    let pair = Pair::new("streams", &[], &[]);
    pair.source("XADD x 1 f v; XADD x 2 f v; XADD x 3 f v; XADD x 4 f v; XCFGSET x IDMP-DURATION 3600; XADD x IDMPAUTO p * f early");
    let import = pair.follow();
    let again = "XADD x IDMPAUTO p * f early; XADD x IDMP p m MAXLEN ~ 99 LIMIT 5 * f v; XADD x IDMPAUTO p * f late";
    pair.source(&format!(
        "{again}; {again}; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >; XNACK x g SILENT IDS 2 4 3; \
         XREADGROUP GROUP g d CLAIM 60000 COUNT 1 STREAMS x >; XACKDEL x g ACKED IDS 1 1; XDELEX x DELREF IDS 1 2"
    ));
    let expected = pair.source(&format!("{again}; XPENDING x g"));
    let output = import.switch();
    assert!(!output.contains("repaired") && !output.contains("refused"), "{output}");
    assert_eq!(pair.node(&format!("{again}; XPENDING x g")), expected);
}

#[test]
fn the_documented_rights_suffice_and_a_missing_one_is_named_first() {
    let pair = Pair::new("rights", &[], &[]);
    pair.source("ACL SETUSER mover on >secret ~* +psync +replconf +ping +info +client +scan +dump +pttl +exists");
    let (url, password) = (format!("redis://mover@{}", pair.redis.address()), pair.file("password"));
    std::fs::write(&password, "secret").unwrap();
    std::fs::set_permissions(&password, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let start = |flags: &[&str]| {
        pair.import(&[&[&url, "--source-password-file", &password, "--existing", "delete"], flags].concat())
    };
    pair.source("SET key v EX 3600");
    let mut import = start(&[]);
    import.wait_for("following");
    import.go_on();
    import.wait_for("ready");
    import.go_on();
    let output = import.ends_with(Some(1));
    assert!(output.contains("both sides are equal") && output.contains("refuses ACL USERS"), "{output}");
    pair.source("ACL SETUSER mover +acl|users");
    pair.node("ACL SETUSER mover");
    pair.source("CLIENT UNPAUSE; SELECT 1; SET other v EX 3600");
    let output = start(&[]).ends_with(Some(1));
    assert!(output.contains("refuses SELECT") && !output.contains("loading"), "{output}");
    let mut import = start(&["--no-compare"]);
    import.wait_for("following");
    import.switch();
    pair.compare();
}

#[test]
fn a_source_that_wants_a_certificate_and_cannot_write_to_its_disk_is_imported() {
    let pair = Pair::new("tls", &[], &[]);
    let certificates = pair.scratch.path().join("certificates");
    run(Command::new(dstore_program()).arg("cert").arg(&certificates), b"");
    let [authority, cert, key, client_cert, client_key] =
        ["ca.crt", "node.crt", "node.key", "client.crt", "client.key"]
            .map(|name| certificates.join(name).display().to_string());
    let port = free_ports(1)[0];
    let mut client = Client::connect(pair.redis.address(), PATIENCE).unwrap();
    let set = ["CONFIG", "SET", "tls-cert-file", &cert, "tls-key-file", &key, "tls-ca-cert-file", &authority];
    client.call(&set.map(str::as_bytes)).unwrap();
    pair.source(&format!("CONFIG SET tls-port {port}; SET key v"));
    std::fs::remove_dir_all(pair.file("")).unwrap();
    let url = format!("rediss://localhost:{port}");
    let mut import = pair.import(&[
        &url,
        "--source-tls-ca-cert-file",
        &authority,
        "--source-tls-cert-file",
        &client_cert,
        "--source-tls-key-file",
        &client_key,
    ]);
    import.wait_for("following");
    pair.wait_applied();
    import.switch();
    pair.compare();
}

#[test]
fn a_valkey_without_a_disk_sends_fields_that_expire() {
    let mut pair = Pair::new("diskless", &[], &SMALL);
    let (directory, flags) = (pair.scratch.directory("valkey"), ["--save", "", "--repl-diskless-sync-delay", "0"]);
    pair.redis = start_redis_like(&valkey_server(&requirements()), &pair.scratch, &directory, &flags);
    pair.source("HSET hash a 1 b 2; HEXPIRE hash 3600 FIELDS 1 a");
    std::fs::remove_dir_all(directory).unwrap();
    let output = pair.follow().switch();
    assert!(!output.contains("repaired"), "{output}");
    pair.compare();
}
