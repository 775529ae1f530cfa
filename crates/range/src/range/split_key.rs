//! [`SplitKeyChooser`] decides where to split a range. It reads the keys in order, and weighs each key by its size or by its number of
//! sampled requests.
//!
//! A split key never separates keys whose common prefix has a `{tag}`, or that the policy keeps together. The remaining candidates are
//! ranked: first by not separating keys that are used together, then by closeness to the middle, then by shortness.

use std::ops::Range;

use bytes::Bytes;
use dstore_wire::placement::Policy;

use crate::format::feeds::prefix_span;

/// The offset of the key name in an encoded key, after the tag byte and the database byte.
const KEY_NAME_OFFSET: usize = 2;
/// The maximum length of a split key's name, in bytes.
const KEY_NAME_BYTES_MAX: usize = 1024;
/// How far a split key may be from the middle of a range, in thousandths of the range's total size or load. This value leaves at least a
/// tenth on each side.
const IMBALANCE_PERMILLE_MAX: u64 = 400;
/// Of two split keys that are about equally far from the middle of a range, the shorter one wins. To compare them, distances are rounded to
/// steps of this many thousandths of the range's size or load.
const IMBALANCE_BUCKET_PERMILLE: u64 = 20;
/// Minimum number of sampled requests for a split by load.
const LOAD_SPLIT_SAMPLES_MIN: usize = 32;
/// A busy range is split only where at most one in this many requests would need both halves, because a cross-range request costs several
/// times as much.
const REQUESTS_PER_CROSSING_MIN: usize = 20;

/// How suitable a key is for splitting the range. Lower is better, and earlier fields take priority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    parts_group: bool,
    steps: u64,
    length: usize,
    distance: u64,
}

/// Chooses a split key in one pass over weighted keys in ascending order.
pub(super) struct SplitKeyChooser {
    /// Spans whose keys are used together, and that a split should therefore avoid dividing. They are sorted and disjoint.
    groups: Vec<Range<Bytes>>,
    policy: Policy,
    total: u64,
    /// The total weight (bytes or sampled requests) of the keys seen so far, including `last`.
    passed: u64,
    last: Vec<u8>,
    best: Option<Rank>,
    split_key: Vec<u8>,
}

impl SplitKeyChooser {
    /// Creates a chooser. `total` is the weight of all keys, and `groups` are the spans to keep whole if possible.
    pub(super) fn new(total: u64, mut groups: Vec<Range<Bytes>>) -> SplitKeyChooser {
        groups.sort_by(|a, b| a.start.cmp(&b.start));
        groups.dedup_by(|next, kept| {
            let overlaps = next.start < kept.end;
            if overlaps && kept.end < next.end {
                kept.end = next.end.clone();
            }
            overlaps
        });
        SplitKeyChooser {
            groups,
            policy: Policy::default(),
            total: total.max(1),
            passed: 0,
            last: Vec::new(),
            best: None,
            split_key: Vec::new(),
        }
    }

    /// Excludes the split keys that `policy` forbids.
    pub(super) fn with_policy(self, policy: Policy) -> SplitKeyChooser {
        SplitKeyChooser { policy, ..self }
    }

    /// Adds the next user key in ascending order, which may repeat the previous key. Returns false once later keys cannot give a better
    /// split key, so that the caller can stop.
    pub(super) fn push(&mut self, head: &[u8], weight: u64) -> bool {
        let position = self.passed.saturating_mul(1000) / self.total;
        let distance = position.abs_diff(500);
        if head != self.last {
            if distance <= IMBALANCE_PERMILLE_MAX {
                self.consider_candidate(&head[..=common_prefix_len(&self.last, head)], distance);
            }
            head.clone_into(&mut self.last);
        }
        self.passed += weight;
        let may_improve =
            self.best.is_none_or(|best| best.parts_group || distance / IMBALANCE_BUCKET_PERMILLE <= best.steps);
        position < 500 || (distance <= IMBALANCE_PERMILLE_MAX && may_improve)
    }

