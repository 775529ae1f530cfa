//! A simulated machine: a persistent disk, clocks, and the process that runs on it, if any.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use dstore_driver::{Fatal, Parts, PeerAdmission, SnapshotLimits};
use dstore_node::{
    Administer, AppliedState, Join, LocalDescriptor, Member, Node, NodeLimits, NodeParts, ServerInfo, Space,
};
use dstore_node::{History, next_incarnation, ranges_in, spans_of, stored_descriptor};
use dstore_raft::Configuration;
use dstore_rpc::driver::Rpc;
use dstore_rpc::{ClusterId, Config, Identity, Incarnation, KeyPair, NodeId, Secret};
use dstore_storage::layout::{key, local, receipt};
use dstore_storage::{Direction, Engine, Log, LogIndex, MemoryEngine, MemoryLog, PowerHistogram, RangeId, Reader};

use crate::asker::Asker;
use crate::lossy::LossyPost;
use crate::network::Machine as MachineId;
use crate::non_member::NonMember;
use crate::peers::{Peers, node_of};
use crate::platform::SimPlatform;
use crate::process::{Comfort, Core, Input, Process, SimulatedHost, Surroundings};
use crate::random::Random;
use crate::replica::Replica;
use crate::time::{Clock, Moment};
use crate::workload::{FLOODED_DB, retrier, timer};

/// The keys of a range. None for the system range, and in an unsplit cluster.
pub type Span = Option<Range<Bytes>>;

/// The replicas with data on a node. The system range has no shape, nor has the only range of an unsplit cluster.
pub type Shapes = BTreeMap<RangeId, Option<LocalDescriptor>>;

/// Log bytes after which a node flushes its engine. Most runs log less and only have the flushes that the seed causes.
const UNFLUSHED_BYTES_MAX: usize = 1 << 20;

/// Settings shared by all nodes of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    /// Number of founders, which are the first machines.
    pub founders: usize,
    /// Total number of machines.
    pub machines: usize,
    /// The limits of every node.
    pub limits: NodeLimits,
    /// The ascending cuts that the cluster is founded with.
    pub cuts: Vec<Bytes>,
    /// Whether an operator splits and merges.
    pub has_churn: bool,
    /// Whether an operator moves replicas.
    pub has_moves: bool,
    /// Whether the nodes begin at an older feature level, and are upgraded.
    pub has_upgrade: bool,
    /// Whether an operator then finalizes the upgrade.
    pub finalizes: bool,
    /// Whether the cluster is founded in the old shape: without a metadata range, and without spans.
    pub begins_unsplit: bool,
    /// Whether all dates are far ahead for a while, and an operator resets the time.
    pub has_wrong_date: bool,
    /// Number of I/O threads of each node.
    pub io_threads: usize,
    /// Number of zones; 0 if nodes have no places.
    pub zones: usize,
    /// Until then, messages of transactions and of placement are lost, delayed and repeated; 0 for never.
    pub lossy_until: Moment,
    /// The first ranges, which follow from the cuts.
    pub ranges: Arc<[(RangeId, Span)]>,
    /// Approximate size of a snapshot's chunks.
    pub chunk_bytes: usize,
    /// Number of different program versions in the cluster.
    pub versions: u32,
    /// The window of streams between peers.
    pub stream_window_bytes: u32,
    /// About one in this many reads finds that its data is not in memory; 0 for none.
    pub cold_one_in: u64,
    /// Number of each log's last entries that are in memory.
    pub log_remembered: u64,
    /// The planted bug of every node.
    #[cfg(feature = "planted")]
    pub planted: Option<dstore_node::Planted>,
}

impl ClusterSettings {
    /// Whether the cluster has several ranges of keys, or gets them. Otherwise every member must get a copy of the only one.
    pub fn is_sharded(&self) -> bool {
        !self.cuts.is_empty() || self.has_churn
    }
}

/// The membership state of a machine, according to its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    /// Not switched on yet.
    Absent,
    /// Has an id and asks to join.
    New,
    /// A member, as far as it knows.
    Member,
    /// Removed, and knows it.
    Removed,
    /// Its disk is lost; it never returns.
    Lost,
}

/// The point at which a process will crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashAt {
    /// At its next log write.
    Write,
    /// After its next message in a new term: after it has voted or started an election.
    Term,
    /// When it next becomes leader: then all others crash instead.
    Lead,
    /// After the next chunk of a snapshot was read or stored.
    Chunk,
    /// After the next snapshot has replaced its data, before the node knows.
    Install,
}

