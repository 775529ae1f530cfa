//! The command line: what it prints, and that every reason not to start is one clear line and exit code 1.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output};
use std::time::Instant;

use dstore_e2e::connect;
use dstore_testkit::cluster::write_secret;
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, PATIENCE, Starting, dstore_program, run, run_to_end};
use dstore_testkit::scratch::Scratch;

/// It ended with 1 and one line that contains each of `parts`.
fn assert_refused(output: &Output, parts: &[&str]) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert_eq!(stderr.trim_end().lines().count(), 1, "one line, not:\n{stderr}");
    for part in parts {
        assert!(stderr.contains(part), "{part:?} is missing in: {stderr}");
    }
    assert_eq!(String::from_utf8_lossy(&output.stdout), "", "nothing claims that it serves");
}

#[test]
fn help_and_version_are_told() {
    let version = run(Command::new(dstore_program()).arg("--version"), b"");
    let number = version.strip_prefix("dstore ").unwrap().split_whitespace().next().unwrap();
    let chart = include_str!("../../../packaging/helm/Chart.yaml");
    assert!(chart.contains(&format!("appVersion: \"{number}\"")), "{version}");
    let help = run(Command::new(dstore_program()).args(["start", "--help"]), b"");
    for flag in ["--data-dir", "--listen", "--config", "--log-level"] {
        assert!(help.contains(flag), "{flag} is missing in:\n{help}");
    }
    assert!(help.contains("127.0.0.1:6379"), "the default address is told");
    assert!(run(Command::new(dstore_program()).arg("--help"), b"").contains("start"));
}

#[test]
fn a_url_in_the_wrong_place_is_repeated_without_its_password() {
    let url = "redis://app:hunter2@redis.invalid";
    for (arguments, code) in
        [(["export", url, "dump.rdb"], 2), (["cluster", "status", url], 2), (["start", "--config", url], 1)]
    {
        let output = run_to_end(Command::new(dstore_program()).args(arguments), b"");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.contains("redis://***@redis.invalid") && !stderr.contains("hunter2"), "{stderr}");
        assert_eq!(output.status.code(), Some(code), "{stderr}");
    }
}

#[test]
fn a_data_directory_in_use_is_refused_and_its_user_is_not_disturbed() {
    let scratch = Scratch::new("cli");
    let data = scratch.directory("data");
    let server = Dstore::on(&data).start(&scratch).unwrap();
    let second = run_to_end(&mut Dstore::on(&data).command(), b"");
    assert_refused(&second, &["in use", data.to_str().unwrap()]);
    redis::cmd("SET").arg("k").arg("v").exec(&mut connect(server.address())).unwrap();
    assert_eq!(server.stop().code(), Some(0));
}

#[test]
fn a_directory_that_is_somebody_elses_is_refused_and_left_as_it_was() {
    let scratch = Scratch::new("cli");
    let data = scratch.directory("home");
    std::fs::write(data.join("thesis.txt"), "ten years of work").unwrap();
    let output = run_to_end(&mut Dstore::on(&data).command(), b"");
    assert_refused(&output, &[data.to_str().unwrap(), "not a dstore data directory"]);
    let names: Vec<_> = std::fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["thesis.txt"]);
}

#[test]
fn a_data_directory_that_is_a_file_is_refused() {
    let scratch = Scratch::new("cli");
    let path = scratch.path().join("file");
    std::fs::write(&path, "").unwrap();
    assert_refused(&run_to_end(&mut Dstore::on(&path).command(), b""), &[path.to_str().unwrap()]);
}

#[test]
fn a_taken_port_is_refused() {
    let scratch = Scratch::new("cli");
    let data = scratch.directory("data");
    let holder = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = holder.local_addr().unwrap().to_string();
    let output = run_to_end(&mut Dstore::on(&data).flags(&["--listen", &address]).command(), b"");
    assert_refused(&output, &[&address]);
}

