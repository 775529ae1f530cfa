//! Writes the samples of a target, and what was found with it, into a directory, for a fuzzer to begin with. Without arguments, it names
//! the targets.

#![allow(clippy::print_stdout, reason = "a tool of `make fuzz`")]

use std::path::PathBuf;

fn main() -> std::io::Result<()> {
    let mut args = std::env::args().skip(1);
    let Some(name) = args.next() else {
        dstore_fuzz::TARGETS.iter().for_each(|target| println!("{}", target.name));
        return Ok(());
    };
    let directory = PathBuf::from(args.next().expect("a directory"));
    std::fs::create_dir_all(&directory)?;
    let samples = (dstore_fuzz::target(&name).samples)();
    samples
        .iter()
        .enumerate()
        .try_for_each(|(number, sample)| std::fs::write(directory.join(format!("{number}")), sample))
}
