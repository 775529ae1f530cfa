//! [`Marker`]: an empty file whose name has the number of the newest segment.
//!
//! Each segment names the one before it, but no segment names the newest. Without the marker, a log that has lost its newest file would
//! look complete, and the node would forget writes and votes.
//!
//! The marker is renamed after the segment's name is durable, so it is never ahead. It may be behind or absent: after a crash, or after a
//! version ran that ignores it.

use super::file::segment_name;
use crate::log::disk::Disk;
use crate::log::error::LogError;

const PREFIX: &str = "newest-";

/// See the [module](self).
pub(crate) struct Marker {
    number: Option<u64>,
}

impl Marker {
    /// Finds it among the names of the log's files.
    pub(crate) fn find(names: &[String]) -> Marker {
        Marker { number: names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok()).max() }
    }

    /// Refuses a log that ends before the marked segment. `numbers` ascend.
    pub(crate) fn check(&self, disk: &dyn Disk, numbers: &[u64]) -> Result<(), LogError> {
        let Some(number) = self.number.filter(|number| numbers.last() < Some(number)) else { return Ok(()) };
        let lost = if numbers.is_empty() { "the log itself is gone" } else { "the end of the log is gone" };
        let what = format!("{lost}: this segment is missing, and the file {PREFIX}{number} shows that it existed");
        Err(LogError::Damaged { path: disk.path(&segment_name(number)), offset: 0, what })
    }

    /// Marks a segment whose name is durable.
    pub(crate) fn advance(&mut self, disk: &dyn Disk, number: u64) -> Result<(), LogError> {
        let name = format!("{PREFIX}{number}");
        let renamed = match self.number.replace(number) {
            Some(before) if before == number => return Ok(()),
            Some(before) => disk.rename(&format!("{PREFIX}{before}"), &name),
            None => Err(std::io::ErrorKind::NotFound.into()),
        };
        let marked = match renamed {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => disk.create(&name, 0).map(drop),
            other => other,
        };
        marked.map_err(|error| LogError::io("create", &disk.path(&name), error))
    }
}
