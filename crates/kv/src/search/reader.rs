//! [`Reader`]: reads the documents and the pages of one index, and keeps the work on them within the limits of an evaluation.

use std::cell::{Cell, RefCell};
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_json::Value;
use dstore_resp::Reply;
use dstore_search::{Budget, Content, Document, Error, Index, Pages, Segment, SegmentCache, Source, StoredSegment};
use dstore_storage::Direction;
use dstore_storage::layout::head::{Head, Kind};
use dstore_storage::layout::index::SectionId;
use dstore_storage::layout::key;

use super::manifest::user_key_at;
use crate::eval::catalog::INDEXED_DB;
use crate::eval::errors;
use crate::eval::evaluation::{Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::walk::walk;
use crate::types::hash::Hash;
use crate::types::json;

const TOO_MUCH_MEMORY: &str = "ERR the search needs more memory than a reply may have; ask for fewer rows or fields";

const TOO_MUCH_WORK: &str = "ERR the search takes too much work for the documents that it reads";

/// A search may do this much work, about five seconds, and a multiple of what it costs to read its documents.
const WORK_MAX: u64 = 5_000_000_000;
const WORK_FOR_EACH_READ: u64 = 200;

/// A row of a segment allows as much work as so many bytes that were read.
const ROW_BYTES: u64 = 50;

/// So many fields of a large hash cost less than a scan of it, which the record cache cannot answer.
const LOOKUPS_MAX: usize = 8;

/// The reply to an error of the language.
pub(super) fn refusal(error: Error) -> Stop {
    match error {
        Error::Refused(text) => Stop::Reply(Reply::error(text)),
        Error::Stopped => Stop::error(errors::BUG),
    }
}

/// A document in memory.
pub(super) struct Loaded {
    head: Head,
    content: Owned,
}

enum Owned {
    Hash(Vec<(Bytes, Bytes)>),
    Json(Value),
}

impl Loaded {
    pub(super) fn named<'a>(&'a self, key: &'a [u8]) -> Document<'a> {
        let content = match &self.content {
            Owned::Hash(fields) => Content::Hash(fields),
            Owned::Json(value) => Content::Json(value),
        };
        Document { key, version: self.head.version, content }
    }

    /// The first time at which it or one of its fields expires.
    pub(super) fn deadline_ms(&self) -> Option<u64> {
        self.head.expires_at_ms.into_iter().chain(self.head.members_expire_from_ms).min()
    }
}

/// See the [module](self).
pub(super) struct Reader<'a, 'e> {
    pub(super) evaluation: &'a Evaluation<'e>,
    pub(super) index: &'a Index,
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
}

impl<'a, 'e> Reader<'a, 'e> {
    pub(super) fn new(evaluation: &'a Evaluation<'e>, index: &'a Index) -> Reader<'a, 'e> {
        let kind = match index.source() {
            Source::Hash => Kind::Hash,
            Source::Json => Kind::Json,
        };
        let (sections, rows, held_bytes, work, stopped_by) = Default::default();
        Reader {
            evaluation,
            index,
            kind,
            sections,
            rows,
            held_bytes,
            work,
            spent_before: evaluation.context.meter.spent(),
            stopped_by,
        }
    }

    /// The result of work with this reader. Work that was stopped has none, even if it has gone on.
    pub(super) fn conclude<T>(&self, result: Result<T, Error>) -> Result<T, Stop> {
        self.stopped_by.take().map_or_else(|| result.map_err(refusal), Err)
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
            end.iter().try_for_each(|end| segment.hide_from(end, self)).map(|()| segment)
        };
        stored.into_iter().map(open).collect()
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
                rest = key::encode_prefix(INDEXED_DB, &entry.user_key).into();
                return Ok(ControlFlow::Break(()));
            }
            if entry.head.kind == self.kind && wanted(&entry.user_key) && self.evaluation.is_live(&entry.head)? {
                let slot = Slot::of_live(entry.data_key, entry.record());
                slots.push((entry.user_key, slot));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        span.start = rest;
        Ok(slots)
    }

    /// The document in a slot, if there is one. Of a hash, it may leave out the fields that are not among these `names`.
    pub(super) fn load(&self, slot: Slot, names: Option<&[Bytes]>) -> Result<Option<Loaded>, Stop> {
        let Some(record) = slot.live().filter(|record| record.head.kind == self.kind) else { return Ok(None) };
        let head = record.head;
        if self.kind == Kind::Json {
            return Ok(Some(Loaded { head, content: Owned::Json(json::load(self.evaluation, record)?) }));
        }
        let has_lasting_records = head.generation.is_some() && head.members_expire_from_ms.is_none();
        if let Some(names) = names.filter(|names| has_lasting_records && names.len() <= LOOKUPS_MAX) {
            return Ok(Some(Loaded { head, content: Owned::Hash(self.look_up(slot, names)?) }));
        }
        // All fields of the hash may have expired.
        let fields = Some(self.fields(slot)?).filter(|fields| !fields.is_empty());
        Ok(fields.map(|fields| Loaded { head, content: Owned::Hash(fields) }))
    }

    fn look_up(&self, slot: Slot, names: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, Stop> {
        let (hash, mut fields, mut bytes) = (Hash::of(self.evaluation, slot)?, Vec::new(), 0);
        for (at, name) in names.iter().enumerate() {
            if !names[..at].contains(name)
                && let Some(field) = hash.get(self.evaluation, name)?
            {
                bytes += field.value.len();
                self.check_memory(bytes)?;
                fields.push((name.clone(), field.value));
            }
        }
        Ok(fields)
    }

    fn fields(&self, slot: Slot) -> Result<Vec<(Bytes, Bytes)>, Stop> {
        let (mut fields, mut bytes) = (Vec::new(), 0);
        Hash::of(self.evaluation, slot)?.each(self.evaluation, &mut |name, field| {
            bytes += name.len() + field.value.len() + 2 * size_of::<Bytes>();
            fields.push((name, field.value));
            self.check_memory(bytes).map(ControlFlow::Continue)
        })?;
        Ok(fields)
    }

    fn check_memory(&self, more_bytes: usize) -> Result<(), Stop> {
        let (bytes, context) = (self.held_bytes.get().saturating_add(more_bytes), &self.evaluation.context);
        if bytes > context.limits.reply_bytes_max {
            return Err(Stop::error(TOO_MUCH_MEMORY));
        }
        Ok(context.meter.hold(bytes)?)
    }

    #[cold]
    fn check_work(&self) -> Result<(), Stop> {
        let reading = (self.evaluation.context.meter.spent() - self.spent_before).saturating_sub(self.work.get());
        let allowed =
            (reading + ROW_BYTES * self.rows.get()).saturating_mul(WORK_FOR_EACH_READ).saturating_add(WORK_MAX);
        if self.work.get() > allowed { Err(Stop::error(TOO_MUCH_WORK)) } else { Ok(()) }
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

impl Pages for Reader<'_, '_> {
    fn cache(&self) -> &SegmentCache {
        &self.evaluation.context.state.segments
    }

    fn page(&self, section: usize, file: u64, number: u32) -> Result<Option<Bytes>, Error> {
        self.or_stop(self.evaluation.view.get(&self.sections.borrow()[section].page_key(file, number)))
    }
}
