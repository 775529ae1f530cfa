//! [`Term`]: a value in an element's attributes, as the attribute index stores it.
//!
//! ```text
//! term = hash of the member's name (u32) | 0 for the member, 1 for an item of its array (u8) | number (u64) | kind (u8) | hash of a text (u32)
//! ```
//!
//! A filter converts any value to a number, so terms sort by that number first. One span of terms then has all values that a comparison
//! with a number accepts, whatever their types. Equal hashes only add candidates. Terms are part of the stored format, and so is the
//! conversion of texts to numbers.

use xxhash_rust::xxh3::xxh3_64;

use super::attributes;
use super::value::Value;

/// The most terms that one element has. It bounds the records that a change of its attributes writes.
pub(super) const TERMS_MAX: usize = 64;
pub(crate) const TERM_BYTES: usize = 18;

/// The number 0 in [`sortable`] form.
pub(super) const ZERO: u64 = 1 << 63;

/// The type of a value. The order is stored, and lets one span cover the types that a comparison treats alike.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Number = 0,
    /// An array whose items have terms of their own, or an array within an array.
    Array = 1,
    /// An array with too many items for the index.
    LongArray = 2,
    Text = 3,
    Null = 4,
}

/// See the [module](self). Terms sort as their stored forms do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Term {
    name_hash: u32,
    is_item: bool,
    number: u64,
    kind: Kind,
    text_hash: u32,
}

/// The first and the last term of a span.
pub(crate) type Span = [Term; 2];

/// A member of the attributes, or the items of its array.
#[derive(Clone, Copy)]
pub(super) struct Field {
    name_hash: u32,
    is_item: bool,
}

impl Field {
    pub(super) fn member(name: &[u8]) -> Field {
        Field { name_hash: xxh3_64(name) as u32, is_item: false }
    }

    pub(super) fn items(self) -> Field {
        Field { is_item: true, ..self }
    }

    /// The term of a value in this field.
    pub(super) fn term(self, value: Value<'_>) -> Term {
        let (kind, text_hash) = match value {
            Value::Null => (Kind::Null, 0),
            Value::Number(_) => (Kind::Number, 0),
            Value::Text(text) => (Kind::Text, xxh3_64(&text.bytes()) as u32),
            Value::Tuple(_) | Value::Array(_) => (Kind::Array, 0),
        };
        Term { text_hash, ..self.first(sortable(value.number()), kind) }
    }

    /// The first term with this [`sortable`] number and this kind.
    pub(super) fn first(self, number: u64, kind: Kind) -> Term {
        Term { name_hash: self.name_hash, is_item: self.is_item, number, kind, text_hash: 0 }
    }

    /// The last term with this [`sortable`] number and this kind.
    pub(super) fn last(self, number: u64, kind: Kind) -> Term {
        Term { text_hash: u32::MAX, ..self.first(number, kind) }
    }
}

/// An integer that sorts as the number does. Both zeros are equal, and every NaN follows infinity.
pub(super) fn sortable(number: f64) -> u64 {
    if number.is_nan() {
        u64::MAX
    } else if number < 0.0 {
        !number.to_bits()
    } else {
        number.to_bits() | ZERO
    }
}

impl Term {
    /// The only term of an element with too many members. Such an element is a candidate for every filter.
    pub(crate) const UNINDEXED: Term =
        Term { name_hash: 0, is_item: false, number: 0, kind: Kind::Number, text_hash: 0 };

    /// The terms of an element's attributes: sorted, distinct, and at most [`TERMS_MAX`].
    pub(crate) fn all_of(attributes: &[u8]) -> Vec<Term> {
        let members = attributes::members(attributes)
            .filter_map(|(name, mut rest)| Some((Field::member(name), attributes::value(&mut rest)?)));
        let members = Vec::from_iter(members.take(TERMS_MAX + 1));
        let Some(mut room) = TERMS_MAX.checked_sub(members.len()) else { return vec![Term::UNINDEXED] };
        let mut terms = Vec::with_capacity(members.len());
        for (field, value) in members {
            let mut term = field.term(value);
            if let Value::Array(array) = value {
                let before = terms.len();
                terms.extend(attributes::items(array).take(room + 1).map(|item| field.items().term(item)));
                if let Some(left) = room.checked_sub(terms.len() - before) {
                    room = left;
                } else {
                    terms.truncate(before);
                    term.kind = Kind::LongArray;
                }
            }
            terms.push(term);
        }
        terms.sort_unstable();
        terms.dedup();
        terms
    }

    pub(crate) fn encode(self) -> [u8; TERM_BYTES] {
        let mut bytes = [0; TERM_BYTES];
        bytes[..4].copy_from_slice(&self.name_hash.to_be_bytes());
        bytes[4] = self.is_item.into();
        bytes[5..13].copy_from_slice(&self.number.to_be_bytes());
        bytes[13] = self.kind as u8;
        bytes[14..].copy_from_slice(&self.text_hash.to_be_bytes());
        bytes
    }
}
