//! [`Client`]: a client that connects to various nodes, sends requests, handles timeouts, and records the answers.
//! `choices.rs` chooses the requests.

mod choices;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use dstore_resp::{Decoded, Reply, ReplyDecoder, ReplyLimits};

use super::answers::Form;
use super::recorder::{Recorder, TransactionId};
use super::request;
use super::values::Values;
use super::visitor::{ClientAction, Visitor};
use crate::checker::{Key, MicroOp, Token};
use crate::network::Machine;
use crate::random::Random;
use crate::time::{MILLI, Moment, SECOND};
use crate::workload::answers::Answers;
use crate::workload::habits::Habits;
use crate::workload::scan::Scan;

/// Number of commands that must succeed after the faults.
const RECOVERY_COMMANDS: u32 = 3;

/// The request that a reply belongs to.
#[derive(Debug)]
enum Expected {
    /// The OK of MULTI.
    Ok,
    /// The reply to HELLO: from here on RESP3 is used.
    Hello,
    /// The OK of WATCH, or a refusal if the range is unavailable.
    Watch,
    /// A cursor and keys.
    Scan,
    /// QUEUED.
    Queued,
    /// A single command, and the form of its answer.
    Command(TransactionId, Form),
    /// The GET after a WATCH.
    Watched(TransactionId),
    /// The EXEC of a block.
    Exec(Block),
}

/// A block that was sent.
#[derive(Debug)]
struct Block {
    id: TransactionId,
    /// Whether a key may be watched, so that the block may do nothing.
    may_abort: bool,
    /// If it commits, it has also seen this: the content of the watched key.
    saw: Option<MicroOp>,
    answers: Answers,
}

/// The current connection.
#[derive(Debug)]
struct Connection {
    number: u64,
    machine: Machine,
    decoder: ReplyDecoder,
    input: BytesMut,
    expected: VecDeque<Expected>,
    /// Whether WATCH was sent since the last block.
    under_watch: bool,
    /// Whether the last WATCH was answered with OK.
    watching: bool,
    /// The read of the watched key.
    watched: Option<MicroOp>,
    /// Whether `-UNCERTAIN` was received: nothing may follow.
    uncertain: bool,
}

/// The task of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    /// Random work according to its habits.
    Work,
    /// The same, until this many commands sent from now on have committed.
    Recover { left: u32 },
    /// Read every key on one node.
    ReadAll { machine: Machine, next: usize },
    /// Nothing.
    Rest,
}

/// A client of the workload.
#[derive(Debug)]
pub struct Client {
    random: Random,
    habits: Habits,
    /// Nodes to connect to.
    nodes: Vec<Machine>,
    task: Task,
    connection: Option<Connection>,
    /// The time of the next action.
    due: Moment,
    /// Commands sent before this time do not count for the recovery.
    recovering_since: Moment,
    actions: VecDeque<ClientAction>,
    /// The longest version read of each list, which must remain a prefix.
    lists: BTreeMap<Key, Vec<Token>>,
    /// Lists, sets and counters that are known to exist; they are never removed.
    there: BTreeSet<Key>,
    scan: Option<Scan>,
}

impl Client {
    /// Creates a client that starts at a random time.
    pub fn new(mut random: Random, habits: Habits, nodes: Vec<Machine>) -> Client {
        let due = random.below(SECOND);
        Client {
            random,
            habits,
            nodes,
            task: Task::Work,
            connection: None,
            due,
            recovering_since: 0,
            actions: VecDeque::new(),
            lists: BTreeMap::new(),
            there: BTreeSet::new(),
            scan: None,
        }
    }

    /// Creates a client that reads every key on one node, starting now.
    pub fn reader(random: Random, habits: Habits, now: Moment, machine: Machine) -> Client {
        let task = Task::ReadAll { machine, next: 0 };
        // With the smallest pages, a long list from a remote range takes 50 round trips. A client may give up after half of its timeout.
        let habits = Habits { timeout: habits.timeout.max(20_000 * MILLI), ..habits };
        Client { task, due: now, ..Client::new(random, habits, vec![machine]) }
    }

