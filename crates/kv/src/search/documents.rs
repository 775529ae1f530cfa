//! [`StoredDocuments`]: the documents of an index that a user may see, read through the view of an evaluation.

use std::cell::{Cell, OnceCell};
use std::ops::Range;

use bytes::Bytes;
use dstore_search::{
    Budget, CorpusStatistics, DocumentVisitor, Documents, Error, FieldsToLoad, INDEXED_BYTES_PER_DOCUMENT_MAX,
    IndexDefinition, IndexingBacklog, PageSource, PartialResult, Segment, SegmentCache,
};

use super::contents::{Contents, Role, Unindexed};
use super::document_cache::CachedDocument;
use super::reader::Reader;
use super::rights::Rights;
use super::shard_requests;
use crate::eval::error::ViewError;
use crate::eval::evaluation::{Command, Evaluation, Slot};
use crate::eval::remote::{RemoteRanges, ShardRequest};
use crate::eval::stop::Stop;

/// A scan pauses after so many bytes of head records, to show their documents.
const SCAN_BYTES: u64 = 256 << 10;

/// See the [module](self).
pub(super) struct StoredDocuments<'a, 'e> {
    reader: Reader<'a, 'e>,
    rights: Rights<'a>,
    role: Role<'a>,
    /// Whether a range has declined its shard request.
    was_declined: Cell<bool>,
    /// What the shard requests have found.
    partial_result: OnceCell<PartialResult>,
    /// Opened at the first use: a command that reads no documents depends on none.
    contents: OnceCell<Contents>,
    /// The documents that the last visit has found by scans.
    scanned: Cell<usize>,
}

impl<'a, 'e> StoredDocuments<'a, 'e> {
    pub(super) fn new(
        evaluation: &'a Evaluation<'e>,
        command: Command<'a>,
        index: &'a IndexDefinition,
    ) -> StoredDocuments<'a, 'e> {
        StoredDocuments::in_role(Role::Fetches, Reader::new(evaluation, index), Rights::of(evaluation, command))
    }

    pub(super) fn in_role(role: Role<'a>, reader: Reader<'a, 'e>, rights: Rights<'a>) -> StoredDocuments<'a, 'e> {
        StoredDocuments {
            reader,
            rights,
            role,
            was_declined: Cell::new(false),
            partial_result: OnceCell::new(),
            contents: OnceCell::new(),
            scanned: Cell::new(0),
        }
    }

    /// Does the work of a command with the help of remote ranges. If one declines, the work begins again and fetches their documents.
    pub(super) fn run<T>(
        evaluation: &'a Evaluation<'e>,
        command: Command<'a>,
        index: &'a IndexDefinition,
        work: impl Fn(&dyn Documents) -> Result<T, Error>,
    ) -> Result<T, Stop> {
        let mut documents = StoredDocuments::new(evaluation, command, index);
        documents.role = Role::Asks(command.args);
        let mut result = work(&documents);
        if documents.was_declined.get() {
            documents = StoredDocuments::new(evaluation, command, index);
            result = work(&documents);
        }
        documents.conclude(result)
    }

    /// See [`Reader::conclude`].
    pub(super) fn conclude<T>(&self, result: Result<T, Error>) -> Result<T, Stop> {
        self.reader.conclude(result)
    }

    fn contents(&self) -> Result<&Contents, Error> {
        match self.contents.get() {
            Some(contents) => Ok(contents),
            None => Contents::open(&self.reader, &self.rights, self.role)
                .map(|contents| self.contents.get_or_init(|| contents)),
        }
    }

    fn is_visible(&self, key: &[u8]) -> bool {
        self.rights.may_read(key) && !matches!(self.role, Role::Answers(share) if share.left_out.contains(key))
    }

    /// Shows these fields of a document, or else the covered ones.
    fn show(
        &self,
        key: &[u8],
        slot: Slot,
        fields: Option<&FieldsToLoad>,
        each: &mut DocumentVisitor<'_>,
    ) -> Result<(), Error> {
        let load = || match fields {
            Some(fields) => self.reader.load(slot, fields),
            None => self.reader.load_covered(slot),
        };
        self.load_and_show(key, load, |loaded| each(loaded.named(key)))
    }

    /// Shows the covered fields of a document that later searches will read too.
    fn show_cached(&self, key: &[u8], each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        let Some(slot) = self.visible_slot(key)? else { return Ok(()) };
        self.load_and_show(key, || CachedDocument::load(&self.reader, slot), |cached| each(cached.named(key)))
    }

    fn load_and_show<T>(
        &self,
        key: &[u8],
        load: impl FnOnce() -> Result<Option<T>, Stop>,
        show: impl FnOnce(T) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let reader = &self.reader;
        let (remote, meter) = (reader.evaluation.view.remote(), reader.evaluation.context.meter);
        let (missed_before, spent_before) = (remote.map(RemoteRanges::missed_bytes), meter.spent());
        let loaded = load();
        let is_incomplete = match &loaded {
            Ok(_) => remote.map(RemoteRanges::missed_bytes) != missed_before,
            Err(Stop::View(ViewError::NotHere | ViewError::Corrupt { .. })) => {
                remote.is_some_and(RemoteRanges::has_misses)
            }
            Err(_) => false,
        };
        if is_incomplete {
            // The search goes on, so that one round fetches the records of all its large documents.
            return Ok(());
        }
        // A small document is not the reason if the whole search reaches a limit.
        let is_suspect = loaded.is_err() || meter.spent() - spent_before > INDEXED_BYTES_PER_DOCUMENT_MAX as u64;
        let shown = reader.or_stop(loaded).and_then(|loaded| loaded.map_or(Ok(()), show));
        if shown.is_err() && is_suspect {
            reader.blame(key);
        }
        shown
    }

