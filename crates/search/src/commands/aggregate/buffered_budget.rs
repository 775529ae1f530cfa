//! [`BufferedBudget`]: passes CPU work on to a command's budget in batches.

use std::cell::Cell;

use crate::budget::Budget;
use crate::error::Error;

/// The most work that is not charged yet: a few microseconds.
const PENDING_WORK_MAX: usize = 4096;

/// A step of the pipeline may take less time than charging it to the command. Memory is charged at once.
pub(super) struct BufferedBudget<'b> {
    budget: &'b dyn Budget,
    pending_work: Cell<usize>,
}

impl<'b> BufferedBudget<'b> {
    pub(super) fn new(budget: &'b dyn Budget) -> BufferedBudget<'b> {
        BufferedBudget { budget, pending_work: Cell::new(0) }
    }

    /// Charges the pending work. The owner must call this before it returns a result.
    pub(super) fn flush(&self) -> Result<(), Error> {
        self.budget.spend(self.pending_work.take())
    }
}

impl Budget for BufferedBudget<'_> {
    #[inline]
    fn spend(&self, work: usize) -> Result<(), Error> {
        self.pending_work.update(|pending| pending.saturating_add(work));
        if self.pending_work.get() > PENDING_WORK_MAX { self.flush() } else { Ok(()) }
    }

    fn hold(&self, bytes: usize) -> Result<(), Error> {
        self.budget.hold(bytes)
    }

    fn release(&self, bytes: usize) {
        self.budget.release(bytes);
    }
}
