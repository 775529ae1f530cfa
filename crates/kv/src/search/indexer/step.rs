//! [`IndexStep`]: a bounded piece of work on one section, for another thread.
//!
//! ```text
//!  manifest: the new files are orphans ─> pages ─> manifest: the old files are orphans ─> deletions ─> manifest: no orphans
//! ```
//!
//! The section is right after each of these writes. So they may be logged in any number of entries, and a leader may stop anywhere.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use dstore_call::Limits;
use dstore_search::{IndexDefinition, Page, SegmentCache, SegmentMerger, StoredSegment, vector_fields};
use dstore_storage::WriteOp;
use dstore_storage::layout::index::SectionId;

use super::batch::{Batch, HEADS, blame_section, with_reader};
use crate::eval::error::ViewError;
use crate::eval::stop::Stop;
use crate::eval::view::View;
use crate::search::journal::{Outdated, Tail};
use crate::search::manifest::{Manifest, definition_key};
use crate::search::reader::Reader;

/// Something to log.
#[derive(Debug)]
pub(super) enum Write {
    Manifest(SectionId, Option<Box<Manifest>>),
    Record(WriteOp),
}

/// A merge that takes several steps.
#[derive(Debug)]
pub(super) struct Merging {
    pub(super) section: SectionId,
    pub(super) inputs: Vec<u64>,
    /// With its file, from the first step on.
    pub(super) running: Option<(u64, Box<SegmentMerger>)>,
}

#[derive(Debug)]
pub(super) enum Task {
    /// Indexes keys of the journal.
    Flush,
    /// Indexes the next keys that existed before the section.
    Fill,
    Merge(Merging),
    /// Deletes orphans; and the whole section, if it has no keys.
    Collect,
}

/// What an [`IndexStep`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexWork {
    /// Indexes keys of the journal.
    Flush,
    /// Indexes keys that existed before the section.
    Fill,
    /// Indexes keys of the next section.
    TakeOver,
    /// Merges segments.
    Merge,
    /// Deletes files that an unfinished step has left.
    Collect,
    /// Deletes the section.
    Remove,
}

/// A bounded piece of work on one section of an index.
#[derive(Debug)]
pub struct IndexStep {
    pub(super) epoch: u64,
    pub(super) section: SectionId,
    pub(super) manifest: Manifest,
    /// None if it was dropped.
    pub(super) index: Option<Arc<IndexDefinition>>,
    pub(super) task: Task,
    /// The files that other merges read and write.
    pub(super) busy: Vec<u64>,
}

/// The result of an [`IndexStep`].
#[derive(Debug)]
pub struct IndexStepDone {
    pub(super) epoch: u64,
    pub(super) writes: VecDeque<Write>,
    /// The step's merge, if that goes on.
    pub(super) merging: Option<Merging>,
    /// Whether a segment or the journal could not be read. The section is then built again.
    pub is_damaged: bool,
}

impl IndexStep {
    /// What it does.
    pub fn work(&self) -> IndexWork {
        match self.task {
            Task::Flush => IndexWork::Flush,
            Task::Fill if self.manifest.reach > self.manifest.end => IndexWork::TakeOver,
            Task::Fill => IndexWork::Fill,
            Task::Merge(_) => IndexWork::Merge,
            Task::Collect if self.manifest.end <= self.section.anchor => IndexWork::Remove,
            Task::Collect => IndexWork::Collect,
        }
    }

