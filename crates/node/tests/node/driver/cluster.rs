//! Several nodes whose messages arrive at once and whose disks are memory: for what nodes do to each other, step by step.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_node::{
    ADMINISTER, Administer, Administered, ClientAddress, HandOver, LEVEL_MIN, Member, Node, NodeLimits, NodeParts, Now,
    Output, Part, Reading, ServerInfo, SessionId, USER_RANGE,
};
use dstore_raft::Time;
use dstore_rpc::{
    ClusterId, Code, Execution, Identity, Incarnation, LinkId, NodeId, PublicKey, RequestId, Secret, Status,
};
use dstore_storage::layout::tag;
use dstore_storage::{Direction, Engine, Log, MemoryEngine, MemoryLog, RangeId, Reader, WriteOp};

use dstore_testkit::babble::{Babble, Way};

use super::log_host::LogHost;
use super::{limits, text_of};

/// How far the clocks move between two looks at them.
const STEP: Duration = Duration::from_millis(10);

/// A node, and what is around it.
pub(crate) struct Machine {
    pub(crate) node: Node<Arc<MemoryEngine>>,
    pub(crate) engine: Arc<MemoryEngine>,
    pub(crate) log: Arc<MemoryLog>,
    address: String,
    incarnation: u64,
    /// Where its peers are.
    peers: BTreeMap<u64, String>,
    /// The keys by which it knows others.
    pub(crate) keys: BTreeMap<u64, PublicKey>,
    /// The secrets that let guests in.
    pub(crate) invitations: Vec<Secret>,
    replies: Vec<String>,
    /// Sessions that were to be closed.
    pub(crate) closed: Vec<SessionId>,
    /// It was told to be a member no more.
    pub(crate) removed: bool,
    /// Nothing gets to it, and nothing from it to others.
    pub(crate) away: bool,
    /// Nothing becomes durable: its writes stay in `submitted`.
    pub(crate) disk_stands_still: bool,
    submitted: Vec<(RangeId, u64)>,
    /// Its threads that read get to nothing: what they are asked for stays in `readings`.
    pub(crate) reads_stand_still: bool,
    pub(crate) readings: Vec<Reading>,
    /// The checksums that wait for the same reason.
    checksums: Vec<Output>,
    /// Its engine takes no writes: write-backs and the installs of snapshots stay in `engine_jobs`.
    pub(crate) engine_stands_still: bool,
    pub(crate) engine_jobs: Vec<Output>,
    pub(crate) snapshots_received: usize,
    /// By how much its date is ahead of the truth.
    pub(crate) ahead: Duration,
    /// The time that both of its clocks have missed in pauses.
    missed: Duration,
    /// The rounds that have ended for its I/O threads, and whether each has confirmed the leader.
    pub(crate) rounds: Vec<bool>,
}

/// Nodes that talk to each other.
pub(crate) struct Cluster {
    pub(crate) machines: BTreeMap<u64, Machine>,
    pub(crate) now: Now,
    /// Calls that are not answered: who called, and its token.
    calls: BTreeMap<u64, (u64, u64)>,
    last_call: u64,
    /// Answers to an operator, by its call.
    administered: BTreeMap<u64, Administered>,
    /// What the last node that joined was told to be known by.
    pass: Bytes,
    /// The link whose messages are held back, and those messages.
    delayed_link: Option<(u64, u64)>,
    delayed: Vec<Output>,
    /// Chooses messages by sender, receiver, method and body. They go to `withheld` instead.
    pub(crate) withholds: fn(u64, u64, u32, &[u8]) -> bool,
    pub(crate) withheld: Vec<Bytes>,
    /// No call gets its answer.
    pub(crate) loses_answers: bool,
    /// A node, and a method whose calls it leaves open.
    pub(crate) ignored_calls: Option<(u64, u32)>,
    /// Hears what nodes say to each other.
    pub(crate) babble: Babble,
    /// The messages, calls and answers that nodes have sent.
    pub(crate) messages: u64,
    /// Those of the nodes that start from now on.
    pub(crate) limits: NodeLimits,
    /// The same for their password and their protected mode.
    pub(crate) facts: ServerInfo,
    cuts: Vec<Bytes>,
}

