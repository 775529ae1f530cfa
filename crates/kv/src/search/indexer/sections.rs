//! [`Sections`]: the manifests and tails of a range, in log order. It adds the written keys to their journals.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dstore_search::IndexDefinition;
use dstore_storage::WriteOp;
use dstore_storage::layout::index::{self, SectionId};
use dstore_storage::layout::key;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::backlog::{BacklogBytes, UnreadDocument};
use super::flushing::FlushSchedule;
use super::layout::Catalog;
use super::relevance::{KeyWrite, PriorData, RecordWrite};
use crate::eval::error::ViewError;
use crate::eval::meter::Meter;
use crate::eval::view::View;
use crate::search::journal::{Outdated, Tail};
use crate::search::manifest::{Manifest, sections_in};

#[derive(Debug)]
pub(super) struct Section {
    pub(super) id: SectionId,
    pub(super) manifest: Manifest,
    /// None until the catalog is read, and after a drop. Every write is journaled then.
    pub(super) index: Option<Arc<IndexDefinition>>,
    tail: Tail,
    pub(super) backlog_bytes: BacklogBytes,
    /// When its last documents were taken for a segment.
    pub(super) built_ms: u64,
    pub(super) schedule: FlushSchedule,
    /// The keys in its journal when the last flush began. The documents of later keys will be indexed again in any case.
    flushed_keys: u64,
    /// The place of the section with the highest reach, among this one and those before it.
    widest: usize,
}

impl Section {
    fn new(id: SectionId, manifest: Manifest, tail: Tail, index: Option<Arc<IndexDefinition>>) -> Section {
        let (backlog_bytes, schedule) = Default::default();
        Section { id, manifest, index, tail, backlog_bytes, built_ms: 0, schedule, flushed_keys: 0, widest: 0 }
    }

    pub(super) fn begin_flush(&mut self, now_ms: u64) {
        self.built_ms = now_ms;
        self.flushed_keys = self.tail.keys;
        self.schedule.begin_flush();
    }

    /// The journal's entry for a write, if it needs one, and about the bytes that a search must then read.
    fn entry_for(&self, key_hash: u64, write: Option<&KeyWrite<'_>>, meter: &Meter<'_>) -> Option<(Outdated, u64)> {
        let (Some(write), Some(index)) = (write, &self.index) else { return Some((Outdated::Document, 0)) };
        let spent_before = meter.spent();
        // A comparison cannot save a row that is outdated already.
        let compares = !self.backlog_bytes.has_from(key_hash, self.flushed_keys);
        Some(match write.outdates(index, compares.then_some(meter))? {
            Outdated::Head => (Outdated::Head, 0),
            // A small write may outdate a large document. The comparison has read that twice.
            Outdated::Document => (Outdated::Document, write.bytes.get().max((meter.spent() - spent_before) / 2)),
        })
    }

    /// The unread keys of its journal.
    pub(super) fn backlog(&self) -> u64 {
        self.tail.keys_from(self.manifest.unread)
    }
}

/// A journal with the entries of one command.
#[derive(Debug)]
pub(super) struct Appended {
    tail: Tail,
    documents: SmallVec<[UnreadDocument; 1]>,
}

/// What some effects do to the sections, if they are logged.
#[derive(Debug)]
pub(super) enum Journaled {
    /// By the place of the section.
    Tails(BTreeMap<usize, Appended>),
    /// The database is flushed, and all sections go with it.
    Emptied,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Sections {
    /// The data keys of the range.
    pub(super) span: Range<Bytes>,
    /// By anchor, then by index.
    pub(super) all: Vec<Section>,
}

impl Sections {
    pub(super) fn read(view: &dyn View, span: Range<Bytes>) -> Result<Sections, ViewError> {
        let mut sections = Sections { span, all: Vec::new() };
        for id in sections_in(view, &sections.span.start..&sections.span.end)? {
            let (manifest, tail) = (Manifest::get(view, &id)?.unwrap_or_default(), Tail::get(view, &id)?);
            sections.all.push(Section::new(id, manifest, tail, None));
        }
        sections.find_widest();
        Ok(sections)
    }

    fn place(&self, id: &SectionId) -> Result<usize, usize> {
        self.all.binary_search_by_key(&(&id.anchor, &id.index), |section| (&section.id.anchor, &section.id.index))
    }

    pub(super) fn get(&self, id: &SectionId) -> Option<&Section> {
        self.place(id).ok().map(|at| &self.all[at])
    }

