//! [`VectorSet`]: the head record of a set, and the changes that keep its elements and its indexes in step.
//!
//! ```text
//! head with a generation | settings | elements (u32) | elements with attributes (u32) | additions (u64) | bytes of texts (u64) | index
//!     | attribute index, if the set has one
//! ```

use std::ops::ControlFlow;

use bytes::{Buf, BufMut, Bytes};
use dstore_storage::Direction;
use dstore_storage::layout::head::{Head, Kind};

use super::attribute_index::{AttributeIndex, POSTING_BYTES};
use super::elements::{Element, Elements};
use super::index::Index;
use super::prefilter::Searched;
use super::projection::{self, MATRIX_NUMBERS_MAX};
use super::search::{Found, Query};
use super::{Embedding, Settings};
use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::layer::Bounds;
use crate::eval::own_error::OwnError;
use crate::eval::size::RECORD_OVERHEAD_BYTES;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::records::{Records, Table};

/// A name is read with its vector, and one command may read thousands of these.
const NAME_BYTES_MAX: usize = 64 << 10;
/// Ids have 32 bits.
const ELEMENTS_MAX: u32 = i32::MAX as u32;

#[derive(Default)]
struct Totals {
    /// The elements have the ids `0..len`.
    len: u32,
    attributed: u32,
    /// How often a vector was added or replaced.
    additions: u64,
    /// The size of the attributes, and of both copies of the names.
    text_bytes: u64,
}

impl Totals {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32(self.len);
        out.put_u32(self.attributed);
        out.put_u64(self.additions);
        out.put_u64(self.text_bytes);
    }

    fn decode(fields: &mut &[u8]) -> Option<Totals> {
        Some(Totals {
            len: fields.try_get_u32().ok()?,
            attributed: fields.try_get_u32().ok()?,
            additions: fields.try_get_u64().ok()?,
            text_bytes: fields.try_get_u64().ok()?,
        })
    }
}

/// The vector set of a key, with the changes of a command.
pub(crate) struct VectorSet<'a> {
    slot: Slot,
    expires_at_ms: Option<u64>,
    totals: Totals,
    elements: Elements<'a>,
    index: Index,
    /// None in a new set, and in one that was stored before feature level 18. From its next write on, every change keeps it current.
    attribute_index: Option<AttributeIndex>,
}

impl<'a> VectorSet<'a> {
    /// None if the key does not exist.
    pub(crate) fn read(evaluation: &Evaluation<'a>, key: &[u8]) -> Result<Option<VectorSet<'a>>, Stop> {
        let slot = evaluation.open_as(Kind::VectorSet, key)?;
        let Some(record) = slot.live() else { return Ok(None) };
        let value = record.value(evaluation.view)?;
        let (fields, corrupt) = (&mut &value[..], || Record::corrupt(slot.data_key()));
        let settings = Settings::decode(fields).ok_or_else(corrupt)?;
        let totals = Totals::decode(fields).ok_or_else(corrupt)?;
        let index = Index::decode(fields).ok_or_else(corrupt)?;
        let attribute_index =
            if fields.is_empty() { None } else { Some(AttributeIndex::decode(fields).ok_or_else(corrupt)?) };
        let records = Records::new(evaluation.view, slot.data_key(), record.head.generation.ok_or_else(corrupt)?);
        Ok(Some(VectorSet {
            expires_at_ms: slot.expires_at_ms(),
            slot,
            totals,
            elements: Elements { records, settings },
            index,
            attribute_index,
        }))
    }

    /// An empty set, which replaces whatever the slot holds.
    pub(super) fn create(
        evaluation: &Evaluation<'a>,
        slot: Slot,
        version: u64,
        settings: Settings,
        expires_at_ms: Option<u64>,
    ) -> Result<VectorSet<'a>, Stop> {
        evaluation.check_key(&slot)?;
        if !settings.is_valid() {
            return Err(Stop::error(errors::BAD_FORMAT));
        }
        if settings.dim * settings.input_dim.unwrap_or(0) > MATRIX_NUMBERS_MAX {
            let text = format!("ERR with REDUCE, the product of both dimensions is limited to {MATRIX_NUMBERS_MAX}");
            return Err(Stop::own(OwnError::VectorSetSize, text));
        }
        let elements = Elements { records: Records::new(evaluation.view, slot.data_key(), version), settings };
        Ok(VectorSet {
            slot,
            expires_at_ms,
            totals: Totals::default(),
            elements,
            index: Index::default(),
            attribute_index: None,
        })
    }

    pub(super) fn settings(&self) -> Settings {
        self.elements.settings
    }

    /// The number of elements. Their ids are `0..len`.
    pub(super) fn len(&self) -> u32 {
        self.totals.len
    }

