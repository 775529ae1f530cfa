//! CLIENT TRACKING: invalidation messages for clients that cache keys.
//!
//! ```text
//!  GET k ──> the range          every node applies every change ──> who has k here? ──> its client: k is not valid any more
//!    └── this node notes: the client may keep k ─────────────────────────^
//! ```
//!
//! Invariant: a client is told of every change after the value that it was sent. So a key is recorded before it is
//! read, and an invalidation is queued behind the replies still owed, since one of them may hold an older value. A
//! client that is blocked gets it at once, and again behind the replies if they may hold values. When this node may
//! have missed changes, all caches are invalidated.

mod keys;
mod moves;
mod options;
mod redirects;
mod scripts;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_kv::Limits;
use dstore_raft::NodeId;
use dstore_resp::{CommandFlags, Group, ProtocolVersion, Reply};
use dstore_rpc::Status;
use dstore_storage::layout::key;
use dstore_wire::channels::Redirected;
use dstore_wire::{Command, Done, Item, Origin, PerSession, SessionId, Touched, Tracks, planted};

use self::keys::TrackedKeys;
use self::moves::BlockedMoves;
use self::options::Options;
pub(crate) use self::options::{check_prefix_count, redirect_of};
use self::redirects::{Delivery, Redirects};
use self::scripts::{Reads, RunningScripts};
use crate::output::{Outbox, Output};
use crate::pubsub::{PubSub, Topic, TopicKind};
use crate::reply::{OrError, either, error_text, fail};
use crate::session::{Invalidation, Session, Sessions};
use crate::settings::Settings;

/// The channel for invalidations to RESP2 clients.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// Invalidations, each with the client that must get it.
pub(crate) type Invalidations = Vec<(SessionId, Invalidation)>;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Tracking {
    clients: PerSession<Options>,
    keys: TrackedKeys,
    scripts: RunningScripts,
    prefixes: BTreeMap<Bytes, BTreeSet<SessionId>>,
    redirects: Redirects,
    pub(crate) moves: BlockedMoves,
    #[cfg(feature = "planted")]
    pub(crate) planted: Option<dstore_wire::Planted>,
}

/// Refuses long prefixes among the arguments of CLIENT TRACKING.
pub(crate) fn check_prefixes(args: &[Bytes], limits: &Limits) -> OrError<()> {
    if args.iter().any(|arg| arg.len() > limits.pattern_bytes_max) {
        return fail(format!("ERR a prefix is longer than {} bytes", limits.pattern_bytes_max));
    }
    Ok(())
}

impl Tracking {
    pub(crate) fn of_node(node: NodeId) -> Tracking {
        Tracking { redirects: Redirects::of_node(node), ..Tracking::default() }
    }

    /// CLIENT TRACKING ON|OFF [options]. `elsewhere` is the target of a REDIRECT that another node has found, and that node.
    pub(crate) fn switch(
        &mut self,
        id: SessionId,
        args: &[Bytes],
        elsewhere: Option<(i64, NodeId)>,
        sessions: &Sessions,
        limits: &Limits,
        out: &mut Outbox,
    ) -> OrError {
        if !either(&args[0], "on", "off")? {
            self.remove(id, out);
            return Ok(Reply::OK);
        }
        check_prefixes(args, limits)?;
        let node_of = |client| elsewhere.filter(|(found, _)| *found == client).map(|(_, node)| node);
        let exists = |client| node_of(client).is_some() || sessions.find(client).is_some();
        let mut options = Options::parse(&args[1..], self.clients.get(id), exists)?;
        options.redirect_node = options.redirect.and_then(node_of);
        for prefix in options.prefixes.iter().flatten() {
            self.prefixes.entry(prefix.clone()).or_default().insert(id);
        }
        *self.clients.get_or_default(id) = options;
        out.push(Output::ReportChanges(true));
        Ok(Reply::OK)
    }

    /// CLIENT CACHING YES|NO
    pub(crate) fn set_caching(&mut self, id: SessionId, word: &[u8]) -> OrError {
        let Some(options) = self.clients.get_mut(id) else {
            return fail(
                "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode \
                 enabled",
            );
        };
        let caches = either(word, "yes", "no")?;
        let (is_valid, word, mode) =
            if caches { (options.opt_in, "YES", "OPTIN") } else { (options.opt_out, "NO", "OPTOUT") };
        if !is_valid {
            return fail(format!("ERR CLIENT CACHING {word} is only valid when tracking is enabled in {mode} mode."));
        }
        options.caching = Some(caches);
        Ok(Reply::OK)
    }

