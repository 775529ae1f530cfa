//! Key layout, head records, stamps and versions: the exact format of the ordered key space.
//!
//! Used by everything that reads or writes the data: evaluation (`dstore-kv`), engine tests, tools. It does no I/O and
//! uses no clock. `docs/internals/layout.md` documents the same formats.
//!
//! ```text
//! 0x01 | range id (u64 BE) | field ...                        range-local           [`local`]
//! 0x02 | table | id                                            system                [`system`]
//! 0x03 | db (u8) | escaped user key | 0x00 0x01 | sub ...     user data             [`key`], [`head`], [`Generation`]
//! 0x04 | name                                                 receipts of KV.ONCE   [`receipt`]
//! 0x05 | table | name                                         scripts and functions [`library`]
//! 0x06 | ...                                                  change feed           [`feed`]
//! ```
//!
//! Keys are *memcomparable*: the order of the encoded bytes is the order of the values. All integers are big-endian: in
//! keys because of this order, in values for uniformity.
//!
//! Invariants:
//! - every encoder has a decoder, and `decode(encode(x)) == x`;
//! - a decoder accepts only what an encoder can have written. It refuses unknown data with an error that names the
//!   location, since the alternative is a wrong answer.

pub mod chunk;
pub mod collection;
pub mod feed;
mod generation;
pub mod head;
pub mod index;
pub mod key;
pub mod library;
pub mod local;
pub mod receipt;
mod stamp;
pub mod system;
pub mod tag;

pub use generation::{Form, Generation};
pub use head::{Chunked, HeadError};
pub use key::{KeyBuf, KeyError, UserKey};
pub use stamp::Stamp;

pub use dstore_ids::RangeId;