    fn send(&mut self, bytes: Vec<u8>, expected: Expected) {
        let Some(connection) = &mut self.connection else { return };
        connection.expected.push_back(expected);
        match self.actions.back_mut() {
            // Requests sent at the same time form one piece, as from a buffered client.
            Some(ClientAction::Send(last)) => {
                let mut joined = Vec::from(std::mem::take(last));
                joined.extend_from_slice(&bytes);
                *last = joined.into();
            }
            _ => self.actions.push_back(ClientAction::Send(bytes.into())),
        }
    }

    /// Sends a request to a database. The connection uses the first database before and after.
    fn send_to(&mut self, db: u8, bytes: Vec<u8>, expected: Expected) {
        if db == 0 {
            return self.send(bytes, expected);
        }
        self.send(request::select(db), Expected::Ok);
        self.send(bytes, expected);
        self.send(request::select(0), Expected::Ok);
    }

    fn invoke(&mut self, now: Moment, recorder: &mut Recorder, ops: Vec<MicroOp>) -> TransactionId {
        let connection = self.connection.as_ref().expect("a command is sent over a connection");
        recorder.invoke(now, connection.number, connection.machine as u64 + 1, ops)
    }
}

impl Client {
    fn leave(&mut self, now: Moment) {
        if self.connection.take().is_some() {
            self.actions.push_back(ClientAction::Close);
        }
        let pause = self.random.below(100 * MILLI);
        self.due = if self.task == Task::Rest { Moment::MAX } else { now + pause };
    }

    fn work(&mut self, now: Moment, recorder: &mut Recorder) {
        if self.connection.as_ref().is_some_and(|connection| !self.nodes.contains(&connection.machine)) {
            return self.leave(now);
        }
        if self.task == Task::Work && recorder.history().transactions.len() >= self.habits.transactions_max {
            self.due = now + SECOND;
            return;
        }
        if self.connection.is_none() {
            self.connect(recorder);
        }
        if let Task::ReadAll { next, .. } = self.task {
            let key = self.habits.all_keys().nth(next).expect("it rests behind the last");
            self.read(now, recorder, key);
        } else if self.connection.as_ref().is_some_and(|connection| connection.watched.is_some()) {
            self.block(now, recorder);
        } else if self.random.permille(self.habits.watch_permille) {
            self.watch(now, recorder);
        } else {
            let burst = self.random.permille(self.habits.burst_permille);
            for _ in 0..if burst { self.random.between(2, 8) } else { 1 } {
                if self.random.permille(self.habits.block_permille) {
                    self.block(now, recorder);
                } else {
                    self.command(now, recorder);
                }
            }
        }
        self.due = now + self.random.between(self.habits.timeout / 2, self.habits.timeout);
        if self.task == Task::Work && self.random.permille(self.habits.leave_permille) {
            self.due = now + self.random.below(50 * MILLI);
        }
    }

    fn connect(&mut self, recorder: &mut Recorder) {
        let machine = match self.task {
            Task::ReadAll { machine, .. } => machine,
            _ => *self.random.pick(&self.nodes),
        };
        self.actions.push_back(ClientAction::Connect(machine));
        self.connection = Some(Connection {
            number: recorder.connection(),
            machine,
            decoder: ReplyDecoder::new(ReplyLimits::default()),
            input: BytesMut::new(),
            expected: VecDeque::new(),
            under_watch: false,
            watching: false,
            watched: None,
            uncertain: false,
        });
        if self.random.one_in(3) {
            self.send(request::encode(&["HELLO", "3"]), Expected::Hello);
        }
    }

    fn scanned(&mut self, number: u64, reply: &Reply, recorder: &mut Recorder) {
        let Some(scan) = &mut self.scan else { return };
        match scan.take_in(reply) {
            Ok(false) => {}
            Ok(true) => self.scan = None,
            Err(what) => {
                recorder.problem(number, what);
                self.scan = None;
            }
        }
    }

