//! [`ArrayReader`]: passes over an array of Redis 8.8.
//!
//! ```text
//! n | (0, or 1 | index of the last insertion) | (index | (0 | string, 1 | i64 LE, 2 | f64 LE, or 3 | string)) ...
//! ```

use crate::codec::{Input, Stop};
use crate::error::{ModuleName, RdbError};

#[derive(Debug, Default)]
pub(super) struct ArrayReader {
    /// Elements that are still to be read; none before their number is.
    left: Option<u64>,
    is_over: bool,
}

impl ArrayReader {
    /// The name of the type, when all is passed over; then none.
    pub(super) fn poll(&mut self, input: &mut Input<'_>) -> Result<Option<ModuleName>, Stop> {
        loop {
            let mut ahead = *input;
            let left = match self.left {
                None => {
                    let count = ahead.length()?;
                    if ahead.length()? != 0 {
                        ahead.length()?;
                    }
                    count
                }
                Some(0) => return Ok((!std::mem::replace(&mut self.is_over, true)).then_some(ModuleName::ARRAY)),
                Some(left) => {
                    match (ahead.length()?, ahead.length()?) {
                        (_, 0 | 3) => drop(ahead.string()?),
                        (_, 1 | 2) => drop(ahead.array::<8>()?),
                        _ => return Err(RdbError::Malformed("an element of an array in no known form").into()),
                    }
                    left - 1
                }
            };
            (*input, self.left) = (ahead, Some(left));
        }
    }
}
