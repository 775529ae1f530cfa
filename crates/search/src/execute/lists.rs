//! Approximate vector search for KNN and VECTOR_RANGE. This module chooses between two plans, brute force and a scan of the IVF (inverted
//! file) lists, and runs the IVF scan.
//!
//! Both plans start with a bitmap of the rows that pass the query's filter. Brute force compares the query with the 8-bit quantized vector
//! of each such row, and misses no match. The IVF index clusters the vectors into one list per centroid. A scan reads only the lists
//! nearest to the query and checks their entries against the bitmap, so it may miss matches.

use dstore_vectors::{
    Candidate, CoarseQuantizer, DistanceEstimator, IvfScan, ListId, SearchGoal, block_bytes, code_bytes,
    refinement_bytes,
};
use roaring::RoaringBitmap;

use crate::budget::{Budget, ScopedBudget};
use crate::collector::partial_result::VectorSearchStats;
use crate::documents::Documents;
use crate::error::Error;
use crate::query::{VectorClause, VectorFilterPolicy};
use crate::segment::{IvfGroup, Segment};

/// A vector search uses brute force if the query's filter leaves so few documents that the IVF index would be no faster. The threshold is
/// `BRUTE_FORCE_BASE_ROWS + BRUTE_FORCE_ROWS_PER_NEIGHBOUR * max(K, EF_RUNTIME)`.
const BRUTE_FORCE_BASE_ROWS: u64 = 2_000;
const BRUTE_FORCE_ROWS_PER_NEIGHBOUR: u64 = 8;
/// A KNN scan gives way to brute force once its lists have failed to rank one in this many of the matching rows. Brute force takes much
/// less time for a row than a scan takes for a tie.
const ROWS_PER_TIE_MIN: u64 = 8;
/// The assumed length of an IVF list, in blocks of 16 vectors. It is used to estimate the cost of a vector search.
const TYPICAL_BLOCKS_PER_IVF_LIST: usize = 7;
/// The assumed size of the CPU cache. If the IVF lists together are larger than this, the estimated cost of scanning them is multiplied by
/// `CPU_CACHE_MISS_COST_FACTOR`.
const PROCESSOR_CACHE_BYTES: usize = 16 << 20;
const CPU_CACHE_MISS_COST_FACTOR: usize = 3;
/// To improve recall, an IVF scan allows this many more standard deviations of error in its distance estimates if the segments also store
/// 2-bit quantized vectors. The extra candidates are cheap, because the 2-bit vectors rule out most of them before their documents are
/// loaded.
const EXTRA_IVF_MARGIN_STDDEVS: f32 = 0.8;
/// The CPU cost, in budget units per byte, of estimating a distance from a 2-bit quantized vector. This computation uses no SIMD.
const TWO_BIT_ESTIMATE_BYTE_COST: usize = 2;
/// The CPU cost, in budget units per element, of preparing the query for a centre.
const CENTRE_ELEMENT_COST: usize = 10;

/// The result of an IVF scan.
enum Scanned {
    /// The candidates, with bounds from the lists.
    Ranked(Vec<Candidate>),
    /// The candidates, which are too close together for the lists. Their 8-bit codes give better bounds.
    Tied(Vec<Candidate>),
    /// Brute force is the better plan: very many entries were tied, or the query has no code relative to a centre.
    Abandoned,
}