impl Cluster {
    /// A node that bootstrapped a cluster by itself, and that others can join.
    pub(crate) fn of_one() -> Cluster {
        Cluster::founded_by(&[(1, "one:1")])
    }

    /// Nodes that bootstrap a cluster together, each with its id and address.
    pub(crate) fn founded_by(founders: &[(u64, &str)]) -> Cluster {
        Cluster::cut_at(&[], founders)
    }

    /// The same, with ranges that begin at these keys.
    pub(crate) fn cut_at(cuts: &[&str], founders: &[(u64, &str)]) -> Cluster {
        Cluster::with_limits(limits(), cuts, founders)
    }

    pub(crate) fn with_limits(limits: NodeLimits, cuts: &[&str], founders: &[(u64, &str)]) -> Cluster {
        let now = Now { wall_us: 1_000_000_000, mono: Time::from_millis(1) };
        let mut cluster = Cluster {
            machines: BTreeMap::new(),
            now,
            calls: BTreeMap::new(),
            last_call: 0,
            administered: BTreeMap::new(),
            pass: Bytes::from_static(b"sixteen or more random bytes"),
            delayed_link: None,
            delayed: Vec::new(),
            withholds: |_, _, _, _| false,
            withheld: Vec::new(),
            loses_answers: false,
            ignored_calls: None,
            babble: Babble::new(1),
            messages: 0,
            limits,
            facts: ServerInfo::default(),
            cuts: cuts
                .iter()
                .map(|name| dstore_storage::layout::key::encode_prefix(0, name.as_bytes()).into())
                .collect(),
        };
        founders.iter().for_each(|(id, address)| cluster.start(*id, address, founders));
        cluster
    }

    /// Three nodes that vote, of which the first has bootstrapped the cluster.
    pub(crate) fn of_three() -> Cluster {
        Cluster::grown_to_three(limits())
    }

    /// The same at level 20, where one range has the keys and the metadata.
    pub(crate) fn unsplit_of_three() -> Cluster {
        Cluster::grown_to_three(NodeLimits { level_max: LEVEL_MIN, ..limits() })
    }

    pub(crate) fn grown_to_three(limits: NodeLimits) -> Cluster {
        let mut cluster = Cluster::with_limits(limits, &[], &[(1, "one:1")]);
        cluster.until("the node leads", Cluster::has_leaders);
        cluster.join(2, "two:1");
        cluster.join(3, "three:1");
        cluster.until("three vote", |cluster| cluster.vote(&[1, 2, 3]) && cluster.has_leaders());
        cluster
    }

    /// Whether each range that a running node holds has a leader.
    pub(crate) fn has_leaders(&self) -> bool {
        let running = self.machines.values().filter(|machine| !machine.away);
        running.flat_map(|machine| machine.node.status().unwrap().ranges).all(|it| self.leader(it.range).is_some())
    }

    pub(crate) fn machine(&mut self, id: u64) -> &mut Machine {
        self.machines.get_mut(&id).unwrap()
    }

    fn start(&mut self, id: u64, address: &str, founders: &[(u64, &str)]) {
        self.boot(id, address, founders, (Arc::new(MemoryEngine::new()), Arc::new(MemoryLog::new())), 1);
    }

