//! What the common commands cost in allocations, which is what they cost.

use std::cell::Cell;
use std::ops::Range;

use bytes::Bytes;
use dstore_kv::{
    Context, Cursors, Direction, Limits, Meter, Mode, Outcome, Owner, View, ViewError, Visitor, evaluate, settle,
};
use dstore_resp::{Reply, resolve};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Stamp, key};
use dstore_storage::{RangeId, WriteOp};
use dstore_testkit::allocations::{Counting, allocations};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// The keys that a scan finds.
const SCANNED_KEYS: u8 = 250;

/// A view in which every key has the same record. The record is handed out as an engine does: as a vector of its own,
/// which the count leaves out.
struct Everywhere(Cell<Option<Bytes>>);

impl View for Everywhere {
    fn get(&self, _: &[u8]) -> Result<Option<Bytes>, ViewError> {
        Ok(self.0.take())
    }

    fn scan(&self, _: Range<&[u8]>, _: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let record = self.0.take().unwrap_or_default();
        _ = (1..=SCANNED_KEYS).try_for_each(|number| visit(&key::encode_buf(0, &[number; 10]), &record));
        Ok(())
    }

    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        Ok(1)
    }
}

fn allocations_of(line: &str, mode: Mode) -> (usize, Outcome, Vec<WriteOp>) {
    let args: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let spec = resolve(&args).expect("a request");
    let (limits, mut cursors) = (Limits::default(), Cursors::new(0));
    let view = Everywhere(Cell::new(Some(Head::string(1, None).encode(b"value"))));
    let (cursors, meter) = (&mut cursors, &Meter::new(1 << 20));
    meter.lend_changes(Vec::with_capacity(1));
    let context = Context {
        db: 0,
        mode,
        now_ms: 1,
        limits: &limits,
        state: &dstore_kv::RangeState::default(),
        cursors,
        meter,
        user: None,
    };
    let (owner, mut effects) = (Owner::of_everything(RangeId(1)), Vec::with_capacity(8));
    let before = allocations();
    let mut outcome = evaluate(spec, &args, &view, context).expect("the view does not fail");
    let changes = std::mem::take(&mut outcome.changes);
    settle(changes, &owner, Stamp::from_ms(1), &view, &mut effects).expect("the view does not fail");
    (allocations() - before, outcome, effects)
}

#[test]
fn a_get_allocates_nothing() {
    let (allocations, outcome, _) = allocations_of("GET some:ordinary:key", Mode::Read { applied: Stamp::from_ms(1) });
    assert_eq!(outcome.reply, Reply::bulk_static("value"));
    assert_eq!(allocations, 0);
}

#[test]
fn a_set_allocates_its_key_with_its_record() {
    let (allocations, _, effects) =
        allocations_of("SET some:ordinary:key value", Mode::Write { stamp: Stamp::from_ms(1), ordinal: 0 });
    assert_eq!(effects.len(), 1);
    assert_eq!(allocations, 1);
}

#[test]
fn a_walk_does_not_allocate_for_each_key() {
    for line in ["KEYS *", "KEYS *none", "SCAN 0 COUNT 1000", "KV.RANGE \0 z KEYSONLY"] {
        let (allocations, outcome, _) = allocations_of(line, Mode::Read { applied: Stamp::from_ms(1) });
        assert!(matches!(outcome.reply, Reply::Array(_)), "{line}");
        assert!(allocations < usize::from(SCANNED_KEYS) / 5, "{line}: {allocations}");
    }
}
