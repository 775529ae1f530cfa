//! Removes expired fields, a limited number at a time.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use dstore_call::Limits;
use dstore_storage::Direction;
use dstore_storage::layout::{Stamp, key};

use super::{Fields, Hash};
use crate::eval::change::Changes;
use crate::eval::context::{Context, Mode, RangeState};
use crate::eval::cursors::Cursors;
use crate::eval::error::{CorruptReason, ViewError};
use crate::eval::evaluation::Evaluation;
use crate::eval::meter::Meter;
use crate::eval::stop::Stop;
use crate::eval::sweep_room::SweepRoom;
use crate::eval::view::View;
use crate::types::collection::members::MemberTable;
use crate::types::collection::records::{Records, Table};
use crate::types::collection::sample::Sampled as _;

/// A field of a large hash has one record for its value, and one for its deadline.
const RECORDS_PER_FIELD: usize = 2;

/// The result of sweeping one hash.
pub(crate) struct Swept {
    pub(crate) changes: Changes,
    /// The removed fields.
    pub(crate) fields: Vec<Bytes>,
    /// Whether more fields are due than were removed.
    pub(crate) more: bool,
}

/// Removes fields of the hash at `data_key` whose deadlines have passed at the entry's stamp, while there is room. No client
/// saw them any more, so the hash keeps its version.
pub(crate) fn sweep(view: &dyn View, data_key: &[u8], stamp: Stamp, room: &mut SweepRoom) -> Result<Swept, ViewError> {
    let name = key::decode(data_key).map_err(|error| ViewError::corrupt(data_key, error))?;
    // The key was accepted when it was written, whatever the limit is now.
    let limits = Limits { key_bytes_max: usize::MAX, ..Limits::default() };
    let (mut cursors, meter) = (Cursors::new(0), Meter::new(u64::MAX));
    let mode = Mode::Write { stamp, ordinal: 0 };
    // A conversion to pages would write more than the room that the sweep counts.
    meter.page_writes.forbid_conversions();
    let context = Context {
        db: name.db,
        mode,
        now_ms: stamp.ms(),
        limits: &limits,
        state: &RangeState::default(),
        cursors: &mut cursors,
        meter: &meter,
        user: None,
    };
    let mut evaluation = Evaluation::new(view, context);
    let mut sweep = || {
        let mut hash = Hash::open(&evaluation, &name.key)?;
        hash.version = Some(hash.slot.version());
        let page_bytes = hash.table().map_or(0, MemberTable::removal_bytes);
        let has_room = &mut |name: &[u8]| room.take(RECORDS_PER_FIELD * (data_key.len() + name.len()) + page_bytes);
        let due = hash.due(stamp.ms(), has_room)?;
        for field in &due {
            hash.take(field)?;
        }
        hash.expire_from_ms = hash.next_deadline_ms()?;
        let more = hash.expire_from_ms.is_some_and(|next_ms| next_ms <= stamp.ms());
        hash.store(&mut evaluation)?;
        Ok((due, more))
    };
    match sweep() {
        Ok((fields, more)) => Ok(Swept { changes: evaluation.changes, fields, more }),
        Err(Stop::View(error)) => Err(error),
        Err(Stop::Reply(_) | Stop::Own(..) | Stop::NeedsTime) => {
            Err(ViewError::corrupt(data_key, CorruptReason::Collection))
        }
    }
}

impl Hash<'_> {
    /// The fields whose deadline has passed, as long as `has_room` for them.
    fn due(&self, now_ms: u64, has_room: &mut dyn FnMut(&[u8]) -> bool) -> Result<Vec<Bytes>, Stop> {
        let mut due = Vec::new();
        match &self.fields {
            Fields::Small { .. } => self.each_stored(&mut |name, field| {
                if field.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms) && has_room(name) {
                    due.push(Bytes::copy_from_slice(name));
                }
                ControlFlow::Continue(())
            })?,
            Fields::Large(table) => {
                let end = (now_ms + 1).to_be_bytes();
                each_deadline(&table.records, self.expire_from_ms, Bound::Excluded(&end), &mut |_, name| {
                    if !has_room(name) {
                        return ControlFlow::Break(());
                    }
                    due.push(Bytes::copy_from_slice(name));
                    ControlFlow::Continue(())
                })?;
            }
        }
        Ok(due)
    }

    /// The earliest deadline of a field.
    fn next_deadline_ms(&self) -> Result<Option<u64>, Stop> {
        let mut next_ms: Option<u64> = None;
        match &self.fields {
            Fields::Small { .. } => self.each_stored(&mut |_, field| {
                next_ms = next_ms.into_iter().chain(field.deadline_ms).min();
                ControlFlow::Continue(())
            })?,
            Fields::Large(table) => {
                each_deadline(&table.records, self.expire_from_ms, Bound::Unbounded, &mut |deadline_ms, _| {
                    next_ms = Some(deadline_ms);
                    ControlFlow::Break(())
                })?
            }
        }
        Ok(next_ms)
    }
}

/// Visits the fields of a large hash that have a deadline, earliest first. None is before `from_ms`.
fn each_deadline(
    records: &Records<'_>,
    from_ms: Option<u64>,
    end: Bound<&[u8]>,
    visit: &mut dyn FnMut(u64, &[u8]) -> ControlFlow<()>,
) -> Result<(), ViewError> {
    let from = from_ms.unwrap_or(0).to_be_bytes();
    records.scan(Table::Deadlines, (Bound::Included(&from), end), Direction::Forward, &mut |place, _| {
        let Some((deadline, name)) = place.split_first_chunk() else { return ControlFlow::Continue(()) };
        visit(u64::from_be_bytes(*deadline), name)
    })
}
