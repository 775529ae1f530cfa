//! [`Garbage`]: the part of a range's size that quotas leave out, because no client can reach it.
//!
//! A range stores the size of all its records. Some of them await the sweep: those of deleted or replaced collections, those that a bulk
//! removal has left, and the staged records of a large new value. The expiry index names all of them, by their generation. While there is a
//! limit, the leader follows these names and subtracts their records:
//!
//! ```text
//!  live size  =  stored size  -  garbage  -  withheld growth
//! ```
//!
//! A DEL does not know how large its collection is. So another thread counts new garbage, in *rounds* over a snapshot, and the leader adds
//! what it logs afterwards. Until then the database's growth is *withheld*: its live size can fall, but not rise. A round releases the growth
//! from before its start. So the live size never exceeds one that the database really had, and it lags by two rounds at most.
//!
//! Nothing of this is stored. A new leader first searches the expiry index, and evicts nothing until it has counted what it has found.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_kv::{DatabaseSet, Owner, PerDatabase, View, ViewError};
use dstore_raft::Time;
use dstore_storage::layout::{Form, Generation, Stamp, collection, key, local};
use dstore_storage::{Caching, Engine, WriteOp};

use crate::context::Context;
use crate::eval::view::OverlayView;
use crate::job::{JobOutput, Token};
use crate::tally::KeyStatsDelta;

/// The search covers the index records that are due within so many request timeouts. Those of staged values are the latest.
const SEARCHED_TIMEOUTS: u32 = 3;

/// The garbage of one generation.
#[derive(Debug, Default)]
struct Heap {
    /// Its records in the expiry index: whether each names the whole generation, and when it is due.
    names: BTreeSet<(bool, u64)>,
    /// Whether all records of the generation are garbage. Otherwise the collection lives, and only the sweep's changes are followed.
    is_whole: bool,
    /// The last count plus all later changes. Before the first count, the sweep makes it negative.
    bytes: i64,
    /// How much its records have grown since it has lost its last name. It may be a value now, whose growth is no garbage.
    grown_unnamed: i64,
    /// The changes that a snapshot may still lack, with the stamps of their entries.
    unapplied: VecDeque<(Stamp, i64)>,
    /// When a round first began to count it.
    since: Option<Time>,
    /// Once it has no name: until when it still counts as garbage.
    until: Option<Time>,
}

impl Heap {
    /// Takes in a change of its records. Returns the change of its garbage.
    fn grow(&mut self, mut grown: i64, stamp: Stamp) -> i64 {
        if self.names.is_empty() {
            let before = self.grown_unnamed;
            self.grown_unnamed += grown;
            grown = self.grown_unnamed.min(0) - before.min(0);
        }
        self.bytes += grown;
        self.unapplied.push_back((stamp, grown));
        grown
    }
}

/// What a round or the time until the next one keeps out of the live size.
#[derive(Debug, Default)]
struct Uncounted {
    /// The prefixes of the generations to count.
    prefixes: BTreeSet<Bytes>,
    databases: DatabaseSet,
    withheld: PerDatabase,
    /// The databases for which `withheld` includes the estimated sizes of evicted collections.
    evicted: DatabaseSet,
}

#[derive(Debug)]
struct Round {
    uncounted: Uncounted,
    /// The snapshot must have the entry with this stamp.
    needs: Stamp,
    /// Once it runs: its job, and the size that each heap had at the snapshot.
    job: Option<(Job, Vec<(Bytes, i64)>)>,
}

#[derive(Debug)]
struct Job {
    token: Token,
    /// Dropping this cancels the job.
    _wanted: Arc<()>,
}

