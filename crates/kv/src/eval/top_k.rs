//! [`top_k`]: a partial sort, for commands with a limit.

use std::cmp::Ordering;

/// The first `count` items of a stable sort. The others take only linear time.
pub(crate) fn top_k<T>(mut items: Vec<T>, count: usize, compare: impl Fn(&T, &T) -> Ordering) -> Vec<T> {
    if count < items.len() / 2 {
        let mut positions = Vec::from_iter(0..items.len());
        positions
            .select_nth_unstable_by(count, |one, other| compare(&items[*one], &items[*other]).then(one.cmp(other)));
        positions.truncate(count);
        positions.sort_unstable();
        for (to, from) in positions.into_iter().enumerate() {
            items.swap(to, from);
        }
        items.truncate(count);
    }
    items.sort_by(compare);
    items.truncate(count);
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_items_keep_their_order() {
        let items = Vec::from_iter((0..100).map(|number| (number * 37 % 11, number)));
        let mut sorted = items.clone();
        sorted.sort_unstable();
        for count in 0..110 {
            assert_eq!(top_k(items.clone(), count, |one, other| one.0.cmp(&other.0)), sorted[..count.min(100)]);
        }
    }
}