/// Searches the segments' IVF indexes for candidate vectors. Does nothing if brute force is the better plan.
///
/// On return, the bitmaps in `segments` hold only the rows that the search did not rank, which the caller must check by brute force. Each
/// candidate's `source` is an index into `segments`. The result's memory is charged to `scope`.
pub(super) fn take_ivf_candidates(
    segments: &mut [(&Segment, &mut RoaringBitmap)],
    (clause, estimator): (&VectorClause, &DistanceEstimator),
    goal: SearchGoal,
    documents: &dyn Documents,
    scope: &dyn Budget,
) -> Result<Vec<Candidate>, Error> {
    let groups = groups_to_scan(segments, clause.field, documents);
    let matches: u64 = groups.chunk_by(|a, b| a.0 == b.0).map(|own| segments[own[0].0].1.len()).sum();
    let wanted = match goal {
        SearchGoal::Nearest { count, effort } => count.max(effort) as u64,
        SearchGoal::Within { .. } => 0,
    };
    let are_few = matches.saturating_sub(BRUTE_FORCE_BASE_ROWS) / BRUTE_FORCE_ROWS_PER_NEIGHBOUR <= wanted;
    let plan =
        clause.plan.unwrap_or(if are_few { VectorFilterPolicy::BruteForce } else { VectorFilterPolicy::IvfScan });
    if plan == VectorFilterPolicy::BruteForce || groups.is_empty() || !estimator.can_bound_distances() {
        return Ok(Vec::new());
    }
    let mut unquantized_rows = vec![None; segments.len()];
    for (at, group) in &groups {
        let found = group.unquantized_rows()? & &*segments[*at].1;
        *segments[*at].1 -= &found;
        *unquantized_rows[*at].get_or_insert_with(RoaringBitmap::new) |= found;
    }
    let (mut candidates, are_ranked) = match scan_ivf_indexes(&groups, segments, clause, goal, matches, documents)? {
        Scanned::Ranked(candidates) => (candidates, true),
        Scanned::Tied(candidates) => (candidates, false),
        Scanned::Abandoned => {
            for ((_, rows), unquantized_rows) in segments.iter_mut().zip(unquantized_rows) {
                **rows |= unquantized_rows.unwrap_or_default();
            }
            return Ok(Vec::new());
        }
    };
    scope.hold(size_of_val(&candidates[..]))?;
    for candidate in &mut candidates {
        candidate.source = groups[candidate.source as usize].0 as u32;
    }
    for ((_, rows), unquantized_rows) in segments.iter_mut().zip(unquantized_rows) {
        if let Some(unquantized_rows) = unquantized_rows {
            **rows = unquantized_rows;
        }
    }
    if !are_ranked {
        for candidate in candidates.drain(..) {
            segments[candidate.source as usize].1.insert(candidate.id);
        }
    }
    Ok(candidates)
}

