//! A store on a `BTreeMap`: what a node does around evaluation, in its simplest form.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow, Range};

use bytes::Bytes;
use dstore_kv::{
    Change, Context, Cursors, Direction, FusedArgs, Limits, Meter, Mode, Outcome, Owner, RangeState, SizeChange, View,
    ViewError, Visitor, evaluate_fused, key_count, settle, size_of_record,
};
use dstore_resp::{CommandSpec, Group, Reply, resolve};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Chunked, Generation, Stamp, chunk, collection, key, local};
use dstore_storage::{RangeId, WriteOp};

pub(crate) const RANGE: RangeId = RangeId(1);

/// The range, which owns everything.
pub(crate) fn owner() -> Owner {
    Owner::of_everything(RANGE)
}

/// Encoded keys and values in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Data(pub(crate) BTreeMap<Vec<u8>, Bytes>);

impl View for Data {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        Ok(self.0.get(key).cloned())
    }

    /// Two of three records count as cached, so that commands take both ways.
    fn visit_cached(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, &[u8])) -> Result<(), ViewError> {
        for (at, key) in keys.iter().enumerate().filter(|(at, _)| at % 3 != 1) {
            self.0.get(*key).into_iter().for_each(|value| visit(at, value));
        }
        Ok(())
    }

    fn read_indexed(&self, _: Range<&[u8]>, _: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        Ok(true)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let mut entries = self.0.range::<[u8], _>((Bound::Included(span.start), Bound::Excluded(span.end)));
        while let Some((key, value)) = match direction {
            Direction::Forward => entries.next(),
            Direction::Backward => entries.next_back(),
        } {
            if let ControlFlow::Break(()) = visit(key, value) {
                break;
            }
        }
        Ok(())
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        key_count(self, RANGE, db)
    }
}

impl Data {
    pub(crate) fn apply(&mut self, effects: &[WriteOp]) {
        for effect in effects {
            match effect {
                WriteOp::Put { key, value } => {
                    self.0.insert(key.to_vec(), value.clone());
                }
                WriteOp::Delete { key } => {
                    self.0.remove(&key[..]);
                }
                WriteOp::DeleteRange { start, end } => {
                    assert!(start < end, "an empty span");
                    self.0.retain(|key, _| !(&start[..]..&end[..]).contains(&key.as_slice()));
                }
            }
        }
    }

    /// The head records: database, key, head, value (of one in chunks, what they hold).
    pub(crate) fn heads(&self) -> Vec<(u8, Vec<u8>, Head, Bytes)> {
        let span = key::user_span();
        let mut heads = Vec::new();
        for (data_key, record) in self.0.range(span.start..span.end) {
            let decoded = key::decode(data_key).unwrap();
            if !decoded.sub.is_empty() {
                continue;
            }
            let head = Head::decode(record).unwrap();
            let value = match head.chunked {
                None => head.value(record),
                Some(chunked) => Bytes::from(self.chunked_value(data_key, head, chunked)),
            };
            heads.push((decoded.db, decoded.key, head, value));
        }
        heads
    }

    /// Puts a value in chunks together, as plainly as can be.
    fn chunked_value(&self, data_key: &[u8], head: Head, chunked: Chunked) -> Vec<u8> {
        let (len, bits) = (chunked.len, chunked.size_bits());
        let mut value = vec![0; len as usize];
        for index in 0..=(len >> bits) as u32 {
            let chunk_key = chunk::chunk_key(data_key, head.generation.unwrap(), index);
            if let Some(chunk) = self.0.get(&chunk_key[..]) {
                let at = (index as usize) << bits;
                assert!(chunk.len() <= 1 << bits && at + chunk.len() <= value.len(), "a chunk beyond the value");
                value[at..at + chunk.len()].copy_from_slice(chunk);
            }
            if let Some(patch) = self.0.get(&chunk::patch_key(data_key, head.generation.unwrap(), index)[..]) {
                assert!(chunked.is_patched(), "a patch that the head does not announce");
                for entry in patch.chunks(3) {
                    value[((index as usize) << bits) + usize::from(u16::from_be_bytes([entry[0], entry[1]]))] =
                        entry[2];
                }
            }
        }
        value
    }

    /// The generations of sub-records that are there and belong to no head: those the sweep must know.
    pub(crate) fn orphans(&self) -> BTreeSet<Vec<u8>> {
        let span = key::user_span();
        let mut orphans = BTreeSet::new();
        for data_key in self.0.range(span.start..span.end).map(|(data_key, _)| data_key) {
            let decoded = key::decode(data_key).unwrap();
            if decoded.sub.is_empty() {
                continue;
            }
            let (generation, _) = Generation::decode(decoded.sub).unwrap();
            let head_key = &data_key[..data_key.len() - decoded.sub.len()];
            let head = self.0.get(head_key).map(|record| Head::decode(record).unwrap());
            if head.and_then(|head| head.sub_records()) != Some(generation)
                && generation.number != collection::LABEL_INDEX_GENERATION
            {
                orphans.insert(generation.prefix(head_key));
            }
        }
        orphans
    }

