//! [`Tenures`]: what all [contenders](super::contender) know of the items in one key: the tokens of a lock, or the entries of a stream.
//!
//! Each item is created once and removed once, by a request that names it. So every read can be judged at once.

use std::collections::BTreeMap;

use crate::time::Moment;

/// The first line of a failure.
pub(super) type Verdict = Result<(), &'static str>;

#[derive(Debug, Default)]
struct Tenure {
    /// When a client first heard that the item exists.
    began: Option<Moment>,
    /// When a client heard that it has removed the item.
    ended: Option<Moment>,
    /// The requests that may have removed it.
    removals: u64,
    /// Whether its creator has heard that nothing was written.
    is_refused: bool,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Tenures(BTreeMap<String, Tenure>);

impl Tenures {
    fn of(&mut self, item: &str) -> &mut Tenure {
        self.0.entry(item.to_owned()).or_default()
    }

    /// The answer to the request that was to create an item.
    pub(super) fn created(&mut self, now: Moment, item: &str, has_succeeded: bool) -> Verdict {
        let tenure = self.of(item);
        tenure.began = tenure.began.or(has_succeeded.then_some(now));
        tenure.is_refused |= !has_succeeded;
        if tenure.is_refused && tenure.began.is_some() {
            Err("a write that had failed has taken effect")
        } else {
            Ok(())
        }
    }

    pub(super) fn begin_removal(&mut self, item: &str) {
        self.of(item).removals += 1;
    }

    /// The answer to a removal.
    pub(super) fn removed(&mut self, now: Moment, item: &str, has_succeeded: bool) -> Verdict {
        let tenure = self.of(item);
        if !has_succeeded {
            tenure.removals -= 1;
        } else if tenure.ended.replace(now).is_some() {
            return Err("two contenders have removed the same item");
        }
        Ok(())
    }

    /// A read that was sent at `asked` has found these items, perhaps among others.
    pub(super) fn found_some(&mut self, asked: Moment, now: Moment, items: &[String]) -> Verdict {
        items.iter().try_for_each(|item| match self.of(item).ended {
            Some(ended) if ended < asked => Err("an item that a contender had removed is there"),
            _ => self.created(now, item, true),
        })
    }

    /// The same if it has read the whole key.
    pub(super) fn found_all(&mut self, asked: Moment, now: Moment, items: &[String]) -> Verdict {
        let is_due = |tenure: &Tenure| tenure.removals == 0 && tenure.began.is_some_and(|began| began < asked);
        if self.0.iter().any(|(item, tenure)| is_due(tenure) && !items.contains(item)) {
            return Err("an item that no contender has removed is gone");
        }
        self.found_some(asked, now, items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_may_be_gone_only_while_a_removal_may_have_succeeded() {
        let mut tenures = Tenures::default();
        tenures.created(10, "a", true).unwrap();
        assert!(tenures.found_all(9, 12, &[]).is_ok());
        assert!(tenures.found_all(11, 12, &[]).is_err());
        tenures.begin_removal("a");
        assert!(tenures.found_all(11, 12, &[]).is_ok());
        tenures.removed(13, "a", false).unwrap();
        assert!(tenures.found_all(11, 14, &[]).is_err());
    }

    #[test]
    fn an_item_is_removed_once_and_for_good() {
        let mut tenures = Tenures::default();
        (0..2).for_each(|_| tenures.begin_removal("a"));
        tenures.removed(10, "a", true).unwrap();
        assert!(tenures.found_some(9, 12, &["a".to_owned()]).is_ok());
        assert!(tenures.found_some(11, 12, &["a".to_owned()]).is_err());
        assert!(tenures.removed(13, "a", true).is_err());
    }

    #[test]
    fn a_refused_item_is_seen_neither_before_nor_after_its_refusal() {
        let mut tenures = Tenures::default();
        tenures.found_some(1, 2, &["a".to_owned()]).unwrap();
        assert!(tenures.created(3, "a", false).is_err());
        tenures.created(3, "b", false).unwrap();
        assert!(tenures.found_some(4, 5, &["b".to_owned()]).is_err());
    }
}
