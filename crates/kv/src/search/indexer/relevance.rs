//! [`KeyWrite`]: decides what a write outdates in an index, by comparing the key before and after it.
//!
//! This runs on the event loop. If a comparison would wait for the disk or take too long, the document counts as changed.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use dstore_call::Limits;
use dstore_json::{Number, Value};
use dstore_search::{Content, IndexDefinition, SegmentCache, SelectedJson};
use dstore_storage::Direction;
use dstore_storage::layout::Generation;
use dstore_storage::layout::head::{Head, Kind};

use super::backlog::URGENT_BYTES;
use super::batch::with_metered_reader;
use crate::eval::error::ViewError;
use crate::eval::evaluation::Slot;
use crate::eval::layer::{Bounds, Layer, scan_through};
use crate::eval::meter::Meter;
use crate::eval::value::Record;
use crate::eval::view::{View, Visitor};
use crate::search::journal::Outdated;
use crate::search::reader::{Loaded, first_deadline_ms, kind_of};

/// A byte of JSON counts as so many bytes of a hash, because a search must parse it.
const JSON_WEIGHT: u64 = 4;
/// The assumed size of a document with sub-records that were neither written nor read.
const UNMEASURED_BYTES: u64 = 64 << 10;

/// The data as it is before the effects that are journaled.
#[derive(Clone, Copy)]
pub struct PriorData<'a> {
    /// For the head records of the written keys, which the command has just read.
    pub heads: &'a dyn View,
    /// For other records. It may fail instead of waiting for the disk.
    pub cached: &'a dyn View,
}

/// An effect on a record of a user's key.
pub(super) struct RecordWrite<'a> {
    /// The data key of its head.
    pub(super) head: &'a [u8],
    pub(super) key: &'a Bytes,
    pub(super) value: Option<&'a Bytes>,
}

/// A head record.
type Stored = (Head, Bytes);

/// All that a command writes to one key.
pub(super) struct KeyWrite<'a> {
    /// Not empty.
    records: &'a [RecordWrite<'a>],
    cached: &'a dyn View,
    before: Option<Stored>,
    after: Option<Stored>,
    /// Whether it writes sub-records of the key's value. Orphans and staged values belong to no document.
    writes_content: bool,
    /// The size of the written records, weighted by their type, or the assumed size of the document.
    pub(super) bytes: Cell<u64>,
}

impl<'a> KeyWrite<'a> {
    /// None if a head cannot be read.
    pub(super) fn read(records: &'a [RecordWrite<'a>], prior: PriorData<'a>) -> Option<KeyWrite<'a>> {
        let head = records[0].head;
        let decode = |stored: Option<Bytes>| stored.map(|it| Head::decode(&it).map(|head| (head, it))).transpose().ok();
        let before = decode(prior.heads.get(head).ok()?)?;
        let after = match records.iter().rfind(|it| it.key.len() == head.len()) {
            Some(written) => decode(written.value.cloned())?,
            None => before.clone(),
        };
        let generation = after.as_ref().and_then(|(head, _)| head.sub_records());
        let mut generations = records.iter().filter_map(|it| Generation::decode(&it.key[head.len()..]));
        let writes_content = generations.any(|(written, _)| Some(written) == generation);
        let weight = if after.as_ref().is_some_and(|(head, _)| head.kind == Kind::Json) { JSON_WEIGHT } else { 1 };
        let bytes = weight * records.iter().filter_map(|it| it.value).map(|value| value.len() as u64).sum::<u64>();
        // Earlier entries have staged the records of a very large value.
        let is_staged = !writes_content
            && generation.is_some()
            && generation != before.as_ref().and_then(|(head, _)| head.sub_records());
        let bytes = Cell::new(if is_staged { URGENT_BYTES } else { bytes });
        Some(KeyWrite { records, cached: prior.cached, before, after, writes_content, bytes })
    }

