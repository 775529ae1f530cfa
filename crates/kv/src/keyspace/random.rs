//! RANDOMKEY.
//!
//! Keys are ordered but not numbered, so a random key in a large database is found by narrowing down a range. Up to
//! [`COUNTED_KEYS_MAX`] keys, the choice is exactly uniform. Beyond that, one byte after the other is drawn between
//! those of the first and last remaining key, until at most one key is left; then one of the following keys is drawn.
//! So every key can be chosen, but keys in sparse regions are more likely.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::Direction;
use dstore_storage::layout::key;

use crate::eval::draws::below;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::stop::Stop;
use crate::eval::walk::{first_user_key, walk};

/// Up to this many keys, the whole database is read.
const COUNTED_KEYS_MAX: u64 = 512;

/// Number of keys after the drawn position from which one is chosen.
const WINDOW_KEYS: usize = 32;

/// Maximum bytes drawn for a position. More would only distinguish nearly equal keys.
const DRAWN_BYTES_MAX: usize = 24;

/// How often to retry when a window has only expired keys.
const TRIES: usize = 16;

/// `RANDOMKEY`
pub(crate) fn randomkey(evaluation: &mut Evaluation<'_>, _: Command<'_>) -> Result<Reply, Stop> {
    let mut names = random_names(evaluation)?;
    if names.is_empty() {
        return Ok(Reply::Null);
    }
    let chosen = below(evaluation, names.len() as u64) as usize;
    Ok(Reply::Bulk(names.swap_remove(chosen)))
}

/// Neighbouring keys at a random place of the selected database; all of them if it is small.
pub(crate) fn random_names(evaluation: &mut Evaluation<'_>) -> Result<Vec<Bytes>, Stop> {
    let span = key::db_span(evaluation.context.db);
    let count = evaluation.view.key_count(evaluation.context.db)?;
    if count <= COUNTED_KEYS_MAX {
        return live_names(evaluation, span, COUNTED_KEYS_MAX as usize);
    }
    for _ in 0..TRIES {
        let start = draw_position(evaluation, span.clone())?;
        let found = live_names(evaluation, start..span.end.clone(), WINDOW_KEYS)?;
        if !found.is_empty() {
            return Ok(found);
        }
    }
    // Nearly everything has expired: take the first key that has not.
    let mut found = Vec::new();
    walk(evaluation, &span.start..&span.end, Direction::Forward, &mut |entry| {
        if !evaluation.is_live(&entry.head)? {
            return Ok(ControlFlow::Continue(()));
        }
        found.push(Bytes::from(entry.user_key));
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

/// Those of the first `window` keys in a span that are not expired.
fn live_names(evaluation: &Evaluation<'_>, span: Range<Vec<u8>>, window: usize) -> Result<Vec<Bytes>, Stop> {
    let mut left = window;
    let mut keys = Vec::new();
    walk(evaluation, &span.start..&span.end, Direction::Forward, &mut |entry| {
        if evaluation.is_live(&entry.head)? {
            keys.push(Bytes::from(entry.user_key));
        }
        left -= 1;
        Ok(if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(keys)
}

/// A random position among the keys of a database.
fn draw_position(evaluation: &mut Evaluation<'_>, span: Range<Vec<u8>>) -> Result<Vec<u8>, Stop> {
    let db = evaluation.context.db;
    let ends = |start: &[u8], end: &[u8]| {
        let first = first_user_key(evaluation.view, start..end, Direction::Forward)?;
        let last = first_user_key(evaluation.view, start..end, Direction::Backward)?;
        Ok::<_, Stop>(first.zip(last))
    };
    let Some((mut first, mut last)) = ends(&span.start, &span.end)? else {
        return Ok(span.start);
    };
    for _ in 0..DRAWN_BYTES_MAX {
        let shared = first.iter().zip(&last).take_while(|(a, b)| a == b).count();
        let (low, high) = (first.get(shared).copied(), last.get(shared).copied());
        let Some(high) = high else {
            // Only one key is left.
            return Ok(key::encode_prefix(db, &first));
        };
        let low = low.unwrap_or(0);
        let byte = low + below(evaluation, u64::from(high - low) + 1) as u8;
        first.truncate(shared);
        first.push(byte);
        let start = key::encode_prefix(db, &first);
        let end = key::prefix_successor(&start).expect("tag 0x03 has a successor");
        let corner = (
            first_user_key(evaluation.view, &start..&end, Direction::Forward)?,
            first_user_key(evaluation.view, &start..&end, Direction::Backward)?,
        );
        match corner {
            (Some(corner_first), Some(corner_last)) => (first, last) = (corner_first, corner_last),
            _ => return Ok(start),
        }
    }
    Ok(key::encode_prefix(db, &first))
}
