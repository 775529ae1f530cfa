//! `dstore undo`. The checks are in `undo/`: they are in Python, so that they share no code with the program.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::path::Path;
use std::process::Command;

use dstore_testkit::process::{Dstore, dstore_program, run};
use dstore_testkit::python;
use dstore_testkit::scratch::Scratch;

use crate::cli::demo::start_demo;

fn check(scratch: &Scratch, script: &str, addresses: &str, flags: &str) {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = Command::new(python::interpreter(&here.join("requirements.txt")));
    command.arg("-B").arg(here.join("e2e/backup/undo").join(script)).arg(dstore_program()).arg(addresses);
    // The scripts limit the time of each step, not their sum.
    let output = command.args(flags.split_whitespace()).current_dir(scratch.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

/// Runs a script against a new node.
fn check_on_node(script: &str, split_keys: &[&str]) {
    let scratch = Scratch::in_memory("undo");
    let node = Dstore::on(&scratch.directory("node")).flags(&["--value-bytes-max", "1MiB"]).start(&scratch).unwrap();
    let address = node.address().to_string();
    for key in split_keys {
        run(Command::new(dstore_program()).args(["cluster", "split", key, "--connect", &address]), b"");
    }
    check(&scratch, script, &address, "");
}

#[test]
fn keys_come_back_whole_and_newer_writes_win_in_one_range() {
    check_on_node("cases.py", &[]);
}

#[test]
fn keys_come_back_whole_and_newer_writes_win_across_ranges() {
    check_on_node("cases.py", &["c:2", "dz", "large:m"]);
}

#[test]
fn keys_in_use_are_merged_or_copied_in_one_range() {
    check_on_node("merging.py", &[]);
}

#[test]
fn keys_in_use_are_merged_or_copied_across_ranges() {
    check_on_node("merging.py", &["i", "r:k", "t"]);
}

#[test]
fn definitions_are_listed_and_come_back() {
    check_on_node("definitions.py", &["doc:2"]);
}

#[test]
fn the_printed_commands_undo_a_mistake_at_once() {
    let scratch = Scratch::in_memory("undo-advice");
    let place = scratch.path().join("backup");
    let node = Dstore::on(&scratch.directory("node")).flags(&["--backup-to", place.to_str().unwrap()]);
    let node = node.start(&scratch).unwrap();
    check(&scratch, "advice.py", &node.address().to_string(), "");
}

#[test]
fn large_values_come_back() {
    check_on_node("sizes.py", &["e"]);
}

#[test]
fn a_tenant_and_a_database_come_back_under_load_churn_and_kills() {
    let scratch = Scratch::new("undo-load");
    let (_demo, nodes) = start_demo(&scratch, &scratch.path().join("demo"), &["--churn"]);
    let addresses = Vec::from_iter(nodes.iter().map(ToString::to_string)).join(",");
    // The backup has one chunk for each range, so the share that is read says nothing.
    check(
        &scratch,
        "under_load.py",
        &addresses,
        "--keys 3000 --tenant-keys 300 --members 200 --kills 3 --percent-max 101",
    );
}
