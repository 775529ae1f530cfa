//! Schedules the compactions that return the space of dropped replicas, flushed databases and deleted keys while space is ample.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dstore_driver::Mail;
use dstore_net::Mailbox;

use crate::workers::SharedEngine;

/// After each step, pause for so many times its duration: clients use the same disk and processors.
const PAUSE_FACTOR: u32 = 9;
/// So long at most: what is deleted meanwhile slows scans down until the next step.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Runs one step at a time, each on its own thread. Dropping it ends the step early.
pub struct RemovedSpans {
    engine: SharedEngine,
    mailbox: Mailbox<Mail>,
    /// The thread returns when the next step may begin.
    step: Option<JoinHandle<Instant>>,
    not_before: Option<Instant>,
}

impl RemovedSpans {
    /// A failure of the engine is posted to `mailbox`.
    pub fn new(engine: SharedEngine, mailbox: Mailbox<Mail>) -> RemovedSpans {
        RemovedSpans { engine, mailbox, step: None, not_before: None }
    }

    /// Begins a step if one is due, without blocking.
    pub fn maybe_compact(&mut self, now: Instant) {
        if let Some(step) = self.step.take_if(|step| step.is_finished()) {
            self.not_before = step.join().ok();
        }
        if self.step.is_some() || self.not_before.is_some_and(|time| now < time) || !self.engine.has_removed_spans() {
            return;
        }
        let (engine, mailbox) = (self.engine.clone(), self.mailbox.clone());
        let step = move || {
            match engine.compact_removed().map(|bytes| bytes >> 20) {
                Ok(0) => {}
                Ok(mib) => tracing::info!("reclaimed {mib} MiB of removed data"),
                // Mail is refused only by a loop that has ended.
                Err(error) => drop(mailbox.post(Mail::Flushed(Err(error.into())))),
            }
            Instant::now() + (now.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX)
        };
        // Without a thread, the next call tries again.
        self.step = std::thread::Builder::new().name("removed".to_owned()).spawn(step).ok();
    }
}

impl Drop for RemovedSpans {
    fn drop(&mut self) {
        self.engine.stop_compacting_removed();
    }
}
