//! A deliberately dumb model of the reads of a time series. It computes each bucket by itself, from all samples.

use dstore_testkit::requests::Random;

pub(crate) const AGGREGATORS: [&str; 15] = [
    "min", "max", "sum", "avg", "count", "range", "std.p", "std.s", "var.p", "var.s", "countnan", "countall", "first",
    "last", "twa",
];

/// A time and its value.
pub(crate) type Point = (u64, f64);

/// The value that a reply must have, and how far rounding may move it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Exact {
    value: f64,
    tolerance: f64,
}

impl Exact {
    fn of(value: f64) -> Exact {
        Exact { value, tolerance: 0.0 }
    }

    pub(crate) fn admits(self, value: f64) -> bool {
        (value - self.value).abs() <= self.tolerance || (value.is_nan() && self.value.is_nan())
    }
}

/// A time with a value for each aggregator.
pub(crate) type Row = (u64, Vec<Exact>);

/// The sum with one rounding at the end. Each addition keeps its error as another part (Shewchuk's expansions).
fn exact_sum(values: &[f64]) -> f64 {
    let mut parts = Vec::<f64>::new();
    for mut carried in values.iter().copied() {
        for part in &mut parts {
            let (large, small) = if carried.abs() < part.abs() { (*part, carried) } else { (carried, *part) };
            carried = large + small;
            *part = small - (carried - large);
        }
        parts.retain(|part| *part != 0.0);
        parts.push(carried);
    }
    parts.iter().sum()
}

/// The variance of the population, from the differences between all pairs. It needs no mean, and nothing in it cancels.
fn variance(values: &[f64]) -> f64 {
    let squares = values.iter().flat_map(|one| values.iter().map(move |other| (one - other) * (one - other)));
    squares.sum::<f64>() / 2.0 / (values.len() * values.len()) as f64
}

/// The result of an aggregator that needs no times.
pub(crate) fn aggregate(aggregator: &str, all: &[f64]) -> Exact {
    let values = Vec::from_iter(all.iter().copied().filter(|value| !value.is_nan()));
    let (count, magnitude) = (values.len() as f64, values.iter().map(|value| value.abs()).sum::<f64>());
    let [min, max] = [f64::min, f64::max].map(|pick| values.iter().copied().fold(f64::NAN, pick));
    let summed = |value: f64| Exact { value, tolerance: 2.0 * f64::EPSILON * value.abs() + 1e-29 * magnitude };
    let spread = |value: f64| Exact { value, tolerance: 1e-12 * value };
    let of_sample = || variance(&values) * count / (count - 1.0).max(1.0);
    match aggregator {
        "count" => Exact::of(count),
        "countnan" => Exact::of(all.len() as f64 - count),
        "countall" => Exact::of(all.len() as f64),
        "sum" => summed(exact_sum(&values)),
        _ if values.is_empty() => Exact::of(f64::NAN),
        "avg" => summed(exact_sum(&values) / count),
        "min" => Exact::of(min),
        "max" => Exact::of(max),
        "range" => Exact::of(max - min),
        "first" => Exact::of(values[0]),
        "last" => Exact::of(values[values.len() - 1]),
        "var.p" => spread(variance(&values)),
        "var.s" => spread(of_sample()),
        "std.p" => spread(variance(&values).sqrt()),
        "std.s" => spread(of_sample().sqrt()),
        _ => panic!("{aggregator} needs times"),
    }
}

