//! What the record cache knows by itself: after a warm-up, a range deletion and a snapshot.

use std::collections::BTreeMap;

use dstore_storage::layout::key;

use super::*;

fn name(number: u8) -> Bytes {
    key::encode(0, &[b'a' + number])
}

fn put(number: u8, value: &'static str) -> WriteOp {
    WriteOp::Put { key: name(number), value: value.into() }
}

/// A cache that begins to warm up, over keys 0 to 9.
fn started() -> Cached<MemoryEngine> {
    let engine = MemoryEngine::new();
    engine.write(&(0..10).map(|number| put(number, "o")).collect::<Vec<_>>()).unwrap();
    let cached =
        Cached::new(engine, 1 << 20, WriteBufferLimits { records: 100, bytes: 1 << 20, written_bytes: 1 << 20 }, 1);
    cached.keep_warm(4);
    cached
}

/// The values of keys 0 to 11 in the record cache: `-` for an absent key, `?` if it cannot tell.
fn known(cached: &Cached<MemoryEngine>) -> String {
    let answers = (0..12).map(|number| cached.state().records.get(&name(number)));
    answers.map(|answer| answer.map_or('?', |value| value.map_or('-', |value| value[0].into()))).collect()
}

/// The same, when the purge and the warm-up have ended.
fn warmed(cached: &Cached<MemoryEngine>) -> String {
    while run_write_back(cached).transpose().unwrap().is_some() {}
    known(cached)
}

#[test]
fn writes_during_a_step_are_not_undone() {
    let cached = started();
    let (step, read_at) = cached.shared.read_step().unwrap();
    cached.buffer(&[put(0, "n"), WriteOp::Delete { key: name(1) }]);
    cached.state_mut().buffer.maybe_rotate();
    cached.buffer(&[WriteOp::Delete { key: name(2) }, put(7, "n"), put(11, "n")]);
    cached.shared.cache_step(step, read_at);
    assert_eq!(warmed(&cached), "n--oooonoo-n");
}

#[test]
fn a_range_that_is_deleted_during_a_step_stays_deleted() {
    let cached = started();
    let (step, read_at) = cached.shared.read_step().unwrap();
    cached.write(&[WriteOp::DeleteRange { start: name(1), end: name(6) }]).unwrap();
    cached.shared.cache_step(step, read_at);
    assert_eq!(warmed(&cached), "o-----oooo--");
}

#[test]
fn after_a_snapshot_the_cache_has_its_records_and_those_buffered_beside_it() {
    let cached = started();
    warmed(&cached);
    cached.buffer(&[put(0, "n"), put(11, "n")]);
    let mut stage = cached.stage(&Spans::new(vec![name(0)..name(3)]).unwrap()).unwrap();
    stage.put(&name(1), b"s").unwrap();
    stage.commit(&[]).unwrap();
    assert_eq!(known(&cached), "???ooooooo-n");
    assert_eq!(warmed(&cached), "-s-ooooooo-n");
}

#[test]
fn data_that_does_not_fit_is_read_from_the_engine() {
    let cached = started();
    cached.set_cache_bytes(700);
    assert!(!warmed(&cached).contains('-'));
    assert!((0..10).all(|number| cached.get(&name(number)).unwrap().is_some()));
}

#[test]
fn a_deleted_span_is_known_to_be_empty_and_all_others_stay_cached() {
    let cached = started();
    cached.write(&[WriteOp::DeleteRange { start: name(1), end: name(3) }]).unwrap();
    assert_eq!(known(&cached), "?--?????????");
    warmed(&cached);
    cached.write(&[put(5, "n"), WriteOp::DeleteRange { start: name(5), end: name(8) }, put(6, "n")]).unwrap();
    assert_eq!((&*known(&cached), cached.cache_status().data), ("o--oo-n-oo--", DataInCache::All));
}

#[test]
fn data_that_fits_after_a_range_deletion_is_loaded_again() {
    let cached = started();
    cached.set_cache_bytes(700);
    warmed(&cached);
    assert_eq!(cached.cache_status().data, DataInCache::Part);
    cached.write(&[WriteOp::DeleteRange { start: name(1), end: name(9) }]).unwrap();
    assert_eq!((&*warmed(&cached), cached.cache_status().data), ("o--------o--", DataInCache::All));
}

/// A stage that uses the cache in the middle of its commit, as the loop may, and then fails.
struct FailingStage(Cached<MemoryEngine>);

impl Stage for FailingStage {
    fn put(&mut self, _: &[u8], _: &[u8]) -> Result<(), EngineError> {
        Ok(())
    }

    fn commit(self: Box<Self>, _: &[WriteOp]) -> Result<(), EngineError> {
        apply(&self.0, put(11, "n")).unwrap();
        assert_eq!(&known(&self.0)[3..], "ooooooo-n");
        self.0.tick();
        run_write_back(&self.0).unwrap().unwrap();
        assert!(self.0.inner().get(&name(11)).unwrap().is_some());
        self.0.write(&[put(10, "n")])
    }
}

#[test]
fn other_spans_are_served_during_an_install_and_a_failed_one_changes_nothing() {
    let cached = started();
    warmed(&cached);
    apply(&cached, put(0, "n")).unwrap();
    let (stage, spans) = (Box::new(FailingStage(cached.clone())), Spans::new(vec![name(0)..name(3)]).unwrap());
    let result = Box::new(CachedStage { stage, spans, shared: cached.shared.clone(), is_prepared: false }).commit(&[]);
    assert!(matches!(result, Err(EngineError::Busy(_))));
    assert_eq!(known(&cached), "nooooooooo-n");
}