    /// The number of elements with attributes.
    pub(super) fn attributed(&self) -> u32 {
        self.totals.attributed
    }

    /// How often a vector was added or replaced.
    pub(super) fn additions(&self) -> u64 {
        self.totals.additions
    }

    /// The levels of centroids above the elements.
    pub(super) fn height(&self) -> u8 {
        self.index.height()
    }

    /// The estimated size of the sub-records.
    pub(crate) fn bytes(&self) -> u64 {
        let (settings, record_bytes) = (self.settings(), self.slot.data_key().len() + RECORD_OVERHEAD_BYTES);
        let listed_bytes = if self.height() > 0 { record_bytes + settings.dim / 7 } else { 0 };
        let element_bytes = 2 * record_bytes + settings.raw_bytes() + listed_bytes;
        let postings = self.attribute_index.as_ref().map_or(0, AttributeIndex::postings);
        self.totals.text_bytes
            + postings * (record_bytes + POSTING_BYTES) as u64
            + u64::from(self.len()) * element_bytes as u64
            + u64::from(self.attributed()) * record_bytes as u64
    }

    pub(super) fn id_of(&self, name: &[u8]) -> Result<Option<u32>, Stop> {
        self.elements.id_of(name)
    }

    pub(super) fn element(&self, id: u32) -> Result<Element, Stop> {
        self.elements.element(id)
    }

    /// Empty if the element has no attributes.
    pub(super) fn attributes(&self, id: u32) -> Result<Bytes, Stop> {
        self.elements.attributes(id)
    }

