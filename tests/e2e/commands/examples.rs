//! The programs in `examples/`, at three real nodes.

#![allow(clippy::unwrap_used)] // helpers of tests fail by panicking, as tests do

use std::path::Path;
use std::process::Command;

use dstore_testkit::cluster::Plan;
use dstore_testkit::process::run;
use dstore_testkit::python;

/// Runs `examples/NAME.py` with the addresses of three nodes, and returns what it prints.
fn example(name: &str) -> String {
    example_on(Plan::new(name), name)
}

fn example_on(plan: Plan, name: &str) -> String {
    let cluster = plan.in_memory().start();
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let python = python::interpreter(&here.join("requirements.txt"));
    let nodes = cluster.nodes().map(|node| cluster.address(node).to_string());
    run(Command::new(&python).arg(here.join(format!("../examples/{name}.py"))).args(nodes), b"")
}

#[test]
fn locks_leases_and_configuration_work_as_the_page_says() {
    let printed = example("coordination");
    assert_eq!(printed.lines().count(), 3, "{printed}");
}

#[test]
fn locks_leases_and_configuration_work_with_cuts_inside_their_prefixes() {
    let plan = Plan::new("coordination-ranges").cuts("config:b,config:d,lock:r,worker:5");
    let printed = example_on(plan, "coordination");
    assert_eq!(printed.lines().count(), 3, "{printed}");
}

#[test]
fn a_job_queue_does_every_job() {
    let printed = example("jobs");
    assert_eq!(printed.lines().count(), 1, "{printed}");
}

#[test]
fn listeners_hear_of_every_session_that_expires() {
    let printed = example("sessions");
    assert_eq!(printed.lines().count(), 1, "{printed}");
}
