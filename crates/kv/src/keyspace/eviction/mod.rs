//! Eviction: finds the keys that a policy gives up first, and deletes them. `docs/internals/eviction.md` gives the reasons.
//!
//! ```text
//!  Ranking: a score for each key ──> sampling scan: walks the keys, keeps the lowest ──> evict: deletes those whose score has not risen
//! ```

pub(crate) mod ranking;
pub(crate) mod sampling;

use dstore_resp::Reply;
use dstore_storage::layout::key;

use self::ranking::{Ranked, Ranking};
use self::sampling::Candidate;
use crate::eval::context::{Context, Mode, Outcome};
use crate::eval::error::ViewError;
use crate::eval::evaluation::Evaluation;
use crate::eval::key_use::KeyHash;
use crate::eval::stale_series::removed_series;
use crate::eval::stop::Stop;
use crate::eval::view::View;
use crate::keyspace::events::evicted;
use crate::keyspace::object::{MEMORY_SAMPLES, key_bytes};

/// A key counts as in use if it was read in this time, after its last write.
const IN_USE_MS: u64 = 60_000;

/// What to evict.
#[derive(Clone, Copy)]
pub struct Wanted<'a> {
    /// The keys in the order in which they should go.
    pub candidates: &'a [Candidate],
    /// The ranking that gave them their scores.
    pub ranking: Ranking,
    /// Whether a key stays if its score has risen since.
    pub spares_used: bool,
    /// The keys that must stay in any case.
    pub is_locked: &'a dyn Fn(&[u8]) -> bool,
    /// About so many bytes are enough.
    pub bytes: u64,
}

/// The result of an eviction.
#[derive(Debug)]
pub struct Evicted {
    /// The deletions.
    pub outcome: Outcome,
    /// The evicted keys.
    pub keys: Vec<EvictedKey>,
    /// How many candidates were evicted or spared.
    pub passed: usize,
    /// The estimated size of the evicted keys.
    pub bytes: u64,
}

/// A key that was evicted.
#[derive(Clone, Copy, Debug)]
pub struct EvictedKey {
    /// Its database.
    pub db: u8,
    /// Its hash.
    pub hash: KeyHash,
    /// Whether it was read within the last minute, after its last write.
    pub was_in_use: bool,
    /// The estimated size of the records that it leaves to the sweep: the members of a large collection.
    pub orphan_bytes: u64,
}

/// Deletes candidates until enough bytes are free, or until one is not in memory.
///
/// # Errors
/// If the view fails, or the first candidate is not in memory.
pub fn evict<'a>(view: &'a dyn View, context: Context<'a>, wanted: Wanted<'_>) -> Result<Evicted, ViewError> {
    assert!(matches!(context.mode, Mode::Write { .. }), "an eviction is part of an entry");
    let mut evaluation = Evaluation::new(view, context);
    let mut done = Evicted { outcome: Outcome::unchanged(Reply::OK), keys: Vec::new(), passed: 0, bytes: 0 };
    for candidate in wanted.candidates {
        if done.bytes >= wanted.bytes {
            break;
        }
        match remove(&mut evaluation, candidate, &wanted, &mut done) {
            Err(Stop::View(ViewError::NotInMemory)) if done.passed > 0 => break,
            Err(Stop::View(error)) => return Err(error),
            Ok(()) | Err(Stop::Reply(_) | Stop::Own(..) | Stop::NeedsTime) => done.passed += 1,
        }
    }
    removed_series(&evaluation.changes).for_each(|data_key| evaluation.context.state.stale_series.note(data_key));
    done.outcome.changes = evaluation.changes;
    Ok(done)
}

/// Removes a key if it still is what the sampling scan has seen.
fn remove(
    evaluation: &mut Evaluation<'_>,
    candidate: &Candidate,
    wanted: &Wanted<'_>,
    done: &mut Evicted,
) -> Result<(), Stop> {
    let data_key = &candidate.data_key;
    if (wanted.is_locked)(data_key) {
        return Ok(());
    }
    let name = key::decode(data_key).map_err(|error| ViewError::corrupt(data_key, error))?;
    evaluation.context.db = name.db;
    let slot = evaluation.open(&name.key)?;
    let Some(record) = slot.live() else { return Ok(()) };
    let (state, now_ms, ranked) = (evaluation.context.state, evaluation.time_ms(), Ranked::of(data_key, &record.head));
    let Some(score) = wanted.ranking.score(&ranked, state.uses.as_deref(), now_ms) else { return Ok(()) };
    if wanted.spares_used && score > candidate.score {
        return Ok(());
    }
    let mut bytes = key_bytes(evaluation, record, &name.key, MEMORY_SAMPLES)?;
    let leaves_orphans = record.head.chunked.is_none() && record.head.generation.is_some();
    if leaves_orphans {
        // It is an estimate. If too few keys are evicted, the next call makes up for it.
        bytes += bytes / 4;
    }
    done.bytes += bytes + (record.head.encoded_len() + data_key.len() - name.key.len()) as u64;
    let last_use = state.uses.as_ref().and_then(|uses| uses.get(now_ms, ranked.hash));
    let was_in_use = last_use.is_some_and(|last| last.at_ms > ranked.written_ms && now_ms < last.at_ms + IN_USE_MS);
    done.keys.push(EvictedKey {
        db: name.db,
        hash: ranked.hash,
        was_in_use,
        orphan_bytes: if leaves_orphans { bytes } else { 0 },
    });
    if state.shared.events.is_any() {
        done.outcome.messages.extend(state.shared.events.messages(&[evicted(data_key)]));
    }
    evaluation.remove(&slot);
    Ok(())
}
