//! [`cluster`]: groups codes around centres, by k-means with the Euclidean distance.
//!
//! Plain k-means compares each code with each centre. Here the codes are divided into a few parts, and these again. That leaves codes on
//! the wrong side of the first borders, so they then move between neighbouring parts. A code costs about 280 comparisons in all.

use fearless_simd::{Level, Simd, dispatch};

use crate::codes::{Code, Rounded};
use crate::metric::Metric;

/// One division makes at most so many parts.
const BRANCHES_MAX: usize = 24;
/// It finds their centres in so many rounds, with so many codes for each.
const TRAINING_ROUNDS: usize = 4;
const TRAINING_CODES: usize = 32;
/// Codes that so many divisions have not parted are nearly equal, and are cut into equal runs.
const DEPTH_MAX: usize = 6;
/// So many times, each code may move to one of so many parts around its own.
const MOVING_ROUNDS: usize = 4;
const NEIGHBOURS: usize = 48;
/// A smaller difference of squared distances, relative to the squared norm, is an error of the floats.
const NOISE: f64 = 1e-6;

/// Codes that are near each other.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// The code of their mean. [`error_of`](crate::error_of) tells how far they are from it.
    pub centre: Vec<u8>,
    /// Their places among all codes, ascending. There is at least one.
    pub members: Vec<u32>,
}

/// Divides codes into parts of about `size`. They must have one length, and finite errors. The result depends on nothing else.
///
/// The time also grows with the square of the number of parts, which should stay within a few thousands.
pub fn cluster(codes: &[&[u8]], size: usize) -> Vec<Cluster> {
    let mut clusters = Vec::new();
    divide(codes, Vec::from_iter(0..codes.len() as u32), size.max(1), 0, &mut clusters);
    for _ in 0..MOVING_ROUNDS {
        clusters = move_between_neighbours(codes, &clusters);
    }
    clusters
}

/// The place of the centre that is nearest to a code; of equally near ones the first. 0 if there is none.
pub fn nearest_centre(code: &[u8], centres: &[&[u8]]) -> usize {
    let centres = Vec::from_iter(centres.iter().map(|centre| Code::new(centre)));
    dispatch!(Level::new(), simd => nearest(simd, &mut Rounded::default(), code, &centres))
}

#[inline(always)]
fn nearest<S: Simd>(simd: S, spare: &mut Rounded, code: &[u8], centres: &[Code<'_>]) -> usize {
    spare.load(code);
    let (mut best, mut bar) = (0, f64::INFINITY);
    for (at, &centre) in centres.iter().enumerate() {
        let distance = spare.squared_distance(simd, centre);
        if distance < bar {
            best = at;
            bar = distance - NOISE * spare.norm * spare.norm;
        }
    }
    best
}

/// For each centre: the members that are nearest to it.
fn assign<'c>(codes: &[&[u8]], members: &[u32], centres: impl Iterator<Item = &'c Cluster>) -> Vec<Vec<u32>> {
    let centres = Vec::from_iter(centres.map(|cluster| Code::new(&cluster.centre)));
    let (mut parts, mut spare) = (vec![Vec::new(); centres.len()], Rounded::default());
    for &member in members {
        parts[dispatch!(Level::new(), simd => nearest(simd, &mut spare, codes[member as usize], &centres))]
            .push(member);
    }
    parts
}

/// The cluster of these members, unless there are none.
pub(crate) fn gather(codes: &[&[u8]], members: Vec<u32>) -> Option<Cluster> {
    let dimensions = Code::new(codes[*members.first()? as usize]).elements.len();
    let (mut mean, mut squares, share) = (vec![0.0; dimensions], 0.0, (members.len() as f64).recip());
    for &member in &members {
        let code = Code::new(codes[member as usize]);
        dispatch!(Level::new(), _simd => code.add_to(&mut mean, share));
        squares += code.norm * code.norm * share;
    }
    let (mean, mut centre) = (Vec::from_iter(mean.into_iter().map(f64::from)), Vec::new());
    let error = (squares - crate::kernels::sum(&mean, &mean, |a, b| a * b)).max(0.0).sqrt();
    Rounded { error, ..Rounded::of(&mean, Metric::L2, i8::MAX.into()) }.store(&mut centre);
    Some(Cluster { centre, members })
}

/// One member from each of `count` equal runs. Its place in the run varies, since data may repeat with a period.
fn sample(members: &[u32], count: usize) -> Vec<u32> {
    let count = count.min(members.len());
    Vec::from_iter((0..count).map(|run| {
        let (start, end) = (run * members.len() / count, (run + 1) * members.len() / count);
        members[start + ((run as u32).wrapping_mul(0x9E37_79B9) >> 8) as usize % (end - start)]
    }))
}

fn divide(codes: &[&[u8]], members: Vec<u32>, size: usize, depth: usize, out: &mut Vec<Cluster>) {
    let parts = ((members.len() + size / 2) / size).max(1);
    if parts == 1 || depth == DEPTH_MAX {
        let runs = members.chunks(members.len().div_ceil(parts).max(1));
        return out.extend(runs.filter_map(|run| gather(codes, run.to_vec())));
    }
    let branches = if parts <= BRANCHES_MAX { parts } else { parts.isqrt().min(BRANCHES_MAX) };
    let training = sample(&members, TRAINING_CODES * branches);
    let mut clusters =
        Vec::from_iter(sample(&training, branches).into_iter().filter_map(|seed| gather(codes, vec![seed])));
    for _ in 0..TRAINING_ROUNDS {
        clusters =
            assign(codes, &training, clusters.iter()).into_iter().filter_map(|part| gather(codes, part)).collect();
    }
    for part in assign(codes, &members, clusters.iter()) {
        divide(codes, part, size, depth + 1, out);
    }
}

fn move_between_neighbours(codes: &[&[u8]], clusters: &[Cluster]) -> Vec<Cluster> {
    let (mut parts, mut centre) = (vec![Vec::new(); clusters.len()], Rounded::default());
    for (own, cluster) in clusters.iter().enumerate() {
        centre.load(&cluster.centre);
        let mut around = Vec::from_iter(clusters.iter().enumerate().map(|(at, other)| {
            let distance = dispatch!(Level::new(), simd => centre.squared_distance(simd, Code::new(&other.centre)));
            // Its own centre comes first, so that equal codes stay where they are. Floats without a sign sort as their bits do.
            (if at == own { 0 } else { distance.abs().to_bits() + 1 }, at)
        }));
        if around.len() > NEIGHBOURS {
            around.select_nth_unstable(NEIGHBOURS);
            around.truncate(NEIGHBOURS);
        }
        around.sort_unstable();
        let moved = assign(codes, &cluster.members, around.iter().map(|&(_, at)| &clusters[at]));
        for (members, (_, at)) in moved.into_iter().zip(around) {
            parts[at].extend(members);
        }
    }
    for part in &mut parts {
        part.sort_unstable();
    }
    parts.into_iter().filter_map(|part| gather(codes, part)).collect()
}