/// How far a new leader has got with the garbage of earlier ones.
#[derive(Debug, Default)]
enum Start {
    #[default]
    New,
    Searching(Job),
    Counting,
    Done,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Garbage {
    start: Start,
    /// By the prefix of the generation's keys.
    heaps: BTreeMap<Bytes, Heap>,
    /// The prefixes of those that have lost their last name. A staged value's name is deleted and written again whenever it is postponed.
    unnamed: BTreeSet<Bytes>,
    /// The sum of the heaps in each database.
    bytes: PerDatabase<i64>,
    round: Option<Round>,
    next: Uncounted,
    /// The stored sizes minus `bytes`, at the last look.
    seen: PerDatabase,
    /// The stamp of the last entry that has changed anything here.
    last_stamp: Stamp,
}

/// The prefix of a collection's generation, if `sub_key` begins with one.
fn generation_prefix(sub_key: &[u8]) -> Option<&[u8]> {
    let head = key::head(sub_key).ok()?;
    let (generation, rest) = Generation::decode(&sub_key[head.len()..])?;
    (generation.form == Form::Collection).then(|| &sub_key[..sub_key.len() - rest.len()])
}

impl Garbage {
    /// The prefix under which a record's changes are followed, if any.
    pub(crate) fn prefix_of(&self, record_key: &[u8]) -> Option<&Bytes> {
        let prefix = (!self.heaps.is_empty()).then(|| generation_prefix(record_key))??;
        self.heaps.get_key_value(prefix).map(|(prefix, _)| prefix)
    }

    /// Takes in the changes of sizes that are logged at `stamp`.
    pub(super) fn add_delta(&mut self, delta: &KeyStatsDelta, stamp: Stamp, is_sweep: bool) {
        if !delta.emptied.is_empty() {
            self.heaps.retain(|prefix, _| !delta.emptied.has(prefix[1]));
            self.bytes.clear(delta.emptied);
            self.seen.clear(delta.emptied);
            for uncounted in self.round.iter_mut().map(|round| &mut round.uncounted).chain([&mut self.next]) {
                uncounted.withheld.clear(delta.emptied);
            }
        }
        if !delta.changes.is_empty() {
            self.last_stamp = stamp;
        }
        for (prefix, grown) in &delta.generations {
            if let Some(heap) = self.heaps.get_mut(prefix).filter(|heap| heap.is_whole || is_sweep) {
                *self.bytes.get_mut(prefix[1]) += heap.grow(*grown, stamp);
            }
        }
    }

    /// Takes in an operation that is logged at `stamp`, in case it changes the name of garbage.
    pub(super) fn apply_op(&mut self, op: &WriteOp, stamp: Stamp, owner: &Owner) {
        if let Some(index_key) = op.key()
            && self.change_name(index_key, matches!(op, WriteOp::Put { .. }), owner)
        {
            self.last_stamp = stamp;
        }
    }

    /// Notes that a record of the expiry index exists, or no longer does. Returns whether it names garbage of this range.
    fn change_name(&mut self, index_key: &[u8], exists: bool, owner: &Owner) -> bool {
        let Some((due_ms, named)) = local::decode_expiry(index_key) else { return false };
        let is_own = |_: &&[u8]| local::range_of(index_key) == Some(owner.range) && owner.has(named);
        let Some(prefix) = generation_prefix(named).filter(is_own) else { return false };
        if !exists && !self.heaps.contains_key(prefix) {
            return false;
        }
        let (name, prefix) = ((prefix.len() == named.len(), due_ms), Bytes::copy_from_slice(prefix));
        let heap = self.heaps.entry(prefix.clone()).or_default();
        let has_changed = if exists { heap.names.insert(name) } else { heap.names.remove(&name) };
        let Some(&(is_whole, _)) = heap.names.last() else {
            self.unnamed.insert(prefix);
            return has_changed;
        };
        heap.until = None;
        let has_grown = std::mem::take(&mut heap.grown_unnamed) > 0;
        // A collection that lives is named whenever a removal adds to its garbage.
        if std::mem::replace(&mut heap.is_whole, is_whole) != is_whole || (exists && !is_whole) || has_grown {
            self.next.databases = self.next.databases | DatabaseSet::of(prefix[1]);
            self.next.prefixes.insert(prefix);
        }
        true
    }

    /// Counts the estimated members of an evicted collection as garbage until a round has counted them.
    pub(super) fn add_evicted(&mut self, db: u8, bytes: u64) {
        if bytes > 0 && self.next.databases.has(db) {
            self.next.withheld[db] += bytes;
            self.next.evicted = self.next.evicted | DatabaseSet::of(db);
        }
    }

    fn all_uncounted(&self) -> impl Iterator<Item = &Uncounted> {
        self.round.iter().map(|round| &round.uncounted).chain([&self.next])
    }

    /// Whether the garbage of earlier leaders is counted.
    pub(super) fn is_known(&self) -> bool {
        matches!(self.start, Start::Done)
    }

    /// The databases with garbage of unknown size.
    pub(super) fn uncounted_databases(&self) -> DatabaseSet {
        self.all_uncounted().map(|uncounted| uncounted.databases).collect()
    }

