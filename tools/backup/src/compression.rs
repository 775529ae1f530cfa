//! Zstandard compression, with limits on the decompressed size.

use std::io::{self, Read};

/// Zstandard's default: higher levels cost much time and save little.
const ZSTD_LEVEL: i32 = 3;
/// Limits the Zstandard decoder's window to 8 MiB. Data compressed at `ZSTD_LEVEL` needs 2 MiB.
const WINDOW_LOG_MAX: u32 = 23;
/// The maximum uncompressed size of a backup chunk, or of the log entries that are compressed together. Any single log entry fits.
pub(crate) const DECOMPRESSED_BYTES_MAX: u64 = 1 << 30;
/// The maximum size of a stored file. It leaves room for `DECOMPRESSED_BYTES_MAX` of incompressible data, plus a few MiB of earlier log
/// entries in the same file.
pub(crate) const COMPRESSED_FILE_BYTES_MAX: u64 = DECOMPRESSED_BYTES_MAX + (16 << 20);

/// Compresses bytes. Refuses input above `DECOMPRESSED_BYTES_MAX`, which could not be read back.
pub(crate) fn compress(bytes: &[u8]) -> io::Result<Vec<u8>> {
    check_file_size_limit(bytes.len() as u64, DECOMPRESSED_BYTES_MAX)?;
    zstd::bulk::compress(bytes, ZSTD_LEVEL)
}

pub(crate) fn decompress(packed: &[u8], bytes_max: u64) -> io::Result<Vec<u8>> {
    check_file_size_limit(zstd::zstd_safe::get_frame_content_size(packed).ok().flatten().unwrap_or(0), bytes_max)?;
    let mut decoder = zstd::Decoder::with_buffer(packed)?;
    decoder.window_log_max(WINDOW_LOG_MAX)?;
    read_at_most(decoder, bytes_max)
}

/// Reads all of `source`. Fails with [`io::ErrorKind::FileTooLarge`] if the source has more than `bytes_max` bytes.
pub(crate) fn read_at_most(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max + 1).read_to_end(&mut bytes)?;
    check_file_size_limit(bytes.len() as u64, bytes_max).map(|()| bytes)
}

pub(crate) fn check_file_size_limit(bytes: u64, bytes_max: u64) -> io::Result<()> {
    if bytes > bytes_max {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("it has more than {bytes_max} bytes")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_is_unpacked_than_allowed() {
        let packed = compress(&[0; 1000]).unwrap();
        assert_eq!(decompress(&packed, 1000).unwrap(), [0; 1000]);
        assert_eq!(decompress(&packed, 999).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        assert_eq!(decompress(&packed.repeat(1000), 5000).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }
}
