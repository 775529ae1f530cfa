//! [`Disk`]: the file operations that the segment log needs, so that tests can make them fail, cut the power between
//! them, and check the result. [`Directory`] is the real implementation, [`ReadOnly`] is for inspection.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};

/// A new file is written in pieces of this size. Linux caches it in pieces as large, and each later write and sync passes over
/// all blocks of its piece.
const ZEROS_BYTES: usize = 64 << 10;

/// A new file leaves this much free, since other writers fail on a disk without any space.
const LEFT_FREE_BYTES: u64 = 2 << 20;

/// A directory of files. Names contain no path.
pub trait Disk: Send + Sync {
    /// The names of all files, in any order.
    ///
    /// # Errors
    /// Any error of the system.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Opens an existing file.
    ///
    /// # Errors
    /// Any error of the system.
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;

    /// Creates a file of `bytes` zero bytes, replacing an existing one. Its content is durable and its space is reserved.
    /// Every block should be written, so that later syncs of writes into it need no metadata.
    ///
    /// # Errors
    /// Any error of the system, in particular if the disk is full.
    fn create(&self, name: &str, bytes: u32) -> io::Result<Box<dyn DiskFile>>;

    /// Renames a file. Durable after [`Disk::sync`].
    ///
    /// # Errors
    /// Any error of the system.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file; open handles can still read it. Durable after [`Disk::sync`].
    ///
    /// # Errors
    /// Any error of the system.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes changes to names durable.
    ///
    /// # Errors
    /// Any error of the system.
    fn sync(&self) -> io::Result<()>;

    /// The full path of a file, for messages.
    fn path(&self, name: &str) -> PathBuf;
}

/// An open file.
pub trait DiskFile: Send + Sync {
    /// Its length.
    ///
    /// # Errors
    /// Any error of the system.
    fn bytes_len(&self) -> io::Result<u64>;

    /// Fills `into` from `offset`.
    ///
    /// # Errors
    /// Any error of the system, or if the file ends before `into` is full.
    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all of `bytes` at `offset`, inside the file.
    ///
    /// # Errors
    /// Any error of the system.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes all writes durable.
    ///
    /// # Errors
    /// Any error of the system. After an error it is unknown what is durable, so the sync must not be retried.
    fn sync_data(&self) -> io::Result<()>;
}

/// A directory of the file system.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    /// Open for syncs.
    handle: File,
    fills_with_zeros: bool,
}

impl Directory {
    /// Opens `path`, and creates it durably if it does not exist.
    ///
    /// # Errors
    /// Any error of the system.
    pub fn open(path: &Path) -> io::Result<Directory> {
        if !path.exists() {
            fs::create_dir_all(path)?;
            let absolute = path.canonicalize()?;
            if let Some(parent) = absolute.parent() {
                File::open(parent)?.sync_all()?;
            }
        }
        Ok(Directory { path: path.to_owned(), handle: File::open(path)?, fills_with_zeros: true })
    }

    /// Chooses whether [`Disk::create`] writes every block, which is the default, or only reserves it. The file reads as zeros either
    /// way. Without the zeros it is created at once, but the first sync of each block also writes metadata.
    #[must_use]
    pub fn with_zero_fill(self, fills_with_zeros: bool) -> Directory {
        Directory { fills_with_zeros, ..self }
    }
}

impl Disk for Directory {
    fn list(&self) -> io::Result<Vec<String>> {
        list(&self.path)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(self.path(name))?;
        Ok(Box::new(file))
    }

    fn create(&self, name: &str, bytes: u32) -> io::Result<Box<dyn DiskFile>> {
        // Checked first: a reservation that fails can take all free space until its file is removed.
        let figures = rustix::fs::fstatvfs(&self.handle).ok().filter(|figures| figures.f_blocks > 0);
        let free = figures.map_or(u64::MAX, |figures| figures.f_bavail.saturating_mul(figures.f_frsize));
        if bytes > 0 && free < u64::from(bytes) + LEFT_FREE_BYTES {
            return Err(rustix::io::Errno::NOSPC.into());
        }
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(self.path(name))?;
        if bytes == 0 {
            return Ok(Box::new(file));
        }
        // Reserve the space first: a full disk is reported before any write, and the blocks are contiguous. They are
        // still marked as unwritten, so write zeros next; otherwise the first sync of each block would have to write
        // metadata. On file systems that cannot reserve space, writing the zeros detects a full disk.
        match fallocate(&file, FallocateFlags::empty(), 0, u64::from(bytes)) {
            Ok(()) if !self.fills_with_zeros => {}
            Ok(()) | Err(rustix::io::Errno::OPNOTSUPP) => write_zeros(&file, bytes)?,
            Err(error) => return Err(error.into()),
        }
        file.sync_all()?;
        Ok(Box::new(file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn sync(&self) -> io::Result<()> {
        self.handle.sync_all()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

fn write_zeros(file: &File, bytes: u32) -> io::Result<()> {
    let zeros = vec![0; ZEROS_BYTES];
    let mut offset = 0;
    while offset < bytes {
        let count = (bytes - offset).min(zeros.len() as u32);
        file.write_all_at(&zeros[..count as usize], u64::from(offset))?;
        offset += count;
        // Sync in pieces: one large sync would delay the syncs of the current segment.
        if offset.is_multiple_of(16 * ZEROS_BYTES as u32) {
            file.sync_data()?;
        }
    }
    Ok(())
}

/// A read-only directory, for inspecting the files of a stopped node.
#[derive(Debug)]
pub struct ReadOnly {
    path: PathBuf,
}

impl ReadOnly {
    /// The directory at `path`.
    #[must_use]
    pub fn new(path: &Path) -> ReadOnly {
        ReadOnly { path: path.to_owned() }
    }

    fn refuse<T>() -> io::Result<T> {
        Err(io::Error::from(io::ErrorKind::ReadOnlyFilesystem))
    }
}

impl Disk for ReadOnly {
    fn list(&self) -> io::Result<Vec<String>> {
        list(&self.path)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(File::open(self.path(name))?))
    }

    fn create(&self, _: &str, _: u32) -> io::Result<Box<dyn DiskFile>> {
        ReadOnly::refuse()
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        ReadOnly::refuse()
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        ReadOnly::refuse()
    }

    fn sync(&self) -> io::Result<()> {
        ReadOnly::refuse()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

fn list(path: &Path) -> io::Result<Vec<String>> {
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    fs::read_dir(path)?.map(name).collect()
}

impl DiskFile for File {
    fn bytes_len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(into, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        File::sync_data(self)
    }
}
