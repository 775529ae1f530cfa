//! [`Indexer`]: keeps the indexes of one range, for one term of its leader.
//!
//! ```text
//!  effects of a command ──journal──> the same entry
//!  next_step ──> IndexStep::run, on frozen data ──> accept ──> next_write ... ──> entries of their own
//! ```
//!
//! Searches are right whether or not any step runs: steps only make them faster. One step is under way at a time, and the next begins when
//! the writes of the last are applied. So only the journal of a section changes meanwhile. A flush, a split, a repair and a full disk are the
//! exceptions; they begin a new *epoch*, and the result of an earlier one is dropped.

mod backlog;
mod batch;
mod check;
mod flushing;
mod layout;
mod merging;
mod relevance;
mod sections;
mod step;

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use dstore_storage::WriteOp;
use dstore_storage::layout::index::SectionId;

use self::backlog::{BACKLOG_BYTES_MAX, URGENT_BYTES};
pub use self::check::{Disagreement, IndexCheck, check_indexes};
pub use self::layout::Catalog;
use self::layout::Layout;
pub use self::relevance::PriorData;
use self::sections::{Journaled, Section, Sections};
pub use self::step::{IndexStep, IndexStepDone, IndexWork};
use self::step::{Merging, Task, Write};
use crate::eval::error::ViewError;
use crate::eval::growth::Growth;
use crate::eval::meter::Meter;
use crate::eval::view::View;
use crate::search::journal_reads::JournalReads;

/// A journal with so many unread keys is flushed at once.
const URGENT_KEYS: u64 = 2_048;
/// With more unread keys, the writers of a section wait.
const BACKLOG_KEYS_MAX: u64 = 8_192;
/// A section without a new segment for so long is merged into fewer segments.
const QUIET_MS: u64 = 1_000;
/// The merges of a range that may be under way. A small one interrupts a large one.
const MERGES_MAX: usize = 4;
/// A plan and each of its changes take time for all sections. So a plan changes at most so many, and a range with more plans rarely.
const PLANNED_SECTIONS_MAX: usize = 128;

/// The work that one command may spend on comparing documents: about a millisecond, and 2 µs for each record that it writes.
const COMPARISON_WORK_MAX: u64 = 1 << 20;
const COMPARISON_WORK_PER_RECORD: u64 = 2 << 10;

/// What the free space on the range's disks allows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Space {
    #[default]
    Ample,
    /// Sections are neither filled nor merged.
    Low,
    /// No page is written. Followers might refuse it, and with it all later deletions.
    Critical,
}

/// The state of one section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexStatus {
    /// The name of its index.
    pub name: Bytes,
    /// The number of its segments.
    pub segments: u64,
    /// The documents in these.
    pub rows: u64,
    /// Their size.
    pub bytes: u64,
    /// The unread keys of its journal.
    pub backlog: u64,
    /// Whether keys that existed before it are still to be indexed.
    pub is_filling: bool,
}

/// Keeps the indexes of one range, for one term of its leader. All its operations must be logged, in their order.
#[derive(Debug, Default)]
pub struct Indexer {
    sections: Sections,
    /// What the effects of the last call of `journal` do.
    journaled: Option<Journaled>,
    /// None until it is read.
    catalog: Option<Catalog>,
    /// Where the range is about to be split.
    split_key: Option<Bytes>,
    /// Whether the sections fit the catalog and the cut.
    is_laid_out: bool,
    /// Whether a section was filled, resized or removed since, which may allow a further change.
    has_progressed: bool,
    space: Space,
    epoch: u64,
    /// The latest is last.
    merges: Vec<Merging>,
    writes: VecDeque<Write>,
    /// Counts the steps. Sections take turns, and so do their kinds of work.
    turn: usize,
    /// Whether the last step was out of turn.
    has_hurried: bool,
}

impl Indexer {
    /// Begins with the sections of the range that has this span.
    ///
    /// # Errors
    /// If the view fails.
    pub fn read(view: &dyn View, span: Range<Bytes>) -> Result<Indexer, ViewError> {
        Ok(Indexer { sections: Sections::read(view, span)?, ..Indexer::default() })
    }

