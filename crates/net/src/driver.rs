//! Running callbacks, and the timers of connections.
//!
//! Only the driver calls protocols. While a callback runs, its protocol is taken out of the connection table and the rest of the
//! loop can be used. Afterwards [`Driver::settle`] buries the connections that were doomed meanwhile, so callbacks never nest.
//!
//! Its other parts, from below:
//!
//! - [`crate::transfer`] reads and writes, [`crate::transfer_tls`] also decrypts and encrypts;
//! - [`crate::together`] reads and writes for many connections at once;
//! - [`crate::accept`], [`crate::connect`] and [`crate::reconnect`] make connections;
//! - [`crate::serve`] does all the work of one connection;
//! - [`crate::closing`] ends connections.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::config::PanicPolicy;
use crate::error::{CloseReason, LoopError, PanicReport, panic_message};
use crate::ids::ConnectionId;
use crate::net::{Application, Handler, Net, Notice};

/// The application and the state of its loop, as separate fields so that a callback can use both.
pub(crate) struct Driver<A: Application> {
    pub(crate) app: A,
    pub(crate) net: Net<A>,
}

impl<A: Application> Driver<A> {
    // Callbacks.

    /// Runs a callback of the application. A panic stops the loop.
    pub(crate) fn guard_app(&mut self, call: impl FnOnce(&mut A, &mut Net<A>)) {
        if self.net.fatal.is_some() {
            return;
        }
        let (app, net) = (&mut self.app, &mut self.net);
        if let Err(payload) = catch_unwind(AssertUnwindSafe(|| call(app, net))) {
            let report = PanicReport { connection: None, message: panic_message(payload) };
            self.net.fatal = Some(LoopError::Panicked(report));
        }
    }

    /// Runs a callback of a connection's protocol.
    pub(crate) fn with_handler<R>(
        &mut self,
        id: ConnectionId,
        call: impl FnOnce(&mut dyn Handler<A>, &mut A, &mut Net<A>) -> R,
    ) -> Option<R> {
        if self.net.fatal.is_some() {
            return None;
        }
        let mut handler = self.net.connection_mut(id)?.handler.take()?;
        let (app, net) = (&mut self.app, &mut self.net);
        let result = catch_unwind(AssertUnwindSafe(|| call(&mut *handler, app, net)));
        match result {
            Ok(result) => {
                // The connection is still in the table: only `bury` removes it, and that runs between callbacks.
                if let Some(connection) = self.net.connection_mut(id) {
                    connection.handler = Some(handler);
                }
                Some(result)
            }
            Err(payload) => {
                self.on_panic(id, panic_message(payload));
                // The handler's destructor may find the same half-changed state and panic too.
                let _ = catch_unwind(AssertUnwindSafe(move || drop(handler)));
                None
            }
        }
    }

    pub(crate) fn on_panic(&mut self, id: ConnectionId, message: String) {
        tracing::error!(?id, message, "a connection's handler panicked");
        let report = PanicReport { connection: Some(id), message };
        match self.net.config.panic_policy {
            PanicPolicy::StopLoop => self.net.fatal = Some(LoopError::Panicked(report)),
            PanicPolicy::CloseConnection => {
                self.net.doom(id, CloseReason::Panicked(report.message.clone()));
                self.guard_app(|app, net| app.on_panic(net, &report));
            }
        }
    }

    pub(crate) fn notify(&mut self, id: ConnectionId, notice: Notice<'_>) {
        self.with_handler(id, |handler, app, net| handler.notify(app, net, id, notice));
    }

    // Timers of connections.

    /// Handles the idle timer. It is not rearmed with every byte; when it fires, it checks when the peer was last active.
    pub(crate) fn idle_due(&mut self, id: ConnectionId) {
        let now = self.net.now;
        let Some(connection) = self.net.connection_mut(id) else { return };
        connection.idle_timer = None;
        let Some(timeout) = connection.config.idle_timeout else { return };
        if connection.paused {
            connection.last_heard = now;
        }
        if connection.last_heard + timeout <= now {
            self.net.doom(id, CloseReason::Idle);
        } else {
            self.net.arm_watch(id);
        }
    }

    /// Handles the heartbeat timer in the same way, based on when output was last sent.
    pub(crate) fn quiet_due(&mut self, id: ConnectionId) {
        let now = self.net.now;
        let Some(connection) = self.net.connection_mut(id) else { return };
        connection.quiet_timer = None;
        let Some(interval) = connection.config.heartbeat else { return };
        if connection.last_sent + interval <= now && connection.closing.is_none() {
            connection.last_sent = now;
            self.notify(id, Notice::Quiet);
        }
        self.net.arm_watch(id);
    }

    pub(crate) fn deadline_due(&mut self, id: ConnectionId) {
        let Some(connection) = self.net.connection_mut(id) else { return };
        connection.deadline_timer = None;
        self.notify(id, Notice::Deadline);
    }

    /// Handles the timeout of a close. A peer that still reads gets more time. A lingering connection has sent all its
    /// output and counts as closed normally.
    pub(crate) fn close_due(&mut self, id: ConnectionId) {
        let now = self.net.now;
        let Some(connection) = self.net.connection_mut(id) else { return };
        connection.close_timer = None;
        if connection.lingering {
            let reason = connection.closing.take().unwrap_or(CloseReason::CloseTimeout);
            return self.net.doom(id, reason);
        }
        // Linux reports free space only when a third of the socket's buffer is free. A write shows whether the peer has read less than that.
        connection.writable = true;
        self.flush(id);
        let Some(connection) = self.net.connection_mut(id) else { return };
        if connection.lingering || connection.doom.is_some() {
            return;
        }
        match connection.last_sent + connection.config.close_timeout {
            due if due > now => self.net.arm_close(id, due),
            _ => self.net.doom(id, CloseReason::CloseTimeout),
        }
    }
}
