//! [`Gathered`]: applied operations that the engine does not have yet; and [`Merged`], a view of an engine with them on
//! top.

use std::cmp::Ordering;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;
use dstore_storage::{Cursor, Direction, EngineError, Reader, WriteOp};

use crate::key_map::{Bounds, KeyMap};

/// Gathered operations settle after so long, however often they are replaced.
pub(crate) const STAYS_SECONDS_MAX: usize = 10;

/// The newest operation on each key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gathered {
    /// `None` means deleted.
    records: KeyMap<Option<Bytes>>,
    /// Bytes of keys and values. Not reduced by [`Gathered::retain`] and [`Gathered::forget`].
    bytes: usize,
    /// Bytes of everything that was added, including operations replaced since.
    written_bytes: usize,
    /// How long it has stayed: see [`Gathered::stays_another_second`].
    seconds: usize,
}

impl Gathered {
    /// Creates an empty buffer with capacity for `records` records.
    pub(crate) fn with_capacity(records: usize) -> Gathered {
        Gathered { records: KeyMap::with_capacity(records), ..Gathered::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn written_bytes(&self) -> usize {
        self.written_bytes
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        self.records.get(key)
    }

    /// See [`KeyMap::preload`].
    pub(crate) fn preload<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        self.records.preload(keys);
    }

    /// Adds a record; without a value, it is deleted.
    pub(crate) fn add(&mut self, (key, value): (Bytes, Option<Bytes>)) {
        let key_bytes = key.len();
        let bytes = |value: &Option<Bytes>| key_bytes + value.as_ref().map_or(0, Bytes::len);
        self.written_bytes += bytes(&value);
        self.bytes += bytes(&value);
        self.bytes -= self.records.replace(key, value).as_ref().map_or(0, bytes);
    }

    /// Called once a second. Whether the operations should not settle yet, since they are being replaced all the time.
    pub(crate) fn stays_another_second(self: &mut Arc<Gathered>) -> bool {
        let seconds = self.seconds + 1;
        // Each second has replaced as much as there is, on average.
        let is_hot = !self.is_empty() && self.written_bytes > self.bytes * (seconds + 1);
        let stays = is_hot && seconds < STAYS_SECONDS_MAX;
        if stays {
            // If this copies them, the next write would have.
            Arc::make_mut(self).seconds = seconds;
        }
        stays
    }

    /// All operations, sorted by key.
    pub(crate) fn ops(&self) -> Vec<WriteOp> {
        let op = |(key, value): (&Bytes, &Option<Bytes>)| match value.clone() {
            Some(value) => WriteOp::Put { key: key.clone(), value },
            None => WriteOp::Delete { key: key.clone() },
        };
        self.records.sorted().into_iter().map(op).collect()
    }

    /// Keeps only the keys for which `keeps` is true.
    pub(crate) fn retain(&mut self, keeps: impl Fn(&[u8]) -> bool) {
        self.records.retain(keeps);
    }

    /// Drops the operations that `op`, already written to the engine, replaces.
    pub(crate) fn forget(&mut self, op: &WriteOp) {
        match op {
            WriteOp::Put { key, .. } | WriteOp::Delete { key } => drop(self.records.remove(key)),
            WriteOp::DeleteRange { start, end } => self.records.retain(|key| key < &start[..] || key >= &end[..]),
        }
    }

    /// Whether there is an operation in a range of keys.
    pub(crate) fn has_any_in(&self, range: &Range<&[u8]>) -> bool {
        let bounds = (Bound::Included(range.start), Bound::Excluded(range.end));
        range.start < range.end && self.nearest(bounds, Direction::Forward).is_some()
    }

    /// The first operation within the bounds, or the last for a backward scan.
    fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<(&Bytes, &Option<Bytes>)> {
        self.records.nearest(bounds, direction)
    }
}

/// The layers above an engine, newest first.
pub(crate) type Layers = Vec<Arc<Gathered>>;

/// A view of an engine with gathered operations on top.
pub(crate) struct Merged<R: ?Sized> {
    pub(crate) layers: Layers,
    pub(crate) below: R,
}

impl Merged<dyn Reader> {
    /// Merges `layers` over `below`, a scan of the engine over the same range.
    pub(crate) fn scan<'a>(
        below: Box<dyn Cursor + 'a>,
        layers: Layers,
        range: Range<&[u8]>,
        direction: Direction,
    ) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        if range.start >= range.end {
            return Ok(below);
        }
        let whole =
            (Bound::Included(Bytes::copy_from_slice(range.start)), Bound::Excluded(Bytes::copy_from_slice(range.end)));
        let mut above = Above { layers, direction, left: whole, effect: None };
        above.find();
        let mut cursor = MergedCursor { below, above, shows_above: false };
        cursor.find()?;
        Ok(Box::new(cursor))
    }
}

