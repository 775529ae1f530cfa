//! [`Reader`]: reads the documents and the pages of one index, and keeps the work on them within the limits of an evaluation.

use std::cell::{Cell, RefCell};
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_search::{
    Budget, Content, Document, DocumentType, Error, FIELD_VALUES_BYTES_MAX, FieldsToLoad, IndexDefinition,
    JsonSelections, PageSource, Segment, SegmentCache, SelectedJson, StoredSegment,
};
use dstore_storage::Direction;
use dstore_storage::layout::head::{Head, Kind};
use dstore_storage::layout::index::SectionId;
use dstore_storage::layout::key;

use super::hashes::{self, Pairs};
use super::manifest::user_key_at;
use crate::eval::catalog::INDEXED_DB;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::own_error::OwnError;
use crate::eval::stop::Stop;
use crate::eval::value::Record;
use crate::eval::walk::walk;
use crate::types::json;

pub(super) const TOO_MUCH_MEMORY: &str =
    "ERR the search needs more memory than a reply may have; ask for fewer rows or fields";

/// A search may do this much work, about five seconds, and a multiple of what it costs to read its documents.
const WORK_MAX: u64 = 5_000_000_000;
const WORK_FOR_EACH_READ: u64 = 200;

/// A row of a segment allows as much work as so many bytes that were read.
const ROW_BYTES: u64 = 50;

/// The memory of a loaded field, besides its name and values.
const FIELD_BYTES: usize = 160;

/// An error repeats at most this much of a key.
const NAMED_KEY_BYTES_MAX: usize = 256;

/// The reply to an error of the language.
pub(super) fn refusal(error: Error) -> Stop {
    match error {
        Error::Refused(text) => Stop::Reply(Reply::error(text)),
        Error::Unsupported(text) => Stop::own(OwnError::SearchRequest, text),
        Error::Stopped => Stop::from(OwnError::Bug),
    }
}

/// The type of the keys that an index covers.
pub(super) fn kind_of(index: &IndexDefinition) -> Kind {
    match index.document_type() {
        DocumentType::Hash => Kind::Hash,
        DocumentType::Json => Kind::Json,
    }
}

/// The first time at which a key or one of its fields expires.
pub(super) fn first_deadline_ms(head: &Head) -> Option<u64> {
    head.expires_at_ms.into_iter().chain(head.members_expire_from_ms).min()
}

/// Some fields of a document, in memory.
pub(super) struct Loaded {
    pub(super) head: Head,
    content: Owned,
}

enum Owned {
    Hash(Pairs),
    Json(JsonSelections),
    /// See [`Document::exceeds_limits`].
    ExceedsLimits,
}

impl Loaded {
    pub(super) fn named<'a>(&'a self, key: &'a [u8]) -> Document<'a> {
        let content = match &self.content {
            Owned::Hash(fields) => Content::Hash(fields),
            Owned::Json(selections) => Content::Json(selections),
            Owned::ExceedsLimits => Content::Hash(&[]),
        };
        Document {
            key,
            version: self.head.version,
            content,
            exceeds_limits: matches!(self.content, Owned::ExceedsLimits),
            text_length: None,
        }
    }

    /// An estimate of the memory of its fields. `None` if they have exceeded the limits.
    pub(super) fn memory_bytes(&self) -> Option<usize> {
        let selected_bytes = |values: &Vec<SelectedJson>| values.iter().map(SelectedJson::memory_bytes).sum::<usize>();
        match &self.content {
            Owned::Hash(pairs) => Some(pairs.iter().map(|(name, value)| FIELD_BYTES + name.len() + value.len()).sum()),
            Owned::Json(paths) => Some(paths.values().map(|values| FIELD_BYTES + selected_bytes(values)).sum()),
            Owned::ExceedsLimits => None,
        }
    }

    /// The first time at which it or one of its fields expires.
    pub(super) fn deadline_ms(&self) -> Option<u64> {
        first_deadline_ms(&self.head)
    }
}

/// See the [module](self).
pub(super) struct Reader<'a, 'e> {
    pub(super) evaluation: &'a Evaluation<'e>,
    pub(super) index: &'a IndexDefinition,
    kind: Kind,
    /// The sections whose segments it has opened.
    sections: RefCell<Vec<SectionId>>,
    rows: Cell<u64>,
    held_bytes: Cell<usize>,
    /// The work of the search itself, and the meter's total before it began.
    work: Cell<u64>,
    spent_before: u64,
    /// The reason for [`Error::Stopped`].
    stopped_by: Cell<Option<Stop>>,
    /// The key of the document that has caused the stop.
    blamed: Cell<Option<String>>,
}

