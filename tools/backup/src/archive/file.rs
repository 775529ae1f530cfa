//! [`LogFile`]: a file of the archived log. Its name encodes its log position, so files can be selected without reading them.

use std::collections::HashMap;

use crate::error::StoreError;
use crate::files::{Files, Listed};

pub(super) const LOG: &str = "log";
pub(super) const POINTS: &str = "points";

pub(super) fn directory(cluster: &str, range: u64) -> String {
    format!("{LOG}/{cluster}/{range}")
}

pub(super) fn points_directory(cluster: &str) -> String {
    format!("{POINTS}/{cluster}")
}

/// Where a file ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct End {
    /// The index of the file's last entry. In a file without entries, it equals `LogFile::after`.
    pub(super) last: u64,
    /// The entries up to `last` contain every write that was acknowledged until this time.
    pub(super) covered_ms: u64,
}

/// Builds the name of a log file. The name of an immutable file includes its `end`.
pub(super) fn name(directory: &str, after: u64, writer: u64, end: Option<End>) -> String {
    let end = end.map(|End { last, covered_ms }| format!("-{last:020}-{covered_ms:013}")).unwrap_or_default();
    format!("{directory}/{after:020}-{writer:016x}{end}")
}

/// A listed file of the archived log, with the positions parsed from its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogFile {
    /// The log index just before the file's first entry.
    pub(super) after: u64,
    pub(super) writer: u64,
    /// None if the name has no end, because the file can be appended to.
    pub(super) end: Option<End>,
    /// The `after` index of the same writer's next file.
    pub(super) next_after: Option<u64>,
    pub(super) listed: Listed,
}

impl LogFile {
    fn parse(listed: Listed) -> Option<LogFile> {
        let (after, writer, end) = match listed.last_part().split('-').collect::<Vec<_>>()[..] {
            [after, writer] => (after, writer, None),
            [after, writer, last, ms] => {
                (after, writer, Some(End { last: last.parse().ok()?, covered_ms: ms.parse().ok()? }))
            }
            _ => return None,
        };
        let (after, writer) = (after.parse().ok()?, u64::from_str_radix(writer, 16).ok()?);
        Some(LogFile { after, writer, end, next_after: None, listed })
    }

    /// The files of a range, in order.
    pub(super) fn list(files: &dyn Files, directory: &str) -> Result<Vec<LogFile>, StoreError> {
        let mut found: Vec<LogFile> = files.list(directory)?.into_iter().filter_map(LogFile::parse).collect();
        found.sort_unstable();
        let mut next = HashMap::new();
        for file in found.iter_mut().rev() {
            file.next_after = next.insert(file.writer, file.after);
        }
        Ok(found)
    }

    /// Whether the file names prove that a backup at log index `index` does not need this file.
    pub(super) fn is_spare(&self, index: u64) -> bool {
        // The writer's next file covers a later time, so this one counts only for its entries.
        let is_superseded = self.next_after.is_some_and(|next| next <= index || next == self.after);
        is_superseded || self.end.is_some_and(|end| end.last < index)
    }
}
