//! Scratch directories that are kept when a test fails, for inspection.

use std::path::{Path, PathBuf};

/// Linux's file system in memory, and the room that a cluster needs there. Containers often have only 64 MiB.
const MEMORY: &str = "/dev/shm";
const MEMORY_BYTES_MIN: u64 = 4 << 30;

/// A unique directory. It is removed when dropped, unless the test is failing: then it is kept, and its path is printed.
#[derive(Debug)]
pub struct Scratch {
    /// `None` once the directory is to be kept.
    directory: Option<tempfile::TempDir>,
    path: PathBuf,
}

impl Scratch {
    /// Creates an empty directory whose name starts with `name`, below the target directory: on a real disk.
    ///
    /// # Panics
    ///
    /// If the target directory cannot be written.
    pub fn new(name: &str) -> Scratch {
        let parent = target_directory().join("scratch");
        std::fs::create_dir_all(&parent).expect("the target directory can be written");
        Scratch::below(&parent, name).expect("the target directory can be written")
    }

    /// The same in memory, where no sync stalls. On a machine without room there, it is [`Scratch::new`].
    pub fn in_memory(name: &str) -> Scratch {
        let has_room = rustix::fs::statvfs(MEMORY).is_ok_and(|it| it.f_bavail * it.f_frsize >= MEMORY_BYTES_MIN);
        if has_room && let Ok(scratch) = Scratch::below(Path::new(MEMORY), &format!("dstore-{name}")) {
            return scratch;
        }
        Scratch::new(name)
    }

    fn below(parent: &Path, name: &str) -> std::io::Result<Scratch> {
        let directory = tempfile::Builder::new().prefix(name).tempdir_in(parent)?;
        Ok(Scratch { path: directory.path().to_path_buf(), directory: Some(directory) })
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates an empty subdirectory.
    ///
    /// # Panics
    ///
    /// If it exists or cannot be created.
    pub fn directory(&self, name: &str) -> PathBuf {
        let path = self.path.join(name);
        std::fs::create_dir(&path).expect("the scratch directory can be written");
        path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let (true, Some(directory)) = (std::thread::panicking(), self.directory.take()) {
            let path = directory.keep();
            #[allow(clippy::print_stderr)] // shown with the failing test's output
            {
                eprintln!("scratch directory kept: {}", path.display());
            }
        }
    }
}

/// Cargo's target directory. The running test is in `<target>/<profile>/build/<package>/<hash>/out/`, a program in `<target>/<profile>/`.
///
/// # Panics
///
/// If the running program is not in a target directory.
pub fn target_directory() -> PathBuf {
    profile_directory().parent().expect("a profile directory lies in a target directory").to_path_buf()
}

/// The directory in which cargo puts the programs that it builds, usually `<target>/release`.
///
/// # Panics
///
/// If the running program is not in a target directory.
pub fn profile_directory() -> PathBuf {
    let program = std::env::current_exe().expect("the running program has a path");
    let directory = program.parent().expect("a program lies in a directory");
    let depth = if directory.ends_with("out") { 4 } else { usize::from(directory.ends_with("examples")) };
    directory.ancestors().nth(depth).expect("cargo's directories are nested").to_path_buf()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scratch_directory_goes_with_a_passing_test_and_stays_with_a_failing_one() {
        let passing = Scratch::new("passing");
        let path = passing.path().to_path_buf();
        assert!(path.is_dir());
        drop(passing);
        assert!(!path.exists());

        let failing = Scratch::new("failing");
        let path = failing.path().to_path_buf();
        let outcome = std::thread::spawn(move || {
            let _kept = failing;
            panic!("as a test would");
        })
        .join();
        assert!(outcome.is_err());
        assert!(path.is_dir());
        std::fs::remove_dir_all(path).unwrap();
    }
}