    /// Starts a node on this data.
    pub(crate) fn boot(
        &mut self,
        id: u64,
        address: &str,
        founders: &[(u64, &str)],
        (engine, log): (Arc<MemoryEngine>, Arc<MemoryLog>),
        incarnation: u64,
    ) {
        let member =
            |node, address: &str| Member { node: NodeId(node), peer_address: address.to_owned(), moved: false };
        let contacts = self.machines.iter().map(|(id, machine)| member(*id, &machine.address));
        let mut history = dstore_node::History::default();
        history.add_start(Incarnation(incarnation), &*log);
        let parts = NodeParts {
            history,
            engine: engine.clone(),
            log: log.clone() as Arc<dyn Log>,
            identity: Identity { cluster: ClusterId(1), node: NodeId(id), incarnation: Incarnation(incarnation) },
            key: PublicKey([id as u8; 32]),
            founders: founders.iter().map(|(id, address)| member(*id, address)).collect(),
            contacts: if founders.is_empty() { contacts.collect() } else { Vec::new() },
            peer_address: address.to_owned(),
            pass: self.pass.clone(),
            cuts: self.cuts.clone(),
            limits: NodeLimits { write_buffer_records_max: 5, moved_records_max: 3, ..self.limits.clone() },
            facts: ServerInfo { client_address: format!("client{id}:1"), ..self.facts.clone() },
            host: Box::new(LogHost(log.clone())),
            seed: 100 * id + incarnation,
            cache_seed: 1,
        };
        let node = Node::new(parts, self.now).unwrap();
        log.sync();
        let machine = Machine {
            node,
            engine,
            log,
            address: address.to_owned(),
            incarnation,
            peers: BTreeMap::new(),
            invitations: Vec::new(),
            keys: BTreeMap::new(),
            replies: Vec::new(),
            closed: Vec::new(),
            removed: false,
            away: false,
            disk_stands_still: false,
            submitted: Vec::new(),
            reads_stand_still: false,
            readings: Vec::new(),
            checksums: Vec::new(),
            engine_stands_still: false,
            engine_jobs: Vec::new(),
            snapshots_received: 0,
            ahead: Duration::ZERO,
            missed: Duration::ZERO,
            rounds: Vec::new(),
        };
        self.machines.insert(id, machine);
        self.settle();
    }

    /// A node loses power, and starts again, perhaps elsewhere.
    pub(crate) fn restart(&mut self, id: u64, address: &str, is_founder: bool) {
        self.lose_power(id, address, is_founder, id);
    }

    /// The same; how much of what was not flushed survives is as `seed` has it.
    pub(crate) fn lose_power(&mut self, id: u64, address: &str, is_founder: bool, seed: u64) {
        let Machine { engine, log, incarnation, .. } = self.machines.remove(&id).unwrap();
        engine.lose_power(seed);
        log.lose_power(seed);
        self.boot(id, address, is_founder.then_some((id, address)).as_slice(), (engine, log), incarnation + 1);
    }

    /// Who leads a range and takes commands.
    pub(crate) fn leader(&self, range: RangeId) -> Option<u64> {
        let serves = |machine: &Machine| {
            let status = machine.node.status().unwrap();
            status.ranges.iter().any(|status| status.range == range && status.is_serving)
        };
        self.machines.iter().find(|(_, machine)| !machine.away && serves(machine)).map(|(id, _)| *id)
    }

    /// The members of the user range, as its leader sees them.
    pub(crate) fn parts(&self) -> BTreeMap<u64, Part> {
        let Some(leader) = self.leader(USER_RANGE) else { return BTreeMap::new() };
        let members = self.machines[&leader].node.status().unwrap().members;
        members.iter().map(|member| (member.node, member.part)).collect()
    }

    /// Whether all of these vote.
    pub(crate) fn vote(&self, ids: &[u64]) -> bool {
        let parts = self.parts();
        ids.iter().all(|id| parts.get(id) == Some(&Part::Voter))
    }

    /// Lets time pass until something holds; panics if it does not come about in a minute.
    pub(crate) fn until(&mut self, what: &str, holds: impl Fn(&Cluster) -> bool) {
        for _ in 0..6000 {
            if holds(self) {
                return;
            }
            self.pass(1);
        }
        panic!("not in a minute: {what}; members: {:?}, leader {:?}", self.parts(), self.leader(USER_RANGE));
    }

    /// What the clocks of a machine show.
    fn now_at(&self, id: u64) -> Now {
        let (ahead, missed) = self.machines.get(&id).map(|machine| (machine.ahead, machine.missed)).unwrap_or_default();
        Now {
            wall_us: self.now.wall_us + ahead.as_micros() as u64 - missed.as_micros() as u64,
            mono: Time::from_nanos(self.now.mono.as_nanos() - missed.as_nanos() as u64),
        }
    }

