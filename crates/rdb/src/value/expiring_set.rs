//! [`ExpiringSetReader`]: the sets of Redis 8.12 whose members may expire.
//!
//! ```text
//! type  value
//! 34    earliest deadline i64 LE | listpack of member, deadline or 0
//! 35    earliest deadline i64 LE | n | (0, or 1 + deadline - earliest | string) ...
//! ```
//!
//! [`Element::Member`] has no deadline, so the reader only tells whether there was one.

use super::Element;
use super::node::{check_distinct, read_listpack};
use crate::codec::{Input, Stop};
use crate::error::RdbError;
use crate::listpack::Position;
use crate::listpack::edit::ListpackBuf;

#[derive(Debug)]
pub(super) struct ExpiringSetReader {
    is_packed: bool,
    /// Whether a deadline is an error.
    is_exact: bool,
    /// The members that are still to be read; none before their number is.
    left: Option<u64>,
    /// The packed members, and the position of the next one.
    packed: Option<(ListpackBuf, Position)>,
    has_deadlines: bool,
    scratch: Vec<u8>,
}

impl ExpiringSetReader {
    pub(super) fn new(number: u8, is_exact: bool) -> ExpiringSetReader {
        let is_packed = number == 34;
        ExpiringSetReader { is_packed, is_exact, left: None, packed: None, has_deadlines: false, scratch: Vec::new() }
    }

    /// Whether a member that was read has a deadline.
    pub(super) fn has_deadlines(&self) -> bool {
        self.has_deadlines
    }

    /// Reads the start of the value, and returns the number of members. None if that is read already.
    pub(super) fn begin(&mut self, input: &mut Input<'_>) -> Result<Option<u64>, Stop> {
        if self.left.is_some() {
            return Ok(None);
        }
        let mut ahead = *input;
        ahead.array::<8>()?;
        if self.is_packed {
            let packed = read_listpack(&mut ahead)?;
            check_distinct(packed.as_listpack(), 2)?;
            let first = packed.as_listpack().begin();
            self.left = Some(packed.as_listpack().len() as u64 / 2);
            self.packed = Some((packed, first));
        } else {
            self.left = Some(ahead.length()?);
        }
        *input = ahead;
        Ok(self.left)
    }

    pub(super) fn poll<'a, 'i: 'a>(&'a mut self, input: &mut Input<'i>) -> Result<Option<Element<'a>>, Stop> {
        self.begin(input)?;
        let Some(left @ 1..) = self.left else { return Ok(None) };
        let (member, has_deadline) = match &mut self.packed {
            Some((packed, next)) => {
                let mut entries = packed.as_listpack().iter_from(*next);
                let (member, deadline) = entries.next().zip(entries.next()).expect("the pairs were counted");
                *next = entries.position();
                (member, deadline.integer() != Some(0))
            }
            None => {
                let mut ahead = *input;
                let (distance, member) = (ahead.length()?, ahead.string()?);
                *input = ahead;
                (member.unpack(&mut self.scratch)?, distance != 0)
            }
        };
        self.left = Some(left - 1);
        self.has_deadlines |= has_deadline;
        if has_deadline && self.is_exact {
            return Err(RdbError::Unsupported("a set whose members expire").into());
        }
        Ok(Some(Element::Member(member)))
    }
}
