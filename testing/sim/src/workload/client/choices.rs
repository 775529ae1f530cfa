//! What a client asks for: it chooses operations at random, by its habits, and makes requests of them.

use super::{Block, Client, Expected};
use crate::checker::{COUNTERS, Key, MicroOp, REGISTERS, SETS, Token, Until, key_name};
use crate::time::{MILLI, Moment};
use crate::workload::answers::{Answers, Form};
use crate::workload::habits::{Habits, reading};
use crate::workload::recorder::Recorder;
use crate::workload::request::{self, Walk};
use crate::workload::scan::Scan;

/// A part of a block.
struct Part {
    ops: Vec<MicroOp>,
    requests: Vec<Vec<u8>>,
    /// The index of the request with the relevant answer, and its form.
    answer: usize,
    form: Form,
}

impl Client {
    /// A random key of a random kind.
    fn key(&mut self) -> Key {
        let Habits { counter_permille, register_permille, set_permille, .. } = self.habits;
        let mut kind = self.random.below(1000);
        for (first, permille) in [(COUNTERS, counter_permille), (REGISTERS, register_permille), (SETS, set_permille)] {
            match kind.checked_sub(permille) {
                Some(rest) => kind = rest,
                None => return first + self.random.below(self.habits.others) as Key,
            }
        }
        self.random.below(self.habits.keys) as Key
    }

    fn op(&mut self, now: Moment, recorder: &mut Recorder) -> MicroOp {
        let key = self.key();
        if !self.random.permille(self.habits.read_permille) {
            return self.change(now, key, recorder);
        }
        if key >= SETS || !self.random.permille(self.habits.partial_permille) {
            return reading(key);
        }
        if self.random.one_in(3) {
            return MicroOp::Length { key, again: None, length: None };
        }
        let count = usize::try_from(self.random.between(1, 40)).expect("it is small");
        MicroOp::Tail { key, count, tokens: None }
    }

    /// A random change to a key.
    fn change(&mut self, now: Moment, key: Key, recorder: &mut Recorder) -> MicroOp {
        match key {
            REGISTERS.. if self.random.one_in(5) => MicroOp::Take { key, saw: None },
            REGISTERS.. if self.habits.expiry_permille > 0 && self.random.one_in(4) => {
                let until = if self.random.one_in(3) { Until::Never } else { self.deadline(now) };
                MicroOp::Expire { key, until, saw: None }
            }
            REGISTERS.. => {
                let expires = self.random.permille(self.habits.expiry_permille);
                let kept = self.random.one_in(4);
                let until = match (kept, expires) {
                    (true, _) => Until::Kept,
                    (_, true) => self.deadline(now),
                    _ => Until::Never,
                };
                let if_absent = self.random.one_in(3);
                MicroOp::Put { key, token: recorder.token(), until, if_absent, saw: None }
            }
            COUNTERS.. => MicroOp::Add { key, value: None },
            SETS.. => MicroOp::Insert { key, token: recorder.token(), is_new: None },
            _ => match self.rewriting(key) {
                Some(again) => MicroOp::Length { key, again: Some(again), length: None },
                None => MicroOp::Append { key, token: recorder.token(), length: None },
            },
        }
    }

    fn deadline(&mut self, now: Moment) -> Until {
        let life_ms = self.random.between(1, self.habits.life_ms_max);
        if self.random.one_in(4) { Until::At(now / MILLI + life_ms) } else { Until::After(life_ms) }
    }

    /// Sometimes returns an existing token of a list and its place, to rewrite it there.
    fn rewriting(&mut self, key: Key) -> Option<(usize, Token)> {
        let list = self.lists.get(&key).filter(|list| !list.is_empty() && self.habits.is_string(key))?;
        if !self.random.permille(self.habits.partial_permille / 2) {
            return None;
        }
        let at = usize::try_from(self.random.below(list.len() as u64)).expect("it is an index");
        Some((at, list[at]))
    }

    pub(super) fn command(&mut self, now: Moment, recorder: &mut Recorder) {
        if self.random.one_in(10) {
            return self.read_several(now, recorder);
        }
        if self.random.permille(self.habits.range_permille) {
            let (ops, bytes, form) = self.range();
            return self.ask(now, recorder, ops, bytes, form);
        }
        if self.random.permille(self.habits.scan_permille) && !self.awaits_scan() {
            return self.scan();
        }
        let op = self.op(now, recorder);
        let bytes = request::of(&op, self.habits.values);
        self.ask(now, recorder, vec![op], bytes, Form::One);
    }

    pub(super) fn read(&mut self, now: Moment, recorder: &mut Recorder, key: Key) {
        self.ask(now, recorder, vec![reading(key)], request::of(&reading(key), self.habits.values), Form::One);
    }

    /// The keys in a database.
    fn keys_of_one(&self, db: u8) -> impl Iterator<Item = Key> {
        self.habits.all_keys().filter(move |key| self.habits.db(*key) == db)
    }

    /// MGET: reads several keys at once.
    fn read_several(&mut self, now: Moment, recorder: &mut Recorder) {
        let ops: Vec<MicroOp> = self.keys_of_one(0).filter(|key| self.habits.is_string(*key)).map(reading).collect();
        if ops.is_empty() {
            let key = self.key();
            return self.read(now, recorder, key);
        }
        let (bytes, form) = (request::get_several(&ops), Form::Several(ops.len()));
        self.ask(now, recorder, ops, bytes, form);
    }

