//! Eviction: chooses keys to delete when the data has reached `maxmemory`. They are deleted through the log, like keys deleted by clients.
//!
//! The least recently used key is not known. So a *pool* of a few hundred keys is drawn, and those of them are evicted that
//! were used least recently. Finding a random place costs much more than reading on from there, so keys are drawn in *windows* of neighbours.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use dstore_resp::Reply;
use dstore_storage::layout::{Kind, key, local};
use dstore_storage::{Direction, RangeId};

use crate::eval::change::Change;
use crate::eval::context::{Context, Mode, Outcome};
use crate::eval::draws::below;
use crate::eval::error::ViewError;
use crate::eval::evaluation::Evaluation;
use crate::eval::events::Happening;
use crate::eval::settings::policy::Policy;
use crate::eval::stop::Stop;
use crate::eval::view::View;
use crate::keyspace::happenings::evicted;
use crate::keyspace::object::{MEMORY_SAMPLES, key_bytes};
use crate::keyspace::random::random_names;
use crate::keyspace::sweep::walk_index;

/// Windows in a pool.
const WINDOWS: u32 = 16;

/// Keys in a window of the expiry index.
const WINDOW_KEYS: usize = 32;

/// Keys evicted per call. Bounds how long it blocks the loop.
const KEYS_MAX: usize = 100;

/// A key that may be evicted.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Drawn {
    /// The deadline under which the expiry index names it, if it was drawn from there.
    deadline_ms: Option<u64>,
    db: u8,
    name: Bytes,
}

/// The result of an eviction.
#[derive(Debug)]
pub struct Evicted {
    /// The deletions.
    pub outcome: Outcome,
    /// Number of evicted keys.
    pub keys: u64,
    /// The estimated size of the collections whose members are left for the sweep.
    pub orphan_bytes: u64,
}

/// Evicts keys until about `wanted_bytes` are free, but only so many in one call. `last_use` returns the age of a key's last use
/// in any unit: the highest value is evicted first.
///
/// # Errors
/// If the view fails.
pub fn evict<'a>(
    view: &'a dyn View,
    range: RangeId,
    context: Context<'a>,
    (policy, wanted_bytes): (Policy, u64),
    last_use: &dyn Fn(&[u8]) -> u64,
) -> Result<Evicted, ViewError> {
    assert!(matches!(context.mode, Mode::Write { .. }), "an eviction is part of an entry");
    let mut evaluation = Evaluation::new(view, context);
    let mut choice = Choice { range, policy, last_use, happened: Vec::new(), orphan_bytes: 0 };
    // A walk that was too long ends it too. The keys that were removed until then stay removed.
    if let Err(Stop::View(error)) = choice.remove(&mut evaluation, wanted_bytes) {
        return Err(error);
    }
    let Choice { happened, orphan_bytes, .. } = choice;
    let messages = evaluation.context.state.shared.events.messages(&happened);
    let outcome = Outcome { changes: evaluation.changes, messages, ..Outcome::unchanged(Reply::OK) };
    Ok(Evicted { outcome, keys: happened.len() as u64, orphan_bytes })
}

/// An eviction in progress.
struct Choice<'a> {
    range: RangeId,
    policy: Policy,
    last_use: &'a dyn Fn(&[u8]) -> u64,
    /// One for each evicted key.
    happened: Vec<Happening>,
    orphan_bytes: u64,
}

