//! [`ForeignSkipper`]: passes over the values of types that DSTORE lacks, so that the rest of a file can be read.
//!
//! ```text
//! type  value                                                                                    written by
//! 23    n | (string: path | m | (string | string) ...) ...                       path hash       Valkey from 9.2
//! 36    length                                                                   rate limiter    Redis from 8.12
//! 64    string: script | start i64 | interval i64 | 2 * (n | string ...)         cron job        KeyDB
//! ```

use super::{KEYDB_VERSION, VALKEY_VERSION_MIN};
use crate::codec::{Input, Stop};
use crate::error::ModuleName;

#[derive(Clone, Copy, Debug)]
enum Part {
    Length,
    Time,
    String,
    /// `n | string ...`
    Strings,
    /// `n | path ...`
    Paths,
    /// `string | m | (string | string) ...`
    Path,
}

#[derive(Debug)]
pub(super) struct ForeignSkipper {
    /// None once it was returned.
    name: Option<ModuleName>,
    /// The parts that are still to be read, and how many of each. The next one is last.
    left: Vec<(Part, u64)>,
}

impl ForeignSkipper {
    /// The name of such a type, and its skipper.
    pub(super) fn new(number: u8, version: u16) -> Option<(ModuleName, ForeignSkipper)> {
        let (name, left) = match (number, version) {
            (23, 81..) => (ModuleName::PATH_HASH, vec![(Part::Paths, 1)]),
            (36, 17..VALKEY_VERSION_MIN) => (ModuleName::GCRA, vec![(Part::Length, 1)]),
            (64, KEYDB_VERSION) => (ModuleName::CRON_JOB, vec![(Part::Strings, 2), (Part::Time, 2), (Part::String, 1)]),
            _ => return None,
        };
        Some((name, ForeignSkipper { name: Some(name), left }))
    }

    /// The type's name, when all is passed over; then none.
    pub(super) fn poll(&mut self, input: &mut Input<'_>) -> Result<Option<ModuleName>, Stop> {
        while let Some((part, count)) = self.left.last_mut() {
            if *count == 0 {
                self.left.pop();
                continue;
            }
            let mut ahead = *input;
            let inner = match part {
                Part::Length => ahead.length().map(|_| None)?,
                Part::Time => ahead.array::<8>().map(|_| None)?,
                Part::String => ahead.string().map(|_| None)?,
                Part::Strings => Some((Part::String, ahead.length()?)),
                Part::Paths => Some((Part::Path, ahead.length()?)),
                Part::Path => {
                    ahead.string()?;
                    Some((Part::String, ahead.length()?.saturating_mul(2)))
                }
            };
            *input = ahead;
            *count -= 1;
            self.left.extend(inner);
        }
        Ok(self.name.take())
    }
}
