//! The commands of the tutorial, of the recipe for production and of the page on a second site, as they stand in the pages. `manual/run.py` runs them.

use std::path::Path;
use std::process::Command;

use dstore_testkit::ports::{demo_port, free_ports};
use dstore_testkit::process::{dstore_program, run};
use dstore_testkit::scratch::Scratch;

/// Runs the commands of a page of the manual, and fails unless they print what the page shows.
fn follow(page: &str, ports: &[u16]) {
    let scratch = Scratch::in_memory(page);
    let mut command = Command::new("python3");
    command.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/cli/manual/run.py"));
    command.arg(page).arg(dstore_program()).arg(scratch.path()).args(ports.iter().map(u16::to_string));
    run(&mut command, b"");
}

#[test]
fn the_tutorial_works_as_it_is_written() {
    // Another process may have chosen the same port, so the runner takes the first that is free.
    follow("tutorial", &[demo_port(), demo_port(), demo_port()]);
}

#[test]
fn the_recipe_for_production_works_as_it_is_written() {
    follow("production", &free_ports(4));
}

#[test]
fn the_procedure_for_a_second_site_works_as_it_is_written() {
    follow("second-site", &free_ports(4));
}
