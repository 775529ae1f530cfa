//! [`Application`], the state of a program in a loop, and [`Net`], the loop itself as its callbacks see it. Each is defined by the
//! other, so both are here.
//!
//! A loop owns one application value. Every callback of every connection gets it as `&mut`: one thread, no locks, no `Rc<RefCell>`.
//!
//! The functions of [`Net`] only change the loop's state and at most ask the poller to start something; no callback runs inside
//! them. The driver ([`crate::driver`]) carries out the consequences. Here is what concerns the whole loop; [`crate::control`] has
//! the operations on connections, [`crate::accept`], [`crate::connect`] and [`crate::reconnect`] those that make them.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use slab::Slab;

use crate::ahead::Ahead;
use crate::config::LoopConfig;
use crate::connection::Connection;
use crate::error::{CloseReason, LoopError, PanicReport, panic_message};
use crate::ids::{ConnectionId, LinkId, ListenerId};
use crate::link::Link;
use crate::listener::Listener;
use crate::mailbox::{Answer, Mailbox, Shared};
use crate::output::Spare;
use crate::pool::{Pool, PoolFull};
use crate::sys::{Address, Poller};
use crate::timers::{TimerId, Timers};
use crate::tls::Buffers;

/// The state of one loop, and the callbacks that belong to no connection.
pub trait Application: Sized + 'static {
    /// Messages that other threads post into the loop through a [`Mailbox`].
    type Mail: Send + 'static;
    /// Payload of the application's timers.
    type Timer: 'static;

    /// Called when the loop starts to run.
    fn on_start(&mut self, net: &mut Net<Self>) {
        let _ = net;
    }

    /// Handles a message from the mailbox. Messages of one sender arrive in the order they were posted.
    fn on_mail(&mut self, net: &mut Net<Self>, mail: Self::Mail);

    /// Handles a due timer that was armed with [`Net::insert_timer`]. It is no longer armed.
    fn on_timer(&mut self, net: &mut Net<Self>, id: TimerId, timer: Self::Timer) {
        let _ = (net, id, timer);
    }

    /// Whether the turn should end because enough work was collected. The remaining ready connections are then served
    /// in the next turn, which follows at once. Called after each connection. An application that passes work to other
    /// threads in [`Application::end_of_turn`] can use this to keep them busy early.
    fn turn_is_full(&self) -> bool {
        false
    }

    /// Called once per turn, after mail, ready connections and due timers were handled, and before the loop waits
    /// again. Output written here is sent in the same turn.
    fn end_of_turn(&mut self, net: &mut Net<Self>) {
        let _ = net;
    }

    /// Called when a graceful stop starts: the listeners are closed, and [`Protocol::on_drain`](crate::Protocol::on_drain) will be
    /// called for every connection.
    fn on_stop(&mut self, net: &mut Net<Self>) {
        let _ = net;
    }

    /// Called when a callback of a connection panicked and [`LoopConfig::panic_policy`](crate::LoopConfig) allows the loop
    /// to continue. The connection is closed with [`CloseReason::Panicked`], without another callback to its protocol.
    fn on_panic(&mut self, net: &mut Net<Self>, report: &PanicReport) {
        let _ = (net, report);
    }
}