    /// Does the work, on about so many bytes. The view must have all that the indexer has logged.
    ///
    /// # Errors
    /// If the view fails.
    pub fn run(
        self,
        view: &dyn View,
        bytes: u64,
        limits: &Limits,
        cache: SegmentCache,
    ) -> Result<IndexStepDone, ViewError> {
        let IndexStep { epoch, section, manifest: before, index, task, busy } = self;
        let tail = Tail::get(view, &section)?;
        let mut draft =
            Draft { section, manifest: before.clone(), tail, busy, pages: Vec::new(), definition: None, bytes };
        // A merge reads pages that are about to be deleted. They must not push out those that searches need.
        let cache = if let Task::Merge(_) = task { SegmentCache::new(bytes as usize) } else { cache };
        let result = index.map_or(Ok(None), |index| {
            with_reader(view, &index, limits, cache, |reader| match task {
                Task::Flush => draft.flush(reader).map(|()| None),
                Task::Fill => draft.fill(reader).map(|()| None),
                Task::Merge(merging) => draft.merge(merging, reader),
                Task::Collect => Ok(None),
            })
        });
        match result {
            Ok(merging) => Ok(IndexStepDone { epoch, writes: draft.into_writes(before), merging, is_damaged: false }),
            Err(stop) => {
                blame_section(stop)?;
                let mut given_up = Box::new(before);
                given_up.clip(&draft.section.anchor);
                Ok(IndexStepDone {
                    epoch,
                    writes: [Write::Manifest(draft.section, Some(given_up))].into(),
                    merging: None,
                    is_damaged: true,
                })
            }
        }
    }
}

/// A section as a step leaves it.
struct Draft {
    section: SectionId,
    manifest: Manifest,
    tail: Tail,
    busy: Vec<u64>,
    pages: Vec<Page>,
    /// The definition to store, in the first step that fills the section.
    definition: Option<Vec<u8>>,
    bytes: u64,
}

