//! [`Contents`]: an index as one search sees it: the segments with the rows that still hold, and the documents that must be read instead.
//!
//! Each section of a prefix begins where the one before it ends. So a search follows them with lookups, and need not know the ranges.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use dstore_search::{Budget, CorpusStatistics, Error, LaterVersions, Segment};
use dstore_storage::layout::index::{IndexId, SectionId};
use dstore_storage::layout::key;

use super::journal::{Outdated, Tail};
use super::journal_reads::JournalReads;
use super::manifest::{Manifest, sections_in, spans_of, user_key_at};
use super::predecessors::{Predecessors, Serving};
use super::reader::{Reader, first_deadline_ms};
use super::rights::Rights;
use super::shard_requests::RemoteShards;
use crate::eval::catalog::INDEXED_DB;
use crate::eval::stop::Stop;

/// The memory of a key in a set, besides its bytes.
const KEY_BYTES: usize = 64;
/// A section with so many unread keys has writers, whom a search on the loop would hold up. So the search announces more work than a read
/// may do there, and goes to another thread at once.
const BUSY_KEYS: u64 = 8;
const BUSY_WORK: u64 = 2 << 20;

type Keys = BTreeSet<Vec<u8>>;

/// How a search deals with other ranges.
#[derive(Clone, Copy)]
pub(super) enum Role<'a> {
    /// It reads the documents of remote ranges.
    Fetches,
    /// It asks remote ranges about the command with these arguments.
    Asks(&'a [Bytes]),
    /// It answers a shard request.
    Answers(&'a Share),
}

/// The part of an index that a shard request is about.
pub(super) struct Share {
    pub(super) span: Range<Bytes>,
    pub(super) left_out: Keys,
    /// The counts of the whole index, if the shard request has them.
    pub(super) sums: Option<CorpusStatistics>,
    /// Otherwise this gets the counts of the share.
    pub(super) counts: Cell<CorpusStatistics>,
    /// Whether the shard request demands ties in the order of their keys.
    pub(super) ties_by_key: bool,
}

/// Documents that no segment answers for.
pub(super) enum Unindexed {
    Keys(Keys),
    /// All in a span of data keys.
    Span(Range<Bytes>),
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct Contents {
    pub(super) segments: Vec<Segment>,
    /// In the order of their keys.
    pub(super) unindexed: Vec<Unindexed>,
    /// How many of these keys are in journals.
    pub(super) journaled: usize,
    /// The ranges that answer for all other documents.
    pub(super) remote_shards: RemoteShards,
}

impl Contents {
    pub(super) fn open(reader: &Reader<'_, '_>, rights: &Rights<'_>, role: Role<'_>) -> Result<Contents, Error> {
        let (id, restriction) = (reader.index.fingerprint(), rights.restriction(reader.index));
        let predecessors = Predecessors::new(reader, rights.command);
        let mut opening = Opening {
            reader,
            rights,
            restriction,
            id,
            predecessors,
            contents: Contents::default(),
            next_deadline: None,
        };
        spans_of(reader.index).try_for_each(|span| match role {
            Role::Fetches => opening.add_span(span, false),
            Role::Asks(_) => opening.add_span(span, true),
            Role::Answers(share) => {
                let own = overlap(&span, &share.span);
                let left_out = share.left_out.iter().filter(|name| own.contains(&key::encode(INDEXED_DB, name)));
                opening.add_sections(own.clone(), left_out.cloned().collect())
            }
        })?;
        // The result holds only until this key expires. A transaction learns that from the heads that it reads.
        if let Some((_, key)) = opening.next_deadline {
            reader.or_stop(reader.evaluation.is_present(&key))?;
        }
        Ok(opening.contents)
    }
}

struct Opening<'a, 'e> {
    reader: &'a Reader<'a, 'e>,
    rights: &'a Rights<'a>,
    restriction: Option<Vec<u8>>,
    id: IndexId,
    predecessors: Predecessors<'a, 'e>,
    contents: Contents,
    /// The first deadline of a visible row, with its key.
    next_deadline: Option<(u64, Vec<u8>)>,
}

impl Opening<'_, '_> {
    fn add_span(&mut self, Range { mut start, end }: Range<Bytes>, asks: bool) -> Result<(), Error> {
        let (reader, view, mut changed) = (self.reader, self.reader.evaluation.view, Keys::new());
        let mut note = |record: &[u8]| changed.extend(key::decode(record).map(|decoded| decoded.key));
        if !reader.or_stop(view.read_indexed(&start..&end, &mut note))? {
            self.contents.unindexed.push(Unindexed::Span(start..end));
            return Ok(());
        }
        for range in view.remote().map(|remote| remote.spans(&start..&end)).unwrap_or_default() {
            let theirs = overlap(&range, &(start.clone()..end.clone()));
            self.add_sections(start..theirs.start.clone(), take_below(&mut changed, &theirs.start))?;
            start = theirs.end.clone();
            let keys = take_below(&mut changed, &start);
            if asks {
                self.contents.remote_shards.entry(range.start).or_default().extend(keys.iter().cloned());
            }
            self.contents.unindexed.push(if asks { Unindexed::Keys(keys) } else { Unindexed::Span(theirs) });
        }
        self.add_sections(start..end, changed)
    }

    /// Adds a span whose records are on this node.
    fn add_sections(&mut self, Range { mut start, end }: Range<Bytes>, mut changed: Keys) -> Result<(), Error> {
        let (reader, view) = (self.reader, self.reader.evaluation.view);
        while start < end {
            let section = SectionId { index: self.id, anchor: start };
            let (filled, next) = match reader.or_stop(self.find_serving(&section, &end))? {
                Some(Serving { section, mut manifest, outdated, reads_marked_keys }) => {
                    let next = manifest.end.clone().min(end.clone());
                    manifest.clip(&next);
                    let filled = manifest.filled.clone();
                    let mut keys = take_below(&mut changed, &filled);
                    keys.extend(outdated);
                    self.add_section(&section, manifest, keys, reads_marked_keys)?;
                    (filled, next)
                }
                None => {
                    let later = reader.or_stop(sections_in(view, &section.anchor..&end))?;
                    let next = later.into_iter().find(|it| it.index == self.id && it.anchor > section.anchor);
                    (section.anchor, next.map_or(end.clone(), |next| next.anchor))
                }
            };
            if filled < next {
                take_below(&mut changed, &next);
                self.contents.unindexed.push(Unindexed::Span(filled..next.clone()));
            }
            start = next;
        }
        Ok(())
    }

    /// The index's own section if it is filled, or else a predecessor with the same anchor, or else the own one as far as it is filled.
    fn find_serving(&mut self, section: &SectionId, end: &Bytes) -> Result<Option<Serving>, Stop> {
        let own = Manifest::get(self.reader.evaluation.view, section)?.filter(|it| it.end > section.anchor);
        if own.as_ref().is_none_or(|it| it.filled < it.end)
            && let Some(predecessor) = self.predecessors.find(&section.anchor..end)?
        {
            return Ok(Some(predecessor));
        }
        Ok(own.map(|manifest| Serving {
            section: section.clone(),
            manifest,
            outdated: Vec::new(),
            reads_marked_keys: false,
        }))
    }

    /// `keys` are those that the view has changed, and others whose rows do not hold. See [`Serving::reads_marked_keys`].
    fn add_section(
        &mut self,
        section: &SectionId,
        manifest: Manifest,
        mut keys: Keys,
        reads_marked_keys: bool,
    ) -> Result<(), Error> {
        let (reader, mut new_heads) = (self.reader, Keys::new());
        self.contents.journaled += reader.or_stop(self.read_journal(section, &manifest, &mut keys, &mut new_heads))?;
        if reads_marked_keys {
            keys.append(&mut new_heads);
        }
        let (mut uncertain, mut later, end) = (Vec::new(), LaterVersions::default(), manifest.hidden_from());
        for mut segment in reader.open(section, manifest.head_segments, end.clone())? {
            segment.mark_keys_deleted(new_heads.iter().map(Vec::as_slice), reader)?;
            self.hide_rows(&mut segment, &keys, &mut uncertain)?;
            later.segments.extend(Some(segment).filter(|segment| !segment.is_empty()));
        }
        for key in new_heads.into_iter().filter(|key| !keys.contains(key)) {
            let Some(head) = reader.or_stop(reader.head(&key))? else { continue };
            if first_deadline_ms(&head).is_some_and(|deadline_ms| deadline_ms <= reader.evaluation.time_ms()) {
                uncertain.push(key);
            } else {
                later.recent.insert(key, head.version);
            }
        }
        let later = Arc::new(later);
        keys.extend(uncertain.drain(..));
        for mut segment in reader.open(section, manifest.segments, end)? {
            self.hide_rows(&mut segment, &keys, &mut uncertain)?;
            segment.set_later_versions(later.clone());
            self.contents.segments.extend(Some(segment).filter(|segment| !segment.is_empty()));
        }
        keys.extend(uncertain);
        self.contents.unindexed.push(Unindexed::Keys(keys));
        Ok(())
    }

    /// Hides the rows of `keys`, forbidden rows, and rows whose documents must be read instead. The keys of the last go to `uncertain`.
    fn hide_rows(&mut self, segment: &mut Segment, keys: &Keys, uncertain: &mut Vec<Vec<u8>>) -> Result<(), Error> {
        let Opening { reader, rights, .. } = *self;
        segment.mark_keys_deleted(keys.iter().map(Vec::as_slice), reader)?;
        if let Some(restriction) = &self.restriction {
            segment.hide_forbidden_rows(restriction, |key| rights.may_read(key), reader)?;
        }
        let keep = |key: &[u8]| reader.hold(KEY_BYTES + key.len()).map(|()| uncertain.push(key.to_vec()));
        let next = segment.hide_oversized_and_expired_rows(reader.evaluation.time_ms(), keep, reader)?;
        self.next_deadline = self.next_deadline.take().into_iter().chain(next).min();
        Ok(())
    }

    /// Adds the keys in the unread part of a journal that the user may read to one of two sets. Returns how many are new in `keys`.
    fn read_journal(
        &self,
        section: &SectionId,
        manifest: &Manifest,
        keys: &mut Keys,
        new_heads: &mut Keys,
    ) -> Result<usize, Stop> {
        let (Opening { reader, rights, .. }, before) = (self, keys.len());
        let tail = Tail::get(reader.evaluation.view, section)?;
        let unread = tail.keys_from(manifest.unread);
        if unread >= BUSY_KEYS {
            reader.evaluation.context.meter.expect(BUSY_WORK)?;
        }
        if unread > 0 {
            JournalReads::of(section, &reader.evaluation.context.state.segments).add(unread);
        }
        tail.read(reader.evaluation.view, section, manifest.unread, &manifest.filled, |key, outdated| {
            let set = match outdated {
                Outdated::Document => &mut *keys,
                Outdated::Head => &mut *new_heads,
            };
            let bytes = KEY_BYTES + key.len();
            if rights.may_read(&key) && set.insert(key) {
                reader.conclude(reader.hold(bytes))?;
            }
            Ok::<_, Stop>(ControlFlow::Continue(()))
        })?;
        Ok(keys.len() - before)
    }
}

fn overlap(one: &Range<Bytes>, other: &Range<Bytes>) -> Range<Bytes> {
    (&one.start).max(&other.start).clone()..(&one.end).min(&other.end).clone()
}

/// Removes and returns the keys below a bound.
fn take_below(keys: &mut Keys, bound: &[u8]) -> Keys {
    let rest = keys.first().and_then(|_| user_key_at(bound)).map(|first| keys.split_off(&first));
    std::mem::replace(keys, rest.unwrap_or_default())
}
