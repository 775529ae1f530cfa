//! [`KeyFileArg`]: the flag `--key-file`, which every command that opens a backup store takes.

use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use clap::Args;
use dstore_backup::{BackupKey, StoreLocation};
use dstore_config::shell;

#[derive(Args)]
pub(crate) struct KeyFileArg {
    /// File with the key that encrypts the backups. Make one with: (umask 077; openssl rand -hex 32 > FILE)
    #[arg(long, value_name = "FILE", env = "DSTORE_BACKUP_KEY_FILE")]
    key_file: Option<PathBuf>,
}

impl KeyFileArg {
    /// Reads the key, if one is given, and returns `place` with it. Call it once: the file may be a pipe.
    pub(crate) fn attach_to(&self, place: &StoreLocation) -> anyhow::Result<StoreLocation> {
        Ok(place.clone().with_key(self.key_file.as_deref().map(BackupKey::from_file).transpose()?))
    }
}

/// The shell words that name `place` and its key file, for a command that the user is to paste.
pub(crate) fn place_arguments(place: &StoreLocation) -> String {
    let word = shell::quote(place.to_string());
    match place.key() {
        Some(key) => format!("{word} --key-file {}", shell::quote(key.file().as_os_str().as_bytes())),
        None => word,
    }
}