/// The IVF indexes of a field, each with the position of its segment.
fn groups_to_scan<'a>(
    segments: &[(&'a Segment, &mut RoaringBitmap)],
    field: usize,
    documents: &'a dyn Documents,
) -> Vec<(usize, IvfGroup<'a>)> {
    let mut groups = Vec::new();
    for (at, &(segment, _)) in segments.iter().enumerate() {
        groups.extend(segment.ivf_groups(field, documents).map(|group| (at, group)));
    }
    // The entries of a small dense segment would all tie, and make the scan give up on the centred segments too.
    let centred = Vec::from_iter(groups.iter().filter(|(_, group)| group.has_centre()).map(|(at, _)| *at));
    if !centred.is_empty() {
        groups.retain(|(at, _)| centred.contains(at) || !segments[*at].0.is_small_and_dense(field));
    }
    groups
}

/// Runs one scan over several IVF indexes (`groups`). Each is paired with the position of its segment in `segments`. `matches` is the
/// number of rows in these segments that pass the filter.
fn scan_ivf_indexes(
    groups: &[(usize, IvfGroup<'_>)],
    segments: &[(&Segment, &mut RoaringBitmap)],
    clause: &VectorClause,
    mut goal: SearchGoal,
    matches: u64,
    documents: &dyn Documents,
) -> Result<Scanned, Error> {
    let numbers = clause.origin.to_f64s();
    let (lists, blocks) = scale_effort_to_segments(groups, &mut goal);
    // Charge the expected CPU cost up front, so that an expensive search moves to a background thread before it blocks the event loop.
    let block_bytes = block_bytes(numbers.len());
    let slowness = if lists * TYPICAL_BLOCKS_PER_IVF_LIST * block_bytes > PROCESSOR_CACHE_BYTES {
        CPU_CACHE_MISS_COST_FACTOR
    } else {
        1
    };
    let mut prepaid = slowness * IvfScan::cost_of_scanning(blocks * block_bytes);
    documents.spend(
        prepaid + slowness * IvfScan::cost_of_scanning(lists * code_bytes(numbers.len()) / 3) + 10 * numbers.len(),
    )?;
    let (mut scan, scope, mut held_bytes) =
        (IvfScan::new(&numbers, clause.origin.metric(), goal), ScopedBudget::new(documents), 0);
    let is_knn = matches!(goal, SearchGoal::Nearest { .. });
    let refines = is_knn && groups.iter().all(|(_, group)| group.has_second_quantization_bits());
    if refines {
        scan.widen_confidence_margin(EXTRA_IVF_MARGIN_STDDEVS);
    }
    if !set_centres(&mut scan, groups, &scope)? {
        return Ok(Scanned::Abandoned);
    }
    let centroids = groups.iter().map(|(_, group)| group.read_centroids_and_index()).collect::<Result<Vec<_>, _>>()?;
    let mut quantizer = CoarseQuantizer::default();
    for (centroids, centroid_index) in &centroids {
        scope.hold(centroids.len() + centroid_index.len())?;
        quantizer.add_centroids(&mut scan, centroids, centroid_index);
    }
    let opened = groups.iter().map(|(_, group)| group.open_lists()).collect::<Result<Vec<_>, _>>()?;
    let (mut work, mut following) = (VectorSearchStats::default(), None);
    let read = |list: ListId| opened[list.source as usize].get(list.number).map(|chunk| (list, chunk));
    while let Some(next) = quantizer.next_list(&mut scan) {
        let (_, list) = following.filter(|(id, _)| *id == next).map_or_else(|| read(next), Ok)?;
        following = scan.peek_list().map(read).transpose()?;
        let rows = &segments[groups[next.source as usize].0].1;
        scan.read_and_prefetch(&list, following.as_ref().map_or(&[], |(_, chunk)| chunk), &mut |row| {
            rows.contains(row)
        });
        let (cost, grown) = (slowness * IvfScan::cost_of_scanning(list.len()), scan.heap_bytes() - held_bytes);
        documents.spend(cost.saturating_sub(prepaid) + grown)?;
        scope.hold(grown)?;
        prepaid = prepaid.saturating_sub(cost);
        held_bytes += grown;
        work.lists += 1;
        if is_knn && scan.unranked_ties() as u64 * ROWS_PER_TIE_MIN > matches {
            documents.note(work);
            return Ok(Scanned::Abandoned);
        }
    }
    documents.note(work);
    if let Some(tied) = scan.candidates_if_tied() {
        return Ok(Scanned::Tied(tied));
    } else if !refines {
        return Ok(Scanned::Ranked(scan.into_candidates()));
    }
    let refined = scan.into_refined_candidates(|list| {
        documents.spend(TWO_BIT_ESTIMATE_BYTE_COST * refinement_bytes(numbers.len()))?;
        groups[list.source as usize].1.read_refinements(list.number)
    })?;
    Ok(Scanned::Ranked(refined))
}

/// Prepares the scan for the groups that hold residuals. Returns false if it cannot rank one of them.
fn set_centres(scan: &mut IvfScan, groups: &[(usize, IvfGroup<'_>)], scope: &dyn Budget) -> Result<bool, Error> {
    for (source, (_, group)) in (0..).zip(groups) {
        let Some(centre) = group.read_centre()? else { continue };
        scope.spend(CENTRE_ELEMENT_COST * centre.len())?;
        scope.hold(size_of_val(&centre[..]))?;
        if !scan.set_centre(source, &centre) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Adapts the effort of a KNN `goal` to the segments. Returns the number of IVF lists, and of the blocks that a scan is expected to read.
fn scale_effort_to_segments(groups: &[(usize, IvfGroup<'_>)], goal: &mut SearchGoal) -> (usize, usize) {
    let sizes =
        groups.chunk_by(|a, b| a.0 == b.0).map(|own| own.iter().map(|(_, group)| group.list_count()).sum::<usize>());
    let lists: usize = sizes.clone().sum();
    let mut blocks = 0;
    if let SearchGoal::Nearest { count, effort } = goal {
        // With several segments, probe more IVF lists for the same recall: each segment is clustered separately, so the clusters are
        // coarser.
        let overlap = lists as f64 / sizes.fold(1, usize::max) as f64;
        *effort = (*effort as f64 * overlap.sqrt().sqrt()).round() as usize;
        blocks =
            effort.saturating_mul(3 * lists.isqrt()).saturating_add(*count).min(TYPICAL_BLOCKS_PER_IVF_LIST * lists);
    }
    (lists, blocks)
}