    /// The records of the expiry index: deadline, data key.
    pub(crate) fn expiry_index(&self) -> Vec<(u64, Vec<u8>)> {
        let span = local::expiry_span(RANGE);
        let records = self.0.range(span.start..span.end);
        records.map(|(key, _)| local::decode_expiry(key).unwrap()).map(|(ms, key)| (ms, key.to_vec())).collect()
    }

    /// The key counts that are stored: database, count.
    pub(crate) fn counts(&self) -> Vec<(u8, u64)> {
        let span = local::count_span(RANGE);
        let records = self.0.range(span.start..span.end);
        records.map(|(key, value)| (*key.last().unwrap(), local::decode_count(value).unwrap())).collect()
    }

    /// What the crate promises of the data after every entry. `index_is_exact`: no FLUSHDB left records behind.
    pub(crate) fn check(&self, index_is_exact: bool) {
        let heads = self.heads();
        let mut counts = BTreeMap::new();
        let mut indexed = Vec::new();
        let mut versions = Vec::new();
        for (db, key, head, _) in &heads {
            *counts.entry(*db).or_insert(0) += 1;
            versions.push(head.version);
            let deadlines = [head.expires_at_ms, head.members_expire_from_ms].into_iter().flatten();
            indexed.extend(deadlines.map(|deadline_ms| (deadline_ms, key::encode(*db, key).to_vec())));
        }
        assert_eq!(self.counts(), counts.into_iter().collect::<Vec<_>>(), "key counts");
        indexed.sort();
        let index = self.expiry_index();
        let is_orphan = |data_key: &[u8]| !key::is_head(data_key).unwrap();
        let known: BTreeSet<Vec<u8>> = index.iter().map(|(_, key)| key.clone()).filter(|key| is_orphan(key)).collect();
        for orphan in self.orphans() {
            assert!(known.contains(&orphan), "orphans that the sweep does not know of");
        }
        if index_is_exact {
            let index: Vec<_> = index.into_iter().filter(|(_, key)| !is_orphan(key)).collect();
            assert_eq!(index, indexed, "expiry index");
        } else {
            assert!(indexed.iter().all(|record| index.contains(record)), "a key is not in the expiry index");
        }
        let all = versions.len();
        versions.sort_unstable();
        versions.dedup();
        assert_eq!(versions.len(), all, "versions are unique");
    }
}

/// A reply as a client gets it: it does not see the parts of a string.
pub(crate) fn as_received(reply: Reply) -> Reply {
    match reply {
        Reply::Parts(parts) => Reply::Bulk(parts.concat().into()),
        reply => reply,
    }
}

/// The data, and what a node keeps beside it.
pub(crate) struct Store {
    pub(crate) data: Data,
    pub(crate) db: u8,
    pub(crate) now_ms: u64,
    /// Stamp of the last entry.
    pub(crate) applied: Stamp,
    /// Last version given out, or the last stamp.
    pub(crate) last_used: u64,
    pub(crate) limits: Limits,
    pub(crate) state: RangeState,
    pub(crate) cursors: Cursors,
    /// Whether the range may have a feed of KV.WATCH.
    pub(crate) is_watched: bool,
    /// How many logged commands have known by how much they make the data grow.
    pub(crate) known_growths: usize,
}

impl Store {
    pub(crate) fn new(now_ms: u64) -> Store {
        let (data, limits, cursors) = (Data::default(), Limits::default(), Cursors::new(7));
        Store {
            data,
            db: 0,
            now_ms,
            applied: Stamp::ZERO,
            last_used: 0,
            limits,
            state: RangeState::default(),
            cursors,
            is_watched: false,
            known_growths: 0,
        }
    }

    /// With a limit on rewritten pages it is at feature level 20, and writes tombstones beyond that. Without one it is at the latest level.
    pub(crate) fn limit_rewrites(&mut self, bytes_max: Option<usize>) {
        self.state.level = bytes_max.map_or_else(Default::default, |_| dstore_kv::WritableForms::new(20).into());
        self.limits.rewritten_page_bytes_max = bytes_max.unwrap_or(usize::MAX);
    }

    /// Evaluates in this mode and changes nothing.
    pub(crate) fn evaluate(&mut self, spec: &'static CommandSpec, args: &[Bytes], mode: Mode) -> Outcome {
        let meter = Meter::new(u64::MAX);
        meter.set_unwatched(!self.is_watched);
        self.evaluate_metered(spec, args, mode, &meter).expect("a map does not fail")
    }

    /// The same, reading no more than the meter allows.
    pub(crate) fn evaluate_metered(
        &mut self,
        spec: &'static CommandSpec,
        args: &[Bytes],
        mode: Mode,
        meter: &Meter<'_>,
    ) -> Result<Outcome, ViewError> {
        self.evaluate_with_fused(spec, (args, &[]), mode, meter)
    }