/// [`Protocol`](crate::Protocol) without its associated types, so that connections of all kinds share one table. There is one virtual
/// call per read, not per message: the loop over messages is inside.
pub(crate) trait Handler<A: Application>: Any {
    fn drive(&mut self, app: &mut A, net: &mut Net<A>, id: ConnectionId, input: &[u8]) -> Driven;
    fn notify(&mut self, app: &mut A, net: &mut Net<A>, id: ConnectionId, notice: Notice<'_>);
    fn as_any(&mut self) -> &mut dyn Any;
}

/// The callbacks without a message.
#[derive(Debug)]
pub(crate) enum Notice<'a> {
    Open,
    EndAnnounced,
    InputClosed,
    OutputHigh,
    OutputLow,
    Deadline,
    Quiet,
    Drain,
    Close(&'a CloseReason),
}

/// The result of passing input to a protocol.
pub(crate) struct Driven {
    /// Bytes consumed.
    pub(crate) consumed: usize,
    /// Length of the remaining input at which to call again (0: as soon as there is more).
    pub(crate) needed: usize,
    /// Text of the decoder's error, if it failed.
    pub(crate) failed: Option<String>,
}

/// What to do with an accepted socket.
pub(crate) enum Accept<A> {
    Serve(Serve<A>),
    HandOver(Give<A>),
}

/// Creates the protocol for an accepted connection; `None` closes the connection.
pub(crate) type Serve<A> = Box<dyn FnMut(&mut A, &Address) -> Option<Box<dyn Handler<A>>>>;

/// Passes an accepted socket on.
pub(crate) type Give<A> = Box<dyn FnMut(&mut A, OwnedFd, &Address)>;

/// Creates the protocol of the next connection.
pub(crate) type Make<A> = Box<dyn FnMut(&mut A) -> Box<dyn Handler<A>>>;

/// Callback that receives the result of a job in the thread pool.
pub(crate) type Done<A> = Box<dyn FnOnce(&mut A, &mut Net<A>, Result<Box<dyn Any + Send>, String>)>;

/// Number of threads, and of waiting jobs, of the pool that a loop creates for itself. Name lookups are few, and one
/// slow lookup must not block the others.
const POOL_THREADS: usize = 4;
const POOL_JOBS: usize = 1024;

/// The purpose of a timer in the loop.
pub(crate) enum TimerEvent<T> {
    Application(T),
    Connect(ConnectionId),
    Handshake(ConnectionId),
    Idle(ConnectionId),
    Quiet(ConnectionId),
    Deadline(ConnectionId),
    Close(ConnectionId),
    AcceptRetry(ListenerId),
    Link(LinkId),
}

pub(crate) enum Stopping {
    Asked(Duration),
    Draining(Instant),
}

/// A loop, as its callbacks see it.
pub struct Net<A: Application> {
    pub(crate) config: LoopConfig,
    pub(crate) poller: Box<dyn Poller>,
    pub(crate) connections: Slab<Connection<Box<dyn Handler<A>>>>,
    pub(crate) listeners: Slab<Listener<Accept<A>>>,
    pub(crate) timers: Timers<TimerEvent<A::Timer>>,
    pub(crate) mail: Arc<Shared<A::Mail>>,
    /// Time of the turn, updated after each read. Never goes back.
    pub(crate) now: Instant,
    /// Connections with output that was not yet offered to the socket.
    pub(crate) dirty: Vec<ConnectionId>,
    /// Connections to serve in the next turn without an event.
    pub(crate) scheduled: Vec<ConnectionId>,
    /// Connections to be buried.
    pub(crate) doomed: Vec<ConnectionId>,
    /// Listeners that may have waiting connections.
    pub(crate) pending_listeners: BTreeSet<ListenerId>,
    /// See [`Net::pause_delegating`].
    pub(crate) is_delegating_paused: bool,
    pub(crate) spare: Spare,
    /// See [`Net::gathered_bytes`].
    pub(crate) gathered_bytes: u64,
    /// Bytes read in this turn.
    pub(crate) turn_bytes: usize,
    /// See [`Net::rest`].
    pub(crate) rest: Option<Duration>,
    /// Read buffer shared by all connections; taken out while in use.
    pub(crate) scratch: Vec<u8>,
    pub(crate) ahead: Ahead,
    pub(crate) tls_buffers: Buffers,
    /// Size of the incomplete messages of all unfinished TLS handshakes.
    pub(crate) unopened_bytes: usize,
    pub(crate) stopping: Option<Stopping>,
    pub(crate) fatal: Option<LoopError>,
    pub(crate) links: Slab<Link<Make<A>>>,
    /// Callbacks that wait for a result of the pool, by number.
    waiting: BTreeMap<u64, Done<A>>,
    jobs: u64,
    generation: u32,
}

impl<A: Application> Net<A> {
    pub(crate) fn new(config: LoopConfig, poller: Box<dyn Poller>) -> Self {
        let now = poller.now();
        let mail = Shared::new(poller.waker(), config.mail_max);
        let scratch = vec![0; config.read_buffer_bytes.max(1)];
        Net {
            config,
            poller,
            connections: Slab::new(),
            listeners: Slab::new(),
            timers: Timers::new(now),
            mail,
            now,
            dirty: Vec::new(),
            scheduled: Vec::new(),
            doomed: Vec::new(),
            pending_listeners: BTreeSet::new(),
            is_delegating_paused: false,
            spare: Spare::default(),
            gathered_bytes: 0,
            turn_bytes: 0,
            rest: None,
            scratch,
            ahead: Ahead::default(),
            tls_buffers: Buffers::default(),
            unopened_bytes: 0,
            stopping: None,
            fatal: None,
            links: Slab::new(),
            waiting: BTreeMap::new(),
            jobs: 0,
            generation: 0,
        }
    }

    /// The current time: sampled at the start of the turn and after each read. Constant within a callback.
    pub fn now(&self) -> Instant {
        self.now
    }

    /// The loop rests for so long after this turn, unless connections have work left. Events, mail and timers wait meanwhile, and
    /// are then served in one turn. That saves wake-ups if input trickles in which is not urgent.
    pub fn rest(&mut self, time: Duration) {
        self.rest = Some(time);
    }

    /// The mailbox through which other threads reach this loop.
    pub fn mailbox(&self) -> Mailbox<A::Mail> {
        self.mail.mailbox()
    }