/// The mean height of the line through all numbers, over the part of these times in which there is a line.
fn time_weighted(numbers: &[Point], from_ms: u64, to_ms: u64) -> Exact {
    let (from_ms, to_ms) = (from_ms.max(numbers[0].0), to_ms.min(numbers[numbers.len() - 1].0));
    let (mut areas, mut magnitude, mut height) = (Vec::new(), 0.0_f64, numbers[0].1);
    for pair in numbers.windows(2).filter(|pair| pair[0].0 <= to_ms && pair[1].0 >= from_ms) {
        let [(left_ms, left), (right_ms, right)] = [pair[0], pair[1]];
        let at =
            |ms: u64| (left * (right_ms - ms) as f64 + right * (ms - left_ms) as f64) / (right_ms - left_ms) as f64;
        let (start_ms, end_ms) = (from_ms.max(left_ms), to_ms.min(right_ms));
        areas.push((at(start_ms) + at(end_ms)) / 2.0 * (end_ms - start_ms) as f64);
        magnitude = magnitude.max(left.abs()).max(right.abs());
        height = at(start_ms);
    }
    let value = if from_ms == to_ms { height } else { exact_sum(&areas) / (to_ms - from_ms) as f64 };
    Exact { value, tolerance: 4.0 * f64::EPSILON * magnitude }
}

/// The options of TS.RANGE and its relatives.
#[derive(Clone, Default)]
pub(crate) struct Query {
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
    pub(crate) is_reversed: bool,
    pub(crate) count: Option<usize>,
    pub(crate) listed_ms: Vec<u64>,
    pub(crate) values: Option<(f64, f64)>,
    /// Without aggregators, the rows are the samples.
    pub(crate) aggregators: Vec<&'static str>,
    pub(crate) bucket_ms: u64,
    pub(crate) alignment_ms: u64,
    /// BUCKETTIMESTAMP, in halves of a bucket.
    pub(crate) reported_halves: u64,
    pub(crate) reports_empty: bool,
}

impl Query {
    /// A query whose times and values are near those of these samples, of which there is at least one.
    pub(crate) fn random(random: &mut Random, samples: &[Point]) -> Query {
        let sample = |random: &mut Random| samples[random.below(samples.len() as u64) as usize];
        let time = |random: &mut Random| (sample(random).0 + random.below(60)).saturating_sub(30);
        let (one_ms, other_ms) = (time(random), time(random));
        let (from_ms, to_ms) = (one_ms.min(other_ms), one_ms.max(other_ms));
        let to_ms = if random.one_in(3) { from_ms + random.below(40) } else { to_ms };
        let (one, other) = (sample(random).1, sample(random).1);
        let listed = if random.one_in(5) { 40 } else { 0 };
        let aggregators = [0, 1, 1, 1, 2, 4][random.below(6) as usize];
        // The last three aggregators depend on the order of the samples, so they come more often.
        let aggregator = |random: &mut Random| {
            AGGREGATORS[[random.below(15), 12 + random.below(3)][random.below(2) as usize] as usize]
        };
        Query {
            from_ms,
            to_ms,
            is_reversed: random.one_in(2),
            count: random.one_in(4).then(|| 1 + random.below(9) as usize),
            listed_ms: Vec::from_iter((0..listed).map(|_| sample(random).0 + random.below(9) / 8)),
            values: (random.one_in(3) && !(one + other).is_nan()).then_some((one.min(other), one.max(other))),
            aggregators: Vec::from_iter((0..aggregators).map(|_| aggregator(random))),
            bucket_ms: [3, 10, 45, 300][random.below(4) as usize].max((to_ms - from_ms) / 60),
            alignment_ms: [0, from_ms, to_ms, random.below(1000)][random.below(4) as usize],
            reported_halves: random.below(3),
            reports_empty: random.one_in(2),
        }
    }

    /// The arguments from the two times on.
    pub(crate) fn arguments(&self) -> String {
        let mut words = vec![format!("{} {}", self.from_ms, self.to_ms)];
        if !self.listed_ms.is_empty() {
            words.push("FILTER_BY_TS".to_owned());
            words.extend(self.listed_ms.iter().map(u64::to_string));
        }
        words.extend(self.values.map(|(min, max)| format!("FILTER_BY_VALUE {min:e} {max:e}")));
        words.extend(self.count.map(|count| format!("COUNT {count}")));
        if !self.aggregators.is_empty() {
            words.push(match self.alignment_ms {
                ms if ms == self.from_ms => "ALIGN start".to_owned(),
                ms if ms == self.to_ms => "ALIGN end".to_owned(),
                ms => format!("ALIGN {ms}"),
            });
            words.push(format!("AGGREGATION {} {}", self.aggregators.join(","), self.bucket_ms));
            words.push(format!("BUCKETTIMESTAMP {}", ["start", "mid", "end"][self.reported_halves as usize]));
            words.extend(self.reports_empty.then(|| "EMPTY".to_owned()));
        }
        words.join(" ")
    }

