//! A queue of bytes on disk: one thread writes, another reads, and what was read is deleted.
//!
//! A server disconnects a replica that reads too slowly. So the replication stream is read at once, and is buffered here until the cluster
//! can apply it. The files have no names, so nothing is left behind, even if the process is killed.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The size of each file of the disk queue. A file's disk space is freed once the reader has read the whole file.
const BYTES_PER_SPOOL_FILE: u64 = 64 << 20;

#[derive(Debug)]
struct SharedSpool {
    state: Mutex<SpoolState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct SpoolState {
    /// The files that the reader has not opened yet.
    files: VecDeque<Arc<File>>,
    /// The total number of bytes written to the queue. The reader's position never exceeds this number.
    written: u64,
    /// Why the writer has closed the queue; none while it is open.
    end: Option<String>,
}

/// The writing end of the disk queue.
#[derive(Debug)]
pub(crate) struct SpoolWriter {
    shared: Arc<SharedSpool>,
    directory: PathBuf,
    file: Arc<File>,
    at: u64,
}

/// The reading end of the disk queue. A read blocks until data is available.
#[derive(Debug)]
pub(crate) struct SpoolReader {
    shared: Arc<SharedSpool>,
    file: Option<Arc<File>>,
    at: u64,
}

/// Creates a byte queue backed by temporary files in `directory`, and returns its writing and reading ends.
///
/// # Errors
///
/// The directory cannot be written to.
pub(crate) fn create_spool(directory: &Path) -> io::Result<(SpoolWriter, SpoolReader)> {
    let shared = Arc::new(SharedSpool { state: Mutex::default(), changed: Condvar::new() });
    let file = shared.add_file(directory)?;
    let writer = SpoolWriter { shared: shared.clone(), directory: directory.to_owned(), file, at: 0 };
    Ok((writer, SpoolReader { shared, file: None, at: 0 }))
}

impl SharedSpool {
    fn state(&self) -> MutexGuard<'_, SpoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates a temporary file in `directory`, and appends it to the files that hold the queue's data.
    fn add_file(&self, directory: &Path) -> io::Result<Arc<File>> {
        let file = Arc::new(tempfile::tempfile_in(directory)?);
        self.state().files.push_back(file.clone());
        Ok(file)
    }
}

impl SpoolWriter {
    /// Appends bytes.
    pub(crate) fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.at > 0 && self.at.is_multiple_of(BYTES_PER_SPOOL_FILE) {
                self.file = self.shared.add_file(&self.directory)?;
            }
            let left = BYTES_PER_SPOOL_FILE - self.at % BYTES_PER_SPOOL_FILE;
            let (now, later) = bytes.split_at(bytes.len().min(left as usize));
            (&*self.file).write_all(now)?;
            self.at += now.len() as u64;
            self.shared.state().written = self.at;
            self.shared.changed.notify_all();
            bytes = later;
        }
        Ok(())
    }

    /// Ends the queue. The reader gets `why` as an error after the last byte.
    pub(crate) fn close_with_error(self, why: String) {
        self.shared.state().end = Some(why);
        self.shared.changed.notify_all();
    }
}

impl SpoolReader {
    /// Bytes that wait to be read.
    pub(crate) fn unread_bytes(&self) -> u64 {
        self.shared.state().written - self.at
    }

    /// Waits up to `patience` for data. Returns whether any is available.
    ///
    /// # Errors
    ///
    /// The queue has ended, and everything was read.
    pub(crate) fn wait_for_data(&self, patience: Duration) -> io::Result<bool> {
        let idle = |state: &mut SpoolState| state.written == self.at && state.end.is_none();
        let (state, _) = self
            .shared
            .changed
            .wait_timeout_while(self.shared.state(), patience, idle)
            .unwrap_or_else(PoisonError::into_inner);
        match &state.end {
            Some(why) if state.written == self.at => Err(io::Error::other(why.clone())),
            _ => Ok(state.written > self.at),
        }
    }
}

impl Read for SpoolReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.wait_for_data(Duration::from_secs(3600))? {}
        let left = (BYTES_PER_SPOOL_FILE - self.at % BYTES_PER_SPOOL_FILE).min(self.unread_bytes());
        let wanted = buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        if self.file.is_none() {
            self.file = self.shared.state().files.pop_front();
        }
        let file = self.file.as_ref().ok_or(io::ErrorKind::UnexpectedEof)?;
        let count = file.read_at(&mut buffer[..wanted], self.at % BYTES_PER_SPOOL_FILE)?;
        if count == 0 && wanted > 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "a file of the queue was cut"));
        }
        self.at += count as u64;
        if self.at.is_multiple_of(BYTES_PER_SPOOL_FILE) {
            self.file = None;
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_in_order_across_files_that_have_no_names() {
        let directory = tempfile::tempdir().unwrap();
        let (mut writer, mut reader) = create_spool(directory.path()).unwrap();
        let piece: Vec<u8> = (0..1_000_003_u32).map(|at| at as u8).collect();
        let pieces = (2 * BYTES_PER_SPOOL_FILE / piece.len() as u64 + 1) as usize;
        let written = std::thread::spawn({
            let piece = piece.clone();
            move || {
                (0..pieces).for_each(|_| writer.write(&piece).unwrap());
                writer.close_with_error("the source has left".to_owned());
            }
        });
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
        let mut read = vec![0; piece.len()];
        for _ in 0..pieces {
            reader.read_exact(&mut read).unwrap();
            assert!(read == piece);
        }
        assert_eq!(reader.read(&mut read).unwrap_err().to_string(), "the source has left");
        written.join().unwrap();
        assert!(reader.shared.state().files.is_empty());
    }

    #[test]
    fn waiting_for_nothing_ends() {
        let directory = tempfile::tempdir().unwrap();
        let (mut writer, reader) = create_spool(directory.path()).unwrap();
        assert!(!reader.wait_for_data(Duration::from_millis(1)).unwrap());
        writer.write(b"a").unwrap();
        assert!(reader.wait_for_data(Duration::ZERO).unwrap());
        assert_eq!(reader.unread_bytes(), 1);
    }
}