    /// A machine stands still with both of its clocks, as a paused virtual machine does, while the others do something.
    pub(crate) fn pause_during(&mut self, id: u64, meanwhile: impl FnOnce(&mut Cluster)) {
        let (mut machine, since) = (self.machines.remove(&id).unwrap(), self.now.mono);
        meanwhile(self);
        machine.missed += self.now.mono.since(since);
        self.machines.insert(id, machine);
    }

    /// Lets the clocks move so many steps.
    pub(crate) fn pass(&mut self, steps: u64) {
        for _ in 0..steps {
            self.now.wall_us += STEP.as_micros() as u64;
            self.now.mono = self.now.mono + STEP;
            for id in self.machines.keys().copied().collect::<Vec<_>>() {
                let now = self.now_at(id);
                self.machine(id).node.handle_timeout(now).unwrap();
                if self.machine(id).node.poll_flush() {
                    self.flush_all(id);
                }
            }
            self.settle();
        }
    }

    /// Ends turns until nobody wants anything.
    pub(crate) fn settle(&mut self) {
        loop {
            let mut quiet = true;
            let ids: Vec<u64> = self.machines.keys().copied().collect();
            for id in ids {
                self.sync(id);
                let now = self.now_at(id);
                self.machine(id).node.end_turn(now).unwrap();
                while let Some(output) = self.machines.get_mut(&id).and_then(|machine| machine.node.poll_output()) {
                    quiet = false;
                    self.carry_out(id, output);
                }
            }
            if quiet {
                return;
            }
        }
    }

    /// A node as its connections prove it.
    fn identity(&self, id: u64) -> Identity {
        let incarnation = self.machines.get(&id).map_or(1, |machine| machine.incarnation);
        Identity { cluster: ClusterId(1), node: NodeId(id), incarnation: Incarnation(incarnation) }
    }

    /// The peer of a node that has this id and is where the node thinks it is.
    fn reach(&mut self, from: u64, to: u64) -> Option<&mut Machine> {
        let address = self.machines[&from].peers.get(&to).cloned();
        let away = self.machines[&from].away;
        let machine = self.machines.get_mut(&to)?;
        (!away && !machine.away && Some(&machine.address) == address.as_ref()).then_some(machine)
    }

    /// Two nodes no longer reach each other.
    pub(crate) fn cut_link(&mut self, one: u64, other: u64) {
        self.machine(one).peers.remove(&other);
        self.machine(other).peers.remove(&one);
    }

    /// A node can be reached again, and everybody who knows where it is does so.
    pub(crate) fn back(&mut self, id: u64) {
        self.machine(id).away = false;
        let others: Vec<u64> = self.machines.keys().copied().filter(|other| *other != id).collect();
        for other in others {
            for (from, to) in [(id, other), (other, id)] {
                if self.reach(from, to).is_some() {
                    let now = self.now_at(from);
                    self.machine(from).node.handle_link(now, NodeId(to), true);
                }
            }
        }
    }

    /// Makes the writes of a node durable, unless its disk stands still.
    fn sync(&mut self, id: u64) {
        let (now, machine) = (self.now_at(id), self.machine(id));
        if !machine.disk_stands_still && !machine.submitted.is_empty() {
            machine.log.sync();
            machine.submitted.drain(..).for_each(|(range, ticket)| machine.node.handle_durable(now, range, ticket));
        }
    }

    /// Makes the writes so far durable on a disk that stands still.
    pub(crate) fn sync_once(&mut self, id: u64) {
        self.machine(id).disk_stands_still = false;
        self.sync(id);
        self.machine(id).disk_stands_still = true;
    }

    /// Holds back the messages from one node to another.
    pub(crate) fn delay(&mut self, from: u64, to: u64) {
        self.delayed_link = Some((from, to));
    }

    /// Delivers them.
    pub(crate) fn end_delay(&mut self) {
        let (from, _) = self.delayed_link.take().unwrap();
        std::mem::take(&mut self.delayed).into_iter().for_each(|output| self.carry_out(from, output));
    }

