//! Passes each command that needs no data to the part or function that answers it, alone or inside EXEC.

use std::num::NonZeroU32;

use bytes::Bytes;
use dstore_raft::{NodeId, Time};
use dstore_resp::{CommandId, Reply, answer_command, help, resolve, wrong_subcommand};
use dstore_rpc::Status;
use dstore_storage::RangeId;
use dstore_wire::channels::{ACK_TIMEOUT, CLIENTS, ClientsAsked, ClientsTold, UsersTold};
use dstore_wire::{Command, SessionId, Work, publishes};
use prost::Message as _;

use super::Gateway;
use super::exec_limits::{LARGE_CURSOR, NO_DEBUG, REPORT_BYTES_MAX, is_report};
use super::once::attach_receipt;
use crate::auth::{USERS_QUESTION, audit, restricted_user, text_of, user_change};
use crate::commands::client_query::{ANSWER_WITHIN, is_for_all_nodes};
use crate::commands::server::BackupAnswer;
use crate::commands::topology::Topology;
use crate::commands::{client, cluster, config, connection, discovery, operator, script_kill, server, sharding};
use crate::env::{ClientStats, Env};
use crate::fences::leader_publishes_for;
use crate::hot_keys;
use crate::output::{OperatorRequest, Output};
use crate::pubsub::Topic;
use crate::reply::{OrError, database, either, fail, joined};
use crate::session::{Blocked, Expects, Library, Session, Step, Wait};

/// Maximum size of all replies that the gateway makes for one transaction. They can grow after EXEC has measured them. Beyond this size
/// the transaction still runs, and its client is disconnected, as at Redis's limit for a client's output.
const BYTES_HERE_MAX: usize = 8 * REPORT_BYTES_MAX;

impl Gateway {
    /// Runs a command that no range evaluates, outside of a transaction.
    pub(super) fn run_local(&mut self, env: Env<'_>, id: SessionId, mut command: Command) {
        let (spec, command) = (command.spec, &mut command);
        // Monitors see EXEC after its commands. RESET is shown only to the remaining monitors.
        let is_shown_last = matches!(spec.id, CommandId::Exec | CommandId::Reset);
        if !is_shown_last {
            self.show(env.now, id, command);
        }
        // EXEC and WATCH are recorded when a range answers them.
        let is_recorded = !matches!(spec.id, CommandId::Exec | CommandId::Watch);
        let from = self.out.end();
        if let Some(reply) = self.run_alone(env, id, command).unwrap_or_else(Some) {
            if is_recorded && let Some(session) = self.sessions.get(id).filter(|session| session.client.is_counted()) {
                self.stats.record_local(env.now, command, &reply, &session.client, self.settings.config());
            }
            let messages = self.out.take_messages(from, id);
            self.answer(id, reply);
            messages.into_iter().for_each(|message| self.out.push(message));
        } else if !is_shown_last {
            return;
        }
        if is_shown_last {
            self.show(env.now, id, command);
        }
        if let Some(session) = self.sessions.get_mut(id) {
            session.end_request(&mut self.out);
        }
    }

