//! A path through the keys of a database, which leads to a prefix.
//!
//! For keys like `user:1000012345` among others, the path is: `u`, 4 shared bytes, `1`, `0`, `0`, `0`, `0`.
//!
//! # Why no key is missed
//!
//! Let S be the keys that are there from the beginning of the scan to its end, P the position that was encoded and P'
//! what decoding makes of it, perhaps elsewhere and much later. Nothing of S in P.. may lie before P'. Follow the path: so
//! far both agree, on a prefix `p`. A byte is the same for both. With n shared bytes, all keys that began with `p` then
//! went on with `s`, while the first that does so now goes on with `s'`. If `s' = s`, both agree still. If `s' < s`, P' is
//! below P whatever follows. If `s' > s`, no key with `p` and `s` is there any more; S had no others with `p`, so S has
//! none between P and P', which both begin with `p`. Where a path ends or leads nowhere, the prefix so far is below P.
//!
//! # Why a new key does not send the scan back
//!
//! A new key with `s' < s` leads to a P' before all keys with `s`. If such a key came and went all the time, as a lock does, the
//! scan would begin again and again. But the bytes of the path still tell which keys of S lie before P, whatever `s` was. A key
//! of S that begins with `p` goes on with `s`, so it first differs from P at a byte that the path spells out. Hence a scan may skip
//! every key that is lower than the path at the first such byte that differs, or that ends before the path does: it was returned
//! already, or it is not in S.

use std::cmp::Ordering;

use dstore_storage::Direction;
use dstore_storage::layout::key;

use crate::eval::error::ViewError;
use crate::eval::view::View;
use crate::eval::walk::first_user_key;

/// One step of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The next byte.
    Byte(u8),
    /// This many bytes that all keys here share: those of the first key are meant.
    Shared(usize),
}

/// A cursor and its position: all keys with this prefix, and all after them.
pub(crate) struct Anchor {
    pub(crate) cursor: u64,
    pub(crate) prefix: Vec<u8>,
}

/// The steps of a cursor. The empty path leads to the first key.
#[derive(Debug, Default)]
pub(crate) struct Path(pub(super) Vec<Step>);

impl Path {
    /// The prefix that the path leads to.
    pub(crate) fn follow(&self, view: &dyn View, db: u8) -> Result<Vec<u8>, ViewError> {
        let mut prefix = Vec::new();
        for step in &self.0 {
            match *step {
                Step::Byte(byte) => prefix.push(byte),
                Step::Shared(count) => {
                    let first = outermost(view, db, &prefix, Direction::Forward)?.unwrap_or_default();
                    let Some(shared) = first.get(prefix.len()..prefix.len() + count) else { break };
                    prefix.extend_from_slice(shared);
                }
            }
        }
        Ok(prefix)
    }

    /// If the scan may skip this key: the prefix above it at which the scan goes on.
    pub(crate) fn skip(&self, user_key: &[u8]) -> Option<Vec<u8>> {
        let mut at = 0;
        for step in &self.0 {
            match *step {
                Step::Byte(byte) => match user_key.get(at).cmp(&Some(&byte)) {
                    Ordering::Less => return Some([&user_key[..at], &[byte]].concat()),
                    Ordering::Equal => at += 1,
                    Ordering::Greater => return None,
                },
                Step::Shared(count) if user_key.len() < at + count => return Some([user_key, &[0]].concat()),
                Step::Shared(count) => at += count,
            }
        }
        None
    }
}

/// The length of the prefix shared by all keys that start with `prefix`.
pub(super) fn shared_len(view: &dyn View, db: u8, prefix: &[u8]) -> Result<usize, ViewError> {
    let first = outermost(view, db, prefix, Direction::Forward)?;
    let last = outermost(view, db, prefix, Direction::Backward)?;
    Ok(first.zip(last).map_or(prefix.len(), |(first, last)| common_len(&first, &last)))
}

/// The length of the prefix that two keys share.
pub(super) fn common_len(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

/// The first or the last key that starts with `prefix`.
fn outermost(view: &dyn View, db: u8, prefix: &[u8], direction: Direction) -> Result<Option<Vec<u8>>, ViewError> {
    let start = key::encode_prefix(db, prefix);
    let end = key::prefix_successor(&start).expect("tag 0x03 has a successor");
    first_user_key(view, &start..&end, direction)
}
