//! The HNSW graph of a dump. A set has no graph here, but Redis searches only the one that it loads.
//!
//! See Malkov and Yashunin, "Efficient and robust approximate nearest neighbor search using Hierarchical Navigable Small World graphs".
//! Redis requires that links go both ways. So no link is ever removed, and an element that has too many gets no more. Each element is
//! linked to an earlier one, which keeps every layer connected.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use dstore_rdb::{VectorEncoding, VectorSetElement, VectorSetHeader, VectorSetLink};
use xxhash_rust::xxh3::xxh3_64;

use super::embedding::{different_bits, dot};

/// A new element chooses M links in each layer, within these bounds.
const LINKS_MIN: usize = 16;
const LINKS_MAX: usize = 32;
/// An element is full when it has so many times the links that it chose.
const FULL_FACTOR: usize = 4;
/// The nearest elements that are kept as candidates, for each link.
const CANDIDATES_PER_LINK: usize = 6;
/// A search follows the links of at most so many elements, so the time is linear for any data.
const STEPS_MAX: usize = 1024;
/// A layer has this fraction of the elements of the one below.
const LAYER_RATIO: usize = 16;
/// What a distance costs on the meter besides its arithmetic.
const DISTANCE_COST: usize = 32;

/// The links of one element in each of its layers, from the lowest.
pub(super) type Layers = Vec<Vec<VectorSetLink>>;

/// About the memory that the links of one element take.
pub(super) fn element_bytes(header: &VectorSetHeader) -> usize {
    FULL_FACTOR * chosen_links(header) * size_of::<VectorSetLink>()
}

fn chosen_links(header: &VectorSetHeader) -> usize {
    usize::from(header.links).clamp(LINKS_MIN, LINKS_MAX)
}

/// Links all elements. `spend` gets the cost of each one, and may end the work.
pub(super) fn build<E>(
    header: &VectorSetHeader,
    elements: &[VectorSetElement],
    spend: impl Fn(usize) -> Result<(), E>,
) -> Result<Vec<Layers>, E> {
    // The order is random, and the upper layers come first. So all earlier elements are in each layer of a new one.
    let mut order = Vec::from_iter(0..elements.len() as u32);
    order.sort_by_cached_key(|id| xxh3_64(&id.to_le_bytes()));
    let mut graph = Graph {
        points: Points::new(header, elements),
        links: chosen_links(header),
        layers: vec![Vec::new(); elements.len()],
        seen_by: vec![0; elements.len()],
        search: 0,
    };
    for (rank, &id) in order.iter().enumerate() {
        let top = (elements.len() / (rank + 1)).ilog(LAYER_RATIO) as usize;
        graph.layers[id as usize] = vec![Vec::new(); top + 1];
        if rank > 0 {
            graph.insert(id, order[0], order[rank - 1]);
        }
        spend(std::mem::take(&mut graph.points.cost))?;
    }
    Ok(graph.layers)
}

/// An element with its distance from another one. The nearer one is less.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Near {
    /// Of a float that is not negative, so the bits have the same order.
    distance_bits: u32,
    id: u32,
}

/// The vectors, as signed bytes or as bits.
struct Points {
    codes: Vec<u8>,
    code_bytes: usize,
    dim: f32,
    /// One over the length of each vector; none for bits.
    scales: Option<Vec<f32>>,
    /// Work that was not reported yet.
    cost: usize,
}

impl Points {
    fn new(header: &VectorSetHeader, elements: &[VectorSetElement]) -> Points {
        let (dim, has_bits) = (header.dim as usize, header.encoding == VectorEncoding::Bits);
        let code_bytes = if has_bits { 8 * dim.div_ceil(64) } else { dim };
        let mut codes = Vec::with_capacity(code_bytes * elements.len());
        for element in elements {
            if header.encoding == VectorEncoding::Floats {
                let floats = element.vector.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes));
                let range = floats.clone().map(f32::abs).fold(0.0, f32::max);
                codes.extend(floats.map(|float| ((float / range * 127.0).round() as i8).cast_unsigned()));
            } else {
                codes.extend_from_slice(&element.vector);
            }
        }
        let scale = |code| (dot(code, code).max(1) as f32).sqrt().recip();
        let scales = (!has_bits).then(|| codes.chunks(code_bytes).map(scale).collect());
        Points { codes, code_bytes, dim: dim as f32, scales, cost: 0 }
    }

    /// The element `id`, seen from another one.
    fn near(&mut self, from: u32, id: u32) -> Near {
        self.cost += DISTANCE_COST + self.code_bytes / 8;
        let code = |id: u32| &self.codes[id as usize * self.code_bytes..][..self.code_bytes];
        let distance = match &self.scales {
            Some(scales) => 1.0 - dot(code(from), code(id)) as f32 * (scales[from as usize] * scales[id as usize]),
            None => 2.0 * different_bits(code(from), code(id)) as f32 / self.dim,
        };
        Near { distance_bits: distance.clamp(0.0, 2.0).to_bits(), id }
    }
}

