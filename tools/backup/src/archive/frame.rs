//! Frames: the checksummed, compressed blocks of an archived log file. Only a file's last frame may be torn.
//!
//! ```text
//!  0        4        8                    16
//! +--------+--------+--------------------+----------------------------------+
//! | bytes  | CRC32C | covered until, ms  | entries, compressed by Zstandard |
//! | of 4.. | of 8.. |                    |                                  |
//! +--------+--------+--------------------+----------------------------------+
//! ```
//!
//! With this frame, the archive has every write acknowledged up to the time "covered until". The header's numbers are little-endian. Each
//! log entry is a key-value record: the key is its log index (u64, big-endian), and the value is its payload, which is empty if the entry
//! changes nothing.

use std::io;

use crate::compression::{DECOMPRESSED_BYTES_MAX, compress, decompress};

const HEADER_BYTES: usize = 8;

/// Encodes log entries as a compressed, checksummed frame. The caller guarantees that, once this frame is stored, the archive holds every
/// write acknowledged up to the time `covered_ms`.
pub(super) fn encode(covered_ms: u64, entries: &[u8]) -> io::Result<Vec<u8>> {
    let (covered, packed) = (covered_ms.to_le_bytes(), compress(entries)?);
    let length = u32::try_from(4 + covered.len() + packed.len()).expect("`compress` limits the size");
    let crc = crc32c::crc32c_append(crc32c::crc32c(&covered), &packed);
    Ok([&length.to_le_bytes()[..], &crc.to_le_bytes(), &covered, &packed].concat())
}

/// Decodes the next frame and advances `file` past it. Returns the time up to which the archive holds all acknowledged writes, together
/// with the frame's entries. Returns `None` at the end of the file, or if the last frame was only partly written.
pub(super) fn decode_next(file: &mut &[u8]) -> Result<Option<(u64, Vec<u8>)>, String> {
    let Some((header, body)) = file.split_first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let [bytes, crc] = [0, 4].map(|at| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes")));
    let incomplete =
        || if has_intact_frame(body, crc) { Err("a frame has a wrong length".to_owned()) } else { Ok(None) };
    let Some((frame, rest)) = body.split_at_checked((bytes as usize).saturating_sub(4)) else { return incomplete() };
    let Some((covered, entries)) = frame.split_first_chunk::<8>() else { return incomplete() };
    if crc32c::crc32c(frame) != crc {
        // A power loss may leave the last frame at full length but with unwritten content.
        return if rest.is_empty() { incomplete() } else { Err("a frame does not match its checksum".to_owned()) };
    }
    *file = rest;
    let records = decompress(entries, DECOMPRESSED_BYTES_MAX).map_err(|error| error.to_string())?;
    Ok(Some((u64::from_le_bytes(*covered), records)))
}

/// Whether `body` holds an intact frame followed by more data. If so, the frame failed to decode because its length field is corrupt, not
/// because of a torn write. The check does not need the length field, since Zstandard data is self-delimiting.
fn has_intact_frame(body: &[u8], crc: u32) -> bool {
    let packed = body.get(8..).and_then(|packed| zstd::zstd_safe::find_frame_compressed_size(packed).ok());
    packed.is_some_and(|packed| 8 + packed < body.len() && crc32c::crc32c(&body[..8 + packed]) == crc)
}