    /// The commands that may block their session or need a range. `None`: there is no reply, or it follows.
    /// WATCH takes the arguments with it, since copying a million keys would stall the event loop.
    fn run_alone(&mut self, env: Env<'_>, id: SessionId, command: &mut Command) -> OrError<Option<Reply>> {
        if command.spec.id == CommandId::PSubscribe && self.subscribes_to_sentinel(id, &command.args) {
            return Ok(Some(self.pubsub.subscribe_to_sentinel(id)));
        }
        let (now, name, args, out) = (env.now.mono, command.spec.id, &command.args[..], &mut self.out);
        let Some(session) = self.sessions.get_mut(id) else { return Ok(None) };
        match name {
            CommandId::Exec => return self.exec(env, id),
            CommandId::Watch => {
                let bytes_max = self.settings.limits().multi_bytes_max;
                let transaction = session.transaction.begin_watch(command.db, &args[1..], bytes_max)?;
                let mut keys = std::mem::take(&mut command.args);
                keys.remove(0);
                self.submit(env, id, Work::Watch { db: command.db, keys }, None, Expects::Versions { transaction });
            }
            CommandId::Quit => {
                session.drop_backlog();
                self.answer(id, Reply::OK);
                self.hang_up(id);
            }
            CommandId::ClientReply => return session.set_reply_mode(&args[2]),
            CommandId::KvOrder => {
                self.dispatcher.sender.set_per_key_ordering(id, Some(either(&args[1], "KEY", "ALL")?));
                return Ok(Some(Reply::OK));
            }
            CommandId::Wait | CommandId::WaitAof => {
                return Ok(self.poll_wait(env, id, Wait::parse(now, name, args)?.into()));
            }
            CommandId::FtCursor => return self.run_cursor_command(env, id, command),
            CommandId::ConfigSet => return self.set_config(env, id, args, false),
            _ if is_for_all_nodes(name) || script_kill::is_kill(name) => {
                let here = self.query_clients(env, Some(id), name, args)?;
                match self.queries.start(id, command, here, self.pubsub.linked_nodes(), &mut self.out) {
                    None => self.sessions.block(id, Blocked::ClientQuery, now + ANSWER_WITHIN),
                    reply => return Ok(reply),
                }
            }
            CommandId::Subscribe | CommandId::PSubscribe | CommandId::SSubscribe => {
                self.pubsub.subscribe(id, name, &args[1..], &self.settings.limits().commands)?;
                self.sessions.block(id, Blocked::Subscribing, now + ACK_TIMEOUT);
            }
            CommandId::Unsubscribe | CommandId::PUnsubscribe | CommandId::SUnsubscribe => {
                self.pubsub.unsubscribe(id, name, &args[1..]).into_iter().for_each(|reply| session.push(reply, out))
            }
            CommandId::KvBackup => match server::back_up(session, command, self.dispatcher.ranges(), out)? {
                BackupAnswer::Here(reply) => return Ok(Some(reply)),
                BackupAnswer::Node => self.sessions.block(id, Blocked::Backup, Time::FAR_FUTURE),
                BackupAnswer::System => self.sessions.block(id, Blocked::Operator(None), Time::FAR_FUTURE),
                BackupAnswer::Coordinator => self.submit(env, id, Work::One(command.clone()), None, Expects::Reply),
            },
            CommandId::BgSave => self.request_backup(env, id, args)?,
            CommandId::Sync => self.request_rdb(id)?,
            CommandId::KvSharding | CommandId::KvCluster => self.submit_operator_request(id, command)?,
            CommandId::Debug => self.sessions.block(id, Blocked::Sleep, now + server::debug_sleep(args)?),
            CommandId::Shutdown => server::shutdown(session, args, out)?,
            _ => match user_change(self.auth.initial_password(), command.spec, args) {
                Some(change) => self.submit(env, id, Work::One(change), None, Expects::Users { what: text_of(args) }),
                None => return self.run_here(env, id, command).map(Some),
            },
        }
        Ok(None)
    }

    /// Passes KV.SHARDING or KV.CLUSTER to the node, and blocks the session until the answer.
    fn submit_operator_request(&mut self, id: SessionId, command: &Command) -> OrError<()> {
        let Some(session) = self.sessions.get_mut(id) else { return Ok(()) };
        let (request, text) = if command.spec.id == CommandId::KvSharding {
            (sharding::parse(session, command)?, Some(text_of(&command.args).into()))
        } else {
            let request = operator::parse(session, command)?;
            operator::audit_once(session, &request);
            (OperatorRequest::Administer(request), None)
        };
        self.out.push(Output::Operator(id, request));
        self.sessions.block(id, Blocked::Operator(text), Time::FAR_FUTURE);
        Ok(())
    }

