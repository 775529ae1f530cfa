//! Notes which tests cannot run on this machine, so that `make test` can list them at its end.

use std::fs::File;
use std::io::Write;

/// Says that the calling test, or a part of it, does not run here. Call it on the test's own thread, which has the test's name.
///
/// The test harness hides the output of a test that passes. So the note is also appended to the file that `DSTORE_SKIPPED` names, as
/// one line: the test, a tab, and the reason.
///
/// # Panics
///
/// If that file cannot be written.
#[allow(clippy::print_stdout, reason = "belongs to the output of a test")]
pub fn skipped(why: &str) {
    println!("skipped: {why}");
    let Some(path) = std::env::var_os("DSTORE_SKIPPED") else { return };
    let why = why.split_whitespace().collect::<Vec<_>>().join(" ");
    let line = format!("{}\t{why}\n", std::thread::current().name().unwrap_or("a test"));
    // One write, so that the lines of different tests do not mix.
    let written =
        File::options().create(true).append(true).open(path).and_then(|mut file| file.write_all(line.as_bytes()));
    written.expect("the file that DSTORE_SKIPPED names can be written");
}
