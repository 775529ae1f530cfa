//! [`Parts`]: the numbered sub-records of one document.

use bytes::Bytes;
use dstore_json::{Error, Value};
use dstore_storage::layout::KeyBuf;

use crate::eval::change::Changes;
use crate::eval::overflow::CHANGE_OVERHEAD_BYTES;
use crate::eval::size::RECORD_OVERHEAD_BYTES;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::types::collection::records::{Records, Table};
use crate::types::json::work::Work;

/// What a part's key has behind that of the head: form, generation, table and number.
const SUFFIX_BYTES: usize = 18;

/// Names a stored part.
#[derive(Clone, Copy)]
pub(super) struct Part {
    pub(super) number: usize,
    /// The length of its record.
    pub(super) bytes: usize,
}

/// What the head knows of all parts.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    /// No part has this number or a higher one.
    pub(super) number_end: usize,
    pub(super) count: usize,
    pub(super) bytes: usize,
}

/// See the [module](self).
pub(crate) struct Parts<'a> {
    pub(crate) work: &'a Work<'a>,
    data_key: KeyBuf,
    /// None for a small document.
    records: Option<Records<'a>>,
    /// Whether this command has begun the generation.
    is_new: bool,
    totals: Totals,
    /// The numbers of the parts that the command has given up. New parts take these first, so a changed page needs no delete.
    released: Vec<usize>,
}

fn place(number: usize) -> [u8; 8] {
    (number as u64).to_be_bytes()
}

impl<'a> Parts<'a> {
    pub(crate) fn new(work: &'a Work<'a>, data_key: &[u8]) -> Parts<'a> {
        let data_key = KeyBuf::from_slice(data_key);
        Parts { work, data_key, records: None, is_new: false, totals: Totals::default(), released: Vec::new() }
    }

    pub(super) fn attach(&mut self, generation: u64, totals: Totals) {
        self.records = Some(Records::new(self.work.view, &self.data_key, generation));
        self.totals = totals;
    }

    /// Begins a generation, unless there is one.
    pub(super) fn begin(&mut self, generation: u64) {
        if self.records.is_none() {
            self.attach(generation, Totals::default());
            self.is_new = true;
        }
    }

    /// Leaves all parts to the sweep.
    pub(crate) fn abandon(&mut self) {
        self.records = None;
        self.released.clear();
    }

    pub(super) fn totals(&self) -> Totals {
        self.totals
    }

    /// The size of all parts, as `maxmemory` counts it.
    pub(crate) fn size(&self) -> u64 {
        (self.totals.bytes + self.totals.count * (self.data_key.len() + SUFFIX_BYTES + RECORD_OVERHEAD_BYTES)) as u64
    }

    pub(super) fn corrupt(&self) -> Stop {
        Record::corrupt(&self.data_key)
    }

    /// Parses stored text.
    pub(crate) fn parse(&self, text: &[u8]) -> Result<Value, Stop> {
        Value::parse(text, self.work).map_err(|error| match error {
            Error::Invalid(_) | Error::Limit(_) => self.corrupt(),
            Error::Stopped => self.work.stop(error),
        })
    }

    pub(super) fn read(&self, part: Part) -> Result<Bytes, Stop> {
        self.work.hold(part.bytes)?;
        let records = self.records.as_ref().ok_or_else(|| self.corrupt())?;
        let record = records.get(Table::Nodes, &place(part.number))?;
        record.filter(|record| record.len() == part.bytes).ok_or_else(|| self.corrupt())
    }

    /// Gives up a part. It must not be read again.
    pub(super) fn release(&mut self, part: Part) {
        self.totals.count -= 1;
        self.totals.bytes -= part.bytes;
        self.released.push(part.number);
    }

    /// Writes a part that consists of these pieces.
    pub(super) fn add(&mut self, pieces: &[&[u8]]) -> Result<Part, Stop> {
        let bytes = pieces.iter().map(|piece| piece.len()).sum();
        let number = self.released.pop().unwrap_or(self.totals.number_end);
        self.totals.number_end = self.totals.number_end.max(number + 1);
        self.totals.count += 1;
        self.totals.bytes += bytes;
        let records = self.records.as_mut().expect("the generation has begun");
        let memory = bytes + self.data_key.len() + CHANGE_OVERHEAD_BYTES;
        if records.has_spilled() {
            self.work.spend(memory)?
        } else {
            self.work.fill(memory)?
        }
        records.put_parts(Table::Nodes, &place(number), pieces);
        if self.is_new {
            records.maybe_spill(&[]);
        }
        Ok(Part { number, bytes })
    }

    /// Adds the command's changes to `changes`. Returns the generation, if there is one.
    pub(crate) fn store(self, changes: &mut Changes) -> Result<Option<u64>, Stop> {
        let Some(mut records) = self.records else { return Ok(None) };
        self.work.fill(self.released.len() * (self.data_key.len() + CHANGE_OVERHEAD_BYTES))?;
        for number in self.released {
            records.remove(Table::Nodes, &place(number));
        }
        if self.is_new {
            records.maybe_spill_rest();
        }
        let generation = records.generation();
        records.store(changes);
        Ok(Some(generation))
    }
}