    /// The commands that are answered at once. Inside EXEC all are: they cannot wait there.
    pub(super) fn run_here(&mut self, env: Env<'_>, id: SessionId, command: &Command) -> OrError {
        let (spec, args) = (command.spec, &command.args[..]);
        let (settings, cut_off) = (&self.settings, self.cut_off());
        let Some(session) = self.sessions.get_mut(id) else { return Ok(Reply::Null) };
        let topology = || Topology::new(env, settings, &self.pubsub, &self.primary, cut_off);
        Ok(match spec.parent.unwrap_or(spec.id) {
            CommandId::Ping => connection::ping(args, self.pubsub.takes_only_messages(session)),
            CommandId::Echo => Reply::Bulk(args[1].clone()),
            CommandId::Select => {
                session.client.db = database(&args[1], self.auth.databases())?;
                Reply::OK
            }
            CommandId::Auth | CommandId::Hello => {
                let is_replica = spec.id == CommandId::Hello && topology().replica_of(&session.client).is_some();
                let zone = settings.info().availability_zone();
                let (reply, refusal) =
                    connection::authenticate(env, session, &mut self.auth, command, is_replica, zone);
                refusal.into_iter().for_each(|refusal| self.log_refusal(env.now, id, refusal));
                reply?
            }
            CommandId::Reset => {
                session.reset(self.auth.default_user());
                self.auth.begin_session(env.now.mono, session);
                self.dispatcher.sender.set_per_key_ordering(id, None);
                self.stop_messages(id);
                Reply::Simple("RESET")
            }
            CommandId::ReplConf => session.client.replica_handshake.configure(args)?,
            CommandId::Multi => session.transaction.begin()?,
            CommandId::KvOnce | CommandId::KvAtomic => Reply::OK,
            CommandId::Discard if !session.transaction.is_open() => return fail("ERR DISCARD without MULTI"),
            // UNWATCH never runs while a MULTI is open.
            CommandId::Discard | CommandId::Unwatch => {
                session.transaction.end();
                Reply::OK
            }
            CommandId::Publish | CommandId::SPublish => self.publish(env.now.mono, id, command)?,
            CommandId::Subscribe | CommandId::PSubscribe => {
                self.pubsub.subscribe(id, spec.id, &args[1..], &settings.limits().commands)?;
                joined(&self.pubsub.confirm(id), session.client.resp)
            }
            CommandId::SSubscribe => return fail("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client"),
            CommandId::Unsubscribe | CommandId::PUnsubscribe | CommandId::SUnsubscribe => {
                joined(&self.pubsub.unsubscribe(id, spec.id, &args[1..]), session.client.resp)
            }
            CommandId::FtCursor => {
                self.cursors.command(env.now.mono, session.user(), None, command)?.ok_or(Reply::error(LARGE_CURSOR))?
            }
            CommandId::PubSub => self.pubsub.command(spec.id, args),
            CommandId::Client if spec.id == CommandId::ClientMaintNotifications => {
                self.maintenance.switch(session, &args[2..])?
            }
            CommandId::HotKeys if spec.id == CommandId::HotKeysHelp => help(CommandId::HotKeys),
            CommandId::HotKeys => self.tell_all_nodes(env, id, command)?,
            CommandId::Client => self.run_client(env, id, command)?,
            CommandId::Config => self.run_config(env, id, command)?,
            CommandId::SlowLog | CommandId::Latency => self.stats.command(spec, args, settings.config()),
            CommandId::CommandLog => self.stats.command_log(spec.id, args),
            CommandId::Acl => self.auth.command(env.now, session, spec.id, args),
            CommandId::Monitor => {
                self.monitors.set(id, true);
                Reply::OK
            }
            _ => return self.run_about_node(env, id, command),
        })
    }

    /// The subcommands of CONFIG.
    fn run_config(&mut self, env: Env<'_>, id: SessionId, command: &Command) -> OrError {
        Ok(match command.spec.id {
            CommandId::ConfigGet => config::get(env, &self.settings, &self.auth, &command.args[2..]),
            CommandId::ConfigSet => self.set_config(env, id, &command.args, true)?.unwrap_or(Reply::OK),
            CommandId::ConfigResetStat => self.stats.reset(&mut self.out),
            CommandId::ConfigRewrite => Reply::error(config::NO_FILE),
            _ => help(CommandId::Config),
        })
    }