    /// The part of an index that the write outdates, if any. The meter limits the comparison of fields. Without a meter, any
    /// change of the value outdates the row.
    pub(super) fn outdates(&self, index: &IndexDefinition, meter: Option<&Meter<'_>>) -> Option<Outdated> {
        let kind = kind_of(index);
        match [&self.before, &self.after].map(|stored| stored.as_ref().filter(|(head, _)| head.kind == kind)) {
            [None, None] => None,
            [Some(before), Some(after)] if self.keeps_row(before, after, index, meter) => {
                let is_reordered = before.0.version != after.0.version;
                (is_reordered || first_deadline_ms(&before.0) != first_deadline_ms(&after.0)).then_some(Outdated::Head)
            }
            _ => Some(Outdated::Document),
        }
    }

    fn keeps_row(&self, before: &Stored, after: &Stored, index: &IndexDefinition, meter: Option<&Meter<'_>>) -> bool {
        let ((old, old_record), (new, new_record)) = (before, after);
        let was_listpack = old.kind == Kind::Hash && (old.generation.is_none() || old.chunked.is_some());
        let is_replaced = old.generation != new.generation && !(was_listpack && self.writes_content);
        if index.distinguishes_versions(old.version, new.version) || is_replaced {
            return false;
        }
        if !self.writes_content && old_record[old.encoded_len()..] == new_record[new.encoded_len()..] {
            return true;
        }
        let Some(meter) = meter else { return false };
        let Some(old) = self.load(before, self.cached, index, meter) else {
            if new.generation.is_some() && new.chunked.is_none() {
                self.bytes.update(|bytes| bytes.max(UNMEASURED_BYTES));
            }
            return false;
        };
        let changed = self.records.iter().map(|it| (&it.key[..], it)).collect();
        self.load(after, &Written { changed, below: self.cached }, index, meter)
            .is_some_and(|new| are_alike(&old, &new))
    }

    fn load(
        &self,
        (head, stored): &Stored,
        view: &dyn View,
        index: &IndexDefinition,
        meter: &Meter<'_>,
    ) -> Option<Loaded> {
        meter.count_record(stored.len()).ok()?;
        let data_key = self.records[0].head;
        let slot = Slot::of_live(data_key, Record::new(*head, stored.clone(), data_key));
        with_metered_reader(view, index, &Limits::default(), SegmentCache::default(), meter, |reader| {
            reader.load_covered(slot).ok()?
        })
    }
}

fn are_alike(old: &Loaded, new: &Loaded) -> bool {
    let (old, new) = (old.named(b""), new.named(b""));
    let is_same = |pair: (&SelectedJson, &SelectedJson)| match pair {
        (SelectedJson::Parsed(old), SelectedJson::Parsed(new)) => is_identical(old, new),
        _ => false,
    };
    match (old.content, new.content) {
        _ if old.exceeds_limits || new.exceeds_limits => false,
        // The fields come in another order once they have moved to sub-records.
        (Content::Hash(old), Content::Hash(new)) => old == new || BTreeSet::from_iter(old) == BTreeSet::from_iter(new),
        (Content::Json(old), Content::Json(new)) => {
            old.keys().eq(new.keys())
                && old
                    .values()
                    .zip(new.values())
                    .all(|(old, new)| old.len() == new.len() && old.iter().zip(new).all(is_same))
        }
        _ => false,
    }
}

/// Unlike `==`, this heeds the sign of zero and the order of members.
fn is_identical(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Number(Number::Float(old)), Value::Number(Number::Float(new))) => old.to_bits() == new.to_bits(),
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| is_identical(old, new))
        }
        (Value::Object(_), Value::Object(_)) => old.to_string() == new.to_string(),
        _ => old == new,
    }
}

/// The records of a key after a write.
struct Written<'a> {
    changed: BTreeMap<&'a [u8], &'a RecordWrite<'a>>,
    below: &'a dyn View,
}

impl Layer for Written<'_> {
    fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<(&Bytes, Option<&Bytes>)> {
        let mut within = self.changed.range::<[u8], _>(bounds).map(|(_, record)| (record.key, record.value));
        match direction {
            Direction::Forward => within.next(),
            Direction::Backward => within.next_back(),
        }
    }

    fn hides(&self, _: &[u8]) -> bool {
        false
    }
}

impl View for Written<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.changed.get(key).map_or_else(|| self.below.get(key), |record| Ok(record.value.cloned()))
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        scan_through(self, span.clone(), direction, visit, |visit| self.below.scan(span, direction, visit))
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.below.key_count(db)
    }
}