    fn carry_out(&mut self, id: u64, output: Output) {
        self.messages += u64::from(matches!(output, Output::Send { .. } | Output::Call { .. } | Output::Answer { .. }));
        let now = self.now_at(id);
        match output {
            Output::Reply { reply, version, .. } => self.machine(id).replies.push(text_of(&reply, version)),
            Output::Replies { run, .. } => {
                self.machine(id).replies.extend(run.replies.iter().map(|reply| text_of(reply, run.version)));
            }
            Output::Write { range, ticket, ops } => {
                let machine = self.machine(id);
                machine.log.submit(ops, Box::new(|_| {})).unwrap();
                machine.submitted.push((range, ticket));
                self.sync(id);
            }
            Output::Send { to, .. } if self.delayed_link == Some((id, to.0)) => self.delayed.push(output),
            Output::Send { to, method, body } if (self.withholds)(id, to.0, method, &body) => self.withheld.push(body),
            Output::Send { to, method, body } => {
                self.babble.hear(method, &body);
                let (there, from) = (self.now_at(to.0), self.identity(id));
                if let Some(machine) = self.reach(id, to.0) {
                    machine.node.handle_message(there, from, method, body).unwrap();
                }
            }
            Output::Call { to, token, method, body, .. } => self.call(id, to.0, token, method, body),
            Output::Answer { .. } if self.loses_answers => {}
            Output::Answer { request, result } => self.answered(request.get(), result),
            Output::SendSnapshot { to, transfer, body, mut export } => {
                let there = self.now_at(to.0);
                let result = match self.reach(id, to.0) {
                    Some(machine) => machine.node.offer_snapshot(NodeId(id), &body).map_err(|why| why.to_string()).map(
                        |(_, mut install)| {
                            while let Some(chunk) = export.next_chunk().unwrap() {
                                install.add(&chunk).unwrap();
                            }
                            machine.node.handle_snapshot(there, NodeId(id), &body, install);
                            machine.snapshots_received += 1;
                        },
                    ),
                    None => Err("out of reach".to_owned()),
                };
                let machine = self.machine(id);
                machine.node.handle_snapshot_sent(now, transfer, result).unwrap();
            }
            Output::RoundEnded { is_confirmed, .. } => self.machine(id).rounds.push(is_confirmed),
            Output::Invitations(secrets) => self.machine(id).invitations = secrets,
            Output::Key { node, key } => drop(self.machine(id).keys.insert(node.0, key)),
            Output::Peer { node, address: None } => {
                self.machine(id).peers.remove(&node.0);
            }
            Output::Peer { node, address: Some(address) } => {
                self.machine(id).peers.insert(node.0, address);
                if self.reach(id, node.0).is_some() {
                    self.machine(id).node.handle_link(now, node, true);
                }
            }
            Output::Close { session } => {
                let machine = self.machine(id);
                machine.node.disconnect(session);
                machine.closed.push(session);
            }
            Output::Removed => {
                // Its process ends.
                let machine = self.machine(id);
                (machine.removed, machine.away) = (true, true);
            }
            Output::Pause { .. } | Output::Resume { .. } | Output::BufferInput { .. } => {}
            Output::Witnessed(_) | Output::Refuted { .. } => {}
            other => self.work(id, other),
        }
    }

    /// What a node wants done on another thread.
    fn work(&mut self, id: u64, output: Output) {
        let now = self.now_at(id);
        match output {
            Output::Install { .. } | Output::WriteBack(_) if self.machines[&id].engine_stands_still => {
                self.machine(id).engine_jobs.push(output);
            }
            Output::Install { range, install } => {
                let result = install.finish(&[]).map(|_| ()).map_err(|error| panic!("{error}"));
                self.machine(id).node.handle_installed(range, result).unwrap();
            }
            Output::WriteBack(write_back) => {
                let result = write_back.run();
                self.machine(id).node.handle_written_back(now, result).unwrap();
            }
            Output::Read(reading) if self.machines[&id].reads_stand_still => {
                self.machine(id).readings.push(reading);
            }
            Output::Read(reading) => {
                let done = reading.run();
                self.machine(id).node.handle_read(now, done).unwrap();
            }
            Output::Checksum { .. } if self.machines[&id].reads_stand_still => {
                self.machine(id).checksums.push(output);
            }
            Output::Checksum { range, mut checksum } => {
                let sum = loop {
                    if let Some(sum) = checksum.step(1000).unwrap() {
                        break sum;
                    }
                };
                self.machine(id).node.handle_checksum(range, Ok(sum)).unwrap();
            }
            Output::BackUp(read) => self.machine(id).node.handle_backed_up(now, read.run()).unwrap(),
            Output::PasswordStored(_) => {}
            other => panic!("node {id} wants {other:?}"),
        }
    }