impl Reader for Merged<Box<dyn Reader + Send + Sync + '_>> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.layers.iter().find_map(|layer| layer.get(key)) {
            Some(value) => Ok(value.clone()),
            None => self.below.get(key),
        }
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        Merged::scan(self.below.scan(range.clone(), direction)?, self.layers.clone(), range, direction)
    }
}

/// A merged scan of several layers; for each key the newest layer wins.
struct Above {
    layers: Layers,
    direction: Direction,
    /// The bounds of what is still to be scanned.
    left: (Bound<Bytes>, Bound<Bytes>),
    /// The current operation.
    effect: Option<(Bytes, Option<Bytes>)>,
}

impl Above {
    /// Moves to the next operation within the remaining bounds.
    fn find(&mut self) {
        let left = (self.left.0.as_ref().map(|key| &key[..]), self.left.1.as_ref().map(|key| &key[..]));
        let found = self.layers.iter().filter_map(|layer| layer.nearest(left, self.direction));
        // If two layers have the same key, the first one found is kept, which is the newer.
        let nearest = found.reduce(|best, other| match self.direction {
            Direction::Forward if other.0 < best.0 => other,
            Direction::Backward if other.0 > best.0 => other,
            _ => best,
        });
        self.effect = nearest.map(|(key, value)| (key.clone(), value.clone()));
    }

    fn advance(&mut self) {
        let Some((key, _)) = self.effect.take() else { return };
        match self.direction {
            Direction::Forward => self.left.0 = Bound::Excluded(key),
            Direction::Backward => self.left.1 = Bound::Excluded(key),
        }
        if !self.is_over() {
            self.find();
        }
    }

    /// Whether nothing can be left. `BTreeMap::range` panics on bounds that exclude the same key twice.
    fn is_over(&self) -> bool {
        match (&self.left.0, &self.left.1) {
            (Bound::Included(start) | Bound::Excluded(start), Bound::Included(end) | Bound::Excluded(end)) => {
                start >= end
            }
            _ => false,
        }
    }
}

struct MergedCursor<'a> {
    below: Box<dyn Cursor + 'a>,
    above: Above,
    /// Whether the current entry is the operation above; otherwise it is the entry below.
    shows_above: bool,
}

impl MergedCursor<'_> {
    /// Compares the next operation above with the next entry below, in scan direction.
    fn order(&self) -> Ordering {
        match (&self.above.effect, self.below.entry()) {
            (None, _) => Ordering::Greater,
            (Some(_), None) => Ordering::Less,
            (Some((above, _)), Some((below, _))) => match self.above.direction {
                Direction::Forward => above[..].cmp(below),
                Direction::Backward => below.cmp(&above[..]),
            },
        }
    }

    /// Skips deleted entries.
    fn find(&mut self) -> Result<(), EngineError> {
        loop {
            let order = self.order();
            self.shows_above = order.is_le();
            let is_deleted = matches!(self.above.effect, Some((_, None)));
            if !self.shows_above || !is_deleted {
                return Ok(());
            }
            self.pass_above(order)?;
        }
    }

    fn pass_above(&mut self, order: Ordering) -> Result<(), EngineError> {
        self.above.advance();
        if order.is_eq() { self.below.advance() } else { Ok(()) }
    }
}

impl Cursor for MergedCursor<'_> {
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        if !self.shows_above {
            return self.below.entry();
        }
        let (key, value) = self.above.effect.as_ref().expect("it is shown");
        Some((key, value.as_ref().expect("what is deleted was passed over")))
    }

    fn advance(&mut self) -> Result<(), EngineError> {
        if self.shows_above {
            let order = self.order();
            self.pass_above(order)?;
        } else {
            self.below.advance()?;
        }
        self.find()
    }
}
