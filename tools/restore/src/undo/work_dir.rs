//! [`WorkDir`]: the scratch space of an undo.
//!
//! ```text
//! dstore-undo-UID/ID/         the old keys; locked by the running program
//! dstore-undo-UID/ID.began    when the first run began, until a run has succeeded
//! ```
//!
//! Each undo removes the directories that no program has locked, so a kill does not leak them for long.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::ensure;

use crate::restore::Moment;

/// See the [module](self).
pub(super) struct WorkDir {
    pub(super) path: PathBuf,
    _lock: File,
}

impl WorkDir {
    pub(super) fn create(parent: &Path, id: &str) -> anyhow::Result<WorkDir> {
        let user = rustix::process::geteuid().as_raw();
        let root = parent.join(format!("dstore-undo-{user}"));
        fs::create_dir_all(&root)?;
        let about = fs::symlink_metadata(&root)?;
        ensure!(about.is_dir() && about.uid() == user, "{} is no directory of this user", root.display());
        // No other undo may see the new directory before it is locked.
        let turn = File::open(&root)?;
        turn.lock()?;
        for entry in fs::read_dir(&root)? {
            let path = entry?.path();
            if File::open(&path).is_ok_and(|left| left.try_lock().is_ok()) && path.is_dir() {
                fs::remove_dir_all(&path)?;
            }
        }
        let path = root.join(id);
        ensure!(!path.exists(), "the same undo is running already");
        fs::create_dir(&path)?;
        let lock = File::open(&path)?;
        lock.lock()?;
        Ok(WorkDir { path, _lock: lock })
    }

    fn began_file(&self) -> PathBuf {
        self.path.with_extension("began")
    }

    /// When an earlier run began that has not succeeded.
    pub(super) fn began(&self) -> Option<Moment> {
        fs::read_to_string(self.began_file()).ok()?.parse().ok()
    }

    pub(super) fn begin(&self, moment: Moment) -> std::io::Result<()> {
        let new = self.path.join("began");
        fs::write(&new, moment.to_string())?;
        fs::rename(new, self.began_file())
    }

    pub(super) fn finish(&self) {
        // If the file stays, a later undo only protects more keys, and says so.
        let _ = fs::remove_file(self.began_file());
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        // The next undo tries again.
        let _ = fs::remove_dir_all(&self.path);
    }
}