impl Draft {
    fn flush(&mut self, reader: &Reader<'_, '_>) -> Result<(), Stop> {
        let mut batch = Batch::new(reader, self.bytes);
        let Manifest { unread, filled, .. } = &mut self.manifest;
        *unread = self.tail.read(reader.evaluation.view, &self.section, *unread, filled, |key, outdated| {
            match outdated {
                Outdated::Document => batch.add_key(key)?,
                Outdated::Head => batch.add_head(key)?,
            }
            Ok::<_, Stop>(if batch.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        self.hide(&batch, reader)?;
        self.add(batch)
    }

    fn fill(&mut self, reader: &Reader<'_, '_>) -> Result<(), Stop> {
        if self.manifest.filled == self.section.anchor {
            self.definition = Some(reader.index.encode());
        }
        let mut batch = Batch::new(reader, self.bytes);
        self.hide(&batch, reader)?;
        let mut rest = self.manifest.filled.clone()..self.manifest.reach.clone();
        batch.add_span(&mut rest, |_| true)?;
        self.manifest.filled = rest.start;
        self.add(batch)
    }

    /// Hides the rows that a batch replaces for good, and those that do not count.
    fn hide(&mut self, batch: &Batch<'_, '_>, reader: &Reader<'_, '_>) -> Result<(), Stop> {
        let [segments, heads] = [&mut self.manifest.segments, &mut self.manifest.head_segments].map(std::mem::take);
        self.manifest.segments = self.hide_in(segments, &Vec::from_iter(batch.keys()), reader)?;
        self.manifest.head_segments = self.hide_in(heads, &Vec::from_iter(batch.keys_of_heads()), reader)?;
        self.manifest.is_clipped = false;
        Ok(())
    }

    /// Returns the segments that are still needed.
    fn hide_in(
        &mut self,
        stored: Vec<StoredSegment>,
        keys: &[&[u8]],
        reader: &Reader<'_, '_>,
    ) -> Result<Vec<StoredSegment>, Stop> {
        let mut kept = Vec::new();
        for mut segment in reader.conclude(reader.open(&self.section, stored, self.manifest.hidden_from()))? {
            reader.conclude(segment.mark_keys_deleted(keys.iter().copied(), reader))?;
            if !segment.is_empty() || self.busy.contains(&segment.stored_metadata().tables.number) {
                kept.push(segment.persist_deletions(self.manifest.next_file(), &mut self.pages));
            }
        }
        Ok(kept)
    }

    fn add(&mut self, batch: Batch<'_, '_>) -> Result<(), Stop> {
        let heads = batch.build_heads(self.manifest.next_file(), &mut self.pages)?;
        self.manifest.head_segments.extend(heads.map(|segment| segment.stored_metadata().clone()));
        let built = batch.build(self.manifest.next_file(), &mut self.pages)?;
        self.manifest.segments.extend(built.map(|segment| segment.stored_metadata().clone()));
        Ok(())
    }

    /// Returns the merge unless it has ended.
    fn merge(&mut self, mut merging: Merging, reader: &Reader<'_, '_>) -> Result<Option<Merging>, Stop> {
        let is_input = |segment: &StoredSegment| merging.inputs.contains(&segment.tables.number);
        let merges_heads = self.manifest.head_segments.iter().any(is_input);
        let (index, list) = if merges_heads {
            (&*HEADS, &self.manifest.head_segments)
        } else {
            (reader.index, &self.manifest.segments)
        };
        let (inputs, others) = list.iter().cloned().partition(is_input);
        let inputs = reader.conclude(reader.open(&self.section, inputs, self.manifest.hidden_from()))?;
        let (file, mut merge) = merging.running.take().unwrap_or_else(|| {
            let file = self.manifest.next_file();
            (file, SegmentMerger::new(inputs.clone(), vector_fields(index), file).into())
        });
        if !reader.conclude(merge.step(self.bytes as usize, reader, &mut self.pages))? {
            self.busy.push(file);
            return Ok(Some(Merging { running: Some((file, merge)), ..merging }));
        }
        let merged = Some(merge.finish(&inputs, &mut self.pages)).filter(|merged| !merged.is_empty());
        let stored = merged.map(|merged| merged.persist_deletions(self.manifest.next_file(), &mut self.pages));
        let list = if merges_heads { &mut self.manifest.head_segments } else { &mut self.manifest.segments };
        *list = others.into_iter().chain(stored).collect();
        Ok(None)
    }

    fn into_writes(self, mut before: Manifest) -> VecDeque<Write> {
        let Draft { section, manifest: mut after, tail, busy, pages, definition, .. } = self;
        let store = |manifest: &Manifest| Write::Manifest(section.clone(), Some(manifest.clone().into()));
        before.last_file = after.last_file;
        before.orphans.extend(pages.iter().map(|page| (page.file, page.number + 1)));
        let mut writes = VecDeque::from([store(&before)]);
        let put = |page: Page| {
            Write::Record(WriteOp::Put { key: section.page_key(page.file, page.number), value: page.bytes })
        };
        writes.extend(pages.into_iter().map(put));
        writes.extend(
            definition
                .map(|stored| Write::Record(WriteOp::Put { key: definition_key(&section), value: stored.into() })),
        );

        let is_removed = after.end <= section.anchor;
        if is_removed {
            after.segments.clear();
            after.head_segments.clear();
            after.unread.record = tail.record.max(after.unread.record);
        }
        let mut orphans = std::mem::take(&mut before.orphans);
        orphans.extend(before.files().map(|file| (file.number, file.pages)));
        for file in after.files() {
            orphans.remove(&file.number);
        }
        after.orphans = orphans;
        writes.push_back(store(&after));

        let mut unused =
            Vec::from_iter((after.journal_start..after.unread.record).map(|record| section.journal_key(record)));
        for (file, pages) in after.orphans.extract_if(.., |file, _| !busy.contains(file)) {
            unused.extend((0..pages).map(|page| section.page_key(file, page)));
        }
        unused.extend(is_removed.then(|| section.tail_key()));
        unused.extend((is_removed && after.index_name.is_some()).then(|| definition_key(&section)));
        writes.extend(unused.into_iter().map(|key| Write::Record(WriteOp::Delete { key })));
        after.journal_start = after.unread.record;
        writes.push_back(Write::Manifest(section, (!is_removed).then(|| after.into())));
        writes
    }
}
