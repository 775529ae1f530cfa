//! The vectors as the index sees them: points with the Euclidean distance, and their 8-bit codes.

use dstore_vectors::{Cluster, Metric, cluster_codes, encode};

use super::centre::Centre;
use crate::eval::stop::Stop;
use crate::types::vector_set::elements::Elements;
use crate::types::vector_set::{Embedding, Settings};

/// Between vectors of length 1, the squared Euclidean distance is twice the cosine distance.
pub(super) const METRIC: Metric = Metric::L2;

/// The zero vector has no direction. At the origin it would seem near to every query; so far out, it comes after all other vectors.
const ZERO_LENGTH: f64 = 3.0;

pub(super) fn point(embedding: &Embedding<'_>, settings: Settings) -> Vec<f64> {
    let mut point = Vec::from_iter(embedding.unit(settings).into_iter().map(f64::from));
    if point.iter().all(|number| number.abs() < 1e-6) {
        point[0] = ZERO_LENGTH;
    }
    point
}

/// The code of a stored element.
pub(super) fn code_of(elements: &Elements<'_>, centre: &Centre, id: u32) -> Result<Vec<u8>, Stop> {
    elements.spend(3 * elements.settings.dim)?;
    let mut code = Vec::new();
    encode(&centre.residual(point(&elements.element(id)?.embedding(), elements.settings)), METRIC, &mut code);
    Ok(code)
}

/// The centroid of at least one code.
pub(super) fn mean(codes: &[&[u8]]) -> Vec<u8> {
    cluster_codes(codes, codes.len()).swap_remove(0).centroid
}

/// Divides codes into two or more parts, each with at least `len_min` of them.
pub(super) fn halve(codes: &[&[u8]], len_min: usize) -> Vec<Cluster> {
    let half = codes.len().div_ceil(2);
    let mut parts = cluster_codes(codes, half);
    let strays =
        Vec::from_iter(parts.extract_if(.., |part| part.members.len() < len_min).flat_map(|part| part.members));
    if let [first, _, ..] = &mut parts[..] {
        first.members.extend(strays);
        return parts;
    }
    let runs = [0..half, half..codes.len()];
    runs.map(|run| Cluster { centroid: mean(&codes[run.clone()]), members: run.map(|at| at as u32).collect() }).into()
}