    /// The rows for a series with these ascending samples.
    pub(crate) fn rows(&self, samples: &[Point]) -> Vec<Row> {
        let passes = |(time_ms, value): &Point| {
            (self.listed_ms.is_empty() || self.listed_ms.contains(time_ms))
                && self.values.is_none_or(|(min, max)| (min..=max).contains(value))
        };
        let samples = Vec::from_iter(samples.iter().copied().filter(passes));
        if self.aggregators.is_empty() {
            let within = samples.iter().filter(|(time_ms, _)| (self.from_ms..=self.to_ms).contains(time_ms));
            return self.ordered(within.map(|(time_ms, value)| (*time_ms, vec![Exact::of(*value)])).collect());
        }
        let [from_ms, to_ms, bucket_ms, alignment_ms] =
            [self.from_ms, self.to_ms, self.bucket_ms, self.alignment_ms].map(u64::cast_signed);
        let starts = (from_ms - (from_ms - alignment_ms).rem_euclid(bucket_ms)..=to_ms).step_by(bucket_ms as usize);
        self.ordered(starts.filter_map(|start_ms| self.bucket(&samples, start_ms)).collect())
    }

    /// Puts ascending rows into the order of the read, and applies COUNT.
    pub(crate) fn ordered(&self, mut rows: Vec<Row>) -> Vec<Row> {
        if self.is_reversed {
            rows.reverse();
        }
        rows.truncate(self.count.unwrap_or(usize::MAX));
        rows
    }

    /// The row of a bucket, if it has one. The first bucket may begin before 0.
    fn bucket(&self, samples: &[Point], start_ms: i64) -> Option<Row> {
        let end_ms = (start_ms + self.bucket_ms.cast_signed()).cast_unsigned();
        let (first_ms, last_ms) = (self.from_ms.max(start_ms.max(0).cast_unsigned()), self.to_ms.min(end_ms - 1));
        let values = Vec::from_iter(samples.iter().filter(|it| (first_ms..=last_ms).contains(&it.0)).map(|it| it.1));
        let numbers = Vec::from_iter(samples.iter().copied().filter(|it| !it.1.is_nan()));
        let has_number = values.iter().any(|value| !value.is_nan());
        let has_input = |aggregator: &&str| match *aggregator {
            "countall" => !values.is_empty(),
            "countnan" => values.iter().any(|value| value.is_nan()),
            _ => has_number,
        };
        let is_within_series = samples.iter().any(|it| it.0 <= last_ms) && samples.iter().any(|it| it.0 >= first_ms);
        if !(if self.reports_empty { is_within_series } else { self.aggregators.iter().any(has_input) }) {
            return None;
        }
        let before = numbers.iter().rfind(|it| it.0 < first_ms);
        let is_on_line = has_number || (before.is_some() && numbers.iter().any(|it| it.0 > last_ms));
        let value = |aggregator: &&str| match *aggregator {
            "twa" if is_on_line => time_weighted(&numbers, first_ms, self.to_ms.min(end_ms)),
            "twa" => Exact::of(f64::NAN),
            "last" if !has_number => Exact::of(before.map_or(f64::NAN, |before| before.1)),
            other => aggregate(other, &values),
        };
        let time_ms = start_ms + (self.bucket_ms * self.reported_halves / 2).cast_signed();
        Some((time_ms.max(0).cast_unsigned(), self.aggregators.iter().map(value).collect()))
    }
}
