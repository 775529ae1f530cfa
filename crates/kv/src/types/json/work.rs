//! [`Work`]: counts the steps and the memory of one JSON command.
//!
//! The meter moves long work off the event loop, but lets a read go on for as long as it likes. A short path such as `$..*..*..*..*` can
//! take years, so a command also has limits of its own.

use std::cell::Cell;

use dstore_json::{Budget, Error, Stopped};

use super::errors::refusal;
use crate::eval::evaluation::Evaluation;
use crate::eval::meter::Meter;
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::eval::view::View;

/// A command may do this much work for each byte of memory that it may take, but at most about ten seconds in all.
const WORK_PER_BYTE: usize = 32;
const WORK_MAX: usize = 8 << 30;

/// See the [module](self).
pub(crate) struct Work<'a> {
    pub(super) view: &'a dyn View,
    meter: &'a Meter<'a>,
    spent: Cell<usize>,
    spent_max: Cell<usize>,
    held_bytes: Cell<usize>,
    held_bytes_max: Cell<usize>,
    /// Why `dstore_json` was told to stop.
    reason: Cell<Option<Stop>>,
}

impl<'a> Work<'a> {
    pub(super) fn new(evaluation: &Evaluation<'a>) -> Work<'a> {
        let bytes_max = evaluation.context.limits.reply_bytes_max;
        Work {
            view: evaluation.view,
            meter: evaluation.context.meter,
            spent: Cell::new(0),
            spent_max: Cell::new(bytes_max.saturating_mul(WORK_PER_BYTE).min(WORK_MAX)),
            held_bytes: Cell::new(0),
            held_bytes_max: Cell::new(bytes_max),
            reason: Cell::new(None),
        }
    }

    pub(super) fn lower_limits(&self, work_max: usize, bytes_max: usize) {
        self.spent_max.update(|max| max.min(work_max));
        self.held_bytes_max.update(|max| max.min(bytes_max));
    }

    pub(super) fn spent(&self) -> usize {
        self.spent.get()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes.get()
    }

    /// Counts work, in the meter's unit.
    pub(super) fn spend(&self, work: usize) -> Result<(), Stop> {
        self.spent.update(|spent| spent.saturating_add(work));
        if self.spent.get() > self.spent_max.get() {
            return Err(Stop::from(OwnError::JsonWork));
        }
        Ok(self.meter.spend(work as u64)?)
    }

    /// Counts memory.
    pub(super) fn hold(&self, bytes: usize) -> Result<(), Stop> {
        self.held_bytes.update(|held| held.saturating_add(bytes));
        if self.held_bytes.get() > self.held_bytes_max.get() {
            return Err(Stop::from(OwnError::JsonMemory));
        }
        Ok(self.meter.hold(self.held_bytes.get())?)
    }

    /// Gives back memory that was counted.
    pub(super) fn release(&self, bytes: usize) {
        self.held_bytes.update(|held| held - bytes);
    }

    /// Counts memory, and the work of filling it.
    pub(super) fn fill(&self, bytes: usize) -> Result<(), Stop> {
        self.hold(bytes)?;
        self.spend(bytes)
    }

    /// Runs a step that frees all the memory that it counts.
    pub(super) fn briefly<T>(&self, step: impl FnOnce() -> T) -> T {
        let held_bytes = self.held_bytes.get();
        let result = step();
        self.held_bytes.set(held_bytes);
        result
    }

    /// Keeps the reason for a failure while that passes through `dstore_json`.
    pub(super) fn park<T>(&self, result: Result<T, Stop>) -> Result<T, Stopped> {
        result.map_err(|stop| {
            self.reason.set(Some(stop));
            Stopped
        })
    }

    /// The end of the command for an error of `dstore_json`.
    pub(super) fn stop(&self, error: impl Into<Error>) -> Stop {
        self.stop_with("", error.into())
    }

    /// The same, with a prefix for the text about invalid input.
    pub(super) fn stop_with(&self, prefix: &str, error: Error) -> Stop {
        match error {
            Error::Invalid(text) => refusal(&[prefix, &text].concat()),
            Error::Limit(text) => Stop::own(OwnError::JsonPath, text),
            Error::Stopped => self.reason.take().expect("only `park` stops the work"),
        }
    }
}

impl Budget for Work<'_> {
    fn spend(&self, work: usize) -> Result<(), Stopped> {
        self.park(Work::spend(self, work))
    }

    fn hold(&self, bytes: usize) -> Result<(), Stopped> {
        self.park(Work::hold(self, bytes))
    }
}
