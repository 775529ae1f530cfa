//! This build reads what every release stored, and offers what it offered. The docs name only what it offers.
//!
//! The checks are in `compatibility/`, because `scripts/record-release` runs the same code on a release. Its records are in `tests/releases/`.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::path::Path;
use std::process::Command;

use dstore_testkit::process::{dstore_program, run};
use dstore_testkit::scratch::Scratch;

const HERE: &str = env!("CARGO_MANIFEST_DIR");

fn check(name: &str, directory: &Path) {
    let scratch = Scratch::new("compatibility");
    let mut python = Command::new("python3");
    python.arg(Path::new(HERE).join("e2e/cluster/compatibility/main.py")).arg(name);
    run(python.arg(dstore_program()).arg(scratch.path()).arg(directory), b"");
}

/// The release from before there were several ranges.
const UNSHARDED: &str = "ebbe970b";

/// The releases from before there were pages, receipts and encrypted backups.
const BEFORE_0_2: [&str; 3] = [UNSHARDED, "98191cd9", "22a6e378"];

fn check_releases_but(left_out: &[&str], name: &str) {
    let entries = std::fs::read_dir(Path::new(HERE).join("releases")).unwrap();
    let mut releases: Vec<_> = entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect();
    releases.retain(|path| !left_out.iter().any(|release| path.ends_with(release)));
    assert!(!releases.is_empty(), "no release is recorded");
    for release in releases {
        check(name, &release);
    }
}

fn check_every_release(name: &str) {
    check_releases_but(&[], name);
}

#[test]
fn the_data_directory_of_a_released_node_opens_whole() {
    check_every_release("node");
}

#[test]
fn the_collections_of_a_released_node_stay_whole_when_they_get_pages() {
    for release in BEFORE_0_2 {
        check("conversion", &Path::new(HERE).join("releases").join(release));
    }
}

#[test]
fn the_data_directories_of_a_released_cluster_open_whole() {
    check_every_release("cluster");
}

#[test]
fn old_data_migrates_despite_kills_and_a_lost_node() {
    for release in BEFORE_0_2 {
        for name in ["migration", "migration-without-a-node"] {
            check(name, &Path::new(HERE).join("releases").join(release));
        }
    }
}

/// `make test-upgrade` finds it by the name of this module.
mod upgrade {
    use super::*;

    #[test]
    #[ignore = "needs the last release: `make test-upgrade`"]
    fn the_last_release_reads_a_migrated_cluster() {
        for release in BEFORE_0_2 {
            check("migration-and-back", &Path::new(HERE).join("releases").join(release));
        }
    }
}

#[test]
fn a_released_cluster_is_split_after_consent_and_stays_whole() {
    check("sharding", &Path::new(HERE).join("releases").join(UNSHARDED));
}

#[test]
fn the_upgrade_of_a_released_cluster_is_open_until_it_is_finalized() {
    check("finalization", &Path::new(HERE).join("releases").join(UNSHARDED));
}

#[test]
fn a_released_cluster_with_several_ranges_finishes_its_transactions_and_its_move() {
    check_releases_but(&[UNSHARDED], "sharded");
}

#[test]
fn the_backups_and_the_archived_logs_of_several_ranges_are_restored_whole() {
    check_releases_but(&[UNSHARDED], "sharded-backup");
}

#[test]
fn the_backups_and_the_archived_log_of_a_release_are_restored_whole() {
    check_every_release("backup");
}

#[test]
fn the_encrypted_backups_of_a_release_are_restored_whole() {
    check_releases_but(&BEFORE_0_2, "encrypted-backup");
}

#[test]
fn the_receipts_of_a_release_are_kept_and_restored() {
    check_releases_but(&BEFORE_0_2, "receipts");
}

#[test]
fn everything_that_a_release_offered_is_still_there() {
    check_every_release("interface");
}

#[test]
fn the_docs_name_only_flags_settings_and_metrics_that_exist() {
    check("docs", &Path::new(HERE).join(".."));
}
