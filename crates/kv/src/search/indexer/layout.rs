//! Which sections a range should have: a chain for each prefix of each index, and before a split one more that begins at the cut.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use dstore_search::{IndexDefinition, SegmentCache};
use dstore_storage::Direction;
use dstore_storage::layout::index::{IndexId, SectionId};
use dstore_storage::layout::library::catalog::{INDEX, SPAN};

use super::sections::Sections;
use crate::eval::context::RangeState;
use crate::eval::error::ViewError;
use crate::eval::view::View;
use crate::search::manifest::{Manifest, sections_in, spans_of};
use crate::search::predecessors::former_definition;

/// Each merge of ranges makes a chain longer, and each section costs a search some lookups. In a longer chain, two sections become one.
const CHAIN_SECTIONS_MAX: usize = 3;

/// The definitions of the indexes that have keys in a range.
#[derive(Debug, Default)]
pub struct Catalog {
    pub(super) current: BTreeMap<IndexId, Arc<IndexDefinition>>,
    /// Earlier definitions whose sections can serve a current one, with the id of that one.
    predecessors: BTreeMap<IndexId, (Arc<IndexDefinition>, IndexId)>,
    /// The cache that the searches of this node use.
    pub(super) cache: SegmentCache,
}

impl Catalog {
    /// Reads those for a span of data keys.
    ///
    /// # Errors
    /// If the view fails.
    pub fn read(view: &dyn View, span: &Range<Bytes>, state: &RangeState) -> Result<Catalog, ViewError> {
        let decode = |stored: &Bytes| IndexDefinition::decode_cached(stored, &state.segments, || Ok(())).ok();
        let mut current = Vec::new();
        view.scan(&SPAN.start[..]..&SPAN.end[..], Direction::Forward, &mut |_, record| {
            let index = record.strip_prefix(&[INDEX]).and_then(|stored| decode(&Bytes::copy_from_slice(stored)));
            current.extend(index.filter(|index| within(index, span).next().is_some()));
            ControlFlow::Continue(())
        })?;
        let sections = if current.is_empty() { Vec::new() } else { sections_in(view, &span.start..&span.end)? };
        let current = BTreeMap::from_iter(current.into_iter().map(|index| (index.fingerprint(), index)));
        let by_name = BTreeMap::from_iter(current.values().map(|index| (index.name(), index)));
        let mut predecessors = BTreeMap::new();
        for section in sections.iter().filter(|it| !current.contains_key(&it.index)) {
            let decode = |stored: &Bytes| Ok::<_, ViewError>(decode(stored));
            if !predecessors.contains_key(&section.index)
                && let Some(old) = former_definition(view, section, decode)?
                && let Some(new) = by_name.get(old.name())
                && new.can_use_segments_of(&old, &state.segments)
            {
                predecessors.insert(section.index, (old, new.fingerprint()));
            }
        }
        Ok(Catalog { current, predecessors, cache: state.segments.clone() })
    }

    /// The definition of the sections with this id, if searches may use them.
    pub(super) fn definition(&self, id: &IndexId) -> Option<&Arc<IndexDefinition>> {
        self.current.get(id).or_else(|| self.predecessors.get(id).map(|(definition, _)| definition))
    }

    /// Whether a section is a filled predecessor, and the sections that replace it are not filled yet.
    fn still_needs(&self, id: &SectionId, manifest: &Manifest, sections: &Sections) -> bool {
        let Some((_, successor)) = self.predecessors.get(&id.index) else { return false };
        let mut successors = sections
            .all
            .iter()
            .filter(|it| it.id.index == *successor && it.id.anchor < manifest.end && id.anchor < it.manifest.end)
            .peekable();
        manifest.filled >= manifest.end
            && (successors.peek().is_none() || successors.any(|it| it.manifest.filled < it.manifest.end))
    }
}

fn within(index: &IndexDefinition, range: &Range<Bytes>) -> impl Iterator<Item = Range<Bytes>> {
    spans_of(index)
        .map(|span| span.start.max(range.start.clone())..span.end.min(range.end.clone()))
        .filter(|span| !span.is_empty())
}

/// The next changes on the way to the right sections.
#[derive(Default)]
pub(super) struct Layout {
    /// New sections, and those with other bounds.
    pub(super) changed: Vec<(SectionId, Manifest)>,
}

impl Layout {
    /// A section that is not needed loses all its keys. The indexer then removes it.
    pub(super) fn plan(sections: &Sections, catalog: &Catalog, split_key: Option<&Bytes>) -> Layout {
        let mut unused = BTreeMap::from_iter(sections.all.iter().map(|it| (&it.id, &it.manifest)));
        unused.retain(|id, manifest| manifest.end > id.anchor);
        let mut layout = Layout::default();
        for (&index, definition) in &catalog.current {
            let name = definition.name();
            for Range { start, end } in within(definition, &sections.span) {
                let (mut next, end, mut chain) =
                    (SectionId { index, anchor: start }, SectionId { index, anchor: end }, Vec::new());
                while next < end {
                    let found = unused.remove_entry(&next);
                    chain.extend(found);
                    next.anchor = found.map(|(_, manifest)| manifest.end.clone()).unwrap_or_else(|| {
                        let later = unused.range::<&SectionId, _>(&next..&end).next().map_or(&end, |(id, _)| id);
                        layout.create(sections, &next, &later.anchor, name);
                        later.anchor.clone()
                    });
                }
                let Some(split_key) = split_key else {
                    layout.shorten(&chain);
                    continue;
                };
                if let Some((_, divided)) =
                    chain.iter().find(|(id, manifest)| id.anchor < split_key && *split_key < manifest.end)
                {
                    let half = SectionId { index, anchor: split_key.clone() };
                    unused.remove(&half);
                    layout.create(sections, &half, &divided.end, name);
                }
            }
        }
        unused.retain(|id, manifest| !catalog.still_needs(id, manifest, sections));
        for (id, mut manifest) in unused.into_iter().map(|(id, manifest)| (id.clone(), manifest.clone())) {
            manifest.clip(&id.anchor);
            layout.changed.push((id, manifest));
        }
        layout
    }

    /// Adds an empty section, unless there is one with this id, perhaps one that is being removed.
    fn create(&mut self, sections: &Sections, id: &SectionId, end: &Bytes, name: &Bytes) {
        if sections.get(id).is_none() {
            let manifest = Manifest {
                filled: id.anchor.clone(),
                end: end.clone(),
                reach: end.clone(),
                index_name: Some(name.clone()),
                ..Manifest::default()
            };
            self.changed.push((id.clone(), manifest));
        }
    }

    /// Lets a section take over the keys of the next one. That serves until the first has indexed them too.
    fn shorten(&mut self, chain: &[(&SectionId, &Manifest)]) {
        if !chain.iter().all(|(_, manifest)| manifest.is_filled()) {
            return;
        }
        if let Some(&(id, grown)) = chain.iter().find(|(_, manifest)| manifest.reach > manifest.end) {
            self.changed.push((id.clone(), Manifest { end: grown.reach.clone(), ..grown.clone() }));
        } else if chain.len() > CHAIN_SECTIONS_MAX
            && let Some(&[(id, left), (_, right)]) = chain.windows(2).min_by_key(|pair| pair[1].1.bytes())
        {
            self.changed.push((id.clone(), Manifest { reach: right.end.clone(), ..left.clone() }));
        }
    }
}
