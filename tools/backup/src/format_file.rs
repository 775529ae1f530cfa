//! The file `FORMAT` marks a backup store, and says whether it is encrypted, and with which key.
//!
//! ```text
//! dstore backup 1          dstore encrypted backup 1
//!                          key FINGERPRINT
//!                          SHA-256 of the lines above
//! ```
//!
//! The file itself is never encrypted. It is checked before all others, so a file that fails to decrypt is damaged, and the key is right.
//! Releases without encryption refuse the second form as an unknown format.

use crate::chunk::CHUNKS_DIR;
use crate::encryption::BackupKey;
use crate::error::StoreError;
use crate::files::{CLAIMS_DIR, DirEntry, ENDS_DIR, LOCK_FILE, LOG_DIR, RESTORE_POINTS_DIR, StorageBackend};
use crate::hash::sha256;
use crate::markers::NODE_MARKERS_DIR;

pub(crate) const FORMAT_FILE: &str = "FORMAT";
const FORMAT_FILE_BYTES_MAX: u64 = 64 << 10;
const UNENCRYPTED_CONTENTS: &str = "dstore backup 1\n";
const ENCRYPTED_FIRST_LINE: &str = "dstore encrypted backup 1\n";

/// Checks that `files` is a store that is encrypted with `key`, or unencrypted if there is none. With `creates`, an empty directory or
/// bucket becomes such a store. `files` must not decrypt.
pub(crate) fn check_format(
    files: &dyn StorageBackend,
    key: Option<&BackupKey>,
    creates: bool,
) -> Result<(), StoreError> {
    let path = files.display_path("");
    let Some(text) = files.read(FORMAT_FILE, FORMAT_FILE_BYTES_MAX)? else {
        if !creates || !may_become_store(&files.list("")?) {
            return Err(StoreError::NotAStore { path });
        }
        let text = key.map_or_else(|| UNENCRYPTED_CONTENTS.to_owned(), |key| encrypted_contents(key.fingerprint()));
        files.write(FORMAT_FILE, text.into())?;
        return files.sync(&[String::new()].into());
    };
    match (parse_fingerprint(files, &String::from_utf8_lossy(&text))?, key) {
        (None, None) => Ok(()),
        (Some(fingerprint), Some(key)) if fingerprint == key.fingerprint() => Ok(()),
        (Some(_), Some(key)) => Err(StoreError::WrongKey { path, key_file: key.file().to_owned() }),
        (Some(_), None) => Err(StoreError::KeyMissing { path }),
        (None, Some(key)) => Err(StoreError::NotEncrypted { path, key_file: key.file().to_owned() }),
    }
}

/// Whether a place with these entries is empty, apart from a dedicated disk's `lost+found` and what other processes of ours have written.
fn may_become_store(entries: &[DirEntry]) -> bool {
    let is_ours = entries.iter().any(|entry| [ENDS_DIR, NODE_MARKERS_DIR].contains(&&entry.name[..]));
    entries.iter().all(|entry| match &entry.name[..] {
        FORMAT_FILE | NODE_MARKERS_DIR | ENDS_DIR | CLAIMS_DIR | "lost+found" => true,
        // An archiver or a backup goes on writing for a moment after its place was emptied. But other programs use such names too.
        LOG_DIR | RESTORE_POINTS_DIR | CHUNKS_DIR | LOCK_FILE => is_ours,
        _ => false,
    })
}

/// Whether the size of `FORMAT` is that of a store with this key, or of one without a key. A listing has it even in cold storage.
pub(crate) fn has_format_size(files: &dyn StorageBackend, key: Option<&BackupKey>) -> Result<bool, StoreError> {
    let bytes = key.map_or(UNENCRYPTED_CONTENTS.len(), |key| encrypted_contents(key.fingerprint()).len());
    Ok(files.list("")?.iter().any(|file| file.name == FORMAT_FILE && file.bytes == bytes as u64))
}

fn encrypted_contents(fingerprint: &str) -> String {
    let lines = format!("{ENCRYPTED_FIRST_LINE}key {fingerprint}\n");
    format!("{lines}{}\n", hex::encode(sha256(lines.as_bytes())))
}

/// Returns the fingerprint of the store's key, or `None` if the store is not encrypted.
fn parse_fingerprint<'a>(files: &dyn StorageBackend, text: &'a str) -> Result<Option<&'a str>, StoreError> {
    if text == UNENCRYPTED_CONTENTS {
        return Ok(None);
    }
    let Some(rest) = text.strip_prefix(ENCRYPTED_FIRST_LINE) else {
        let found = text.trim().lines().next().unwrap_or_default().chars().take(80).collect();
        return Err(StoreError::Format { path: files.display_path(""), found });
    };
    match rest.strip_prefix("key ").and_then(|rest| rest.lines().next()) {
        Some(fingerprint) if text == encrypted_contents(fingerprint) => Ok(Some(fingerprint)),
        _ => Err(StoreError::Damaged {
            path: files.display_path(FORMAT_FILE),
            why: "its checksum does not match".to_owned(),
        }),
    }
}
