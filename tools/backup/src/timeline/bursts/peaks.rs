//! Finds peaks in the rate of deletions with the cumulative sum (CUSUM) method (E. S. Page, "Continuous inspection schemes", 1954).

use std::ops::Range;

pub(super) const SECOND_MS: u64 = 1000;
/// The longest pause within one *run* of deletions. Each run has its own normal deletion rate, and a peak in that rate cannot span a longer
/// pause.
pub(super) const DELETION_GAP_MS_MAX: u64 = 10_000;
/// To count as a peak, the deletion rate must exceed this multiple of the baseline rate. It must also exceed
/// `PEAK_DELETIONS_PER_SECOND_MIN`.
const PEAK_TO_BASELINE_RATIO_MIN: u64 = 4;
const PEAK_DELETIONS_PER_SECOND_MIN: u64 = 2;
/// A series of deletions must last at least this long for its normal (baseline) rate to be measured. A shorter series gets a baseline rate
/// of 0.
const BASELINE_MEASUREMENT_MS_MIN: u64 = 3000;
/// Deletions count as routine for the application if they were already under way at the start of the examined period, and continue for at
/// least this long without a long pause.
const STEADY_LOAD_MS_MIN: u64 = 60_000;

/// Finds peaks in the deletion rate. `times_ms` holds the times of the deletions since `start_ms`, in ascending order. Returns each peak as
/// a range of at least `count_min` indexes into `times_ms`.
pub(super) fn find_rate_peaks(times_ms: &[u64], count_min: usize, start_ms: u64) -> Vec<Range<usize>> {
    let (mut all, mut offset) = (Vec::new(), 0);
    for run in split_at_pauses(times_ms) {
        let mut found = cusum_peaks(run, baseline_rate(run), count_min);
        if found.is_empty() && !is_steady_load_run(run, start_ms) {
            // Retry with a normal rate of 0, to catch a slow script whose even deletion rate shows no peak.
            found = cusum_peaks(run, 0, count_min);
        }
        all.extend(found.into_iter().map(|peak| offset + peak.start..offset + peak.end));
        offset += run.len();
    }
    all
}

/// Returns the time at which the application's routine deletions first pause, or `None` if `times_ms` does not begin with routine
/// deletions.
pub(super) fn steady_load_end_ms(times_ms: &[u64], start_ms: u64) -> Option<u64> {
    split_at_pauses(times_ms).next().filter(|run| is_steady_load_run(run, start_ms))?.last().copied()
}

fn split_at_pauses(times_ms: &[u64]) -> impl Iterator<Item = &[u64]> {
    times_ms.chunk_by(|one, next| next - one <= DELETION_GAP_MS_MAX)
}

fn is_steady_load_run(run: &[u64], start_ms: u64) -> bool {
    let length_ms = run[run.len() - 1] - run[0];
    let long_gap_ms = SECOND_MS.max(10 * length_ms / run.len() as u64);
    length_ms >= STEADY_LOAD_MS_MIN && run[0] <= start_ms.saturating_add(long_gap_ms)
}

/// Returns the normal deletion rate: the median number of deletions per second. `run` holds the times of a series of deletions without a
/// long pause.
fn baseline_rate(run: &[u64]) -> u64 {
    let length_ms = run[run.len() - 1] - run[0];
    if length_ms < BASELINE_MEASUREMENT_MS_MIN {
        return 0;
    }
    let mut counts = vec![0; (length_ms / SECOND_MS + 1) as usize];
    for ms in run {
        counts[((ms - run[0]) / SECOND_MS) as usize] += 1;
    }
    // Ignore the last, incomplete second.
    counts.pop();
    let middle = counts.len() / 2;
    *counts.select_nth_unstable(middle).1
}

/// Finds peaks in the deletion rate with a cumulative sum (CUSUM). Each deletion raises the sum, and the sum falls over time at a multiple
/// of `baseline_rate`. A peak starts where the sum rises from 0, and ends where the sum is highest.
fn cusum_peaks(run: &[u64], baseline_rate: u64, count_min: usize) -> Vec<Range<usize>> {
    // The sum is in thousandths of a deletion, so a rate of N per second lowers it by N per millisecond.
    let drain = (PEAK_TO_BASELINE_RATIO_MIN * baseline_rate).max(PEAK_DELETIONS_PER_SECOND_MIN);
    // Require a higher peak if the normal rate is high: an application may send a whole second's deletions together.
    let height_min = (count_min as u64 + 3 * baseline_rate) * SECOND_MS / 2;
    let (mut found, mut first) = (Vec::new(), 0);
    while first < run.len() {
        let (mut sum, mut height, mut top) = (SECOND_MS, SECOND_MS, first);
        for at in first + 1..run.len() {
            sum = sum.saturating_sub(drain * (run[at] - run[at - 1]));
            if sum == 0 || run[at] - run[top] > DELETION_GAP_MS_MAX {
                break;
            }
            sum += SECOND_MS;
            if sum >= height {
                (height, top) = (sum, at);
            }
        }
        if top + 1 - first >= count_min && height >= height_min {
            found.push(first..top + 1);
        }
        first = top + 1;
    }
    found
}
