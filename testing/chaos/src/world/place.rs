//! The files of a node: a directory on the real disk or on a small one, a journal of its writes, and its log output.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use dstore_testkit::powerloss::{PowerLoss, Style};
use dstore_testkit::small_disk::SmallDisk;

/// Size of a small disk, and the free bytes left when it counts as full: far below a quarter of the nodes' minimum of
/// free space, and enough for the kernel's own overhead.
const DISK_BYTES: u64 = 256 << 20;
const LEFT_BYTES: u64 = 2 << 20;

/// The files of one node.
#[derive(Debug)]
pub struct Place {
    data: PathBuf,
    journal: PathBuf,
    log: PathBuf,
    power: PowerLoss,
    /// Whether a process has run since the last power cut. The directory must be settled before the next one starts.
    is_unsettled: bool,
    lives: u32,
    tracking: Tracking,
    // Declared last: it is dropped when nothing uses it any more.
    disk: Option<SmallDisk>,
}

/// Whether the library of power cuts is attached to a node's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tracking {
    On,
    /// The library cannot follow a process that replaces itself, as a node does after a rollback.
    Off,
    /// The next process is watched again. The files count as durable then.
    Resuming,
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    anyhow::ensure!(
        Command::new("cp").arg("-a").arg(from).arg(to).status()?.success(),
        "cannot copy {}",
        from.display()
    );
    Ok(())
}

/// Writes the cluster secret to a file that only its owner may read.
///
/// # Errors
///
/// If the directory cannot be written.
pub fn write_secret(directory: &Path) -> io::Result<PathBuf> {
    let path = directory.join("secret");
    let mut file = File::options().create(true).truncate(true).write(true).mode(0o600).open(&path)?;
    file.write_all(b"a secret for the nodes of one run")?;
    Ok(path)
}

fn watch(data: &Path, journal: &Path) -> Result<PowerLoss> {
    std::fs::create_dir_all(data)?;
    // RocksDB writes its text log through stdio, which the library does not see. That is fine, because the log is never read back.
    Ok(PowerLoss::watch(data, journal)?.tolerate("LOG"))
}

impl Place {
    /// Creates the files of a node in the directory of a run.
    ///
    /// # Errors
    ///
    /// If that fails, or the small disk cannot be mounted.
    pub fn make(directory: &Path, number: usize, is_small: bool) -> Result<Place> {
        let home = directory.join(format!("node{number}"));
        std::fs::create_dir_all(&home)?;
        let disk = if is_small {
            Some(SmallDisk::mount(&home, DISK_BYTES).map_err(anyhow::Error::msg).context("cannot mount a small disk")?)
        } else {
            None
        };
        let (data, journal) = (home.join("data"), directory.join(format!("node{number}.journal")));
        let log = directory.join(format!("node{number}.log"));
        let power = watch(&data, &journal)?;
        Ok(Place { data, journal, log, power, is_unsettled: false, lives: 0, tracking: Tracking::On, disk })
    }

    /// The data directory.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// The file with the output of the node's processes.
    pub fn log(&self) -> PathBuf {
        self.log.clone()
    }

    /// Number of nodes that used this place before the current one.
    pub fn lives(&self) -> u32 {
        self.lives
    }

    /// The library that records the operations on the directory, and injects faults.
    pub fn power(&self) -> &PowerLoss {
        &self.power
    }

    /// The same command, with the library attached.
    pub fn watched(&mut self, command: &Command) -> Command {
        let mut watched = Command::new(command.get_program());
        watched.args(command.get_args());
        if self.tracking == Tracking::Resuming
            && let Ok(power) = watch(&self.data, &self.journal)
        {
            (self.power, self.tracking) = (power, Tracking::On);
        }
        if self.tracking == Tracking::On {
            self.power.attach(&mut watched);
            self.is_unsettled = true;
        }
        watched
    }

    fn snapshot(&self) -> PathBuf {
        self.journal.with_extension("snapshot")
    }

    /// Copies the directory, in place of an earlier snapshot.
    ///
    /// # Errors
    ///
    /// If that fails.
    pub fn take_snapshot(&self) -> Result<()> {
        self.drop_snapshot()?;
        copy(&self.data, &self.snapshot())
    }

    /// Whether there is a snapshot of the current node.
    pub fn has_snapshot(&self) -> bool {
        self.snapshot().exists()
    }

    fn drop_snapshot(&self) -> io::Result<()> {
        if self.has_snapshot() { std::fs::remove_dir_all(self.snapshot()) } else { Ok(()) }
    }

    /// Replaces the directory by its snapshot. No process is watched until [`Place::watch_next_start`].
    ///
    /// # Errors
    ///
    /// If that fails.
    pub fn restore_snapshot(&mut self) -> Result<()> {
        (self.is_unsettled, self.tracking) = (false, Tracking::Off);
        std::fs::remove_dir_all(&self.data)?;
        Ok(std::fs::rename(self.snapshot(), &self.data)?)
    }

    /// The next process is watched again.
    pub fn watch_next_start(&mut self) {
        self.tracking = Tracking::Resuming;
    }

    /// Leaves the directory as a power cut of this style would, after its process has ended. Nothing is lost with
    /// [`Style::Best`].
    ///
    /// # Errors
    ///
    /// If something was written that the library did not see; the run proves nothing then.
    pub fn settle(&mut self, style: Style, seed: u64) -> Result<()> {
        if std::mem::take(&mut self.is_unsettled) {
            // Restoring the files needs space, and no process is running that could notice the change.
            let _ = self.empty(); // fails if it is not full
            self.power.cut(style, seed)?;
        }
        Ok(())
    }

    /// Fills the disk.
    ///
    /// # Errors
    ///
    /// If the disk is not small, or already full.
    pub fn fill(&self) -> Result<(), String> {
        let disk = self.disk.as_ref().ok_or("its disk is large")?;
        disk.fill_but(LEFT_BYTES).map_err(|error| error.to_string())
    }

    /// Frees the space again.
    ///
    /// # Errors
    ///
    /// If the disk is not small, or not full.
    pub fn empty(&self) -> Result<(), String> {
        let disk = self.disk.as_ref().ok_or("its disk is large")?;
        disk.empty().map_err(|error| error.to_string())
    }

    /// Deletes everything: the next process is a new node.
    ///
    /// # Errors
    ///
    /// If the files cannot be deleted.
    pub fn renew(&mut self) -> Result<()> {
        let _ = self.empty(); // fails if it is not full
        std::fs::remove_dir_all(&self.data)?;
        self.power = watch(&self.data, &self.journal)?;
        (self.is_unsettled, self.tracking) = (false, Tracking::On);
        self.lives += 1;
        Ok(self.drop_snapshot()?)
    }

    /// The last output of the node's processes.
    pub fn last_words(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().rev().take(3).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join(" | ")
    }
}
