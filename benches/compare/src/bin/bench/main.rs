//! The benchmarks of the server.

#![allow(clippy::print_stdout)] // it is a program that prints

mod cache;

fn main() -> anyhow::Result<()> {
    match std::env::args().nth(1).as_deref() {
        Some("cache") => cache::run(),
        _ => anyhow::bail!("usage: bench cache"),
    }
}
