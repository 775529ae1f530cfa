//! [`LossFinder`] picks the change in a key's history that has taken the most away. The last change of a key that is in use is the
//! application's, and not the mistake.

use dstore_backup::{KeyChange, KeyState, RemovalCause};
use dstore_storage::layout::Stamp;
use dstore_transfer::listing::ListedValue;

use super::value::KeyVersions;

/// A decline of a key's size, in one change or in many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Loss {
    /// When it began.
    pub(super) stamp: Stamp,
    /// The effective timestamp of the log entry that ended it.
    pub(super) end: Stamp,
    /// The number of lost elements and groups. A value without elements counts as one.
    pub(super) elements: u64,
    /// Whether the whole key expired at `stamp`.
    pub(super) is_expiry: bool,
}

/// Finds the largest decline of a key's size from any peak, and the latest of equal ones.
#[derive(Default)]
pub(super) struct LossFinder {
    /// The size from which the key is declining, and the loss so far.
    decline: Option<(u64, Loss)>,
    pub(super) largest: Option<Loss>,
}

/// The moment at which the key expired, if it did so before this change. Its record is removed or replaced only later.
pub(super) fn expiry_stamp(change: &KeyChange) -> Option<Stamp> {
    change.before.as_ref()?.head.expires_at_ms.filter(|ms| *ms <= change.stamp.ms()).map(Stamp::from_ms)
}

fn size_of_value(state: &KeyState, value: &ListedValue<'_>) -> u64 {
    // A value whose elements are not listed also exists without any.
    value.size().unwrap_or_else(|| 1 + dstore_kv::count_in_head(&state.head, &state.value).unwrap_or(0))
}

impl LossFinder {
    /// Takes in the next change of the key.
    pub(super) fn add_change(&mut self, change: &KeyChange, versions: &KeyVersions<'_>) {
        let Some(before) = &change.before else { return };
        let expiry = expiry_stamp(change);
        // Fields that have reached their own deadlines are no loss.
        let has_expired_fields = before.head.members_expire_from_ms.is_some_and(|ms| ms <= change.stamp.ms());
        if expiry.is_none()
            && (change.removal == Some(RemovalCause::Expired) || has_expired_fields && change.after.is_some())
        {
            self.decline = None;
            return;
        }
        let is_same_value =
            |after: &&KeyState| change.removal.is_none() && expiry.is_none() && after.head.kind == before.head.kind;
        let after = change.after.as_ref().filter(is_same_value);
        let old = size_of_value(before, &versions.before(before));
        let new = after.map_or(0, |after| size_of_value(after, &versions.after(after)));
        // A value that goes as a whole is a loss of its own: an earlier time would lack its latest elements.
        self.decline = self.decline.filter(|_| after.is_some());
        self.add_sizes(expiry.unwrap_or(change.stamp), change.end, [old, new], expiry.is_some());
        self.decline = self.decline.filter(|_| after.is_some());
    }

    fn add_sizes(&mut self, stamp: Stamp, end: Stamp, [old, new]: [u64; 2], is_expiry: bool) {
        let first = Loss { stamp, end, elements: 0, is_expiry };
        let (peak, loss) = self.decline.filter(|(peak, _)| *peak > old).unwrap_or((old, first));
        let loss = Loss { end, elements: peak.saturating_sub(new), ..loss };
        self.decline = Some((peak, loss));
        if new < old && self.largest.is_none_or(|largest| largest.elements <= loss.elements) {
            self.largest = Some(loss);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_decline_is_found_among_other_changes() {
        let cases = [
            (&[1, 2, 2, 3][..], None),
            (&[8, 9, 1, 2, 3, 2], Some((1, 8))),
            (&[9, 8, 7, 8, 6, 5, 6], Some((0, 4))),
            (&[2, 1, 2, 1], Some((2, 1))),
        ];
        for (sizes, expected) in cases {
            let mut finder = LossFinder::default();
            for (ms, pair) in (0..).zip(sizes.windows(2)) {
                finder.add_sizes(Stamp::from_ms(ms), Stamp::from_ms(ms), [pair[0], pair[1]], false);
            }
            assert_eq!(finder.largest.map(|loss| (loss.stamp.ms(), loss.elements)), expected, "{sizes:?}");
        }
    }
}
