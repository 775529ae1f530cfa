//! The flags with which an import or an export copies only some keys, and says how its switch stops their writes.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::{Args, ValueEnum};
use dstore_transfer::selection::Selection;

/// The flags `--db` and `--match`.
#[derive(Args)]
pub struct SelectionArgs {
    /// Copy only this database; with FROM:TO, into another one. May be repeated [default: all databases]
    #[arg(long = "db", value_name = "FROM[:TO]", value_delimiter = ',', value_parser = parse_database_pair)]
    databases: Vec<(u64, u64)>,

    /// Copy only the keys that match this pattern, as in SCAN: 'tenant:42:*'. May be repeated
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<OsString>,
}

/// The values of `--pause`.
#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum PausedWrites {
    /// Pause all writes of the old side, also those to keys that are not selected
    All,
    /// Pause nothing, and ask you to stop the writers of the selected keys
    None,
}

impl SelectionArgs {
    /// The selection that the flags describe.
    ///
    /// # Errors
    ///
    /// A database is named twice on one side.
    pub fn selection(&self) -> anyhow::Result<Selection> {
        Selection::new(&self.databases, self.patterns.iter().map(|pattern| pattern.clone().into_vec().into()))
    }
}

fn parse_database_pair(text: &str) -> Result<(u64, u64), &'static str> {
    let (from, to) = text.split_once(':').unwrap_or((text, text));
    let pair = from.parse().ok().zip(to.parse::<u8>().ok().map(u64::from));
    pair.ok_or("write a database as 3, or as 0:2 to copy database 0 into database 2. The last destination is 255")
}
