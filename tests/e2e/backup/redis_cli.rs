//! `redis-cli --rdb` and `--functions-rdb`, with the real programs of Redis 7.0, Redis 8.8 and Valkey.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use dstore_e2e::connect;
use dstore_testkit::cluster::Plan;
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, PATIENCE, SMALL, Server, run, run_to_end, start_redis_like, until};
use dstore_testkit::python::{redis7_server, redis8_server, requirements, valkey_server};
use dstore_testkit::requests::Random;
use dstore_testkit::scratch::Scratch;
use dstore_testkit::seed::seed;

use crate::backup::ranges::{Bank, CLIENTS, PATIENT, audit, query};
use crate::backup::{FILES, dstore};

const OLD_FILE: &[u8] = &[b'x'; 100_000];
const HANDSHAKE: &str = "REPLCONF rdb-only 1\r\nSYNC\r\n";

/// The programs of Redis 7.0, Redis 8.8 and Valkey.
fn programs() -> [PathBuf; 3] {
    let [redis, valkey] = [redis8_server, valkey_server].map(|server| server(&requirements()));
    [
        redis7_server().with_file_name("redis-cli"),
        redis.with_file_name("redis-cli"),
        valkey.with_file_name("valkey-cli"),
    ]
}

fn cli(program: impl AsRef<Path>, node: SocketAddr, flags: &[&str]) -> Command {
    let mut command = Command::new(program.as_ref());
    command.args(["-p", &node.port().to_string()]).args(flags);
    command
}

/// Starts Redis 8.8 on the `dump.rdb` in a directory.
fn load(scratch: &Scratch, directory: &Path) -> Server {
    let redis = start_redis_like(&redis8_server(&requirements()), scratch, directory, &["--save", ""]);
    until("Redis has loaded the file", || redis::cmd("PING").exec(&mut connect(redis.address())).ok());
    redis
}

/// Asserts that a transfer fails for this reason, and leaves an older file as it is.
fn assert_fails(scratch: &Scratch, node: SocketAddr, flags: &[&str], reason: &str) {
    let file = scratch.path().join("old.rdb");
    fs::write(&file, OLD_FILE).unwrap();
    let Output { status, stderr, .. } = run_to_end(cli("redis-cli", node, flags).arg(&file), b"");
    let said = String::from_utf8_lossy(&stderr);
    assert!(!status.success() && said.contains(reason), "{said}");
    assert!(fs::read(file).unwrap() == OLD_FILE);
}

/// Writes more data than the buffers between a node and a client hold. Returns the last key and its value.
fn fill(node: SocketAddr) -> (String, Vec<u8>) {
    let (mut connection, mut random) = (connect(node), Random(seed()));
    let value: Vec<u8> = (0..1 << 16).flat_map(|_| random.below(u64::MAX).to_le_bytes()).collect();
    (0..24).for_each(|key| redis::cmd("SET").arg(key).arg(&value).exec(&mut connection).unwrap());
    ("23".to_owned(), value)
}

/// Sends requests that end with a SYNC. Returns the connection, and the lines up to the file's header, without keepalives.
fn begin_transfer(node: SocketAddr, requests: &str) -> (BufReader<TcpStream>, Vec<String>) {
    let mut socket = TcpStream::connect(node).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.write_all(requests.as_bytes()).unwrap();
    let (mut reader, mut lines) = (BufReader::new(socket), Vec::new());
    for line in (&mut reader).lines().map(Result::unwrap).filter(|line| !line.is_empty()) {
        let is_header = line.starts_with('$');
        lines.push(line);
        if is_header {
            break;
        }
    }
    (reader, lines)
}

#[test]
fn each_node_of_a_sharded_cluster_sends_one_moment_that_redis_loads() {
    let cluster = Plan::new("cli-rdb").flags(&FILES).flags(&PATIENT).cuts("h,p").start();
    let bank = Bank::open(&cluster);
    until("some transfers", || (bank.done() > 20).then_some(()));
    for (node, program) in programs().iter().enumerate() {
        let directory = cluster.scratch().directory(&format!("redis{node}"));
        fs::write(directory.join("dump.rdb"), OLD_FILE).unwrap();
        let least = bank.done();
        run(cli(program, cluster.address(node), &["--rdb", "dump.rdb"]).current_dir(&directory), b"");
        let most = bank.done() + CLIENTS;
        assert!(fs::read(directory.join("dump.rdb")).unwrap().len() < OLD_FILE.len(), "the old file's end is left");
        let transfers = audit(load(cluster.scratch(), &directory).address());
        assert!((least..=most).contains(&transfers), "{transfers} transfers, not from {least} to {most}");
        assert!(!cluster.data(node).join("rdb-export").exists());
    }
    bank.close();

    let directory = cluster.scratch().directory("functions");
    run(cli("redis-cli", cluster.address(1), &["--functions-rdb", "dump.rdb"]).current_dir(&directory), b"");
    let redis = load(cluster.scratch(), &directory);
    assert_eq!([&["FCALL", "seven", "0"][..], &["DBSIZE"]].map(|words| query::<u64>(redis.address(), words)), [7, 0]);
}