    /// Number of connections, including those being established or closed.
    pub fn connection_count(&self) -> usize {
        self.connections.len()
    }

    pub(crate) fn next_generation(&mut self) -> u32 {
        self.generation = self.generation.wrapping_add(1).max(1);
        self.generation
    }

    /// Total bytes received since the loop was created, plus output that a socket did not accept at once. Between two
    /// calls, the memory held for all connections has grown by at most the difference.
    pub fn gathered_bytes(&self) -> u64 {
        self.gathered_bytes
    }

    // Timers.

    /// Arms a timer. When it is due, [`Application::on_timer`] gets `timer` back.
    pub fn insert_timer(&mut self, deadline: Instant, timer: A::Timer) -> TimerId {
        self.timers.insert(deadline, TimerEvent::Application(timer))
    }

    /// Moves a timer. Returns `false` if it is no longer armed.
    pub fn update_timer(&mut self, id: TimerId, deadline: Instant) -> bool {
        self.timers.update(id, deadline)
    }

    /// Disarms a timer. Returns `None` if it is no longer armed.
    pub fn remove_timer(&mut self, id: TimerId) -> Option<A::Timer> {
        match self.timers.remove(id)? {
            TimerEvent::Application(timer) => Some(timer),
            _ => unreachable!("ids of the loop's own timers are never given out"),
        }
    }

    // Work that may block.

    /// Runs `work` on a thread of the pool. `done` gets its result on this loop (an error text if it panicked), unless
    /// the loop ends earlier.
    pub fn run_blocking<R: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> R + Send + 'static,
        done: impl FnOnce(&mut A, &mut Net<A>, Result<R, String>) + 'static,
    ) -> Result<(), PoolFull> {
        let pool = self.config.pool.get_or_insert_with(|| Pool::new(POOL_THREADS, POOL_JOBS)).clone();
        let number = self.jobs;
        let mail = self.mail.clone();
        pool.run(move || {
            let result = catch_unwind(AssertUnwindSafe(work));
            let result = result.map(|result| Box::new(result) as Box<dyn Any + Send>).map_err(panic_message);
            mail.answer(Answer { number, result });
        })?;
        self.jobs += 1;
        let done = move |app: &mut A, net: &mut Net<A>, result: Result<Box<dyn Any + Send>, String>| {
            let result = result.map(|result| *result.downcast::<R>().expect("the job's own result type"));
            done(app, net, result);
        };
        self.waiting.insert(number, Box::new(done));
        Ok(())
    }

    /// Takes the callback that waits for result `number`.
    pub(crate) fn take_waiting(&mut self, number: u64) -> Option<Done<A>> {
        self.waiting.remove(&number)
    }

    /// Number of armed timers, including those of connections.
    pub fn timer_count(&self) -> usize {
        self.timers.len()
    }

    // Stopping.

    /// Stops gracefully: listeners close now, every connection gets [`Protocol::on_drain`](crate::Protocol::on_drain), and
    /// the loop ends when the last connection is closed or `drain` has passed.
    pub fn stop(&mut self, drain: Duration) {
        if self.stopping.is_none() {
            self.stopping = Some(Stopping::Asked(drain));
        }
    }

    /// Whether the loop is stopping.
    pub fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    // For the driver.

    /// Whether there is work that no event will report.
    pub(crate) fn has_work(&self) -> bool {
        let put_off = !self.scheduled.is_empty() || !self.pending_listeners.is_empty();
        // Left by the last callbacks of a turn, or by code that used the loop before it ran.
        let left = !self.dirty.is_empty() || !self.doomed.is_empty();
        put_off || left || matches!(self.stopping, Some(Stopping::Asked(_)))
    }

    /// The bytes that one connection may read in a turn.
    pub(crate) fn read_budget(&self) -> usize {
        self.config.read_bytes_per_turn_max.max(1)
    }

    /// Samples the clock.
    pub(crate) fn tick(&mut self) {
        self.now = self.now.max(self.poller.now());
    }

    #[inline]
    pub(crate) fn connection(&self, id: ConnectionId) -> Option<&Connection<Box<dyn Handler<A>>>> {
        self.connections.get(id.index as usize).filter(|connection| connection.generation == id.generation)
    }

    #[inline]
    pub(crate) fn connection_mut(&mut self, id: ConnectionId) -> Option<&mut Connection<Box<dyn Handler<A>>>> {
        self.connections.get_mut(id.index as usize).filter(|connection| connection.generation == id.generation)
    }

    pub(crate) fn link_mut(&mut self, id: LinkId) -> Option<&mut Link<Make<A>>> {
        self.links.get_mut(id.index as usize).filter(|link| link.generation == id.generation)
    }
}