    /// Those in which it comes from evictions.
    pub(super) fn estimated_databases(&self) -> DatabaseSet {
        self.all_uncounted().map(|uncounted| uncounted.evicted).collect()
    }

    fn without_heaps(&self, stored: &PerDatabase) -> PerDatabase {
        stored.iter().map(|(db, bytes)| bytes.saturating_add_signed(-self.bytes.get(db))).collect()
    }

    /// The live size of each database, given the sizes of its records with all logged writes.
    pub(super) fn live_bytes(&self, stored: &PerDatabase) -> PerDatabase {
        if self.heaps.is_empty() && self.round.is_none() && self.next.databases.is_empty() {
            return stored.clone();
        }
        let mut live = self.without_heaps(stored);
        for db in self.uncounted_databases().iter() {
            let withheld = self.all_uncounted().map(|uncounted| uncounted.withheld[db]).sum();
            live[db] = live[db].min(self.seen[db]).saturating_sub(withheld);
        }
        live
    }

    /// Withholds the growth since the last look, and starts the next job if one is due. Call it before each eviction.
    pub(super) fn poll(&mut self, stored: &PerDatabase, context: &mut Context<'_, impl Engine>) {
        if matches!(self.start, Start::New) {
            self.start = Start::Searching(search(context));
            self.seen = stored.clone();
        }
        if !self.unnamed.is_empty() {
            self.forget_unnamed(context);
        }
        let now = if self.heaps.is_empty() { stored.clone() } else { self.without_heaps(stored) };
        for db in self.uncounted_databases().iter() {
            self.next.withheld[db] += now[db].saturating_sub(self.seen[db]);
        }
        self.seen = now;
        if self.round.is_none() && !self.next.databases.is_empty() {
            self.round = Some(Round { uncounted: std::mem::take(&mut self.next), needs: self.last_stamp, job: None });
        }
        let applied = context.replica.state().applied().stamp;
        // The count ignores locks, and would take a half-written key for a damaged one.
        if self.round.as_ref().is_some_and(|round| round.job.is_none() && round.needs <= applied)
            && !context.replica.state().has_torn_keys()
        {
            self.count(applied, context);
        }
    }

    /// Drops the heaps that are swept, or have become a value.
    ///
    /// In a range among others, a staged value stays garbage for as long again as its staging took, and for an election timeout at least.
    /// The range from which a RENAME has taken it needs that time to count and report its own copy.
    fn forget_unnamed(&mut self, context: &Context<'_, impl Engine>) {
        let is_shared = context.replica.state().ownership().is_some_and(|ownership| !ownership.has_all_keys());
        let (now, timeout) = (context.now.mono, context.election_timeout());
        self.unnamed.retain(|prefix| {
            let Some(heap) = self.heaps.get_mut(prefix).filter(|heap| heap.names.is_empty()) else { return false };
            let is_value = is_shared && heap.is_whole && heap.bytes > 0;
            let grace = if is_value { timeout.max(now.since(heap.since.unwrap_or(now))) } else { Duration::ZERO };
            let stays = now < *heap.until.get_or_insert(now + grace);
            if !stays {
                *self.bytes.get_mut(prefix[1]) -= heap.bytes;
                self.heaps.remove(prefix);
            }
            stays
        });
    }

    /// Starts the job of the round, over the data at `applied`.
    fn count(&mut self, applied: Stamp, context: &mut Context<'_, impl Engine>) {
        let Some(round) = &mut self.round else { return };
        let (mut names, mut sizes) = (Vec::new(), Vec::new());
        for prefix in std::mem::take(&mut round.uncounted.prefixes) {
            let Some(heap) = self.heaps.get_mut(&prefix) else { continue };
            heap.since.get_or_insert(context.now.mono);
            heap.unapplied.retain(|(stamp, _)| *stamp > applied);
            let table = if heap.is_whole { &[][..] } else { &[collection::DETACHED_TABLE] };
            names.push([&prefix[..], table].concat());
            sizes.push((prefix, heap.bytes - heap.unapplied.iter().map(|(_, grown)| grown).sum::<i64>()));
        }
        let job = spawn(context, move |view, is_wanted| {
            let counts = names.iter().map(|named| dstore_kv::garbage_bytes(view, named, is_wanted));
            counts.collect::<Result<_, _>>().map(JobOutput::GarbageBytes)
        });
        round.job = Some((job, sizes));
    }