    /// CLIENT TRACKINGINFO
    pub(crate) fn info(&self, id: SessionId) -> Reply {
        let (name, options) = (Reply::bulk_static, self.clients.get(id));
        let prefixes = options.and_then(|options| options.prefixes.clone()).unwrap_or_default();
        Reply::Map(vec![
            (name("flags"), Reply::Set(options.map_or_else(|| vec![name("off")], Options::flags))),
            (name("redirect"), Reply::Integer(self.redirect(id))),
            (name("prefixes"), Reply::Array(prefixes.into_iter().map(Reply::Bulk).collect())),
        ])
    }

    /// Ends tracking for a client that turned it off or disconnected.
    pub(crate) fn remove(&mut self, id: SessionId, out: &mut Outbox) {
        if self.clients.remove(id).is_none() {
            return;
        }
        self.scripts.remove(id);
        self.prefixes.retain(|_, clients| !(clients.remove(&id) && clients.is_empty()));
        if self.clients.is_empty() {
            // Keys of clients that are gone stay until they change or no client tracks any more.
            self.keys.clear();
            out.push(Output::ReportChanges(false));
        }
    }

    /// Whether a client may cache what its next request reads.
    pub(crate) fn caches_next(&self, id: SessionId) -> bool {
        self.clients.get(id).is_some_and(|it| it.prefixes.is_none() && it.caching.unwrap_or(!it.opt_in))
    }

    /// Records the keys that a client's request reads, if it may cache them.
    pub(crate) fn note_reads(&mut self, id: SessionId, commands: &[Command], limits: &Limits) {
        let caches = self.caches_next(id);
        self.clients.get_mut(id).into_iter().for_each(|options| options.caching = None);
        if !caches {
            return;
        }
        if has_tracked_script(commands) {
            self.scripts.begin(id);
        }
        for Command { spec, args, .. } in commands {
            if spec.flags.has(CommandFlags::READONLY) && spec.group != Group::Scripting {
                // A key with a longer name cannot exist.
                spec.keys(args)
                    .filter(|name| name.len() <= limits.key_bytes_max)
                    .for_each(|name| _ = self.keys.note(name, id));
            }
        }
    }

    /// Keeps what a client's scripts have read for [`Tracking::scripts_ended`].
    pub(crate) fn report_reads(&mut self, id: SessionId, reads: Reads) {
        self.scripts.report(id, reads);
    }