    fn handle_reply(&mut self, now: Moment, reply: Reply, recorder: &mut Recorder) {
        let Some(connection) = &mut self.connection else { return };
        let number = connection.number;
        let Some(expected) = connection.expected.pop_front() else {
            return recorder.problem(number, format_args!("a reply that nothing asked for: {reply:?}"));
        };
        if connection.uncertain {
            recorder.problem(number, format_args!("a reply behind -UNCERTAIN: {reply:?}"));
        }
        if let Reply::Error(text) = &reply {
            return self.handle_error(now, &expected, text, recorder);
        }
        match (expected, &reply) {
            (Expected::Ok, Reply::Status(text)) if text == "OK" => {}
            (Expected::Watch, Reply::Status(text)) if text == "OK" => connection.watching = true,
            (Expected::Hello, Reply::Map(_)) => {}
            (Expected::Queued, Reply::Status(text)) if text == "QUEUED" => {}
            (Expected::Scan, reply) => self.scanned(number, reply, recorder),
            (Expected::Command(id, form), reply) => {
                self.committed(now, id, reply, |ops, reply, values| form.read(ops, reply, values), recorder);
            }
            (Expected::Watched(id), reply) => {
                let watching = std::mem::take(&mut connection.watching);
                let form = Form::One;
                if self.committed(now, id, reply, |ops, reply, values| form.read(ops, reply, values), recorder)
                    && watching
                    && let Some(connection) = &mut self.connection
                {
                    connection.watched = recorder.transaction(id).ops.first().cloned();
                }
            }
            // A watched key has changed: nothing was done.
            (Expected::Exec(Block { id, may_abort: true, .. }), Reply::Null | Reply::NullArray) => {
                recorder.refuse(now, id);
            }
            (Expected::Exec(Block { id, saw, answers, .. }), reply) => {
                let read = |ops: &[MicroOp], reply: &Reply, values| {
                    // A block that commits under WATCH has also seen the content that was read before.
                    Ok(saw.into_iter().chain(answers.read(ops, reply, values)?).collect())
                };
                self.committed(now, id, reply, read, recorder);
            }
            (expected, reply) => {
                recorder.problem(number, format_args!("{expected:?} was answered with {reply:?}"));
            }
        }
    }

    fn handle_error(&mut self, now: Moment, expected: &Expected, text: &Bytes, recorder: &mut Recorder) {
        let Some(connection) = &mut self.connection else { return };
        let id = match expected {
            Expected::Command(id, _) | Expected::Watched(id) | Expected::Exec(Block { id, .. }) => Some(*id),
            Expected::Watch | Expected::Scan => None,
            // The whole block will be refused.
            Expected::Queued if text.starts_with(b"OOM ") => return,
            // The node has heard of newer users than it has. The connection stays in RESP2.
            Expected::Hello if text.starts_with(b"NOQUORUM not executed") => return,
            Expected::Ok | Expected::Queued | Expected::Hello => {
                let text = String::from_utf8_lossy(text);
                return recorder.problem(connection.number, format_args!("{expected:?} was answered with -{text}"));
            }
        };
        // No quorum; a full disk; a block with a refused command; a removed node.
        let refused: [&[u8]; 4] = [b"NOQUORUM not executed", b"OOM ", b"EXECABORT ", b"ERR not executed"];
        if refused.iter().any(|refusal| text.starts_with(refusal)) {
            id.into_iter().for_each(|id| recorder.refuse(now, id));
        } else if text.starts_with(b"UNCERTAIN ") {
            connection.uncertain = true;
        } else {
            let text = String::from_utf8_lossy(text);
            recorder.problem(connection.number, format_args!("{expected:?} was answered with -{text}"));
        }
    }

    /// A command succeeded: adds its results, as `read` extracts them from the reply, to the history. False if they are invalid.
    fn committed(
        &mut self,
        now: Moment,
        id: TransactionId,
        reply: &Reply,
        read: impl FnOnce(&[MicroOp], &Reply, Values) -> Result<Vec<MicroOp>, String>,
        recorder: &mut Recorder,
    ) -> bool {
        let ops = match read(&recorder.transaction(id).ops, reply, self.habits.values) {
            Ok(ops) => ops,
            Err(what) => {
                let asked = recorder.transaction(id).clone();
                let reply = Printed(reply);
                recorder.problem(asked.connection, format_args!("{what}: {asked} was answered with {reply}"));
                return false;
            }
        };
        ops.iter().for_each(|op| self.remember(op));
        recorder.commit(now, id, ops);
        self.progress(recorder.transaction(id).invoked);
        true
    }

