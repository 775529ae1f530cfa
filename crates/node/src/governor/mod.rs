//! [`Governor`]: the ranges of this node, and everything about the cluster: membership, addresses, disks, clocks, outgoing snapshots.

mod administer;
mod backup;
mod dates;
mod disk;
mod door;
mod info;
mod invitations;
mod level;
mod membership;
mod naming;
mod news;
mod roster;
mod status;
mod system;
mod transfer;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dstore_cache::{Cached, WriteBufferLimits};
use dstore_raft::Time;
use dstore_range::{Event, Range, RangeParts, SYSTEM_RANGE};
use dstore_rpc::{Identity, NodeId, PublicKey};
use dstore_storage::{Engine, EngineError, Log, LogIndex, RangeId};
use dstore_wire::messages::{Invitation, RETAIN, Retain};
use dstore_wire::{NodeLimits, Now};
use prost::Message as _;

use crate::NodeError;
use crate::backups::Backups;
use crate::dates::Dates;
use crate::disk::Disk;
use crate::founding::{FOUNDING_RANGES, ranges_in};
use crate::host::Host;
use crate::news::News;
use crate::output::Output;
use crate::ranges::Ranges;
use crate::roster::{Member, Roster};
use crate::transfer::Transfers;

/// Delay before a write that a busy engine refused is retried.
const BUSY_RETRY: Duration = Duration::from_millis(5);
/// Interval at which leaders tell members how far the log may be cut, and a node announces its address.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the members of ranges led here are compared with their target.
const GOVERNING_INTERVAL: Duration = Duration::from_secs(1);
/// The same interval while they differ.
const GOVERNING_INTERVAL_BUSY: Duration = Duration::from_millis(100);

/// See the [module](self).
pub(crate) struct Governor<E> {
    pub(crate) engine: Cached<E>,
    log: Arc<dyn Log>,
    pub(crate) identity: Identity,
    limits: NodeLimits,
    pub(crate) host: Box<dyn Host>,
    pub(crate) ranges: Ranges<E>,
    /// Outputs for the driver, including those for clients and ranges.
    pub(crate) outputs: VecDeque<Output>,
    /// Set when the engine fails while a client request is answered: the node must stop.
    failure: RefCell<Option<NodeError>>,

    /// The first founder of a new cluster; it starts the first election.
    first_founder: Option<NodeId>,
    key: PublicKey,
    peer_address: String,
    /// The address that clients connect to; empty until it is known.
    pub(crate) client_address: String,
    pub(crate) version: &'static str,
    roster: Roster,
    /// The invitations in this node's copy of the system range.
    invitations: Vec<Invitation>,
    news: News,
    /// The level that every node of the cluster supports: see the module `level`.
    level: u32,
    /// Free space and stalls of this and other nodes' disks.
    disk: Disk,
    /// Estimates of other nodes' clocks.
    dates: Dates,
    /// Outgoing snapshots.
    pub(crate) transfers: Transfers,
    /// Backups that clients take.
    pub(crate) backups: Backups,
    /// The commit index of each range when its members were last checked.
    governed_at: BTreeMap<RangeId, LogIndex>,
    /// After this node's removal: the ranges that it has left, as their leaders report.
    left: BTreeSet<RangeId>,
    /// This node was removed: it closes its clients' connections.
    pub(crate) is_leaving: bool,
    /// This node was removed and every range has let it go.
    pub(crate) was_removed: bool,
    /// Other removed nodes, with the ranges that they have left, as the leaders report.
    gone: BTreeSet<(u64, RangeId)>,
    /// GREET calls in flight, and the node each is about: this one, or a removed one.
    greeting: BTreeMap<u64, u64>,
    last_greeted: u64,
    last_token: u64,

