//! [`Elements`]: the sub-records of a vector set, most of which have a number as their key.
//!
//! ```text
//! table ElementIds    name          id (u32)
//! table Vectors       id (u32)      norm (f32) | range (f32) | rounded numbers | name
//! table Attributes    id (u32)      text, never empty
//! ```

use bytes::{Buf, Bytes};

use super::filter::Filter;
use super::{Embedding, Settings};
use crate::eval::stop::Stop;
use crate::types::collection::records::{Records, Table};

/// So many elements are [looked up ahead](Elements::look_ahead).
const AHEAD_MAX: usize = 512;
/// So many elements are [visited](Elements::visit_cached) together.
pub(super) const BATCH_LEN: usize = 16;

/// See the [module](self).
pub(super) struct Elements<'a> {
    pub(super) records: Records<'a>,
    pub(super) settings: Settings,
}

/// A record of the table of vectors.
pub(super) struct Element {
    norm: f32,
    range: f32,
    /// The rounded numbers, and the name.
    rest: Bytes,
    name_at: usize,
}

impl Element {
    pub(super) fn name(&self) -> &[u8] {
        &self.rest[self.name_at..]
    }

    pub(super) fn embedding(&self) -> Embedding<'_> {
        Embedding { raw: self.rest[..self.name_at].into(), norm: self.norm, range: self.range }
    }
}

impl Elements<'_> {
    pub(super) fn corrupt(&self) -> Stop {
        self.records.corrupt()
    }

    /// Counts work on records that were read. It makes a command leave the event loop, but does not count as data.
    pub(super) fn spend(&self, work: usize) -> Result<(), Stop> {
        Ok(self.records.count_unread(work)?)
    }

    pub(super) fn find(&self, table: Table, id: u32) -> Result<Option<Bytes>, Stop> {
        Ok(self.records.get(table, &id.to_be_bytes())?)
    }

    /// A record that must exist.
    pub(super) fn get(&self, table: Table, id: u32) -> Result<Bytes, Stop> {
        self.find(table, id)?.ok_or_else(|| self.corrupt())
    }

    /// The same for a record that holds an id.
    pub(super) fn get_id(&self, table: Table, id: u32) -> Result<u32, Stop> {
        self.get(table, id)?.try_get_u32().map_err(|_| self.corrupt())
    }

    pub(super) fn put(&mut self, table: Table, id: u32, parts: &[&[u8]]) {
        self.records.put_parts(table, &id.to_be_bytes(), parts);
    }

    pub(super) fn remove(&mut self, table: Table, id: u32) {
        self.records.remove(table, &id.to_be_bytes());
    }

    pub(super) fn id_of(&self, name: &[u8]) -> Result<Option<u32>, Stop> {
        self.records
            .get(Table::ElementIds, name)?
            .map(|mut id| id.try_get_u32().map_err(|_| self.corrupt()))
            .transpose()
    }

    pub(super) fn element(&self, id: u32) -> Result<Element, Stop> {
        let (mut rest, name_at) = (self.get(Table::Vectors, id)?, self.settings.raw_bytes());
        match (rest.try_get_f32(), rest.try_get_f32()) {
            (Ok(norm), Ok(range)) if rest.len() >= name_at => Ok(Element { norm, range, rest, name_at }),
            _ => Err(self.corrupt()),
        }
    }

    /// Visits those of the elements that are cached, each with its position. It skips a damaged one, which [`Elements::element`] reports.
    pub(super) fn visit_cached(&self, ids: &[u32], mut visit: impl FnMut(usize, &Embedding<'_>)) -> Result<(), Stop> {
        let raw_bytes = self.settings.raw_bytes();
        Ok(self.records.visit_cached(Table::Vectors, ids, |at, mut rest| {
            if let (Ok(norm), Ok(range), Some(raw)) = (rest.try_get_f32(), rest.try_get_f32(), rest.get(..raw_bytes)) {
                visit(at, &Embedding { raw: raw.into(), norm, range });
            }
        })?)
    }

    /// After a failed read, looks up the elements that would have come next. In a transaction over another node's range, a record seems absent
    /// until it is fetched, and each run fetches all that it has missed.
    pub(super) fn look_ahead(&self, ids: impl Iterator<Item = u32>) {
        for id in ids.take(AHEAD_MAX) {
            if self.find(Table::Vectors, id).is_err() {
                break;
            }
        }
    }

    /// Empty if the element has no attributes.
    pub(super) fn attributes(&self, id: u32) -> Result<Bytes, Stop> {
        Ok(self.find(Table::Attributes, id)?.unwrap_or_default())
    }

    /// Tries a filter on the attributes of an element.
    pub(super) fn matches(&self, filter: &Filter, id: u32) -> Result<bool, Stop> {
        let attributes = self.attributes(id)?;
        self.records.spend(filter.cost(attributes.len()))?;
        Ok(filter.matches(&attributes))
    }

    pub(super) fn put_element(&mut self, id: u32, name: &[u8], embedding: &Embedding<'_>) {
        let scales = [embedding.norm, embedding.range].map(f32::to_be_bytes);
        self.put(Table::Vectors, id, &[scales.as_flattened(), &embedding.raw, name]);
        self.records.put_parts(Table::ElementIds, name, &[&id.to_be_bytes()]);
    }
}
