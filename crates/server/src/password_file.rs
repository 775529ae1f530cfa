//! Notices changes of the node's password: since its last start, and in its file while it runs.
//!
//! A pipe can be read only once, so its password stays.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use dstore_config::data_dir::{DataDirError, write_beside};
use dstore_config::private::reread_password;
use dstore_driver::Mail;
use dstore_net::Mailbox;
use dstore_node::password_digest;

/// Interval at which a node reads the file again.
const READ_AGAIN: Duration = Duration::from_secs(2);

/// The file of the data directory with the digest of the password that the node saw last. It is empty if the node never had one.
const SEEN: &str = "PASSWORD";

/// The digest of the password that the node with the data directory `dir` saw last, if `password` is another one.
///
/// A directory without that knowledge takes the password as seen, because the cluster may have replaced it. The exception is a node that
/// `founds_cluster` alone, perhaps from a backup with another password.
///
/// # Errors
///
/// The directory's file cannot be read or written.
pub fn previous(dir: &Path, password: Option<&str>, founds_cluster: bool) -> anyhow::Result<Option<String>> {
    let (path, digest) = (dir.join(SEEN), password.map(|password| password_digest(password.as_bytes())));
    let failed = |error| DataDirError::Io { path: path.clone(), error };
    let seen = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let seen = digest.clone().filter(|_| !founds_cluster).unwrap_or_default();
            write_beside(dir, SEEN, &seen).map_err(failed)?;
            seen
        }
        read => read.map_err(failed)?,
    };
    Ok(digest.is_some_and(|digest| digest != seen).then_some(seen))
}

/// Notes that the cluster has stored the node's new password. This blocks, so that no later change is answered before it is durable.
pub fn note_stored(dir: &Path, digest: &str) {
    if let Err(error) = write_beside(dir, SEEN, digest) {
        tracing::warn!("cannot write {}: {error}; the next start stores the password again", dir.join(SEEN).display());
    }
}

/// Starts to read a node's password file again every few seconds. `current` is the password that the node has started with.
///
/// # Errors
///
/// No thread could be started.
pub fn follow(path: PathBuf, current: &str, node: Mailbox<Mail>) -> anyhow::Result<()> {
    if !path.is_file() {
        return Ok(());
    }
    let mut seen = Ok(current.as_bytes().to_vec());
    let mut in_use = current.as_bytes().to_vec();
    let work = move || {
        loop {
            std::thread::sleep(READ_AGAIN);
            let now = reread_password(&path).map_err(|error| format!("{error:#}"));
            match &now {
                Ok(password) if *password != in_use => {
                    in_use.clone_from(password);
                    // Mail is refused only by a loop that has ended.
                    let _ = node.post(Mail::Password(Bytes::from(password.clone())));
                }
                Err(why) if now != seen => tracing::warn!("the password stays as it is: {why}"),
                _ => {}
            }
            seen = now;
        }
    };
    let thread = std::thread::Builder::new().name("password".to_owned()).spawn(work);
    thread.map(drop).context("cannot start the thread that follows the password")
}
