//! [`Ring`]: reads or writes of many sockets in one system call, by io_uring.
//!
//! Nothing is asynchronous here. Each operation has `MSG_DONTWAIT`, so the kernel completes it during the call, with `EAGAIN` if it
//! would have to wait. Buffers are borrowed for the call only, and epoll still tells which sockets are ready.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use io_uring::squeue::Entry;
use io_uring::types::Fd;
use io_uring::{EnterFlags, IoUring, opcode};

use super::poller::SOCKETS_AT_ONCE_MAX;

/// See the [module](self).
pub(super) struct Ring(IoUring);

/// The kernel did not take all operations. Those without a result were not begun, and never will be.
pub(super) struct Broken(pub(super) io::Error);

impl Ring {
    /// Fails before Linux 5.18, and where io_uring is forbidden, as in most containers.
    pub(super) fn new() -> io::Result<Ring> {
        IoUring::builder().setup_submit_all().build(SOCKETS_AT_ONCE_MAX as u32).map(Ring)
    }

    /// Reads once from each socket, and appends the results in order. Returns the ring, unless it is broken.
    pub(super) fn read<'a>(
        self,
        reads: impl Iterator<Item = (BorrowedFd<'a>, &'a mut [u8])>,
        results: &mut Vec<io::Result<usize>>,
    ) -> Result<Ring, Broken> {
        let entries = reads.map(|(socket, buffer)| {
            let read = opcode::Recv::new(Fd(socket.as_raw_fd()), buffer.as_mut_ptr(), length_of(buffer));
            read.flags(libc::MSG_DONTWAIT).build()
        });
        // SAFETY: sockets and buffers are borrowed for longer than this call.
        #[allow(unsafe_code, reason = "the kernel gets pointers")]
        unsafe {
            self.run(entries, results)
        }
    }

    /// The same for writes.
    pub(super) fn write<'a>(
        self,
        writes: impl Iterator<Item = (BorrowedFd<'a>, &'a [u8])>,
        results: &mut Vec<io::Result<usize>>,
    ) -> Result<Ring, Broken> {
        let entries = writes.map(|(socket, bytes)| {
            let write = opcode::Send::new(Fd(socket.as_raw_fd()), bytes.as_ptr(), length_of(bytes));
            write.flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL).build()
        });
        // SAFETY: sockets and bytes are borrowed for longer than this call.
        #[allow(unsafe_code, reason = "the kernel gets pointers")]
        unsafe {
            self.run(entries, results)
        }
    }

    /// Runs the operations. It takes the ring by value: after an error or a panic, the ring is dropped with the entries that the
    /// kernel has not seen, so that no later call can submit them.
    ///
    /// # Safety
    ///
    /// What the entries point to must be valid until this returns.
    #[allow(unsafe_code, reason = "the kernel gets pointers")]
    unsafe fn run(
        mut self,
        entries: impl Iterator<Item = Entry>,
        results: &mut Vec<io::Result<usize>>,
    ) -> Result<Ring, Broken> {
        let (first, mut queue) = (results.len(), self.0.submission());
        for (at, entry) in (first..).zip(entries) {
            // SAFETY: below, the entry is either completed or dropped unseen.
            unsafe { queue.push(&entry.user_data(at as u64)) }.expect("the ring has room for a batch");
        }
        let queued = queue.len();
        drop(queue);
        let submitted = self.0.submit();
        let begun = *submitted.as_ref().unwrap_or(&0);
        while self.0.completion().len() < begun {
            // No known kernel gets here. Returning would free buffers that it still uses.
            // SAFETY: this call has no pointers, and submits nothing.
            let _ = unsafe { self.0.submitter().enter::<()>(0, begun as u32, EnterFlags::GETEVENTS.bits(), None) };
        }
        results.resize_with(first + begun, || Ok(0));
        for done in self.0.completion() {
            let result = usize::try_from(done.result()).map_err(|_| io::Error::from_raw_os_error(-done.result()));
            results[done.user_data() as usize] = result;
        }
        match submitted {
            Ok(begun) if begun == queued => Ok(self),
            Ok(_) => Err(Broken(io::ErrorKind::OutOfMemory.into())),
            Err(error) => Err(Broken(error)),
        }
    }
}

/// Reads and writes may be short.
fn length_of(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}