impl<'a, 'e> Reader<'a, 'e> {
    pub(super) fn new(evaluation: &'a Evaluation<'e>, index: &'a IndexDefinition) -> Reader<'a, 'e> {
        let (sections, rows, held_bytes, work, stopped_by) = Default::default();
        Reader {
            evaluation,
            index,
            kind: kind_of(index),
            sections,
            rows,
            held_bytes,
            work,
            spent_before: evaluation.context.meter.spent(),
            stopped_by,
            blamed: Cell::new(None),
        }
    }

    /// The result of work with this reader. Work that was stopped has none, even if it has gone on.
    pub(super) fn conclude<T>(&self, result: Result<T, Error>) -> Result<T, Stop> {
        match (self.stopped_by.take(), self.blamed.take()) {
            (Some(Stop::Reply(Reply::Error(text))), Some(key)) => {
                Err(Stop::Reply(Reply::error(format!("{}, at the key '{key}'", String::from_utf8_lossy(&text)))))
            }
            (Some(Stop::Own(error, text)), Some(key)) => {
                Err(Stop::own(error, format!("{}, at the key '{key}'", String::from_utf8_lossy(&text))))
            }
            (Some(stop), _) => Err(stop),
            (None, _) => result.map_err(refusal),
        }
    }

    /// Makes the error that has stopped the work name this key, unless it names one already.
    pub(super) fn blame(&self, key: &[u8]) {
        let name = || String::from_utf8_lossy(&key[..key.len().min(NAMED_KEY_BYTES_MAX)]).replace(['\r', '\n'], " ");
        self.blamed.set(Some(self.blamed.take().unwrap_or_else(name)));
    }

    /// Keeps an error for [`Reader::conclude`].
    #[inline]
    pub(super) fn or_stop<T>(&self, result: Result<T, impl Into<Stop>>) -> Result<T, Error> {
        result.map_err(|why| {
            self.stopped_by.set(Some(why.into()));
            Error::Stopped
        })
    }

    /// Opens segments of a section, without their rows from the data key `end` on.
    pub(super) fn open(
        &self,
        section: &SectionId,
        stored: Vec<StoredSegment>,
        end: Option<Bytes>,
    ) -> Result<Vec<Segment>, Error> {
        let (place, end) = (self.sections.borrow().len(), end.as_deref().and_then(user_key_at));
        self.sections.borrow_mut().push(section.clone());
        let open = |stored: StoredSegment| {
            self.rows.update(|rows| rows + u64::from(stored.rows));
            let mut segment = Segment::open(stored, place, self)?;
            end.iter().try_for_each(|end| segment.mark_deleted_from_key(end, self)).map(|()| segment)
        };
        stored.into_iter().map(open).collect()
    }

    /// The head of the document at a key, whether or not it has expired.
    pub(super) fn head(&self, name: &[u8]) -> Result<Option<Head>, Stop> {
        let record = Record::get(self.evaluation.view, &key::encode_buf(INDEXED_DB, name))?;
        Ok(record.filter(|record| record.head.kind == self.kind).map(|record| record.head))
    }

