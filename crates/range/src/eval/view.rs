//! [`OverlayView`]: the data that commands read. It merges the storage engine with the leader's proposed but unapplied
//! writes.

use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{View, ViewError, Visitor, scan_through};
use dstore_storage::layout::key;
use dstore_storage::{Direction, EngineError, RangeId, Reader};

use super::overlay::{Overlay, OverlayLookup};
use super::ownership::Ownership;

/// A read view of the storage engine, optionally merged with the leader's unapplied writes (the overlay).
pub struct OverlayView<'a, E: ?Sized> {
    /// The range whose key counts this view reports. `None` for a view of all ranges; the caller must then add up the ranges' counts
    /// itself.
    pub(crate) range: Option<RangeId>,
    pub(crate) engine: &'a E,
    pub(crate) overlay: Option<&'a Overlay>,
    pub(crate) io: IoMode,
    /// Restricts reads to the range's own unlocked keys. Without this restriction, all data of the node is visible.
    pub(crate) ownership: Option<&'a Ownership>,
}

/// What to do when a record is not in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoMode {
    /// Wait for the disk.
    Blocking,
    /// Fail with [`ViewError::NotInMemory`] instead of waiting for the disk.
    NonBlocking,
    /// The same, and also fail for a record that is [unlikely](Reader::try_get_if_likely) to be in memory.
    IfLikely,
}

impl IoMode {
    /// After this many prefetches have failed to cache a command's data, the command reads from disk on the event loop.
    const PREFETCHES_MAX: u8 = 3;

    pub(crate) fn after_prefetch_attempts(count: u8) -> IoMode {
        if count < Self::PREFETCHES_MAX { IoMode::NonBlocking } else { IoMode::Blocking }
    }
}

impl<E: Reader + ?Sized> View for OverlayView<'_, E> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if let Some(ownership) = self.ownership.filter(|ownership| !ownership.has_unlocked(key)) {
            return ownership.get(&self.restricted_to(None), ownership.locked_keys(), key);
        }
        match self.overlay.map_or(OverlayLookup::Miss, |overlay| overlay.get(key)) {
            OverlayLookup::Value(value) => Ok(Some(value.clone())),
            OverlayLookup::Deleted => Ok(None),
            OverlayLookup::Miss => match self.io {
                IoMode::Blocking => self.engine.get(key),
                IoMode::NonBlocking => self.engine.try_get(key),
                IoMode::IfLikely => self.engine.try_get_if_likely(key),
            }
            .map_err(to_view_error),
        }
    }

    fn preload(&self, keys: &[&[u8]]) {
        self.engine.preload(keys);
    }

    fn visit_cached(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, &[u8])) -> Result<(), ViewError> {
        self.engine.visit_cached(keys, &mut |at, value| {
            if self.ownership.is_none_or(|ownership| ownership.has_unlocked(keys[at])) {
                match self.overlay.map_or(OverlayLookup::Miss, |overlay| overlay.get(keys[at])) {
                    OverlayLookup::Value(newer) => visit(at, newer),
                    OverlayLookup::Deleted => {}
                    OverlayLookup::Miss => visit(at, value),
                }
            }
        });
        Ok(())
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        if let Some(ownership) = self.ownership {
            let span = key::db_span(db);
            ownership.check_span_readable(ownership.locked_keys(), &span.start, &span.end)?;
        }
        dstore_kv::key_count(self, self.range.ok_or(ViewError::NotHere)?, db)
    }

    fn read_indexed(&self, span: Range<&[u8]>, _: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        self.ownership
            .map_or(Ok(()), |ownership| ownership.check_span_readable(ownership.locked_keys(), span.start, span.end))
            .map(|()| true)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        if let Some(ownership) = self.ownership {
            return ownership.scan(&self.restricted_to(None), ownership.locked_keys(), span, direction, visit);
        }
        match self.overlay {
            None => self.scan_engine(span, direction, visit),
            Some(overlay) => {
                scan_through(overlay, span.clone(), direction, visit, |visit| self.scan_engine(span, direction, visit))
            }
        }
    }
}

impl<'a, E: Reader + ?Sized> OverlayView<'a, E> {
    /// A view of an engine snapshot, for a thread that may block.
    pub(crate) fn of_snapshot(range: RangeId, engine: &'a E) -> Self {
        OverlayView { range: Some(range), engine, overlay: None, io: IoMode::Blocking, ownership: None }
    }

    /// A view of the applied data of all ranges on this node.
    pub fn of_all_ranges(engine: &'a E, io: IoMode) -> Self {
        OverlayView { range: None, engine, overlay: None, io, ownership: None }
    }

    /// Returns a copy of the view that can read only the range's own unlocked keys, as given by `ownership`. `None` removes the
    /// restriction.
    #[inline]
    pub(crate) fn restricted_to(&self, ownership: Option<&'a Ownership>) -> Self {
        OverlayView { ownership, ..*self }
    }

    fn scan_engine(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let cursor = match self.io {
            IoMode::Blocking => self.engine.scan(span, direction),
            IoMode::NonBlocking | IoMode::IfLikely => self.engine.try_scan(span, direction),
        };
        let mut cursor = cursor.map_err(to_view_error)?;
        while let Some((key, value)) = cursor.entry() {
            if visit(key, value).is_break() {
                break;
            }
            cursor.advance().map_err(to_view_error)?;
        }
        Ok(())
    }
}

fn to_view_error(error: EngineError) -> ViewError {
    match error {
        EngineError::WouldBlock => ViewError::NotInMemory,
        error => ViewError::Unreadable(Box::new(error)),
    }
}