    /// Remembers that a list or counter exists, and what was read of a list.
    fn remember(&mut self, op: &MicroOp) {
        let is_there = match op {
            MicroOp::Read { key, list: Some(list) } => {
                let known = self.lists.entry(*key).or_default();
                if list.len() > known.len() {
                    list.clone_into(known);
                }
                !list.is_empty()
            }
            MicroOp::Append { .. } | MicroOp::Insert { .. } | MicroOp::Add { .. } => true,
            MicroOp::Members { found: Some(found), .. } => !found.is_empty(),
            MicroOp::Count { value, .. } => value.is_some_and(|value| value > 0),
            _ => false,
        };
        if is_there {
            self.there.insert(op.key());
        }
    }

    fn progress(&mut self, invoked: Moment) {
        match &mut self.task {
            Task::Recover { left } if invoked >= self.recovering_since => {
                *left -= 1;
                if *left == 0 {
                    self.task = Task::Rest;
                }
            }
            Task::ReadAll { next, .. } => {
                *next += 1;
                if *next == self.habits.all_keys().count() {
                    self.task = Task::Rest;
                }
            }
            Task::Work | Task::Recover { .. } | Task::Rest => {}
        }
    }
}

impl Visitor for Client {
    fn set_nodes(&mut self, nodes: &[Machine]) {
        nodes.clone_into(&mut self.nodes);
    }

    fn recover(&mut self, now: Moment) {
        self.task = Task::Recover { left: RECOVERY_COMMANDS };
        self.recovering_since = now;
    }

    fn is_done(&self) -> bool {
        self.task == Task::Rest
    }

    fn due(&self) -> Moment {
        self.due
    }

    fn poll_action(&mut self) -> Option<ClientAction> {
        self.actions.pop_front()
    }

    fn machine(&self) -> Option<Machine> {
        self.connection.as_ref().map(|connection| connection.machine)
    }

    fn connection(&self) -> Option<u64> {
        self.connection.as_ref().map(|connection| connection.number)
    }

    fn handle_timeout(&mut self, now: Moment, recorder: &mut Recorder) {
        if now < self.due {
            return;
        }
        let owed = self.connection.as_ref().is_some_and(|connection| !connection.expected.is_empty());
        if self.task == Task::Rest || owed {
            // It is done, or a reply is overdue.
            self.leave(now);
        } else {
            self.work(now, recorder);
        }
    }

    fn handle_bytes(&mut self, now: Moment, bytes: &[u8], recorder: &mut Recorder) {
        let Some(connection) = &mut self.connection else { return };
        connection.input.extend_from_slice(bytes);
        loop {
            let Some(connection) = &mut self.connection else { return };
            match connection.decoder.decode(&connection.input) {
                Ok(Decoded::Message(reply, length)) => {
                    let _ = connection.input.split_to(length);
                    self.handle_reply(now, reply, recorder);
                }
                Ok(Decoded::Skip(length)) => drop(connection.input.split_to(length)),
                Ok(Decoded::Incomplete { .. }) => break,
                Err(error) => {
                    recorder.problem(connection.number, format_args!("bytes that are no reply: {error:?}"));
                    self.leave(now);
                    return;
                }
            }
        }
        if self.connection.as_ref().is_some_and(|connection| connection.expected.is_empty()) {
            self.due = now + self.random.exponential(self.habits.think_mean);
        }
    }

    fn handle_closed(&mut self, now: Moment) {
        if self.connection.take().is_some() {
            self.due = now + self.random.below(300 * MILLI);
        }
    }
}

/// Formats a reply for a report, shortened if necessary.
struct Printed<'a>(&'a Reply);