#[test]
fn a_typo_in_the_configuration_is_refused_with_its_place() {
    let scratch = Scratch::new("cli");
    let data = scratch.directory("data");
    let config = scratch.path().join("dstore.toml");
    let attempt = |text: &str| {
        std::fs::write(&config, text).unwrap();
        run_to_end(&mut Dstore::on(&data).flags(&["--config", config.to_str().unwrap()]).command(), b"")
    };
    assert_refused(
        &attempt("log_level = \"info\"\nlissten = \"127.0.0.1:0\"\n"),
        &["dstore.toml", "line 2", "lissten"],
    );
    assert_refused(&attempt("listen = 6379\n"), &["dstore.toml", "line 1"]);
    assert_refused(&attempt("log_level = \"info\n"), &["dstore.toml", "line 1"]);
    std::fs::remove_file(&config).unwrap();
    let missing = run_to_end(&mut Dstore::on(&data).flags(&["--config", config.to_str().unwrap()]).command(), b"");
    assert_refused(&missing, &["dstore.toml"]);
}

#[test]
fn a_redis_conf_is_translated_and_a_tilde_is_the_home_directory() {
    let scratch = Scratch::new("cli");
    let (home, port) = (scratch.directory("home"), free_ports(1)[0]);
    let dstore = |line: &str| {
        let mut command = Command::new(dstore_program());
        command.current_dir(scratch.path()).env("HOME", &home).args(line.split(' '));
        command
    };
    std::fs::write(scratch.path().join("redis.conf"), format!("bind 127.0.0.1 -::1\nport {port}\ndir ~\n")).unwrap();
    let listen = format!("listen = \"127.0.0.1:{port}\"");
    assert_refused(&run_to_end(&mut dstore("start --config redis.conf"), b""), &[&listen, "dstore convert redis.conf"]);
    std::fs::write(scratch.path().join("d.toml"), run(&mut dstore("convert redis.conf --skip-directives"), b""))
        .unwrap();
    let _node = Starting::spawn(dstore("start --config d.toml --log-level INFO"), &scratch, "dstore.stderr");
    run(&mut dstore(&format!("cluster status --wait=30 --connect 127.0.0.1:{port}")), b"");
    assert!(home.join("dstore/IDENTITY").exists() && !scratch.path().join("~").exists());
}

#[test]
fn every_setting_may_stand_in_the_configuration_and_a_flag_wins() {
    let scratch = Scratch::new("cli");
    let data = scratch.directory("data");
    let config = scratch.path().join("dstore.toml");
    std::fs::write(&config, "listen = \"192.0.2.1:1\"\nlog_level = \"debug\"\nvalue_bytes_max = \"1MiB\"\n").unwrap();
    let server = Dstore::on(&data).flags(&["--config", config.to_str().unwrap()]).start(&scratch).unwrap();
    let mut connection = connect(server.address());
    redis::cmd("SET").arg("k").arg(vec![b'x'; 1 << 20]).exec(&mut connection).unwrap();
    assert!(redis::cmd("SET").arg("k").arg(vec![b'x'; (1 << 20) + 1]).exec(&mut connection).is_err());
    assert_eq!(server.stop().code(), Some(0));
}

#[test]
fn beyond_this_machine_only_with_a_password_or_on_request() {
    let scratch = Scratch::new("cli");
    let data = scratch.directory("data");
    let output = run_to_end(&mut Dstore::on(&data).flags(&["--listen", "0.0.0.0:0"]).command(), b"");
    assert_refused(&output, &["0.0.0.0:0", "requirepass", "--protected-mode false"]);
    let server =
        Dstore::on(&data).flags(&["--listen", "0.0.0.0:0", "--protected-mode", "false"]).start(&scratch).unwrap();
    assert_eq!(server.stop().code(), Some(0));
}