    /// Of those, the commands that describe the node and its cluster.
    fn run_about_node(&mut self, env: Env<'_>, id: SessionId, Command { spec, args, .. }: &Command) -> OrError {
        if spec.parent == Some(CommandId::Sentinel) {
            self.publish_topology(env);
        }
        let (settings, ranges) = (&self.settings, self.dispatcher.ranges().ids_in_key_order());
        let Some(session @ Session { client, .. }) = self.sessions.get(id) else { return Ok(Reply::Null) };
        let topology = Topology::new(env, settings, &self.pubsub, &self.primary, self.cut_off());
        Ok(match spec.parent.unwrap_or(spec.id) {
            CommandId::Info | CommandId::Memory => {
                let (replica_of, told) = (topology.replica_of(client), self.leaders.figures().clone());
                let replicas = if replica_of.is_none() { topology.replicas(client, ranges) } else { Vec::new() };
                let (is_cut_off, stats) = (self.is_cut_off(), self.stats.report(self.client_view(), settings, id));
                let stats = ClientStats {
                    hot_key_lines: self.hot_keys.info_lines(),
                    module_lines: connection::module_lines(),
                    ..stats
                };
                let stats = ClientStats { replica_of, is_cut_off, replicas, told, ..stats };
                env.node.describe(env.now, spec.id, args, &stats)
            }
            // It takes a server that answers for a Sentinel, and sends it no data, until INFO says otherwise.
            CommandId::Sentinel if client.library == Library::StackExchange && !session.may_see_info() => {
                return fail("ERR unknown command 'SENTINEL': StackExchange.Redis needs INFO to use a Sentinel");
            }
            CommandId::Cluster | CommandId::ReadOnly | CommandId::ReadWrite | CommandId::Asking
                if env.node.shared().refuses_cluster_commands =>
            {
                return fail(cluster::DISABLED);
            }
            parent @ (CommandId::Cluster | CommandId::Sentinel) => {
                let (roles, me) = (topology.roles(client, ranges), settings.identity());
                if let Some(primary) = roles.usable_primary() {
                    self.hosts.note(client, spec.id, primary, me.node.0);
                }
                if parent == CommandId::Cluster {
                    cluster::answer(&roles, me.cluster.0, client, spec.id, args)?
                } else {
                    discovery::answer(&roles, &mut self.sentinel, spec.id, args)
                }
            }
            CommandId::Role => topology.role(ranges, client),
            CommandId::ReplicaOf | CommandId::SlaveOf => server::replica_of(args)?,
            CommandId::Module if spec.id == CommandId::ModuleList => connection::module_list(),
            CommandId::Module => help(CommandId::Module),
            // Without backups, the last save is now: every acknowledged write is on disk.
            CommandId::LastSave => {
                Reply::Integer((env.node.last_backup_ms().unwrap_or(env.now.wall_ms()) / 1000).cast_signed())
            }
            // The log is truncated all the time.
            CommandId::BgRewriteAof => Reply::Simple("Background append only file rewriting started"),
            // Every node accepts all commands anyway.
            CommandId::ReadOnly | CommandId::ReadWrite | CommandId::Asking => Reply::OK,
            CommandId::Time if client.is_internal => server::time(super::internal::agreed_time(env)),
            CommandId::Time => server::time(env.now),
            CommandId::Lolwut => server::lolwut(args, settings.info().version),
            CommandId::Wait | CommandId::WaitAof => Wait::parse(env.now.mono, spec.id, args)?.reply(env, ranges, 0),
            CommandId::Debug => Reply::error(NO_DEBUG),
            _ => answer_command(spec.id, args)
                .unwrap_or_else(|| Reply::error(format!("ERR {} is not supported", spec.full_name))),
        })
    }

