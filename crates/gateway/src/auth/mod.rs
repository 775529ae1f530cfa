//! [`Auth`]: the users as this gateway knows them, logins, and what happens to clients when users change.
//!
//! ```text
//!  ACL SETUSER at A ──KV.USER──> the range ──> every node applies it ──HEARD──> A: the client gets its OK
//! ```
//!
//! The range stores the users, so all nodes have them. The number of their changes is their *version*. A change is answered when it is in
//! force on every connected node, or after a second if one is stalled. Until then the client's later requests wait, since its own rights may
//! have changed.
//!
//! A stalled node cannot undermine the change. Its commands carry the version by which they were admitted, and ranges refuse an older one.
//! Its other requests wait for a `confirmation` of the users. `currency` asks for that, and `admission` has the rules while no leader answers.

mod acl_log;
mod admission;
mod audit;
mod backoff;
mod certificate;
mod change;
mod confirmation;
mod console;
mod currency;
mod password;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use dstore_acl::{PasswordHash, User, Users, categories, dry_run};
use dstore_kv::Shared;
use dstore_raft::{NodeId, Time};
use dstore_resp::{CommandFlags, CommandId, CommandSpec, DatabaseCount, Group, Reply, help, wrong_subcommand};
use dstore_rpc::{Entropy, Status};
use dstore_wire::channels::{HEARD, Heard};
use dstore_wire::{Now, SessionId};

use self::acl_log::AclLog;
pub(crate) use self::acl_log::Refusal;
pub(crate) use self::admission::{CANNOT_LOG_IN, Gate};
pub(crate) use self::audit::{audit, redacted, text_of};
use self::backoff::Backoff;
pub(crate) use self::change::{password_change, settings_change, unpack_change, user_change};
pub use self::console::{Attempt, LogIn, TurnedAway, Viewer, Visitor};
use self::currency::Currency;
pub use self::currency::USERS_QUESTION;
use self::password::NodePassword;
pub use self::password::password_digest;
use crate::env::{Env, ServerInfo};
use crate::output::{Outbox, Output};
use crate::pubsub::{PubSub, TopicKind};
use crate::reply::{NO_AUTH, OrError, fail};
use crate::session::{ClientAddress, Login, Session, Sessions};
use crate::settings::{Config, Settings};

/// The answer to a client that protected mode keeps out.
pub(crate) const DENIED: &str = "DENIED this node is in protected mode: the user `default` has no password, so only clients on the \
    node's machine may connect. From there, send CONFIG SET requirepass PASSWORD, or let everybody in with CONFIG SET protected-mode no";

const NO_ACL_FILE: &str = "ERR nodes read no ACL file, so nothing was loaded: send the file's text with KV.LOADUSERS";

/// See the [module](self).
pub(crate) struct Auth {
    /// `default` is always among them.
    users: Users,
    default: Arc<User>,
    password: NodePassword,
    /// Whether there is a password, a restriction, or a user besides `default`.
    is_guarded: bool,
    /// How often users were changed, as of the applied state. It never falls. None until a node that joins has users.
    version: Option<u64>,
    /// Set while `users` are those at the end of the log instead, before the first confirmation.
    logged_version: Option<u64>,
    /// The version that was last known to be the latest; none since the start.
    confirmed_version: Option<u64>,
    currency: Currency,
    /// Whether there may be provisional sessions.
    has_provisional: bool,
    /// Since when the requests of sessions have waited for the users to be confirmed.
    waiting: BTreeMap<SessionId, Time>,
    /// The question about the users that each session waits for.
    confirming: BTreeMap<SessionId, u64>,
    /// Sessions whose user has changed since their unanswered commands were admitted.
    outdated: BTreeSet<SessionId>,
    /// Sessions that seemed to need no password but do, and by when they must give it.
    strangers: BTreeMap<SessionId, Time>,
    /// The version on each connected node.
    peer_versions: BTreeMap<NodeId, u64>,
    /// The connected nodes whose settings have a password.
    peers_with_password: BTreeSet<NodeId>,
    /// Replies to changes of users, each with the version that must be in force first.
    unconfirmed: BTreeMap<SessionId, (Reply, u64)>,
    /// Whether protected mode is in force: only trusted clients may connect.
    is_protected: bool,
    backoff: Backoff,
    /// Sessions whose next password has had its backoff.
    delayed: BTreeSet<SessionId>,
    log: AclLog,
    /// Random numbers for ACL GENPASS.
    secrets: Entropy,
}

