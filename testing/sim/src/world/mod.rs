//! [`World`]: machines, network and clients with their time, and the event queue.
//!
//! Events are processed one at a time, ordered by time and then by creation, so a seed always gives the same run. Input
//! for a machine waits until its process's loop turns: some microseconds later, or when a pause ends. So a turn handles
//! one or many events, as on a busy machine.

mod clients;
mod conversion;
mod event;
mod faults;
mod leftovers;
mod machines;
mod members;
mod moves;
mod non_member;
mod outage;
mod reshapes;
mod retention;
mod rollback;
mod upgrade;
mod wrong_date;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::Bytes;
use dstore_node::{SYSTEM_RANGE, USER_RANGE};
use dstore_storage::RangeId;

use crate::audit::audit;
use crate::feature::FeatureSet;
use crate::indexes;
use crate::machine::{ClusterSettings, Machine, Membership, draw_clock};
use crate::mover::place_of;
use crate::narrow::Narrow;
use crate::nemesis::{Kind, Temper};
use crate::network::{Arrival, End, Machine as MachineId, Network, StreamId};
use crate::placement::Catalog;
use crate::process::{Input, Surroundings};
use crate::random::{Random, Streams};
use crate::time::{MILLI, Moment, SECOND};
use crate::trace::{Text, Trace};
use crate::workload::{Client, ClientAction, Flood, Flooder, Habits, Recorder, Retrier, Retry, Visitor, Work, Worker};
use conversion::Conversion;
use event::{Ending, Event};
use members::Operator;
use moves::Moves;
use reshapes::Reshapes;
use retention::RetentionCheck;
use rollback::Rollbacks;
use wrong_date::TimeReset;

/// A condition is costly to check. It is checked so often, and not after each event.
const POLL: Moment = 20 * MILLI;

/// A client and its connection.
struct Connected {
    client: Box<dyn Visitor>,
    stream: Option<StreamId>,
    established: bool,
    /// Data waiting to be sent.
    pending: Vec<Bytes>,
    /// The time of its next timer.
    wake_at: Moment,
}

impl Connected {
    fn new(client: impl Visitor + 'static) -> Connected {
        let client = Box::new(client);
        Connected { client, stream: None, established: false, pending: Vec::new(), wake_at: Moment::MAX }
    }

    fn disconnect(&mut self, now: Moment, network: &mut Network) {
        if let Some(stream) = self.stream.take() {
            network.close(now, stream, End::Dialer);
        }
        self.established = false;
        self.pending.clear();
    }
}

/// Samples for comparisons: the checksum of a range's data at an applied position, and the machine where it was first seen.
type Samples = BTreeMap<(RangeId, Vec<u8>), (u32, MachineId)>;

/// The whole simulation. See the [module](self).
pub struct World {
    /// The current time.
    pub now: Moment,
    /// The history so far.
    pub recorder: Recorder,
    /// The trace of all events.
    pub trace: Trace,
    /// Number of faults of each kind.
    pub faults: BTreeMap<Kind, u64>,
    /// Number of snapshots that replaced the data of a range.
    pub snapshots: u64,
    /// Number of replicas that nodes have dropped after a move.
    pub drops: u64,
    /// Number of nodes that have stopped, or refused to start, because of damage on their disk.
    pub rot_noticed: u64,
    /// The restrictions of the seed's faults.
    pub narrow: Narrow,
    /// Number of faults drawn.
    pub struck: u64,
    /// Errors that are not visible in the history.
    pub failures: Vec<String>,
    settings: ClusterSettings,
    temper: Temper,
    queue: BTreeMap<(Moment, u64), Event>,
    events: u64,
    pub(crate) network: Network,
    machines: Vec<Machine>,
    clients: Vec<Connected>,
    nemesis: Random,
    timing: Random,
    samples: Samples,
    operator: Operator,
    rollbacks: Rollbacks,
    retention: RetentionCheck,
    conversion: Conversion,
    time_reset: TimeReset,
    reshapes: Option<Reshapes>,
    moves: Option<Moves>,
    /// FLUSHDB and merges leave stale records in the expiry index.
    index_may_be_stale: bool,
}

