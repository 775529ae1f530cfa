//! [`FetchedRecords`]: the records of one range that a transaction has fetched from another node.
//!
//! The records may not fit in memory, so they are kept in sorted runs called *layers*, as in an LSM tree. The newest layer is in memory,
//! and older ones are [spilled](super::spill) to disk. All layers were read at the same log index, so none overrides another.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use dstore_kv::{Direction, ViewError, Visitor};
use dstore_transaction::messages::Id;
use dstore_transaction::messages::fetch::{Page, State};
use dstore_transaction::{KeyBag, KeySet};

use super::layer::{RecordLayer, is_value_stub};
use super::spill::SpilledLayer;

/// The records that a transaction has fetched from a range on another node, all read at the same applied log index.
#[derive(Clone, Debug, Default)]
pub(crate) struct FetchedRecords {
    state: State,
    latest: RecordLayer,
    spilled: Vec<Arc<SpilledLayer>>,
    locked: KeyBag,
    /// The committed but unapplied transactions whose writes the fetched records include.
    after: Vec<Id>,
}

/// The rest of a scan, from the first key that is not fetched yet.
pub(crate) struct UnfetchedSpan {
    pub(crate) span: Range<Bytes>,
    /// Whether this span begins where an already fetched span ends, so that fetching it continues an earlier scan.
    pub(crate) continues: bool,
}

impl UnfetchedSpan {
    pub(crate) fn new(span: Range<&[u8]>, continues: bool) -> UnfetchedSpan {
        UnfetchedSpan { span: Bytes::copy_from_slice(span.start)..Bytes::copy_from_slice(span.end), continues }
    }

    /// The key at which the scan resumes.
    fn resume_key(&self, direction: Direction) -> &Bytes {
        if direction == Direction::Forward { &self.span.start } else { &self.span.end }
    }

    /// Scans `span` as far as `layer` covers it, and returns the remaining part. Returns `None` if nothing remains or `visit` stopped the
    /// scan.
    fn remainder_after_scan(
        layer: &RecordLayer,
        span: Range<&[u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Option<UnfetchedSpan> {
        let ControlFlow::Continue(rest) = layer.scan(span, direction, visit) else { return None };
        let gap = (!rest.is_empty()).then(|| UnfetchedSpan::new(rest, false))?;
        Some(UnfetchedSpan { continues: layer.fetched_span_at(gap.resume_key(direction)).is_some(), ..gap })
    }
}

impl FetchedRecords {
    pub(crate) fn applied_state(&self) -> State {
        self.state
    }

    pub(crate) fn overlaid_transactions(&self) -> &[Id] {
        &self.after
    }

    /// Returns the fetched keys that prepared transactions have locked for writing. The set may be incomplete; the range leader finds any
    /// other conflict when it validates the reads.
    pub(crate) fn locked_keys(&self) -> &KeyBag {
        &self.locked
    }

    /// An upper bound for the memory of the records that are not spilled to disk.
    pub(super) fn in_memory_bytes(&self) -> u64 {
        self.latest.bytes()
    }

    /// Adds the response that answers a fetch of `keys`.
    pub(super) fn add_response(&mut self, state: State, keys: &[(Bytes, bool)], page: &Page) {
        let mut locked = KeySet::default();
        for ((key, _), value) in keys.iter().zip(&page.values) {
            if value.is_locked {
                locked.add(key);
            }
            self.latest.insert(key, value.record.as_ref());
        }
        page.records.as_chunks::<2>().0.iter().for_each(|[key, value]| self.latest.insert(key, Some(value)));
        for [start, end] in page.bounds.as_chunks::<2>().0.iter().filter(|[start, end]| start < end) {
            self.latest.add_fetched_span(start.clone(), end.clone());
        }
        self.locked.add(&locked);
        (self.state, self.after) = (state, page.after.clone());
    }

    /// Takes the in-memory records for spilling. Return them with [`FetchedRecords::add_spilled`] before the commands run again.
    pub(super) fn take_in_memory_layer(&mut self) -> RecordLayer {
        std::mem::take(&mut self.latest)
    }

    pub(super) fn add_spilled(&mut self, layer: Arc<SpilledLayer>) {
        self.spilled.push(layer);
    }

    /// Looks up a record: `None` if it is not fetched, `Some(None)` if it is absent. Prefers a whole record to one that
    /// was fetched without its value.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Option<Bytes>>, ViewError> {
        let mut known = self.latest.get(key);
        for layer in &self.spilled {
            if known.as_ref().is_some_and(|record| !is_value_stub(key, record.as_ref())) {
                break;
            }
            known = layer.get(key)?.or(known);
        }
        Ok(known)
    }

    /// Scans `span` up to the first part that is not fetched yet, and returns the remainder. Returns `None` if nothing remains or `visit`
    /// stopped the scan.
    pub(crate) fn scan(
        &self,
        span: Range<&[u8]>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<Option<UnfetchedSpan>, ViewError> {
        let Some(mut gap) = UnfetchedSpan::remainder_after_scan(&self.latest, span, direction, visit) else {
            return Ok(None);
        };
        // The next records may be on disk or in memory. Try each layer until none has more.
        let (mut at, mut stuck) = (0, 1);
        while stuck <= self.spilled.len() {
            let block = self
                .spilled
                .get(at)
                .map(|layer| layer.block_to_scan(gap.resume_key(direction), direction))
                .transpose()?;
            if let Some(layer) = block.as_ref().map_or(Some(&self.latest), Option::as_deref) {
                let Some(rest) = UnfetchedSpan::remainder_after_scan(
                    layer,
                    &gap.span.start[..]..&gap.span.end[..],
                    direction,
                    visit,
                ) else {
                    return Ok(None);
                };
                if rest.span != gap.span {
                    (gap, stuck) = (rest, 0);
                    continue;
                }
                gap.continues |= rest.continues;
            }
            (at, stuck) = ((at + 1) % (self.spilled.len() + 1), stuck + 1);
        }
        Ok(Some(gap))
    }
}