impl Auth {
    pub(crate) fn new(info: &ServerInfo, now: Time) -> Auth {
        let password = NodePassword::new(info);
        let (mut users, default) = (Users::default(), Arc::new(User::default_user(password.hash())));
        users.insert(default.clone());
        Auth {
            users,
            default,
            is_guarded: password.hash().is_some(),
            password,
            version: None,
            logged_version: None,
            confirmed_version: None,
            currency: Currency::new(now),
            has_provisional: false,
            waiting: BTreeMap::new(),
            confirming: BTreeMap::new(),
            outdated: BTreeSet::new(),
            strangers: BTreeMap::new(),
            peer_versions: BTreeMap::new(),
            peers_with_password: BTreeSet::new(),
            unconfirmed: BTreeMap::new(),
            is_protected: false,
            backoff: Backoff::default(),
            delayed: BTreeSet::new(),
            log: AclLog::default(),
            secrets: Entropy::new(info.secret),
        }
    }

    pub(crate) fn version(&self) -> Option<u64> {
        self.version
    }

    /// The version of the users by which admitted clients may go on; none if there are no such users.
    pub(crate) fn usable_version(&self) -> Option<u64> {
        self.version.filter(|_| self.confirmed_version.is_some() && !self.is_outdated())
    }

    /// The same for reads on I/O threads, which wait during a doubt as other commands do.
    pub(crate) fn version_for_threads(&self, now: Time) -> Option<u64> {
        self.usable_version().filter(|_| !self.is_guarded || self.currency.is_current(now))
    }

    pub(crate) fn user(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.users.get(name)
    }

    /// The user that clients are before they authenticate.
    pub(crate) fn default_user(&self) -> &Arc<User> {
        &self.default
    }

    /// How many databases the cluster has. The number arrives with the users, so it is as current as they are: CONFIG SET waits until the
    /// nodes have it, and a node that starts lets clients wait until a leader has confirmed it.
    pub(crate) fn databases(&self) -> DatabaseCount {
        self.default.database_count()
    }

    /// The password in this node's settings.
    pub(crate) fn initial_password(&self) -> Option<PasswordHash> {
        self.password.hash()
    }

    /// Whether this node or a connected one has a password in its settings, and would store it again if `default` were open.
    pub(crate) fn is_password_configured(&self) -> bool {
        self.password.hash().is_some() || !self.peers_with_password.is_empty()
    }

    /// The node's file has a new password, which counts here at once. Clients that are logged in stay.
    pub(crate) fn set_password(&mut self, password: &[u8]) {
        self.default = self.password.replace(password, self.databases());
        self.users.insert(self.default.clone());
    }

    /// This node's password, if the latest users lack it and must get it.
    pub(crate) fn password_to_store(&self, now: Time) -> Option<PasswordHash> {
        self.password.due().filter(|_| !self.is_in_doubt(now))
    }

    /// Whether a session's unanswered commands must be admitted again before they are sent.
    #[inline]
    pub(crate) fn must_readmit(&self, id: SessionId) -> bool {
        !self.outdated.is_empty() && self.outdated.contains(&id)
    }

    /// A session has no unanswered commands left that were admitted by older users.
    pub(crate) fn end_readmission(&mut self, id: SessionId) {
        self.outdated.remove(&id);
    }

    /// The same for all sessions that are owed no reply.
    pub(crate) fn end_readmissions(&mut self, sessions: &Sessions) {
        self.outdated.retain(|id| sessions.get(*id).is_some_and(|session| session.replies_owed() > 0));
    }

