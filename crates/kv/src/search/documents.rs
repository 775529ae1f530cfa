//! [`StoredDocuments`]: the documents of an index that a user may see, read through the view of an evaluation.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use dstore_acl::User;
use dstore_resp::Reply;
use dstore_search::{Budget, Content, Document, Documents, Error, Index, Source, Visitor};
use dstore_storage::Direction;
use dstore_storage::layout::head::Kind;
use dstore_storage::layout::key;

use crate::eval::catalog::INDEXED_DB;
use crate::eval::errors;
use crate::eval::evaluation::{Command, Evaluation, Slot};
use crate::eval::stop::Stop;
use crate::eval::walk::walk;
use crate::types::hash::Hash;
use crate::types::json;

const NO_PERMISSION: &str = "NOPERM User does not have the required permissions to change the index";
const TOO_MUCH_MEMORY: &str = "ERR the search needs more memory than a reply may have; ask for fewer rows or fields";

const TOO_MUCH_WORK: &str = "ERR the search takes too much work for the documents that it reads";

/// A search may do this much work, about five seconds, and a multiple of what it costs to read its documents.
const WORK_MAX: u64 = 5_000_000_000;
const WORK_FOR_EACH_READ: u64 = 200;

/// The reply to an error of the language.
pub(super) fn refusal(error: Error) -> Stop {
    match error {
        Error::Refused(text) => Stop::Reply(Reply::error(text)),
        Error::Stopped => Stop::error(errors::BUG),
    }
}

/// The rights of a command on keys that it does not name.
pub(super) struct Rights<'a> {
    /// None if everything is allowed.
    user: Option<Arc<User>>,
    command: Command<'a>,
}

impl<'a> Rights<'a> {
    pub(super) fn of(evaluation: &Evaluation<'_>, command: Command<'a>) -> Rights<'a> {
        Rights { user: evaluation.context.restricted_user(), command }
    }

    fn may_read(&self, name: &[u8]) -> bool {
        self.user.as_ref().is_none_or(|user| user.may_read_key(self.command.spec, self.command.args, INDEXED_DB, name))
    }

    /// Fails unless the user may read and write all keys of an index. Otherwise one tenant could drop the index of another.
    pub(super) fn check_prefixes(&self, index: &Index) -> Result<(), Stop> {
        let owns =
            |user: &Arc<User>| user.owns_prefixes(self.command.spec, self.command.args, INDEXED_DB, index.prefixes());
        if self.user.as_ref().is_none_or(owns) { Ok(()) } else { Err(Stop::error(NO_PERMISSION)) }
    }
}

/// See the [module](self).
pub(super) struct StoredDocuments<'a, 'e> {
    evaluation: &'a Evaluation<'e>,
    rights: Rights<'a>,
    kind: Kind,
    /// In order. None begins with another, so each key has at most one.
    prefixes: Vec<&'a Bytes>,
    held_bytes: Cell<usize>,
    /// The work of the search itself, and the meter's total before it began.
    work: Cell<u64>,
    spent_before: u64,
    /// The reason for [`Error::Stopped`].
    stopped_by: Cell<Option<Stop>>,
}

impl<'a, 'e> StoredDocuments<'a, 'e> {
    pub(super) fn new(
        evaluation: &'a Evaluation<'e>,
        command: Command<'a>,
        index: &'a Index,
    ) -> StoredDocuments<'a, 'e> {
        let mut prefixes = Vec::from_iter(index.prefixes());
        prefixes.sort();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
        let kind = match index.source() {
            Source::Hash => Kind::Hash,
            Source::Json => Kind::Json,
        };
        let rights = Rights::of(evaluation, command);
        StoredDocuments {
            evaluation,
            rights,
            kind,
            prefixes,
            held_bytes: Cell::new(0),
            work: Cell::new(0),
            spent_before: evaluation.context.meter.spent(),
            stopped_by: Cell::new(None),
        }
    }

    /// The result of work on these documents. Work that was stopped has none, even if it has gone on.
    pub(super) fn conclude<T>(&self, result: Result<T, Error>) -> Result<T, Stop> {
        self.stopped_by.take().map_or_else(|| result.map_err(refusal), Err)
    }

    fn stop(&self, why: impl Into<Stop>) -> Error {
        self.stopped_by.set(Some(why.into()));
        Error::Stopped
    }

    /// Shows the document in a slot, if there is one.
    fn show(&self, key: &[u8], slot: Slot, each: &mut Visitor<'_>) -> Result<(), Error> {
        let Some(record) = slot.live().filter(|record| record.head.kind == self.kind) else { return Ok(()) };
        let version = record.head.version;
        if self.kind == Kind::Json {
            let value = json::load(self.evaluation, record).map_err(|why| self.stop(why))?;
            return each(Document { key, version, content: Content::Json(&value) });
        }
        let fields = self.fields(slot).map_err(|why| self.stop(why))?;
        // All fields of the hash may have expired.
        if fields.is_empty() { Ok(()) } else { each(Document { key, version, content: Content::Hash(&fields) }) }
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
}

impl Budget for StoredDocuments<'_, '_> {
    fn spend(&self, work: usize) -> Result<(), Error> {
        self.evaluation.spend(work).map_err(|why| self.stop(why))?;
        self.work.update(|total| total.saturating_add(work as u64));
        let reading = (self.evaluation.context.meter.spent() - self.spent_before).saturating_sub(self.work.get());
        if self.work.get() > reading.saturating_mul(WORK_FOR_EACH_READ).saturating_add(WORK_MAX) {
            return Err(self.stop(Stop::error(TOO_MUCH_WORK)));
        }
        Ok(())
    }

    fn hold(&self, bytes: usize) -> Result<(), Error> {
        self.check_memory(bytes).map_err(|why| self.stop(why))?;
        self.held_bytes.update(|held| held + bytes);
        Ok(())
    }

    fn release(&self, bytes: usize) {
        self.held_bytes.update(|held| held.saturating_sub(bytes));
    }
}

impl Documents for StoredDocuments<'_, '_> {
    fn visit(&self, each: &mut Visitor<'_>) -> Result<(), Error> {
        for prefix in &self.prefixes {
            let start = key::encode_prefix(INDEXED_DB, prefix);
            let end = key::prefix_successor(&start).expect("it begins with a tag");
            let mut shown = Ok(());
            let walked = walk(self.evaluation, &start[..]..&end[..], Direction::Forward, &mut |entry| {
                if entry.head.kind == self.kind
                    && self.rights.may_read(&entry.user_key)
                    && self.evaluation.is_live(&entry.head)?
                {
                    shown = self.show(&entry.user_key, Slot::of_live(entry.data_key, entry.record()), each);
                }
                Ok(if shown.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
            });
            walked.map_err(|why| self.stop(why)).and(shown)?;
        }
        Ok(())
    }

    fn load(&self, key: &[u8], each: &mut Visitor<'_>) -> Result<(), Error> {
        if !self.prefixes.iter().any(|prefix| key.starts_with(prefix)) || !self.rights.may_read(key) {
            return Ok(());
        }
        self.show(key, self.evaluation.open(key).map_err(|why| self.stop(why))?, each)
    }
}
