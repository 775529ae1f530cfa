//! [`divide_eviction_bytes`]: decides how many bytes each range evicts, so that the keys with the lowest eviction scores in the cluster are
//! evicted first.
//!
//! There is no coordinator. Each range reports a histogram of its bytes by eviction score, and every node computes from these reports the
//! shares of the ranges that it leads.

use dstore_wire::eviction::ScoreStep;

/// Beyond what they must evict now, the ranges collect spare eviction candidates: 1/N of all the bytes in their score histograms.
const EVICTION_RESERVE_DIVISOR: u64 = 5;

/// One range's share of the data that the cluster must evict to get below `maxmemory`. It is valid until the shares are next computed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EvictionAllowance {
    /// The range's share of the bytes to evict.
    pub bytes: u64,
    /// The lowest eviction score that any range has reported, which is where eviction starts.
    pub floor: u64,
    /// The highest eviction score at which a key still counts as a candidate. Low scores are evicted first, so keys above this one will not
    /// be evicted soon.
    pub ceiling: u64,
}

/// Decides how much each range must evict to free `bytes` in total. `ranges` holds each range's histogram of bytes by eviction score. The
/// lowest scores are evicted first, and ties are divided in proportion to size.
pub fn divide_eviction_bytes(ranges: &[&[ScoreStep]], bytes: u64) -> Vec<EvictionAllowance> {
    let steps = ranges.iter().enumerate().flat_map(|(range, steps)| steps.iter().map(move |step| (*step, range)));
    let mut steps = Vec::from_iter(steps);
    steps.sort_by_key(|(step, _)| step.score);
    let sum = |steps: &[(ScoreStep, usize)]| steps.iter().fold(0, |sum: u64, (step, _)| sum.saturating_add(step.bytes));
    let (mut shares, mut left) = (vec![0_u64; ranges.len()], bytes);
    let (mut ceiling, mut left_below_ceiling) =
        (u64::MAX, bytes.saturating_add(sum(&steps) / EVICTION_RESERVE_DIVISOR));
    for equal in steps.chunk_by(|(a, _), (b, _)| a.score == b.score) {
        let (all, taken) = (sum(equal), sum(equal).min(left));
        for (step, range) in equal.iter().filter(|_| taken > 0) {
            let share = (u128::from(step.bytes) * u128::from(taken)).div_ceil(all.into()) as u64;
            shares[*range] = shares[*range].saturating_add(share);
        }
        left -= taken;
        if left_below_ceiling == 0 {
            ceiling = equal[0].0.score;
            break;
        }
        left_below_ceiling = left_below_ceiling.saturating_sub(all);
    }
    let floor = steps.first().map_or(0, |(step, _)| step.score);
    shares.into_iter().map(|bytes| EvictionAllowance { bytes, floor, ceiling }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(ranges: &[&[(u64, u64)]], bytes: u64) -> Vec<u64> {
        let steps =
            |steps: &&[(u64, u64)]| Vec::from_iter(steps.iter().map(|&(score, bytes)| ScoreStep { score, bytes }));
        let ranges = Vec::from_iter(ranges.iter().map(steps));
        divide_eviction_bytes(&Vec::from_iter(ranges.iter().map(Vec::as_slice)), bytes)
            .iter()
            .map(|it| it.bytes)
            .collect()
    }

    #[test]
    fn the_lowest_scores_go_first_wherever_they_are() {
        let (cold, hot) = (&[(10, 100), (20, 100), (90, 100)][..], &[(15, 10), (80, 1_000)][..]);
        assert_eq!(shares(&[cold, hot], 50), [50, 0]);
        assert_eq!(shares(&[cold, hot], 150), [140, 10]);
        assert_eq!(shares(&[cold, hot], 310), [200, 110]);
        assert_eq!(shares(&[cold, hot], u64::MAX), [300, 1_010]);
    }

    #[test]
    fn ranges_with_equal_scores_share_by_their_size() {
        assert_eq!(shares(&[&[(7, 100)], &[(7, 300)], &[]], 40), [10, 30, 0]);
    }

    #[test]
    fn absurd_score_reports_do_no_harm() {
        assert_eq!(shares(&[&[(0, u64::MAX), (0, u64::MAX)], &[(0, 0)]], 5), [10, 0]);
    }
}
