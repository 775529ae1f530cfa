//! [`Index`]: finds the elements that may be near a vector, without reading the others.
//!
//! A small set has no index. Otherwise each element is in exactly one [`list`], usually that of the nearest centroid, and the centroids are in
//! a [`tree`]. A command leaves every list with [`LEN_MIN`] to [`LEN_MAX`] elements.

mod centre;
mod codes;
mod division;
mod list;
mod tree;

use std::ops::ControlFlow;

use dstore_vectors::{Candidate, IvfScan, SearchGoal, decode, nearest_centroid};

use self::centre::Centre;
use self::codes::{METRIC, code_of, point};
use self::division::divide;
use self::list::{LEN_MAX, LEN_MIN, List};
use self::tree::{Node, Tree};
use super::Embedding;
use super::elements::Elements;
use crate::eval::stop::Stop;
use crate::types::collection::records::Table;

/// An insertion compares the centroids of so many lists. A search begins with twice as many.
const COMPARED_LISTS: usize = 256;
/// A search compares so many more centroids for each list that it reads. A centroid takes about a fiftieth of a list's time.
const COMPARED_EACH: usize = 16;
/// A search fails if a list is absent, but first [looks ahead](Elements::look_ahead) until so many are.
const ABSENT_LISTS_MAX: usize = 64;
/// The check of a candidate is one lookup, so a search takes more candidates than one that must read documents.
const EXTRA_DEVIATIONS: f32 = 0.7;
/// The distance of two elements is computed in `f32`, and may be less than that of their residuals by about this much.
const DISTANCE_ROUNDING: f32 = 2.0 * f32::EPSILON;

/// Says whether an element may be a candidate, or ends the search.
pub(super) type Admission<'f> = dyn FnMut(u32) -> Result<ControlFlow<(), bool>, Stop> + 'f;

/// See the [module](self).
#[derive(Default)]
pub(super) struct Index {
    tree: Tree,
}

impl Index {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.tree.encode(out);
    }

    pub(super) fn decode(fields: &mut &[u8]) -> Option<Index> {
        Tree::decode(fields).map(|tree| Index { tree })
    }

    /// The levels of centroids; 0 if the set has no index.
    pub(super) fn height(&self) -> u8 {
        self.tree.height()
    }

    fn centre(&self, elements: &Elements<'_>) -> Result<Centre, Stop> {
        if self.tree.has_centre { Centre::read(elements) } else { Ok(Centre::default()) }
    }

    /// Makes the first lists, of the elements `0..=last`.
    fn build(&mut self, elements: &mut Elements<'_>, last: u32) -> Result<(), Stop> {
        let members = Vec::from_iter(0..=last);
        let centre = Centre::choose(elements, &members)?;
        self.tree.has_centre = !centre.is_empty();
        divide(&mut self.tree, elements, &centre, &members)
    }

    /// Adds a stored element.
    pub(super) fn insert(&mut self, elements: &mut Elements<'_>, id: u32) -> Result<(), Stop> {
        if self.height() == 0 {
            // Ids have no gaps, so this id shows that the set has just become too long for one list.
            return if id as usize >= LEN_MAX { self.build(elements, id) } else { Ok(()) };
        }
        let centre = self.centre(elements)?;
        let code = code_of(elements, &centre, id)?;
        let leaves = self.tree.walk(&decode(&code)).next_leaves(elements, COMPARED_LISTS)?;
        let (lists, centroids): (Vec<_>, Vec<_>) = leaves.iter().flat_map(Node::entries).unzip();
        let nearest = nearest_centroid(&code, &centroids);
        let mut list = List::read(elements, lists[nearest])?;
        list.push(elements, centroids[nearest], id, &code);
        if list.len() <= LEN_MAX {
            list.store(elements);
            return Ok(());
        }
        self.tree.detach(elements, list.id())?;
        let members = list.delete(elements);
        divide(&mut self.tree, elements, &centre, &members)
    }

    /// Removes an element. The members of a list that becomes too short go to other lists.
    pub(super) fn remove(&mut self, elements: &mut Elements<'_>, id: u32) -> Result<(), Stop> {
        if self.height() == 0 {
            return Ok(());
        }
        let mut list = List::read(elements, elements.get_id(Table::Places, id)?)?;
        list.remove(elements, id)?;
        if list.len() >= LEN_MIN {
            list.store(elements);
            return Ok(());
        }
        self.tree.detach(elements, list.id())?;
        let members = list.delete(elements);
        if self.height() == 0 && self.tree.has_centre {
            self.tree.has_centre = false;
            Centre::delete(elements);
        }
        for &member in &members {
            elements.remove(Table::Places, member);
            self.insert(elements, member).inspect_err(|_| elements.look_ahead(members.iter().copied()))?;
        }
        Ok(())
    }

    /// The elements that may meet the goal, the most promising first. Their bounds are cosine distances.
    pub(super) fn candidates(
        &self,
        elements: &Elements<'_>,
        origin: &Embedding<'_>,
        goal: SearchGoal,
        admits: &mut Admission<'_>,
    ) -> Result<Vec<Candidate>, Stop> {
        let point = point(origin, elements.settings);
        // Rounding has changed the query's length. That shifts all its cosine distances alike, by more than near neighbours may differ.
        let shift = 1.0 - point.iter().map(|number| number * number).sum::<f64>() as f32;
        let shift = if self.tree.has_centre { shift - 2.0 * DISTANCE_ROUNDING } else { shift };
        let point = self.centre(elements)?.residual(point);
        let (mut scan, mut walk) = (IvfScan::new(&point, METRIC, goal), self.tree.walk(&point));
        scan.widen_confidence_margin(EXTRA_DEVIATIONS);
        // The source of a leaf's centroids is the place of its first list here.
        let (mut lists, mut wanted, mut absent) = (Vec::new(), 2 * COMPARED_LISTS, 0);
        let mut verdict = Ok(ControlFlow::Continue(true));
        while absent < ABSENT_LISTS_MAX && matches!(verdict, Ok(ControlFlow::Continue(_))) {
            for leaf in walk.next_leaves(elements, wanted.saturating_sub(lists.len()))? {
                scan.add_centroids(lists.len() as u32, &leaf.centroids);
                lists.extend(leaf.entries().map(|(id, _)| id));
            }
            wanted += COMPARED_EACH;
            let Some(next) = scan.next_list() else { break };
            let pages = list::pages(elements, lists[(next.source + next.number) as usize])?;
            absent += usize::from(pages.is_empty());
            for (at, page) in pages.iter().enumerate() {
                scan.read_and_prefetch(page, pages.get(at + 1).map_or(&[], |next| next), &mut |id| {
                    if matches!(verdict, Ok(ControlFlow::Continue(_))) {
                        verdict = admits(id);
                    }
                    matches!(verdict, Ok(ControlFlow::Continue(true)))
                });
            }
            elements.records.hold(scan.heap_bytes())?;
        }
        if absent > 0 {
            return Err(elements.corrupt());
        }
        let as_cosine = |candidate: Candidate| Candidate { low: (candidate.low + shift) / 2.0, ..candidate };
        verdict.map(|_| scan.into_candidates().into_iter().map(as_cosine).collect())
    }
}