    fn publish(&mut self, now: Time, id: SessionId, Command { spec, args, .. }: &Command) -> OrError {
        if let Some(session) = self.sessions.get_mut(id) {
            session.paths.note_publish();
            self.dispatcher.sender.record_own_publication(now, id);
        }
        let channel = Topic::to_publish(spec.id, &args[1], &args[2], &self.settings.limits().commands)?;
        let receivers = self.pubsub.publish(channel, args[2].clone(), &self.sessions, &mut self.out);
        self.abort_dropped_subscribers();
        Ok(Reply::Integer(receivers.cast_signed()))
    }

    /// CLIENT, without waiting for other nodes.
    fn run_client(&mut self, env @ Env { now, .. }: Env<'_>, id: SessionId, command: &Command) -> OrError {
        let args = &command.args[..];
        match command.spec.id {
            CommandId::ClientInfo => Ok(Reply::Text(self.client_view().describe(now, id, Some(args)).into())),
            name if is_for_all_nodes(name) => self.tell_all_nodes(env, id, command),
            CommandId::ClientTracking => {
                let (elsewhere, limits) = (self.take_redirect(id), &self.settings.limits().commands);
                self.tracking.switch(id, &args[2..], elsewhere, &self.sessions, limits, &mut self.out)
            }
            CommandId::ClientCaching => self.tracking.set_caching(id, &args[2]),
            CommandId::ClientTrackingInfo => Ok(self.tracking.info(id)),
            CommandId::ClientGetRedir => Ok(Reply::Integer(self.tracking.redirect(id))),
            _ => client::command(&mut self.sessions, id, command),
        }
    }

    /// A command about all clients, inside EXEC. It takes effect at all nodes, but its reply covers only this one.
    fn tell_all_nodes(&mut self, env: Env<'_>, id: SessionId, command: &Command) -> OrError {
        let name = command.spec.id;
        let here = self.query_clients(env, Some(id), name, &command.args)?;
        let only_asks = matches!(name, CommandId::ClientList | CommandId::HotKeysGet);
        let others = self.pubsub.linked_nodes().filter(|_| !only_asks);
        Ok(self.queries.start_in_exec(id, command, here, others, &mut self.out))
    }

    /// This node's share of a command about all clients. `asker` is the calling client, if it is connected here.
    fn query_clients(
        &mut self,
        env @ Env { now, .. }: Env<'_>,
        asker: Option<SessionId>,
        name: CommandId,
        args: &[Bytes],
    ) -> OrError<ClientsTold> {
        if script_kill::is_kill(name) {
            return Ok(script_kill::kill(env, &self.dispatcher, name));
        }
        if hot_keys::is_for_all_nodes(name) {
            return self.hot_keys.command(env, name, args, asker.is_some());
        }
        let mut told = ClientsTold::default();
        if name == CommandId::ClientList {
            told.lines = self.client_view().list(now, &self.auth, asker, args)?;
        } else if name == CommandId::ClientPause {
            client::pause(now.mono, &mut self.sessions, args)?;
        } else if name == CommandId::ClientUnpause {
            self.sessions.unpause(now.mono, None);
        } else if name == CommandId::KvPause {
            told.count = self.pause_keys(env, asker, args)?;
        } else if name == CommandId::ClientUnblock && args.len() > 4 {
            return Err(wrong_subcommand(args));
        } else if name == CommandId::ClientUnblock {
            told.count = client::unblock(now.mono, &mut self.sessions, &mut self.dispatcher.sender, &args[2..])?.into();
        } else if name == CommandId::ClientKill {
            for id in self.client_view().to_kill(now, &self.auth, asker, &args[2..])? {
                told.count += 1;
                match self.sessions.get_mut(id) {
                    Some(session) if Some(id) == asker => session.close_after_request(),
                    _ => self.abort([id]),
                }
            }
        }
        Ok(told)
    }

