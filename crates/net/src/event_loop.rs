//! The event loop: one thread, one poller, one application value.
//!
//! A turn: wait for events; deliver mail; serve ready listeners and connections, then those with work but no event (a budget
//! used up, a pause ended); fire due timers; call `end_of_turn`; send what was written; close the doomed connections. When
//! the application reports that the turn is full, or enough bytes were read, the remaining ready connections are served in
//! the next turn, which does not wait. The handling of a single connection is in [`crate::serve`].

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::config::LoopConfig;
use crate::driver::Driver;
use crate::error::{CloseReason, LoopError};
use crate::ids::{ConnectionId, ListenerId};
use crate::mailbox::Mailbox;
use crate::net::{Application, Net, Stopping, TimerEvent};
use crate::sys::os::OsPoller;
use crate::sys::{Poller, Readiness, SOCKETS_AT_ONCE_MAX};

/// While turns are too full for all events, the [urgent](crate::ConnectionConfig::is_urgent) connections are served at this interval.
const URGENT_INTERVAL: Duration = Duration::from_millis(20);

/// One event loop with its application.
pub struct EventLoop<A: Application> {
    driver: Driver<A>,
    events: Vec<Readiness>,
    /// Index of the first event that was not served yet.
    next_event: usize,
    mail: Vec<A::Mail>,
    serving: Vec<ConnectionId>,
    /// When the urgent connections were last served without an event.
    urgent_at: Instant,
    started: bool,
}

impl<A: Application> EventLoop<A> {
    /// Creates a loop on the operating system's sockets.
    pub fn new(config: LoopConfig, app: A) -> std::io::Result<Self> {
        Ok(Self::with_poller(config, app, Box::new(OsPoller::new()?)))
    }

    /// Creates a loop on the given poller.
    pub fn with_poller(config: LoopConfig, app: A, poller: Box<dyn Poller>) -> Self {
        Self::from_parts(app, Net::new(config, poller))
    }

    pub(crate) fn from_parts(app: A, net: Net<A>) -> Self {
        EventLoop {
            urgent_at: net.now,
            driver: Driver { app, net },
            events: Vec::new(),
            next_event: 0,
            mail: Vec::new(),
            serving: Vec::new(),
            started: false,
        }
    }

    /// The application.
    pub fn app(&mut self) -> &mut A {
        &mut self.driver.app
    }

    /// The application, read-only.
    pub fn peek(&self) -> &A {
        &self.driver.app
    }

    /// The interface for listening, connecting and arming timers before the loop runs or between two turns. Reads the
    /// clock first, so that new timers do not count from an outdated time.
    pub fn net(&mut self) -> &mut Net<A> {
        self.driver.net.tick();
        &mut self.driver.net
    }

    /// The mailbox through which other threads reach the loop.
    pub fn mailbox(&self) -> Mailbox<A::Mail> {
        self.driver.net.mailbox()
    }

    /// Whether the next turn has work even without an event, mail or timer. For callers that run the turns themselves.
    pub fn has_work(&self) -> bool {
        self.has_events() || self.driver.net.has_work()
    }

    /// Whether the mailbox has something for the next turn. For callers that run the turns themselves.
    pub fn has_mail(&self) -> bool {
        !self.driver.net.mail.is_empty()
    }

    /// The latest time at which the next turn must run. For callers that run the turns themselves.
    pub fn next_deadline(&self) -> Option<Instant> {
        let until_stop = match self.driver.net.stopping {
            Some(Stopping::Draining(deadline)) => Some(deadline),
            _ => None,
        };
        self.driver.net.timers.next_deadline().into_iter().chain(until_stop).min()
    }

    fn has_events(&self) -> bool {
        self.next_event < self.events.len()
    }

    /// Runs until [`Net::stop`] (or [`Mailbox::stop`]) has completed, and returns the application.
    pub fn run(mut self) -> Result<A, LoopError> {
        while self.turn(None)? {}
        Ok(self.driver.app)
    }