    /// Whether the range has no section, so that writes need not be journaled.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.sections.all.is_empty()
    }

    /// The number of sections.
    pub fn len(&self) -> usize {
        self.sections.all.len()
    }

    /// Adds the records of journals to the effects of a command. If these are logged, [`Indexer::commit`] must be the next call.
    /// They must not be logged if they exceed `bytes_max`, since their journals may be incomplete.
    pub fn journal(&mut self, effects: &mut Vec<WriteOp>, prior: PriorData<'_>, bytes_max: usize) {
        let meter = Meter::new(COMPARISON_WORK_MAX + COMPARISON_WORK_PER_RECORD * effects.len() as u64);
        self.journaled = Some(self.sections.journal(effects, prior, &meter, bytes_max));
    }

    /// The same for effects that are only measured. It compares no fields, since a later comparison may give up.
    pub fn estimate(&self, effects: &mut Vec<WriteOp>, prior: PriorData<'_>, bytes_max: usize) {
        self.sections.journal(effects, prior, &Meter::new(0), bytes_max);
    }

    /// The effects of the last [`Indexer::journal`] are logged.
    pub fn commit(&mut self) {
        match self.journaled.take() {
            Some(Journaled::Tails(tails)) => self.sections.set_tails(tails),
            Some(Journaled::Emptied) => {
                self.sections.all.clear();
                self.begin_epoch();
            }
            None => {}
        }
    }

    fn begin_epoch(&mut self) {
        (self.epoch, self.is_laid_out) = (self.epoch + 1, false);
        self.merges.clear();
        self.writes.clear();
    }

    /// Whether a write of this key should wait, because the indexer does not keep up.
    pub fn is_outrun_at(&self, data_key: &[u8]) -> bool {
        self.space != Space::Critical && self.sections.around(data_key).any(|at| is_outrun(&self.sections.all[at]))
    }

    /// The spans of keys that the sections cover.
    pub fn spans(&self) -> impl Iterator<Item = Range<&[u8]>> {
        self.sections.all.iter().map(|section| &section.id.anchor[..]..&section.manifest.reach[..])
    }

    /// Takes what the range refuses because its disks are nearly full.
    pub fn set_growth(&mut self, refused: Option<&Growth>) {
        let space = refused.map_or(Space::Ample, |it| if it.all_but_removals { Space::Critical } else { Space::Low });
        if std::mem::replace(&mut self.space, space) != space && space == Space::Critical {
            self.begin_epoch();
        }
    }

    /// Takes the current definitions.
    pub fn set_catalog(&mut self, catalog: Catalog) {
        for section in &mut self.sections.all {
            section.index = catalog.definition(&section.id.index).cloned();
        }
        (self.catalog, self.is_laid_out) = (Some(catalog), false);
    }

    /// Names the key at which the range will be split, so that sections for the child are built beforehand.
    pub fn set_split_key(&mut self, split_key: Option<&Bytes>) {
        if self.split_key.as_ref() != split_key {
            (self.split_key, self.is_laid_out) = (split_key.cloned(), false);
        }
    }

    /// Whether a split at this key would leave all keys indexed that are indexed now.
    pub fn is_divided_at(&self, split_key: &Bytes) -> bool {
        let mut divided = self
            .sections
            .all
            .iter()
            .filter(|it| it.id.anchor < split_key && split_key < (&it.manifest.end).min(&it.manifest.filled));
        let half =
            |section: &Section| self.sections.get(&SectionId { index: section.id.index, anchor: split_key.clone() });
        divided
            .all(|section| half(section).is_some_and(|half| half.manifest.is_filled() && half.manifest.end > split_key))
    }

    /// Ends the sections before a cut there. These operations must precede the split: the child's leader does not write their journals.
    pub fn clip(&mut self, split_key: &Bytes) -> Vec<WriteOp> {
        self.clip_each(|section| {
            (section.id.anchor < split_key && *split_key < section.manifest.reach).then(|| split_key.clone())
        })
    }

    /// Gives up sections, so that they are built again. Returns the operations.
    pub fn discard(&mut self, sections: &[SectionId]) -> Vec<WriteOp> {
        self.clip_each(|section| sections.contains(&section.id).then(|| section.id.anchor.clone()))
    }

    fn clip_each(&mut self, split_key_of: impl Fn(&Section) -> Option<Bytes>) -> Vec<WriteOp> {
        self.begin_epoch();
        let clipped = Vec::from_iter(
            self.sections.all.iter().filter_map(|it| Some((split_key_of(it)?, it.id.clone(), it.manifest.clone()))),
        );
        Vec::from_iter(clipped.into_iter().map(|(split_key, id, mut manifest)| {
            manifest.clip(&split_key);
            self.sections.set(id, Some(manifest), self.catalog.as_ref())
        }))
    }

    /// Plans the writes that create, resize and give up sections. No step may be under way.
    pub fn lay_out(&mut self) {
        let is_settled = |it: &Section| it.manifest.is_filled() && it.manifest.end > it.id.anchor;
        let is_due = !self.is_laid_out
            || (self.has_progressed
                && (self.len() <= PLANNED_SECTIONS_MAX || self.sections.all.iter().all(is_settled)));
        if let Some(catalog) = self.catalog.as_ref().filter(|_| is_due && self.writes.is_empty()) {
            let mut changed = Layout::plan(&self.sections, catalog, self.split_key.as_ref()).changed;
            (self.is_laid_out, self.has_progressed) = (changed.len() <= PLANNED_SECTIONS_MAX, false);
            changed.truncate(PLANNED_SECTIONS_MAX);
            self.writes.extend(changed.into_iter().map(|(id, manifest)| Write::Manifest(id, Some(manifest.into()))));
        }
    }

    /// The next operation. It must be logged before any other.
    pub fn next_write(&mut self) -> Option<WriteOp> {
        let (id, manifest) = match self.writes.pop_front()? {
            Write::Record(op) => return Some(op),
            Write::Manifest(id, manifest) => (id, manifest.map(|manifest| *manifest)),
        };
        let [before, after] = [self.sections.get(&id).map(|it| &it.manifest), manifest.as_ref()]
            .map(|manifest| manifest.map(|it| (&it.end, it.is_filled())));
        self.has_progressed |= before != after;
        if after.is_none_or(|(end, _)| *end <= id.anchor) {
            self.merges.retain(|merging| merging.section != id);
        }
        Some(self.sections.set(id, manifest, self.catalog.as_ref()))
    }

    /// The next work, if any is due. All writes must be applied.
    pub fn next_step(&mut self, now_ms: u64) -> Option<IndexStep> {
        // No step runs before the definitions are read.
        let cache = &self.catalog.as_ref()?.cache;
        for section in self.sections.all.iter_mut().filter(|section| section.backlog() > 0) {
            section.schedule.note_reads(JournalReads::of(&section.id, cache).take(), now_ms);
        }
        let count = self.sections.all.len();
        // Every second step is for the longest journal, if its writers may have to wait soon.
        let longest = (0..count).max_by_key(|at| urgency(&self.sections.all[*at]))?;
        let is_urgent = count > 1 && !self.has_hurried && urgency(&self.sections.all[longest]) >= URGENT_KEYS;
        let mut turns = is_urgent.then_some(3 * longest).into_iter().chain(self.turn..self.turn + 3 * count);
        let (turn, mut task) = turns.find_map(|turn| {
            let section = &self.sections.all[turn / 3 % count];
            let task = match turn % 3 {
                _ if section.manifest.end <= section.id.anchor => Some(Task::Collect),
                _ if section.index.is_none() => None,
                0 => (self.space != Space::Critical && needs_flush(section, now_ms)).then_some(Task::Flush),
                1 => (self.space == Space::Ample && !section.manifest.is_filled()).then_some(Task::Fill),
                _ => self.upkeep(section, now_ms),
            };
            Some((turn, task?))
        })?;
        self.has_hurried = is_urgent;
        if !is_urgent {
            self.turn = turn + 1;
        }
        let section = &mut self.sections.all[turn / 3 % count];
        match &mut task {
            Task::Flush => section.begin_flush(now_ms),
            Task::Fill => section.built_ms = now_ms,
            Task::Merge(merging) => {
                let mut begun =
                    self.merges.extract_if(.., |it| (&it.section, &it.inputs) == (&merging.section, &merging.inputs));
                merging.running = begun.next().and_then(|begun| begun.running);
            }
            Task::Collect => {}
        }
        let index = section.index.clone();
        let (section, manifest) = (section.id.clone(), section.manifest.clone());
        let busy = self.busy_files(&section);
        Some(IndexStep { epoch: self.epoch, section, manifest, index, task, busy })
    }

    /// A new merge, or else the latest one, or else the removal of what an earlier leader has left.
    fn upkeep(&self, Section { id, manifest, index, built_ms, .. }: &Section, now_ms: u64) -> Option<Task> {
        let busy = self.busy_files(id);
        let has_lists = dstore_search::vector_fields(index.as_ref()?).any(|field| field.has_lists);
        let new = [(&manifest.segments, has_lists), (&manifest.head_segments, false)].into_iter().find_map(
            |(list, has_lists)| {
                let free = list.iter().filter(|it| self.merges.len() < MERGES_MAX && !busy.contains(&it.tables.number));
                Some(merging::choose(free, now_ms >= built_ms + QUIET_MS && busy.is_empty(), has_lists))
                    .filter(|inputs| !inputs.is_empty())
            },
        );
        match new.or_else(|| Some(self.merges.iter().rfind(|merging| merging.section == *id)?.inputs.clone())) {
            Some(inputs) if self.space == Space::Ample => {
                Some(Task::Merge(Merging { section: id.clone(), inputs, running: None }))
            }
            _ => manifest.orphans.keys().any(|file| !busy.contains(file)).then_some(Task::Collect),
        }
    }

    fn busy_files(&self, section: &SectionId) -> Vec<u64> {
        let merges = self.merges.iter().filter(|merging| merging.section == *section);
        merges.flat_map(|it| it.inputs.iter().chain(it.running.as_ref().map(|(file, _)| file))).copied().collect()
    }

    /// Takes the result of the last step.
    pub fn accept(&mut self, done: IndexStepDone) {
        if done.epoch == self.epoch {
            self.writes = done.writes;
            self.merges.extend(done.merging);
        }
    }

    /// The size of all segments.
    pub fn bytes(&self) -> u64 {
        self.sections.all.iter().map(|section| section.manifest.bytes()).sum()
    }

    /// The state of each section whose definition it knows.
    pub fn status(&self) -> impl Iterator<Item = IndexStatus> {
        self.sections.all.iter().filter_map(|section @ Section { id, manifest, .. }| {
            // The rows of a section that waits for a split are also those of the section that it divides.
            let mut around = self.sections.around(&id.anchor).map(|at| &self.sections.all[at].id);
            let is_half =
                self.split_key.as_ref() == Some(&id.anchor) && around.any(|it| it.index == id.index && it != id);
            let counted = manifest.segments.iter().filter(|_| !is_half && id.anchor < manifest.end);
            Some(IndexStatus {
                name: self.catalog.as_ref()?.current.get(&id.index)?.name().clone(),
                segments: manifest.segments.len() as u64,
                rows: counted.map(|segment| u64::from(segment.visible_rows)).sum(),
                bytes: manifest.bytes(),
                backlog: section.backlog(),
                is_filling: !manifest.is_filled(),
            })
        })
    }
}

/// The unread keys of a journal, or their bytes on the same scale, whichever is more.
fn urgency(section: &Section) -> u64 {
    section.backlog().max(section.backlog_bytes.total() / (URGENT_BYTES / URGENT_KEYS))
}

fn is_outrun(section: &Section) -> bool {
    section.backlog() > BACKLOG_KEYS_MAX || section.backlog_bytes.total() > BACKLOG_BYTES_MAX
}

fn needs_flush(section: &Section, now_ms: u64) -> bool {
    section.manifest.is_clipped
        || urgency(section) >= URGENT_KEYS
        || section.schedule.is_due(section.backlog(), &section.manifest, section.built_ms, now_ms)
}