#[test]
fn a_large_file_goes_through_tls_and_io_threads_to_standard_output() {
    let scratch = Scratch::new("cli-rdb-tls");
    let file = |name: &str| scratch.path().join(name).display().to_string();
    run(&mut dstore(&["cert", &file("tls")]), b"");
    let with_tls = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
    let node = Dstore::on(&scratch.directory("data"))
        .flags(&SMALL)
        .flags(&["--listen", "127.0.0.1:0", "--tls-listen", &with_tls.to_string(), "--tls-auth-clients", "no"])
        .flags(&[
            "--tls-cert-file",
            &file("tls/node.crt"),
            "--tls-key-file",
            &file("tls/node.key"),
            "--io-threads",
            "1",
        ]);
    let node = node.start(&scratch).unwrap();
    let (key, value) = fill(node.address());
    let output =
        cli("redis-cli", with_tls, &["--tls", "--cacert", &file("tls/ca.crt"), "--rdb", "-"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let directory = scratch.directory("redis");
    fs::write(directory.join("dump.rdb"), output.stdout).unwrap();
    assert!(query::<Vec<u8>>(load(&scratch, &directory).address(), &["GET", &key]) == value);
}

#[test]
fn a_client_that_stops_reading_or_leaves_holds_up_only_the_next_transfer() {
    let scratch = Scratch::new("cli-rdb-leaves");
    let data = scratch.directory("data");
    let dstore = Dstore::on(&data).flags(&SMALL).flags(&["--output-bytes-high-water", "16KiB"]);
    let mut node = dstore.start(&scratch).unwrap();
    fill(node.address());
    let (stalled, lines) = begin_transfer(node.address(), HANDSHAKE);
    assert!(lines.len() == 2 && lines[1][1..].parse::<u64>().unwrap() > 12 << 20, "{lines:?}");
    query::<()>(node.address(), &["FLUSHALL"]);
    let mut waiting = cli("redis-cli", node.address(), &["--rdb", "-"]);
    let waiting = waiting.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let transfers = || query::<String>(node.address(), &["CLIENT", "LIST"]).matches("cmd=sync").count();
    until("the second client waits", || (transfers() == 2).then_some(()));
    // This one leaves before its turn.
    TcpStream::connect(node.address()).unwrap().write_all(HANDSHAKE.as_bytes()).unwrap();
    let failures = || node.stderr().matches("no complete .rdb file").count();
    until("the third transfer ends", || (failures() == 1).then_some(()));
    drop(stalled);
    let output = waiting.wait_with_output().unwrap();
    assert!(output.status.success() && output.stdout.starts_with(b"REDIS"));
    until("the first transfer has failed too", || (failures() == 2).then_some(()));

    // The file follows the replies to earlier requests, and has their writes.
    let (mut reader, lines) = begin_transfer(node.address(), &format!("SET pipelined 1\r\n{HANDSHAKE}"));
    let mut file = Vec::new();
    reader.read_to_end(&mut file).unwrap();
    assert_eq!(lines, ["+OK", "+OK", &format!("${}", file.len())]);
    assert!(String::from_utf8_lossy(&file).contains("pipelined"));

    node.kill();
    fs::create_dir_all(data.join("rdb-export/backup")).unwrap();
    let _node = dstore.start(&scratch).unwrap();
    assert!(!data.join("rdb-export").exists(), "a start removes what a crash has left");
}

#[test]
fn a_transfer_fails_with_its_cause_rather_than_lack_anything() {
    let scratch = Scratch::new("cli-rdb-fails");
    let data = scratch.directory("data");
    let server = Dstore::on(&data).flags(&FILES).flags(&["--memory-bytes-max", "64MiB"]).start(&scratch).unwrap();
    let node = server.address();
    let send = |line: &str| query::<()>(node, &Vec::from_iter(line.split(' ')));
    let login = ["--user", "backup", "--pass", "secret", "--rdb"];
    for (rules, reason) in [
        ("~* +@all -sync", "no permissions to run the 'sync' command"),
        ("~app:* +sync +replconf", "may not read all of them"),
        ("~* db=0 +sync +replconf", "may not read all of them"),
    ] {
        send(&format!("ACL SETUSER backup reset on >secret {rules}"));
        assert_fails(&scratch, node, &login, reason);
    }
    send("ACL SETUSER backup reset on >secret %R~* +sync +replconf");
    run(cli("redis-cli", node, &login).arg(scratch.path().join("dump.rdb")), b"");

    query::<()>(
        node,
        &["FUNCTION", "LOAD", "#!lua name=odd\nredis.register_function('f', function() return '\\x41' end)"],
    );
    assert_fails(&scratch, node, &["--rdb"], "libraries work DIFFERENTLY");
    assert_fails(&scratch, node, &["--functions-rdb"], "name=odd");
    send("FUNCTION FLUSH");
    send("FT.CREATE bytes SCHEMA v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2");
    assert_fails(&scratch, node, &["--rdb"], "cannot hold FT.CREATE bytes");
    send("FT.DROPINDEX bytes");
    (0..10).for_each(|_| send(&format!("RPUSH long {}", "x".repeat(500_000))));
    assert_fails(&scratch, node, &["--rdb"], "of this node's memory, so use `dstore export`: long");
    assert!(!data.join("rdb-export").exists());

    let full = Dstore::on(&scratch.directory("full")).flags(&SMALL).flags(&["--free-bytes-floor", "1000TiB"]);
    assert_fails(&scratch, full.start(&scratch).unwrap().address(), &["--rdb"], "too little free space");
}