    /// Runs one turn, waiting for events at most `wait` (`None`: without limit). Returns `false` when the loop has stopped.
    ///
    /// After an error the loop cannot be used: every connection is reset, and the mailbox refuses messages.
    pub fn turn(&mut self, wait: Option<Duration>) -> Result<bool, LoopError> {
        let result = self.turn_inner(wait);
        if !matches!(result, Ok(true)) {
            self.driver.net.mail.end();
        }
        if result.is_err() {
            self.driver.drop_everything();
        }
        result
    }

    // With PGO, the whole application would otherwise become one function, which the compiler cannot finish.
    #[inline(never)]
    fn turn_inner(&mut self, wait: Option<Duration>) -> Result<bool, LoopError> {
        if !std::mem::replace(&mut self.started, true) {
            self.driver.guard_app(|app, net| app.on_start(net));
            self.driver.settle()?;
        }
        let rest = self.driver.net.rest.take();
        if self.has_events() {
            self.driver.net.tick();
        } else {
            if let Some(time) = rest.filter(|_| !self.has_work()) {
                self.driver.net.poller.rest(time);
            }
            self.wait(wait)?;
        }
        self.driver.net.turn_bytes = 0;
        self.deliver_mail();
        // Connections postponed from here on wait for the next turn; otherwise a busy connection would be served twice in this one.
        std::mem::swap(&mut self.serving, &mut self.driver.net.scheduled);
        let listeners = std::mem::take(&mut self.driver.net.pending_listeners);
        self.serve_events()?;
        if self.has_events() {
            self.serve_urgent()?;
            self.put_off_again(listeners);
        } else {
            self.serve_put_off(listeners)?;
        }
        self.fire_timers()?;
        self.driver.guard_app(|app, net| app.end_of_turn(net));
        self.driver.flush_dirty();
        self.driver.settle()?;
        self.advance_stop()
    }

    /// Polls, then reads the clock.
    fn wait(&mut self, wait: Option<Duration>) -> Result<(), LoopError> {
        let until = self.next_deadline();
        let net = &mut self.driver.net;
        let busy = net.has_work() || !net.mail.fall_asleep();
        let timeout = if busy {
            Some(Duration::ZERO)
        } else {
            let until = until.map(|deadline| deadline.saturating_duration_since(net.poller.now()));
            until.into_iter().chain(wait).min()
        };
        self.events.clear();
        self.next_event = 0;
        net.poller.poll(&mut self.events, timeout)?;
        net.tick();
        Ok(())
    }

    fn deliver_mail(&mut self) {
        let net = &mut self.driver.net;
        let mut mail = std::mem::take(&mut self.mail);
        let collected = net.mail.collect(&mut mail);
        if let Some(drain) = collected.stop {
            net.stop(drain);
        }
        for answer in collected.answers {
            if let Some(done) = self.driver.net.take_waiting(answer.number) {
                self.driver.guard_app(|app, net| done(app, net, answer.result));
            }
        }
        for message in mail.drain(..) {
            self.driver.guard_app(|app, net| app.on_mail(net, message));
        }
        self.mail = mail;
    }

    /// Serves ready connections until the turn is full.
    fn serve_events(&mut self) -> Result<(), LoopError> {
        while let Some(&event) = self.events.get(self.next_event) {
            if self.next_event.is_multiple_of(SOCKETS_AT_ONCE_MAX) {
                let next = &self.events[self.next_event..];
                self.driver.net.read_ahead(&next[..next.len().min(SOCKETS_AT_ONCE_MAX)]);
            }
            self.next_event += 1;
            let id = ConnectionId::from_token(event.token);
            if id.generation == 0 {
                self.driver.accept(ListenerId(id.index));
            } else {
                self.driver.on_readiness(id, event);
            }
            self.driver.settle()?;
            if self.driver.app.turn_is_full() || self.has_read_enough() {
                break;
            }
        }
        Ok(())
    }