impl std::fmt::Display for Printed<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        const PRINTED_MAX: usize = 300;
        let text = format!("{:?}", self.0);
        match text.char_indices().nth(PRINTED_MAX) {
            Some((end, _)) => write!(f, "{} .. {} more", &text[..end], text.len() - end),
            None => f.write_str(&text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::habits::Habits;
    use super::*;
    use crate::checker::{Outcome, check};
    use crate::random::Random;

    /// Connects a client to `answers`, which returns the reply to each request, and returns the history.
    fn talk(habits: Habits, rounds: usize, mut answers: impl FnMut(&str) -> String) -> (Recorder, Client) {
        let mut recorder = Recorder::default();
        let mut client = Client::new(Random::new(1), habits, vec![0, 1, 2]);
        for _ in 0..rounds {
            let now = client.due();
            client.handle_timeout(now, &mut recorder);
            while let Some(action) = client.poll_action() {
                if let ClientAction::Send(bytes) = action {
                    let reply = answers(std::str::from_utf8(&bytes).unwrap());
                    client.handle_bytes(now + 1, reply.as_bytes(), &mut recorder);
                }
            }
        }
        (recorder, client)
    }

    fn habits() -> Habits {
        let mut habits = Habits::draw(&mut Random::new(1), false);
        (habits.burst_permille, habits.block_permille, habits.watch_permille) = (0, 0, 0);
        (habits.read_permille, habits.leave_permille, habits.keys) = (0, 0, 1);
        (habits.counter_permille, habits.register_permille, habits.set_permille, habits.others) = (0, 0, 0, 0);
        (habits.partial_permille, habits.range_permille, habits.scan_permille) = (0, 0, 0);
        (habits.values, habits.register_db, habits.clear_permille) = (Values::SHORT, 0, 0);
        habits
    }

    #[test]
    fn acknowledged_refused_and_uncertain_commands_are_told_apart() {
        let mut length = 0;
        let (recorder, _) = talk(Habits { keys: 1, ..habits() }, 30, |sent| {
            if sent.contains("HELLO") {
                return "%0\r\n-NOQUORUM not executed: no leader\r\n".to_owned();
            }
            if sent.contains("MGET") {
                return "-NOQUORUM not executed: no leader\r\n".to_owned();
            }
            length += 1;
            match length % 3 {
                0 => "-UNCERTAIN no answer\r\n".to_owned(),
                1 => "-NOQUORUM not executed: no leader\r\n".to_owned(),
                _ => format!(":{}\r\n", length * Values::SHORT.token_bytes),
            }
        });
        let (committed, refused, unknown) = recorder.counts();
        assert!(committed > 0 && refused > 0 && unknown > 0, "{committed} {refused} {unknown}");
        // No reply may follow an uncertain one on the same connection, but this store sent more.
        assert!(recorder.problems()[0].contains("behind -UNCERTAIN"), "{:?}", recorder.problems());
    }

    #[test]
    fn a_block_under_watch_has_seen_what_the_key_held() {
        let habits = Habits { watch_permille: 1000, ..habits() };
        let (recorder, _) = talk(habits, 2, |sent| {
            if sent.contains("WATCH") {
                return "+OK\r\n$7\r\n000009,\r\n".to_owned();
            }
            let parts = sent.matches("APPEND").count();
            let lengths: String =
                (0..parts).map(|part| format!(":{}\r\n", (2 + part) * Values::SHORT.token_bytes)).collect();
            format!("+OK\r\n{}*{parts}\r\n{lengths}", "+QUEUED\r\n".repeat(parts))
        });
        assert_eq!(recorder.problems(), [] as [String; 0]);
        let block = recorder.history().transactions.last().unwrap();
        assert_eq!(block.outcome, Outcome::Committed);
        assert_eq!(block.ops[0], MicroOp::Read { key: 0, list: Some(vec![9]) });
        assert!(!check(recorder.history()).is_empty(), "nobody ever appended 9");
    }

    #[test]
    fn what_a_store_should_never_answer_is_noted() {
        for answer in ["-ERR what\r\n", "+OK\r\n", ":3\r\n", "?\r\n", "*0\r\n"] {
            let (recorder, _) = talk(habits(), 3, |_| answer.to_owned());
            assert!(!recorder.problems().is_empty(), "{answer}");
        }
    }

    #[test]
    fn a_reader_reads_every_key_and_rests() {
        let mut recorder = Recorder::default();
        let mut client = Client::reader(Random::new(1), Habits { keys: 3, ..habits() }, 5, 2);
        let mut now = 5;
        while !client.is_done() {
            client.handle_timeout(now, &mut recorder);
            while let Some(action) = client.poll_action() {
                match action {
                    ClientAction::Connect(machine) => assert_eq!(machine, 2),
                    ClientAction::Send(bytes) => {
                        let hello = bytes.windows(5).any(|word| word == b"HELLO");
                        let reply: &[u8] = if hello { b"%0\r\n_\r\n" } else { b"$-1\r\n" };
                        client.handle_bytes(now, reply, &mut recorder);
                    }
                    ClientAction::PauseUntil(_) | ClientAction::Close => {}
                }
            }
            now = client.due().max(now + 1);
        }
        assert_eq!(recorder.counts(), (3, 0, 0));
    }
}
