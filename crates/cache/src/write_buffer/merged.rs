//! [`Layers`]: the write buffer at one moment, and views and scans of an engine with it on top.

use std::cmp::Ordering;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;
use dstore_storage::{Cursor, Direction, EngineError, Reader};

use super::layer::Layer;
use crate::key_map::Keyed as _;

type View<'a> = Box<dyn Reader + Send + Sync + 'a>;

/// The layers above an engine, newest first. Take them before the engine's view or scan: a batch that is written back in between is then
/// in both, not in neither.
#[derive(Clone)]
pub(crate) struct Layers(Vec<Arc<Layer>>);

impl Layers {
    pub(super) fn new(layers: [&Arc<Layer>; 2]) -> Layers {
        Layers(layers.into_iter().filter(|layer| !layer.is_empty()).cloned().collect())
    }

    /// Puts the layers on top of a view of the engine.
    pub(crate) fn over_view(self, below: View<'_>) -> View<'_> {
        if self.0.is_empty() { below } else { Box::new(MergedView { layers: self, below }) }
    }

    /// Puts the layers on top of a scan of the engine over the same range.
    pub(crate) fn over_scan<'a>(
        self,
        below: Box<dyn Cursor + 'a>,
        range: Range<&[u8]>,
        direction: Direction,
    ) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        let Layers(mut layers) = self;
        layers.retain(|layer| layer.has_any_in(&range));
        if layers.is_empty() {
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

struct MergedView<'a> {
    layers: Layers,
    below: View<'a>,
}

impl Reader for MergedView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.layers.0.iter().find_map(|layer| layer.get(key)) {
            Some(buffered) => Ok(buffered.value()),
            None => self.below.get(key),
        }
    }

    fn visit_cached(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, &[u8])) {
        self.below.visit_cached(keys, &mut |at, value| {
            if self.layers.0.iter().all(|layer| layer.get(keys[at]).is_none()) {
                visit(at, value);
            }
        });
    }

    fn scan<'a>(&'a self, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Cursor + 'a>, EngineError> {
        self.layers.clone().over_scan(self.below.scan(range.clone(), direction)?, range, direction)
    }
}

/// A merged scan of several layers; for each key the newest layer wins.
struct Above {
    layers: Vec<Arc<Layer>>,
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
            Direction::Forward if other.key() < best.key() => other,
            Direction::Backward if other.key() > best.key() => other,
            _ => best,
        });
        self.effect = nearest.map(|buffered| (buffered.shared_key(), buffered.value()));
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