    pub(crate) started_us: u64,
    seed: u64,
    /// The highest resident memory that INFO has seen.
    peak_bytes: Cell<u64>,
    next_housekeeping: Time,
    next_governing: Time,
    /// When a batch that the busy engine refused is next submitted.
    next_write_back: Time,
    /// The ranges described in this node's copy of the system range.
    described: BTreeSet<RangeId>,
    /// Whether clients of this node need to know which keys change, to invalidate their caches.
    tells_changes: bool,
    /// The start keys of ranges, if they changed since the gateway was last told.
    spans: Option<BTreeMap<Bytes, RangeId>>,
    #[cfg(feature = "planted")]
    planted: Option<dstore_wire::Planted>,
}

/// The parts of a governor; see [`NodeParts`](crate::NodeParts).
pub(crate) struct GovernorParts<E> {
    pub(crate) engine: E,
    pub(crate) log: Arc<dyn Log>,
    pub(crate) identity: Identity,
    pub(crate) key: PublicKey,
    pub(crate) founders: Vec<Member>,
    pub(crate) contacts: Vec<Member>,
    pub(crate) peer_address: String,
    pub(crate) client_address: String,
    pub(crate) version: &'static str,
    pub(crate) pass: Bytes,
    pub(crate) limits: NodeLimits,
    pub(crate) host: Box<dyn Host>,
    pub(crate) seed: u64,
    pub(crate) cache_seed: u64,
}

impl<E: Engine> Governor<E> {
    /// Creates a governor from the state of engine and log.
    pub(crate) fn new(parts: GovernorParts<E>, now: Now) -> Result<Self, NodeError> {
        let GovernorParts { engine, log, identity, founders, contacts, peer_address, pass, limits, host, seed, .. } =
            parts;
        let buffer_limits = WriteBufferLimits {
            records: limits.write_buffer_records_max,
            bytes: limits.write_buffer_bytes_max,
            written_bytes: limits.write_buffer_written_bytes_max,
        };
        let engine = Cached::new(engine, limits.cache_bytes_max, buffer_limits, parts.cache_seed);
        engine.keep_warm(limits.warm_up_records);
        let founding: Vec<_> = founders.iter().map(|member| member.node).collect();
        let first_founder = founders.first().map(|first| first.node);
        let mut governor = Governor {
            roster: Roster::default(),
            engine,
            log,
            identity,
            ranges: Ranges::new(&limits),
            limits,
            host,
            outputs: VecDeque::new(),
            failure: RefCell::new(None),
            first_founder,
            key: parts.key,
            peer_address,
            client_address: parts.client_address,
            version: parts.version,
            invitations: Vec::new(),
            news: News::default(),
            level: 0,
            disk: Disk::default(),
            dates: Dates::default(),
            transfers: Transfers::default(),
            backups: Backups::default(),
            governed_at: BTreeMap::new(),
            left: BTreeSet::new(),
            is_leaving: false,
            was_removed: false,
            gone: BTreeSet::new(),
            greeting: BTreeMap::new(),
            last_greeted: 0,
            last_token: 0,
            started_us: now.wall_us,
            seed,
            peak_bytes: Cell::new(0),
            next_housekeeping: now.mono,
            next_governing: now.mono,
            next_write_back: now.mono,
            described: BTreeSet::new(),
            tells_changes: false,
            spans: None,
            #[cfg(feature = "planted")]
            planted: None,
        };
        let mut ranges = ranges_in(&governor.engine)?;
        ranges.extend(governor.log.ranges());
        for range in ranges {
            let founders = if FOUNDING_RANGES.contains(&range) { &founding[..] } else { &[] };
            governor.open_range(now, range, founders)?;
        }
        governor.roster = Self::first_roster(&governor.engine, &*governor.log, pass, (founders, contacts))?;
        governor.roster.note(&governor.own_record());
        for record in Self::first_records(&governor.engine, &*governor.log)? {
            governor.tell_key(&record);
        }
        governor.refresh_level()?;
        governor.refresh_invitations()?;
        Ok(governor)
    }

