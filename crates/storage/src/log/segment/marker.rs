//! [`Marker`]: a small file that shows how far the log must reach. Its name has the number of the newest segment, and its content the
//! end of the last frame that was synced there.
//!
//! Each segment names the one before it, and each frame proves that the one before it was synced. Nothing in the segments vouches for the
//! last ones. Without the marker, a log with a lost newest file or a damaged last frame would look like one that a crash has cut short,
//! and the node would forget writes and votes.
//!
//! The marker changes only after the name or the frame that it tells of is durable, so it is never ahead. It is not synced itself: it
//! survives the end of the process, and after a power loss it is as old as the kernel's last writeback. It may also be behind or absent
//! after a version ran that ignores it, or if the disk had no space for it.

use std::io::ErrorKind;

use super::file::{SegmentFile, segment_name};
use super::format::{SYNCED_END_BYTES, decode_synced_end, encode_synced_end};
use crate::log::disk::{Disk, DiskFile};
use crate::log::error::LogError;

const PREFIX: &str = "newest-";

/// See the [module](self).
pub(crate) struct Marker {
    number: Option<u64>,
    /// Open from the first [`Marker::advance`] on, unless the disk was full at the last one.
    file: Option<Box<dyn DiskFile>>,
}

fn name_of(number: u64) -> String {
    format!("{PREFIX}{number}")
}

/// No acknowledged write depends on the marker, so a lack of space for it must neither stop the log nor block a start.
fn unless_full<T>(result: Result<T, LogError>) -> Result<Option<T>, LogError> {
    match result {
        Err(LogError::Full { .. }) => Ok(None),
        result => result.map(Some),
    }
}

impl Marker {
    /// Finds it among the names of the log's files.
    pub(crate) fn find(names: &[String]) -> Marker {
        let number = names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok()).max();
        Marker { number, file: None }
    }

    /// Refuses a log that ends before the marked segment. `numbers` ascend.
    pub(crate) fn check(&self, disk: &dyn Disk, numbers: &[u64]) -> Result<(), LogError> {
        let Some(number) = self.number.filter(|number| numbers.last() < Some(number)) else { return Ok(()) };
        let lost = if numbers.is_empty() { "the log itself is gone" } else { "the end of the log is gone" };
        let what = format!("{lost}: this segment is missing, and the file {PREFIX}{number} shows that it existed");
        Err(LogError::Damaged { path: disk.path(&segment_name(number)), offset: 0, what })
    }

    /// Refuses a log whose readable frames end at `end` of its `newest` segment, if a later frame was synced.
    pub(crate) fn check_end(&self, disk: &dyn Disk, newest: &SegmentFile, end: u32) -> Result<(), LogError> {
        let Some(name) = self.number.map(name_of) else { return Ok(()) };
        let mut content = [0; SYNCED_END_BYTES];
        match disk.open(&name).and_then(|file| file.read_at(&mut content, 0)) {
            // Earlier versions leave the file empty.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
            read => read.map_err(|error| LogError::io("read", &disk.path(&name), error))?,
        }
        let Some(synced) = decode_synced_end(content, newest.life).filter(|synced| *synced > end) else {
            return Ok(());
        };
        let what = format!(
            "the last writes cannot be read, but the file {name} shows that they were synced up to {synced}. Replace the node. If no \
             other node or backup has the data, delete that file to accept their loss"
        );
        Err(LogError::Damaged { path: newest.path.clone(), offset: end.into(), what })
    }

    /// Marks a segment whose name is durable.
    pub(crate) fn advance(&mut self, disk: &dyn Disk, number: u64) -> Result<(), LogError> {
        let name = name_of(number);
        let renamed = match self.number.replace(number) {
            Some(before) if before == number => Ok(()),
            Some(before) => disk.rename(&name_of(before), &name),
            None => Err(ErrorKind::NotFound.into()),
        };
        let create = || disk.create(&name, SYNCED_END_BYTES as u32);
        let file = match renamed.and_then(|()| disk.open(&name)) {
            Ok(file) if file.bytes_len().is_ok_and(|bytes| bytes == SYNCED_END_BYTES as u64) => Ok(file),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => create(),
        };
        self.file = unless_full(file.map_err(|error| LogError::io("create", &disk.path(&name), error)))?;
        Ok(())
    }

    /// Records that the marked segment is synced up to `end`. Call it before those frames are acknowledged.
    pub(crate) fn record_end(&self, disk: &dyn Disk, newest: &SegmentFile, end: u32) -> Result<(), LogError> {
        let Some(file) = &self.file else { return Ok(()) };
        let written = file.write_at(&encode_synced_end(end, newest.life), 0);
        let path = || disk.path(&name_of(newest.life.segment));
        unless_full(written.map_err(|error| LogError::io("write", &path(), error))).map(drop)
    }
}