    fn call(&mut self, from: u64, to: u64, token: u64, method: u32, body: Bytes) {
        self.babble.hear(method, &body);
        self.last_call += 1;
        let request = RequestId::new(LinkId(from), self.last_call);
        self.calls.insert(self.last_call, (from, token));
        if self.ignored_calls == Some((to, method)) {
            return;
        }
        let (now, caller) = (self.now_at(to), self.identity(from));
        match self.reach(from, to) {
            Some(machine) => machine.node.handle_call(now, caller, request, method, body).unwrap(),
            None => {
                let status = Status::new(Code::Unavailable, Execution::NotExecuted, "out of reach");
                self.answered(request.get(), Err(status));
            }
        }
    }

    /// The open calls of a node end without their answers, as when its connections break.
    pub(crate) fn break_calls(&mut self, id: u64) {
        self.fail_calls(id, Code::Unavailable, Execution::MayHaveExecuted);
    }

    /// The open calls of a node are rejected, as by a leader with lower limits.
    pub(crate) fn reject_calls(&mut self, id: u64) {
        self.fail_calls(id, Code::InvalidRequest, Execution::NotExecuted);
    }

    fn fail_calls(&mut self, id: u64, code: Code, execution: Execution) {
        let open = self.calls.iter().filter(|(_, (caller, _))| *caller == id);
        for call in Vec::from_iter(open.map(|(call, _)| *call)) {
            let (_, token) = self.calls.insert(call, (u64::MAX, 0)).unwrap();
            let (now, status) = (self.now_at(id), Status::new(code, execution, "broken"));
            self.machine(id).node.handle_reply(now, token, Err(status)).unwrap();
        }
    }

    fn answered(&mut self, call: u64, result: Result<Bytes, Status>) {
        match self.calls.remove(&call) {
            Some((caller, token)) => {
                let now = self.now_at(caller);
                if let Some(machine) = self.machines.get_mut(&caller) {
                    machine.node.handle_reply(now, token, result).unwrap();
                }
            }
            None => {
                self.administered.insert(call, ADMINISTER.decode_reply(result).unwrap());
            }
        }
    }

    /// Somebody says something to a node, by a way of their own. A node that is to stop for it is an error of the test.
    pub(crate) fn say(&mut self, from: u64, to: u64, (method, body): (u32, Bytes)) {
        let (now, from) = (self.now, self.identity(from));
        let node = &mut self.machines.get_mut(&to).unwrap().node;
        match Way::of(method) {
            Way::Message => node.handle_message(now, from, method, body).unwrap(),
            Way::Call => {
                self.last_call += 1;
                // The answer goes to nobody.
                self.calls.insert(self.last_call, (u64::MAX, 0));
                let request = RequestId::new(LinkId(0), self.last_call);
                node.handle_call(now, from, request, method, body).unwrap();
            }
            Way::Stream => drop(node.offer_snapshot(from.node, &body)),
        }
        self.settle();
    }

    /// The highest term of any range at any node.
    pub(crate) fn highest_term(&self) -> u64 {
        let ranges = self.machines.values().flat_map(|machine| machine.node.status().unwrap().ranges);
        ranges.map(|range| range.term).max().unwrap_or(0)
    }

    /// Asks node `from` to hand all ranges that it leads to node `to`.
    pub(crate) fn hand_over(&mut self, from: u64, to: u64) {
        let hand_over = Some(HandOver { to, names: Vec::new() });
        self.administer(from, &Administer { hand_over, ..Administer::default() });
    }