struct Graph {
    points: Points,
    /// How many links a new element chooses.
    links: usize,
    layers: Vec<Layers>,
    /// For each element, the number of the last search that has seen it.
    seen_by: Vec<u64>,
    search: u64,
}

impl Graph {
    fn insert(&mut self, id: u32, first: u32, previous: u32) {
        let mut entry = self.points.near(id, first);
        for layer in (0..self.layers[first as usize].len()).rev() {
            let is_member = layer < self.layers[id as usize].len();
            let count = if is_member { CANDIDATES_PER_LINK * self.links } else { CANDIDATES_PER_LINK };
            let mut candidates = self.nearest(id, entry, layer, count);
            entry = candidates[0];
            if !is_member {
                continue;
            }
            candidates.retain(|near| self.layers[near.id as usize][layer].len() < FULL_FACTOR * self.links);
            if candidates.is_empty() {
                candidates.push(self.points.near(id, previous));
            }
            for near in self.choose(candidates) {
                let distance = f32::from_bits(near.distance_bits);
                self.layers[id as usize][layer].push(VectorSetLink { to: near.id, distance });
                self.layers[near.id as usize][layer].push(VectorSetLink { to: id, distance });
            }
        }
    }

    /// Up to `count` elements of a layer, the nearest first (algorithm 2 of the paper).
    fn nearest(&mut self, id: u32, entry: Near, layer: usize, count: usize) -> Vec<Near> {
        self.search += 1;
        self.seen_by[entry.id as usize] = self.search;
        let (mut open, mut best) = (BinaryHeap::from([Reverse(entry)]), BinaryHeap::from([entry]));
        for _ in 0..STEPS_MAX {
            let Some(Reverse(next)) = open.pop().filter(|Reverse(next)| Some(next) <= best.peek()) else { break };
            for link in &self.layers[next.id as usize][layer] {
                if std::mem::replace(&mut self.seen_by[link.to as usize], self.search) == self.search {
                    continue;
                }
                let near = self.points.near(id, link.to);
                if best.len() < count {
                    best.push(near);
                } else if let Some(mut worst) = best.peek_mut().filter(|worst| near < **worst) {
                    *worst = near;
                } else {
                    continue;
                }
                open.push(Reverse(near));
            }
        }
        best.into_sorted_vec()
    }

    /// Prefers candidates in different directions, and fills up with the nearest of the others (algorithm 4).
    fn choose(&mut self, candidates: Vec<Near>) -> Vec<Near> {
        let (mut chosen, mut others) = (Vec::<Near>::new(), Vec::new());
        for candidate in candidates {
            if chosen.len() == self.links {
                break;
            }
            let is_covered = chosen.iter().any(|link| self.points.near(link.id, candidate.id) < candidate);
            if is_covered { others.push(candidate) } else { chosen.push(candidate) }
        }
        chosen.extend(others);
        chosen.truncate(self.links);
        chosen
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn links_are_mutual_bounded_and_reach_every_element_even_among_equal_vectors() {
        let header = VectorSetHeader { dim: 8, encoding: VectorEncoding::Bytes, links: 16, projection: None };
        for different in [1, 3, 600] {
            let elements = Vec::from_iter((0..600_u32).map(|id| {
                let vector = xxh3_64(&(id % different).to_be_bytes()).to_le_bytes().to_vec();
                VectorSetElement { name: Vec::new(), attributes: Vec::new(), vector, norm: 1.0, range: 1.0 }
            }));
            assert_eq!(build(&header, &elements, |cost| if cost > 0 { Err(()) } else { Ok(()) }), Err(()));
            let graph = build::<()>(&header, &elements, |_| Ok(())).unwrap();
            let (mut reached, mut open) = (BTreeSet::from([0]), vec![0]);
            while let Some(id) = open.pop() {
                for (layer, links) in graph[id as usize].iter().enumerate() {
                    assert!(links.len() <= FULL_FACTOR * LINKS_MIN);
                    for link in links {
                        assert_ne!(link.to, id);
                        assert_eq!(graph[link.to as usize][layer].iter().filter(|back| back.to == id).count(), 1);
                    }
                }
                open.extend(graph[id as usize][0].iter().map(|link| link.to).filter(|to| reached.insert(*to)));
            }
            assert_eq!(reached.len(), elements.len());
        }
    }
}
