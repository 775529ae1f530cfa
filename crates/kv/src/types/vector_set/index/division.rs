//! [`divide`]: makes new lists of a long one, and corrects their borders with the lists around them.
//!
//! New centroids change which centroid is nearest, for the members of the old list and for those of its neighbours. Without moving them, recall
//! would fall with each division. See Xu et al., "SPFresh", SOSP 2023.

use bytes::Bytes;
use dstore_vectors::{IvfScan, SearchGoal, decode, nearest_centroid};

use super::centre::Centre;
use super::codes::{METRIC, code_of, halve, mean};
use super::list::{LEN_MAX, LEN_MIN, List};
use super::tree::{Child, Node, Tree};
use crate::eval::stop::Stop;
use crate::types::vector_set::elements::Elements;

/// Elements move between the new lists and so many others, which are the nearest among so many.
const NEIGHBOURS: usize = 32;
const NEIGHBOUR_CANDIDATES: usize = 2048;
/// With long vectors there are fewer neighbours, since one log entry may rewrite them all: their number times the dimension stays below this.
const NEIGHBOUR_DIMS_MAX: usize = 1 << 17;
/// So many elements of the neighbours are tested for each new list.
const TESTED: usize = 128;
/// No move leaves a list shorter, so that the next VREM does not dissolve it.
const KEPT_MIN: usize = LEN_MIN + 8;

/// A list with its centroid.
struct Cell {
    centroid: Bytes,
    list: List,
}

impl Cell {
    fn read(elements: &Elements<'_>, child: Child) -> Result<Cell, Stop> {
        Ok(Cell { list: List::read(elements, child.id)?, centroid: child.centroid })
    }
}

/// Puts more than [`LEN_MAX`] elements, which are in no list, into new lists and their neighbours. All these end with an allowed length.
pub(super) fn divide(
    tree: &mut Tree,
    elements: &mut Elements<'_>,
    centre: &Centre,
    members: &[u32],
) -> Result<(), Stop> {
    let codes = members.iter().map(|&id| code_of(elements, centre, id)).collect::<Result<Vec<_>, _>>();
    let codes = codes.inspect_err(|_| elements.look_ahead(members.iter().copied()))?;
    let codes = Vec::from_iter(codes.iter().map(Vec::as_slice));
    elements.spend(2 * NEIGHBOURS * IvfScan::cost_of_scanning(codes.len() * elements.settings.dim))?;
    let mut cells = neighbours(tree, elements, &mean(&codes))?;
    let first_new = cells.len();
    let mut homes = Vec::new();
    for part in halve(&codes, KEPT_MIN) {
        homes.extend(part.members.iter().map(|&at| (at as usize, cells.len())));
        let child = tree.attach(elements, part.centroid.into())?;
        cells.push(Cell::read(elements, child)?);
    }
    reassign(&cells, &codes, &mut homes);
    for (at, home) in homes {
        let Cell { centroid, list } = &mut cells[home];
        list.push(elements, centroid, members[at], codes[at]);
    }
    let (neighbours, new) = cells.split_at_mut(first_new);
    for cell in new {
        attract(elements, centre, cell, neighbours)?;
    }
    for cell in cells {
        cell.list.store(elements);
    }
    Ok(())
}

fn neighbours(tree: &Tree, elements: &Elements<'_>, centroid: &[u8]) -> Result<Vec<Cell>, Stop> {
    let mut walk = tree.walk(&decode(centroid));
    let mut lists = Vec::from_iter(walk.next_leaves(elements, NEIGHBOUR_CANDIDATES)?.iter().flat_map(Node::children));
    lists.sort_by_cached_key(|list| walk.rank(&list.centroid));
    lists.truncate(NEIGHBOURS.min(NEIGHBOUR_DIMS_MAX / elements.settings.dim));
    lists.into_iter().map(|list| Cell::read(elements, list)).collect()
}

/// `homes` has the place of each code, with that of its list. Changes the list to the nearest one, where the lengths allow it.
fn reassign(cells: &[Cell], codes: &[&[u8]], homes: &mut [(usize, usize)]) {
    let centroids = Vec::from_iter(cells.iter().map(|cell| &cell.centroid[..]));
    let mut lens = Vec::from_iter(cells.iter().map(|cell| cell.list.len()));
    for &(_, home) in homes.iter() {
        lens[home] += 1;
    }
    for (at, home) in homes {
        let nearest = nearest_centroid(codes[*at], &centroids);
        if lens[*home] > KEPT_MIN
            && lens[nearest] < LEN_MAX
            && prefers(codes[*at], centroids[nearest], centroids[*home])
        {
            lens[*home] -= 1;
            lens[nearest] += 1;
            *home = nearest;
        }
    }
}

/// False for a tie, so that equal vectors stay where they are.
fn prefers(code: &[u8], other_centroid: &[u8], own_centroid: &[u8]) -> bool {
    nearest_centroid(code, &[own_centroid, other_centroid]) == 1
}

/// Moves elements from the neighbours to a new list. Their 1-bit codes tell which are worth reading.
fn attract(elements: &mut Elements<'_>, centre: &Centre, new: &mut Cell, neighbours: &mut [Cell]) -> Result<(), Stop> {
    let mut scan =
        IvfScan::new(&decode(&new.centroid), METRIC, SearchGoal::Nearest { count: TESTED, effort: NEIGHBOURS });
    for (source, neighbour) in (0..).zip(neighbours.iter()) {
        scan.add_centroids(source, &neighbour.centroid);
    }
    while let Some(next) = scan.next_list() {
        scan.scan_ivf_list(neighbours[next.source as usize].list.blocks(), &mut |_| true);
    }
    let mut candidates = scan.into_candidates().into_iter().take(TESTED);
    while let Some(candidate) = candidates.next() {
        let old = &mut neighbours[candidate.source as usize];
        // A list that begins full would be divided again at once.
        if old.list.len() <= KEPT_MIN || new.list.len() >= LEN_MAX - KEPT_MIN {
            continue;
        }
        let code = code_of(elements, centre, candidate.id)
            .inspect_err(|_| elements.look_ahead(candidates.by_ref().map(|next| next.id)))?;
        if prefers(&code, &new.centroid, &old.centroid) {
            old.list.remove(elements, candidate.id)?;
            new.list.push(elements, &new.centroid, candidate.id, &code);
        }
    }
    Ok(())
}
