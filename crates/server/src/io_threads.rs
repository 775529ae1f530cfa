//! Starts the threads that serve the sockets of clients.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use dstore_config::clock;
use dstore_driver::{IoParts, IoThread, Mail, Orders};
use dstore_net::sys::os::OsPoller;
use dstore_net::{EventLoop, LoopError, Mailbox};

use crate::workers::SharedEngine;

/// How often a thread that is ahead of the loop looks again.
const AHEAD_PAUSE: Duration = Duration::from_micros(100);

/// The file descriptors of one thread: epoll, its waker and io_uring.
pub const DESCRIPTORS: usize = 3;

/// Starts a thread, which ends with the loop.
///
/// # Errors
///
/// The system has no thread or no descriptors for it.
pub fn spawn(parts: IoParts<SharedEngine>, io_uring: bool, to_loop: Mailbox<Mail>) -> io::Result<Mailbox<Orders>> {
    let (report, reported) = mpsc::sync_channel(1);
    std::thread::Builder::new().name(format!("io-{}", parts.number())).spawn(move || {
        let mut poller = match OsPoller::new() {
            Ok(poller) => poller,
            Err(error) => return drop(report.send(Err(error))),
        };
        if let Some(Err(error)) = io_uring.then(|| poller.use_io_uring()) {
            tracing::debug!("an I/O thread uses epoll only: {error}");
        }
        let event_loop =
            EventLoop::with_poller(parts.loop_config(), IoThread::new(parts, clock::now), Box::new(poller));
        // These two fail only if the node is ending.
        let _ = report.send(Ok(event_loop.mailbox()));
        if let Err(error) = run(event_loop) {
            let _ = to_loop.post(Mail::Io(Err(Box::new(error))));
        }
    })?;
    reported.recv().map_err(io::Error::other)?
}

fn run(mut event_loop: EventLoop<IoThread<SharedEngine>>) -> Result<(), LoopError> {
    while event_loop.turn(None)? {
        while event_loop.peek().is_ahead() {
            std::thread::sleep(AHEAD_PAUSE);
        }
    }
    Ok(())
}
