//! [`RowBudget`]: caps the CPU work that an aggregation may spend on one row.

use std::cell::Cell;

use crate::budget::Budget;
use crate::error::{Error, unsupported};

/// The CPU time that an aggregation may spend on one row: about a second. A GROUPBY over list values visits every combination of their
/// items, so without this limit a short request could run for years and never reach the memory limit.
pub(super) const CPU_COST_PER_ROW_MAX: usize = 1 << 30;

/// Wraps a command's budget to also limit the CPU time spent on a single row.
pub(super) struct RowBudget<'b> {
    pub(super) budget: &'b dyn Budget,
    pub(super) work_left: &'b Cell<usize>,
}

impl Budget for RowBudget<'_> {
    fn spend(&self, work: usize) -> Result<(), Error> {
        let Some(left) = self.work_left.get().checked_sub(work) else {
            return unsupported("The aggregation takes too much work for one row");
        };
        self.work_left.set(left);
        self.budget.spend(work)
    }

    fn hold(&self, bytes: usize) -> Result<(), Error> {
        self.budget.hold(bytes)
    }

    fn release(&self, bytes: usize) {
        self.budget.release(bytes);
    }
}
