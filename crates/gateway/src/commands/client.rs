//! CLIENT: lists and controls the connections of this node.

use bytes::Bytes;
use dstore_raft::Time;
use dstore_resp::{CommandId, ProtocolVersion, Reply, encode_request, help, parse_i64, wrong_subcommand};
use dstore_wire::{Command, Now, SessionId};

use super::connection::valid_name;
use super::monitor::Monitors;
use crate::auth::Auth;
use crate::output::Outbox;
use crate::pubsub::PubSub;
use crate::reply::{OrError, SYNTAX, either, fail, integer, milliseconds, one_line};
use crate::router::Router;
use crate::session::{Blocked, ClientAddress, Multi, Session, Sessions};
use crate::settings::Config;
use crate::tracking::Tracking;

/// The filter of CLIENT LIST and CLIENT KILL. Absent fields match every connection.
#[derive(Debug, Default)]
struct Filter {
    ids: Option<Vec<i64>>,
    address: Option<Bytes>,
    user: Option<Bytes>,
    local: Option<Bytes>,
    /// Matches no connection: the requested type does not exist here.
    nobody: bool,
    /// Matches only connections with subscriptions, or only those without.
    listens: Option<bool>,
}

impl Filter {
    fn keeps(&self, session: &Session, pubsub: &PubSub) -> bool {
        let is = |wanted: &Option<Bytes>, address: &str| wanted.as_ref().is_none_or(|text| text == address.as_bytes());
        !self.nobody
            && self.listens.is_none_or(|listens| listens == pubsub.is_subscriber(session.id()))
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&session.id().client().cast_signed()))
            && self.user.as_ref().is_none_or(|user| user == session.user().name())
            && is(&self.address, &session.client.address.remote)
            && is(&self.local, &session.client.address.local)
    }

    /// TYPE: clients are either normal or subscribers.
    fn set_type(&mut self, kind: &[u8]) -> OrError<()> {
        match kind.to_ascii_lowercase().as_slice() {
            b"normal" => self.listens = Some(false),
            b"pubsub" => self.listens = Some(true),
            b"master" | b"replica" | b"slave" => self.nobody = true,
            _ => return fail(format!("ERR Unknown client type '{}'", one_line(kind))),
        }
        Ok(())
    }
}

/// A read-only view of what the parts know about clients.
#[derive(Clone, Copy)]
pub(crate) struct Clients<'a> {
    pub(crate) sessions: &'a Sessions,
    pub(crate) router: &'a Router,
    pub(crate) pubsub: &'a PubSub,
    pub(crate) tracking: &'a Tracking,
    pub(crate) monitors: &'a Monitors,
}

