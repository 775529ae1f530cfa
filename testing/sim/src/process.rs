//! One start of a node: the production driver and core on a simulated platform with simulated sockets.
//!
//! Received data waits in the sockets until the loop's next turn. The clock does not advance during a turn. Output
//! written to sockets enters the network after the turn; if the process is paused within a turn, only when it resumes.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dstore_driver::{
    ClientLimits, Driver, Fatal, Job, Mail, Parts, SnapshotJob, listen_for_clients, listen_for_peers, loop_config,
    start_io_threads,
};
use dstore_net::sys::sim::SimWorld;
use dstore_net::{EventLoop, LoopError};
use dstore_node::{Host, LogUse, Node, Now, Space, Usage};
use dstore_rpc::driver::Host as _;
use dstore_rpc::{CallOptions, TraceId};
use dstore_storage::scratch::{MemoryScratch, ScratchStorage};
use dstore_storage::{LogIndex, MemoryEngine, PowerHistogram, RangeId};

use crate::io_threads::IoThreads;
use crate::network::{Arrival, End, Machine, Network, StreamId};
use crate::platform::SimPlatform;
use crate::random::Random;
use crate::sockets::{self, Sockets, Wire};
use crate::time::{Clock, Moment, seconds};
use crate::trace::Trace;

/// A turn with more writes to the log retries something without pause. Simulated time stands still meanwhile, so no timeout would notice.
const TURN_WRITES_MAX: u32 = 5_000;

/// The core as used in the simulation.
pub type Core = Node<Arc<MemoryEngine>>;

/// Reports the syncs of a machine, and no other use of resources, since there is no real process.
#[derive(Debug)]
pub struct SimulatedHost {
    /// The durations of its machine's syncs.
    pub sync_us: Rc<Cell<PowerHistogram>>,
}

impl Host for SimulatedHost {
    fn usage(&self) -> Usage {
        Usage::default()
    }

    fn log(&self) -> LogUse {
        LogUse { sync_us: self.sync_us.get(), ..LogUse::default() }
    }

    fn scratch(&self) -> Arc<dyn ScratchStorage> {
        Arc::new(MemoryScratch { file_bytes_max: usize::MAX })
    }

    fn secrets(&self) -> Vec<Bytes> {
        vec![Bytes::from_static(b"the secret of the cluster")]
    }
}

/// An event since the last turn, for a program other than a node.
#[derive(Debug)]
pub struct Input {
    /// The stream.
    pub stream: StreamId,
    /// The local end of the stream.
    pub end: End,
    /// The event.
    pub arrival: Arrival,
}

/// The context of a turn.
pub struct Surroundings<'a> {
    /// The current time.
    pub moment: Moment,
    /// The machine's clocks.
    pub clock: &'a Clock,
    /// The network.
    pub network: &'a mut Network,
    /// The trace.
    pub trace: &'a mut Trace,
}

impl Surroundings<'_> {
    /// The time by the machine's clocks.
    pub fn now(&self) -> Now {
        let mono = dstore_raft::Time::from_nanos(self.clock.monotonic(self.moment));
        Now { wall_us: self.clock.wall_us(self.moment), mono }
    }

    /// The same as an `Instant` for the event loop.
    pub fn instant(&self) -> Instant {
        self.clock.instant(self.moment)
    }
}

/// The properties of a process's sockets and loop.
#[derive(Clone, Copy, Debug)]
pub struct Comfort {
    /// Size of the buffer of a client's socket.
    pub client_room: usize,
    /// A client's requests wait while it has more unsent output than this.
    pub output_high_bytes: usize,
    /// Size of the loop's reads.
    pub read_buffer_bytes: usize,
    /// If set, events are delayed, reordered and mixed with spurious ones.
    pub disturbed: Option<u64>,
}

impl Comfort {
    /// Mostly as in production; sometimes so small that requests and replies are split into pieces.
    pub fn draw(random: &mut Random) -> Comfort {
        Comfort {
            client_room: *random.pick(&[256 << 10, 256 << 10, 4 << 10, 1000]),
            output_high_bytes: *random.pick(&[1 << 20, 1 << 20, 4 << 10, 200]),
            read_buffer_bytes: *random.pick(&[64 << 10, 64 << 10, 512]),
            disturbed: random.one_in(2).then(|| random.number()),
        }
    }
}

/// A running node. See the [module](self).
pub struct Process {
    event_loop: EventLoop<Driver<SimPlatform>>,
    threads: Option<IoThreads>,
    sockets: Sockets,
    /// Number of messages sent to peers.
    sent: u64,
    name: String,
}