    fn evaluate_with_fused(
        &mut self,
        spec: &'static CommandSpec,
        (args, fused): (&[Bytes], FusedArgs<'_>),
        mode: Mode,
        meter: &Meter<'_>,
    ) -> Result<Outcome, ViewError> {
        let (limits, cursors) = (&self.limits, &mut self.cursors);
        let context =
            Context { db: self.db, mode, now_ms: self.now_ms, limits, state: &self.state, cursors, meter, user: None };
        let outcome = evaluate_fused(spec, args, fused, &self.data, context)?;
        Ok(Outcome { reply: as_received(outcome.reply), ..outcome })
    }

    /// The stamp the next entry would have.
    pub(crate) fn next_stamp(&self) -> Stamp {
        Stamp::next(self.last_used, self.now_ms)
    }

    /// Evaluates as part of a log entry of its own, and applies that.
    pub(crate) fn log(&mut self, spec: &'static CommandSpec, args: &[Bytes]) -> Outcome {
        self.log_with_effects(spec, args).0
    }

    /// The same, and what it did to the data.
    pub(crate) fn log_with_effects(&mut self, spec: &'static CommandSpec, args: &[Bytes]) -> (Outcome, Vec<WriteOp>) {
        self.log_with_fused(spec, (args, &[]))
    }

    /// Fuses requests of one kind on one key. `None` if they must run one by one.
    pub(crate) fn run_fused(&mut self, requests: &[Vec<Bytes>]) -> Option<Vec<Reply>> {
        let fused = Vec::from_iter(requests[1..].iter().map(Vec::as_slice));
        match self.log_with_fused(resolve(&requests[0]).unwrap(), (&requests[0], &fused)).0.reply {
            Reply::Array(replies) => Some(replies),
            _ => None,
        }
    }

    fn log_with_fused(
        &mut self,
        spec: &'static CommandSpec,
        requests: (&[Bytes], FusedArgs<'_>),
    ) -> (Outcome, Vec<WriteOp>) {
        let stamp = self.next_stamp();
        let meter = Meter::new(u64::MAX);
        meter.set_unwatched(!self.is_watched);
        let outcome = self.evaluate_with_fused(spec, requests, Mode::Write { stamp, ordinal: 0 }, &meter).unwrap();
        self.known_growths += usize::from(self.check_growth(&outcome.changes, &meter));
        // A script that fails keeps what it had done.
        if matches!(outcome.reply, Reply::Error(_)) && spec.group != Group::Scripting {
            assert!(outcome.changes.is_empty() && outcome.versions_used == 0, "an error changes nothing");
        }
        let effects = self.apply(stamp, &outcome);
        (outcome, effects)
    }

    /// Whether an evaluation knows by how much the data grows. Then that is what a lookup of each changed record gives.
    fn check_growth(&self, changes: &[Change], meter: &Meter<'_>) -> bool {
        let Some(known) = SizeChange::of(changes, meter, |key| self.data.get(key)) else { return false };
        let records = BTreeMap::from_iter(changes.iter().map(|change| match change {
            Change::Key { key, record, .. } | Change::Sub { key, record } => (key, record),
            Change::Emptied { .. } => panic!("no growth is known for a flush"),
        }));
        let size = |key: &[u8], record: &Option<Bytes>| record.as_ref().map_or(0, |it| size_of_record(key, it) as i64);
        let grown = records.iter().map(|(key, record)| size(key, record) - size(key, &self.data.get(key).unwrap()));
        assert_eq!(known.bytes, grown.sum::<i64>(), "{changes:?}");
        assert!(records.keys().all(|key| key::is_users(key) && key[1] == known.db), "{changes:?}");
        true
    }

    /// Applies an entry of one command. Gives its effects.
    pub(crate) fn apply(&mut self, stamp: Stamp, outcome: &Outcome) -> Vec<WriteOp> {
        self.applied = stamp;
        self.last_used = stamp.as_u64() + outcome.versions_used.saturating_sub(1);
        self.settle(stamp, outcome)
    }

    /// Applies what a command of an entry changes. Gives its effects.
    pub(crate) fn settle(&mut self, stamp: Stamp, outcome: &Outcome) -> Vec<WriteOp> {
        let mut effects = Vec::new();
        settle(outcome.changes.clone(), &owner(), stamp, &self.data, &mut effects).expect("a map does not fail");
        self.data.apply(&effects);
        effects
    }

    /// Evaluates without the log.
    pub(crate) fn read(&mut self, spec: &'static CommandSpec, args: &[Bytes]) -> Outcome {
        let applied = self.applied;
        let outcome = self.evaluate(spec, args, Mode::Read { applied });
        assert!(outcome.changes.is_empty() && outcome.versions_used == 0);
        outcome
    }

    /// Answers a request as a node does: a read without the log if that will do.
    pub(crate) fn run(&mut self, args: &[Bytes]) -> Reply {
        let spec = match resolve(args) {
            Ok(spec) => spec,
            Err(reply) => return reply,
        };
        if !spec.writes() {
            let outcome = self.read(spec, args);
            if !outcome.needs_time {
                return outcome.reply;
            }
        }
        self.log(spec, args).reply
    }
}

/// A request from words without spaces.
pub(crate) fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

/// A number from the environment, for longer runs and for replaying a seed.
pub(crate) fn setting(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")),
        Err(_) => default,
    }
}