    /// Puts the node's users in force. Returns the sessions to close at once: their user is gone, or has lost the right to
    /// their subscriptions, or they have come in by a password that was already replaced.
    pub(crate) fn load(
        &mut self,
        env: Env<'_>,
        settings: &Settings,
        sessions: &mut Sessions,
        pubsub: &PubSub,
    ) -> Vec<SessionId> {
        self.version = env.node.user_changes();
        if self.version < self.logged_version {
            return Vec::new();
        }
        self.take_users(&env.node.shared(), settings);
        let mut expelled = Vec::new();
        for session in sessions.iter_mut() {
            if session.login.is_provisional {
                self.judge_again(env.now.mono, session);
                continue;
            }
            let is_denied = !session.is_authenticated() && self.denies(&session.client.address, settings);
            if is_denied || self.has_slipped_in(session, settings) {
                expelled.push(session.id());
                continue;
            }
            let default = &self.default;
            let may_stay = self.users.get(session.user().name()).is_some_and(|user| {
                if Arc::ptr_eq(user, session.user()) {
                    return true;
                }
                if session.replies_owed() > 0 && !user.is_unrestricted() {
                    self.outdated.insert(session.id());
                }
                session.set_user(user, session.is_authenticated() || Arc::ptr_eq(user, default) && default.is_open());
                pubsub
                    .topics_of(session.id())
                    .all(|topic| user.may_listen(&topic.name, topic.kind == TopicKind::Pattern))
            });
            match may_stay {
                true => {}
                // It gets the reply to this very change first.
                false if session.changes_users() => session.close_after_request(),
                false => expelled.push(session.id()),
            }
        }
        expelled
    }

    fn take_users(&mut self, shared: &Shared, settings: &Settings) {
        self.users = Users::clone(&shared.users);
        self.default = self.password.apply_to(self.users.get(b"default").cloned(), shared);
        self.users.insert(self.default.clone());
        self.is_guarded =
            !self.default.is_open() || !self.default.is_unrestricted() || self.users.iter().nth(1).is_some();
        self.is_protected = self.default.is_open() && shared.protected_mode.unwrap_or(settings.info().protected_mode);
    }

    /// Finds out whether the users are the latest. When a doubt ends, returns the sessions that protected mode keeps out.
    pub(crate) fn review(
        &mut self,
        env: Env<'_>,
        settings: &Settings,
        sessions: &mut Sessions,
        out: &mut Outbox,
    ) -> Option<Vec<SessionId>> {
        self.currency.review(env, self.version?, out);
        if !self.currency.is_current(env.now.mono) {
            return None;
        }
        let is_first = std::mem::replace(&mut self.confirmed_version, self.version).is_none();
        let must_settle = self.has_provisional || self.logged_version.is_some();
        let denied = must_settle.then(|| self.settle(env, settings, sessions));
        if let Some(digest) = self.password.take_stored() {
            out.push(Output::PasswordStored(digest));
        }
        if is_first && self.default.is_on() && self.password.hash().is_some_and(|own| !self.default.accepts_hash(own)) {
            tracing::warn!("the password in this node's settings has no effect: the cluster has replaced it");
        }
        denied
    }

    /// Whether protected mode keeps a client out.
    pub(crate) fn denies(&self, address: &ClientAddress, settings: &Settings) -> bool {
        self.is_protected && address.socket().is_none() && !settings.trusts(&address.remote, &address.local)
    }

    /// Checks that a client is logged in, if the command needs it. True if its rights must be checked too.
    pub(crate) fn admit(&self, session: &Session, spec: &CommandSpec) -> OrError<bool> {
        let is_public = spec.flags.has(CommandFlags::NO_AUTH);
        if !session.is_authenticated() {
            return if is_public { Ok(false) } else { fail(NO_AUTH) };
        }
        // EXEC checks the commands of a transaction, by users that are confirmed.
        let is_checked_later = session.login.is_provisional && session.transaction.is_open();
        Ok(!session.user().is_unrestricted() && !is_checked_later)
    }

