//! CLIENT: lists and controls the connections of this node.

use bytes::Bytes;
use dstore_dispatch::{Dispatcher, Sender};
use dstore_raft::Time;
use dstore_resp::{CommandId, ProtocolVersion, Reply, encode_request, help, wrong_subcommand};
use dstore_wire::{Command, Now, SessionId};

use super::client_filter::Filter;
use super::connection::valid_name;
use super::monitor::Monitors;
use crate::auth::Auth;
use crate::pubsub::PubSub;
use crate::reply::{OrError, either, fail, integer, milliseconds, one_line};
use crate::session::{Blocked, ClientAddress, Held, Library, Multi, Session, Sessions};
use crate::settings::Config;
use crate::tracking::Tracking;

/// A read-only view of what the parts know about clients.
#[derive(Clone, Copy)]
pub(crate) struct Clients<'a> {
    pub(crate) sessions: &'a Sessions,
    pub(crate) dispatcher: &'a Dispatcher,
    pub(crate) pubsub: &'a PubSub,
    pub(crate) tracking: &'a Tracking,
    pub(crate) monitors: &'a Monitors,
}

impl Clients<'_> {
    /// CLIENT LIST. `asker` is the calling client, if it is connected here.
    pub(crate) fn list(self, now: Now, auth: &Auth, asker: Option<SessionId>, request: &[Bytes]) -> OrError<Bytes> {
        let filter = Filter::parse(CommandId::ClientList, &request[2..], asker, auth)?;
        let mut kept: Vec<_> = self.sessions.iter().filter(|it| filter.keeps(now, it, &self.flags(it))).collect();
        kept.sort_by_key(|session| session.id().client());
        let lines = kept.iter().map(|it| self.describe(now, it.id(), (Some(it.id()) == asker).then_some(request)));
        Ok(lines.collect::<String>().into())
    }

    /// CLIENT KILL ip:port, or CLIENT KILL with filters: returns the sessions to close.
    pub(crate) fn to_kill(
        self,
        now: Now,
        auth: &Auth,
        asker: Option<SessionId>,
        args: &[Bytes],
    ) -> OrError<Vec<SessionId>> {
        let filter = Filter::parse(CommandId::ClientKill, args, asker, auth)?;
        Ok(self.sessions.select(|it| !it.is_closing() && filter.keeps(now, it, &self.flags(it))))
    }

    /// The sessions that were idle for longer than the setting `timeout`.
    pub(crate) fn idle(self, now: Now, config: &Config) -> Vec<SessionId> {
        let Ok(timeout_s @ 1..) = u64::try_from(config.idle_timeout_s) else { return Vec::new() };
        self.sessions.select(|session| {
            let listens = self.monitors.contains(session.id()) || self.pubsub.is_subscriber(session.id());
            let waits = listens || session.blocked().is_some() || session.replies_owed() > 0 || session.is_closing();
            let idle_since_us = session.client.active_us.max(session.client.caught_up_us);
            !waits && now.wall_us.saturating_sub(idle_since_us) / 1_000_000 > timeout_s
        })
    }

    /// Whether a client is shown as blocked. Behind a barrier, it is only while its command waits for data.
    pub(crate) fn is_blocked(self, session: &Session) -> bool {
        !matches!(session.blocked(), None | Some(Blocked::Barrier | Blocked::Figures))
            || self.dispatcher.sender.blocking_command(session.id()).is_some()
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
            (session.client.no_touch, 'T'),
            (session.transaction.is_open(), 'x'),
            (self.is_blocked(session), 'b'),
            (session.is_closing(), 'c'),
            (session.client.address.socket().is_some(), 'U'),
        ];
        let flags: String = flags.iter().filter(|(set, _)| *set).map(|(_, flag)| *flag).collect();
        if flags.is_empty() { "N".to_owned() } else { flags }
    }
}

/// CLIENT UNBLOCK id [TIMEOUT|ERROR]: ends another client's wait. False if the client is not blocked or not on this node.
pub(crate) fn unblock(now: Time, sessions: &mut Sessions, sender: &mut Sender, args: &[Bytes]) -> OrError<bool> {
    let Ok(with_error) = args.get(1).map_or(Ok(false), |reason| either(reason, "ERROR", "TIMEOUT")) else {
        return fail("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
    };
    let Some(id) = sessions.find(integer(&args[0])?).map(Session::id) else { return Ok(false) };
    Ok(sessions.interrupt_wait(now, id, with_error) || sender.unblock(id, with_error))
}

/// CLIENT PAUSE timeout [WRITE|ALL]
pub(crate) fn pause(now: Time, sessions: &mut Sessions, request: &[Bytes]) -> OrError<()> {
    if request.len() > 4 {
        return Err(wrong_subcommand(request));
    }
    let Ok(writes_only) = request.get(3).map_or(Ok(false), |mode| either(mode, "WRITE", "ALL")) else {
        return fail("ERR CLIENT PAUSE mode must be WRITE or ALL");
    };
    sessions.pauses.begin(now, milliseconds(&request[2])?, if writes_only { Held::Writes } else { Held::Everything });
    Ok(())
}

/// The subcommands that concern only the calling client.
pub(crate) fn command(sessions: &mut Sessions, id: SessionId, command: &Command) -> OrError {
    let (Some(Session { client, .. }), args) = (sessions.get_mut(id), &command.args) else { return Ok(Reply::Null) };
    match command.spec.id {
        CommandId::ClientId => return Ok(Reply::Integer(id.client().cast_signed())),
        CommandId::ClientGetName if client.name.is_empty() => return Ok(Reply::Null),
        CommandId::ClientGetName => return Ok(Reply::Bulk(client.name.clone())),
        CommandId::ClientSetName => client.name = valid_name(&args[2], "Client names")?,
        CommandId::ClientSetInfo => match args[2].to_ascii_lowercase().as_slice() {
            b"lib-name" => {
                client.lib_name = valid_name(&args[3], "lib-name")?;
                client.library = Library::named(&client.lib_name);
            }
            b"lib-ver" => client.lib_version = valid_name(&args[3], "lib-ver")?,
            _ => return fail(format!("ERR Unrecognized option '{}'", one_line(&args[2]))),
        },
        CommandId::ClientNoEvict => client.no_evict = either(&args[2], "on", "off")?,
        CommandId::ClientNoTouch => client.no_touch = either(&args[2], "on", "off")?,
        CommandId::ClientCapa => {
            client.takes_redirects |= args[2..].iter().any(|it| it.eq_ignore_ascii_case(b"redirect"))
        }
        _ => return Ok(help(CommandId::Client)),
    }
    Ok(Reply::OK)
}