impl World {
    /// Schedules an event.
    fn push(&mut self, at: Moment, event: Event) {
        self.events += 1;
        self.queue.insert((at.max(self.now), self.events), event);
    }

    fn fail(&mut self, what: String) {
        self.trace.note(self.now, format_args!("FAILURE: {what}"));
        self.failures.push(what);
    }

    /// All ranges: those in the engine of any member.
    fn ranges(&self) -> Vec<RangeId> {
        let stored = self.members().into_iter().flat_map(|member| self.machines[member].shapes().into_keys());
        BTreeSet::from_iter(stored.chain([SYSTEM_RANGE, USER_RANGE])).into_iter().collect()
    }

    fn count(&mut self, kind: Kind) {
        *self.faults.entry(kind).or_default() += 1;
    }
}

impl World {
    /// Creates a cluster that is about to start, with clients that are about to work.
    pub fn new(
        settings: ClusterSettings,
        temper: Temper,
        habits: &Habits,
        streams: &mut Streams,
        (epoch, narrow): (Instant, Narrow),
    ) -> World {
        // The last machines belong to the operator, to a non-member, and to operators who split and merge, move, and upgrade or reset the time.
        let operators = [settings.has_churn, settings.has_moves, settings.has_upgrade || settings.has_wrong_date];
        let machines = settings.machines + 2 + operators.map(usize::from).iter().sum::<usize>();
        let clients = clients::first_clients(&settings, habits, narrow.clients_max, streams);
        // In the end, a reader at each member and three more clients are added.
        let readers = settings.machines + 3;
        let mut network = Network::new(streams.of("network").fork(), machines + clients.len() + readers);
        for from in 0..machines {
            for to in (0..machines).filter(|to| *to != from) {
                network.set_quality(from, to, temper.quality);
            }
        }
        let random = streams.of("machines");
        let draw = |id| {
            let clock = draw_clock(random, epoch, temper.drift_ppm, temper.wall_error_us);
            Machine::new(id, place_of(id, settings.zones), clock, random.fork())
        };
        let mut machines: Vec<Machine> = (0..machines).map(draw).collect();
        if let Some((odd, by_us)) = temper.odd_clock.filter(|(_, by_us)| *by_us > 0) {
            machines[odd].clock.set_wall_offset_us(by_us);
        }
        let mut world = World {
            now: 0,
            recorder: Recorder::default(),
            trace: Trace::new(false),
            faults: BTreeMap::new(),
            snapshots: 0,
            drops: 0,
            rot_noticed: 0,
            narrow,
            index_may_be_stale: habits.clear_permille > 0 || settings.has_churn,
            reshapes: None,
            moves: None,
            struck: 0,
            failures: Vec::new(),
            settings,
            temper,
            queue: BTreeMap::new(),
            events: 0,
            network,
            machines,
            clients,
            nemesis: streams.of("nemesis").fork(),
            timing: streams.of("timing").fork(),
            samples: Samples::new(),
            operator: Operator::default(),
            rollbacks: Rollbacks::default(),
            retention: RetentionCheck::default(),
            conversion: Conversion::default(),
            time_reset: TimeReset::default(),
        };
        world.schedule_first_events();
        world
    }

    fn schedule_first_events(&mut self) {
        for machine in 0..self.settings.founders {
            let at = self.timing.below(200 * MILLI);
            self.machines[machine].membership = Membership::Member;
            self.name(machine);
            self.push(at, Event::End(Ending::Crash(machine)));
            self.flush_later(machine);
        }
        for client in 0..self.clients.len() {
            self.wake_client(client);
        }
        let first = self.temper.next(&mut self.nemesis, 0);
        self.push(first, Event::Fault);
        if self.settings.has_upgrade {
            self.push(self.temper.faults_until / 4, Event::Upgrade);
        }
    }

    /// Begins the trace, with the features and the spans of the ranges.
    pub fn begin_trace(&mut self, prints: bool, features: &FeatureSet) {
        self.trace = Trace::new(prints);
        self.trace.note(self.now, format_args!("features: {features}"));
        for (range, span) in self.settings.ranges.iter() {
            if let Some(span) = span {
                self.trace.note(self.now, format_args!("range {range} has {span:?}"));
            }
        }
    }

