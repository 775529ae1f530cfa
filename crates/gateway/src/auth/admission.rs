//! What clients may do while this node's users are in doubt, and what becomes of them afterwards.
//!
//! A client that connects or logs in during the doubt is *provisional*. Its requests wait, and are refused if no leader confirms the
//! users in time. It may only ask for the node's status, so that operators and Sentinel clients can see a cluster without a quorum.
//! For that it needs the credentials of the newest users that this node has, in its data or its log.
//!
//! Clients that were admitted earlier wait too. They go on only in a cluster without a password and without users, unless a leader has told
//! of a change that this node lacks.

use std::time::Duration;

use bytes::Bytes;
use dstore_acl::{PasswordHash, Users};
use dstore_raft::Time;
use dstore_resp::{CommandId, CommandSpec, DatabaseCount};
use dstore_wire::SessionId;

use super::certificate::certified_user;
use super::confirmation::reaches_no_leader;
use super::{Auth, brings_password};
use crate::env::Env;
use crate::session::{Login, Session, Sessions};
use crate::settings::Settings;

/// The answer to a password. Client libraries take `LOADING` as a reason to try again, or to try another node.
pub(crate) const CANNOT_LOG_IN: &str =
    "LOADING this node cannot check passwords until a quorum has confirmed its users; try again, or another node";
pub(super) const NOT_CONFIRMED: &str = "NOQUORUM not executed: this node does not know the cluster's users yet";
const DATABASES_NOT_CONFIRMED: &str = "NOQUORUM not executed: this node does not know the number of databases yet";

/// How long after its start a node delays requests for its status. With a quorum, its users are confirmed by then.
const STATUS_WAIT: Duration = Duration::from_secs(1);
/// How long logins wait at a node that reaches no majority. `dstore cluster status` waits longer than this.
const HOPELESS_WAIT: Duration = Duration::from_millis(1500);
/// Time to log in for a client that seemed to need no password. Other clients get as much from the driver.
const LOG_IN_WITHIN: Duration = Duration::from_secs(10);

