//! Real-time priority for the log's writer.
//!
//! The writer wakes three times for each sync, and all writing clients wait for it. If the processors are busy, an ordinary thread waits
//! each time until another one has had its turn, often longer than the disk takes. The price: others wait while it copies large values.

use std::io;
use std::os::unix::thread::JoinHandleExt;
use std::sync::mpsc;
use std::thread::JoinHandle;

use rustix::process::{Resource, getrlimit};

/// The lowest real-time priority. It is above all ordinary threads, and below the kernel's threads for interrupts.
const PRIORITY: libc::c_int = 1;

/// Lets `thread` run as soon as it wakes.
///
/// # Errors
///
/// That is not allowed, or not safe. The thread runs as before.
#[allow(unsafe_code)] // none of our libraries has a safe form
pub fn promote(thread: &JoinHandle<()>) -> io::Result<()> {
    // While it copies a large value, no client would be served.
    if std::thread::available_parallelism()?.get() == 1 {
        return Err(io::Error::other("there is only one processor"));
    }
    // The kernel kills a process whose real-time thread runs for that long without a pause.
    if getrlimit(Resource::Rttime).current.is_some() {
        return Err(io::Error::other("real-time threads have a time limit (ulimit -R)"));
    }
    // SAFETY: the call has no pointers.
    match unsafe { libc::sched_getscheduler(0) } {
        libc::SCHED_OTHER => {}
        -1 => return Err(io::Error::last_os_error()),
        _ => return Err(io::Error::other("the process was started with a scheduling policy of its own")),
    }
    // SAFETY: the structure has only numbers, for which 0 is valid. The handle is borrowed, so the thread is not joined yet.
    let code = unsafe {
        let mut parameters: libc::sched_param = std::mem::zeroed();
        parameters.sched_priority = PRIORITY;
        libc::pthread_setschedparam(thread.as_pthread_t() as libc::pthread_t, libc::SCHED_FIFO, &raw const parameters)
    };
    match code {
        0 => Ok(()),
        libc::EPERM => {
            let why = "real-time priority is not allowed here; LimitRTPRIO=1 of systemd allows it";
            Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
        }
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// Tries [`promote`] on a thread that does nothing, and ends at once.
///
/// # Errors
///
/// As for [`promote`].
pub fn probe() -> io::Result<()> {
    let (_ends_it, ended) = mpsc::channel::<()>();
    promote(&std::thread::Builder::new().spawn(move || _ = ended.recv())?)
}
