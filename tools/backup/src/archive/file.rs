//! [`LogFile`]: a file of the archived log. Its name encodes its log position, so files can be selected without reading them.

use std::collections::HashMap;

use crate::error::StoreError;
use crate::files::{DirEntry, StorageBackend};
pub(super) use crate::files::{LOG_DIR, RESTORE_POINTS_DIR};

pub(super) fn range_log_directory(cluster: &str, range: u64) -> String {
    format!("{LOG_DIR}/{cluster}/{range}")
}

pub(super) fn restore_points_directory(cluster: &str) -> String {
    format!("{RESTORE_POINTS_DIR}/{cluster}")
}

/// The log index and the time at which an archive file ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogFileEnd {
    /// The index of the file's last entry. In a file without entries, this index equals `LogFile::after`.
    pub(super) last: u64,
    /// Every write that the cluster acknowledged up to this time is in the Raft log at or before index `last`.
    pub(super) covered_ms: u64,
}

/// Builds the name of an archived log file. `end` is `None` for a file that can still be appended to.
pub(super) fn log_file_name(directory: &str, after: u64, writer: u64, end: Option<LogFileEnd>) -> String {
    let end = end.map(|LogFileEnd { last, covered_ms }| format!("-{last:020}-{covered_ms:013}")).unwrap_or_default();
    format!("{directory}/{after:020}-{writer:016x}{end}")
}

/// A listed file of the archived log, with the positions parsed from its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogFile {
    /// The log index just before the file's first entry.
    pub(super) after: u64,
    pub(super) writer: u64,
    /// The log index and time at which the file ends, taken from its name. `None` for an appendable file, whose name omits them.
    pub(super) end: Option<LogFileEnd>,
    /// The log index after which the same archiver's next file begins, or `None` if this is that archiver's latest file.
    pub(super) next_after: Option<u64>,
    pub(super) listed: DirEntry,
}

impl LogFile {
    fn parse(listed: DirEntry) -> Option<LogFile> {
        let (after, writer, end) = match listed.file_name().split('-').collect::<Vec<_>>()[..] {
            [after, writer] => (after, writer, None),
            [after, writer, last, ms] => {
                (after, writer, Some(LogFileEnd { last: last.parse().ok()?, covered_ms: ms.parse().ok()? }))
            }
            _ => return None,
        };
        let (after, writer) = (after.parse().ok()?, u64::from_str_radix(writer, 16).ok()?);
        Some(LogFile { after, writer, end, next_after: None, listed })
    }

    /// Lists the archive files in `directory`, ordered by log position.
    pub(super) fn list(files: &dyn StorageBackend, directory: &str) -> Result<Vec<LogFile>, StoreError> {
        let mut found: Vec<LogFile> = files.list(directory)?.into_iter().filter_map(LogFile::parse).collect();
        found.sort_unstable();
        let mut next = HashMap::new();
        for file in found.iter_mut().rev() {
            file.next_after = next.insert(file.writer, file.after);
        }
        Ok(found)
    }

    /// Whether a restore from a backup taken at log index `index` certainly does not need this file. The check uses only the log positions
    /// in the archive's file names.
    pub(super) fn is_obsolete_for_backup_at(&self, index: u64) -> bool {
        // If the same writer has a later file, this file is needed only if it has entries after `index`.
        let is_superseded = self.next_after.is_some_and(|next| next <= index || next == self.after);
        is_superseded || self.end.is_some_and(|end| end.last < index)
    }
}