    /// Until when a request with a password waits, because of wrong ones from the same address. It waits once.
    pub(crate) fn delay(&mut self, now: Time, session: &Session) -> Option<Time> {
        let pause = self.backoff.pause(now, &session.client.address.remote);
        if self.delayed.remove(&session.id()) || pause.is_zero() {
            return None;
        }
        self.delayed.insert(session.id());
        Some(now + pause)
    }

    /// Makes a session this user. False if name or password is wrong.
    ///
    /// # Errors
    ///
    /// The users are in doubt, so the password can be neither accepted nor refused.
    pub(crate) fn log_in(&mut self, now: Time, session: &mut Session, name: &[u8], password: &[u8]) -> OrError<bool> {
        if self.is_in_doubt(now) {
            self.log_in_provisionally(now, session, name, password);
            return fail(CANNOT_LOG_IN);
        }
        let Some(user) = self.verify(now, &session.client.address.remote, name, password) else { return Ok(false) };
        session.set_user(&user, true);
        let credentials = Some((user.name().clone(), PasswordHash::of(password)));
        // The request has waited for a confirmation of the users.
        session.login = Login { at: self.currency.certain_at(), credentials, is_provisional: false };
        Ok(true)
    }

    /// The user, if this is its password. A wrong one counts against the address.
    fn verify(&mut self, now: Time, address: &str, name: &[u8], password: &[u8]) -> Option<Arc<User>> {
        let user = self.users.get(name).filter(|user| user.accepts(password)).cloned();
        if user.is_none() {
            self.backoff.note(now, address);
        }
        user
    }

    pub(crate) fn log_in_to_console(&mut self, now: Time, attempt: &Attempt) -> LogIn {
        if self.is_in_doubt(now) {
            return LogIn::TooEarly;
        }
        let pause = self.backoff.pause(now, &attempt.address);
        if !attempt.has_waited && !pause.is_zero() {
            return LogIn::Wait(pause);
        }
        let user = self.verify(now, &attempt.address, &attempt.name, &attempt.password);
        let event = if user.is_some() { "login" } else { "login refused" };
        let name = String::from_utf8_lossy(&attempt.name);
        tracing::info!(target: "audit", event, client = attempt.address.as_str(), user = &*name, what = "web console");
        user.map_or(LogIn::Refused, |user| LogIn::Granted(user.into()))
    }

    /// Records a refusal for ACL LOG and the audit log. `line` is the client's line of CLIENT LIST.
    pub(crate) fn log_refusal(&mut self, now: Now, session: &Session, line: &str, refusal: Refusal, config: &Config) {
        let (Refusal { reason, context, object, user }, text) = (&refusal, String::from_utf8_lossy);
        match *reason {
            "auth" | "tls-cert" => audit(session, "login refused", || format!("as {}", text(user))),
            _ => audit(session, "refused", || format!("{reason} {} ({context})", text(object))),
        }
        self.log.note(now.wall_ms(), refusal, line.trim_end().to_owned(), config.acl_log_len_max);
    }

    /// ACL, except for the subcommands that change users.
    pub(crate) fn command(&mut self, now: Now, session: &Session, command: CommandId, args: &[Bytes]) -> Reply {
        let users = &self.users;
        match command {
            CommandId::AclWhoAmI => Reply::Bulk(session.user().name().clone()),
            CommandId::AclUsers => users.names(),
            CommandId::AclList => users.list(),
            CommandId::AclGetUser => users.get(&args[2]).map_or(Reply::Null, |user| user.describe()),
            CommandId::AclCat if args.len() > 3 => wrong_subcommand(args),
            CommandId::AclCat => categories(args.get(2)),
            CommandId::AclDryRun => {
                dry_run(&args[2], users.get(&args[2]).map(|user| &**user), &args[3..], session.client.db)
            }
            CommandId::AclGenPass if args.len() > 3 => wrong_subcommand(args),
            CommandId::AclGenPass => dstore_acl::password(args.get(2), || self.secrets.nonce()),
            CommandId::AclLog => self.log.answer(now.wall_ms(), args),
            // The cluster keeps its users, and every node has them.
            CommandId::AclSave => Reply::OK,
            CommandId::AclLoad => Reply::error(NO_ACL_FILE),
            _ => help(CommandId::Acl),
        }
    }