/// What happens to a request while the users are in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gate {
    /// It is judged by the users that this node has.
    Open,
    /// It waits for their confirmation, until this time at most.
    Wait(Time),
    /// It gets this error.
    Refuse(&'static str),
    /// It gets this error, and the connection is closed.
    Close(&'static str),
}

impl Auth {
    /// Whether requests must pass [`Auth::gate`].
    #[inline]
    pub(crate) fn is_in_doubt(&self, now: Time) -> bool {
        self.has_provisional || !self.currency.is_current(now)
    }

    /// Whether the doubt dates from the start, or has lasted longer than a question to a leader takes.
    pub(crate) fn is_unconfirmed(&self, now: Time) -> bool {
        self.confirmed_version.is_none() || now >= self.currency.doubted_since() + STATUS_WAIT
    }

    /// Whether a leader has told of a change of users that is not in force here.
    #[inline]
    pub(super) fn is_outdated(&self) -> bool {
        self.currency.has_outdated(self.version.unwrap_or(0))
    }

    /// A session has begun anew as the user of its certificate, or as `default`: it has connected, or sent RESET.
    pub(crate) fn begin_session(&mut self, now: Time, session: &mut Session) {
        if let Some(user) = certified_user(&self.users, session) {
            session.set_user(user, true);
        }
        let is_provisional = self.is_in_doubt(now);
        session.login = Login { at: now, credentials: None, is_provisional };
        self.has_provisional |= is_provisional;
    }

    /// Keeps the credentials that a client gives during the doubt. They count for the status, and fully if they prove right.
    pub(super) fn log_in_provisionally(&mut self, now: Time, session: &mut Session, name: &[u8], password: &[u8]) {
        // Guesses cost the same backoff as at other times.
        self.verify(now, &session.client.address.remote, name, password);
        if session.login.is_provisional || !session.is_authenticated() {
            let credentials = Some((Bytes::copy_from_slice(name), PasswordHash::of(password)));
            session.login = Login { at: now, credentials, is_provisional: true };
            self.has_provisional = true;
            self.judge_again(now, session);
        }
    }

    /// Gives a provisional session the user that its credentials name, or `default` if they are wrong.
    pub(super) fn judge_again(&mut self, now: Time, session: &mut Session) {
        let user = session
            .login
            .credentials
            .as_ref()
            .and_then(|(name, password)| self.users.get(name).filter(|user| user.accepts_hash(*password)).cloned());
        let user = user.or_else(|| certified_user(&self.users, session).cloned());
        let is_authenticated = user.is_some() || self.default.is_open();
        if session.is_authenticated() && !is_authenticated {
            session.transaction.end();
            self.strangers.entry(session.id()).or_insert(now + LOG_IN_WITHIN);
        }
        session.set_user(user.as_ref().unwrap_or(&self.default), is_authenticated);
    }

    /// Decides on a request during the doubt.
    pub(crate) fn gate(
        &mut self,
        env: Env<'_>,
        settings: &Settings,
        sessions: &mut Sessions,
        id: SessionId,
        (spec, args): (&CommandSpec, &[Bytes]),
    ) -> Gate {
        let now = env.now.mono;
        let is_starting = self.version.is_some() && self.confirmed_version.is_none();
        let gate = if is_starting && now < self.currency.doubted_since() + STATUS_WAIT && spec.id != CommandId::Quit {
            Gate::Wait(self.currency.doubted_since() + STATUS_WAIT)
        } else {
            if is_starting && self.logged_version.is_none() {
                self.load_logged(env, settings, sessions);
            }
            sessions.get(id).map_or(Gate::Open, |session| self.decide(env, settings, session, spec, args))
        };
        if let Gate::Wait(_) = gate {
            self.waiting.entry(id).or_insert(now);
        } else if !sessions.get(id).is_some_and(Session::has_backlog) {
            // Requests that came together share one wait.
            self.waiting.remove(&id);
        }
        gate
    }

    fn decide(&self, env: Env<'_>, settings: &Settings, session: &Session, spec: &CommandSpec, args: &[Bytes]) -> Gate {
        let (now, timeout) = (env.now.mono, settings.limits().request_timeout);
        let wait_until = |until: Time, then: Gate| if now < until { Gate::Wait(until) } else { then };
        let login_deadline = || {
            let has_hope = 2 * (self.peer_versions.len() + 1) > env.node.cluster_nodes(false).len();
            self.currency.doubted_since() + if has_hope { timeout } else { timeout.min(HOPELESS_WAIT) }
        };
        let Login { is_provisional, credentials, .. } = &session.login;
        if brings_password(spec.id, args) && !session.transaction.is_open() {
            return wait_until(login_deadline(), Gate::Open);
        }
        let deadline = self.waiting.get(&session.id()).map_or(now, |since| *since) + timeout;
        if session.is_authenticated() && self.selects_doubtful_database(session, spec, args) {
            // After an error, the requests behind it would run in the wrong database.
            return wait_until(deadline, Gate::Close(DATABASES_NOT_CONFIRMED));
        }
        let is_new = *is_provisional || (self.may_have_slipped_in(session) && reaches_no_leader(spec, args));
        if spec.id == CommandId::Quit || !(is_new || self.is_guarded || self.is_outdated()) {
            return Gate::Open;
        }
        if credentials.is_some() && !session.is_authenticated() {
            // The password may be a new one. The client must not go on as if this request had run.
            return wait_until(login_deadline(), Gate::Close(CANNOT_LOG_IN));
        }
        if !session.is_authenticated() {
            return if shows_status(spec, args) { Gate::Open } else { wait_until(login_deadline(), Gate::Open) };
        }
        // A node that joins has no users of its own that could be outdated.
        let newest = self.version.max(self.logged_version);
        let is_suspect = newest.is_some_and(|newest| self.currency.has_heard_of_more(newest))
            || self.denies(&session.client.address, settings);
        // Somebody on its machine must be able to stop the last node of a cluster.
        let address = &session.client.address;
        let is_trusted = address.socket().is_some() || settings.trusts(&address.remote, &address.local);
        let stops = spec.id == CommandId::Shutdown && is_trusted;
        if only_prepares(session, spec) || ((shows_status(spec, args) || stops) && !(is_suspect && *is_provisional)) {
            return Gate::Open;
        }
        wait_until(deadline, Gate::Refuse(NOT_CONFIRMED))
    }

    /// Whether a request is a SELECT whose answer depends on the number of databases, which is in doubt with the users. A provisional session
    /// may see a number that is not even committed.
    fn selects_doubtful_database(&self, session: &Session, spec: &CommandSpec, args: &[Bytes]) -> bool {
        let certain = if session.login.is_provisional { DatabaseCount::default() } else { self.databases() };
        spec.id == CommandId::Select
            && spec.named_databases_of(DatabaseCount::MAX, args).any(|(_, db)| db > certain.last())
    }

    /// Takes in the users as of the end of the log, for the provisional sessions. Before the first confirmation there are no others.
    fn load_logged(&mut self, env: Env<'_>, settings: &Settings, sessions: &mut Sessions) {
        let shared = env.node.logged_shared();
        self.logged_version = Some(shared.user_changes);
        self.take_users(&shared, settings);
        sessions.iter_mut().for_each(|session| self.judge_again(env.now.mono, session));
    }

    /// The users are current. Admits the provisional sessions by them, and returns those that protected mode keeps out.
    pub(super) fn settle(&mut self, env: Env<'_>, settings: &Settings, sessions: &mut Sessions) -> Vec<SessionId> {
        let (now, mut denied) = (env.now.mono, Vec::new());
        if self.logged_version.take().is_some() {
            // The end of the log may never have been committed.
            self.take_users(&env.node.shared(), settings);
        }
        for session in sessions.iter_mut().filter(|session| session.login.is_provisional) {
            self.judge_again(now, session);
            session.login.is_provisional = false;
            denied.extend(self.denies(&session.client.address, settings).then_some(session.id()));
        }
        self.has_provisional = false;
        denied
    }

    /// Whether a session has come in after the users were last confirmed.
    pub(super) fn may_have_slipped_in(&self, session: &Session) -> bool {
        session.login.at > self.currency.certain_at()
    }

    /// Whether a session may have come in after the change of users that has just arrived, and would not get in now.
    pub(super) fn has_slipped_in(&self, session: &Session, settings: &Settings) -> bool {
        session.is_authenticated()
            && self.may_have_slipped_in(session)
            && (self.denies(&session.client.address, settings) || !would_get_in(&self.users, session))
    }

    /// The sessions whose requests have waited for the users, if these are current.
    pub(crate) fn take_waiting(&mut self, now: Time) -> Vec<SessionId> {
        if self.waiting.is_empty() || self.is_in_doubt(now) {
            return Vec::new();
        }
        std::mem::take(&mut self.waiting).into_keys().collect()
    }

    /// Number of sessions with a request that waits for the users.
    pub(crate) fn waiting_len(&self) -> usize {
        self.waiting.len()
    }

    /// The sessions that turned out to need a password, and have given none in time.
    pub(crate) fn take_strangers(&mut self, now: Time, sessions: &Sessions) -> Vec<SessionId> {
        let overdue = self.strangers.extract_if(.., |_, deadline| *deadline <= now).map(|(id, _)| id);
        overdue.filter(|id| sessions.get(*id).is_some_and(|session| !session.is_authenticated())).collect()
    }
}

/// Whether these users would admit a session again, with what it gave when it came in.
fn would_get_in(users: &Users, session: &Session) -> bool {
    if let Some(certified) = certified_user(users, session).filter(|_| session.login.credentials.is_none()) {
        return certified.name() == session.user().name();
    }
    let password = session.login.credentials.as_ref().map(|(_, password)| *password);
    let user = users.get(session.user().name());
    user.is_some_and(|user| match password {
        // The console has checked the password itself.
        _ if session.client.is_console => user == session.user(),
        Some(password) => user.accepts_hash(password),
        None => user.is_open(),
    })
}

/// Whether a command only prepares others. A refusal would make those run in another database, or outside of their transaction.
/// EXEC checks the rights of queued commands.
pub(super) fn only_prepares(session: &Session, spec: &CommandSpec) -> bool {
    matches!(spec.id, CommandId::Multi | CommandId::Select | CommandId::Unwatch)
        || (session.transaction.is_open() && spec.id != CommandId::Exec)
}

/// Whether a command shows how the node and its cluster are, or is one that client libraries send on connecting.
pub(super) fn shows_status(spec: &CommandSpec, args: &[Bytes]) -> bool {
    use CommandId as Id;
    match spec.parent.unwrap_or(spec.id) {
        Id::Info | Id::Ping | Id::Echo | Id::Time | Id::Role | Id::Cluster | Id::Sentinel => true,
        Id::Hello | Id::Reset | Id::Command | Id::ReadOnly | Id::ReadWrite => true,
        Id::KvSharding => args
            .get(1)
            .is_some_and(|word| word.eq_ignore_ascii_case(b"RANGES") || word.eq_ignore_ascii_case(b"CROSSINGS")),
        _ => matches!(
            spec.id,
            Id::ClientId | Id::ClientGetName | Id::ClientSetName | Id::ClientSetInfo | Id::ClientMaintNotifications
        ),
    }
}