    /// Runs a command about all clients for another node's client, passes on its invalidations, or tells it about users, ranges or hosts.
    ///
    /// # Errors
    ///
    /// The call makes no sense.
    pub fn clients_asked(&mut self, env: Env<'_>, body: Bytes) -> Result<Bytes, Status> {
        let ClientsAsked { args, ranges, host, redirected, from, started_us } = CLIENTS.decode_request(body)?;
        if args == [USERS_QUESTION] {
            let changes = ranges.first().and_then(|range| env.node.vouch_for_users(env.now, RangeId(*range)));
            return Ok(ClientsTold { users: Some(UsersTold { changes }), ..ClientsTold::default() }
                .encode_to_vec()
                .into());
        }
        if args.len() < 2 {
            let ranges = env.node.figures(env.now, &ranges, args == ["INFO"]);
            let found = self.tracking.receive(NodeId(from), redirected, &self.sessions, &self.pubsub, &mut self.out);
            let lettuce = (!host.is_empty()).then(|| self.hosts.lettuce(&host));
            return Ok(ClientsTold { ranges, found, lettuce, ..ClientsTold::default() }.encode_to_vec().into());
        }
        let told = resolve(&args).and_then(|spec| match spec.id {
            CommandId::HotKeysStart => self.hot_keys.join(env, &args, started_us),
            name => self.query_clients(env, None, name, &args),
        });
        if told.is_err() && resolve(&args).is_ok_and(|spec| spec.id == CommandId::KvPause) {
            return Err(Status::application(Bytes::new(), "this node has not paused the keys"));
        }
        Ok(told.unwrap_or_default().encode_to_vec().into())
    }

    /// CONFIG SET. If the range must store something, the reply follows.
    fn set_config(&mut self, env: Env<'_>, id: SessionId, args: &[Bytes], in_exec: bool) -> OrError<Option<Reply>> {
        let (config, stored) = config::set(env, &self.settings, &self.auth, &args[2..])?;
        self.settings.set_config(config, &mut self.out);
        if stored.is_none()
            && let Some(session) = self.sessions.get(id)
        {
            audit(session, "changed", || text_of(args));
        }
        // A transaction has stored them already.
        let Some(stored) = stored.filter(|_| !in_exec) else { return Ok(Some(Reply::OK)) };
        self.submit(env, id, Work::One(stored), None, Expects::Users { what: text_of(args) });
        Ok(None)
    }

    /// EXEC: the commands on data go to the range as one block; the others run here after it has succeeded.
    fn exec(&mut self, env: Env<'_>, id: SessionId) -> OrError<Option<Reply>> {
        self.check_atomic_multi(env.now, id)?;
        self.check_rights_of_once(env.now, id)?;
        self.check_exec_limits(env, id)?;
        let Some(session) = self.sessions.get_mut(id) else { return Ok(None) };
        let (multi, transaction, watches) = session.transaction.exec()?;
        let (mut db, is_first) = (session.client.db, session.replies_owed() == 0);
        let version = session.client.resp;
        let leader_publishes = multi.any(publishes) && leader_publishes_for(env, &multi);
        let is_atomic = multi.is_atomic();
        let (queued, once) = multi.into_parts();
        self.stats.count_commands(if session.client.is_console { 0 } else { queued.len() });
        let (mut commands, mut steps) = (Vec::with_capacity(queued.len()), Vec::with_capacity(queued.len()));
        for (position, (spec, args)) in (1..).zip(queued) {
            let atomic_position = NonZeroU32::new(position).filter(|_| is_atomic);
            let user = self.sessions.get(id).and_then(|session| restricted_user(session, spec));
            let caller = self.caller(env.now, id, spec);
            let command = Command { spec, args, db, version, user, caller, once: None, atomic_position };
            if let Some(denied) = self.recheck(env.now, id, &command, true) {
                steps.push(Step::Refused(denied.reply_in_exec()));
                continue;
            }
            self.show(env.now, id, &command);
            let args = &command.args;
            steps.push(if spec.is_evaluated() {
                commands.push(command);
                Step::Range
            } else if leader_publishes && publishes(spec) {
                let channel = Topic::to_publish(spec.id, &args[1], &args[2], &self.settings.limits().commands);
                let receivers = channel.map(|channel| Reply::Integer(self.pubsub.receivers(&channel).cast_signed()));
                commands.extend(receivers.is_ok().then_some(command));
                receivers.map_or_else(Step::Refused, Step::Published)
            } else if let Some(change) = user_change(self.auth.initial_password(), spec, args) {
                commands.push(change);
                Step::Users { what: text_of(args) }
            } else if spec.id == CommandId::ConfigSet
                && let Ok((_, Some(change))) = config::set(env, &self.settings, &self.auth, &args[2..])
            {
                commands.push(change);
                Step::Settings(command.into())
            } else if spec.id == CommandId::Select {
                // A refusal is final: the database may exist when the block ends, but the commands have not used it.
                let selected = database(&args[1], self.auth.databases()).inspect(|selected| db = *selected);
                selected.map_or_else(Step::Refused, |_| Step::Here(command.into()))
            } else {
                Step::Here(command.into())
            });
        }
        // Behind other requests it waits for its turn, so that a PUBLISH in it does not overtake them.
        if commands.is_empty() && !watches && is_first {
            let reply = self.combine(env, id, steps, Vec::new()).0;
            return Ok(self.await_pauses(env.now.mono, id, reply));
        }
        if let Some((options, session)) = once.zip(self.sessions.get(id)) {
            attach_receipt(&mut commands, true, &options, session);
        }
        self.tracking.note_reads(id, &commands, &self.settings.limits().commands);
        self.submit(env, id, Work::Block { watched: Vec::new(), commands }, Some(transaction), Expects::Exec(steps));
        Ok(None)
    }

