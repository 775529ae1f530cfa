//! Requests that reach no leader wait until a leader has confirmed the users.
//!
//! A range refuses commands that were admitted by older users. Nobody does that for AUTH, PUBLISH, CLIENT KILL and the other commands that
//! a node answers alone. So the node first asks a leader, after the request has arrived. All waiting requests share one question.
//!
//! While the cluster has no password and no users, only logins, changes of users, and clients that have just connected wait.

use std::time::Duration;

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec};
use dstore_wire::SessionId;

use super::admission::{NOT_CONFIRMED, only_prepares, shows_status};
use super::{Auth, CANNOT_LOG_IN, Gate, brings_password};
use crate::env::Env;
use crate::output::Outbox;
use crate::session::{Confirmation, Session};

/// A waiting request is looked at this often: its question may have failed, or the users may have come into doubt.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Auth {
    /// Decides on an admitted request while the users are not in doubt.
    pub(crate) fn confirm(
        &mut self,
        env: Env<'_>,
        timeout: Duration,
        session: &mut Session,
        (spec, args): (&CommandSpec, &[Bytes]),
        out: &mut Outbox,
    ) -> Gate {
        let is_checked = self.is_guarded || self.may_have_slipped_in(session);
        let must_wait = |spec: &CommandSpec, args: &[Bytes]| {
            brings_password(spec.id, args)
                || changes_access(spec, args)
                || (is_checked && reaches_no_leader(spec, args))
        };
        let now = env.now.mono;
        if session.client.is_internal || !runs_any(session, spec, args, must_wait) || self.is_in_doubt(now) {
            return Gate::Open;
        }
        if session.backlog_len() < session.confirmation.later_requests {
            session.confirmation =
                Confirmation { question: self.currency.want_answer(), wanted_at: now, later_requests: 0 };
            if let Some(version) = self.version.filter(|version| env.node.user_changes() == Some(*version)) {
                self.currency.review(env, version, out);
            }
        }
        let Confirmation { question, wanted_at, .. } = session.confirmation;
        let is_answered = self.currency.has_answer_to(question);
        // The node's own password is stored first, or it would replace a later one.
        if is_answered && !(self.password.due().is_some() && runs_any(session, spec, args, changes_access)) {
            Gate::Open
        } else if now < wanted_at + timeout {
            if !is_answered {
                self.confirming.insert(session.id(), question);
            }
            Gate::Wait(now + POLL_INTERVAL)
        } else {
            Gate::Refuse(if brings_password(spec.id, args) { CANNOT_LOG_IN } else { NOT_CONFIRMED })
        }
    }

    /// Asks for a confirmation of the users, on behalf of output that nobody has requested. Returns the number for [`Auth::has_confirmed`].
    pub(crate) fn want_confirmation(&mut self) -> u64 {
        if self.is_guarded { self.currency.want_answer() } else { 0 }
    }

    /// Whether every change of users that was acknowledged before this question is in force here.
    pub(crate) fn has_confirmed(&self, question: u64) -> bool {
        self.currency.has_answer_to(question)
    }

    /// Whether another node has told of a change of users that is not in force here.
    pub(crate) fn has_heard_of_newer_users(&self) -> bool {
        self.currency.has_heard_of_more(self.version.unwrap_or(0))
    }

    /// The sessions whose question has been answered.
    pub(crate) fn take_confirmed(&mut self) -> Vec<SessionId> {
        if self.confirming.is_empty() {
            return Vec::new();
        }
        let currency = &self.currency;
        self.confirming.extract_if(.., |_, question| currency.has_answer_to(*question)).map(|(id, _)| id).collect()
    }
}

/// Whether a request runs a command that meets a condition. The commands of a MULTI run with its EXEC.
fn runs_any(
    session: &Session,
    spec: &CommandSpec,
    args: &[Bytes],
    condition: impl Fn(&CommandSpec, &[Bytes]) -> bool,
) -> bool {
    match session.transaction.multi().filter(|_| spec.id == CommandId::Exec) {
        Some(multi) => multi.commands().iter().any(|(spec, args)| condition(spec, args)),
        None => !only_prepares(session, spec) && condition(spec, args),
    }
}

/// Whether a command changes who gets in, or what users may do.
fn changes_access(spec: &CommandSpec, args: &[Bytes]) -> bool {
    let is_of_access =
        |name: &Bytes| name.eq_ignore_ascii_case(b"requirepass") || name.eq_ignore_ascii_case(b"protected-mode");
    matches!(spec.id, CommandId::AclSetUser | CommandId::AclDelUser | CommandId::KvLoadUsers | CommandId::KvUser)
        || (spec.id == CommandId::ConfigSet && args.iter().skip(2).step_by(2).any(is_of_access))
}

/// Whether no leader checks the users for a command, although it shows or changes more than the status or its own connection.
pub(super) fn reaches_no_leader(spec: &CommandSpec, args: &[Bytes]) -> bool {
    use CommandId as Id;
    match spec.id {
        // Feeds are read without validation.
        Id::KvWatch => true,
        Id::ScriptKill | Id::FunctionKill => true,
        _ if spec.is_evaluated() => false,
        Id::Watch | Id::KvOnce | Id::KvAtomic | Id::Wait | Id::WaitAof => false,
        Id::Quit | Id::Select | Id::Exec | Id::Discard | Id::Unwatch | Id::KvOrder => false,
        Id::ClientReply | Id::ClientCaching | Id::Unsubscribe | Id::PUnsubscribe | Id::SUnsubscribe => false,
        _ => !shows_status(spec, args),
    }
}