    /// What a node answers an operator at once.
    pub(crate) fn administer(&mut self, at: u64, administer: &Administer) -> Administered {
        self.last_call += 1;
        let (call, body) = (self.last_call, ADMINISTER.encode(administer));
        let request = RequestId::new(LinkId(0), call);
        let now = self.now_at(at);
        // A node that joins asks for itself.
        let from = self.identity(administer.join.as_ref().map_or(0xffff, |join| join.node));
        let machine = self.machine(at);
        machine.node.handle_call(now, from, request, ADMINISTER.number, body).unwrap();
        self.settle();
        self.administered.remove(&call).unwrap()
    }

    /// A node with an empty disk becomes a member, and starts.
    pub(crate) fn join(&mut self, id: u64, address: &str) {
        let answer = self.ask_to_join(id, address);
        assert_eq!(answer.error, "");
        self.pass = answer.pass;
        self.start(id, address, &[]);
    }

    /// The node's engine is flushed, and the node hears of it.
    pub(crate) fn flush_all(&mut self, id: u64) {
        let (now, machine) = (self.now_at(id), self.machine(id));
        machine.node.write_back_all().unwrap();
        machine.engine.flush().unwrap();
        let index = |range| dstore_node::applied(&*machine.engine, range).unwrap().position.index;
        let persisted = Vec::from_iter(
            dstore_node::ranges_in(&*machine.engine).unwrap().into_iter().map(|range| (range, index(range))),
        );
        machine.node.handle_flushed(now, &persisted);
        self.settle();
    }

    /// A bit of the user data of a node flips, and nobody notices.
    pub(crate) fn damage(&mut self, id: u64) {
        self.machines[&id].node.write_back_all().unwrap();
        let engine = &self.machines[&id].engine;
        let cursor = engine.scan(&[tag::USER][..]..&[tag::USER + 1], Direction::Forward).unwrap();
        let (key, value) = cursor.entry().map(|(key, value)| (key.to_vec(), value.to_vec())).unwrap();
        drop(cursor);
        let flipped: Vec<u8> =
            value.iter().enumerate().map(|(at, byte)| byte ^ u8::from(at + 1 == value.len())).collect();
        engine.write(&[WriteOp::Put { key: key.into(), value: flipped.into() }]).unwrap();
    }

    pub(crate) fn connect(&mut self, id: u64) -> SessionId {
        let now = self.now;
        self.machine(id).node.connect(now, ClientAddress::default())
    }

    /// A request of a client that is on its way.
    pub(crate) fn send(&mut self, id: u64, session: SessionId, line: &str) {
        let args = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let now = self.now_at(id);
        self.machine(id).node.handle_request(now, session, args).unwrap();
    }

    /// The threads of a node that read go on, and its clients are answered.
    pub(crate) fn read(&mut self, id: u64) {
        let (now, machine) = (self.now, self.machine(id));
        machine.reads_stand_still = false;
        for reading in std::mem::take(&mut machine.readings) {
            machine.node.handle_read(now, reading.run()).unwrap();
        }
        for checksum in std::mem::take(&mut machine.checksums) {
            self.carry_out(id, checksum);
        }
        self.settle();
    }

    /// The engine of a node takes writes again.
    pub(crate) fn resume_engine(&mut self, id: u64) {
        self.machine(id).engine_stands_still = false;
        for job in std::mem::take(&mut self.machine(id).engine_jobs) {
            self.carry_out(id, job);
        }
        self.settle();
    }

    /// What a node has answered to its clients that nobody has looked at.
    pub(crate) fn take_replies(&mut self, id: u64) -> Vec<String> {
        std::mem::take(&mut self.machine(id).replies)
    }

    /// A request of a client, and what it is answered.
    pub(crate) fn request(&mut self, id: u64, session: SessionId, line: &str) -> String {
        self.send(id, session, line);
        for _ in 0..1000 {
            self.settle();
            let replies = self.take_replies(id);
            if !replies.is_empty() {
                return replies.join(" | ");
            }
            self.pass(1);
        }
        panic!("no reply to {line}");
    }
}
