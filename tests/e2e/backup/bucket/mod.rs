//! `dstore backup` into a bucket, and `dstore restore` from it. SeaweedFS speaks the protocol of Amazon S3, and checks signatures.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // helpers of tests fail by panicking, and print why

mod by_nodes;
mod credentials;
mod faults;
mod http;
mod outage;
mod program;
mod rules;
mod service;

use std::process::{Command, Stdio};
use std::time::Instant;

use dstore_e2e::{connect, refused};
use dstore_testkit::ports::free_ports;
use dstore_testkit::process::{Dstore, PATIENCE, Server, Signal, run, run_to_end, send};
use dstore_testkit::scratch::Scratch;

use self::http::{answer, serve};
use self::program::{Following, dstore};
use self::service::Service;

fn keys(server: &Server) -> usize {
    redis::cmd("DBSIZE").query(&mut connect(server.address())).unwrap()
}

fn write(server: &Server, keys: std::ops::Range<usize>) {
    let mut pipe = redis::pipe();
    for key in keys {
        pipe.set(format!("key:{key}"), format!("value {key} ").repeat(100)).ignore();
    }
    pipe.exec(&mut connect(server.address())).unwrap();
}

#[test]
fn a_bucket_can_be_encrypted() {
    let (scratch, service) = (Scratch::new("bucket-encrypted"), Service::shared());
    let (server, place) = (program::node(&scratch, "node"), "s3://backups/encrypted");
    let key = super::encrypted::key_file(&scratch, "key", super::encrypted::KEY);
    write(&server, 0..10);
    let mut backup = service.dstore(&["backup", place, "--key-file", &key]);
    let following = Following::start(&scratch, &mut backup, server.address());
    write(&server, 10..20);
    following.stop().unwrap();
    refused(&run_to_end(&mut service.dstore(&["backup", "list", place]), b""), "are encrypted");
    let data = scratch.path().join("restored");
    run(&mut service.dstore(&["restore", place, "--key-file", &key, "--data-dir", data.to_str().unwrap()]), b"");
    assert_eq!(keys(&program::node(&scratch, "restored")), 20);
}

#[test]
fn a_cluster_is_restored_from_a_bucket() {
    let scratch = Scratch::new("bucket");
    let service = Service::shared();
    let server = Dstore::on(&scratch.directory("node")).start(&scratch).unwrap();
    let (node, place) = (server.address().to_string(), "s3://backups/of a/clüster");
    write(&server, 0..2000);
    println!("{}", run(&mut service.dstore(&["backup", place, "--connect", &node]), b""));
    let follow = || Following::start(&scratch, &mut service.dstore(&["backup", place]), server.address());
    drop(follow());
    run(&mut service.dstore(&["backup", place, "--connect", &node]), b"");
    // The next run archives these writes, without a backup of its own.
    write(&server, 2000..3000);
    dstore_e2e::exchange(server.address(), b"SELECT 1\r\nSET k v\r\nQUIT\r\n");
    dstore_e2e::exchange(server.address(), b"SELECT 1\r\nFLUSHDB\r\nQUIT\r\n");
    follow().stop().unwrap();

    assert!(
        run(&mut service.dstore(&["backup", "events", place, "--allow-unarchived"]), b"")
            .contains("FLUSHDB removed 1 keys")
    );
    assert!(
        run(&mut service.dstore(&["backup", "history", place, "key:2000", "--allow-unarchived"]), b"")
            .contains("; 1 changes")
    );

    // The first backup is removed. Nothing that the other one needs is.
    let list = || run(&mut service.dstore(&["backup", "list", place]), b"");
    let first = list().split(' ').next().unwrap().to_owned();
    println!("{}", run(&mut service.dstore(&["backup", "remove", place, &first]), b""));
    assert_eq!(list().lines().count(), 1);
    assert!(run(&mut service.dstore(&["backup", "verify", place]), b"").starts_with("complete and undamaged"));

    let data = scratch.path().join("restored");
    println!("{}", run(&mut service.dstore(&["restore", place, "--data-dir", data.to_str().unwrap()]), b""));
    let restored = Dstore::on(&data).start(&scratch).unwrap();
    let mut connection = connect(restored.address());
    assert_eq!(redis::cmd("DBSIZE").query::<usize>(&mut connection).unwrap(), 3000);
    for key in [0, 1999, 2000, 2999] {
        let value: String = redis::cmd("GET").arg(format!("key:{key}")).query(&mut connection).unwrap();
        assert_eq!(value, format!("value {key} ").repeat(100));
    }

    redis::cmd("FLUSHALL").exec(&mut connect(server.address())).unwrap();
    let listed = list();
    let end = listed.split_once(" to ").unwrap().1.split_once(" UTC").unwrap().0;
    let mut undo = service.dstore(&["undo", place, "--connect", &node, "--to", end, "--match", "key:2*", "--work-dir"]);
    run(undo.arg(scratch.path()), b"");
    assert_eq!(keys(&server), 1111);
}

#[test]
fn mistakes_with_a_bucket_are_named() {
    let scratch = Scratch::new("bucket-mistakes");
    let service = Service::shared();
    let place = "s3://whole";
    let list = |place: &str| service.dstore(&["backup", "list", place]);
    refused(&run_to_end(&mut list(place), b""), "s3://whole/ has no backups");
    refused(&run_to_end(&mut list("s3://other"), b""), "NoSuchBucket");
    refused(&run_to_end(list(place).env("AWS_SECRET_ACCESS_KEY", "wrong"), b""), "SignatureDoesNotMatch");
    let closed = format!("http://127.0.0.1:{}", free_ports(1)[0]);
    refused(&run_to_end(list(place).env("AWS_ENDPOINT_URL", closed), b""), "Connection refused");

    // While a backup is taken, none is removed.
    let server = Dstore::on(&scratch.directory("node")).start(&scratch).unwrap();
    write(&server, 0..3000);
    let node = server.address().to_string();
    let take = |more: &[&str]| {
        let mut command = service.dstore(&["backup", place, "--connect", &node]);
        command.args(more).stdout(Stdio::null()).spawn().unwrap()
    };
    assert!(take(&[]).wait().unwrap().success());
    let name = run(&mut list(place), b"").split(' ').next().unwrap().to_owned();
    let remove = || run_to_end(&mut service.dstore(&["backup", "remove", place, &name]), b"");
    let mut taking = take(&["--rate", "512KiB"]);
    let until = Instant::now() + PATIENCE;
    // It has claimed the bucket when it reads from the node.
    while !run(Command::new("redis-cli").args(["-p", &server.port(), "client", "list"]), b"").contains("kv.backup") {
        assert!(Instant::now() < until, "the backup has not begun");
    }
    // It cannot end before the attempt.
    send(Signal::STOP, taking.id());
    refused(&remove(), "another process uses the backups in s3://whole/");
    send(Signal::CONT, taking.id());
    assert!(taking.wait().unwrap().success());
    assert!(remove().status.success());
}

/// A service that lists no files, and answers everything else with 404, as a proxy does whose service is away.
fn absent_service() -> String {
    serve(|request| if request.is("GET", "list-type=2") { answer(200, "<ListBucketResult/>") } else { answer(404, "") })
}

#[test]
fn what_a_service_has_not_stored_is_no_backup() {
    let scratch = Scratch::new("bucket-absent");
    let server = Dstore::on(&scratch.directory("node")).start(&scratch).unwrap();
    let mut command =
        dstore(&absent_service(), &["backup", "s3://backups", "--connect", &server.address().to_string()]);
    refused(&run_to_end(&mut command, b""), "cannot write s3://backups/FORMAT: 404");
}
