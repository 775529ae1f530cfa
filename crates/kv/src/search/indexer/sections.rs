//! [`Sections`]: the manifests and tails of a range, in log order. It adds the written keys to their journals.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use dstore_storage::WriteOp;
use dstore_storage::layout::index::{self, SectionId};
use dstore_storage::layout::key;

use crate::eval::error::ViewError;
use crate::eval::view::View;
use crate::search::journal::Tail;
use crate::search::manifest::{Manifest, sections_in};

#[derive(Debug)]
pub(super) struct Section {
    pub(super) id: SectionId,
    pub(super) manifest: Manifest,
    tail: Tail,
    /// When its last documents were taken for a segment.
    pub(super) built_ms: u64,
    /// The place of the section with the highest reach, among this one and those before it.
    widest: usize,
}

impl Section {
    /// The unread keys of its journal.
    pub(super) fn backlog(&self) -> u64 {
        self.tail.keys_from(self.manifest.unread)
    }
}

/// What some effects do to the sections, if they are logged.
#[derive(Debug)]
pub(super) enum Journaled {
    /// By the place of the section.
    Tails(BTreeMap<usize, Tail>),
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
            sections.all.push(Section { id, manifest, tail, built_ms: 0, widest: 0 });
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
    pub(super) fn set(&mut self, id: SectionId, manifest: Option<Manifest>) -> WriteOp {
        let op =
            manifest.as_ref().map_or_else(|| WriteOp::Delete { key: id.manifest_key() }, |manifest| manifest.put(&id));
        match (self.place(&id), manifest) {
            (Ok(at), Some(manifest)) => {
                if std::mem::replace(&mut self.all[at].manifest, manifest).reach == self.all[at].manifest.reach {
                    return op;
                }
            }
            (Ok(at), None) => _ = self.all.remove(at),
            (Err(at), Some(manifest)) => {
                self.all.insert(at, Section { id, manifest, tail: Tail::default(), built_ms: 0, widest: 0 })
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
    pub(super) fn journal(&self, effects: &mut Vec<WriteOp>, mut bytes_left: usize) -> Journaled {
        let (mut tails, mut records, mut last) = (BTreeMap::new(), Vec::new(), None);
        for op in &*effects {
            match op {
                WriteOp::Put { key, .. } | WriteOp::Delete { key } => {
                    let Some(head) = key::head(key).ok().filter(|head| last.replace(*head) != Some(head)) else {
                        continue;
                    };
                    for at in self.around(head) {
                        if bytes_left == 0 {
                            break;
                        }
                        bytes_left = bytes_left.saturating_sub(head.len());
                        let Section { id, tail, .. } = &self.all[at];
                        records.extend(tails.entry(at).or_insert_with(|| tail.clone()).push(head, id));
                    }
                }
                // Other deletions of spans are within one key, and so have no anchor.
                WriteOp::DeleteRange { start, end }
                    if self.all.first().is_some_and(|it| (start..end).contains(&&it.id.anchor)) =>
                {
                    let spans = index::spans(&self.span.start..&self.span.end);
                    effects.extend(spans.map(|Range { start, end }| WriteOp::DeleteRange { start, end }));
                    return Journaled::Emptied;
                }
                WriteOp::DeleteRange { .. } => {}
            }
        }
        effects.extend(records.into_iter().chain(tails.iter().map(|(at, tail)| tail.put(&self.all[*at].id))));
        Journaled::Tails(tails)
    }

    pub(super) fn set_tails(&mut self, tails: BTreeMap<usize, Tail>) {
        tails.into_iter().for_each(|(at, tail)| self.all[at].tail = tail);
    }
}
