//! [`cluster_codes`]: deterministic hierarchical k-means over codes (8-bit quantized vectors), with the Euclidean distance.
//!
//! Plain k-means is too slow, because it compares every vector with every centroid. This module splits the vectors into a few clusters, and
//! splits each of those recursively. An early split can separate a vector from its nearest centroid, so the vectors are then reassigned
//! among neighbouring clusters. Each vector costs about 280 comparisons in all.

use fearless_simd::{Level, Simd, dispatch};

use crate::codes::{Code, WideCode};
use crate::metric::Metric;

/// The maximum number of subclusters into which hierarchical k-means splits one cluster.
const KMEANS_BRANCHING_FACTOR_MAX: usize = 24;
/// The number of k-means iterations used to split one cluster. They run on a sample of `TRAINING_CODES_PER_CENTROID` vectors per centroid.
const TRAINING_ROUNDS: usize = 4;
const TRAINING_CODES_PER_CENTROID: usize = 32;
/// The maximum depth of recursive k-means splitting. Vectors that still share an oversized cluster at this depth are nearly identical, so
/// the cluster is simply cut into equal parts.
const KMEANS_RECURSION_DEPTH_MAX: usize = 6;
/// The number of rounds in which vectors are reassigned between clusters. In each round, a vector may move to one of the
/// `NEARBY_CLUSTERS_MAX` clusters nearest to its current cluster.
const REASSIGNMENT_ROUNDS: usize = 4;
const NEARBY_CLUSTERS_MAX: usize = 48;
/// Squared distances that differ by less than this fraction of the squared norm count as equal: the difference is rounding noise.
const DISTANCE_TIE_TOLERANCE: f64 = 1e-6;

/// A k-means cluster: its centroid and its members.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// The centroid, quantized to 8 bits. Its [`quantization_error`](crate::quantization_error) is the members' RMS distance from the
    /// centroid.
    pub centroid: Vec<u8>,
    /// The members' indices in the input, ascending. Never empty.
    pub members: Vec<u32>,
}

/// Deterministically groups 8-bit quantized vectors into clusters of about `size` members. All vectors must have the same length and a
/// finite quantization error.
///
/// The running time has a term quadratic in the number of clusters, which should stay within a few thousand.
pub fn cluster_codes(codes: &[&[u8]], size: usize) -> Vec<Cluster> {
    let mut clusters = Vec::new();
    split_cluster_recursively(codes, Vec::from_iter(0..codes.len() as u32), size.max(1), 0, &mut clusters);
    for _ in 0..REASSIGNMENT_ROUNDS {
        clusters = reassign_to_neighbours(codes, &clusters);
    }
    clusters
}

/// The index of the centroid nearest to `code`. The first wins a tie. Returns 0 if `centroids` is empty.
pub fn nearest_centroid(code: &[u8], centroids: &[&[u8]]) -> usize {
    let centroids = Vec::from_iter(centroids.iter().map(|centroid| Code::new(centroid)));
    dispatch!(Level::new(), simd => nearest_centroid_simd(simd, &mut WideCode::default(), code, &centroids))
}

#[inline(always)]
fn nearest_centroid_simd<S: Simd>(simd: S, scratch: &mut WideCode, code: &[u8], centroids: &[Code<'_>]) -> usize {
    scratch.decode_from(code);
    let (mut best, mut threshold) = (0, f64::INFINITY);
    for (at, &centroid) in centroids.iter().enumerate() {
        let distance = scratch.squared_distance(simd, centroid);
        if distance < threshold {
            best = at;
            threshold = distance - DISTANCE_TIE_TOLERANCE * scratch.norm * scratch.norm;
        }
    }
    best
}

/// Partitions `members` by their nearest centroid.
fn assign_to_centroids<'c>(
    codes: &[&[u8]],
    members: &[u32],
    centroids: impl Iterator<Item = &'c Cluster>,
) -> Vec<Vec<u32>> {
    let centroids = Vec::from_iter(centroids.map(|cluster| Code::new(&cluster.centroid)));
    let (mut parts, mut scratch) = (vec![Vec::new(); centroids.len()], WideCode::default());
    for &member in members {
        parts[dispatch!(Level::new(), simd => nearest_centroid_simd(simd, &mut scratch, codes[member as usize], &centroids))]
            .push(member);
    }
    parts
}

