//! Repairs a manifest whose last record was torn by a power loss.
//!
//! RocksDB appends a record to its manifest for each change of its set of table files, and syncs it before relying on it. A power loss can
//! leave any part of an unsynced record. RocksDB ignores a record that merely ends early. But if the end of the record is on disk and its
//! beginning is not, RocksDB reports corruption and does not open the database.
//!
//! [`cut`] truncates the file after the last complete record. Each prefix of a manifest describes an earlier state of the data. Other
//! damage can look like a torn record, so that state is checked before the cut (`checked`): it must have all its files, and the node's
//! log must reach back to it.
//!
//! The file has the format of RocksDB's logs (`db/log_format.h` in its source): blocks of 32 KiB that contain fragments.
//!
//! ```text
//! 0      4        6      7
//! | crc  | length | type | payload ...
//!   u32    u16      u8     `length` bytes      little-endian; no fragment crosses the end of a block
//!
//! crc    masked CRC-32C of type and payload
//! type   1 whole record, 2 its first fragment, 3 one in the middle, 4 its last
//! ```

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use dstore_storage::EngineError;

use crate::error::io_error;

const BLOCK: usize = 32 << 10;
const HEADER: usize = 7;
/// Maximum length of a torn tail. One change of the set of files writes less, so a longer tail means other damage.
const TAIL_MAX: usize = 1 << 20;

/// The manifest of the database at `path`.
pub(crate) fn current(path: &Path) -> Result<PathBuf, EngineError> {
    let current = path.join("CURRENT");
    let text = fs::read_to_string(&current).map_err(|error| io_error("read", &current, &error))?;
    let name = text.strip_suffix('\n').filter(|name| name.starts_with("MANIFEST-"));
    Ok(path.join(name.ok_or_else(|| EngineError::Corrupt(format!("{} names no manifest", current.display())))?))
}

/// Where the complete records of the manifest end, if a power loss can explain the rest.
pub(crate) fn torn_at(path: &Path) -> Option<u64> {
    let bytes = fs::read(current(path).ok()?).ok()?;
    let whole = whole_records(&bytes);
    (whole > 0 && (1..=TAIL_MAX).contains(&(bytes.len() - whole))).then_some(whole as u64)
}

/// Truncates the manifest to `whole` bytes.
pub(crate) fn cut(path: &Path, whole: u64) -> Result<(), EngineError> {
    let manifest = current(path)?;
    let cut = || -> std::io::Result<()> {
        let file = File::options().write(true).open(&manifest)?;
        file.set_len(whole)?;
        file.sync_all()
    };
    cut().map_err(|error| io_error("cut", &manifest, &error))?;
    tracing::warn!(path = %manifest.display(), offset = whole, "dropped a torn record at the end of the manifest");
    Ok(())
}

/// The end of the last complete record before any damaged one.
fn whole_records(bytes: &[u8]) -> usize {
    let (mut at, mut whole) = (0, 0);
    let mut within = false;
    loop {
        let left = BLOCK - at % BLOCK;
        if left < HEADER {
            at += left;
            continue;
        }
        let Some((kind, end)) = fragment(bytes, at, left) else { return whole };
        within = match (kind, within) {
            (1, false) | (4, true) => false,
            (2, false) | (3, true) => true,
            _ => return whole,
        };
        at = end;
        if !within {
            whole = end;
        }
    }
}

/// The type and end of the fragment at `at`, if it is valid. `left` bytes are left in its block.
fn fragment(bytes: &[u8], at: usize, left: usize) -> Option<(u8, usize)> {
    let header = bytes.get(at..at + HEADER)?;
    let stored = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    let size = HEADER + usize::from(u16::from_le_bytes([header[4], header[5]]));
    let summed = bytes.get(at + HEADER - 1..at + size)?;
    let crc = crc32c::crc32c(summed).rotate_right(15).wrapping_add(0xa282_ead8);
    (size <= left && crc == stored).then_some((header[6], at + size))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fragment_of(kind: u8, payload: &[u8]) -> Vec<u8> {
        let summed: Vec<u8> = std::iter::once(kind).chain(payload.iter().copied()).collect();
        let crc = crc32c::crc32c(&summed).rotate_right(15).wrapping_add(0xa282_ead8);
        let length = u16::try_from(payload.len()).expect("short");
        [&crc.to_le_bytes()[..], &length.to_le_bytes(), &summed].concat()
    }

    #[test]
    fn records_are_counted_up_to_the_first_that_is_not_whole() {
        let first = fragment_of(1, b"one");
        let long = BLOCK - first.len() - HEADER - 3; // leaves 3 bytes of the block, too few for a header
        let second = [fragment_of(2, &vec![7; long]), vec![0; 3], fragment_of(4, b"rest")].concat();
        let third = fragment_of(1, b"three");
        let all = [&first[..], &second, &third].concat();
        assert_eq!(whole_records(&all), all.len());
        for length in 0..all.len() {
            let whole = [0, first.len(), first.len() + second.len()].into_iter().rfind(|end| *end <= length);
            assert_eq!(Some(whole_records(&all[..length])), whole, "of {length} bytes");
        }
        for damaged in (0..first.len() + 20).chain(BLOCK - 20..all.len()) {
            let mut bytes = all.clone();
            bytes[damaged] ^= 1;
            let ends = [0, first.len(), first.len() + second.len(), all.len()];
            let whole = ends.into_iter().rfind(|end| *end <= damaged);
            if !(BLOCK - 3..BLOCK).contains(&damaged) {
                assert_eq!(Some(whole_records(&bytes)), whole, "damaged at {damaged}");
            }
        }
    }
}
