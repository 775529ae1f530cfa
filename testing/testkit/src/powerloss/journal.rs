//! The journal written by the preloaded library, and the fault switches in its first page.
//!
//! ```text
//! 0     8 bytes   "DSPLOSS1"
//! 8     12 words  of 64 bits, little-endian, in the order of [`Word`]
//! 104   256 bytes fault path, ended by a zero byte
//! 360   1 word    delay of reads
//! 368   1 word    length of the path whose sync has failed, or 0; then that path, up to 1024 bytes
//! 4096  records, each: kind u32 | flags u32 | number u64 | position u64 | payload bytes u64 | payload, padded to 8
//! ```
//!
//! The library maps the file into memory; this side reads and writes it with ordinary calls, which on Linux see the
//! same pages. While the process runs, only aligned words are exchanged.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::PowerLossError;

const MAGIC: &[u8; 8] = b"DSPLOSS1";
const HEADER_BYTES: u64 = 4096;
const FAULT_PATH_AT: u64 = 104;
const FAULT_PATH_BYTES: usize = 256;
/// Position of the read delay, directly after the path.
const READ_STALL_AT: u64 = FAULT_PATH_AT + FAULT_PATH_BYTES as u64;
const FAILED_PATH_BYTES_AT: u64 = READ_STALL_AT + 8;
const FAILED_PATH_AT: u64 = FAILED_PATH_BYTES_AT + 8;
const RECORD_BYTES: usize = 32;

/// The words of the first page. Must match `struct header` in the library.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Word {
    Length,
    Sequence,
    Owner,
    Busy,
    SyncLies,
    SyncStallMs,
    SyncFailAt,
    SyncFailErrno,
    WriteFailAt,
    WriteFailErrno,
    Syncs,
    Writes,
}

/// One operation of the watched process. Paths are relative to the watched directory; open files are identified by inode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Open { inode: u64, path: String, created: bool, truncated: bool },
    Write { inode: u64, offset: u64, bytes: Vec<u8> },
    Truncate { inode: u64, length: u64 },
    Allocate { inode: u64, mode: u32, offset: u64, length: u64 },
    Sync { inode: u64, covers: u64 },
    SyncFailed { inode: u64, covers: u64 },
    Rename { from: String, to: String },
    Unlink { path: String },
    Link { from: String, to: String },
    MakeDirectory { inode: u64, path: String },
    Untracked { what: String },
}

/// An open journal file.
#[derive(Debug)]
pub(crate) struct Journal {
    file: File,
    path: PathBuf,
}

impl Journal {
    /// Creates an empty journal with all switches off.
    pub(crate) fn create(path: &Path) -> Result<Journal, PowerLossError> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        file.set_len(HEADER_BYTES)?;
        file.write_all_at(MAGIC, 0)?;
        Ok(Journal { file, path: path.to_path_buf() })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn get(&self, word: Word) -> Result<u64, PowerLossError> {
        let mut bytes = [0; 8];
        self.file.read_exact_at(&mut bytes, 8 + 8 * word as u64)?;
        Ok(u64::from_le_bytes(bytes))
    }

    pub(crate) fn set(&self, word: Word, value: u64) -> Result<(), PowerLossError> {
        Ok(self.file.write_all_at(&value.to_le_bytes(), 8 + 8 * word as u64)?)
    }

    pub(crate) fn set_read_stall(&self, milliseconds: u64) -> Result<(), PowerLossError> {
        Ok(self.file.write_all_at(&milliseconds.to_le_bytes(), READ_STALL_AT)?)
    }

    pub(crate) fn set_fault_path(&self, needle: &str) -> Result<(), PowerLossError> {
        assert!(needle.len() < FAULT_PATH_BYTES, "a fault path of {} bytes", needle.len());
        let mut bytes = [0; FAULT_PATH_BYTES];
        bytes[..needle.len()].copy_from_slice(needle.as_bytes());
        Ok(self.file.write_all_at(&bytes, FAULT_PATH_AT)?)
    }

    /// The file whose sync the library has made fail since the last call.
    pub(crate) fn take_failed_path(&self) -> Result<Option<PathBuf>, PowerLossError> {
        let mut length = [0; 8];
        self.file.read_exact_at(&mut length, FAILED_PATH_BYTES_AT)?;
        let mut path = vec![0; u64::from_le_bytes(length) as usize];
        if path.is_empty() {
            return Ok(None);
        }
        self.file.read_exact_at(&mut path, FAILED_PATH_AT)?;
        self.file.write_all_at(&[0; 8], FAILED_PATH_BYTES_AT)?;
        Ok(Some(String::from_utf8_lossy(&path).into_owned().into()))
    }

