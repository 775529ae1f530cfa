//! The tools for operators on a running node: `dstore bench`, `dstore doctor` and INFO.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use dstore_e2e::{ask, connect};
use dstore_testkit::client::Reply;
use dstore_testkit::cluster::{Plan, write_secret};
use dstore_testkit::process::{Dstore, STEADY, Server, Signal, dstore_program, run_to_end, send, until};
use dstore_testkit::scratch::Scratch;

fn keys(server: &Server) -> usize {
    redis::cmd("DBSIZE").query(&mut connect(server.address())).unwrap()
}

#[test]
fn a_benchmark_tells_what_it_measured_and_leaves_no_keys() {
    let scratch = Scratch::in_memory("tools");
    let server = Dstore::on(&scratch.directory("data")).flags(&["--requirepass", "pw"]).start(&scratch).unwrap();
    let address = server.address().to_string();
    let bench = |flags: &[&str]| {
        let mut command = Command::new(dstore_program());
        command
            .args(["bench", "--connect", &address, "--seconds", "1", "--keys", "500", "--connections", "4"])
            .args(flags);
        run_to_end(&mut command, b"")
    };
    let refused = bench(&[]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--password-file"), "{refused:?}");

    let password = write_secret(&scratch, "password", "pw");
    let done = bench(&["--password-file", password.to_str().unwrap()]);
    let text = String::from_utf8_lossy(&done.stdout);
    assert_eq!(done.status.code(), Some(0), "{text}{}", String::from_utf8_lossy(&done.stderr));
    for kind in ["cache", "write", "mix"] {
        let row: Vec<&str> = text.lines().rfind(|line| line.starts_with(kind)).unwrap().split_whitespace().collect();
        assert!(row.len() == 7 && row[1] != "0" && row[6] == "0", "{text}");
    }
    let client = redis::Client::open(format!("redis://:pw@{address}")).unwrap();
    assert_eq!(redis::cmd("DBSIZE").query::<usize>(&mut client.get_connection().unwrap()), Ok(0));
}

#[test]
fn a_benchmark_writes_values_of_the_length_that_was_asked_for() {
    let scratch = Scratch::in_memory("tools");
    let server = Dstore::on(&scratch.directory("data")).start(&scratch).unwrap();
    let mut command = Command::new(dstore_program());
    command.args(["bench", "--connect", &server.address().to_string(), "--load", "write", "--value-bytes", "1234"]);
    let mut bench = command.args(["--keys", "10", "--seconds", "3600"]).stdout(Stdio::null()).spawn().unwrap();
    let mut client = connect(server.address());
    let mut any_key = || redis::cmd("RANDOMKEY").query::<Option<String>>(&mut client).unwrap();
    let key = until("the benchmark has written a key", &mut any_key);
    let length = redis::cmd("STRLEN").arg(key).query::<usize>(&mut client);
    bench.kill().unwrap();
    bench.wait().unwrap();
    assert_eq!(length, Ok(1234));
}

#[test]
fn info_tells_whether_the_data_fits_into_the_cache() {
    let scratch = Scratch::new("tools");
    let flags = ["--value-bytes-max", "1MiB", "--memory-bytes-max", "64MiB"];
    let server = Dstore::on(&scratch.directory("data")).flags(&flags).start(&scratch).unwrap();
    let mut client = connect(server.address());
    let mut cache_after = |keys: usize| {
        for key in 0..keys {
            redis::cmd("SET").arg(key).arg(vec![b'x'; 50_000]).exec(&mut client).unwrap();
        }
        until("the warm-up has ended", || {
            let info: redis::InfoDict = redis::cmd("INFO").query(&mut client).unwrap();
            let [used, limit] =
                ["used", "limit"].map(|name| info.get::<usize>(&format!("dstore_cache_{name}_bytes")).unwrap());
            let coverage = info.get::<String>("dstore_data_in_cache").unwrap();
            (coverage != "loading").then_some((coverage, used, limit))
        })
    };
    let (coverage, used, limit) = cache_after(20);
    // The documentation promises at most a fifth more than the data.
    assert!(coverage == "all" && (1_000_000..1_200_000).contains(&used), "{coverage}, {used}");
    assert!((20 << 20..=24 << 20).contains(&limit), "{limit}");
    let (coverage, used, limit) = cache_after(600);
    assert!(coverage == "part" && used <= limit, "{coverage}, {used} of {limit}");
}

#[test]
fn an_interrupted_benchmark_removes_its_keys() {
    let scratch = Scratch::in_memory("tools");
    let server = Dstore::on(&scratch.directory("data")).start(&scratch).unwrap();
    let mut bench = Command::new(dstore_program())
        .args(["bench", "--connect", &server.address().to_string(), "--seconds", "3600", "--connections", "4"])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    until("the benchmark has written a key", || (keys(&server) > 0).then_some(()));
    send(Signal::INT, bench.id());
    assert_eq!(bench.wait().unwrap().code(), Some(0));
    assert_eq!(keys(&server), 0);
}

/// Large writes through followers are under way for longer than the removal of the keys takes.
#[test]
fn a_benchmark_that_is_interrupted_in_its_load_leaves_no_key_in_a_cluster() {
    let cluster = Plan::new("tools").flags(&STEADY).in_memory().start();
    let nodes: Vec<String> = cluster.nodes().map(|node| cluster.address(node).to_string()).collect();
    let mut bench = Command::new(dstore_program())
        .args(["bench", "--connect", &nodes.join(","), "--load", "mix", "--seconds", "3600"])
        .args(["--keys", "2000", "--value-bytes", "30000", "--connections", "12"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(bench.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.split_whitespace().nth(1) == Some("s")), "no second was measured");
    send(Signal::INT, bench.id());
    let rest: Vec<String> = lines.collect();
    assert_eq!(bench.wait().unwrap().code(), Some(0), "{rest:#?}");
    for node in cluster.nodes() {
        assert_eq!(ask(&cluster, node, &["DBSIZE"]), Reply::Integer(0));
    }
}

#[test]
fn the_doctor_looks_at_a_node_that_runs_and_changes_nothing() {
    let scratch = Scratch::new("tools");
    let data = scratch.directory("data");
    let server = Dstore::on(&data).start(&scratch).unwrap();
    let config = scratch.path().join("dstore.toml");
    std::fs::write(&config, format!("data_dir = {data:?}\nlisten = \"{}\"\n", server.address())).unwrap();
    let output = until("the disk answers the doctor in time", || {
        let output = run_to_end(Command::new(dstore_program()).arg("doctor").arg("--config").arg(&config), b"");
        (!String::from_utf8_lossy(&output.stdout).contains("no answer within")).then_some(output)
    });
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("a synced write takes") && text.contains("the node runs"), "{text}");
    assert!(text.contains("priority of the log's writer") && text.contains("io_uring"), "{text}");
    // The verdict depends on the machine.
    assert_eq!(output.status.code(), Some(i32::from(text.contains("WRONG"))), "{text}");
    let names: Vec<_> = std::fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(names.iter().all(|name| !name.to_string_lossy().contains("doctor")), "{names:?}");
    assert!(server.stop().success());
}
