//! [`Staging`]: reassembles the chunks of an incoming snapshot and stores them, off the loop.

use bytes::Bytes;
use dstore_storage::snapshot::{Install, InstallError};

/// Size of the length field before each chunk.
const LENGTH_BYTES: usize = 4;

/// Why receiving a snapshot failed.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// Its data is invalid, or there is no disk space for it.
    #[error(transparent)]
    Install(#[from] InstallError),
    /// A chunk, and so a record, is larger than this node allows.
    #[error("a chunk of {bytes} bytes, and log_segment_bytes allows {bytes_max} here")]
    LargeChunk {
        /// Its size in bytes.
        bytes: usize,
        /// The limit in bytes.
        bytes_max: usize,
    },
    /// The sender ended the stream before the snapshot was complete.
    #[error("the stream ended before chunk {next}")]
    CutShort {
        /// The first missing chunk.
        next: u64,
    },
}

/// Stores a snapshot piece by piece.
pub struct Staging {
    install: Install,
    chunks: Chunks,
}

impl Staging {
    pub(super) fn new(install: Install, chunk_bytes_max: usize) -> Staging {
        Staging { install, chunks: Chunks::new(chunk_bytes_max) }
    }

    /// The number of the first missing chunk.
    pub(super) fn next_number(&self) -> u64 {
        self.install.next_number()
    }

    /// Stores pieces. True if they included the last chunk.
    pub(super) fn store(&mut self, pieces: &[Bytes]) -> Result<bool, ReceiveError> {
        for piece in pieces {
            self.chunks.push(piece);
            while let Some(chunk) = self.chunks.next()? {
                if self.install.add(chunk)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    pub(super) fn into_install(self) -> Install {
        self.install
    }
}

/// Reassembles chunks from pieces.
struct Chunks {
    /// Bytes of incomplete chunks, including their lengths.
    buffer: Vec<u8>,
    /// Offset of the next chunk.
    at: usize,
    chunk_bytes_max: usize,
}

impl Chunks {
    fn new(chunk_bytes_max: usize) -> Chunks {
        Chunks { buffer: Vec::new(), at: 0, chunk_bytes_max }
    }

    fn push(&mut self, piece: &[u8]) {
        self.buffer.drain(..self.at);
        self.at = 0;
        self.buffer.extend_from_slice(piece);
    }

    fn next(&mut self) -> Result<Option<&[u8]>, ReceiveError> {
        let rest = &self.buffer[self.at..];
        let Some((length, rest)) = rest.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let length = u32::from_le_bytes(*length) as usize;
        if length > self.chunk_bytes_max {
            return Err(ReceiveError::LargeChunk { bytes: length, bytes_max: self.chunk_bytes_max });
        }
        let Some(chunk) = rest.get(..length) else { return Ok(None) };
        self.at += LENGTH_BYTES + length;
        Ok(Some(chunk))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_the_stream(chunks: &[&[u8]]) -> Vec<u8> {
        let framed = |chunk: &&[u8]| [&(chunk.len() as u32).to_le_bytes()[..], chunk].concat();
        chunks.iter().flat_map(framed).collect()
    }

    #[test]
    fn chunks_come_out_as_they_went_in_however_they_are_cut() {
        let sent: [&[u8]; 4] = [b"first", b"", b"a longer third one", b"x"];
        let stream = on_the_stream(&sent);
        for size in 1..=stream.len() {
            let mut chunks = Chunks::new(18);
            let mut found = Vec::new();
            for piece in stream.chunks(size) {
                chunks.push(piece);
                while let Some(chunk) = chunks.next().unwrap() {
                    found.push(chunk.to_vec());
                }
            }
            assert_eq!(found, sent, "pieces of {size} bytes");
        }
    }

    #[test]
    fn a_chunk_beyond_the_bound_is_refused_before_it_comes() {
        let mut chunks = Chunks::new(3);
        chunks.push(&on_the_stream(&[b"fine"])[..4]);
        let error = chunks.next().unwrap_err().to_string();
        assert!(error.contains("a chunk of 4 bytes") && error.contains("log_segment_bytes allows 3"), "{error}");
    }
}
