//! [`Slots`]: a set of Redis Cluster hash slots, and the text format for such a set.
//!
//! ```text
//! 0-99,200
//! ```

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use dstore_resp::HASH_SLOTS;

/// A set of hash slots, each below [`HASH_SLOTS`].
pub(crate) type Slots = BTreeSet<u16>;

/// Parses a hash slot or a range of slots, such as `5` or `5-9`.
pub(crate) fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    (first <= last && last < HASH_SLOTS).then_some(first..=last)
}

pub(crate) fn parse(text: &str) -> Option<Slots> {
    let ranges: Option<Vec<_>> = text.split_terminator(',').map(parse_range).collect();
    Some(ranges?.into_iter().flatten().collect())
}

pub(crate) fn format_ranges(slots: &Slots) -> String {
    let slots: Vec<u16> = slots.iter().copied().collect();
    let range = |run: &[u16]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    slots.chunk_by(|slot, next| slot + 1 == *next).map(range).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_written_as_ranges() {
        for written in ["", "7", "0-2,4,16382-16383"] {
            assert_eq!(format_ranges(&parse(written).unwrap()), written);
        }
        for wrong in ["16384", "3-2", "a", "1,,2"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