    /// The replies of a transaction: merges those of the range with those made here. Also how often users were changed, if it
    /// has changed them.
    pub(super) fn combine(
        &mut self,
        env: Env<'_>,
        id: SessionId,
        steps: Vec<Step>,
        replies: Vec<Reply>,
    ) -> (Reply, Option<u64>) {
        if steps.iter().all(|step| matches!(step, Step::Range)) {
            return (Reply::Array(replies), None);
        }
        let (mut of_range, mut changes) = (replies.into_iter(), None);
        let mut all = Vec::with_capacity(steps.len());
        let mut bytes_here = 0;
        for step in steps {
            all.push(match step {
                Step::Range => of_range.next().unwrap_or(Reply::Null),
                Step::Published(receivers) => {
                    of_range.next();
                    receivers
                }
                Step::Here(command) if bytes_here > BYTES_HERE_MAX && is_report(command.spec) => Reply::Null,
                Step::Here(command) => {
                    let reply = self.run_here(env, id, &command).unwrap_or_else(|error| error);
                    self.queries.note_place_in_exec(id, command.spec.id, all.len());
                    bytes_here += reply.bytes_len();
                    if bytes_here > BYTES_HERE_MAX { Reply::Null } else { reply }
                }
                Step::Users { what } => {
                    let (reply, version) = self.users_changed(id, of_range.next().unwrap_or(Reply::Null), what);
                    changes = version.or(changes);
                    reply
                }
                Step::Settings(command) => {
                    let (reply, version) =
                        self.users_changed(id, of_range.next().unwrap_or(Reply::Null), text_of(&command.args));
                    changes = version.or(changes);
                    version.and_then(|_| self.set_config(env, id, &command.args, true).err()).unwrap_or(reply)
                }
                Step::Refused(refusal) => refusal,
            });
        }
        if bytes_here > BYTES_HERE_MAX {
            self.abort([id]);
        }
        (Reply::Array(all), changes)
    }

    /// Returns EXEC's reply, unless it must wait until the other nodes have confirmed a CLIENT PAUSE or UNPAUSE in it.
    pub(super) fn await_pauses(&mut self, now: Time, id: SessionId, reply: Reply) -> Option<Reply> {
        let reply = self.queries.hold_exec_reply(id, reply);
        if reply.is_none() {
            self.sessions.block(id, Blocked::ClientQuery, now + ANSWER_WITHIN);
        }
        reply
    }
}