    /// Takes in the index records that the search has found. `view` has all logged writes.
    pub(super) fn handle_found(
        &mut self,
        token: Token,
        index_keys: &[Bytes],
        view: &dyn View,
        owner: &Owner,
    ) -> Result<(), ViewError> {
        if !matches!(&self.start, Start::Searching(job) if job.token == token) {
            return Ok(());
        }
        for index_key in index_keys {
            if view.get(index_key)?.is_some() {
                self.change_name(index_key, true, owner);
            }
        }
        // The round that is under way lacks them. Its growth stays withheld until the next one ends.
        if let Some(Round { uncounted, job, .. }) = self.round.take() {
            self.next.prefixes.extend(uncounted.prefixes);
            self.next.prefixes.extend(job.into_iter().flat_map(|(_, sizes)| sizes).map(|(prefix, _)| prefix));
            self.next.databases = self.next.databases | uncounted.databases;
            self.next.withheld.merge(&uncounted.withheld, u64::saturating_add);
        }
        self.start = if self.next.databases.is_empty() { Start::Done } else { Start::Counting };
        Ok(())
    }

    /// Ends the round with the sizes that its job has counted.
    pub(super) fn handle_counted(&mut self, token: Token, counts: &[u64]) {
        let is_own = |round: &mut Round| round.job.as_ref().is_some_and(|(job, _)| job.token == token);
        let Some(Round { job: Some((_, sizes)), .. }) = self.round.take_if(is_own) else { return };
        for ((prefix, assumed), counted) in sizes.into_iter().zip(counts) {
            // The counted heap may have been swept meanwhile, and a new one may have its prefix.
            if let Some(heap) = self.heaps.get_mut(&prefix).filter(|heap| heap.since.is_some()) {
                let (db, more) = (prefix[1], counted.cast_signed() - assumed);
                heap.bytes += more;
                *self.bytes.get_mut(db) += more;
                self.seen[db] = self.seen[db].saturating_add_signed(-more);
            }
        }
        let (withheld, uncounted) = (&self.next.withheld, self.next.databases);
        self.next.withheld = withheld.iter().map(|(db, bytes)| if uncounted.has(db) { bytes } else { 0 }).collect();
        if matches!(self.start, Start::Counting) {
            self.start = Start::Done;
        }
    }
}

/// Starts the job that finds the names of garbage in the expiry index.
fn search(context: &mut Context<'_, impl Engine>) -> Job {
    let ahead = SEARCHED_TIMEOUTS * context.executor.settings().limits.request_timeout + Duration::from_secs(1);
    let end_ms = context.replica.next_timestamp(context.now).ms() + ahead.as_millis() as u64;
    let owner = context.replica.state().range_and_spans().clone();
    spawn(context, move |view, is_wanted| {
        dstore_kv::garbage_records(view, &owner, end_ms, is_wanted).map(JobOutput::GarbageRecords)
    })
}

/// Runs `read` on another thread, over a snapshot of the applied data. It gets a test of whether its result is still wanted.
fn spawn(
    context: &mut Context<'_, impl Engine>,
    read: impl FnOnce(&dyn View, &dyn Fn() -> bool) -> Result<JobOutput, ViewError> + Send + 'static,
) -> Job {
    let (range, token, wanted) = (context.replica.id(), context.scheduler.next_token(), Arc::new(()));
    let (data, is_wanted) = (context.replica.state().engine().freeze(Caching::Pass), Arc::downgrade(&wanted));
    context.scheduler.spawn_job(range, token, move || {
        Ok(read(&OverlayView::of_snapshot(range, &*data), &|| is_wanted.strong_count() > 0)?)
    });
    Job { token, _wanted: wanted }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_staged_value_that_has_lost_its_name_is_garbage_only_up_to_its_first_size() {
        let mut heap = Heap { names: [(true, 1)].into(), is_whole: true, ..Heap::default() };
        assert_eq!(heap.grow(1_000, Stamp::default()), 1_000);
        heap.names.clear();
        for (grown, garbage) in [(500, 1_000), (-700, 800), (100, 900), (5_000, 1_000)] {
            heap.grow(grown, Stamp::default());
            assert_eq!(heap.bytes, garbage);
        }
    }
}