    /// Runs until no events are left before `until`, an error occurs, or `done` is true.
    pub fn run(&mut self, until: Moment, done: impl Fn(&World) -> bool) {
        while !self.has_failed() && !done(self) {
            while let Some((at, stream, end)) = self.network.poll_schedule() {
                self.push(at, Event::Arrive(stream, end));
            }
            let Some(((at, _), event)) = self.queue.pop_first() else { break };
            if at > until {
                self.queue.insert((at, 0), event);
                self.now = until;
                break;
            }
            self.now = at;
            self.happen(event);
        }
    }

    /// Like [`World::run`], but may notice a little later that it is `done`.
    pub fn wait(&mut self, until: Moment, done: fn(&World) -> bool) {
        while self.now < until && !self.queue.is_empty() && !self.has_failed() && !done(self) {
            self.run(self.now + POLL, |_| false);
            if self.now % SECOND < POLL
                && let Some(what) = self.unfinished_reshape()
            {
                self.trace.note(self.now, format_args!("not at rest: {what}"));
            }
        }
    }

    /// Whether an error was detected immediately.
    pub fn has_failed(&self) -> bool {
        !self.failures.is_empty() || !self.recorder.problems().is_empty()
    }

    /// The faults are over: from now on clients must succeed.
    pub fn recover(&mut self) {
        self.trace.note(self.now, format_args!("faults are over"));
        for client in &mut self.clients {
            client.client.recover(self.now);
        }
    }

    /// Adds a client at each member that reads every key.
    pub fn read_everything(&mut self, habits: &Habits) {
        self.trace.note(self.now, format_args!("every node is read"));
        for machine in self.members() {
            let random = self.timing.fork();
            self.clients.push(Connected::new(Client::reader(random, habits.clone(), self.now, machine)));
            self.wake_client(self.clients.len() - 1);
        }
        if habits.workers > 0 {
            let (random, machine) = (self.timing.fork(), self.members()[0]);
            self.clients.push(Connected::new(Worker::at_once(random, self.now, machine, Work::reading())));
            self.wake_client(self.clients.len() - 1);
        }
        if habits.flooders > 0 {
            let (random, machine) = (self.timing.fork(), self.members()[0]);
            self.clients.push(Connected::new(Flooder::at_once(random, self.now, machine, Flood::removing())));
            self.wake_client(self.clients.len() - 1);
        }
        if habits.retriers > 0 {
            let (random, machine) = (self.timing.fork(), self.members()[0]);
            self.clients.push(Connected::new(Retrier::at_once(random, self.now, machine, Retry::auditing())));
            self.wake_client(self.clients.len() - 1);
        }
    }

    /// Whether all clients are done.
    pub fn clients_are_done(&self) -> bool {
        self.clients.iter().all(|client| client.client.is_done())
    }

    /// The members with a replica of a range. With only one range of keys, each must have one.
    fn holders(&self, range: RangeId) -> impl Iterator<Item = &Machine> {
        let members = self.members().into_iter().map(|member| &self.machines[member]);
        members.filter(move |member| !self.settings.is_sharded() || member.applied(range).is_some())
    }

    /// Whether all ranges are where they belong, and their replicas have applied the same entries.
    pub fn replicas_are_level(&self) -> bool {
        self.written_members();
        self.ranges().into_iter().all(|range| {
            let mut applied = self.holders(range).map(|holder| holder.applied(range));
            let first = applied.next().flatten();
            first.is_some() && applied.all(|other| other == first)
        }) && self.ranges_are_settled()
    }

    /// Whether all documents are in segments, and no member has had to repair an index.
    pub fn indexes_are_at_rest(&self) -> bool {
        self.members().into_iter().all(|member| indexes::are_at_rest(&self.machines[member]))
    }

