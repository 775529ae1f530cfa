//! How the program ends: its exit codes, and its last line on standard error.

use dstore_config::data_dir::DataDirError;
use dstore_config::terminal::printable;
use dstore_driver::Fatal;

use crate::bootstrap::CannotRejoin;

/// Exit code of a node that could not start or was configured wrongly.
pub const EXIT_REFUSED: u8 = 1;
/// Exit code of a tool that has ended, but lacks something: see the last lines on stderr.
pub const EXIT_INCOMPLETE: u8 = 1;
/// Exit code of a node that stopped because its disk or data failed: see the last line on stderr.
pub const EXIT_FATAL: u8 = 3;
/// Exit code of a node that was removed from its cluster, or runs on a copy of a data directory and cannot replace itself.
pub const EXIT_REMOVED: u8 = 4;

/// Ends the process at once. A normal exit would run the destructors of RocksDB's static data while threads may still
/// be blocked in disk operations that use it.
pub fn end(code: u8) -> ! {
    if std::env::var_os("LLVM_PROFILE_FILE").is_some() {
        // A build of `scripts/profile` writes what it has counted in an exit handler.
        std::process::exit(code.into());
    }
    signal_hook::low_level::exit(code.into())
}

/// An error with its causes, without repetitions.
pub fn one_line(error: &anyhow::Error) -> String {
    let mut line = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if line.is_empty() {
            line = cause;
        } else if !line.contains(&cause) {
            line = format!("{line}: {cause}");
        }
    }
    printable(&line.replace('\n', " ")).into_owned()
}

/// The exit code for this cause, unless it is the code for any refusal to start.
pub fn exit_code(cause: &(dyn std::error::Error + 'static)) -> Option<u8> {
    use dstore_storage::{EngineError, LogError};
    if let Some(fatal) = cause.downcast_ref::<Fatal>() {
        return Some(match fatal {
            Fatal::Removed { .. } | Fatal::Lost { .. } | Fatal::Duplicate { .. } | Fatal::RolledBack(_) => EXIT_REMOVED,
            // The node never served, as after any other refusal to start.
            Fatal::Foreign { .. } => EXIT_REFUSED,
            _ => EXIT_FATAL,
        });
    }
    if cause.is::<CannotRejoin>() {
        return Some(EXIT_REMOVED);
    }
    let log = matches!(
        cause.downcast_ref(),
        Some(LogError::Full { .. } | LogError::Io { .. } | LogError::Damaged { .. } | LogError::Failed(_))
    );
    let engine = matches!(
        cause.downcast_ref(),
        Some(EngineError::Full(_) | EngineError::Io(_) | EngineError::Corrupt(_) | EngineError::Failed(_))
    );
    let directory = cause.downcast_ref::<DataDirError>().is_some_and(DataDirError::is_of_disk);
    // A core that does not start has found damaged data.
    (log || engine || directory || cause.is::<dstore_node::NodeError>()).then_some(EXIT_FATAL)
}