    /// The next keys of a span that have the index's type and are `wanted`, within about so many bytes. The span loses what was read.
    pub(super) fn next_slots(
        &self,
        span: &mut Range<Bytes>,
        bytes: u64,
        wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<(Vec<u8>, Slot)>, Stop> {
        let (meter, mut slots, mut rest, mut until) =
            (self.evaluation.context.meter, Vec::new(), span.end.clone(), None);
        walk(self.evaluation, &span.start..&span.end, Direction::Forward, &mut |entry| {
            if meter.spent() > *until.get_or_insert(meter.spent() + bytes) {
                rest = key::encode_prefix(INDEXED_DB, entry.user_key).into();
                return Ok(ControlFlow::Break(()));
            }
            if entry.head.kind == self.kind && wanted(entry.user_key) && self.evaluation.is_live(&entry.head)? {
                let slot = Slot::of_live(entry.data_key, entry.record());
                slots.push((entry.user_key.to_vec(), slot));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        span.start = rest;
        Ok(slots)
    }

    /// The covered fields of the document in a slot, if there is one. Their limits do not depend on what the search has used.
    /// They are the same on all nodes, unless a node allows a reply less than [`FIELD_VALUES_BYTES_MAX`].
    pub(super) fn load_covered(&self, slot: Slot) -> Result<Option<Loaded>, Stop> {
        let Some(record) = slot.live().filter(|record| record.head.kind == self.kind) else { return Ok(None) };
        let (head, fields) = (record.head, self.index.covered_fields());
        let content = if self.kind == Kind::Json {
            json::select_covered(self.evaluation, record, fields).map(|selections| Some(Owned::Json(selections)))
        } else {
            let hold = |bytes| self.check_document(bytes, FIELD_VALUES_BYTES_MAX);
            hashes::read(self.evaluation, slot, &head, fields, &hold).map(|pairs| pairs.map(Owned::Hash))
        };
        let content =
            if let Err(Stop::Reply(_) | Stop::Own(..)) = content { Some(Owned::ExceedsLimits) } else { content? };
        Ok(content.map(|content| Loaded { head, content }))
    }

    /// These fields of the document in a slot, if there is one.
    pub(super) fn load(&self, slot: Slot, fields: &FieldsToLoad) -> Result<Option<Loaded>, Stop> {
        let Some(record) = slot.live().filter(|record| record.head.kind == self.kind) else { return Ok(None) };
        let head = record.head;
        let content = if self.kind == Kind::Json {
            let (selections, work) = json::select(self.evaluation, record, fields).map_err(|stop| match stop {
                Stop::Own(OwnError::JsonWork, _) => Stop::from(OwnError::SearchCost),
                other => other,
            })?;
            self.work.update(|total| total.saturating_add(work as u64));
            Some(Owned::Json(selections))
        } else {
            let hold = |bytes| self.check_document(bytes, usize::MAX);
            hashes::read(self.evaluation, slot, &head, fields, &hold)?.map(Owned::Hash)
        };
        Ok(content.map(|content| Loaded { head, content }))
    }

    /// Fails if one document has more than `bytes_max`, or more than a reply may have.
    fn check_document(&self, bytes: usize, bytes_max: usize) -> Result<(), Stop> {
        let context = &self.evaluation.context;
        if bytes > bytes_max.min(context.limits.reply_bytes_max) {
            return Err(Stop::own(OwnError::SearchCost, TOO_MUCH_MEMORY));
        }
        Ok(context.meter.hold(self.held_bytes.get() + bytes)?)
    }

    fn check_memory(&self, more_bytes: usize) -> Result<(), Stop> {
        let (bytes, context) = (self.held_bytes.get().saturating_add(more_bytes), &self.evaluation.context);
        if bytes > context.limits.reply_bytes_max {
            return Err(Stop::own(OwnError::SearchCost, TOO_MUCH_MEMORY));
        }
        Ok(context.meter.hold(bytes)?)
    }

    #[cold]
    fn check_work(&self) -> Result<(), Stop> {
        let reading = (self.evaluation.context.meter.spent() - self.spent_before).saturating_sub(self.work.get());
        let allowed =
            (reading + ROW_BYTES * self.rows.get()).saturating_mul(WORK_FOR_EACH_READ).saturating_add(WORK_MAX);
        if self.work.get() > allowed { Err(Stop::from(OwnError::SearchCost)) } else { Ok(()) }
    }
}

impl Budget for Reader<'_, '_> {
    #[inline]
    fn spend(&self, work: usize) -> Result<(), Error> {
        self.or_stop(self.evaluation.spend(work))?;
        self.work.update(|total| total.saturating_add(work as u64));
        if self.work.get() > WORK_MAX { self.or_stop(self.check_work()) } else { Ok(()) }
    }

    fn hold(&self, bytes: usize) -> Result<(), Error> {
        self.or_stop(self.check_memory(bytes))?;
        self.held_bytes.update(|held| held + bytes);
        Ok(())
    }

    fn release(&self, bytes: usize) {
        self.held_bytes.update(|held| held.saturating_sub(bytes));
    }
}

impl PageSource for Reader<'_, '_> {
    fn cache(&self) -> &SegmentCache {
        &self.evaluation.context.state.segments
    }

    fn page(&self, section: usize, file: u64, number: u32) -> Result<Option<Bytes>, Error> {
        self.or_stop(self.evaluation.view.get(&self.sections.borrow()[section].page_key(file, number)))
    }
}
