//! [`IoThreads`]: the I/O threads of a process, and when they get a processor.
//!
//! A thread that has work runs after a random delay. It may also run in the middle of the loop's turn, wherever that changes
//! something shared; and in some processes, a pause stops only the loop.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dstore_driver::{IoParts, IoThread, Orders};
use dstore_net::sys::sim::SimWorld;
use dstore_net::{EventLoop, LoopConfig, Mailbox};
use dstore_node::Now;
use dstore_storage::MemoryEngine;

use crate::random::Random;
use crate::time::{MICRO, MILLI, Moment};

/// See the [module](self).
#[derive(Clone)]
pub(crate) struct IoThreads {
    scheduler: Rc<RefCell<Scheduler>>,
    clocks: Rc<Cell<Now>>,
    /// Whether they go on while the loop is paused.
    pub(crate) outlast_pauses: bool,
}

struct Scheduler {
    world: SimWorld,
    random: Random,
    delay_mean: Moment,
    threads: Vec<Thread>,
}

struct Thread {
    event_loop: EventLoop<IoThread<Arc<MemoryEngine>>>,
    poller: usize,
    /// Set while it has work and waits for a processor.
    runs_at: Option<Instant>,
}

impl Thread {
    fn has_work(&self, world: &SimWorld) -> bool {
        self.event_loop.has_work() || self.event_loop.has_mail() || world.has_events_for(self.poller)
    }

    fn turn(&mut self) {
        self.runs_at = None;
        if !self.event_loop.peek().is_ahead()
            && let Err(error) = self.event_loop.turn(Some(Duration::ZERO))
        {
            // The panic hook has recorded the location.
            std::panic::resume_unwind(Box::new(error.to_string()));
        }
    }
}

impl IoThreads {
    pub(crate) fn new(world: SimWorld, now: Now, mut random: Random) -> IoThreads {
        let (delay_mean, outlast_pauses) = (*random.pick(&[10 * MICRO, 200 * MICRO, MILLI]), random.one_in(2));
        let scheduler = Scheduler { world, random, delay_mean, threads: Vec::new() };
        IoThreads { scheduler: Rc::new(RefCell::new(scheduler)), clocks: Rc::new(Cell::new(now)), outlast_pauses }
    }

    pub(crate) fn spawn(&self, parts: IoParts<Arc<MemoryEngine>>, read_buffer_bytes: usize) -> Mailbox<Orders> {
        let (mut scheduler, clocks) = (self.scheduler.borrow_mut(), self.clocks.clone());
        let (config, poller) = (LoopConfig { read_buffer_bytes, ..parts.loop_config() }, parts.number() + 1);
        let thread = IoThread::new(parts, move || clocks.get());
        let event_loop = EventLoop::with_poller(config, thread, Box::new(scheduler.world.add_poller()));
        let mailbox = event_loop.mailbox();
        scheduler.threads.push(Thread { event_loop, poller, runs_at: None });
        mailbox
    }

    /// Runs the threads whose time has come, and sets a time for those with new work.
    pub(crate) fn advance(&self, now: Instant, clocks: Now) {
        self.clocks.set(clocks);
        let Scheduler { world, random, delay_mean, threads } = &mut *self.scheduler.borrow_mut();
        for thread in threads {
            let is_due = thread.runs_at.into_iter().chain(thread.event_loop.next_deadline()).any(|at| at <= now);
            if is_due || (thread.runs_at.is_none() && thread.has_work(world) && random.one_in(2)) {
                thread.turn();
            }
            if thread.runs_at.is_none() && thread.has_work(world) {
                thread.runs_at = Some(now + Duration::from_nanos(1 + random.exponential(*delay_mean)));
            }
        }
    }

    /// Runs a turn of the loop, and some of the waiting threads within it. That needs the feature `marks`.
    pub(crate) fn beside<T>(&self, turn: impl FnOnce() -> T) -> T {
        #[cfg(feature = "marks")]
        let turn = || {
            let scheduler = self.scheduler.clone();
            let preempt = move || {
                let Scheduler { random, threads, .. } = &mut *scheduler.borrow_mut();
                threads.iter_mut().filter(|thread| thread.runs_at.is_some() && random.one_in(4)).for_each(Thread::turn);
            };
            dstore_node::preemption::interleave(preempt, turn)
        };
        turn()
    }

    /// Whether a thread has work and no time for it yet.
    pub(crate) fn have_new_work(&self) -> bool {
        let scheduler = self.scheduler.borrow();
        scheduler.threads.iter().any(|thread| thread.runs_at.is_none() && thread.has_work(&scheduler.world))
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let deadline = |thread: &Thread| thread.runs_at.or(thread.event_loop.next_deadline());
        self.scheduler
            .borrow()
            .threads
            .iter()
            .filter(|thread| !thread.event_loop.peek().is_ahead())
            .filter_map(deadline)
            .min()
    }
}
