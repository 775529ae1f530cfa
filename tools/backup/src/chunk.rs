//! [`ChunkId`]: the content address of a chunk of backed-up records. Equal chunks have equal ids, so backups share
//! them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::encryption::BackupKey;
use crate::hash::sha256;

/// The directory with all chunks.
pub(crate) const CHUNKS_DIR: &str = "chunks";

/// The SHA-256 of a chunk's records, or in an encrypted store their HMAC-SHA256.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct ChunkId([u8; 32]);

impl ChunkId {
    /// Computes a chunk's id: the SHA-256 hash of its encoded records.
    pub fn from_records(records: &[u8]) -> ChunkId {
        ChunkId(sha256(records))
    }

    /// Computes a chunk's id in a store with this key, if it has one.
    pub(crate) fn with_key(key: Option<&BackupKey>, records: &[u8]) -> ChunkId {
        key.map_or_else(|| ChunkId::from_records(records), |key| ChunkId(key.hash_chunk(records)))
    }

    /// The chunk's subdirectory: the first byte of its hash, in hexadecimal.
    pub(crate) fn directory(&self) -> String {
        hex::encode(&self.0[..1])
    }

    pub(crate) fn file_path(&self) -> String {
        format!("{CHUNKS_DIR}/{}/{self}", self.directory())
    }
}

impl fmt::Display for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl From<ChunkId> for String {
    fn from(id: ChunkId) -> String {
        id.to_string()
    }
}

impl TryFrom<String> for ChunkId {
    type Error = String;

    fn try_from(text: String) -> Result<ChunkId, String> {
        let bytes = hex::decode(&text).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(ChunkId).ok_or_else(|| format!("`{text}` is no name of a chunk"))
    }
}
