//! [`StopSignals`]: defers the signals that would end a tool, while it has something to clean up in the cluster.

use std::ffi::c_int;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use signal_hook::consts::{SIGALRM, SIGHUP, SIGINT, SIGPROF, SIGQUIT, SIGTERM, SIGUSR2, SIGVTALRM, SIGXCPU, SIGXFSZ};
use signal_hook::flag;

/// The signals with which an operator asks for the end. The second one ends the process at once.
const REQUESTS: [c_int; 2] = [SIGINT, SIGTERM];
/// The other signals that end a process by default. They never cut the cleanup short: a terminal that closes sends SIGHUP twice.
const OTHERS: [c_int; 8] = [SIGHUP, SIGQUIT, SIGUSR2, SIGALRM, SIGVTALRM, SIGPROF, SIGXCPU, SIGXFSZ];

/// The handlers of these signals. Until [`StopSignals::set_deferring`] is called, each ends the process as usual.
pub(crate) struct StopSignals {
    ends_at_once: Arc<AtomicBool>,
    /// The number of the last deferred signal, or 0.
    received: Arc<AtomicUsize>,
}

impl StopSignals {
    pub(crate) fn register() -> anyhow::Result<StopSignals> {
        let signals = StopSignals { ends_at_once: Arc::new(true.into()), received: Arc::default() };
        for signal in REQUESTS.into_iter().chain(unrequested_stop_signals()) {
            flag::register_conditional_default(signal, signals.ends_at_once.clone())?;
            flag::register_usize(signal, signals.received.clone(), signal.try_into()?)?;
        }
        let was_requested = Arc::new(AtomicBool::new(false));
        for signal in REQUESTS {
            flag::register_conditional_default(signal, was_requested.clone())?;
            flag::register(signal, was_requested.clone())?;
        }
        Ok(signals)
    }

    /// Sets whether signals are deferred. Returns whether they were before.
    pub(crate) fn set_deferring(&self, is_deferring: bool) -> bool {
        !self.ends_at_once.swap(!is_deferring, Ordering::SeqCst)
    }

    /// The signal that was deferred, if any.
    pub(crate) fn received(&self) -> Option<c_int> {
        c_int::try_from(self.received.load(Ordering::SeqCst)).ok().filter(|signal| *signal != 0)
    }
}

/// The signals besides SIGINT and SIGTERM that would end this process. It leaves out those that are ignored, as SIGHUP is under `nohup`.
pub(crate) fn unrequested_stop_signals() -> Vec<c_int> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    Vec::from_iter(OTHERS.into_iter().filter(|signal| ignored.unwrap_or(0) & (1 << (signal - 1)) == 0))
}
