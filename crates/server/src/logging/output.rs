//! Writes log lines to standard error.
//!
//! Standard error may be a file on a stalled disk, or a pipe without a reader. The event loop must not wait for it. So
//! once the loop runs, lines go through a bounded queue to another thread ([`detach_lines`]). Lines that do not fit are
//! counted and dropped.

use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use crate::logging::rate_limit::tell_left_out;

/// Maximum lines in the queue.
const LINES_MAX: usize = 1024;
/// Time for the last lines to be written when the program ends.
const LAST_WORDS: Duration = Duration::from_secs(2);

enum Piece {
    Line(Vec<u8>),
    /// Reply when everything before this is written.
    Flush(SyncSender<()>),
    /// Check whether to report dropped lines.
    LeftOut,
}

static QUEUE: OnceLock<SyncSender<Piece>> = OnceLock::new();
static LOST: AtomicU64 = AtomicU64::new(0);

/// The writer for log lines. Each line is one write.
#[derive(Clone, Copy, Debug)]
pub struct Lines;

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(queue) = QUEUE.get() else { return io::stderr().write(line) };
        match queue.try_send(Piece::Line(line.to_vec())) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => drop(LOST.fetch_add(1, Ordering::Relaxed)),
            Err(TrySendError::Disconnected(_)) => return io::stderr().write(line),
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// From now on no thread waits for standard error.
///
/// # Errors
///
/// No thread could be started.
pub fn detach_lines() -> io::Result<()> {
    let (queue, pieces) = sync_channel(LINES_MAX);
    std::thread::Builder::new().name("lines".to_owned()).spawn(move || write_all(&pieces))?;
    // If an earlier call has set it, its thread is used, and this one ends.
    let _ = QUEUE.set(queue);
    Ok(())
}

/// Wakes the writing thread, so that it reports dropped lines in time.
pub fn wake_lines() {
    if let Some(queue) = QUEUE.get() {
        // If the queue is full, the thread is busy and checks after each line.
        let _ = queue.try_send(Piece::LeftOut);
    }
}

fn write_all(pieces: &Receiver<Piece>) {
    loop {
        let next = match tell_left_out(false) {
            Some(wait) => pieces.recv_timeout(wait),
            None => pieces.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        match next {
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) | Ok(Piece::LeftOut) => {}
            Ok(Piece::Line(line)) => {
                let _ = io::stderr().write_all(&line);
                let lost = LOST.swap(0, Ordering::Relaxed);
                if lost > 0 {
                    let _ = writeln!(io::stderr(), "{lost} lines were left out: standard error did not take them");
                }
            }
            // The caller may have stopped waiting.
            Ok(Piece::Flush(written)) => drop(written.try_send(())),
        }
    }
}

/// Waits a limited time until everything logged so far is written.
pub fn flush_lines() {
    tell_left_out(true);
    let Some(queue) = QUEUE.get() else { return };
    let (written, wait) = sync_channel(1);
    if queue.try_send(Piece::Flush(written)).is_ok() {
        let _ = wait.recv_timeout(LAST_WORDS);
    }
}