    /// Compares replicas at the same position byte by byte, and audits one of them.
    pub fn compare_replicas(&mut self) {
        let mut failures = Vec::from_iter(self.lost_by_conversion_at_rest());
        for range in self.ranges() {
            let holders: Vec<&Machine> = self.holders(range).collect();
            let (name, first) = (holders[0].name(), holders[0].replica(range));
            if range != SYSTEM_RANGE
                && let Err(what) = audit(&first, range, self.index_may_be_stale)
                    .and_then(|()| indexes::audit_indexes(&first, holders[0]))
            {
                failures.push(format!("range {range}: {name}, at the end: {what}"));
            }
            for machine in &holders[1..] {
                if let Some(difference) = first.difference(&machine.replica(range)) {
                    failures.push(format!(
                        "range {range}: {name} and {} have applied the same and hold different data: {difference}",
                        machine.name()
                    ));
                }
            }
        }
        self.failures.extend(failures);
    }

    /// Describes the state of every node and client, for the report of a cluster that does not recover.
    pub fn situation(&self) -> String {
        let mut text = String::new();
        for machine in
            self.machines.iter().filter(|machine| machine.membership != Membership::Absent || machine.is_up())
        {
            text += &format!("\n    {} {:?} at {}: ", machine.name(), machine.membership, machine.address);
            if let Some(asker) = &machine.asker {
                text += &format!("asks for {:?}", asker.question());
                continue;
            }
            if machine.non_member.is_some() {
                text += "says anything";
                continue;
            }
            match machine.process.as_ref().map(|process| process.core().status()) {
                None => text += "down",
                Some(Err(error)) => text += &error.to_string(),
                Some(Ok(status)) => {
                    for range in &status.ranges {
                        text += &format!(
                            "range {} {} in term {}, leader {:?}, commit {}, applied {}, last {}, durable {}, members {:?}, in the engine {:?}; ",
                            range.range,
                            range.role,
                            range.term,
                            range.leader,
                            range.commit,
                            range.applied,
                            range.last,
                            range.durable,
                            machine.members_of(range.range),
                            machine.applied(range.range)
                        );
                    }
                    text += &format!("{} requests held", status.requests_held);
                }
            }
        }
        for (number, client) in self.clients.iter().enumerate().filter(|(_, client)| !client.client.is_done()) {
            text += &format!("\n    client {number} at {:?} is not done", client.client.machine().map(|node| node + 1));
        }
        text += &format!("\n    {:?}", Catalog::read(&self.machines[self.members()[0]]));
        for machine in self.members().into_iter().map(|member| &self.machines[member]) {
            text += &format!("\n    {} has {:?}", machine.name(), machine.shapes());
        }
        let left = [
            self.wrong_level_or_shape(),
            self.leftover_transaction(),
            self.unfinished_reshape(),
            self.unswept_record(),
        ];
        for what in left.into_iter().flatten() {
            text += &format!("\n    {what}");
        }
        text
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Arrive(stream, end) => self.arrive(stream, end),
            Event::Turn(machine) => {
                if self.machines[machine].turn_at == Some(self.now) {
                    self.machines[machine].turn_at = None;
                    self.turn(machine);
                }
            }
            Event::Sync(machine) => self.sync(machine),
            Event::Work(machine) => self.work(machine),
            Event::Flush(machine) => {
                self.flush(machine);
                self.flush_later(machine);
            }
            Event::Client(client) => {
                if self.clients[client].wake_at == self.now {
                    self.clients[client].wake_at = Moment::MAX;
                    let Connected { client: behaviour, .. } = &mut self.clients[client];
                    behaviour.handle_timeout(self.now, &mut self.recorder);
                    self.act(client);
                }
            }
            Event::Fault => self.fault(),
            Event::Aimed(kind, fault, duration) => self.begin_fault(kind, fault, duration),
            Event::Reshape => self.reshape(),
            Event::Relocate => self.relocate(),
            Event::Upgrade => self.upgrade(),
            Event::Finalize => self.finalize(),
            Event::ShiftDates(by_us) => self.shift_dates(by_us),
            Event::ResetTime => self.reset_time(),
            Event::End(ending) => self.end(ending),
        }
    }

    // Network.

    fn arrive(&mut self, stream: StreamId, end: End) {
        let machines = self.network.machines_of(stream);
        let Some((receiver, arrival)) = self.network.arrive(self.now, stream, end) else { return };
        let Some([dialer, _]) = machines else { return };
        if let Some((sender, sending_end)) = self.network.poll_room(stream, end) {
            self.deliver(sender, dialer, (stream, sending_end), Arrival::Room);
        }
        self.deliver(receiver, dialer, (stream, end), arrival);
    }

    fn deliver(&mut self, to: MachineId, dialer: MachineId, (stream, end): (StreamId, End), arrival: Arrival) {
        let machines = self.machines.len();
        if to == self.network.nowhere() {
            if arrival == Arrival::Accepted {
                self.network.refuse(self.now, stream, true);
            }
            return;
        }
        if to >= machines {
            return self.deliver_to_client(to - machines, stream, arrival);
        }
        let machine = &mut self.machines[to];
        if machine.process.is_some() {
            self.deliver_to_node(to, dialer < machines, (stream, end), arrival);
        } else if machine.is_up() {
            machine.inbox.push(Input { stream, end, arrival });
            self.turn_soon(to);
        } else if arrival == Arrival::Accepted {
            self.network.refuse(self.now, stream, machine.has_power);
        }
    }

    fn deliver_to_node(&mut self, to: MachineId, is_peer: bool, at: (StreamId, End), arrival: Arrival) {
        let machine = &mut self.machines[to];
        let Some(process) = &mut machine.process else { return };
        let is_room = arrival == Arrival::Room;
        if !process.arrive(at, is_peer, arrival) {
            return self.network.refuse(self.now, at.0, true);
        }
        if is_room && !machine.owes {
            let (network, trace) = (&mut self.network, &mut self.trace);
            process.carry_on(at, &mut Surroundings { moment: self.now, clock: &machine.clock, network, trace });
        }
        if process.has_work() {
            self.turn_soon(to);
        }
    }

    fn deliver_to_client(&mut self, number: usize, stream: StreamId, arrival: Arrival) {
        let client = &mut self.clients[number];
        if client.stream != Some(stream) {
            return;
        }
        match arrival {
            Arrival::Connected => client.established = true,
            Arrival::Bytes(bytes) => {
                self.trace.note(self.now, format_args!("c{number} hears {}", Text(&bytes)));
                client.client.handle_bytes(self.now, &bytes, &mut self.recorder);
            }
            Arrival::Closed(why) => {
                self.trace.note(self.now, format_args!("c{number} is cut off: {why}"));
                client.disconnect(self.now, &mut self.network);
                client.client.handle_closed(self.now);
            }
            Arrival::Accepted | Arrival::Room => {}
        }
        self.act(number);
    }

    // Clients.

    fn wake_client(&mut self, number: usize) {
        let client = &mut self.clients[number];
        let due = client.client.due().max(self.now);
        if client.wake_at != due && due < Moment::MAX {
            client.wake_at = due;
            self.push(due, Event::Client(number));
        }
    }

    /// Carries out a client's requested actions.
    fn act(&mut self, number: usize) {
        let machines = self.machines.len();
        while let Some(action) = self.clients[number].client.poll_action() {
            let client = &mut self.clients[number];
            match action {
                ClientAction::Connect(machine) => {
                    client.disconnect(self.now, &mut self.network);
                    let stream = self.network.dial(self.now, machines + number, machine);
                    client.stream = Some(stream);
                    self.recorder.streams.extend(client.client.connection().map(|connection| (connection, stream)));
                    self.trace.note(self.now, format_args!("c{number} connects to n{}", machine + 1));
                }
                ClientAction::Send(bytes) => {
                    self.trace.note(self.now, format_args!("c{number} sends {}", Text(&bytes)));
                    client.pending.push(bytes);
                }
                ClientAction::PauseUntil(until) => {
                    self.network.paused_until.extend(client.stream.map(|it| (it, until)))
                }
                ClientAction::Close => {
                    self.trace.note(self.now, format_args!("c{number} closes"));
                    client.disconnect(self.now, &mut self.network);
                }
            }
        }
        let client = &mut self.clients[number];
        if let Some(stream) = client.stream.filter(|_| client.established) {
            for bytes in client.pending.drain(..) {
                self.network.send(self.now, stream, End::Dialer, bytes);
            }
        }
        self.wake_client(number);
    }
}