    /// KV.RANGE: reads all existing keys of one or all kinds at once.
    fn range(&mut self) -> (Vec<MicroOp>, Vec<u8>, Form) {
        // It returns nothing for values that are not strings.
        let spans = [("r", "s"), ("c", "d"), ("k", "l"), ("c", "s")];
        let (start, end) = *self.random.pick(&spans[..if self.habits.values.collections { 1 } else { spans.len() }]);
        let limit = self.random.one_in(3).then(|| usize::try_from(self.random.between(1, 4)).expect("it is small"));
        let walk = Walk { reverse: self.random.one_in(2), limit };
        let within = |key: &Key| (start..end).contains(&key_name(*key).as_str());
        let db = if start == "r" { self.habits.register_db } else { 0 };
        let ops: Vec<MicroOp> = self.keys_of_one(db).filter(within).map(reading).collect();
        let form = Form::Range(ops.len(), walk);
        (ops, request::range(start, end, walk), form)
    }

    /// Continues its scan, or starts one.
    fn scan(&mut self) {
        let count = self.random.between(1, 5);
        let request = self.scan.get_or_insert_with(|| Scan::begin(&self.there)).request(count);
        self.send(request, Expected::Scan);
    }

    fn awaits_scan(&self) -> bool {
        let expected = self.connection.iter().flat_map(|connection| &connection.expected);
        expected.into_iter().any(|expected| matches!(expected, Expected::Scan))
    }

    /// Sends a single command.
    fn ask(&mut self, now: Moment, recorder: &mut Recorder, ops: Vec<MicroOp>, bytes: Vec<u8>, form: Form) {
        let db = ops.first().map_or(0, |op| self.habits.db(op.key()));
        let id = self.invoke(now, recorder, ops);
        self.send_to(db, bytes, Expected::Command(id, form));
    }

    pub(super) fn watch(&mut self, now: Moment, recorder: &mut Recorder) {
        let key = self.key();
        if let Some(connection) = &mut self.connection {
            (connection.under_watch, connection.watching) = (true, false);
        }
        let db = self.habits.db(key);
        self.send_to(db, request::encode(&["WATCH", &key_name(key)]), Expected::Watch);
        let id = self.invoke(now, recorder, vec![reading(key)]);
        self.send_to(db, request::of(&reading(key), self.habits.values), Expected::Watched(id));
    }

    pub(super) fn block(&mut self, now: Moment, recorder: &mut Recorder) {
        let Some(connection) = &mut self.connection else { return };
        let (saw, may_abort) = (connection.watched.take(), std::mem::take(&mut connection.under_watch));
        let mut changes = Vec::new();
        let parts = self.random.between(1, 4);
        if let Some(watched) = &saw {
            // Compare and set: replaces the value that was read under WATCH.
            changes.push(self.change(now, watched.key(), recorder));
        }
        self.send(request::encode(&["MULTI"]), Expected::Ok);
        let (mut ops, mut answers) = (Vec::new(), Answers::default());
        for change in changes.into_iter().map(Some).chain((0..parts).map(|_| None)) {
            let mut part = self.part(now, recorder, change);
            ops.append(&mut part.ops);
            answers.add(part.requests.len(), part.answer, part.form);
            part.requests.into_iter().for_each(|request| self.send(request, Expected::Queued));
        }
        let id = self.invoke(now, recorder, ops);
        if may_abort {
            recorder.note_conditional(id);
        }
        self.send(request::encode(&["EXEC"]), Expected::Exec(Block { id, may_abort, saw, answers }));
    }

    /// A part of a block, for the given operation or a random one.
    fn part(&mut self, now: Moment, recorder: &mut Recorder, op: Option<MicroOp>) -> Part {
        let mut part = self.part_of_one(now, recorder, op);
        let db = part.ops.first().map_or(0, |op| self.habits.db(op.key()));
        if db != 0 {
            part.requests.insert(0, request::select(db));
            part.answer += 1;
            part.requests.push(request::select(0));
        }
        part
    }

    /// A part that stays within one database.
    fn part_of_one(&mut self, now: Moment, recorder: &mut Recorder, op: Option<MicroOp>) -> Part {
        if op.is_none() && self.random.permille(self.habits.range_permille) {
            let (ops, bytes, form) = self.range();
            return Part { ops, requests: vec![bytes], answer: 0, form };
        }
        if op.is_none() && self.random.permille(self.habits.clear_permille) {
            return self.clear();
        }
        let op = op.unwrap_or_else(|| self.op(now, recorder));
        let (requests, answer) = if self.random.permille(self.habits.detour_permille) {
            request::around(&op, self.habits.values)
        } else {
            (vec![request::of(&op, self.habits.values)], 0)
        };
        Part { ops: vec![op], requests, answer, form: Form::One }
    }

    /// Empties all registers at once, by FLUSHDB or FLUSHALL.
    fn clear(&mut self) -> Part {
        let registers = self.habits.all_keys().filter(|key| *key >= REGISTERS);
        let ops: Vec<MicroOp> = registers.map(|key| MicroOp::Take { key, saw: None }).collect();
        let has_others = self.habits.register_permille < 1000
            || self.habits.bankers + self.habits.contenders + self.habits.samplers + self.habits.timers > 0
            || !self.habits.pollers.is_empty();
        let clear = if has_others || self.random.one_in(2) { "FLUSHDB" } else { "FLUSHALL" };
        let requests = vec![request::get_several(&ops), request::encode(&[clear])];
        let form = Form::Several(ops.len());
        Part { ops, requests, answer: 0, form }
    }
}