#[cfg(test)]
mod tests {
    use std::ops::{Bound, ControlFlow};

    use dstore_kv::Layer as _;
    use dstore_storage::{Engine as _, LogIndex, MemoryEngine, WriteOp};

    use super::*;

    fn put(key: &'static str, value: &'static str) -> WriteOp {
        WriteOp::Put { key: Bytes::from(key), value: Bytes::from(value) }
    }

    fn delete(key: &'static str) -> WriteOp {
        WriteOp::Delete { key: Bytes::from(key) }
    }

    fn scan_to_string(engine: &MemoryEngine, overlay: &Overlay, direction: Direction) -> String {
        let (range, io) = (RangeId(1), IoMode::Blocking);
        let view = OverlayView { ownership: None, range: Some(range), engine, overlay: Some(overlay), io };
        let mut out = Vec::new();
        view.scan(b"a"..b"z", direction, &mut |key, value| {
            let value = String::from_utf8_lossy(value).into_owned();
            assert_eq!(view.get(key).unwrap().unwrap(), value.as_bytes());
            out.push(format!("{}={value}", String::from_utf8_lossy(key)));
            ControlFlow::Continue(())
        })
        .unwrap();
        out.join(" ")
    }

    #[test]
    fn a_scan_merges_the_overlay_into_the_engine_in_both_directions() {
        let engine = MemoryEngine::new();
        engine.write(&[put("b", "1"), put("d", "1"), put("f", "1"), put("h", "1")]).unwrap();
        let mut overlay = Overlay::default();
        for (at, op) in [put("a", "2"), delete("b"), put("d", "2"), put("e", "2"), delete("g")].iter().enumerate() {
            overlay.add(op, LogIndex(1), at);
        }
        assert_eq!(scan_to_string(&engine, &overlay, Direction::Forward), "a=2 d=2 e=2 f=1 h=1");
        assert_eq!(scan_to_string(&engine, &overlay, Direction::Backward), "h=1 f=1 e=2 d=2 a=2");
    }

    #[test]
    fn a_deleted_range_hides_what_was_there_and_not_what_came_after() {
        let engine = MemoryEngine::new();
        engine.write(&[put("b", "1"), put("d", "1"), put("f", "1")]).unwrap();
        let mut overlay = Overlay::default();
        let range = WriteOp::DeleteRange { start: Bytes::from("a"), end: Bytes::from("e") };
        overlay.add(&put("c", "2"), LogIndex(1), 0);
        overlay.add(&range, LogIndex(2), 0);
        overlay.add(&put("d", "3"), LogIndex(3), 0);
        assert_eq!(scan_to_string(&engine, &overlay, Direction::Forward), "d=3 f=1");

        engine.write(&[put("c", "2")]).unwrap();
        overlay.remove_applied(LogIndex(1), &[put("c", "2")]);
        assert_eq!(scan_to_string(&engine, &overlay, Direction::Forward), "d=3 f=1");
        engine.write(std::slice::from_ref(&range)).unwrap();
        overlay.remove_applied(LogIndex(2), &[range]);
        assert_eq!(scan_to_string(&engine, &overlay, Direction::Forward), "d=3 f=1");
        overlay.remove_applied(LogIndex(3), &[put("d", "3")]);
        assert!(overlay.is_empty());
        assert_eq!(scan_to_string(&engine, &overlay, Direction::Forward), "f=1");
    }

    #[test]
    fn an_applied_entry_of_any_size_takes_only_its_own_writes_out_of_the_overlay() {
        let put =
            |name: usize, value| WriteOp::Put { key: key::encode(0, &[b'k', name as u8]), value: Bytes::from(value) };
        for applied in [2, 100] {
            let (first, second) = (Vec::from_iter((0..applied).map(|name| put(name, "1"))), 1..101);
            let mut overlay = Overlay::default();
            first.iter().enumerate().for_each(|(at, op)| _ = overlay.add(op, LogIndex(1), at));
            second.clone().for_each(|name| _ = overlay.add(&put(name, "2"), LogIndex(2), name));
            let lowest = |overlay: &Overlay| {
                let (key, value) = overlay.nearest((Bound::Unbounded, Bound::Unbounded), Direction::Forward).unwrap();
                WriteOp::Put { key: key.clone(), value: value.unwrap().clone() }
            };
            assert_eq!(lowest(&overlay), put(0, "1"));
            overlay.remove_applied(LogIndex(1), &first);
            assert_eq!((lowest(&overlay), overlay.user_records().unwrap().count()), (put(1, "2"), second.len()));
        }
    }

    #[test]
    fn an_operation_takes_the_place_of_one_on_the_same_key_in_the_same_entry() {
        let mut overlay = Overlay::default();
        assert_eq!(overlay.add(&put("k", "1"), LogIndex(1), 0), None);
        assert_eq!(overlay.add(&put("other", "1"), LogIndex(1), 1), None);
        assert_eq!(overlay.add(&put("k", "2"), LogIndex(1), 2), Some(0));
        assert_eq!(overlay.add(&put("k", "3"), LogIndex(1), 2), Some(0), "its place is still the first");
        let range = WriteOp::DeleteRange { start: Bytes::from("a"), end: Bytes::from("z") };
        assert_eq!(overlay.add(&range, LogIndex(1), 2), None);
        assert_eq!(overlay.add(&put("k", "4"), LogIndex(1), 3), None, "a deleted range lies between");
        assert_eq!(overlay.add(&put("k", "5"), LogIndex(2), 0), None, "another entry");
        assert_eq!(overlay.get(b"k"), OverlayLookup::Value(&Bytes::from("5")));
    }
}