    fn consider_candidate(&mut self, split_key: &[u8], distance: u64) {
        let before = &self.groups[..self.groups.partition_point(|group| group.start[..] < *split_key)];
        let parts_group = before.last().is_some_and(|group| *split_key < group.end[..]);
        let rank = Rank { parts_group, steps: distance / IMBALANCE_BUCKET_PERMILLE, length: split_key.len(), distance };
        if self.best.is_none_or(|best| rank < best)
            && split_key.len() <= KEY_NAME_OFFSET + KEY_NAME_BYTES_MAX
            && !split_key.get(KEY_NAME_OFFSET..split_key.len() - 1).is_some_and(has_hash_tag)
            && !self.policy.forbids_split_at(split_key)
        {
            self.best = Some(rank);
            split_key.clone_into(&mut self.split_key);
        }
    }

    /// The best split key; empty if there is none.
    pub(super) fn finish(self) -> Bytes {
        self.split_key.into()
    }
}

/// Returns a split key that divides `requests` about evenly, with few requests that have keys on both sides, or an empty key if there is
/// none. `requests` lists the lowest and highest user key of each request, oldest request first.
pub(super) fn split_key_by_load(requests: &[(Bytes, Bytes)], groups: Vec<Range<Bytes>>, policy: Policy) -> Bytes {
    let keys = Vec::from_iter(requests.iter().map(|(first, _)| first.clone()));
    let (mut sorted, mut choice) = (keys.clone(), SplitKeyChooser::new(keys.len() as u64, groups).with_policy(policy));
    sorted.sort();
    sorted.iter().for_each(|head| _ = choice.push(head, 1));
    let split_key = choice.finish();
    // Older and newer requests must each fall on both sides of the split key. This rules out sequential access, which no split can spread.
    let divides = |keys: &[Bytes]| {
        let left = keys.iter().filter(|head| **head < split_key).count();
        left.min(keys.len() - left) * 6 >= keys.len()
    };
    let (older, newer) = keys.split_at(keys.len() / 2);
    let crossing = requests.iter().filter(|(first, last)| *first < split_key && split_key <= *last).count();
    let helps = divides(older) && divides(newer) && crossing * REQUESTS_PER_CROSSING_MIN <= keys.len();
    if keys.len() >= LOAD_SPLIT_SAMPLES_MIN && helps { split_key } else { Bytes::new() }
}

/// Returns the key span that a split should not divide, given the lowest and highest user key of a script or MULTI. Scripts often build
/// further key names from a prefix such as `bull:mail:`. So if the two keys share a prefix that ends in a colon, the span covers all keys
/// with the longest such prefix.
pub fn unsplittable_span((first, last): &(Bytes, Bytes)) -> Range<Bytes> {
    match first[..common_prefix_len(first, last)].iter().rposition(|byte| *byte == b':') {
        Some(colon) => prefix_span(&first.slice(..=colon)),
        None => first.clone()..last.clone(),
    }
}

fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// Whether a name has a Redis Cluster hash tag: at least one byte between the first `{` and the next `}`.
fn has_hash_tag(name: &[u8]) -> bool {
    name.iter().skip_while(|byte| **byte != b'{').position(|byte| *byte == b'}').is_some_and(|at| at > 1)
}

#[cfg(test)]
mod tests {
    use dstore_storage::layout::key;

    use super::*;

    fn head(name: &str) -> Bytes {
        key::encode(0, name.as_bytes())
    }

    fn prefix(name: &str) -> Bytes {
        key::encode_prefix(0, name.as_bytes()).into()
    }

    /// The split key for equal-sized keys, given as pairs of a prefix and a key count.
    fn split_key(families: &[(&str, u64)], groups: Vec<Range<Bytes>>) -> Bytes {
        let mut choice = SplitKeyChooser::new(families.iter().map(|(_, count)| count).sum(), groups);
        let mut names = families.iter().flat_map(|(name, count)| (0..*count).map(move |at| format!("{name}{at:03}")));
        _ = names.all(|name| choice.push(&head(&name), 1));
        choice.finish()
    }