/// Builds the cluster of `members` by computing their centroid. `None` if there are no members.
pub(crate) fn build_cluster(codes: &[&[u8]], members: Vec<u32>) -> Option<Cluster> {
    let dimensions = Code::new(codes[*members.first()? as usize]).elements.len();
    let (mut mean, mut squares, share) = (vec![0.0; dimensions], 0.0, (members.len() as f64).recip());
    for &member in &members {
        let code = Code::new(codes[member as usize]);
        dispatch!(Level::new(), _simd => code.add_scaled_to(&mut mean, share));
        squares += code.norm * code.norm * share;
    }
    let (mean, mut centroid) = (Vec::from_iter(mean.into_iter().map(f64::from)), Vec::new());
    let error = (squares - crate::kernels::deterministic_zip_sum(&mean, &mean, |a, b| a * b)).max(0.0).sqrt();
    WideCode { error, ..WideCode::quantize(&mean, Metric::L2, i8::MAX.into()) }.encode_into(&mut centroid);
    Some(Cluster { centroid, members })
}

/// A stratified sample: one member from each of `count` equal chunks. The offset within the chunk varies, since data may be periodic.
fn stratified_sample(members: &[u32], count: usize) -> Vec<u32> {
    let count = count.min(members.len());
    Vec::from_iter((0..count).map(|run| {
        let (start, end) = (run * members.len() / count, (run + 1) * members.len() / count);
        members[start + ((run as u32).wrapping_mul(0x9E37_79B9) >> 8) as usize % (end - start)]
    }))
}

fn split_cluster_recursively(codes: &[&[u8]], members: Vec<u32>, size: usize, depth: usize, out: &mut Vec<Cluster>) {
    let parts = ((members.len() + size / 2) / size).max(1);
    if parts == 1 || depth == KMEANS_RECURSION_DEPTH_MAX {
        let runs = members.chunks(members.len().div_ceil(parts).max(1));
        return out.extend(runs.filter_map(|run| build_cluster(codes, run.to_vec())));
    }
    let branches =
        if parts <= KMEANS_BRANCHING_FACTOR_MAX { parts } else { parts.isqrt().min(KMEANS_BRANCHING_FACTOR_MAX) };
    let training = stratified_sample(&members, TRAINING_CODES_PER_CENTROID * branches);
    let mut clusters = Vec::from_iter(
        stratified_sample(&training, branches).into_iter().filter_map(|seed| build_cluster(codes, vec![seed])),
    );
    for _ in 0..TRAINING_ROUNDS {
        clusters = assign_to_centroids(codes, &training, clusters.iter())
            .into_iter()
            .filter_map(|part| build_cluster(codes, part))
            .collect();
    }
    for part in assign_to_centroids(codes, &members, clusters.iter()) {
        split_cluster_recursively(codes, part, size, depth + 1, out);
    }
}

fn reassign_to_neighbours(codes: &[&[u8]], clusters: &[Cluster]) -> Vec<Cluster> {
    let (mut parts, mut centroid) = (vec![Vec::new(); clusters.len()], WideCode::default());
    for (own, cluster) in clusters.iter().enumerate() {
        centroid.decode_from(&cluster.centroid);
        let mut around = Vec::from_iter(clusters.iter().enumerate().map(|(at, other)| {
            let distance = dispatch!(Level::new(), simd => centroid.squared_distance(simd, Code::new(&other.centroid)));
            // Sort this cluster first, so that a vector stays in it on a tie. A non-negative float's bits sort in numeric order.
            (if at == own { 0 } else { distance.abs().to_bits() + 1 }, at)
        }));
        if around.len() > NEARBY_CLUSTERS_MAX {
            around.select_nth_unstable(NEARBY_CLUSTERS_MAX);
            around.truncate(NEARBY_CLUSTERS_MAX);
        }
        around.sort_unstable();
        let moved = assign_to_centroids(codes, &cluster.members, around.iter().map(|&(_, at)| &clusters[at]));
        for (members, (_, at)) in moved.into_iter().zip(around) {
            parts[at].extend(members);
        }
    }
    for part in &mut parts {
        part.sort_unstable();
    }
    parts.into_iter().filter_map(|part| build_cluster(codes, part)).collect()
}