impl Clients<'_> {
    /// CLIENT LIST. `asker` is the calling client, if it is connected here.
    pub(crate) fn list(self, now: Now, asker: Option<SessionId>, request: &[Bytes]) -> OrError<Bytes> {
        let mut filter = Filter::default();
        match &request[2..] {
            [] => {}
            [option, kind] if option.eq_ignore_ascii_case(b"TYPE") => filter.set_type(kind)?,
            [option, wanted @ ..] if option.eq_ignore_ascii_case(b"ID") && !wanted.is_empty() => {
                let wanted: Option<Vec<i64>> = wanted.iter().map(|id| parse_i64(id)).collect();
                filter.ids = Some(wanted.ok_or_else(|| Reply::error("ERR Invalid client ID"))?);
            }
            _ => return fail(SYNTAX),
        }
        let mut kept: Vec<_> = self.sessions.iter().filter(|session| filter.keeps(session, self.pubsub)).collect();
        kept.sort_by_key(|session| session.id().client());
        let lines = kept.iter().map(|it| self.describe(now, it.id(), (Some(it.id()) == asker).then_some(request)));
        Ok(lines.collect::<String>().into())
    }

    /// CLIENT KILL ip:port, or CLIENT KILL with filters: returns the sessions to close.
    pub(crate) fn to_kill(self, auth: &Auth, asker: Option<SessionId>, args: &[Bytes]) -> OrError<Vec<SessionId>> {
        let (mut filter, mut skip_me) = (Filter::default(), true);
        if let [address] = args {
            (filter.address, skip_me) = (Some(address.clone()), false);
        } else if args.len() % 2 == 1 {
            return fail(SYNTAX);
        }
        for pair in args.chunks_exact(2) {
            let value = &pair[1];
            match pair[0].to_ascii_uppercase().as_slice() {
                b"ID" => match parse_i64(value).filter(|id| *id > 0) {
                    Some(id) => filter.ids = Some(vec![id]),
                    None => return fail("ERR client-id should be greater than 0"),
                },
                b"TYPE" => filter.set_type(value)?,
                b"ADDR" => filter.address = Some(value.clone()),
                b"LADDR" => filter.local = Some(value.clone()),
                b"USER" if auth.user(value).is_some() => filter.user = Some(value.clone()),
                b"USER" => return fail(format!("ERR No such user '{}'", one_line(value))),
                b"SKIPME" => skip_me = either(value, "yes", "no")?,
                _ => return fail(SYNTAX),
            }
        }
        let skipped = asker.filter(|_| skip_me);
        Ok(self.sessions.select(|it| filter.keeps(it, self.pubsub) && !it.is_closing() && Some(it.id()) != skipped))
    }

    /// The sessions that were idle for longer than the setting `timeout`.
    pub(crate) fn idle(self, now: Now, config: &Config) -> Vec<SessionId> {
        let Ok(timeout_s @ 1..) = u64::try_from(config.idle_timeout_s) else { return Vec::new() };
        self.sessions.select(|session| {
            let listens = self.monitors.contains(session.id()) || self.pubsub.is_subscriber(session.id());
            let waits = listens || session.blocked().is_some() || session.replies_owed() > 0 || session.is_closing();
            !waits && now.wall_us.saturating_sub(session.client.active_us) / 1_000_000 > timeout_s
        })
    }

    /// Whether a client is shown as blocked. Behind a barrier, it is only while its command waits for data.
    pub(crate) fn is_blocked(self, session: &Session) -> bool {
        !matches!(session.blocked(), None | Some(Blocked::Barrier))
            || self.router.blocking_command(session.id()).is_some()
    }

    /// One line of CLIENT LIST. As in Redis, the `request` that is answered just now still takes its buffer.
    pub(crate) fn describe(self, now: Now, id: SessionId, request: Option<&[Bytes]>) -> String {
        let Some(session @ Session { client, .. }) = self.sessions.get(id) else { return String::new() };
        let [age, idle] =
            [client.connected_us, client.active_us].map(|then| now.wall_us.saturating_sub(then) / 1_000_000);
        let names = [&client.name, session.user().name(), &client.lib_name, &client.lib_version];
        let [name, user, lib_name, lib_version] = names.map(|name| String::from_utf8_lossy(name));
        let (multi, multi_bytes) = session.transaction.multi().map_or((-1, 0), Multi::size);
        let (ClientAddress { remote, local }, [sub, psub, ssub]) = (&client.address, self.pubsub.counts_of(id));
        let mut buffer = Vec::new();
        request.into_iter().for_each(|request| encode_request(request, &mut buffer));
        format!(
            "id={} addr={remote} laddr={local} fd=-1 name={name} age={age} idle={idle} flags={} db={} sub={sub} \
             psub={psub} ssub={ssub} multi={multi} qbuf={} qbuf-free=0 argv-mem=0 multi-mem={multi_bytes} rbs=0 rbp=0 \
             obl=0 oll={} omem={} tot-mem={} events=r cmd={} user={user} redir={} resp={} lib-name={lib_name} \
             lib-ver={lib_version}\n",
            id.client(),
            self.flags(session),
            client.db,
            buffer.len(),
            session.replies_owed(),
            session.waiting_bytes(),
            session.waiting_bytes() + size_of::<Session>(),
            client.last_command.map_or("NULL", |spec| spec.full_name),
            self.tracking.redirect(id),
            if client.resp == ProtocolVersion::Resp3 { 3 } else { 2 },
        )
    }

    fn flags(self, session: &Session) -> String {
        let flags = [
            (self.monitors.contains(session.id()), 'O'),
            (self.pubsub.is_subscriber(session.id()), 'P'),
            (self.tracking.is_on(session.id()), 't'),
            (self.tracking.is_broadcast(session.id()), 'B'),
            (session.client.no_evict, 'e'),
            (session.transaction.is_open(), 'x'),
            (self.is_blocked(session), 'b'),
            (session.is_closing(), 'c'),
        ];
        let flags: String = flags.iter().filter(|(set, _)| *set).map(|(_, flag)| *flag).collect();
        if flags.is_empty() { "N".to_owned() } else { flags }
    }
}

/// CLIENT UNBLOCK id [TIMEOUT|ERROR]: ends another client's wait. False if the client is not blocked or not on this node.
pub(crate) fn unblock(
    now: Time,
    sessions: &mut Sessions,
    router: &mut Router,
    args: &[Bytes],
    out: &mut Outbox,
) -> OrError<bool> {
    let Ok(with_error) = args.get(1).map_or(Ok(false), |reason| either(reason, "ERROR", "TIMEOUT")) else {
        return fail("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
    };
    let Some(id) = sessions.find(integer(&args[0])?).map(Session::id) else { return Ok(false) };
    Ok(sessions.interrupt_wait(now, id, with_error) || router.unblock(id, with_error, out))
}

/// The subcommands that concern only the table of sessions.
pub(crate) fn command(now: Time, sessions: &mut Sessions, id: SessionId, command: &Command) -> OrError {
    let (Some(Session { client, .. }), args) = (sessions.get_mut(id), &command.args) else { return Ok(Reply::Null) };
    match command.spec.id {
        CommandId::ClientId => return Ok(Reply::Integer(id.client().cast_signed())),
        CommandId::ClientGetName if client.name.is_empty() => return Ok(Reply::Null),
        CommandId::ClientGetName => return Ok(Reply::Bulk(client.name.clone())),
        CommandId::ClientSetName => client.name = valid_name(&args[2], "Client names")?,
        CommandId::ClientSetInfo => match args[2].to_ascii_lowercase().as_slice() {
            b"lib-name" => client.lib_name = valid_name(&args[3], "lib-name")?,
            b"lib-ver" => client.lib_version = valid_name(&args[3], "lib-ver")?,
            _ => return fail(format!("ERR Unrecognized option '{}'", one_line(&args[2]))),
        },
        CommandId::ClientNoEvict => client.no_evict = either(&args[2], "on", "off")?,
        CommandId::ClientPause if args.len() > 4 => return Err(wrong_subcommand(args)),
        CommandId::ClientPause => match args.get(3).map_or(Ok(false), |mode| either(mode, "WRITE", "ALL")) {
            Ok(writes_only) => sessions.pause(now, milliseconds(&args[2])?, writes_only),
            Err(_) => return fail("ERR CLIENT PAUSE mode must be WRITE or ALL"),
        },
        CommandId::ClientUnpause => sessions.unpause(now),
        _ => return Ok(help(CommandId::Client)),
    }
    Ok(Reply::OK)
}
