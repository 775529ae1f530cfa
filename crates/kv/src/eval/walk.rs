//! [`walk`]: visits keys in order, without their sub-records.

use std::borrow::Cow;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_storage::Direction;
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{key, tag};

use crate::eval::copies::Copies;
use crate::eval::error::ViewError;
use crate::eval::evaluation::Evaluation;
use crate::eval::stop::Stop;
use crate::eval::value::{Record, behind, head_key};
use crate::eval::view::View;

/// A key found by a walk.
pub(crate) struct Entry<'a> {
    pub(crate) user_key: &'a [u8],
    pub(crate) head: Head,
    pub(crate) data_key: &'a [u8],
    pub(crate) stored: &'a [u8],
}

impl Entry<'_> {
    /// Length of the value.
    pub(crate) fn value_len(&self) -> usize {
        let whole = self.stored.len() - self.head.encoded_len();
        self.head.chunked.map_or(whole, |chunked| chunked.len as usize)
    }

    /// The value.
    pub(crate) fn value(&self, view: &dyn View, copies: &mut Copies) -> Result<Bytes, ViewError> {
        if self.head.chunked.is_none() {
            return Ok(copies.of(&self.stored[self.head.encoded_len()..]));
        }
        self.record().into_value(view)
    }

    /// A copy of the head record.
    pub(crate) fn record(&self) -> Record {
        Record::new(self.head, Bytes::copy_from_slice(self.stored), self.data_key)
    }
}

/// Visits the head records in `span`, including expired ones, until `visit` breaks or fails. Skips the sub-records of a
/// key with a single lookup. Always terminates.
pub(crate) fn walk(
    evaluation: &Evaluation<'_>,
    span: Range<&[u8]>,
    direction: Direction,
    visit: &mut dyn FnMut(Entry<'_>) -> Result<ControlFlow<()>, Stop>,
) -> Result<(), Stop> {
    walk_view(evaluation.view, span, direction, visit)
}

/// The same outside of a command.
pub(crate) fn walk_view(
    view: &dyn View,
    span: Range<&[u8]>,
    direction: Direction,
    visit: &mut dyn FnMut(Entry<'_>) -> Result<ControlFlow<()>, Stop>,
) -> Result<(), Stop> {
    let (mut start, mut end) = (span.start.to_vec(), span.end.to_vec());
    while start < end {
        let mut ended: Result<Leap, Stop> = Ok(Leap::End);
        view.scan(&start..&end, direction, &mut |data_key, stored| match visit_record(
            data_key, stored, direction, visit,
        ) {
            Ok(Leap::No) => ControlFlow::Continue(()),
            other => {
                ended = other;
                ControlFlow::Break(())
            }
        })?;
        match (ended?, direction) {
            (Leap::No | Leap::End, _) => return Ok(()),
            (Leap::Over(head_key), Direction::Forward) => start = behind(&head_key),
            // The head precedes its sub-records, so it comes next.
            (Leap::Over(mut head_key), Direction::Backward) => {
                head_key.push(0);
                end = head_key;
            }
        }
    }
    Ok(())
}

/// How a walk continues.
enum Leap {
    /// With the next record.
    No,
    /// Not at all.
    End,
    /// After the sub-records of this head.
    Over(Vec<u8>),
}

fn visit_record(
    data_key: &[u8],
    stored: &[u8],
    direction: Direction,
    visit: &mut dyn FnMut(Entry<'_>) -> Result<ControlFlow<()>, Stop>,
) -> Result<Leap, Stop> {
    let user_key = match data_key {
        // Nearly every key has no escapes, and needs no copy.
        [tag::USER, _, name @ .., 0, 1] if !name.contains(&0) => Cow::Borrowed(name),
        _ => {
            let decoded = key::decode(data_key).map_err(|error| ViewError::corrupt(data_key, error))?;
            if !decoded.sub.is_empty() {
                return Ok(Leap::Over(head_key(data_key, decoded.sub).to_vec()));
            }
            Cow::Owned(decoded.key)
        }
    };
    let head = Head::decode(stored).map_err(|error| ViewError::corrupt(data_key, error))?;
    if visit(Entry { user_key: &user_key, head, data_key, stored })?.is_break() {
        return Ok(Leap::End);
    }
    let has_more = head.generation.is_some() && direction == Direction::Forward;
    Ok(if has_more { Leap::Over(data_key.to_vec()) } else { Leap::No })
}

/// The user key of the first record in a span, of any kind.
pub(crate) fn first_user_key(
    view: &dyn View,
    span: Range<&[u8]>,
    direction: Direction,
) -> Result<Option<Vec<u8>>, ViewError> {
    let mut found = None;
    view.scan(span, direction, &mut |data_key, _| {
        found =
            Some(key::decode(data_key).map(|decoded| decoded.key).map_err(|error| ViewError::corrupt(data_key, error)));
        ControlFlow::Break(())
    })?;
    found.transpose()
}