#[test]
fn peers_that_make_no_cluster_are_refused() {
    let scratch = Scratch::new("cli");
    let data = scratch.directory("data");
    let secret = write_secret(&scratch, "secret", "as long as it has to be\n");
    let attempt = |flags: &[&str]| run_to_end(&mut Dstore::on(&data).flags(flags).command(), b"");
    let with_secret = |peers: &str| attempt(&["--peers", peers, "--cluster-secret-file", secret.to_str().unwrap()]);
    assert_refused(&attempt(&["--peers", "127.0.0.1:1"]), &["--cluster-secret-file", "/dev/urandom"]);
    assert_refused(&with_secret("127.0.0.1"), &["127.0.0.1", "no port"]);
    assert_refused(&with_secret("127.0.0.1:1,127.0.0.1:1"), &["127.0.0.1:1 twice"]);
    assert_refused(&with_secret("127.0.0.1:1,127.0.0.1:2"), &["--peer-listen"]);
    std::fs::write(&secret, "too short\n").unwrap();
    assert_refused(&with_secret("127.0.0.1:1"), &[secret.to_str().unwrap(), "16 bytes", "/dev/urandom"]);
}

#[test]
fn the_directory_of_one_node_does_not_join_others_by_its_settings() {
    let scratch = Scratch::new("cli");
    let data = scratch.directory("data");
    let secret = write_secret(&scratch, "secret", "as long as it has to be");
    assert_eq!(Dstore::on(&data).start(&scratch).unwrap().stop().code(), Some(0));
    let peers = "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3";
    let flags = ["--peers", peers, "--cluster-secret-file", secret.to_str().unwrap()];
    assert_refused(&run_to_end(&mut Dstore::on(&data).flags(&flags).command(), b""), &["names 3", "a cluster of 1"]);
}

#[test]
fn a_directory_of_another_format_or_a_damaged_one_is_refused() {
    let scratch = Scratch::new("cli");
    let data = scratch.directory("data");
    assert_eq!(Dstore::on(&data).start(&scratch).unwrap().stop().code(), Some(0));
    let attempt = || run_to_end(&mut Dstore::on(&data).command(), b"");
    let identity = std::fs::read_to_string(data.join("IDENTITY")).unwrap();
    std::fs::write(data.join("IDENTITY"), identity.replace("format = 3", "format = 1")).unwrap();
    assert_refused(&attempt(), &[data.to_str().unwrap(), "format 1", "format 2"]);
    std::fs::write(data.join("IDENTITY"), identity.replace("level = ", "level = 9")).unwrap();
    assert_refused(&attempt(), &["needs feature level 9", "run the version"]);
    std::fs::write(data.join("IDENTITY"), &identity[..identity.len() / 2]).unwrap();
    assert_refused(&attempt(), &["IDENTITY", "damaged"]);
    std::fs::write(data.join("IDENTITY"), &identity).unwrap();
    std::fs::remove_file(data.join("INCARNATION")).unwrap();
    assert_refused(&attempt(), &["INCARNATION", "damaged", "missing"]);
}

#[test]
fn wrong_usage_is_told_from_failure() {
    let output = run_to_end(Command::new(dstore_program()).args(["start", "--no-such-flag"]), b"");
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("--no-such-flag"));
}

#[test]
fn a_node_that_waits_for_its_peers_is_healthy_and_not_ready() {
    let scratch = Scratch::new("cli");
    let secret = write_secret(&scratch, "secret", "as long as it has to be\n");
    let free = || format!("127.0.0.1:{}", free_ports(1)[0]);
    let (own, other, admin) = (free(), free(), free());
    let peers = format!("{own},{other}");
    let flags = ["--peers", &peers, "--peer-listen", &own, "--admin-listen", &admin];
    let node = Dstore::on(&scratch.directory("data")).flags(&flags);
    let node = node.flags(&["--cluster-secret-file", secret.to_str().unwrap()]);
    let mut starting = Starting::spawn(node.command(), &scratch, "dstore.stderr");
    let mut get = |path: &str| {
        let begun = Instant::now();
        // Nothing else tells that the process has come so far.
        let mut stream = loop {
            match TcpStream::connect(&admin) {
                Ok(stream) => break stream,
                Err(error) => assert!(starting.is_running() && begun.elapsed() < PATIENCE, "{error}"),
            }
        };
        write!(stream, "GET {path} HTTP/1.1\r\nConnection: close\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    };
    assert!(get("/healthz").starts_with("HTTP/1.1 200 "));
    let ready = get("/readyz");
    assert!(ready.starts_with("HTTP/1.1 503 ") && ready.contains("does not serve yet"), "{ready}");
}
