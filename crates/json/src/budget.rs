//! [`Budget`]: how a caller bounds time and memory.

/// The caller has ended the work, and knows why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the work was stopped")]
pub struct Stopped;

/// Is told of work and memory, and may end the work. A function from work to a verdict is a budget that ignores memory.
pub trait Budget {
    /// Counts work. A unit is about a nanosecond.
    ///
    /// # Errors
    /// To end the work.
    fn spend(&self, work: usize) -> Result<(), Stopped>;

    /// Counts further bytes of the result. They are free again when the caller drops the result.
    ///
    /// # Errors
    /// To end the work.
    fn hold(&self, bytes: usize) -> Result<(), Stopped>;
}

impl<F: Fn(usize) -> Result<(), Stopped>> Budget for F {
    fn spend(&self, work: usize) -> Result<(), Stopped> {
        self(work)
    }

    fn hold(&self, _: usize) -> Result<(), Stopped> {
        Ok(())
    }
}

/// A budget for trusted input.
#[derive(Clone, Copy, Debug)]
pub struct Unlimited;

impl Budget for Unlimited {
    fn spend(&self, _: usize) -> Result<(), Stopped> {
        Ok(())
    }

    fn hold(&self, _: usize) -> Result<(), Stopped> {
        Ok(())
    }
}
