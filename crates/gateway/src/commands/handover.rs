//! [`Handover`]: how a node that stops or is removed parts from clients that would send an unanswered write again.
//!
//! 1. The node holds their new requests, and answers those in flight.
//! 2. It leaves the clients time to read the replies.
//! 3. If it is the primary, it appoints another, and all nodes publish `+switch-master`.
//! 4. It closes the connections. The held requests were never executed, so the clients can safely send them again.
//!
//! The connections must stay open until the event. go-redis asks for the primary when one of them closes, and closes all others if it
//! has changed. ioredis gives up for good if the event arrives while it reconnects.

use std::time::Duration;

use dstore_dispatch::Sender;
use dstore_raft::Time;
use dstore_resp::{CommandId, CommandSpec};
use dstore_wire::publishes;

use super::maintenance::Maintenance;
use super::primary::Primary;
use crate::env::Env;
use crate::output::Outbox;
use crate::session::{Blocked, Session, Sessions};

/// For so long a node that stops waits for what may never end: pipelines, blocking commands, slow readers, and the transfer of its leadership.
const PATIENCE: Duration = Duration::from_millis(500);
/// Maximum wait for the other requests in flight.
const FINISH_MAX: Duration = Duration::from_secs(3);
/// Time for clients to read their last replies, and again to read the event.
const READ_TIME: Duration = Duration::from_millis(150);
/// Maximum wait until the other nodes know the new primary.
const ANNOUNCE_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Requests are in flight.
    Finishing,
    /// All requests have been answered since this time.
    Quiet(Time),
    /// The successor was appointed at this time.
    Announced(Time),
    Done,
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Handover {
    phase: Phase,
    began: Time,
    patient_until: Time,
    /// Whether this node was the primary, and had a successor.
    was_primary: bool,
}

impl Handover {
    /// A node that `is_removed` must hurry: soon no leader answers it any more.
    pub(crate) fn new(now: Time, was_primary: bool, is_removed: bool) -> Handover {
        let patient_until = if is_removed { now } else { now + PATIENCE };
        Handover { phase: Phase::Finishing, began: now, patient_until, was_primary }
    }

    /// Ends the handover at once if there is nothing to hand over.
    pub(crate) fn skip_if_needless(&mut self, sessions: &Sessions, maintenance: &Maintenance) {
        if !self.was_primary && !sessions.iter().any(|session| self.concerns(session, maintenance)) {
            self.phase = Phase::Done;
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.phase == Phase::Done
    }

    /// Whether the handover closes this session. Any client of the primary may be in Sentinel mode.
    pub(crate) fn concerns(&self, session: &Session, maintenance: &Maintenance) -> bool {
        let library = session.client.library;
        let leaves_safely =
            library.awaits_replies() || maintenance.notifies(session.id()) || session.client.is_internal;
        !self.is_done() && !leaves_safely && (self.was_primary || library.reconnects())
    }

    /// Whether a request must not start. A pipeline that has begun may go on for a while: go-redis would send all of it again.
    #[cold]
    pub(crate) fn holds(&self, now: Time, session: &Session, spec: &CommandSpec, maintenance: &Maintenance) -> bool {
        let uses_data = spec.is_evaluated() || spec.id == CommandId::Exec || publishes(spec);
        let continues_pipeline = self.phase == Phase::Finishing && now < self.patient_until && is_busy(session);
        uses_data && !continues_pipeline && self.concerns(session, maintenance)
    }

    /// Takes the next step if it is due.
    pub(crate) fn advance(
        &mut self,
        env: Env<'_>,
        primary: &mut Primary,
        sessions: &mut Sessions,
        sender: &Sender,
        maintenance: &Maintenance,
        out: &mut Outbox,
    ) {
        let now = env.now.mono;
        let is_patient = now < self.patient_until;
        match self.phase {
            Phase::Finishing => {
                let must_finish = |session: &Session| {
                    let may_never_end = session.client.is_slow || sender.blocking_command(session.id()).is_some();
                    if is_patient { is_busy(session) } else { session.replies_owed() > 0 && !may_never_end }
                };
                let waits = sessions.iter().any(|session| self.concerns(session, maintenance) && must_finish(session));
                if !waits || now.since(self.began) >= FINISH_MAX {
                    self.phase = Phase::Quiet(now);
                }
            }
            Phase::Quiet(since) if now.since(since) >= READ_TIME => {
                match primary.successor(&env.node.cluster_nodes(false)).filter(|_| primary.is_here()) {
                    Some(successor) if !successor.leads && is_patient => {}
                    Some(successor) => {
                        primary.appoint(env.now, successor.node, out);
                        self.phase = Phase::Announced(now);
                    }
                    None => self.close(sessions, maintenance, out),
                }
            }
            Phase::Announced(at) if now.since(at) >= READ_TIME => {
                if primary.is_known_to_all() || now.since(at) >= ANNOUNCE_MAX {
                    self.close(sessions, maintenance, out);
                }
            }
            // Another node that stops has appointed this one.
            Phase::Done if primary.is_here() => {
                if let Some(leader) = primary.successor(&env.node.cluster_nodes(false)).filter(|it| it.leads) {
                    primary.appoint(env.now, leader.node, out);
                }
            }
            Phase::Quiet(_) | Phase::Announced(_) | Phase::Done => {}
        }
    }

    /// Drops the requests that have not started, and hangs up.
    fn close(&mut self, sessions: &mut Sessions, maintenance: &Maintenance, out: &mut Outbox) {
        for id in sessions.select(|session| self.concerns(session, maintenance)) {
            if sessions.is_blocked_by(id, &Blocked::Handover) {
                sessions.unblock(id);
            }
            if let Some(session) = sessions.get_mut(id) {
                session.drop_backlog();
                session.hang_up(out);
            }
        }
        self.phase = Phase::Done;
    }
}

/// Whether the client has requests that are neither answered nor held, or has not read its replies.
fn is_busy(session: &Session) -> bool {
    let is_waiting = session.blocked().map_or(session.has_backlog(), |reason| *reason != Blocked::Handover);
    session.replies_owed() > 0 || session.client.is_slow || is_waiting
}
