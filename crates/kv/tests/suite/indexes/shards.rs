//! [`Sharded`]: a view of a store in which some ranges count as remote, and answer shard requests at once.

use dstore_kv::{
    Context, Cursors, Direction, RemoteRanges, ShardRequest, ShardResponse, View, ViewError, Visitor,
    answer_shard_request, evaluate,
};

use super::*;
use crate::support::as_received;

pub(super) enum Shards {
    Ranges(Vec<Range<Bytes>>),
    /// These ranges, and one without keys that orders ties by key, as a node of 0.2.0 does while it reads a section of format 2.
    WithOld(Vec<Range<Bytes>>),
}

pub(super) struct Sharded<'a> {
    pub(super) store: &'a Store,
    pub(super) shards: Shards,
}

impl Sharded<'_> {
    /// Evaluates a command, and drops its changes.
    pub(super) fn reply(&self, args: &[Bytes]) -> Reply {
        let outcome = self.with_context(|context| evaluate(resolve(args).unwrap(), args, self, context));
        as_received(outcome.unwrap().reply)
    }

    fn with_context<T>(&self, work: impl FnOnce(Context<'_>) -> T) -> T {
        work(Context {
            db: 0,
            mode: Mode::Write { stamp: self.store.next_stamp(), ordinal: 0 },
            now_ms: self.store.now_ms,
            limits: &self.store.limits,
            state: &self.store.state,
            cursors: &mut Cursors::new(7),
            meter: &Meter::new(u64::MAX),
            user: None,
        })
    }
}

impl View for Sharded<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.store.data.get(key)
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        self.store.data.scan(span, direction, visit)
    }

    fn read_indexed(&self, span: Range<&[u8]>, changed: &mut dyn FnMut(&[u8])) -> Result<bool, ViewError> {
        self.store.data.read_indexed(span, changed)
    }

    fn remote(&self) -> Option<&dyn RemoteRanges> {
        Some(self)
    }

    fn key_count(&self, db: u8) -> Result<u64, ViewError> {
        self.store.data.key_count(db)
    }
}

impl RemoteRanges for Sharded<'_> {
    fn spans(&self, span: Range<&[u8]>) -> Vec<Range<Bytes>> {
        let (Shards::Ranges(all) | Shards::WithOld(all)) = &self.shards;
        let mut spans = Vec::from_iter(all.iter().filter(|it| it.start < span.end && it.end > span.start).cloned());
        if matches!(self.shards, Shards::WithOld(_)) {
            spans.push(Bytes::copy_from_slice(span.end)..Bytes::copy_from_slice(span.end));
        }
        spans
    }

    fn ask(&self, start: &[u8], mut shard_request: ShardRequest) -> Result<Option<ShardResponse>, ViewError> {
        let (Shards::Ranges(all) | Shards::WithOld(all)) = &self.shards;
        let span = all.iter().find(|it| it.start == start).cloned().unwrap_or_else(|| {
            shard_request.ties_by_key = true;
            Bytes::copy_from_slice(start)..Bytes::copy_from_slice(start)
        });
        let response =
            self.with_context(|context| answer_shard_request(shard_request, span, 1 << 20, &self.store.data, context))?;
        Ok(Some(response))
    }

    fn has_misses(&self) -> bool {
        false
    }

    fn missed_bytes(&self) -> u64 {
        0
    }
}