/// How a process is terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// It is killed.
    Kill,
    /// Its machine loses power: its peers are not notified.
    PowerCut,
    /// All machines lose power.
    Blackout,
}

/// A simulated machine. See the [module](self).
pub struct Machine {
    /// Its index.
    pub id: MachineId,
    /// Its data, on disk or in memory.
    pub engine: Arc<MemoryEngine>,
    /// The log.
    pub log: Arc<MemoryLog>,
    /// Its clocks.
    pub clock: Clock,
    /// Its membership state.
    pub membership: Membership,
    /// Its address for peers.
    pub address: String,
    /// The labels of its place.
    pub place: Vec<String>,
    /// The members when it joined.
    pub contacts: Vec<Member>,
    /// The pass that it was given when it joined, until its first start as a member.
    told: Option<Bytes>,
    /// The running node.
    pub process: Option<Process>,
    /// Runs in place of a node before it is a member, or on the operator's machine.
    pub asker: Option<Asker>,
    /// Runs on the machine of a non-member.
    pub non_member: Option<NonMember>,
    /// Input for the asker or non-member since its last turn.
    pub inbox: Vec<Input>,
    /// Number of pauses in progress.
    pub pauses: u32,
    /// Whether it was stopped within a turn, with output that is not sent yet.
    pub owes: bool,
    /// Whether the next pause begins within a turn.
    pub pause_within_turn: bool,
    /// The time of its next turn, if any.
    pub turn_at: Option<Moment>,
    /// Whether a sync is in progress.
    pub syncing: bool,
    /// The durations of its syncs so far.
    pub sync_us: Rc<Cell<PowerHistogram>>,
    /// Whether another thread of the process has work.
    pub working: bool,
    /// No sync completes before this time.
    pub stalled_until: Moment,
    /// No background job runs before this time.
    pub jobs_wait_until: Moment,
    /// Syncs take this many times longer than normal.
    pub slowness: u64,
    /// Free space on its disk.
    pub space: Space,
    /// Whether its disk has failed: the process must stop when it next needs it.
    pub broken: bool,
    /// Whether data on its disk is damaged: the process must stop when it reads it.
    pub rotten: bool,
    /// A planned crash.
    pub crash_at: Option<(CrashAt, Death)>,
    /// Its terms when the crash was planned.
    pub terms_then: Vec<u64>,
    /// The applied state of each replica when it was last looked at.
    pub sampled: BTreeMap<RangeId, AppliedState>,
    /// The number of its engine's changes at that time.
    pub sampled_changes: Option<u64>,
    /// Whether it has power.
    pub has_power: bool,
    /// Whether it runs a later version than the others.
    newer: bool,
    /// The incarnation of its last start, as its disk has it.
    pub(crate) incarnation: u64,
    /// Its starts, and what it had seen of its peers when its process was last killed. A power loss drops what was seen since.
    pub(crate) history: History,
    random: Random,
}

impl Machine {
    /// Creates a machine with empty disks and no process.
    pub fn new(id: MachineId, place: Vec<String>, clock: Clock, random: Random) -> Machine {
        Machine {
            id,
            engine: Arc::new(MemoryEngine::new()),
            log: Arc::new(MemoryLog::new()),
            clock,
            membership: Membership::Absent,
            address: format!("n{}:1", id + 1),
            place,
            contacts: Vec::new(),
            told: None,
            process: None,
            asker: None,
            non_member: None,
            inbox: Vec::new(),
            pauses: 0,
            owes: false,
            pause_within_turn: false,
            turn_at: None,
            syncing: false,
            sync_us: Rc::default(),
            working: false,
            stalled_until: 0,
            jobs_wait_until: 0,
            slowness: 1,
            space: Space::Ample,
            broken: false,
            rotten: false,
            crash_at: None,
            terms_then: Vec::new(),
            sampled: BTreeMap::new(),
            sampled_changes: None,
            has_power: true,
            newer: false,
            incarnation: 0,
            history: History::default(),
            random,
        }
    }

    /// Its name in the trace.
    pub fn name(&self) -> String {
        format!("n{}", self.id + 1)
    }