    fn open_range(&mut self, now: Now, range: RangeId, founders: &[dstore_raft::NodeId]) -> Result<(), NodeError> {
        let parts = RangeParts {
            range,
            me: self.identity.node,
            founders,
            engine: self.engine.clone(),
            log: self.log.clone(),
            limits: self.limits.clone(),
            replies: self.ranges.replies.clone(),
            // Ranges of one node need different random numbers.
            seed: self.seed.wrapping_add(range.0.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
        };
        let mut opened = Range::open(parts, now)?;
        opened.tell_changes(self.tells_changes);
        #[cfg(feature = "planted")]
        if let Some(bug) = self.planted {
            opened.plant(bug);
        }
        self.ranges.add(opened);
        Ok(())
    }

    /// The range that a peer's message is for. A range that is described but missing here is created empty; its leader will send it everything.
    pub(crate) fn range_for(&mut self, now: Now, range: RangeId) -> Result<Option<&mut Range<E>>, NodeError> {
        if self.ranges.get(range).is_none() && self.described.contains(&range) && self.ranges.has_room() {
            tracing::info!("range {range}: this node now holds a replica");
            self.open_range(now, range, &[])?;
        }
        Ok(self.ranges.get_mut(range))
    }

    /// The start keys of the user ranges, if they have changed.
    pub(crate) fn take_spans(&mut self) -> Option<BTreeMap<Bytes, RangeId>> {
        self.spans.take()
    }

    /// Turns reports of changed keys on or off, as clients of this node need them.
    pub(crate) fn tell_changes(&mut self, wanted: bool) {
        self.tells_changes = wanted;
        self.ranges.iter_mut().for_each(|here| here.tell_changes(wanted));
    }

    /// Takes in new limits for single commands.
    pub(crate) fn set_command_limits(&mut self, limits: &dstore_kv::Limits) {
        self.limits.commands = limits.clone();
        self.ranges.iter_mut().for_each(|here| here.set_command_limits(limits));
    }

    /// Notes a failure of the engine where no error can be returned: the node must stop.
    pub(crate) fn fail(&self, error: NodeError) {
        self.failure.borrow_mut().get_or_insert(error);
    }

    /// Plants a bug for the simulator to find.
    #[cfg(feature = "planted")]
    pub(crate) fn plant(&mut self, bug: dstore_wire::Planted) {
        self.planted = Some(bug);
        self.engine.plant(bug);
        self.ranges.iter_mut().for_each(|here| here.plant(bug));
    }

    /// Returns the engine's failure, if one occurred while a client was answered.
    pub(crate) fn take_failure(&mut self) -> Result<(), NodeError> {
        self.failure.take().map_or(Ok(()), Err)
    }

    /// A connection that this node dialed to a peer is up or down.
    pub(crate) fn handle_link(&mut self, now: Now, peer: NodeId, is_up: bool) {
        self.news.linked(peer.0, is_up);
        if is_up {
            // Report first, so that the peer has it before any election message.
            self.report_to(now, peer);
            // In a new cluster the first founder starts the election at once instead of waiting for a timeout.
            if self.first_founder == Some(self.identity.node) {
                for range in FOUNDING_RANGES {
                    if let Some(here) = self.ranges.get_mut(range) {
                        here.stand_first(now.mono);
                    }
                }
            }
            self.greet(peer);
            return;
        }
        for range in self.ranges.ids() {
            if let Some(here) = self.ranges.get_mut(range) {
                here.peer_lost(now.mono, peer);
            }
        }
    }

    /// Handles an event from a range.
    pub(crate) fn handle_event(&mut self, now: Now, range: RangeId, event: Event) -> Result<(), NodeError> {
        self.disk_event(now, &event);
        match event {
            Event::Lost => {}
            Event::Leadership => self.tell_leader(now, range),
            Event::Serving if range == SYSTEM_RANGE => self.describe_ranges(now)?,
            Event::Serving => self.follow_level(now, range)?,
            Event::SnapshotWanted(node) => self.snapshot_wanted(now, range, node)?,
            Event::SnapshotReady(node, body) => self.snapshot_ready(range, node, body),
        }
        Ok(())
    }

    /// Runs everything that is due, except for the ranges. True once a second, when the gateway does its housekeeping too.
    pub(crate) fn handle_timeout(&mut self, now: Now) -> Result<bool, NodeError> {
        self.check_disk(now);
        if now.mono >= self.next_governing {
            let interval = if self.govern(now)? { GOVERNING_INTERVAL_BUSY } else { GOVERNING_INTERVAL };
            self.next_governing = now.mono + interval;
        }
        let keeps_house = now.mono >= self.next_housekeeping;
        if keeps_house {
            self.next_housekeeping = now.mono + HOUSEKEEPING_INTERVAL;
            self.tell_unneeded(now);
            self.announce(now)?;
            self.forget_invitations(now);
            self.greet_somebody(now);
            self.tell_lost_quorum(now);
            // Which peers a range needs can change with consensus alone.
            self.tell_peers();
            self.next_snapshot(now)?;
            self.backups.end_silent(now.mono);
            for range in self.ranges.ids() {
                if let Some(here) = self.ranges.get_mut(range).filter(|here| here.serving().is_some()) {
                    here.store_suspects(now, self.level)?;
                    here.maybe_check(now)?;
                    here.forget_earlier_starts(now)?;
                }
            }
            self.engine.keep_house();
        }
        Ok(keeps_house)
    }

    /// Time until [`Governor::handle_timeout`] or a range has work.
    pub(crate) fn poll_timeout(&self, now: Now) -> Duration {
        let mut wait = HOUSEKEEPING_INTERVAL;
        if let Some(deadline) = self.ranges.deadline() {
            wait = wait.min(deadline.since(now.mono));
        }
        if self.ranges.is_behind() {
            wait = wait.min(BUSY_RETRY);
        }
        if self.next_write_back > now.mono {
            wait = wait.min(self.next_write_back.since(now.mono));
        }
        wait
    }

    /// Runs last in a turn.
    pub(crate) fn end_turn(&mut self, now: Now) -> Result<(), NodeError> {
        if now.mono >= self.next_write_back {
            self.outputs.extend(self.engine.poll_write_back().map(Output::WriteBack));
        }
        self.tell_members();
        self.refresh_roster()
    }

    pub(crate) fn set_cache_bytes(&self, bytes_max: usize) {
        self.engine.set_cache_bytes(bytes_max);
    }

    /// The batch for the engine is written, or has failed.
    pub(crate) fn handle_written_back(&mut self, now: Now, result: Result<(), EngineError>) -> Result<(), NodeError> {
        self.engine.handle_written_back();
        match result {
            Ok(()) => self.catch_up(),
            Err(EngineError::Busy(_)) => {
                self.next_write_back = now.mono + BUSY_RETRY;
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Applies committed entries that a busy engine refused before.
    pub(crate) fn catch_up(&mut self) -> Result<(), NodeError> {
        for range in self.ranges.behind() {
            if let Some(here) = self.ranges.get_mut(range) {
                here.apply()?;
            }
            self.ranges.note(range);
        }
        Ok(())
    }

    /// For ranges led here, tells the members up to which entry the log may be cut.
    fn tell_unneeded(&mut self, now: Now) {
        let has_room = self.disk.is_ample();
        for range in self.ranges.ids() {
            let Some(term) = self.ranges.get(range).and_then(|here| here.serving()) else { continue };
            let Some(here) = self.ranges.get_mut(range) else { continue };
            let index = here.unneeded(now.mono, has_room);
            here.note_unneeded(now.mono, index);
            let retain = Retain { range: range.0, term: term.0, index: index.0 };
            let body = Bytes::from(retain.encode_to_vec());
            for node in here.members().members() {
                let (to, method) = (node, RETAIN.number);
                if to != self.identity.node {
                    self.outputs.push_back(Output::Send { to, method, body: body.clone() });
                }
            }
        }
    }
}