#[test]
fn an_install_waits_for_a_busy_engine_and_makes_buffered_operations_durable() {
    let cached = started();
    cached.buffer(&[put(10, "n")]);
    cached.state_mut().buffer.maybe_rotate();
    cached.buffer(&[put(11, "n")]);
    let mut stage = cached.stage(&Spans::new(vec![name(0)..name(3)]).unwrap()).unwrap();
    cached.inner().refuse_writes(1);
    assert!(matches!(stage.prepare(), Err(EngineError::Busy(_))));
    stage.prepare().unwrap();
    cached.inner().refuse_writes(1);
    stage.commit(&[]).unwrap();
    assert_eq!([0, 10, 11].map(|number| cached.get_persisted(&name(number)).unwrap().is_some()), [false, true, true]);
}

/// The data in a plain map, beside a cache that gets the same changes.
struct Model {
    cached: Cached<MemoryEngine>,
    data: BTreeMap<Bytes, Bytes>,
    /// Keys before, in and behind the user data, in order.
    keys: Vec<Bytes>,
    /// A step of the warm-up that is read but not cached yet.
    step: Option<(crate::warm_up::Step, EngineWrites)>,
    seed: u64,
}

impl Model {
    fn below(&mut self, bound: usize) -> usize {
        random(&mut self.seed) as usize % bound
    }

    fn span(&mut self) -> Range<Bytes> {
        let start = self.below(self.keys.len() - 1);
        let end = start + 1 + self.below(self.keys.len() - 1 - start);
        self.keys[start].clone()..self.keys[end].clone()
    }

    fn op(&mut self) -> WriteOp {
        let Range { start, end } = self.span();
        match self.below(20) {
            0 => WriteOp::DeleteRange { start, end },
            1..5 => WriteOp::Delete { key: start },
            _ => WriteOp::Put { key: start, value: self.seed.to_string().into() },
        }
    }

    fn note(&mut self, op: WriteOp) {
        match op {
            WriteOp::Put { key, value } => drop(self.data.insert(key, value)),
            WriteOp::Delete { key } => drop(self.data.remove(&key)),
            WriteOp::DeleteRange { start, end } => self.data.retain(|key, _| !(&start..&end).contains(&key)),
        }
    }

    /// Does something at random. Returns the span of the snapshot, if it has installed one.
    fn act(&mut self) -> Option<Range<Bytes>> {
        let (op, span, number) = (self.op(), self.span(), self.below(40));
        match self.below(40) {
            0 => {
                let mut stage = self.cached.stage(&Spans::new(vec![span.clone()]).unwrap()).unwrap();
                self.data.retain(|key, _| !span.contains(key));
                for key in self.keys.iter().filter(|key| span.contains(*key)).step_by(1 + number % 3) {
                    stage.put(key, &self.seed.to_be_bytes()).unwrap();
                    self.data.insert(key.clone(), self.seed.to_be_bytes().to_vec().into());
                }
                stage.commit(std::slice::from_ref(&op)).unwrap();
                self.note(op);
                return Some(span);
            }
            1 => self.cached.tick(),
            2..4 => _ = run_write_back(&self.cached).transpose().unwrap(),
            4..6 => self.cached.shared.write_outgoing().unwrap(),
            6..12 => drop(self.cached.state_mut().records.purge(number)),
            12..18 => match self.step.take() {
                Some((step, read_at)) => self.cached.shared.cache_step(step, read_at),
                None => self.step = self.cached.shared.read_step(),
            },
            18..22 => assert_eq!(self.cached.get(&span.start).unwrap().as_ref(), self.data.get(&span.start)),
            _ => match apply(&self.cached, op.clone()) {
                Ok(()) => self.note(op),
                Err(error) => assert!(matches!(error, EngineError::Busy(_))),
            },
        }
        None
    }

    /// Checks every answer of the record cache. Returns the keys that it has an answer for.
    fn check(&self, seed: u64) -> Vec<Bytes> {
        let answers = self.keys.iter().filter_map(|key| Some((key, self.cached.state().records.get(key)?)));
        let checked =
            answers.inspect(|(key, value)| assert_eq!(value.as_ref(), self.data.get(*key), "seed {seed}, {key:?}"));
        checked.map(|(key, _)| key.clone()).collect()
    }
}

#[test]
fn the_cache_agrees_with_a_map_and_forgets_only_installed_spans() {
    for seed in 0..48 {
        let (bytes_max, records) =
            ([2_000, 3_000, 1 << 20, 32 << 20][seed as usize % 4], [0, 4, 50][seed as usize % 3]);
        let fits = bytes_max >= 1 << 20;
        let limits = WriteBufferLimits { records, bytes: BYTES_MAX, written_bytes: BYTES_MAX };
        let cached = Cached::new(MemoryEngine::new(), bytes_max, limits, seed);
        cached.keep_warm(3);
        let mut keys: Vec<_> =
            (0..30).map(name).chain(["\x01a", "\x02", "\x03", "\x04", "\x05a"].map(Bytes::from)).collect();
        keys.sort();
        let mut model = Model { cached, data: BTreeMap::new(), keys, step: None, seed };
        let mut answered = Vec::new();
        for _ in 0..1_000 {
            let installed = model.act().unwrap_or_default();
            let before = std::mem::replace(&mut answered, model.check(seed));
            let is_kept = |key: &&Bytes| fits && model.data.contains_key(*key) && !installed.contains(*key);
            assert!(before.iter().filter(is_kept).all(|key| answered.contains(key)), "seed {seed}");
            assert!(model.cached.cache_status().bytes <= bytes_max as u64, "seed {seed}");
        }
        warmed(&model.cached);
        let user_keys = model.check(seed).iter().filter(|key| key::is_users(key)).count();
        assert!(!fits || (user_keys, model.cached.cache_status().data) == (31, DataInCache::All), "seed {seed}");
    }
}