    /// Keeps the reply to a session's change of users until this version is in force.
    pub(crate) fn hold_reply(&mut self, id: SessionId, reply: Reply, version: u64) {
        self.unconfirmed.insert(id, (reply, version));
    }

    pub(crate) fn take_reply(&mut self, id: SessionId) -> Option<Reply> {
        self.unconfirmed.remove(&id).map(|(reply, _)| reply)
    }

    /// Whether this node and all connected ones have this version.
    pub(crate) fn is_in_force(&self, version: u64) -> bool {
        self.version.unwrap_or(0) >= version && self.peer_versions.values().all(|theirs| *theirs >= version)
    }

    /// The sessions whose change is in force.
    pub(crate) fn confirmed(&self) -> Vec<SessionId> {
        if self.unconfirmed.is_empty() {
            return Vec::new();
        }
        self.unconfirmed.iter().filter(|(_, (_, version))| self.is_in_force(*version)).map(|(id, _)| *id).collect()
    }

    /// The connection to a node is up or down.
    pub(crate) fn handle_link(&mut self, now: Time, node: NodeId, is_up: bool, out: &mut Outbox) {
        self.peer_versions.remove(&node);
        self.peers_with_password.remove(&node);
        if is_up {
            self.peer_versions.insert(node, 0);
            self.send_version(node, out);
        } else {
            self.currency.handle_link_down(now, node);
        }
    }

    pub(crate) fn send_version(&self, node: NodeId, out: &mut Outbox) {
        let (user_changes, has_password) = (self.version.unwrap_or(0), self.password.hash().is_some());
        out.send(node, HEARD.number, &Heard { user_changes, has_password, ..Heard::default() });
    }

    pub(crate) fn handle_heard(&mut self, now: Time, node: NodeId, heard: &Heard) {
        let version = heard.user_changes;
        self.peers_with_password.extend(heard.has_password.then_some(node));
        self.peer_versions.entry(node).and_modify(|known| *known = version.max(*known));
        if self.version.is_some_and(|own| own < version) {
            self.currency.handle_rumor(now, version);
        }
    }

    /// Whether this call asks a leader about the users.
    pub(crate) fn awaits(&self, token: u64) -> bool {
        self.currency.awaits(token)
    }

    /// That call has ended.
    pub(crate) fn handle_reply(&mut self, result: Result<Bytes, Status>) {
        self.currency.handle_reply(result);
    }

    #[cfg(feature = "planted")]
    pub(crate) fn plant(&mut self, bug: dstore_wire::Planted) {
        self.currency.planted = Some(bug);
    }

    /// A session is gone.
    pub(crate) fn remove(&mut self, id: SessionId) {
        self.unconfirmed.remove(&id);
        self.delayed.remove(&id);
        self.waiting.remove(&id);
        self.confirming.remove(&id);
        self.outdated.remove(&id);
        self.strangers.remove(&id);
    }
}

/// Whether a command contains a password.
pub(crate) fn brings_password(command: CommandId, args: &[Bytes]) -> bool {
    match command {
        CommandId::Auth => true,
        CommandId::Hello => args.iter().skip(2).any(|arg| arg.eq_ignore_ascii_case(b"AUTH")),
        _ => false,
    }
}

/// Whether a client gives a password and may be guessing it. One that may do everything can change passwords, and need
/// not guess them.
pub(crate) fn may_be_guessing(session: &Session, command: CommandId, args: &[Bytes]) -> bool {
    brings_password(command, args) && !(session.is_authenticated() && session.user().is_unrestricted())
}

/// The user whose rights a range must check: for the commands of a script, or for the documents of a search.
pub(crate) fn restricted_user(session: &Session, spec: &CommandSpec) -> Option<Bytes> {
    let is_checked = || spec.group == Group::Scripting || spec.finds_keys();
    (!session.user().is_unrestricted() && is_checked()).then(|| session.user().name().clone())
}