    /// Starts a process with the data on the disks.
    ///
    /// # Errors
    ///
    /// The core refuses the data.
    pub fn start(&mut self, settings: &ClusterSettings, around: &mut Surroundings<'_>) -> Result<(), Fatal> {
        let previous = Incarnation(self.incarnation);
        self.incarnation = next_incarnation(previous, around.now().wall_us, around.moment).0;
        if dstore_wire::planted!(settings, CountStarts) {
            self.incarnation = previous.0 + 1;
        }
        // With two versions the cluster is in the middle of an upgrade or a downgrade.
        self.newer = settings.versions == 2 && self.random.one_in(2);
        self.has_power = true;
        if self.membership == Membership::New {
            self.ask_to_join(settings, around);
            return Ok(());
        }
        self.run(settings, around)
    }

    /// A node that is not a member yet asks to join.
    fn ask_to_join(&mut self, settings: &ClusterSettings, around: &mut Surroundings<'_>) {
        let join = Join {
            node: node_of(self.id).0,
            incarnation: self.incarnation,
            peer_address: self.address.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            level: dstore_node::LEVEL_MAX,
            key: Bytes::copy_from_slice(&self.key().public().0),
            token: Bytes::new(),
        };
        self.ask(Administer { join: Some(join), ..Administer::default() }, settings, around);
    }

    /// Starts to repeat a request to the cluster from this machine.
    pub fn ask(&mut self, question: Administer, settings: &ClusterSettings, around: &mut Surroundings<'_>) {
        let (name, peers, random) = (self.name(), self.peers(settings), self.random.fork());
        self.asker = Some(Asker::new(name, peers, random, question, around.clock.instant(around.moment)));
    }

    /// The name and the key of this machine's node, which does not run, for somebody else. The node's next start is a later one.
    pub fn betray(&mut self, settings: &ClusterSettings) -> (MachineId, Config) {
        self.incarnation += 1;
        let (mut config, _) = self.rpc_config(settings);
        config.process = self.random.number().max(1);
        (self.id, config)
    }

    /// Starts to send arbitrary messages to these members from this machine: in the name of `guise`, and in that of a member whose key it
    /// has, or else its own.
    pub fn babble(
        &mut self,
        members: &[(MachineId, String)],
        guise: Identity,
        betrayed: Option<(MachineId, Config)>,
        settings: &ClusterSettings,
        around: &Surroundings<'_>,
    ) {
        self.incarnation += 1;
        let (own, seed) = self.rpc_config(settings);
        let (betrays, config) = betrayed.map_or((None, own), |(member, config)| (Some(member), config));
        let own = (config.identity.node, config.identity.incarnation.0);
        let peers = Peers::new(config.clone(), seed, self.id);
        let (_, seed) = self.rpc_config(settings);
        let guise = Peers::new(Config { identity: guise, ..config }, seed, self.id);
        self.non_member = Some(NonMember::new(own, betrays, (peers, guise), self.random.fork(), members, around));
    }

    /// The node has been accepted as a member: starts it as one.
    ///
    /// # Errors
    ///
    /// The core refuses the data on the disks.
    pub fn join(&mut self, settings: &ClusterSettings, around: &mut Surroundings<'_>) -> Result<(), Fatal> {
        let answer = self.asker.take().and_then(|asker| asker.answer().cloned()).unwrap_or_default();
        let member = |told: &dstore_node::MemberAddress| Member {
            node: NodeId(told.node),
            peer_address: told.peer_address.clone(),
            moved: false,
        };
        self.contacts = answer.members.iter().map(member).filter(|member| member.node != node_of(self.id)).collect();
        self.told = Some(answer.pass).filter(|pass| !pass.is_empty());
        self.membership = Membership::Member;
        self.run(settings, around)
    }

    /// The ids of its cluster, its node and its latest start.
    pub fn identity(&self) -> Identity {
        Identity { cluster: ClusterId(1), node: node_of(self.id), incarnation: Incarnation(self.incarnation) }
    }

    fn key(&self) -> KeyPair {
        KeyPair::new([self.id as u8 + 1; 32])
    }

