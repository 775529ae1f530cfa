//! `dstore debug`: inspects the data directory of a stopped node, and recovers it after the loss of a majority.
//!
//! [`log`] and [`data`] only read: they change nothing in the directory, and also work if a node refuses to start on
//! it. [`recover`] changes the directory after it has printed its plan. All three hold the directory's lock, so no node
//! can start in the meantime.

mod data;
pub(crate) mod describe;
mod log;
mod probe;
pub(crate) mod recover;
mod stdout;
mod survivors;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use dstore_client::outcome::Outcome;
use dstore_config::data_dir::{DataDir, DataDirError, Look};

/// The argument of all subcommands.
#[derive(Args)]
pub(crate) struct DataDirArg {
    /// Data directory of a stopped node
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

impl DataDirArg {
    /// Locks the data directory, and opens it read-only.
    fn open_read_only(&self) -> Result<Look, DataDirError> {
        DataDir::look(&self.dir)
    }
}

/// The subcommands of `dstore debug`.
#[derive(Subcommand)]
pub enum DebugCommand {
    /// Print the log of a stopped node, including damage
    #[command(
        long_about = "Print what is in the log of a node that is down, damage included.\n\n\
            First the files, each range with its term, vote, first and last entry, and everything that is not as it \
            should be; then the entries, one a line. Nothing on disk is changed. A log that a node refuses to start on is \
            printed as far as it can be read.",
        after_help = "Exit codes:\n  0  the log is undamaged, and a node starts on it\n  1  it is not so, or there is no log to look at\n  \
            2  wrong usage\n\nExamples:\n  dstore debug log data --entries 0\n  \
            dstore debug log data --range 1 --from 1000 --to 1010 --ops"
    )]
    Log(log::LogOptions),

    /// Print the data of a stopped node
    #[command(
        long_about = "Print what is in the data of a node that is down: who it is, how far each range is applied, its \
            members, the nodes it knows, how many keys there are; records and checksums on request.\n\n\
            It is what was flushed; a node that starts applies its log on top of it. Nothing on disk is changed.",
        after_help = "Replicas that are applied up to the same entry have the same checksums.\n\n\
            Exit codes:\n  0  all could be read\n  1  something could not\n  2  wrong usage\n\n\
            Examples:\n  dstore debug data data --checksum\n  dstore debug data data --keys=user: --db 0 --limit 20"
    )]
    Data(data::DataOptions),

    /// Let a node continue alone after the permanent loss of a majority. Writes that only the lost nodes had are lost
    #[command(
        long_about = "Let a node go on alone after the permanent loss of a majority, as the first node of a new cluster.\n\n\
            THIS LOSES DATA: writes that were acknowledged, and are only on the lost nodes, are gone. The lost nodes must \
            never be started again: they would go on as the old cluster. Use it only if a majority of the disks is gone for \
            good. If they can be brought back, bring them back. It refuses while a node of the old cluster still answers.\n\n\
            Of several survivors choose the one whose range 1 ends in the greatest term, and then at the greatest index, \
            as `dstore debug log` shows; empty the directories of the others, and let them join anew.\n\n\
            Without --i-know-that-writes-may-be-lost it only says what it would do.",
        after_help = "Exit codes:\n  0  the node goes on alone\n  1  nothing was changed, or it was interrupted: run it again\n  \
            2  wrong usage\n\nExamples:\n  dstore debug recover data\n  \
            dstore debug recover data --i-know-that-writes-may-be-lost"
    )]
    Recover(recover::RecoverOptions),
}

impl DebugCommand {
    /// Runs the given subcommand of `dstore debug`.
    ///
    /// # Errors
    ///
    /// The directory cannot be read.
    pub fn run(self) -> anyhow::Result<Outcome> {
        match self {
            DebugCommand::Log(options) => {
                stdout::print_ignoring_broken_pipe(|page, outcome| options.print(page, outcome))
            }
            DebugCommand::Data(options) => {
                stdout::print_ignoring_broken_pipe(|page, outcome| options.print(page, outcome))
            }
            DebugCommand::Recover(options) => options.run(),
        }
    }
}