    #[test]
    fn a_split_key_is_short_and_near_the_middle() {
        assert_eq!(split_key(&[("key:", 980)], vec![]), prefix("key:5"));
        assert_eq!(split_key(&[("cart:", 490), ("user:", 510)], vec![]), prefix("u"));
        assert_eq!(split_key(&[("one", 1)], vec![]), "");
        assert_eq!(split_key(&[(&"x".repeat(KEY_NAME_BYTES_MAX), 100)], vec![]), "");
    }

    #[test]
    fn a_split_key_is_a_prefix_between_any_two_keys() {
        for (db, name, expected) in [(0, "a\0b", "a\0"), (0, "abc", "ab"), (3, "a", "")] {
            let mut choice = SplitKeyChooser::new(2, vec![]);
            choice.push(&head("a"), 1);
            choice.push(&key::encode(db, name.as_bytes()), 1);
            assert_eq!(choice.finish(), key::encode_prefix(db, expected.as_bytes()));
        }
    }

    #[test]
    fn keys_with_one_tag_stay_together() {
        assert_eq!(split_key(&[("u{a}", 800), ("u{b}", 200)], vec![]), prefix("u{b"));
        assert_eq!(split_key(&[("u{a}", 1000)], vec![]), "");
        assert_eq!(split_key(&[("u{}", 1000)], vec![]), prefix("u{}5"));
    }

    #[test]
    fn no_split_key_parts_a_prefix_of_the_policy() {
        let split_key = |families: [(&str, u64); 2]| {
            let policy = Policy { together: vec!["bull:".into()], ..Policy::default() };
            let mut choice = SplitKeyChooser::new(1000, vec![]).with_policy(policy);
            let mut names =
                families.iter().flat_map(|(name, count)| (0..*count).map(move |at| format!("{name}{at:03}")));
            _ = names.all(|name| choice.push(&head(&name), 1));
            choice.finish()
        };
        assert_eq!(split_key([("bull:", 800), ("user:", 200)]), prefix("u"));
        assert_eq!(split_key([("bull", 300), ("bull:", 700)]), prefix("bull:"));
        assert_eq!(split_key([("bull:", 950), ("user:", 50)]), "");
    }

    #[test]
    fn keys_that_are_used_together_stay_together_while_another_split_key_will_do() {
        let queue =
            || vec![unsplittable_span(&(head("bull:a:active"), head("bull:a:wait"))), prefix_span(&prefix("bull:a:1"))];
        assert_eq!(split_key(&[("bull:a:", 800), ("bull:b:", 200)], queue()), prefix("bull:b"));
        assert_eq!(split_key(&[("bull:a:", 1000)], queue()), prefix("bull:a:5"));
    }

    #[test]
    fn requests_are_halved_unless_their_key_rises_or_is_one() {
        let split_key = |number: fn(u64) -> u64| {
            let keys = (0..200).map(|at| head(&format!("{:03}", number(at))));
            split_key_by_load(&Vec::from_iter(keys.map(|key| (key.clone(), key))), vec![], Policy::default())
        };
        assert_eq!(split_key(|at| at * 77 % 200), prefix("1"));
        assert_eq!(split_key(|at| at), "");
        assert_eq!(split_key(|at| if at % 7 == 0 { at * 77 % 200 } else { 100 }), "");
        assert_eq!(split_key_by_load(&[], vec![], Policy::default()), "");
    }

    #[test]
    fn no_split_key_by_load_is_made_that_many_requests_cross() {
        // Some requests also write one sorted set, whose key sorts after all sessions.
        let split_key = |one_in: u64| {
            let request = |at: u64| {
                let session = head(&format!("session:{:03}", at * 77 % 200));
                (session.clone(), if at.is_multiple_of(one_in) { head("timeouts") } else { session })
            };
            split_key_by_load(&Vec::from_iter((0..200).map(request)), vec![], Policy::default())
        };
        assert_eq!([split_key(1), split_key(3), split_key(21)], [Bytes::new(), Bytes::new(), prefix("session:1")]);
    }
}