    /// Records the keys that the scripts of a batch have read, before their replies are sent. Returns those that are outdated already.
    pub(crate) fn scripts_ended(
        &mut self,
        id: SessionId,
        origin: Origin,
        items: &[Item],
        done: &[Done],
    ) -> Invalidations {
        let mut tracked = items.iter().zip(done).filter(|(item, _)| has_tracked_script(item.work.commands()));
        let Some((after, names)) = self.scripts.end(id, tracked.clone().count()) else {
            let has_values = tracked.any(|(_, done)| match done {
                Done::Reply(reply) => error_text(reply).is_none(),
                done => *done != Done::Block(None),
            });
            return Vec::from_iter(has_values.then_some((id, Invalidation::All)));
        };
        let ignored = self.clients.get(id).filter(|options| options.no_loop).and(Some(origin));
        let (outdated, current): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| self.scripts.has_changed(name, after, ignored));
        current.iter().for_each(|name| _ = self.keys.note(name, id));
        outdated.into_iter().map(|name| (id, Invalidation::Keys(vec![name]))).collect()
    }

    /// Drops a key if all of them take too much memory; its clients are told that it has changed. Call it when the
    /// requests that read these keys have their slots, so that the invalidations follow their replies.
    pub(crate) fn evict(&mut self, settings: &Settings) -> Option<Invalidations> {
        let keys_max = usize::try_from(settings.config().tracked_keys_max).ok().filter(|limit| *limit > 0);
        let (name, clients) =
            self.keys.take_surplus(keys_max.unwrap_or(usize::MAX), settings.limits().tracked_bytes_max)?;
        Some(clients.into_iter().map(|id| (id, Invalidation::Keys(vec![name.clone()]))).collect())
    }

    /// Handles changed keys, in any database. `origin` gives the id of a session towards ranges.
    pub(crate) fn keys_changed(
        &mut self,
        touched: &Touched,
        sessions: &Sessions,
        origin: impl Fn(SessionId) -> Origin,
    ) -> Invalidations {
        let mut all = Vec::new();
        if self.clients.is_empty() || planted!(self, KeepCopies) {
            return all;
        }
        if touched.all {
            return self.invalidate_all();
        }
        let (mut names, mut in_order) = (BTreeMap::<Bytes, Option<Origin>>::new(), Vec::new());
        for (data_key, writer) in &touched.keys {
            let Ok(name) = key::decode(data_key) else { continue };
            let (db, name) = (name.db, Bytes::from(name.key));
            self.scripts.note_change(&name, *writer);
            let known = names.entry(name.clone()).or_insert(*writer);
            *known = known.filter(|_| known == writer);
            in_order.push((name, db));
        }
        let ignores = |id, writer| writer == Some(origin(id)) && self.clients.get(id).is_some_and(|it| it.no_loop);
        for (name, _) in &in_order {
            for id in self.keys.take(name) {
                if self.is_broadcast(id) {
                    // A client that has gone over to prefixes is told of those alone.
                } else if ignores(id, names[name]) {
                    // It may have read the key again behind its write.
                    self.keys.note(name, id);
                } else {
                    all.push((id, Invalidation::Keys(vec![name.clone()])));
                }
            }
        }
        // As in Redis, one message for all keys with a prefix that changed together.
        let mut sorted = if self.prefixes.is_empty() { Vec::new() } else { in_order };
        sorted.sort_unstable();
        for (prefix, clients) in &self.prefixes {
            let from = &sorted[sorted.partition_point(|(name, _)| name < prefix)..];
            let changed = &from[..from.partition_point(|(name, _)| name.starts_with(prefix))];
            for (id, user) in clients.iter().filter_map(|id| Some((*id, sessions.get(*id)?.user()))) {
                let known = changed.iter().filter(|(name, db)| user.may_know_key(Some(*db), name));
                let mut wanted =
                    Vec::from_iter(known.map(|(name, _)| name).filter(|name| !ignores(id, names[*name])).cloned());
                wanted.dedup();
                all.extend((!wanted.is_empty()).then(|| (id, Invalidation::Prefixed(prefix.clone(), wanted))));
            }
        }
        all
    }

    /// Invalidates everything: changes may have been missed, or all keys were deleted.
    fn invalidate_all(&mut self) -> Invalidations {
        self.keys.clear();
        self.clients.ids().map(|id| (id, Invalidation::All)).collect()
    }

    /// Sends an invalidation to a client, or to the one that it redirects to.
    pub(crate) fn send(
        &mut self,
        id: SessionId,
        mut keys: Invalidation,
        sessions: &Sessions,
        pubsub: &PubSub,
        out: &mut Outbox,
    ) {
        let is_open = |session: &&Session| !session.is_closing();
        let Some((mut target, options)) = sessions.get(id).filter(is_open).zip(self.clients.get_mut(id)) else {
            return;
        };
        if let Invalidation::Prefixed(_, names) = &mut keys {
            // The user may have changed while the invalidation waited behind a reply.
            names.retain(|name| target.user().may_know_key(None, name));
            names.sort_unstable();
            names.dedup();
            if names.is_empty() {
                return;
            }
        }
        let word = Reply::bulk_static;
        if let Some(client) = options.redirect {
            if let Some(node) = options.redirect_node {
                return self.redirects.send(node, client, keys, out);
            }
            let Some(other) = sessions.find(client).filter(is_open) else {
                if !std::mem::replace(&mut options.is_broken, true) && target.client.resp == ProtocolVersion::Resp3 {
                    target.push(Reply::Push(vec![word("tracking-redir-broken"), Reply::Integer(client)]), out);
                }
                return;
            };
            target = other;
        }
        if options.redirect.is_some() || target.client.resp == ProtocolVersion::Resp3 {
            push(target, keys, pubsub, out);
        }
    }

    /// Passes on the invalidations of another node. Returns the targets that are connected.
    pub(crate) fn receive(
        &mut self,
        node: NodeId,
        redirected: Vec<Redirected>,
        sessions: &Sessions,
        pubsub: &PubSub,
        out: &mut Outbox,
    ) -> Vec<i64> {
        let mut found = BTreeSet::new();
        for Redirected { client, keys, all } in redirected {
            let begins = keys.is_empty() && !all;
            if begins && let Some(target) = sessions.find(client) {
                self.redirects.add_listener(target.id(), node);
            }
            let target = self.redirects.listener(client, node).and_then(|id| sessions.get(id));
            let Some(target) = target.filter(|target| !target.is_closing()) else { continue };
            found.insert(client);
            if !begins {
                push(target, if all { Invalidation::All } else { Invalidation::Keys(keys) }, pubsub, out);
            }
        }
        found.into_iter().collect()
    }

    /// Whether this call carries invalidations to another node.
    pub(crate) fn awaits(&self, token: u64) -> bool {
        self.redirects.node_of(token).is_some()
    }

    /// Such a call has ended. Returns the sessions to close, as [`Tracking::lose_node`] does.
    pub(crate) fn handle_reply(
        &mut self,
        token: u64,
        result: Result<Bytes, Status>,
        sessions: &Sessions,
        pubsub: &PubSub,
        out: &mut Outbox,
    ) -> Vec<SessionId> {
        match self.redirects.handle_reply(token, result, out) {
            Some(Delivery::Failed { node }) => return self.lose_node(node, sessions, pubsub, out),
            Some(Delivery::Done { node, gone }) if !gone.is_empty() => {
                for id in self.end_redirects(node, |client| gone.contains(&client)) {
                    // The target is found nowhere now, so the client is told that its redirection is broken.
                    self.send(id, Invalidation::All, sessions, pubsub, out);
                }
            }
            Some(Delivery::Done { .. }) | None => {}
        }
        Vec::new()
    }

    /// Invalidations from and to a node may be lost. Returns the sessions that redirect to it: they must close, or their clients
    /// would go on caching.
    pub(crate) fn lose_node(
        &mut self,
        node: NodeId,
        sessions: &Sessions,
        pubsub: &PubSub,
        out: &mut Outbox,
    ) -> Vec<SessionId> {
        for listener in self.redirects.lose(node).into_iter().filter_map(|id| sessions.get(id)) {
            push(listener, Invalidation::All, pubsub, out);
        }
        self.end_redirects(node, |_| true)
    }

    /// Ends the redirections to some clients of a node. Returns the sessions that had them.
    fn end_redirects(&mut self, node: NodeId, is_meant: impl Fn(i64) -> bool) -> Vec<SessionId> {
        let mut ended = Vec::new();
        for (id, options) in self.clients.iter_mut() {
            if options.redirect_node == Some(node) && options.redirect.is_some_and(&is_meant) {
                options.redirect_node = None;
                ended.push(id);
            }
        }
        ended
    }

    /// A session is gone that other nodes may redirect to.
    pub(crate) fn remove_listener(&mut self, id: SessionId) {
        self.redirects.remove_listener(id);
    }

    pub(crate) fn prefix_count(&self, id: SessionId) -> usize {
        self.clients.get(id).and_then(|options| options.prefixes.as_ref()).map_or(0, Vec::len)
    }

    pub(crate) fn is_on(&self, id: SessionId) -> bool {
        self.clients.get(id).is_some()
    }

    #[inline]
    pub(crate) fn tracks(&self, id: SessionId) -> Tracks {
        self.clients
            .get(id)
            .map_or(Tracks::Nothing, |it| if it.no_loop { Tracks::WritesOfOthers } else { Tracks::AllWrites })
    }

    pub(crate) fn is_broadcast(&self, id: SessionId) -> bool {
        self.clients.get(id).is_some_and(|options| options.prefixes.is_some())
    }

    /// CLIENT GETREDIR
    pub(crate) fn redirect(&self, id: SessionId) -> i64 {
        self.clients.get(id).map_or(-1, |options| options.redirect.unwrap_or(0))
    }

    pub(crate) fn memory_bytes(&self, id: SessionId) -> usize {
        self.clients.get(id).map_or(0, Options::bytes)
    }

    /// The number of clients, keys, copies of keys, and prefixes.
    pub(crate) fn counts(&self) -> [usize; 4] {
        let [keys, copies] = self.keys.counts();
        [self.clients.ids().count(), keys, copies, self.prefixes.len()]
    }
}

/// Sends an invalidation to the connection that listens for it.
fn push(target: &Session, keys: Invalidation, pubsub: &PubSub, out: &mut Outbox) {
    let word = Reply::bulk_static;
    let keys = match keys {
        Invalidation::Keys(names) | Invalidation::Prefixed(_, names) => {
            Reply::Array(names.into_iter().map(Reply::Bulk).collect())
        }
        Invalidation::All => Reply::Null,
    };
    let channel = Topic { kind: TopicKind::Channel, name: Bytes::from_static(CHANNEL) };
    if target.client.resp == ProtocolVersion::Resp3 {
        target.push(Reply::Push(vec![word("invalidate"), keys]), out);
    } else if pubsub.has_topic(target.id(), &channel) {
        // RESP2 has no other push messages.
        target.push(Reply::Push(vec![word("message"), Reply::Bulk(channel.name), keys]), out);
    }
}

fn has_tracked_script(commands: &[Command]) -> bool {
    commands.iter().filter_map(|command| command.caller.as_ref()).any(|caller| caller.options().tracks_reads)
}
