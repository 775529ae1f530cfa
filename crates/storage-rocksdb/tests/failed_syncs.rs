//! A failed sync fails the engine, even where RocksDB ignores it. The engine runs in a child process, whose syncs are made to fail.

#![allow(clippy::unwrap_used)] // In helpers of tests, too.

use std::path::Path;
use std::process::{Command, Stdio};

use dstore_storage::snapshot::Spans;
use dstore_storage::{Bytes, Engine, WriteOp};
use dstore_storage_rocksdb::{Limits, RocksEngine, RocksOptions};
use dstore_testkit::powerloss::{Fault, PowerLoss};
use dstore_testkit::process::until;
use dstore_testkit::requests::Random;
use tempfile::TempDir;

/// Tells the child its directory.
const DIRECTORY: &str = "FAILED_SYNCS_DIRECTORY";
const EIO: i32 = 5;
/// So many records are more than a step of the trash, and more than a staged file grows between syncs.
const LARGE: usize = 3_000;

/// Records of 2 KB that do not compress.
fn records(count: usize) -> impl Iterator<Item = (Bytes, Bytes)> {
    let mut random = Random(1);
    (0..count).map(move |n| (format!("k{n:06}").into(), (0..250).flat_map(|_| random.next().to_le_bytes()).collect()))
}

/// Runs the calling test in a child, on an engine with four tables of `count` records. The `nth` sync that `work` causes among
/// the paths with `part` fails. The engine must then refuse writes and name the file.
fn fails_the_engine(count: usize, part: &str, nth: u64, work: fn(&RocksEngine)) {
    if let Some(dir) = std::env::var_os(DIRECTORY) {
        be_child(dir.as_ref(), count, work);
    }
    let (dir, beside) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let power = PowerLoss::watch(dir.path(), &beside.path().join("journal")).unwrap();
    power.only_in(part).unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "--nocapture", std::thread::current().name().unwrap()]);
    power.attach(command.env(DIRECTORY, dir.path().canonicalize().unwrap()));
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    until("the child is ready", || dir.path().join("ready").exists().then_some(()));
    power.inject(Fault::SyncFails { nth, errno: EIO }).unwrap();
    // This closes the child's input, which lets it go on.
    let said = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
    let file = power.take_failed_sync().unwrap().expect("the sync was called");
    assert!(said.contains(&format!("sync {}: ", file.display())), "sync {nth}, of {file:?}: {said}");
}

#[allow(clippy::print_stdout)] // The parent reads it.
fn be_child(dir: &Path, count: usize, work: fn(&RocksEngine)) -> ! {
    // With a reserve, compactions are held.
    let options = RocksOptions { reserve_bytes: 1, ..RocksOptions::default() };
    let engine = RocksEngine::open(&dir.join("data"), &options).unwrap();
    let ops: Vec<WriteOp> = records(count).map(|(key, value)| WriteOp::Put { key, value }).collect();
    for _ in 0..4 {
        engine.write(&ops).unwrap();
        engine.flush().unwrap();
    }
    std::fs::write(dir.join("ready"), "").unwrap();
    std::io::stdin().read_line(&mut String::new()).unwrap();
    work(&engine);
    until("a refused write", || engine.write(&ops[..1]).err());
    println!("{}", engine.get_persisted(b"k").unwrap_err());
    drop(engine);
    std::process::exit(0)
}

fn compact(engine: &RocksEngine) {
    engine.limit_compactions(Limits { deletes_slowly: true, ..Limits::default() });
}

#[test]
fn a_failed_sync_of_the_options_fails_the_engine() {
    fails_the_engine(10, "OPTIONS-", 1, compact);
}

#[test]
fn any_failed_sync_around_a_compaction_fails_the_engine() {
    // Options and table, each with the directory; the manifest; the directory after a deletion.
    (1..=6).rev().for_each(|nth| fails_the_engine(10, "", nth, compact));
}

#[test]
fn a_failed_sync_of_the_trash_fails_the_engine() {
    fails_the_engine(LARGE, ".trash", 1, compact);
}

#[test]
fn a_failed_sync_of_a_staged_snapshot_fails_the_engine() {
    // While the file grows, and at its end.
    for nth in 1..=2 {
        fails_the_engine(10, "/staging/", nth, |engine| {
            let mut stage = engine.stage(&Spans::new(vec![Bytes::from("k")..Bytes::from("l")]).unwrap()).unwrap();
            records(LARGE)
                .try_for_each(|(key, value)| stage.put(&key, &value))
                .and_then(|()| stage.commit(&[]))
                .unwrap_err();
        });
    }
}
