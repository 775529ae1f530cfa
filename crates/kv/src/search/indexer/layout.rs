//! Which sections a range should have: a chain for each prefix of each index, and before a split one more that begins at the cut.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use dstore_search::IndexDefinition;
use dstore_storage::Direction;
use dstore_storage::layout::index::{IndexId, SectionId};
use dstore_storage::layout::library::catalog::{INDEX, SPAN};

use super::sections::Sections;
use crate::eval::error::ViewError;
use crate::eval::view::View;
use crate::search::manifest::{Manifest, spans_of};

/// Each merge of ranges makes a chain longer, and each section costs a search some lookups. In a longer chain, two sections become one.
const CHAIN_SECTIONS_MAX: usize = 3;

/// The definitions of the indexes that have keys in a range.
#[derive(Debug, Default)]
pub struct Catalog(pub(super) BTreeMap<IndexId, Arc<IndexDefinition>>);

impl Catalog {
    /// Reads those for a span of data keys.
    ///
    /// # Errors
    /// If the view fails.
    pub fn read(view: &dyn View, span: &Range<Bytes>) -> Result<Catalog, ViewError> {
        let mut catalog = Catalog::default();
        view.scan(&SPAN.start[..]..&SPAN.end[..], Direction::Forward, &mut |_, record| {
            let index = record.strip_prefix(&[INDEX]).and_then(|definition| IndexDefinition::decode(definition).ok());
            catalog.0.extend(
                index
                    .filter(|index| within(index, span).next().is_some())
                    .map(|index| (index.fingerprint(), index.into())),
            );
            ControlFlow::Continue(())
        })?;
        Ok(catalog)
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
        for (&index, definition) in &catalog.0 {
            for Range { start, end } in within(definition, &sections.span) {
                let (mut next, end, mut chain) =
                    (SectionId { index, anchor: start }, SectionId { index, anchor: end }, Vec::new());
                while next < end {
                    let found = unused.remove_entry(&next);
                    chain.extend(found);
                    next.anchor = found.map(|(_, manifest)| manifest.end.clone()).unwrap_or_else(|| {
                        let later = unused.range::<&SectionId, _>(&next..&end).next().map_or(&end, |(id, _)| id);
                        layout.create(sections, &next, &later.anchor);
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
                    layout.create(sections, &half, &divided.end);
                }
            }
        }
        for (id, mut manifest) in unused.into_iter().map(|(id, manifest)| (id.clone(), manifest.clone())) {
            manifest.clip(&id.anchor);
            layout.changed.push((id, manifest));
        }
        layout
    }

    /// Adds an empty section, unless there is one with this id, perhaps one that is being removed.
    fn create(&mut self, sections: &Sections, id: &SectionId, end: &Bytes) {
        if sections.get(id).is_none() {
            let manifest =
                Manifest { filled: id.anchor.clone(), end: end.clone(), reach: end.clone(), ..Manifest::default() };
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
