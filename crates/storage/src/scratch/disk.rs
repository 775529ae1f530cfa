//! [`DiskScratch`]: files without names in a directory.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use super::{ScratchFile, ScratchStorage};

/// The free space is measured again after so many bytes.
const MEASURE_AFTER_BYTES: usize = 1 << 20;

/// The files leave so much above the floor, so that they are not the reason for a refused write.
pub const SPARE_BYTES: u64 = 64 << 20;

/// Scratch storage whose files have no names in their directory, so none outlives the process.
#[derive(Clone, Debug)]
pub struct DiskScratch {
    dir: PathBuf,
    free_bytes_floor: u64,
}

struct DiskFile {
    scratch: DiskScratch,
    file: File,
    unmeasured_bytes: usize,
}

impl DiskScratch {
    /// Creates it for a directory whose disk must keep so much free space.
    pub fn new(dir: PathBuf, free_bytes_floor: u64) -> DiskScratch {
        DiskScratch { dir, free_bytes_floor }
    }

    /// The free space above the floor.
    fn measure(&self) -> io::Result<u64> {
        let figures = rustix::fs::statvfs(&self.dir)?;
        Ok(figures.f_bavail.saturating_mul(figures.f_frsize).saturating_sub(self.free_bytes_floor))
    }
}

impl ScratchStorage for DiskScratch {
    fn free_bytes(&self) -> u64 {
        self.measure().unwrap_or(0)
    }

    fn create(&self) -> io::Result<Box<dyn ScratchFile>> {
        let file = tempfile::tempfile_in(&self.dir)?;
        Ok(Box::new(DiskFile { scratch: self.clone(), file, unmeasured_bytes: MEASURE_AFTER_BYTES }))
    }
}

impl ScratchFile for DiskFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.unmeasured_bytes += bytes.len();
        if self.unmeasured_bytes >= MEASURE_AFTER_BYTES {
            if self.scratch.measure()? < SPARE_BYTES + bytes.len() as u64 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.unmeasured_bytes = 0;
        }
        self.file.write_all(bytes)
    }

    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(bytes, offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_no_name_and_stops_above_the_floor() {
        let (dir, mut read) = (tempfile::tempdir().unwrap(), [0; 3]);
        let create = |floor| DiskScratch::new(dir.path().into(), floor).create().unwrap();
        let mut file = create(0);
        file.append(b"abc").and_then(|()| file.append(b"def")).and_then(|()| file.read(2, &mut read)).unwrap();
        assert_eq!((&read, dir.path().read_dir().unwrap().count()), (b"cde", 0));
        assert_eq!(create(u64::MAX).append(b"a").unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