impl Process {
    /// Starts a process. `parts` creates the parts of the driver, given the limits for clients.
    pub fn new(
        (machine, name): (Machine, String),
        comfort: Comfort,
        io_threads: Option<(usize, Random)>,
        now: Instant,
        parts: impl FnOnce(ClientLimits) -> Parts<SimPlatform>,
    ) -> Process {
        let client_limits = ClientLimits {
            reply_bytes_max: dstore_kv::Limits::default().reply_bytes_max,
            clients_max: 1000,
            request_bytes_max: 64 << 20,
            value_bytes_max: 32 << 20,
            output_high_bytes: comfort.output_high_bytes,
            clients_bytes_max: 256 << 20,
            cache_bytes: 16 << 20,
        };
        let (world, poller) = SimWorld::new(now);
        world.disturb(comfort.disturbed);
        let config = dstore_net::LoopConfig {
            read_buffer_bytes: comfort.read_buffer_bytes,
            ..loop_config(client_limits.clients_max)
        };
        let mut event_loop = EventLoop::with_poller(config, Driver::new(parts(client_limits)), Box::new(poller));
        let threads = io_threads.map(|(count, random)| {
            let threads = IoThreads::new(world.clone(), event_loop.peek().platform().now, random);
            start_io_threads(&mut event_loop, count, |parts| Ok(threads.spawn(parts, comfort.read_buffer_bytes)))
                .expect("simulated threads can be started");
            threads
        });
        listen_for_peers(&mut event_loop, &sockets::peers()).expect("simulated sockets can be listened on");
        listen_for_clients(&mut event_loop, &sockets::clients(), None).expect("simulated sockets can be listened on");
        Process { event_loop, threads, sockets: Sockets::new(world, machine, comfort.client_room), sent: 0, name }
    }

    /// The core, read-only.
    pub fn core(&self) -> &Core {
        self.event_loop.peek().node()
    }

    fn tell(&self, mail: Mail) {
        // Fails only if the loop has ended.
        let _ = self.event_loop.mailbox().post(mail);
    }

    /// The engine was flushed: each range is durable at least up to here.
    pub fn note_flushed(&mut self, flushed: Vec<(RangeId, LogIndex)>) {
        self.tell(Mail::Flushed(Ok(flushed)));
    }

    /// Reports the free space of the disk.
    pub fn note_space(&mut self, space: Space) {
        self.tell(Mail::Space(space, if space == Space::Ample { 1 << 40 } else { 1 << 20 }));
    }

    /// Handles an event of a stream. False if it is a connection and the process does not listen.
    pub fn arrive(&mut self, at: (StreamId, End), is_peer: bool, arrival: Arrival) -> bool {
        self.sockets.arrive(at, is_peer, arrival)
    }

    /// Number of waiting jobs.
    pub fn jobs(&self) -> usize {
        self.event_loop.peek().platform().jobs().len()
    }

    /// Whether one of them installs a snapshot.
    pub fn lets_snapshot_in(&self) -> bool {
        self.event_loop
            .peek()
            .platform()
            .jobs()
            .iter()
            .any(|job| matches!(job, Job::Snapshot(SnapshotJob::Install(..))))
    }

    /// Whether one of them reads for a client, a sweep, or consensus.
    pub fn fetches(&self) -> bool {
        self.event_loop.peek().platform().jobs().iter().any(|job| matches!(job, Job::Read(_)))
    }

    /// Runs one of the waiting jobs. Returns its name, and whether it was to replace data.
    pub fn work(&mut self, number: usize) -> (&'static str, bool) {
        self.event_loop.app().platform_mut().work(number)
    }

    /// The table of its peers' disks, if the node has stored one since the last call.
    pub fn take_witnessed(&mut self) -> Option<dstore_node::Witnessed> {
        self.event_loop.app().platform_mut().witnessed.take()
    }

    /// The operations that have deleted log entries since the last call.
    pub fn take_log_cuts(&mut self) -> Vec<dstore_storage::LogOp> {
        std::mem::take(&mut self.event_loop.app().platform_mut().log_cuts)
    }

    /// From now on, it loses the consensus messages that it sends for this range: all of them, or those to one node.
    pub fn mute(&mut self, range: Option<RangeId>, to: Option<dstore_rpc::NodeId>) {
        let platform = self.event_loop.app().platform_mut();
        platform.muted = range;
        platform.muted_for = to;
    }

    /// Whether it has ever taken this node for a peer.
    pub fn has_had_peer(&mut self, node: dstore_rpc::NodeId) -> bool {
        self.event_loop.app().platform_mut().peers.contains(&node)
    }

    /// The latest messages to peers since the last call.
    pub fn said_lately(&mut self) -> VecDeque<(u32, Bytes)> {
        self.event_loop.app().platform_mut().said_lately()
    }

    /// Whether it has logged an entry of a split or a merge since the last call. From the first call on, these are traced.
    pub fn take_shapes_logged(&mut self) -> bool {
        self.event_loop.app().platform_mut().shapes_logged.replace(false) == Some(true)
    }

