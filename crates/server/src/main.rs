//! The `dstore` binary: its command line, and the bootstrap and threads of a node.
//!
//! It gives a node its real sockets, disks, clocks and random seeds. `cli` parses the command line, `bootstrap`
//! makes the node a member of a cluster, `run` assembles and stops it, `machine` is the platform for its driver
//! (`dstore-driver`), and `workers` are the threads that block on the disk.

// A binary has no public API: `pub` here only affects its own modules.
#![allow(unreachable_pub)]

mod allocator;
mod audit;
mod backups;
mod bootstrap;
mod cli;
mod exit;
mod history;
mod host;
mod huge_pages;
mod integrity;
mod io_threads;
mod kubernetes;
mod logging;
mod long_turns;
mod machine;
mod migration;
mod password_file;
mod rdb_transfers;
mod reclaim;
mod removed;
mod restart;
mod run;
mod workers;

use dstore_config::private;
use dstore_config::terminal::{complain, printable};

use crate::exit::{EXIT_INCOMPLETE, EXIT_REFUSED, end, exit_code, one_line};
use crate::logging::output::flush_lines;

/// The version of the program. The other crates have the workspace's version, so they get this one as an argument.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// With the system's allocator, a fifth of the processor time of pipelined SETs was spent in it. RocksDB uses this one too.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Read by jemalloc at the start of the process. Few arenas, since memory that is free in one arena cannot be used by
/// another. Memory unused for a second is returned to the kernel, even while the node is idle. Without `oversize_threshold`, pieces of
/// 8 MB and more would be returned at once. Batches for the engine are as large, and the kernel has to clear the memory of each.
/// Huge pages (`thp`) save a tenth of the time of pipelined commands: the processor has fewer pages to keep track of. A small node
/// [does without them](huge_pages).
#[allow(unsafe_code)] // an exported name; jemalloc declares it as a pointer to a C string, which this is
#[unsafe(export_name = "malloc_conf")]
pub static MALLOC_CONF: &[u8; 102] =
    b"narenas:4,dirty_decay_ms:1000,muzzy_decay_ms:0,background_thread:true,oversize_threshold:0,thp:always\0";

fn main() {
    let result = cli::main();
    flush_lines();
    match result {
        Ok(outcome) => {
            for line in outcome.report() {
                complain(&private::without_logins(&printable(&line)));
            }
            end(if outcome.is_complete() { 0 } else { EXIT_INCOMPLETE })
        }
        Err(error) => {
            // Other threads may still log, and this line must be the last.
            let _stderr = std::io::stderr().lock();
            complain(&private::without_logins(&one_line(&error)));
            end(error.chain().find_map(exit_code).unwrap_or(EXIT_REFUSED))
        }
    }
}
