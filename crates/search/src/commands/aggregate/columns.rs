//! [`Columns`]: the row layout at one step of an aggregation. It maps each property (a named value) to its slot (an index in the row).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::input::SlotSource;
use super::row::Slot;
use super::sort::Direction;
use crate::error::{Error, excerpt, refuse};
use crate::expression::{KEY_PROPERTY, MATCHED_TERMS_PROPERTY};
use crate::schema::{DocumentType, Field, FieldLocator, Schema};

/// Maps the column names of an aggregation to their positions in a row. The default value has no columns; a GROUPBY builds its output
/// columns from it.
#[derive(Default)]
pub(super) struct Columns<'s> {
    /// The index's schema; `None` after a GROUPBY, when rows no longer represent documents.
    schema: Option<&'s Schema>,
    /// Each property's name and slot, in reply order.
    properties: Vec<(Bytes, Slot)>,
    /// The position in `properties` for each name.
    positions: BTreeMap<Bytes, usize>,
    /// The columns that hold the normalized value of a SORTABLE field. If the request LOADs such a field, the column gets the document's
    /// original value instead.
    sortables: BTreeMap<Bytes, &'s Field>,
    inputs: Vec<(Slot, SlotSource<'s>)>,
    /// The named scores of FT.HYBRID, which can be loaded like fields, each with its index in `RowSource::numbers`.
    pub(super) scores: BTreeMap<Bytes, usize>,
    loads_whole_hash: bool,
    /// Whether KNN, SORTBY or FT.HYBRID's ranking has ordered the rows.
    pub(super) is_ordered: bool,
    slots: usize,
}

impl<'s> Columns<'s> {
    pub(super) fn from_schema(schema: &'s Schema) -> Columns<'s> {
        Columns { schema: Some(schema), ..Columns::default() }
    }

    pub(super) fn properties(&self) -> &[(Bytes, Slot)] {
        &self.properties
    }

    pub(super) fn has(&self, name: &[u8]) -> bool {
        self.positions.contains_key(name)
    }

    /// Removes and returns the list of values to read from each document, ordered by their position in the row.
    pub(super) fn take_slot_sources(&mut self) -> Vec<(Slot, SlotSource<'s>)> {
        std::mem::take(&mut self.inputs)
    }

    fn new_slot(&mut self) -> Slot {
        self.slots += 1;
        self.slots - 1
    }

    /// Allocates a new position in the row for the column `name`. If the name already exists, the order of the columns in the reply does
    /// not change.
    pub(super) fn define_property(&mut self, name: &Bytes) -> Slot {
        let slot = self.new_slot();
        self.sortables.remove(name);
        let position = *self.positions.entry(name.clone()).or_insert(self.properties.len());
        match self.properties.get_mut(position) {
            Some((_, old)) => *old = slot,
            None => self.properties.push((name.clone(), slot)),
        }
        slot
    }

    pub(super) fn define_loaded_property(&mut self, name: &Bytes, input: SlotSource<'s>) -> Slot {
        let slot = self.define_property(name);
        if let SlotSource::Sortable(field) = input {
            self.sortables.insert(name.clone(), field);
        }
        self.inputs.push((slot, input));
        slot
    }

    /// Allocates a position in the row for a value from the document that has no column name, and so is not listed in replies. After a
    /// GROUPBY the position stays empty, because rows no longer represent documents.
    fn define_unnamed_loaded_slot(&mut self, input: SlotSource<'s>) -> Slot {
        let slot = self.new_slot();
        if self.schema.is_some() {
            self.inputs.push((slot, input));
        }
        slot
    }

    /// Returns a sort key that orders the documents by when they were last written, as Redis does by default. Returns `None` if KNN or
    /// SORTBY has already ordered the rows.
    pub(super) fn define_default_sort_key(&mut self) -> Option<(Slot, Direction)> {
        (!self.is_ordered).then(|| (self.define_unnamed_loaded_slot(SlotSource::Version), Direction::Ascending))
    }

    /// Handles one field of a LOAD clause: adds the field `identifier` as the column `name`. Does nothing if a column of that name is
    /// already loaded or computed.
    pub(super) fn add_field_to_load(&mut self, identifier: &Bytes, name: &Bytes) {
        let Some(schema) = self.schema else { return };
        if self.has(name) && !self.sortables.contains_key(name) {
            return;
        }
        let input = match schema.field(identifier) {
            Some(field) => SlotSource::Field(field),
            None if identifier == KEY_PROPERTY => SlotSource::Key,
            None if self.scores.contains_key(identifier) => SlotSource::Number(self.scores[identifier]),
            None => SlotSource::Other(FieldLocator::new(schema.source, identifier)),
        };
        self.define_loaded_property(name, input);
    }

    /// Handles `LOAD *`: replies include the whole JSON document, or all fields of the hash.
    pub(super) fn add_all_fields_to_load(&mut self) {
        if self.schema.is_some_and(|schema| schema.source == DocumentType::Json) {
            let root = Bytes::from_static(b"$");
            return self.add_field_to_load(&root, &root);
        }
        self.loads_whole_hash = true;
        for (name, field) in std::mem::take(&mut self.sortables) {
            self.define_loaded_property(&name, SlotSource::Verbatim(field));
        }
    }

    /// If the request has `LOAD *`, allocates one position in the row for a map of all the hash's fields.
    pub(super) fn allocate_all_hash_fields_slot(&mut self) -> Option<Slot> {
        self.loads_whole_hash.then(|| self.define_unnamed_loaded_slot(SlotSource::Hash))
    }

    /// Returns the position of the column `name` in a row. A schema field becomes a column on first use, even without a LOAD.
    pub(super) fn resolve(&mut self, name: &Bytes) -> Option<Slot> {
        if name == MATCHED_TERMS_PROPERTY {
            return Some(self.define_unnamed_loaded_slot(SlotSource::MatchedTerms));
        }
        if let Some(&position) = self.positions.get(name) {
            return Some(self.properties[position].1);
        }
        let input = match self.schema?.field(name) {
            Some(field) if self.loads_whole_hash => SlotSource::Verbatim(field),
            Some(field) if field.sortable => SlotSource::Sortable(field),
            Some(field) => SlotSource::Field(field),
            None if name == KEY_PROPERTY => SlotSource::Key,
            None if self.scores.contains_key(name) => SlotSource::Number(self.scores[name]),
            None if self.loads_whole_hash => SlotSource::Other(FieldLocator::new(DocumentType::Hash, name)),
            None => return None,
        };
        Some(self.define_loaded_property(name, input))
    }

    /// The slot of a property or schema field. Fails for an unknown name, with a message that ends in `error_suffix`.
    pub(super) fn require_slot(&mut self, name: &Bytes, error_suffix: &str) -> Result<Slot, Error> {
        self.resolve(name).map_or_else(|| refuse(format!("Property `{}` {error_suffix}", excerpt(name))), Ok)
    }

    pub(super) fn resolve_order(&mut self, order: &[(Bytes, Direction)]) -> Result<Vec<(Slot, Direction)>, Error> {
        order
            .iter()
            .map(|(name, direction)| Ok((self.require_slot(name, "not loaded nor in schema")?, *direction)))
            .collect()
    }
}
