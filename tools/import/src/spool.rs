//! A [`ScratchQueue`] between two threads: one writes, and the other waits for bytes.
//!
//! A server disconnects a replica that reads too slowly. So the replication stream is read at once, and is buffered here until the cluster
//! can apply it.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dstore_storage::scratch::ScratchQueue;
use dstore_transfer::command_file::create_queue;

#[derive(Debug)]
struct SharedSpool {
    state: Mutex<SpoolState>,
    changed: Condvar,
}

#[derive(Debug)]
struct SpoolState {
    queue: ScratchQueue,
    /// Why the writer has closed the queue; none while it is open.
    end: Option<String>,
}

/// The writing end of the queue.
#[derive(Debug)]
pub(crate) struct SpoolWriter(Arc<SharedSpool>);

/// The reading end of the queue. A read blocks until data is available.
#[derive(Debug)]
pub(crate) struct SpoolReader(Arc<SharedSpool>);

/// Creates a queue that spills to `directory`, and returns its writing and reading ends.
///
/// # Errors
///
/// The directory cannot be written to.
pub(crate) fn create_spool(directory: &Path) -> anyhow::Result<(SpoolWriter, SpoolReader)> {
    let state = Mutex::new(SpoolState { queue: create_queue(directory)?, end: None });
    let shared = Arc::new(SharedSpool { state, changed: Condvar::new() });
    Ok((SpoolWriter(shared.clone()), SpoolReader(shared)))
}

impl SharedSpool {
    fn state(&self) -> MutexGuard<'_, SpoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SpoolWriter {
    /// Appends bytes.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.state().queue.write_all(bytes)?;
        self.0.changed.notify_all();
        Ok(())
    }

    /// Ends the queue. The reader gets `why` as an error after the last byte.
    pub(crate) fn close_with_error(self, why: String) {
        self.0.state().end = Some(why);
        self.0.changed.notify_all();
    }
}

impl SpoolReader {
    /// Bytes that wait to be read.
    pub(crate) fn unread_bytes(&self) -> u64 {
        self.0.state().queue.unread_bytes()
    }

    /// Waits up to `patience` for data. Returns whether any is available.
    ///
    /// # Errors
    ///
    /// The queue has ended, and everything was read.
    pub(crate) fn wait_for_data(&self, patience: Duration) -> io::Result<bool> {
        let idle = |state: &mut SpoolState| state.queue.unread_bytes() == 0 && state.end.is_none();
        let (state, _) =
            self.0.changed.wait_timeout_while(self.0.state(), patience, idle).unwrap_or_else(PoisonError::into_inner);
        let has_data = state.queue.unread_bytes() > 0;
        match &state.end {
            Some(why) if !has_data => Err(io::Error::other(why.clone())),
            _ => Ok(has_data),
        }
    }
}

impl Read for SpoolReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.wait_for_data(Duration::from_secs(3600))? {}
        self.0.state().queue.read(buffer)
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
        let pieces = 135;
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
        assert_eq!(reader.unread_bytes(), 0);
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