    /// Visits the names within these bounds in order, each with its id.
    pub(super) fn each_name(
        &self,
        bounds: Bounds<'_>,
        mut visit: impl FnMut(&[u8], u32) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<(), Stop> {
        let mut last = Ok(ControlFlow::Continue(()));
        self.elements.records.scan(Table::ElementIds, bounds, Direction::Forward, &mut |name, mut id| {
            last = id.try_get_u32().map_err(|_| self.elements.corrupt()).and_then(|id| visit(name, id));
            *last.as_ref().unwrap_or(&ControlFlow::Break(()))
        })?;
        last.map(|_| ())
    }

    /// The nearest elements, in order.
    pub(super) fn search(&self, query: &Query<'_>) -> Result<Vec<Found>, Stop> {
        let attribute_index = self.attribute_index.as_ref();
        query.run(Searched { elements: &self.elements, attribute_index, len: self.len() }, &self.index)
    }

    /// Reduces a vector that has the input dimension.
    pub(super) fn project(&self, input: &[f32]) -> Result<Vec<f32>, Stop> {
        projection::project(&self.elements, input)
    }

    /// The matrix of REDUCE, row by row.
    pub(super) fn matrix(&self) -> Result<Option<Vec<f32>>, Stop> {
        projection::matrix(&self.elements)
    }

    /// Gives a new set the matrix of REDUCE.
    pub(super) fn set_matrix(&mut self, matrix: &[f32]) -> Result<(), Stop> {
        if projection::set_matrix(&mut self.elements, matrix) { Ok(()) } else { Err(Stop::error(errors::BAD_FORMAT)) }
    }

    /// Adds an element, or replaces its vector. Returns its id.
    pub(super) fn put(&mut self, name: &[u8], embedding: &Embedding<'_>) -> Result<u32, Stop> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Stop::own(
                OwnError::VectorSetSize,
                format!("ERR the name of an element is limited to {NAME_BYTES_MAX} bytes"),
            ));
        }
        let id = self.id_of(name)?.unwrap_or(self.len());
        if id < self.len() {
            self.index.remove(&mut self.elements, id)?;
        } else if id < ELEMENTS_MAX {
            self.set_len(id + 1);
            self.totals.text_bytes += 2 * name.len() as u64;
        } else {
            return Err(Stop::own(
                OwnError::VectorSetSize,
                format!("ERR a vector set is limited to {ELEMENTS_MAX} elements"),
            ));
        }
        self.totals.additions += 1;
        self.elements.put_element(id, name, embedding);
        self.index.insert(&mut self.elements, id)?;
        Ok(id)
    }

    /// Counts the addition or removal of the last element, which must have no attributes.
    fn set_len(&mut self, len: u32) {
        if let Some(index) = &mut self.attribute_index {
            index.resize(self.totals.len, len);
        }
        self.totals.len = len;
    }

    /// Empty attributes are removed. Returns the former attributes.
    pub(super) fn set_attributes(&mut self, id: u32, attributes: &[u8]) -> Result<Bytes, Stop> {
        let former = self.attributes(id)?;
        if let Some(index) = &mut self.attribute_index {
            index.update(&mut self.elements, id, &former, attributes)?;
        }
        if !former.is_empty() {
            self.totals.attributed -= 1;
            self.totals.text_bytes -= former.len() as u64;
            self.elements.remove(Table::Attributes, id);
        }
        if !attributes.is_empty() {
            self.totals.attributed += 1;
            self.totals.text_bytes += attributes.len() as u64;
            self.elements.put(Table::Attributes, id, &[attributes]);
        }
        Ok(former)
    }

    /// Removes an element. The last element takes over its id.
    pub(super) fn remove(&mut self, name: &[u8], id: u32) -> Result<(), Stop> {
        self.index.remove(&mut self.elements, id)?;
        self.elements.records.remove(Table::ElementIds, name);
        self.totals.text_bytes -= 2 * name.len() as u64;
        let last = self.len() - 1;
        let attributes = self.set_attributes(last, b"")?;
        self.set_len(last);
        if id != last {
            let moved = self.element(last)?;
            self.index.remove(&mut self.elements, last)?;
            self.elements.put_element(id, moved.name(), &moved.embedding());
            self.index.insert(&mut self.elements, id)?;
            self.set_attributes(id, &attributes)?;
        }
        self.elements.remove(Table::Vectors, last);
        Ok(())
    }

    /// Adds an element of a dump, whose name must be new.
    pub(super) fn load(&mut self, name: &[u8], embedding: &Embedding<'_>, attributes: &[u8]) -> Result<(), Stop> {
        let id = self.len();
        if !embedding.is_valid(self.settings()) || self.put(name, embedding)? != id {
            return Err(Stop::error(errors::BAD_FORMAT));
        }
        self.set_attributes(id, attributes)?;
        // The index reads earlier vectors all the time, so nothing spills before the end.
        Ok(self.elements.records.hold(0)?)
    }

    /// As [`VectorSet::store`]. A set that the command has created may exceed a log entry.
    pub(super) fn store_loaded(mut self, evaluation: &mut Evaluation<'a>, version: u64) -> Result<(), Stop> {
        if self.elements.records.generation() == version {
            self.index_loaded_attributes()?;
            self.elements.records.maybe_spill_rest();
        }
        self.store(evaluation, version)
    }

    /// Builds the attribute index of a new set. It comes last, so that all records but the attributes may spill meanwhile.
    fn index_loaded_attributes(&mut self) -> Result<(), Stop> {
        let (index, elements) = (self.attribute_index.insert(AttributeIndex::default()), &mut self.elements);
        for id in 0..self.totals.len {
            // The lookup of an absent record would read the spilled ones.
            let has_attributes = elements.records.has_changed(Table::Attributes, &id.to_be_bytes());
            let attributes = if has_attributes { elements.attributes(id)? } else { Bytes::new() };
            index.cover_next(elements, &attributes)?;
            elements.records.maybe_spill(&[Table::Attributes]);
            elements.records.hold(0)?;
        }
        Ok(())
    }

    /// Takes one step towards an attribute index of all elements. A MULTI or script takes only a few.
    fn backfill(&mut self, evaluation: &Evaluation<'_>) -> Result<(), Stop> {
        let state = evaluation.context.state;
        // Removals still run while space is short, and must not grow the set then.
        if state.growth.is_some() || state.full.has(evaluation.context.db) {
            return Ok(());
        }
        let Totals { len, attributed, .. } = self.totals;
        let index = self.attribute_index.get_or_insert_default();
        if attributed == 0 {
            *index = AttributeIndex::without_postings(len);
        }
        // A new set has one element, and must not depend on the steps that are left.
        if !index.is_complete(len) && (len == 1 || evaluation.context.meter.page_writes.try_convert()) {
            index.backfill(&mut self.elements, len)?;
        }
        Ok(())
    }

    /// Stores the changes, with a step of the backfill if the set needs one. The key goes with its last element.
    pub(super) fn store(mut self, evaluation: &mut Evaluation<'a>, version: u64) -> Result<(), Stop> {
        if self.len() == 0 {
            evaluation.remove(&self.slot);
            return Ok(());
        }
        self.backfill(evaluation)?;
        let mut fields = Vec::with_capacity(64);
        self.settings().encode(&mut fields);
        self.totals.encode(&mut fields);
        self.index.encode(&mut fields);
        if let Some(index) = &self.attribute_index {
            index.encode(&mut fields);
        }
        let generation = Some(self.elements.records.generation());
        let head = Head { generation, ..Head::of(Kind::VectorSet, version, self.expires_at_ms) };
        evaluation.put_whole(self.slot, head, [&fields, b""])?;
        self.elements.records.store(&mut evaluation.changes);
        Ok(())
    }
}
