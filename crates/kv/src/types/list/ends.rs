//! A listpack as a part of a list: taking elements from its ends, and visiting them in both directions.

use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_rdb::{Listpack, ListpackBuf, Position};

use crate::eval::stop::Stop;

/// Called with each element. Returns whether to continue, or fails the command.
pub(super) type Visit<'v> = dyn FnMut(&[u8]) -> Result<ControlFlow<()>, Stop> + 'v;

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Front,
    Back,
}

/// Removes and returns the element at an end of a listpack.
pub(super) fn take(listpack: &mut ListpackBuf, end: End) -> Option<Bytes> {
    let read = listpack.as_listpack();
    let at: Position = match end {
        End::Front => read.begin(),
        End::Back => read.before(read.end())?,
    };
    let element = Bytes::copy_from_slice(&read.at(at)?.0.text());
    listpack.remove(at, 1);
    Some(element)
}

/// Visits the elements of a listpack from a position on. Returns whether to continue after it.
pub(super) fn walk(
    listpack: Listpack<'_>,
    position: u64,
    reverse: bool,
    visit: &mut Visit<'_>,
) -> Result<ControlFlow<()>, Stop> {
    let Some(mut at) = listpack.position(usize::try_from(position).unwrap_or(usize::MAX)) else {
        return Ok(ControlFlow::Continue(()));
    };
    while let Some((element, next)) = listpack.at(at) {
        if visit(&element.text())?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
        at = match reverse {
            false => next,
            true => match listpack.before(at) {
                Some(before) => before,
                None => break,
            },
        };
    }
    Ok(ControlFlow::Continue(()))
}