    /// Deletes all records, the id of the process that wrote them, and its failed sync. The switches stay unchanged.
    pub(crate) fn clear(&self) -> Result<(), PowerLossError> {
        self.file.set_len(HEADER_BYTES)?;
        for word in [Word::Length, Word::Sequence, Word::Owner, Word::Busy] {
            self.set(word, 0)?;
        }
        self.take_failed_path().map(drop)
    }

    /// All records so far, in order. `root` is the watched directory.
    pub(crate) fn events(&self, root: &str) -> Result<Vec<Event>, PowerLossError> {
        let length = self.get(Word::Length)? as usize;
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, HEADER_BYTES)?;
        let mut events = Vec::new();
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            let (event, after) = decode(rest, root)?;
            events.push(event);
            rest = after;
        }
        // The library counts a record before it publishes the new length. A kill between the two leaves the count one ahead.
        let (counted, unpublished_max) = (self.get(Word::Sequence)?, u64::from(self.get(Word::Busy)? != 0));
        if counted.checked_sub(events.len() as u64).is_none_or(|unpublished| unpublished > unpublished_max) {
            return Err(PowerLossError::Journal(format!("{} records, but {counted} were counted", events.len())));
        }
        Ok(events)
    }
}

fn decode<'a>(bytes: &'a [u8], root: &str) -> Result<(Event, &'a [u8]), PowerLossError> {
    let damaged = |what: &str| PowerLossError::Journal(what.to_string());
    let (head, rest) = bytes.split_at_checked(RECORD_BYTES).ok_or_else(|| damaged("a record without its head"))?;
    let half = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four bytes"));
    let word = |at: usize| u64::from_le_bytes(head[at..at + 8].try_into().expect("eight bytes"));
    let (kind, flags, number, position) = (half(0), half(4), word(8), word(16));
    let payload_bytes = usize::try_from(word(24)).map_err(|_| damaged("an absurd payload"))?;
    let payload = rest.get(..payload_bytes).ok_or_else(|| damaged("a record cut short"))?;
    let after = rest.get(payload_bytes.next_multiple_of(8)..).ok_or_else(|| damaged("a record cut short"))?;

    let text = || String::from_utf8(payload.to_vec()).map_err(|_| damaged("a path that is not UTF-8"));
    let relative = |path: &str| {
        let inside = path.strip_prefix(root).ok_or_else(|| damaged("a path outside the watched directory"))?;
        Ok::<_, PowerLossError>(inside.trim_start_matches('/').to_string())
    };
    let path = || relative(&text()?);
    let two_paths = || {
        let text = text()?;
        let (from, to) = text.split_once('\0').ok_or_else(|| damaged("one path where two belong"))?;
        Ok::<_, PowerLossError>((relative(from)?, relative(to)?))
    };
    let event = match kind {
        1 => Event::Open { inode: number, path: path()?, created: flags & 1 != 0, truncated: flags & 2 != 0 },
        2 => Event::Write { inode: number, offset: position, bytes: payload.to_vec() },
        3 => Event::Truncate { inode: number, length: position },
        4 => {
            let length = payload.try_into().map_err(|_| damaged("an allocation without its length"))?;
            Event::Allocate { inode: number, mode: flags, offset: position, length: u64::from_le_bytes(length) }
        }
        5 => Event::Sync { inode: number, covers: position },
        6 => Event::SyncFailed { inode: number, covers: position },
        7 => two_paths().map(|(from, to)| Event::Rename { from, to })?,
        8 => Event::Unlink { path: path()? },
        9 => two_paths().map(|(from, to)| Event::Link { from, to })?,
        10 => Event::MakeDirectory { inode: number, path: path()? },
        11 => Event::Untracked { what: text()? },
        _ => return Err(damaged("a record of an unknown kind")),
    };
    Ok((event, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_kill_inside_a_call_leaves_a_record_counted_but_unpublished() {
        let directory = tempfile::tempdir().unwrap();
        let journal = Journal::create(&directory.path().join("journal")).unwrap();
        let is_read = |(counted, busy)| {
            journal.set(Word::Sequence, counted).unwrap();
            journal.set(Word::Busy, busy).unwrap();
            journal.events("/").is_ok()
        };
        assert_eq!([(0, 0), (0, 1), (1, 1), (1, 0), (2, 1)].map(is_read), [true, true, true, false, false]);
    }
}
