//! [`NodeExport`]: the export that a node runs in its own process, for `redis-cli --rdb`.
//!
//! It writes the same file as `dstore export FILE` without options. But it logs its progress, keeps within memory limits, can be cancelled, and
//! fails if the file lacks anything, because its client can be told no warnings.

use std::fs::File;
use std::path::Path;

use anyhow::{anyhow, bail};
use dstore_backup::SourceCluster;
use dstore_rdb::functions_in;
use dstore_resp::Reply;
use dstore_storage_rocksdb::{RocksEngine, RocksOptions};
use dstore_transfer::selection::Selection;

use super::write::{ExportSummary, RdbOptions, RdbSource, write_rdb_file};
use crate::progress::ProgressLine;
use crate::restore::copy_running_cluster;

/// The export reads each table file once, and a node has few descriptors to spare.
const OPEN_FILES_MAX: usize = 32;

/// An export into an `.rdb` file that runs within a node.
pub struct NodeExport<'a> {
    /// The cluster to read. Its flag `is_cancelled` cancels all steps of the export.
    pub cluster: SourceCluster<'a>,
    /// An empty directory for the temporary files. The caller removes it; the returned file stays readable.
    pub scratch: &'a Path,
    /// Memory for the temporary RocksDB.
    pub engine_memory_bytes: usize,
    /// The size of the largest key that may be loaded into memory.
    pub key_bytes_max: usize,
    /// Writes a line of progress to the node's log.
    pub log: fn(&str),
}

impl NodeExport<'_> {
    /// Writes all keys, functions and search indexes, as of one moment.
    ///
    /// # Errors
    ///
    /// The cluster does not answer, the disk fails, the file would be incomplete, or the export was cancelled.
    pub fn write_all(&self) -> anyhow::Result<File> {
        let memory_bytes = self.engine_memory_bytes;
        let options = RocksOptions { memory_bytes, open_files_max: OPEN_FILES_MAX, ..RocksOptions::default() };
        let engine = RocksEngine::open(&self.scratch.join("data"), &options)?;
        let restored = copy_running_cluster(&self.cluster, &engine, &mut self.progress())?;
        self.write(RdbSource::Restored(&engine, restored.last, &Selection::default()))
    }

    /// Writes only the function libraries. That needs no snapshot.
    ///
    /// # Errors
    ///
    /// As for [`NodeExport::write_all`].
    pub fn write_functions(&self) -> anyhow::Result<File> {
        let Reply::Bulk(payload) = self.cluster.target.connect()?.call(&["FUNCTION", "DUMP"])? else {
            bail!("FUNCTION DUMP has returned no payload");
        };
        self.write(RdbSource::Libraries(&functions_in(&payload, usize::MAX)?))
    }

    fn progress(&self) -> ProgressLine {
        ProgressLine::within_node(self.log, self.cluster.is_cancelled.clone())
    }

    fn write(&self, source: RdbSource<'_>) -> anyhow::Result<File> {
        let path = self.scratch.join("dump.rdb");
        let options = RdbOptions { format: None, has_search: true, key_bytes_max: self.key_bytes_max };
        let written = write_rdb_file(source, options, &path, &mut self.progress())?;
        match first_loss(&written) {
            Some(loss) => {
                Err(anyhow!("the file would be incomplete, and `dstore export` writes the rest of it: {loss}"))
            }
            None => Ok(File::open(path)?),
        }
    }
}

/// Describes the first kind of data that the file lacks, with one example.
fn first_loss(written: &ExportSummary) -> Option<String> {
    let listed = written.losses().into_iter().find_map(|(listing, what)| {
        listing.lines.first().map(|example| format!("{} {what}: {example}", listing.count))
    });
    listed.or_else(|| written.search_commands.first().map(|command| format!("an .rdb file cannot hold {command}")))
}
