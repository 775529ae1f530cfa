//! [`WorkDir`]: the scratch space of an undo.
//!
//! ```text
//! dstore-undo-UID/ID/         the rebuilt old values; locked while the undo runs
//! dstore-undo-UID/ID.began    the start time of the first run; kept until a run succeeds
//! ```
//!
//! A killed undo leaves its directory behind, so each new undo removes all unlocked directories.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::ensure;

use crate::restore::TimestampCutoff;

/// The temporary directory of one undo. It is locked while in use, and deleted on drop.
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
        // Lock the parent until the new directory has its own lock, or another undo could delete that directory as abandoned.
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

    fn undo_start_time_path(&self) -> PathBuf {
        self.path.with_extension("began")
    }

    /// The start time of an earlier, unfinished run of the same undo, if there is one.
    pub(super) fn read_undo_start_time(&self) -> Option<TimestampCutoff> {
        fs::read_to_string(self.undo_start_time_path()).ok()?.parse().ok()
    }

    pub(super) fn save_undo_start_time(&self, moment: TimestampCutoff) -> std::io::Result<()> {
        let new = self.path.join("began");
        fs::write(&new, moment.to_string())?;
        fs::rename(new, self.undo_start_time_path())
    }

    pub(super) fn remove_undo_start_time(&self) {
        // Ignore errors: a leftover file only makes a later undo skip more keys, and that undo prints the time it uses.
        let _ = fs::remove_file(self.undo_start_time_path());
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        // If the removal fails, the next undo deletes the directory.
        let _ = fs::remove_dir_all(&self.path);
    }
}
