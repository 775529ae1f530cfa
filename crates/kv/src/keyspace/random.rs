//! RANDOMKEY: every key is equally likely, whatever it is called.
//!
//! Keys are ordered but not numbered, so only a walk through all of them can choose fairly. A small database is walked for each
//! draw. For a larger one, the node keeps a [`KeySample`], and walks again when that is used up or the keys have changed. One call
//! walks at most [`FIRST_PORTION_KEYS`] keys. In a larger database, the first calls therefore draw from the part that was walked.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::Direction;
use dstore_storage::layout::key;

use crate::eval::draws::below;
use crate::eval::evaluation::{Command, Evaluation};
use crate::eval::key_sample::{KeySample, Names};
use crate::eval::stop::Stop;
use crate::eval::walk::walk_view;

/// Up to this many keys, each draw reads the whole database.
const SMALL_KEYS_MAX: u64 = 512;

/// Keys that one call walks while there is no complete sample, and while there is an older one.
const FIRST_PORTION_KEYS: u64 = 1 << 18;
const LATER_PORTION_KEYS: u64 = 1 << 15;

/// A sample serves for a second, and for a millisecond more for each so many keys. So walks take a few percent of one thread at most.
const AGE_MS_MIN: u64 = 1_000;
const KEYS_PER_MS_OF_AGE: u64 = 50;

/// It is outdated at once when the number of keys has changed by this share.
const CHANGED_SHARE: u64 = 32;

/// After a smaller change, it is outdated when there was one draw for each so many keys.
const KEYS_PER_DRAW: u64 = 64;

/// So many draws in a row may find their keys gone before the sample is dropped.
const TRIES: u64 = 16;

/// `RANDOMKEY`
pub(crate) fn randomkey(evaluation: &mut Evaluation<'_>, _: Command<'_>) -> Result<Reply, Stop> {
    let db = evaluation.context.db;
    let keys = evaluation.view.key_count(db)?;
    let mut sample =
        if keys > SMALL_KEYS_MAX { evaluation.context.cursors.key_sample(db) } else { KeySample::default() };
    if sample.partial.is_some() || is_outdated(&sample, keys, evaluation.time_ms()) {
        walk_on(evaluation, &mut sample, keys)?;
    }
    let mut drawn = draw(evaluation, &mut sample)?;
    if drawn.is_none() && sample.misses > 0 {
        sample = KeySample::default();
        walk_on(evaluation, &mut sample, keys)?;
        drawn = draw(evaluation, &mut sample)?;
    }
    if keys > SMALL_KEYS_MAX {
        evaluation.context.cursors.keep_key_sample(db, sample);
    }
    Ok(drawn.map_or(Reply::Null, Reply::Bulk))
}

fn is_outdated(sample: &KeySample, keys: u64, now_ms: u64) -> bool {
    let Some(names) = &sample.complete else { return true };
    let changed = keys.abs_diff(names.keys);
    names.len() == 0
        || now_ms.abs_diff(names.at_ms) > AGE_MS_MIN + keys / KEYS_PER_MS_OF_AGE
        || changed > keys / CHANGED_SHARE
        || (changed + sample.misses > 0 && sample.draws > keys / KEYS_PER_DRAW)
        || sample.misses > 2 + sample.draws / CHANGED_SHARE
        || sample.used == names.len()
}

/// Walks the next portion of the database, and at least to a key that has not expired.
fn walk_on(evaluation: &mut Evaluation<'_>, sample: &mut KeySample, keys: u64) -> Result<(), Stop> {
    let span = key::db_span(evaluation.context.db);
    let (mut names, from) = match sample.partial.take() {
        Some((names, from)) => (Arc::unwrap_or_clone(names), from),
        None => (Names::new(evaluation.time_ms(), keys), span.start.into()),
    };
    let is_later = sample.complete.as_ref().is_some_and(|old| old.len() > 0 && keys > FIRST_PORTION_KEYS);
    let (mut left, mut next) = (if is_later { LATER_PORTION_KEYS } else { FIRST_PORTION_KEYS }, None);
    let view = evaluation.view;
    walk_view(view, &from[..]..&span.end, Direction::Forward, &mut |entry| {
        if left == 0 && names.len() > 0 {
            next = Some(Bytes::copy_from_slice(entry.data_key));
            return Ok(ControlFlow::Break(()));
        }
        left = left.saturating_sub(1);
        if evaluation.is_live(&entry.head)? {
            names.offer(evaluation.context.cursors.draw(), entry.user_key);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    match next {
        Some(next) => sample.partial = Some((names.into(), next)),
        None => *sample = KeySample { complete: Some(names.complete()), ..KeySample::default() },
    }
    Ok(())
}

/// A key of the sample that still exists.
fn draw(evaluation: &mut Evaluation<'_>, sample: &mut KeySample) -> Result<Option<Bytes>, Stop> {
    let complete = sample.complete.as_ref().filter(|names| names.len() > 0);
    let Some(names) = complete.or(sample.partial.as_ref().map(|(names, _)| names)) else { return Ok(None) };
    for _ in 0..TRIES {
        let place = if complete.is_some() && !names.has_all() && sample.used < names.len() {
            // A name repeats exactly as often as in draws from all keys. Any other draw takes the next unused name.
            let place = below(evaluation, names.offered).min(sample.used);
            sample.used += u64::from(place == sample.used);
            place
        } else {
            below(evaluation, names.len())
        };
        let Some(name) = names.get(place) else { break };
        sample.draws += 1;
        if evaluation.is_present(name)? {
            return Ok(Some(name.clone()));
        }
        sample.misses += 1;
    }
    Ok(None)
}