    /// Runs one turn of its loop with the time `clocks`. Its output stays in the sockets until [`Process::carry_out`].
    /// False if it has stopped normally.
    ///
    /// # Errors
    ///
    /// It had to stop.
    pub fn turn(&mut self, clocks: Now, around: &mut Surroundings<'_>) -> Result<bool, Fatal> {
        let _span = tracing::info_span!("log", at = %seconds(around.moment), of = %self.name).entered();
        self.sockets.world().set_now(around.instant());
        self.event_loop.app().platform_mut().now = clocks;
        let goes_on = match self.turn_loops(around.instant(), clocks) {
            Ok(goes_on) => goes_on,
            // The panic hook has recorded the location.
            Err(LoopError::Panicked(report)) => std::panic::resume_unwind(Box::new(report.message)),
            Err(error) => return Err(error.into()),
        };
        let platform = self.event_loop.app().platform_mut();
        let writes = std::mem::take(&mut platform.log_writes);
        assert!(writes <= TURN_WRITES_MAX, "the loop of {} spins: {writes} writes to the log in one turn", self.name);
        for note in platform.take_notes() {
            around.trace.note(around.moment, format_args!("{} {note}", self.name));
        }
        let (sent, newer) = (platform.take_sent(), platform.newer);
        for to in sent.into_iter().filter(|_| newer) {
            self.say_something_new(to, around.instant());
        }
        match self.event_loop.app().take_fatal() {
            Some(fatal) => Err(fatal),
            None => Ok(goes_on),
        }
    }

    fn turn_loops(&mut self, now: Instant, clocks: Now) -> Result<bool, LoopError> {
        let Some(threads) = &self.threads else { return self.event_loop.turn(Some(Duration::ZERO)) };
        threads.advance(now, clocks);
        let is_due = self.event_loop.next_deadline().is_none_or(|at| at <= now);
        if !is_due && !self.loop_has_work() {
            return Ok(true);
        }
        let goes_on = threads.beside(|| self.event_loop.turn(Some(Duration::ZERO)));
        threads.advance(now, clocks);
        goes_on
    }

    /// The loop is paused. Runs the I/O threads if they are not, and returns when they run next.
    pub fn turn_threads(&mut self, around: &mut Surroundings<'_>) -> Option<Moment> {
        let threads = self.threads.as_ref().filter(|threads| threads.outlast_pauses)?;
        self.sockets.world().set_now(around.instant());
        threads.advance(around.instant(), around.now());
        let wait = threads.next_deadline().map(|at| at.saturating_duration_since(around.instant()));
        self.carry_out(around);
        Some(around.clock.after(around.moment, wait?))
    }

    /// Passes the output in the sockets to the network.
    pub fn carry_out(&mut self, around: &mut Surroundings<'_>) {
        let Surroundings { moment: now, network, trace, .. } = around;
        self.sockets.carry(&mut Wire { now: *now, network, trace, name: &self.name });
    }

    /// The network has space again for one end of a stream.
    pub fn carry_on(&mut self, at: (StreamId, End), around: &mut Surroundings<'_>) {
        let Surroundings { moment: now, network, trace, .. } = around;
        self.sockets.carry_on(at, &mut Wire { now: *now, network, trace, name: &self.name });
    }

    /// Whether it has work now.
    pub fn has_work(&self) -> bool {
        self.loop_has_work() || self.threads.as_ref().is_some_and(IoThreads::have_new_work)
    }

    fn loop_has_work(&self) -> bool {
        // Other mail comes from the simulation, which asks for a turn itself.
        let has_mail = self.threads.is_some() && self.event_loop.has_mail();
        has_mail || self.event_loop.has_work() || self.sockets.world().has_events()
    }

    /// The time of the next turn, unless an event comes first.
    pub fn next_turn(&self, around: &Surroundings<'_>) -> Moment {
        let deadlines = [self.event_loop.next_deadline(), self.threads.as_ref().and_then(IoThreads::next_deadline)];
        let wait = deadlines.into_iter().flatten().min().map(|at| at.saturating_duration_since(around.instant()));
        wait.map_or(Moment::MAX, |wait| around.clock.after(around.moment, wait))
    }

    /// Sends messages and calls that only a later version knows. They must not harm other nodes.
    fn say_something_new(&mut self, to: dstore_rpc::NodeId, now: Instant) {
        self.sent += 1;
        if !self.sent.is_multiple_of(later::EVERY) {
            return;
        }
        let rpc = self.event_loop.app().rpc();
        match self.sent / later::EVERY % 3 {
            0 => drop(rpc.send_raw(now, to, later::METHOD, Bytes::from_static(b"what?"), TraceId(0))),
            1 => drop(rpc.send_raw(now, to, later::RAFT, Bytes::from_static(later::RAFT_KIND), TraceId(0))),
            _ => {
                let options = CallOptions::deadline(now + Duration::from_secs(5));
                let done = |_: &mut _, _: &mut _, result: Result<Bytes, _>| {
                    assert!(result.is_err(), "what nobody knows was answered");
                };
                rpc.call_raw(now, to, later::METHOD, Bytes::from_static(b"what?"), options, done);
            }
        }
    }
}

/// Imitates a future version: other nodes can read its messages, which contain additional data.
mod later {
    /// One message in this many is followed by an unknown one.
    pub(super) const EVERY: u64 = 16;
    /// The number of an unknown message and call.
    pub(super) const METHOD: u32 = 60_001;
    /// Messages of consensus.
    pub(super) const RAFT: u32 = dstore_node::RAFT_METHOD;
    /// A Raft message of unknown kind, for range 1 in term 1.
    pub(super) const RAFT_KIND: &[u8] = &[0x08, 1, 0x10, 1, 0x18, 99];
}