    /// Takes in a manifest that is logged, or its removal. Returns that operation.
    pub(super) fn set(&mut self, id: SectionId, manifest: Option<Manifest>, catalog: Option<&Catalog>) -> WriteOp {
        let op =
            manifest.as_ref().map_or_else(|| WriteOp::Delete { key: id.manifest_key() }, |manifest| manifest.put(&id));
        match (self.place(&id), manifest) {
            (Ok(at), Some(manifest)) => {
                self.all[at].backlog_bytes.mark_read(manifest.unread.keys);
                if std::mem::replace(&mut self.all[at].manifest, manifest).reach == self.all[at].manifest.reach {
                    return op;
                }
            }
            (Ok(at), None) => _ = self.all.remove(at),
            (Err(at), Some(manifest)) => {
                let index = catalog.and_then(|catalog| catalog.definition(&id.index)).cloned();
                self.all.insert(at, Section::new(id, manifest, Tail::default(), index));
            }
            (Err(_), None) => {}
        }
        self.find_widest();
        op
    }

    fn find_widest(&mut self) {
        let mut widest = 0;
        for at in 0..self.all.len() {
            widest = if self.all[at].manifest.reach > self.all[widest].manifest.reach { at } else { widest };
            self.all[at].widest = widest;
        }
    }

    /// The places of the sections whose journals get a key.
    pub(super) fn around(&self, data_key: &[u8]) -> impl Iterator<Item = usize> {
        let reaches = move |at: usize| *data_key < self.all[at].manifest.reach[..];
        let earlier = (0..self.all.partition_point(|section| section.id.anchor[..] <= *data_key)).rev();
        earlier.take_while(move |at| reaches(self.all[*at].widest)).filter(move |at| reaches(*at))
    }

    /// Adds the records of journals to some effects. It stops after `bytes_left` of keys: no entry may take these effects then.
    pub(super) fn journal(
        &self,
        effects: &mut Vec<WriteOp>,
        prior: PriorData<'_>,
        meter: &Meter<'_>,
        mut bytes_left: usize,
    ) -> Journaled {
        let Some(written) = self.writes_in_sections(effects) else {
            let spans = index::spans(&self.span.start..&self.span.end);
            effects.extend(spans.map(|Range { start, end }| WriteOp::DeleteRange { start, end }));
            return Journaled::Emptied;
        };
        let (mut tails, mut records) = (BTreeMap::new(), Vec::new());
        'keys: for of_key in written.chunk_by(|a, b| a.head == b.head) {
            let (head, write) = (of_key[0].head, KeyWrite::read(of_key, prior));
            let key_hash = xxh3_64(head);
            for at in self.around(head) {
                let section = &self.all[at];
                let Some((outdated, bytes)) = section.entry_for(key_hash, write.as_ref(), meter) else { continue };
                if bytes_left == 0 {
                    break 'keys;
                }
                bytes_left = bytes_left.saturating_sub(head.len());
                let Appended { tail, documents } = tails
                    .entry(at)
                    .or_insert_with(|| Appended { tail: section.tail.clone(), documents: SmallVec::new() });
                if bytes > 0 {
                    documents.push(UnreadDocument { key_hash, position: tail.keys, bytes });
                }
                records.extend(tail.push(head, outdated, &section.id));
            }
        }
        effects.extend(records.into_iter().chain(tails.iter().map(|(at, it)| it.tail.put(&self.all[*at].id))));
        Journaled::Tails(tails)
    }

    /// The effects on the keys of any section, ordered by their heads. None if they flush the database.
    fn writes_in_sections<'a>(&self, effects: &'a [WriteOp]) -> Option<Vec<RecordWrite<'a>>> {
        let mut written = Vec::new();
        for op in effects {
            let (key, value) = match op {
                WriteOp::Put { key, value } => (key, Some(value)),
                WriteOp::Delete { key } => (key, None),
                WriteOp::DeleteRange { start, end }
                    if self.all.first().is_some_and(|it| (start..end).contains(&&it.id.anchor)) =>
                {
                    return None;
                }
                // Other deletions of spans are within one key, and so have no anchor.
                WriteOp::DeleteRange { .. } => continue,
            };
            if let Ok(head) = key::head(key)
                && self.around(head).next().is_some()
            {
                written.push(RecordWrite { head, key, value });
            }
        }
        written.sort_by_key(|record| record.head);
        Some(written)
    }

    pub(super) fn set_tails(&mut self, tails: BTreeMap<usize, Appended>) {
        for (at, Appended { tail, documents }) in tails {
            self.all[at].tail = tail;
            for document in documents {
                self.all[at].backlog_bytes.add(document);
            }
        }
    }
}
