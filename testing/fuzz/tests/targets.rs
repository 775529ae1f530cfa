//! Every kind of input from strangers: valid ones, changed ones from a fixed seed, and all that fuzzers have found.
//!
//! `FUZZ_ROUNDS=n` changes that many inputs of each kind. A failure prints the input.

#![allow(clippy::unwrap_used, clippy::print_stdout)] // In helpers of tests, too.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;

use dstore_fuzz::{TARGETS, Target, target};
use dstore_testkit::requests::Random;
use dstore_testkit::seed::{number, seed};

fn run(target: &Target, input: &[u8]) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| (target.run)(input))) {
        println!("{}: {}", target.name, input.escape_ascii());
        resume_unwind(panic);
    }
}

/// Changes a few places: a byte, a number, or a part that is removed, repeated or taken from another sample.
fn change(random: &mut Random, input: &mut Vec<u8>, other: &[u8]) {
    for _ in 0..=random.below(4) {
        let at = random.below(input.len() as u64 + 1) as usize;
        let end = (at + random.below(16) as usize).min(input.len());
        match random.below(7) {
            0 | 1 if at < input.len() => input[at] ^= 1 << random.below(8),
            2 if at < input.len() => input[at] = *random.pick(&[&0, &1, &0x7f, &0x80, &0xff]),
            3 => drop(input.drain(at..end)),
            4 => input.extend_from_within(at..end),
            5 if !other.is_empty() => {
                let from = random.below(other.len() as u64) as usize;
                input.splice(at..end, other[from..].iter().copied().take(16));
            }
            _ => input.truncate(at),
        }
    }
}

fn changed_samples(name: &str, rounds: usize) {
    let target = target(name);
    let samples = (target.samples)();
    samples.iter().for_each(|sample| run(target, sample));
    let mut random = Random(seed());
    for _ in 0..number("FUZZ_ROUNDS", rounds) {
        let mut pick = || &samples[random.below(samples.len() as u64) as usize];
        let (mut input, other) = (pick().clone(), pick());
        change(&mut random, &mut input, other);
        run(target, &input);
    }
}

#[test]
fn changed_requests_are_refused_or_executed() {
    changed_samples("requests", 2_000);
}

#[test]
fn changed_entries_are_refused_or_encode_to_the_same_bytes() {
    changed_samples("entries", 50_000);
}

#[test]
fn changed_snapshots_are_refused_or_installed_as_their_checksum_says() {
    changed_samples("snapshots", 20_000);
}

#[test]
fn changed_steps_are_refused_or_leave_no_lock_behind() {
    changed_samples("steps", 20_000);
}

#[test]
fn changed_records_of_transactions_are_refused_or_can_be_stored_again() {
    changed_samples("transactions", 20_000);
}

#[test]
fn changed_spans_are_refused_or_encode_to_the_same_bytes() {
    changed_samples("spans", 20_000);
}

#[test]
fn changed_definitions_and_queries_are_refused_or_answered() {
    changed_samples("queries", 5_000);
}

#[test]
fn changed_aggregations_are_refused_or_answered() {
    changed_samples("aggregations", 10_000);
}

#[test]
fn changed_filters_are_refused_or_evaluated() {
    changed_samples("filters", 10_000);
}

#[test]
fn changed_values_are_refused_or_can_be_dumped_again() {
    changed_samples("restore", 20_000);
}

#[test]
fn changed_files_read_the_same_whole_and_in_pieces() {
    changed_samples("files", 10_000);
}

#[test]
fn changed_scripts_leave_no_trace() {
    changed_samples("scripts", 500);
}

/// Findings are files `tests/findings/TARGET/NAME`.
#[test]
fn what_fuzzers_have_found_is_mended() {
    for target in TARGETS {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/findings").join(target.name);
        let Ok(findings) = directory.read_dir() else { continue };
        findings.for_each(|finding| run(target, &std::fs::read(finding.unwrap().path()).unwrap()));
    }
}