    /// Tries the sockets of the urgent connections, if that is due. The poller reports them only behind all events that wait.
    fn serve_urgent(&mut self) -> Result<(), LoopError> {
        let net = &self.driver.net;
        if net.now - self.urgent_at < URGENT_INTERVAL {
            return Ok(());
        }
        self.urgent_at = net.now;
        let urgent = net.connections.iter().filter(|(_, it)| it.config.is_urgent && it.connecting.is_none());
        let ids = urgent.map(|(index, it)| ConnectionId { index: index as u32, generation: it.generation });
        // Input that was read ahead must be taken first, with its event.
        let ids = Vec::from_iter(ids.filter(|id| net.ahead.reads.iter().all(|read| read.id != *id)));
        for id in ids {
            self.driver.try_socket(id);
            self.driver.settle()?;
        }
        Ok(())
    }

    fn has_read_enough(&self) -> bool {
        self.driver.net.turn_bytes >= self.driver.net.config.turn_bytes_max
    }

    /// Postpones connections again: ready ones are served before those that were already served in this turn.
    fn put_off_again(&mut self, mut listeners: BTreeSet<ListenerId>) {
        let net = &mut self.driver.net;
        std::mem::swap(&mut self.serving, &mut net.scheduled);
        net.scheduled.append(&mut self.serving);
        net.pending_listeners.append(&mut listeners);
    }

    /// Serves listeners and connections that have work without an event.
    fn serve_put_off(&mut self, listeners: BTreeSet<ListenerId>) -> Result<(), LoopError> {
        for id in listeners {
            self.driver.accept(id);
            self.driver.settle()?;
        }
        // Postponed connections have their own budget; otherwise those with events could use up all of it.
        self.driver.net.turn_bytes = 0;
        let mut serving = std::mem::take(&mut self.serving);
        let mut served = 0;
        while served < serving.len() && !self.has_read_enough() {
            let id = serving[served];
            served += 1;
            if let Some(connection) = self.driver.net.connection_mut(id) {
                connection.scheduled = false;
                self.driver.serve(id);
                self.driver.settle()?;
            }
        }
        // The remaining ones come first in the next turn.
        self.driver.net.scheduled.splice(..0, serving.drain(served..));
        serving.clear();
        self.serving = serving;
        Ok(())
    }

    fn fire_timers(&mut self) -> Result<(), LoopError> {
        let mark = self.driver.net.timers.mark();
        let now = self.driver.net.now;
        while let Some((id, event)) = self.driver.net.timers.pop_due(now, mark) {
            match event {
                TimerEvent::Application(timer) => self.driver.guard_app(|app, net| app.on_timer(net, id, timer)),
                TimerEvent::Connect(id) => self.driver.connect_timed_out(id),
                TimerEvent::Handshake(id) => self.driver.handshake_due(id),
                TimerEvent::Idle(id) => self.driver.idle_due(id),
                TimerEvent::Quiet(id) => self.driver.quiet_due(id),
                TimerEvent::Deadline(id) => self.driver.deadline_due(id),
                TimerEvent::Close(id) => self.driver.close_due(id),
                TimerEvent::Link(id) => self.driver.link_due(id),
                TimerEvent::AcceptRetry(id) => self.driver.net.retry_accept(id),
            }
            self.driver.settle()?;
        }
        Ok(())
    }

    /// Advances a graceful stop. Returns `false` when nothing is left to do.
    fn advance_stop(&mut self) -> Result<bool, LoopError> {
        let now = self.driver.net.now;
        match self.driver.net.stopping {
            None => return Ok(true),
            Some(Stopping::Asked(drain)) => {
                self.driver.net.stopping = Some(Stopping::Draining(far_at_most(now, drain)));
                self.driver.begin_drain();
                self.driver.settle()?;
            }
            Some(Stopping::Draining(deadline)) if deadline <= now => {
                self.driver.doom_all(|| CloseReason::Stopped);
                self.driver.settle()?;
            }
            Some(Stopping::Draining(_)) => {}
        }
        Ok(!self.driver.net.connections.is_empty())
    }
}

/// `now + drain`, or the latest time that the clock can represent.
fn far_at_most(now: Instant, drain: Duration) -> Instant {
    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
    now.checked_add(drain).unwrap_or(now + YEAR)
}
