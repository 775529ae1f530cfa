//! [`Budget`]: limits the CPU time and the memory that a search command may use.

use std::cell::Cell;

use dstore_json::Stopped;

use crate::error::Error;

/// Meters a command's CPU work and memory, and may end the command with [`Error::Stopped`].
pub trait Budget {
    /// Charges `work` units of CPU time to the command. A unit is about a nanosecond.
    fn spend(&self, work: usize) -> Result<(), Error>;
    /// Charges `bytes` of memory to the command, until they are released or the command ends.
    fn hold(&self, bytes: usize) -> Result<(), Error>;
    /// Releases memory that [`Budget::hold`] has charged.
    fn release(&self, bytes: usize);
}

/// A budget for temporary memory: dropping it releases all that it holds.
pub(crate) struct ScopedBudget<'b> {
    budget: &'b dyn Budget,
    held_bytes: Cell<usize>,
}

impl<'b> ScopedBudget<'b> {
    pub(crate) fn new(budget: &'b dyn Budget) -> ScopedBudget<'b> {
        ScopedBudget { budget, held_bytes: Cell::new(0) }
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes.get()
    }

    pub(crate) fn release_all(&self) {
        if let held @ 1.. = self.held_bytes.take() {
            self.budget.release(held);
        }
    }
}

impl Drop for ScopedBudget<'_> {
    fn drop(&mut self) {
        self.release_all();
    }
}

impl Budget for ScopedBudget<'_> {
    fn spend(&self, work: usize) -> Result<(), Error> {
        self.budget.spend(work)
    }

    fn hold(&self, bytes: usize) -> Result<(), Error> {
        self.budget.hold(bytes)?;
        self.held_bytes.update(|held| held + bytes);
        Ok(())
    }

    fn release(&self, bytes: usize) {
        self.held_bytes.update(|held| held - bytes);
        self.budget.release(bytes);
    }
}

impl dstore_json::Budget for ScopedBudget<'_> {
    fn spend(&self, work: usize) -> Result<(), Stopped> {
        Budget::spend(self, work).map_err(|_| Stopped)
    }

    fn hold(&self, bytes: usize) -> Result<(), Stopped> {
        Budget::hold(self, bytes).map_err(|_| Stopped)
    }
}

/// A sub-budget with its own CPU and memory limits. Exceeding these limits stops only the operation that uses the sub-budget, and the
/// command continues.
pub(crate) struct CappedBudget<'b> {
    budget: &'b dyn Budget,
    work_left: Cell<usize>,
    bytes_left: Cell<usize>,
    is_exceeded: Cell<bool>,
}

impl<'b> CappedBudget<'b> {
    pub(crate) fn new(budget: &'b dyn Budget, work_max: usize, bytes_max: usize) -> CappedBudget<'b> {
        CappedBudget { budget, work_left: work_max.into(), bytes_left: bytes_max.into(), is_exceeded: false.into() }
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded.get()
    }

    fn deduct_from_limit(&self, left: &Cell<usize>, amount: usize) -> Result<(), Error> {
        let Some(rest) = left.get().checked_sub(amount) else {
            self.is_exceeded.set(true);
            return Err(Error::Stopped);
        };
        left.set(rest);
        Ok(())
    }
}

impl Budget for CappedBudget<'_> {
    fn spend(&self, work: usize) -> Result<(), Error> {
        self.deduct_from_limit(&self.work_left, work)?;
        self.budget.spend(work)
    }

    fn hold(&self, bytes: usize) -> Result<(), Error> {
        self.deduct_from_limit(&self.bytes_left, bytes)?;
        self.budget.hold(bytes)
    }

    fn release(&self, bytes: usize) {
        self.bytes_left.update(|left| left + bytes);
        self.budget.release(bytes);
    }
}
