//! The records of a range without a shape, which is the only range of an unsplit cluster. This file goes with level 20.

use dstore_storage::layout::tag;

/// The range has all records with these tags.
pub(super) const OWNED_TAGS: [u8; 5] = [tag::USER, tag::RECEIPT, tag::LIBRARY, tag::FEED, tag::INDEX];

/// A backup copies all records with these tags.
pub(super) const BACKED_UP_TAGS: [u8; 3] = [tag::USER, tag::RECEIPT, tag::LIBRARY];