impl Choice<'_> {
    fn remove(&mut self, evaluation: &mut Evaluation<'_>, mut wanted_bytes: u64) -> Result<(), Stop> {
        let pool = self.pool(evaluation)?;
        let one_of = evaluation.context.limits.maxmemory_samples;
        let share = if self.policy.looks_at_use() { pool.len().div_ceil(one_of) } else { pool.len() };
        for drawn in &pool {
            if wanted_bytes == 0 || evaluation.changes.len() >= share.min(KEYS_MAX) {
                break;
            }
            wanted_bytes = wanted_bytes.saturating_sub(self.remove_one(evaluation, drawn)?);
        }
        Ok(())
    }

    /// Removes a key if the policy allows it. Returns about how many bytes that frees.
    fn remove_one(&mut self, evaluation: &mut Evaluation<'_>, drawn: &Drawn) -> Result<u64, Stop> {
        evaluation.context.db = drawn.db;
        let slot = evaluation.open(&drawn.name)?;
        match (slot.live(), drawn.deadline_ms) {
            (Some(record), deadline_ms) if deadline_ms.is_none() || deadline_ms == record.head.expires_at_ms => {
                let encoding_bytes = record.head.encoded_len() + slot.data_key().len() - drawn.name.len();
                let mut bytes = key_bytes(evaluation, record, &drawn.name, MEMORY_SAMPLES)?;
                evaluation.remove(&slot);
                self.happened.push(evicted(slot.data_key()));
                if record.head.kind != Kind::String && record.head.generation.is_some() {
                    // It is an estimate. If too few keys are evicted, the next call makes up for it.
                    bytes += bytes / 4;
                    self.orphan_bytes += bytes;
                }
                return Ok(bytes + encoding_bytes as u64);
            }
            // Only a field expires.
            (Some(record), deadline_ms) if deadline_ms == record.head.members_expire_from_ms => {}
            // FLUSHDB has left this record in the index.
            (_, Some(deadline_ms)) => {
                let key = local::expiry_key(self.range, deadline_ms, slot.data_key());
                evaluation.changes.push(Change::Sub { key, record: None });
            }
            (_, None) => {}
        }
        Ok(0)
    }

    /// Distinct keys, in the order in which they should go.
    fn pool(&self, evaluation: &mut Evaluation<'_>) -> Result<Vec<Drawn>, Stop> {
        let drawn = if self.policy.is_volatile() { draw_volatile(evaluation, self.range)? } else { draw(evaluation)? };
        let mut pool = Vec::from_iter(drawn);
        if self.policy != Policy::VolatileTtl {
            let age = |drawn: &Drawn| (self.last_use)(&key::encode_buf(drawn.db, &drawn.name));
            pool.sort_by_cached_key(|drawn| (Reverse(age(drawn)), evaluation.context.cursors.draw()));
        }
        Ok(pool)
    }
}

/// Random keys. Each window is from a database that is drawn in proportion to its number of keys.
fn draw(evaluation: &mut Evaluation<'_>) -> Result<BTreeSet<Drawn>, Stop> {
    let databases = 0..evaluation.context.limits.databases;
    let counts = databases.map(|db| evaluation.view.key_count(db)).collect::<Result<Vec<u64>, _>>()?;
    let (all, mut pool) = (counts.iter().sum(), BTreeSet::new());
    for _ in 0..WINDOWS {
        if pool.len() as u64 == all {
            break;
        }
        let mut at = below(evaluation, all);
        let db = counts.iter().position(|count| {
            let is_here = at < *count;
            at = at.saturating_sub(*count);
            is_here
        });
        let db = db.unwrap_or(0) as u8;
        evaluation.context.db = db;
        pool.extend(random_names(evaluation)?.into_iter().map(|name| Drawn { deadline_ms: None, db, name }));
    }
    Ok(pool)
}

/// Keys in the expiry index: those that expire next, and others after random times.
fn draw_volatile(evaluation: &mut Evaluation<'_>, range: RangeId) -> Result<BTreeSet<Drawn>, ViewError> {
    let view = evaluation.view;
    let mut pool = BTreeSet::from_iter(expiring(view, range, evaluation.time_ms() + 1, KEYS_MAX)?);
    let Some(from_ms) = pool.last().and_then(|drawn| drawn.deadline_ms) else { return Ok(pool) };
    let (index, mut span_ms) = (local::expiry_span(range), 0);
    view.scan(&index.start..&index.end, Direction::Backward, &mut |key, _| {
        span_ms = local::decode_expiry(key).map_or(0, |(last_ms, _)| last_ms.saturating_sub(from_ms));
        ControlFlow::Break(())
    })?;
    // Ever shorter spans, since the last deadline may be far behind most others.
    for halved in 0..WINDOWS {
        pool.extend(expiring(view, range, from_ms + below(evaluation, span_ms >> halved), WINDOW_KEYS)?);
    }
    Ok(pool)
}

/// The next keys in the expiry index from a given time on.
fn expiring(view: &dyn View, range: RangeId, from_ms: u64, keys_max: usize) -> Result<Vec<Drawn>, ViewError> {
    let mut found = Vec::new();
    walk_index(view, range, from_ms, u64::MAX, &mut |deadline_ms, data_key| {
        let name = key::decode(data_key).ok().filter(|name| name.sub.is_empty());
        found.extend(name.map(|name| Drawn { deadline_ms: Some(deadline_ms), db: name.db, name: name.key.into() }));
        if found.len() < keys_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(found)
}