    /// The RPC configuration for this machine, and a seed.
    fn rpc_config(&mut self, settings: &ClusterSettings) -> (Config, [u8; 32]) {
        let secret = Secret::new(b"the secret of the simulated cluster").expect("it is long enough");
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&self.random.number().to_le_bytes());
        let mut config = Config::new(self.identity(), secret, self.key());
        config.limits.stream_window_bytes = settings.stream_window_bytes;
        (config, seed)
    }

    fn peers(&mut self, settings: &ClusterSettings) -> Peers {
        let (config, seed) = self.rpc_config(settings);
        Peers::new(config, seed, self.id)
    }

    fn run(&mut self, settings: &ClusterSettings, around: &mut Surroundings<'_>) -> Result<(), Fatal> {
        if let Some(damage) = self.log.damage() {
            return Err(damage.into());
        }
        // With small write buffers, a limited rate makes applies wait all the time.
        self.engine.set_write_rate_max((settings.limits.write_buffer_records_max == 50).then_some(1 << 20));
        self.engine.set_cold(settings.cold_one_in, self.random.number(), true);
        self.log.set_remembered(settings.log_remembered);
        let node = self.open_node(settings, around)?;
        let (mut config, seed) = self.rpc_config(settings);
        config.process = self.random.number().max(1);
        let admission =
            PeerAdmission::new(config.limits.requests_inflight_max, config.limits.request_bytes_inflight_max);
        let now = around.instant();
        let comfort = Comfort::draw(&mut self.random.fork());
        let (log, identity) = (self.log.clone(), self.identity());
        let left = Some(settings.lossy_until.saturating_sub(around.moment)).filter(|left| *left > 0);
        let lossy = left.map(|left| LossyPost::new(self.random.fork(), around.now().mono.as_nanos() + left));
        let platform = SimPlatform::new(around.now(), settings.chunk_bytes, self.newer, lossy);
        let parts = |client_limits| Parts {
            platform,
            node,
            rpc: Rpc::new(config, admission.shared(), seed, now),
            admission,
            peer_port: None,
            snapshot_limits: SnapshotLimits { bytes_per_second: Some(0), chunk_bytes_max: log.payload_bytes_max() },
            log,
            identity,
            client_limits,
            replay: None,
            unflushed_bytes_max: UNFLUSHED_BYTES_MAX,
            now,
        };
        let io_threads = (settings.io_threads > 0).then(|| (settings.io_threads, self.random.fork()));
        let mut process = Process::new((self.id, self.name()), comfort, io_threads, now, parts);
        process.note_space(self.space);
        if settings.has_churn {
            process.take_shapes_logged();
        }
        self.process = Some(process);
        Ok(())
    }

    /// Creates the core over the data on the disks.
    fn open_node(&mut self, settings: &ClusterSettings, around: &Surroundings<'_>) -> Result<Core, Fatal> {
        let founder =
            |machine| Member { node: node_of(machine), peer_address: format!("n{}:1", machine + 1), moved: false };
        let founders = if self.id < settings.founders { settings.founders } else { 0 };
        self.history.add_start(Incarnation(self.incarnation), &*self.log);
        let parts = NodeParts {
            history: self.history.clone(),
            engine: self.engine.clone(),
            log: self.log.clone(),
            identity: self.identity(),
            key: self.key().public(),
            founders: (0..founders).map(founder).collect(),
            cuts: if founders > 0 { settings.cuts.clone() } else { Vec::new() },
            contacts: self.contacts.clone(),
            peer_address: self.address.clone(),
            pass: self.told.take().unwrap_or_else(|| self.random.number().to_le_bytes().repeat(2).into()),
            limits: NodeLimits { place: self.place.clone(), ..settings.limits.clone() },
            facts: ServerInfo {
                node_id: self.name(),
                version: env!("CARGO_PKG_VERSION"),
                client_address: format!("n{}:2", self.id + 1),
                ..ServerInfo::default()
            },
            host: Box::new(SimulatedHost { sync_us: self.sync_us.clone() }),
            seed: self.random.number(),
            cache_seed: 1,
        };
        #[allow(unused_mut, reason = "only the feature `planted` changes it")]
        let mut core = Node::new(parts, around.now())?;
        #[cfg(feature = "planted")]
        if let Some(bug) = settings.planted {
            core.plant(bug);
        }
        Ok(core)
    }

    /// Terminates the process, with everything that was not synced, except for a random part.
    pub fn crash(&mut self) {
        if self.has_leader() && self.contacts.iter().any(|contact| contact.moved) && self.is_recorded() {
            // The others know its address now. Until then, each start passes theirs again.
            self.contacts.iter_mut().for_each(|contact| contact.moved = false);
        }
        (self.process, self.asker) = (None, None);
        self.inbox.clear();
        self.sampled.clear();
        self.sampled_changes = None;
        self.pauses = 0;
        (self.owes, self.pause_within_turn, self.turn_at) = (false, false, None);
        (self.crash_at, self.broken) = (None, false);
        self.engine.lose_power(self.random.number());
        let seed = self.random.number();
        if self.random.one_in(2) { self.log.tear(seed) } else { self.log.lose_power(seed) }
    }

    /// Plans a crash.
    pub fn crash_later(&mut self, at: CrashAt, death: Death) {
        self.crash_at = Some((at, death));
        self.terms_then = self.terms().into_iter().map(|(term, _)| term).collect();
    }

    /// Whether it has sent a message in a new term without a known leader, which means a vote.
    pub fn has_voted(&self) -> bool {
        self.terms().iter().zip(&self.terms_then).any(|((term, leader), then)| leader.is_none() && term > then)
    }

    /// Whether it leads in a new term.
    pub fn leads_anew(&self) -> bool {
        let own = Some(node_of(self.id).0);
        self.terms().iter().zip(&self.terms_then).any(|((term, leader), then)| *leader == own && term > then)
    }

    /// Finds a range that it leads in a term that is not in its log. After a restart, it could vote a second time in that term.
    pub fn unwritten_term(&self) -> Option<(RangeId, u64)> {
        let written = |range| self.log.status(range).map_or(0, |status| status.hard_state.term.0);
        let ranges = self.node_status()?.ranges;
        let found = ranges.iter().find(|range| range.is_serving && written(range.range) < range.term);
        found.map(|range| (range.range, range.term))
    }

    /// The term and leader of each range.
    fn terms(&self) -> Vec<(u64, Option<u64>)> {
        self.node_status()
            .into_iter()
            .flat_map(|status| status.ranges)
            .map(|range| (range.term, range.leader))
            .collect()
    }

    fn has_leader(&self) -> bool {
        self.node_status().is_some_and(|status| status.ranges.iter().all(|range| range.leader.is_some()))
    }

    fn is_recorded(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.core().is_recorded().unwrap_or(false))
    }

    /// Permanently destroys the disks and their data.
    pub fn lose_disk(&mut self) {
        self.crash();
        (self.engine, self.log) = (Arc::new(MemoryEngine::new()), Arc::new(MemoryLog::new()));
        (self.membership, self.history) = (Membership::Lost, History::default());
    }

    /// Makes all later disk writes fail until the process has ended.
    pub fn break_disk(&mut self, log: bool, data: bool) {
        self.broken = true;
        if log {
            self.log.fail("the simulated disk is broken");
        }
        if data {
            self.engine.fail_writes("the simulated disk is broken");
        }
    }

    /// Whether a process is running on it.
    pub fn is_up(&self) -> bool {
        self.process.is_some() || self.asker.is_some() || self.non_member.is_some()
    }

    /// The members of a range, according to the data on this machine.
    pub fn members_of(&self, range: RangeId) -> Option<Configuration> {
        let stored = self.data().get(&local::members_key(range)).expect("memory does not fail")?;
        Configuration::decode(&stored).ok()
    }

    /// Flushes some or all of the data. Returns how far each range is durable.
    ///
    /// # Errors
    ///
    /// The engine failed.
    pub fn flush(&mut self) -> Result<Vec<(RangeId, LogIndex)>, Fatal> {
        if self.random.one_in(2) {
            self.engine.flush().map_err(dstore_node::NodeError::from)?;
        } else {
            self.engine.flush_some(self.random.number());
        }
        Ok(dstore_driver::persisted(&self.engine)?)
    }

    /// Whether it leads a range, as far as it knows.
    pub fn leads(&self, range: RangeId) -> bool {
        self.node_status().is_some_and(|status| status.ranges.iter().any(|held| held.range == range && held.is_serving))
    }

    /// The data as the process sees it, without verifying it.
    fn data(&self) -> Box<dyn Reader + Send + Sync> {
        self.engine.sound()
    }

    /// The status of its node, if that runs.
    pub(crate) fn node_status(&self) -> Option<dstore_node::NodeStatus> {
        self.process.as_ref()?.core().status().ok()
    }

    /// The ranges that its process has a replica of, with or without data.
    pub fn running_ranges(&self) -> Vec<RangeId> {
        self.node_status().into_iter().flat_map(|status| status.ranges).map(|range| range.range).collect()
    }

    /// The replicas in its engine, without those that a snapshot has replaced and that are closed: their records are deleted later.
    pub fn shapes(&self) -> Shapes {
        let data = self.data();
        let ranges = ranges_in(&*data).expect("memory does not fail").into_iter();
        let has_data = |range: &RangeId| data.get(&AppliedState::key(*range)).expect("memory does not fail").is_some();
        let all: Shapes = ranges
            .filter(has_data)
            .map(|range| (range, stored_descriptor(&*data, range).expect("it is a shape")))
            .collect();
        let is_old = |old: &LocalDescriptor| {
            all.values().flatten().any(|new| new.overlaps(old) && new.generation > old.generation)
        };
        let is_replaced = |(range, shape): &(RangeId, Option<LocalDescriptor>)| {
            shape.as_ref().is_some_and(is_old) && !self.running_ranges().contains(range)
        };
        all.clone().into_iter().filter(|replica| !is_replaced(replica)).collect()
    }

    /// The shape of one replica in its engine.
    pub fn shape(&self, range: RangeId) -> Option<LocalDescriptor> {
        stored_descriptor(&*self.data(), range).expect("it is a shape")
    }

    /// The records of a range that are equal on all replicas at the same applied index, and that index.
    pub fn replica(&self, range: RangeId) -> Replica {
        let (shape, mut records) = (self.shape(range), Vec::new());
        for span in &spans_of(range, shape.as_ref()) {
            records.extend(self.records(&span.start[..]..&span.end[..]));
        }
        Replica { applied: self.applied(range), shape, records }
    }

    /// The entry as of which it has dropped its replica of a range, if it has the tombstone of that.
    pub fn dropped_at(&self, range: RangeId) -> Option<LogIndex> {
        let tombstone = self.record(&local::retired_key(range))?;
        Some(dstore_node::Tombstone::decode(&tombstone).moved_away_at_entry()?.index)
    }

    /// Has its node write what the engine lacks, since an idle node keeps that in memory.
    pub fn write_back(&self) {
        // A node whose engine fails ends by itself.
        self.process.iter().for_each(|process| drop(process.core().write_back_all()));
    }

    /// One record.
    pub fn record(&self, key: &[u8]) -> Option<Bytes> {
        self.data().get(key).expect("memory does not fail")
    }

    /// The records in a span, in order.
    pub fn records(&self, span: Range<&[u8]>) -> Vec<(Bytes, Bytes)> {
        let mut records = Vec::new();
        let data = self.data();
        let mut cursor = data.scan(span, Direction::Forward).expect("memory does not fail");
        while let Some((key, value)) = cursor.entry() {
            records.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            cursor.advance().expect("memory does not fail");
        }
        records
    }

    /// The first record in a range's expiry index that the sweep must remove. If the index `may_be_stale`, it may name deleted keys of
    /// flooders and timers. The sweep drops such a record at its deadline, which is a day away for flooders, and a month for a timer's key
    /// from the wrong date. The lasting receipts of retriers stay for a day too.
    pub fn first_unswept(&self, range: RangeId, may_be_stale: bool) -> Option<Vec<u8>> {
        let (index, data) = (local::expiry_span(range), self.data());
        let is_stale = |index_key: &[u8]| {
            local::decode_expiry(index_key).is_some_and(|(_, data_key)| {
                key::decode(data_key)
                    .is_ok_and(|name| [FLOODED_DB, timer::DB].contains(&name.db) && name.sub.is_empty())
                    && data.get(data_key).expect("memory does not fail").is_none()
            })
        };
        let is_lasting = |index_key: &[u8]| {
            let name = receipt::IndexRecord::decode(index_key).and_then(|record| receipt::decode_name(record.name));
            name.is_some_and(|name| name.id.starts_with(retrier::LASTING.as_bytes()))
        };
        let mut cursor = data.scan(&index.start[..]..&index.end[..], Direction::Forward).expect("memory does not fail");
        while cursor.entry().is_some_and(|(key, _)| is_lasting(key) || (may_be_stale && is_stale(key))) {
            cursor.advance().expect("memory does not fail");
        }
        cursor.entry().map(|(key, _)| key.to_vec())
    }

    /// How far a range is applied in the engine, without the write buffer.
    pub fn applied(&self, range: RangeId) -> Option<AppliedState> {
        let stored = self.data().get(&AppliedState::key(range)).expect("memory does not fail")?;
        AppliedState::decode(Some(&stored)).ok()
    }
}

/// Creates the clocks of a machine from a seed.
pub fn draw_clock(random: &mut Random, epoch: Instant, drift_ppm: i64, wall_error_us: i64) -> Clock {
    let drift = match random.below(3) {
        0 => drift_ppm,
        1 => -drift_ppm,
        _ => random.below(2 * drift_ppm as u64 + 1) as i64 - drift_ppm,
    };
    let wall = random.below(2 * wall_error_us as u64 + 1) as i64 - wall_error_us;
    Clock::new(epoch, random.below(1 << 40), drift, wall)
}
