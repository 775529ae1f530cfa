//! The mathematics of a t-digest: merging centroids, and estimating from them. The results equal Redis's for the same centroids.
//!
//! Half of a centroid's observations are taken to lie on each side of its mean, spread evenly up to the next mean. A centroid of one
//! observation is exact, and so are the lowest and the highest observation.

use std::f64::consts::TAU;

use dstore_rdb::Centroid;

/// Sorts centroids and merges neighbours, as far as the scale function k2 allows. It keeps those at both ends small.
pub(super) fn compress(centroids: &mut Vec<Centroid>, compression: u64) {
    centroids.sort_by(|one, other| one.mean.total_cmp(&other.mean));
    let total = centroids.iter().map(|centroid| centroid.weight).sum::<u64>() as f64;
    let normalizer = compression as f64 / (TAU * total * total.ln());
    let mut before = 0.0;
    centroids.dedup_by(|next, last| {
        let weight = (last.weight + next.weight) as f64;
        let fits = |quantile: f64| weight * normalizer <= quantile * (1.0 - quantile);
        let merges = fits(before / total) && fits((before + weight) / total);
        if merges {
            let mean = last.mean + (next.mean - last.mean) * next.weight as f64 / weight;
            // The distance of two finite means may overflow.
            last.mean =
                if mean.is_finite() { mean } else { between(last.mean, next.mean, next.weight as f64 / weight) };
            last.weight += next.weight;
        } else {
            before += last.weight as f64;
        }
        merges
    });
}

/// The point at a fraction of the way from `low` to `high`. It is finite if they are.
fn between(low: f64, high: f64, fraction: f64) -> f64 {
    (low * (1.0 - fraction) + high * fraction).min(high).max(low)
}

/// The merged centroids of a digest that has observations.
pub(super) struct Distribution {
    /// Means and weights, in order. There is at least one.
    centroids: Vec<(f64, f64)>,
    pub(super) total: f64,
    pub(super) min: f64,
    pub(super) max: f64,
}

/// The half of a centroid's weight that does not spread towards a neighbour, because it is a single observation.
fn unspread(weight: f64) -> f64 {
    if weight == 1.0 { 0.5 } else { 0.0 }
}

impl Distribution {
    pub(super) fn new(centroids: Vec<Centroid>, min: f64, max: f64) -> Option<Distribution> {
        let total = centroids.iter().map(|centroid| centroid.weight).sum::<u64>() as f64;
        let centroids = Vec::from_iter(centroids.into_iter().map(|centroid| (centroid.mean, centroid.weight as f64)));
        (!centroids.is_empty()).then_some(Distribution { centroids, total, min, max })
    }

    /// What the meter charges for one estimate.
    pub(super) fn cost(&self) -> usize {
        2 * self.centroids.len()
    }

    fn ends(&self) -> [(f64, f64); 2] {
        [self.centroids[0], self.centroids[self.centroids.len() - 1]]
    }

    /// The value below which this fraction of the observations lies.
    pub(super) fn quantile(&self, fraction: f64) -> f64 {
        let (rank, [(first, first_weight), (last, last_weight)]) = (fraction * self.total, self.ends());
        if rank < 1.0 {
            return self.min;
        }
        if rank < first_weight / 2.0 {
            return self.min + (rank - 1.0) / (first_weight / 2.0 - 1.0) * (first - self.min);
        }
        if rank > self.total - 1.0 {
            return self.max;
        }
        if last_weight > 2.0 && self.total - rank <= last_weight / 2.0 {
            return self.max - (self.total - rank - 1.0) / (last_weight / 2.0 - 1.0) * (self.max - last);
        }
        let mut before = first_weight / 2.0;
        for &[(low, low_weight), (high, high_weight)] in self.centroids.array_windows() {
            let step = (low_weight + high_weight) / 2.0;
            if before + step > rank {
                let (from_low, to_high) =
                    (rank - before - unspread(low_weight), before + step - rank - unspread(high_weight));
                if from_low < 0.0 || to_high <= 0.0 {
                    return if from_low < 0.0 { low } else { high };
                }
                return ((low * to_high + high * from_low) / (to_high + from_low)).min(high).max(low);
            }
            before += step;
        }
        last
    }

    /// The fraction of the observations below a value, with half of those that equal it.
    pub(super) fn cdf(&self, value: f64) -> f64 {
        let [(first, first_weight), (last, last_weight)] = self.ends();
        // The observations between an extreme and the value, when the nearest centroid is beyond that.
        let tail = |distance: f64, width: f64, weight: f64| {
            if distance == 0.0 { 0.5 } else { 1.0 + distance / width * (weight / 2.0 - 1.0) }
        };
        if value < self.min || value > self.max {
            return if value < self.min { 0.0 } else { 1.0 };
        }
        if value < first {
            return tail(value - self.min, first - self.min, first_weight) / self.total;
        }
        if value > last {
            return 1.0 - tail(self.max - value, self.max - last, last_weight) / self.total;
        }
        let mut before = 0.0;
        for (at, &[(low, low_weight), (high, high_weight)]) in self.centroids.array_windows().enumerate() {
            if low == value {
                let equal = self.centroids[at..].iter().take_while(|(mean, _)| *mean == value);
                return (before + equal.map(|(_, weight)| weight).sum::<f64>() / 2.0) / self.total;
            }
            if value < high {
                let spread = (low_weight + high_weight) / 2.0 - unspread(low_weight) - unspread(high_weight);
                return (before + low_weight / 2.0 + unspread(low_weight) + spread * (value - low) / (high - low))
                    / self.total;
            }
            before += low_weight;
        }
        1.0 - 0.5 / self.total
    }

    /// The mean of the observations between two quantiles.
    pub(super) fn trimmed_mean(&self, low: f64, high: f64) -> f64 {
        let (start, end) = ((self.total * low).floor(), (self.total * high).ceil());
        let (mut before, mut sum, mut count) = (0.0, 0.0, 0.0);
        for &(mean, weight) in &self.centroids {
            let taken = (weight - (start - before).clamp(0.0, weight)).min((end - before).max(0.0));
            before += weight;
            sum += mean * taken;
            count += taken;
        }
        sum / count
    }
}
