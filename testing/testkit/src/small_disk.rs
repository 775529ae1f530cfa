//! A small filesystem that a test can fill.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

/// Name of the file that fills the disk.
const FILLER: &str = "FILLER";

/// Maximum number of attempts to fill a disk while other writers take space.
const ATTEMPTS: usize = 100;

/// A filesystem in memory, mounted at a directory. It is unmounted when dropped, even if a process still uses it.
#[derive(Debug)]
pub struct SmallDisk {
    at: PathBuf,
}

impl SmallDisk {
    /// Mounts an empty filesystem of `bytes` at the empty directory `at`.
    ///
    /// # Errors
    ///
    /// If the host or the user's permissions do not allow it; the text says why, for a test that is skipped.
    pub fn mount(at: &Path, bytes: u64) -> Result<SmallDisk, String> {
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs"]).arg(at);
        let output = command.output().map_err(|error| format!("cannot run mount: {error}"))?;
        if output.status.success() {
            Ok(SmallDisk { at: at.to_owned() })
        } else {
            Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
        }
    }

    /// The number of free bytes.
    ///
    /// # Errors
    ///
    /// If the filesystem does not report it.
    pub fn free_bytes(&self) -> io::Result<u64> {
        let figures = statvfs(&self.at)?;
        Ok(figures.f_bavail * figures.f_frsize)
    }

    /// Fills the disk, in addition to its existing contents, until `left` bytes are free.
    ///
    /// # Errors
    ///
    /// If there is not enough space.
    pub fn fill_but(&self, left: u64) -> io::Result<()> {
        let filler = File::options().create(true).append(true).open(self.at.join(FILLER))?;
        for _ in 0..ATTEMPTS {
            let length = filler.metadata()?.len();
            let more = self.free_bytes()?.saturating_sub(left);
            if more == 0 {
                return Ok(());
            }
            match fallocate(&filler, FallocateFlags::empty(), length, more) {
                // Other writers took space after it was measured, so less is left to fill.
                Err(Errno::NOSPC) => {}
                done => return done.map_err(io::Error::from),
            }
        }
        Err(Errno::NOSPC.into())
    }

    /// As [`SmallDisk::fill_but`], but also gives space back if less than `left` is free.
    ///
    /// # Errors
    ///
    /// If the filler cannot be changed.
    pub fn leave(&self, left: u64) -> io::Result<()> {
        let filler = File::options().create(true).append(true).open(self.at.join(FILLER))?;
        let lacking = left.saturating_sub(self.free_bytes()?);
        filler.set_len(filler.metadata()?.len().saturating_sub(lacking))?;
        self.fill_but(left)
    }

    /// Frees the space again.
    ///
    /// # Errors
    ///
    /// If the disk was not filled.
    pub fn empty(&self) -> io::Result<()> {
        std::fs::remove_file(self.at.join(FILLER))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // If this fails too, the mount stays until the next reboot; the test result is not affected.
        let _ = Command::new("umount").arg("-l").arg(&self.at).output();
    }
}