    fn show_key(&self, key: &[u8], fields: Option<&FieldsToLoad>, each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        self.visible_slot(key)?.map_or(Ok(()), |slot| self.show(key, slot, fields, each))
    }

    fn visible_slot(&self, key: &[u8]) -> Result<Option<Slot>, Error> {
        if !self.reader.index.prefixes().iter().any(|prefix| key.starts_with(prefix)) || !self.is_visible(key) {
            return Ok(None);
        }
        self.reader.or_stop(self.reader.evaluation.open(key)).map(Some)
    }

    fn scan(&self, mut span: Range<Bytes>, each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        while !span.is_empty() {
            let slots =
                self.reader.or_stop(self.reader.next_slots(&mut span, SCAN_BYTES, |key| self.is_visible(key)))?;
            self.scanned.update(|scanned| scanned + slots.len());
            slots.into_iter().try_for_each(|(key, slot)| self.show(&key, slot, None, each))?;
        }
        Ok(())
    }
}

impl Budget for StoredDocuments<'_, '_> {
    fn spend(&self, work: usize) -> Result<(), Error> {
        self.reader.spend(work)
    }

    fn hold(&self, bytes: usize) -> Result<(), Error> {
        self.reader.hold(bytes)
    }

    fn release(&self, bytes: usize) {
        self.reader.release(bytes);
    }
}

impl PageSource for StoredDocuments<'_, '_> {
    fn cache(&self) -> &SegmentCache {
        self.reader.cache()
    }

    fn page(&self, section: usize, file: u64, number: u32) -> Result<Option<Bytes>, Error> {
        self.reader.page(section, file, number)
    }
}

impl Documents for StoredDocuments<'_, '_> {
    fn segments(&self) -> Result<&[Segment], Error> {
        Ok(&self.contents()?.segments)
    }

    fn visit(&self, each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        self.scanned.set(0);
        self.contents()?.unindexed.iter().try_for_each(|unindexed| match unindexed {
            Unindexed::Keys(keys) => keys.iter().try_for_each(|key| self.show_cached(key, each)),
            Unindexed::Span(span) => self.scan(span.clone(), each),
        })
    }

    fn load(&self, key: &[u8], each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        self.show_key(key, None, each)
    }

    fn load_fields(&self, key: &[u8], fields: &FieldsToLoad, each: &mut DocumentVisitor<'_>) -> Result<(), Error> {
        self.show_key(key, Some(fields), each)
    }

    fn exchange(&self, own: &dyn Fn() -> CorpusStatistics) -> Result<Option<PartialResult>, Error> {
        let (reader, remote_shards) = (&self.reader, &self.contents()?.remote_shards);
        match (self.role, reader.evaluation.view.remote()) {
            (Role::Answers(share), _) => {
                if share.sums.is_none() {
                    share.counts.set(own());
                }
                Ok(share.sums.clone().map(|counts| PartialResult { counts, ..PartialResult::default() }))
            }
            (Role::Asks(_), _) if self.partial_result.get().is_some() => Ok(self.partial_result.get().cloned()),
            (Role::Asks(args), Some(remote)) if !remote_shards.is_empty() => {
                let (digest, user) = (reader.index.digest(), self.rights.record(reader.index));
                let shard_request = ShardRequest {
                    args: args.to_vec(),
                    definition: if digest.is_some() { Bytes::new() } else { reader.index.encode().into() },
                    digest,
                    user,
                    has_segment_format_3: true,
                    ties_by_key: self.orders_ties_by_key(),
                    ..ShardRequest::default()
                };
                let partial_result =
                    reader.or_stop(shard_requests::collect(reader, remote, remote_shards, shard_request, own()))?;
                self.was_declined.set(partial_result.is_none());
                let partial_result = partial_result.ok_or(Error::Stopped)?;
                reader.hold(size_of_val(&partial_result.items[..]))?;
                Ok(Some(self.partial_result.get_or_init(|| partial_result).clone()))
            }
            (Role::Asks(_) | Role::Fetches, _) => Ok(None),
        }
    }

    fn orders_ties_by_key(&self) -> bool {
        match self.role {
            Role::Answers(share) => share.ties_by_key,
            Role::Asks(_) | Role::Fetches => self.partial_result.get().is_some_and(|remote| remote.ties_by_key),
        }
    }

    fn shard_rows(&self, address: &Bytes) -> Result<Bytes, Error> {
        self.reader.or_stop(shard_requests::read_rows(&self.reader, address))
    }

    fn backlog(&self) -> IndexingBacklog {
        IndexingBacklog {
            changed: self.contents.get().map_or(0, |contents| contents.journaled),
            unscanned: self.scanned.get(),
        }
    }
}
