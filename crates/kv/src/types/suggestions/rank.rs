//! [`Rank`]: the score of a suggestion for one prefix. Rankings store it, so its formula must not change.

/// Replaces the score of a suggestion that equals the prefix.
const EQUAL_SCORE: f32 = i32::MAX as f32;
/// e to the power of -2.
const TYPO_FACTOR: f64 = 0.135_335_283_236_612_7;

/// How a suggestion matches a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Match {
    /// The suggestion is the whole prefix, in lower case.
    Equal,
    Prefix,
    Typo,
}

impl Match {
    pub(super) fn without_typo(is_equal: bool) -> Match {
        if is_equal { Match::Equal } else { Match::Prefix }
    }
}

/// A score in bytes that sort the highest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank(pub(super) [u8; 4]);

impl Rank {
    /// As in Redis, the length of the prefix counts in bytes, and that of the text in characters.
    pub(super) fn of(text: &str, score: f32, prefix: &str, found: Match) -> Rank {
        let score = match found {
            Match::Equal => EQUAL_SCORE,
            Match::Prefix => score,
            Match::Typo => (f64::from(score) * TYPO_FACTOR) as f32,
        };
        let untyped = text.chars().count().abs_diff(prefix.len());
        let score = (f64::from(score) / (1.0 + untyped as f64).sqrt()) as f32;
        Rank(invert_positive(score.to_bits()).to_be_bytes())
    }

    pub(super) fn score(self) -> f64 {
        f32::from_bits(invert_positive(u32::from_be_bytes(self.0))).into()
    }
}

fn invert_positive(bits: u32) -> u32 {
    if bits >> 31 == 0 { bits ^ (u32::MAX >> 1) } else { bits }
}
