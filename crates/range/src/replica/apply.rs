//! Applies committed entries to the engine, several at a time.

use std::collections::BTreeMap;

use dstore_cache::Cached;
use dstore_storage::layout::{library, local, tag};
use dstore_storage::snapshot::Checksum;
use dstore_storage::{Engine, EngineError, RangeId, WriteOp};

use super::{Logged, Replica};
use crate::applied::Applied;
use crate::error::NodeError;
use crate::size::{Size, growth};
use crate::spans::spans_of;

/// Maximum operations applied together. Bounds the time per turn of the loop.
const APPLY_OPS_MAX: usize = 2_000;

/// Committed entries to be applied together.
#[derive(Debug)]
struct Run {
    entries: usize,
    ops: usize,
    bytes: usize,
    removes_ranges: bool,
    changes_settings: bool,
    /// The applied state after them.
    applied: Applied,
    /// Set if the last of them is the entry of this check.
    check: Option<u64>,
}

impl Replica {
    /// Applies committed entries. Returns early without an error if the engine is busy; see [`Replica::is_behind`].
    pub(crate) fn apply<E: Engine>(&mut self, engine: &Cached<E>) -> Result<(), NodeError> {
        while self.is_behind() {
            let run = self.next_run();
            let entries = self.logged.iter().take(if self.touches.is_on() { run.entries } else { 0 });
            let touched: Vec<_> = entries.map(|logged| self.touches.of(logged.position.index, &logged.ops)).collect();
            let grown_bytes = self.growth_of(&run, engine)?;
            match self.apply_run(&run, engine) {
                Ok(()) => {}
                Err(EngineError::Busy(_)) => {
                    mark!(EngineBusy);
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            }
            self.applied = run.applied;
            match &mut self.size {
                Some(size) if !run.removes_ranges => size.grown_bytes += grown_bytes,
                size => *size = None,
            }
            self.has_new_settings |= run.changes_settings;
            touched.into_iter().for_each(|touched| self.touches.add(touched));
            self.touches.applied(run.applied.position.index);
            if let Some(check) = run.check {
                mark!(CheckOfReplicas);
                let checksum = Checksum::begin(engine, spans_of(self.range()));
                self.checks.push((check, run.applied.position, checksum));
            }
        }
        assert!(
            !self.logged.is_empty() || self.open.is_some() || self.overlay.is_empty(),
            "effects left in the overlay"
        );
        Ok(())
    }

    /// The next committed entries to apply together.
    fn next_run(&self) -> Run {
        let (entries, ops, bytes, removes_ranges, changes_settings) = (0, 0, 0, false, false);
        let mut run = Run { entries, ops, bytes, removes_ranges, changes_settings, applied: self.applied, check: None };
        for logged in self.logged.iter().take_while(|logged| logged.position.index <= self.committed) {
            if run.entries > 0 && run.ops + logged.ops.len() > APPLY_OPS_MAX {
                break;
            }
            run.entries += 1;
            run.ops += logged.ops.len();
            run.bytes += logged.bytes;
            for op in &logged.ops {
                match op {
                    WriteOp::DeleteRange { .. } => run.removes_ranges = true,
                    WriteOp::Put { key, .. } => {
                        run.changes_settings |= library::is_setting(key) || local::is_level(key)
                    }
                    WriteOp::Delete { .. } => {}
                }
            }
            run.applied = Applied { position: logged.position, stamp: logged.last_stamp };
            run.check = logged.check(self.range()).filter(|_| logged.position.index > self.replays_until);
            if run.check.is_some() {
                break;
            }
        }
        run
    }

    /// Applies a run completely, or returns an error and applies nothing.
    fn apply_run<E: Engine>(&mut self, run: &Run, engine: &Cached<E>) -> Result<(), EngineError> {
        let applied = WriteOp::Put { key: Applied::key(self.range()), value: run.applied.encode() };
        if !run.removes_ranges && engine.make_room(run.ops + 1, run.bytes)? {
            if run.ops > 1 {
                let ops = self.logged.iter().take(run.entries).flat_map(|logged| &logged.ops);
                engine.preload_replaced(ops.filter_map(WriteOp::key));
            }
            let (overlay, inflight_bytes) = (&mut self.overlay, &mut self.inflight_bytes);
            let ops = self.logged.drain(..run.entries).flat_map(|logged| {
                overlay.applied(logged.position.index, &logged.ops);
                *inflight_bytes -= logged.bytes;
                logged.ops
            });
            engine.buffer(ops.chain(std::iter::once(applied)));
            return Ok(());
        }
        let ops = self.logged.iter().take(run.entries).flat_map(|logged| logged.ops.iter().cloned());
        engine.write(&ops.chain(std::iter::once(applied)).collect::<Vec<_>>())?;
        for logged in self.logged.drain(..run.entries) {
            self.overlay.applied(logged.position.index, &logged.ops);
            self.inflight_bytes -= logged.bytes;
        }
        Ok(())
    }

    /// By how many bytes the data grows with a run; 0 if nobody needs to know.
    fn growth_of<E: Engine>(&self, run: &Run, engine: &E) -> Result<i64, EngineError> {
        if self.size.is_none() || run.removes_ranges {
            return Ok(0);
        }
        let mut newest = BTreeMap::new();
        for op in self.logged.iter().take(run.entries).flat_map(|logged| &logged.ops) {
            match op {
                WriteOp::Put { key, value } => newest.insert(key, Some(value)),
                WriteOp::Delete { key } => newest.insert(key, None),
                WriteOp::DeleteRange { .. } => None,
            };
        }
        growth(newest.into_iter(), engine)
    }

    /// The size that the data will have when everything is applied, if it is known.
    pub(crate) fn logged_size<E: Engine>(&self, engine: &E) -> Result<Option<u64>, EngineError> {
        let applied = self.size.as_ref().and_then(Size::bytes);
        let Some((bytes, records)) = applied.zip(self.overlay.user_records()) else { return Ok(None) };
        Ok(Some(bytes.saturating_add_signed(growth(records, engine)?)))
    }
}

impl Logged {
    /// The check that this entry belongs to, if any.
    fn check(&self, range: RangeId) -> Option<u64> {
        let [WriteOp::Put { key, value }] = &self.ops[..] else { return None };
        let is_check = key.first() == Some(&tag::RANGE_LOCAL) && *key == local::check_key(range);
        is_check.then(|| Some(u64::from_le_bytes(value.as_ref().try_into().ok()?)))?
    }
}
