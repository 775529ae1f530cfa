//! CLIENT: lists and controls the connections of this node.

use bytes::Bytes;
use dstore_resp::{CommandId, ProtocolVersion, Reply, encode_request, help, parse_i64};
use dstore_wire::SessionId;

use super::state::Gateway;
use crate::at::At;
use crate::connection::check_name;
use crate::output::Output;
use crate::rest::Rest;
use crate::session::{Place, Replies, Session};

const SYNTAX: &str = "ERR syntax error";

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
    fn keeps(&self, session: &Session) -> bool {
        let is = |wanted: &Option<Bytes>, address: &str| wanted.as_ref().is_none_or(|text| text == address.as_bytes());
        !self.nobody
            && self.listens.is_none_or(|listens| listens == session.listening.is_any())
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&session.id.client().cast_signed()))
            && self.user.as_ref().is_none_or(|user| user == session.user.name())
            && is(&self.address, &session.address.remote)
            && is(&self.local, &session.address.local)
    }

    /// TYPE: clients are either normal or subscribers.
    fn set_type(&mut self, kind: &[u8]) -> Result<(), Reply> {
        match kind.to_ascii_lowercase().as_slice() {
            b"normal" => self.listens = Some(false),
            b"pubsub" => self.listens = Some(true),
            b"master" | b"replica" | b"slave" => self.nobody = true,
            _ => return Err(Reply::error(format!("ERR Unknown client type '{}'", one_line(kind)))),
        }
        Ok(())
    }
}

fn one_line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}

impl Gateway {
    /// Whether the client may send commands: it has authenticated, or no password is required.
    pub fn is_authenticated(&self, id: SessionId) -> bool {
        self.sessions.get(id).is_some_and(|session| session.authenticated)
    }

    /// Whether nothing more is read from the client for now: too many of its requests wait.
    pub fn is_paused(&self, id: SessionId) -> bool {
        self.sessions.get(id).is_some_and(|session| session.paused)
    }

    /// Approximate memory held for a client: waiting and queued requests, unsent replies, watched keys.
    pub fn client_bytes(&self, id: SessionId) -> usize {
        self.sessions.get(id).map_or(0, Session::memory_bytes)
    }

    /// Whether the client asked to be evicted last when clients use too much memory.
    pub fn goes_last(&self, id: SessionId) -> bool {
        self.sessions.get(id).is_some_and(|session| session.no_evict)
    }

    /// CLIENT, except for the subcommands that concern all nodes or change how this session is answered.
    pub(super) fn client(&mut self, at: At<'_>, id: SessionId, command: CommandId, args: &[Bytes]) -> Reply {
        let Some(session) = self.sessions.get_mut(id) else { return Reply::Null };
        let result = match command {
            CommandId::ClientId => Ok(Reply::Integer(id.client().cast_signed())),
            CommandId::ClientGetName if session.name.is_empty() => Ok(Reply::Null),
            CommandId::ClientGetName => Ok(Reply::Bulk(session.name.clone())),
            CommandId::ClientSetName => set_name(session, &args[2]),
            CommandId::ClientSetInfo => set_info(session, args),
            CommandId::ClientInfo => Ok(Reply::Text(Bytes::from(describe(session, at, encoded_len(args))))),
            CommandId::ClientList | CommandId::ClientKill | CommandId::ClientUnblock => {
                self.clients_of_this_node(at, id, command, &args[2..])
            }
            CommandId::ClientPause => self.client_pause(at, args),
            CommandId::ClientNoEvict => on_off(&args[2]).map(|on| {
                session.no_evict = on;
                Reply::OK
            }),
            CommandId::ClientGetRedir => {
                let tracking = session.tracking.as_ref();
                Ok(Reply::Integer(tracking.map_or(-1, |tracking| tracking.redirect.unwrap_or(0))))
            }
            CommandId::ClientTrackingInfo => Ok(self.tracking_info(id)),
            CommandId::ClientTracking => self.client_tracking(id, &args[2..]),
            CommandId::ClientCaching => self.client_caching(id, &args[2]),
            CommandId::ClientUnpause => {
                self.pause = None;
                Ok(Reply::OK)
            }
            _ => Ok(help(CommandId::Client)),
        };
        result.unwrap_or_else(|refusal| refusal)
    }

    /// The output of CLIENT LIST.
    pub(super) fn client_list(&self, at: At<'_>, asks: Option<SessionId>, args: &[Bytes]) -> Result<Bytes, Reply> {
        let mut filter = Filter::default();
        match args {
            [] => {}
            [option, kind] if option.eq_ignore_ascii_case(b"TYPE") => filter.set_type(kind)?,
            [option, wanted @ ..] if option.eq_ignore_ascii_case(b"ID") && !wanted.is_empty() => {
                let wanted: Option<Vec<i64>> = wanted.iter().map(|id| parse_i64(id)).collect();
                filter.ids = Some(wanted.ok_or_else(|| Reply::error("ERR Invalid client ID"))?);
            }
            _ => return Err(Reply::error(SYNTAX)),
        }
        let kept = self.sessions.by_age().into_iter().filter(|session| filter.keeps(session));
        // As in Redis, the request that is answered just now still takes its buffer.
        let request = [&[Bytes::from_static(b"CLIENT"), Bytes::from_static(b"LIST")], args].concat();
        let pending = |session: &Session| if Some(session.id) == asks { encoded_len(&request) } else { 0 };
        let text: String = kept.map(|session| describe(session, at, pending(session))).collect();
        Ok(Bytes::from(text))
    }

    /// CLIENT KILL ip:port, or CLIENT KILL with filters: returns the number of closed connections.
    pub(super) fn client_kill(&mut self, id: Option<SessionId>, args: &[Bytes]) -> Result<i64, Reply> {
        if let [address] = args {
            let filter = Filter { address: Some(address.clone()), ..Filter::default() };
            return Ok(self.kill(id, &filter, false));
        }
        let (mut filter, mut skip_me) = (Filter::default(), true);
        if args.len() % 2 == 1 {
            return Err(Reply::error(SYNTAX));
        }
        for pair in args.chunks_exact(2) {
            let value = &pair[1];
            match pair[0].to_ascii_uppercase().as_slice() {
                b"ID" => match parse_i64(value).filter(|id| *id > 0) {
                    Some(id) => filter.ids = Some(vec![id]),
                    None => return Err(Reply::error("ERR client-id should be greater than 0")),
                },
                b"TYPE" => filter.set_type(value)?,
                b"ADDR" => filter.address = Some(value.clone()),
                b"LADDR" => filter.local = Some(value.clone()),
                b"USER" if self.accounts.all().get(value).is_some() => filter.user = Some(value.clone()),
                b"USER" => return Err(Reply::error(format!("ERR No such user '{}'", one_line(value)))),
                b"SKIPME" => match value.to_ascii_lowercase().as_slice() {
                    b"yes" => skip_me = true,
                    b"no" => skip_me = false,
                    _ => return Err(Reply::error(SYNTAX)),
                },
                _ => return Err(Reply::error(SYNTAX)),
            }
        }
        Ok(self.kill(id, &filter, skip_me))
    }

    /// Closes the connections that match the filter: others at once, the caller's own after its reply.
    fn kill(&mut self, me: Option<SessionId>, filter: &Filter, skip_me: bool) -> i64 {
        let kept = self.sessions.iter().filter(|session| filter.keeps(session) && !session.closing);
        let doomed: Vec<SessionId> = kept.map(|session| session.id).collect();
        let mut killed = 0;
        for id in doomed {
            if Some(id) != me {
                self.close_at_once(id);
            } else if skip_me {
                continue;
            } else if let Some(session) = self.sessions.get_mut(id) {
                session.closes_behind_reply = true;
            }
            killed += 1;
        }
        killed
    }

    /// Closes a session without sending the replies still owed. A command in progress may still take effect.
    pub(super) fn close_at_once(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get_mut(id) else { return };
        if session.waits_in_line() && std::mem::take(&mut session.recorded) {
            // Its wait at another node must end before it takes an element.
            self.closed.push(id.client());
            self.is_urgent = true;
        }
        session.slots.clear();
        session.backlog.clear();
        session.monitors = false;
        session.rest = None;
        let unsent: usize = session.unsent.drain(..).map(|unsent| unsent.item.work.bytes()).sum();
        let outstanding = session.outstanding.take();
        let range = outstanding.as_ref().filter(|one| one.place == Place::Here).map(|one| one.range);
        if let Some(outstanding) = &outstanding {
            // Its numbers are used up, so a late result matches nothing.
            session.next_number = outstanding.batch.first + outstanding.batch.items.len() as u64;
        }
        self.waiting_bytes -= unsent + outstanding.map_or(0, |outstanding| outstanding.bytes);
        session.bytes = 0;
        session.closing = true;
        if let Some(range) = range {
            self.leave(range, id);
        }
        self.outputs.push_back(Output::Close { session: id });
    }

    /// CLIENT UNBLOCK id [TIMEOUT|ERROR]: ends another client's wait. False if the client is not blocked or not on this node.
    pub(super) fn client_unblock(&mut self, at: At<'_>, args: &[Bytes]) -> Result<bool, Reply> {
        let with_error = match args.get(1).map(|reason| reason.to_ascii_uppercase()) {
            None => false,
            Some(reason) if reason == b"TIMEOUT" => false,
            Some(reason) if reason == b"ERROR" => true,
            Some(_) => return Err(Reply::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        };
        let wanted = parse_i64(&args[0]).ok_or_else(|| Reply::error("ERR value is not an integer or out of range"))?;
        let Some(found) = self.sessions.iter().find(|session| session.id.client().cast_signed() == wanted) else {
            return Ok(false);
        };
        let id = found.id;
        if let Some(Rest::Wait { command, .. }) = found.rest {
            self.begin_rest(id, Rest::Ended { command, with_error }, at.now.mono);
            return Ok(true);
        }
        let waits = found.waits_in_line();
        if waits {
            self.ask_to_unblock(id, with_error);
        }
        Ok(waits)
    }

    /// CLIENT REPLY ON|OFF|SKIP, in request order. `None`: there is no reply.
    pub(super) fn client_reply(&mut self, id: SessionId, mode: &[u8]) -> Option<Reply> {
        let session = self.sessions.get_mut(id)?;
        match mode.to_ascii_uppercase().as_slice() {
            b"ON" => {
                (session.replies, session.muted) = (Replies::On, false);
                Some(Reply::OK)
            }
            b"OFF" => {
                session.replies = Replies::Off;
                None
            }
            b"SKIP" => {
                if session.replies == Replies::On {
                    session.replies = Replies::SkipNext;
                }
                None
            }
            _ => Some(Reply::error(SYNTAX)),
        }
    }
}

fn on_off(word: &[u8]) -> Result<bool, Reply> {
    match word.to_ascii_lowercase().as_slice() {
        b"on" => Ok(true),
        b"off" => Ok(false),
        _ => Err(Reply::error(SYNTAX)),
    }
}

/// CLIENT SETNAME name; an empty name removes it.
fn set_name(session: &mut Session, name: &Bytes) -> Result<Reply, Reply> {
    check_name(name, "Client names")?;
    session.name = Bytes::copy_from_slice(name);
    Ok(Reply::OK)
}

/// CLIENT SETINFO lib-name|lib-ver value
fn set_info(session: &mut Session, args: &[Bytes]) -> Result<Reply, Reply> {
    let (field, what) = if args[2].eq_ignore_ascii_case(b"lib-name") {
        (&mut session.lib_name, "lib-name")
    } else if args[2].eq_ignore_ascii_case(b"lib-ver") {
        (&mut session.lib_version, "lib-ver")
    } else {
        return Err(Reply::error(format!("ERR Unrecognized option '{}'", one_line(&args[2]))));
    };
    check_name(&args[3], what)?;
    *field = Bytes::copy_from_slice(&args[3]);
    Ok(Reply::OK)
}

fn encoded_len(args: &[Bytes]) -> usize {
    let mut request = Vec::new();
    encode_request(args, &mut request);
    request.len()
}

/// One line of CLIENT LIST. `request_bytes` is the size of the CLIENT request being answered; 0 for other sessions.
pub(super) fn describe(session: &Session, at: At<'_>, request_bytes: usize) -> String {
    let seconds_since = |then: u64| at.now.wall_us.saturating_sub(then) / 1_000_000;
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let multi = session.multi.as_ref().map_or(-1, |multi| i64::try_from(multi.commands.len()).unwrap_or(i64::MAX));
    format!(
        "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} db={} sub={} psub={} ssub={} multi={multi} \
         qbuf={request_bytes} qbuf-free=0 argv-mem=0 multi-mem={} rbs=0 rbp=0 obl=0 oll={} omem={} tot-mem={} events=r cmd={} \
         user={} redir={} resp={} lib-name={} lib-ver={}\n",
        session.id.client(),
        session.address.remote,
        session.address.local,
        text(&session.name),
        seconds_since(session.connected_us),
        seconds_since(session.active_us),
        flags(session),
        session.db,
        session.listening.told[0],
        session.listening.told[1],
        session.listening.told[2],
        session.multi.as_ref().map_or(0, |multi| multi.bytes),
        session.slots.len(),
        session.bytes,
        session.bytes + size_of::<Session>(),
        session.last_command.map_or("NULL", |spec| spec.full_name),
        text(session.user.name()),
        session.tracking.as_ref().map_or(-1, |tracking| tracking.redirect.unwrap_or(0)),
        if session.resp == ProtocolVersion::Resp3 { 3 } else { 2 },
        text(&session.lib_name),
        text(&session.lib_version),
    )
}

fn flags(session: &Session) -> String {
    let flags = [
        (session.monitors, 'O'),
        (session.listening.is_any(), 'P'),
        (session.tracking.is_some(), 't'),
        (session.tracking.as_ref().is_some_and(|tracking| tracking.prefixes.is_some()), 'B'),
        (session.no_evict, 'e'),
        (session.multi.is_some(), 'x'),
        (session.is_blocked(), 'b'),
        (session.closing, 'c'),
    ];
    let flags: String = flags.iter().filter(|(set, _)| *set).map(|(_, flag)| *flag).collect();
    if flags.is_empty() { "N".to_owned() } else { flags }
}
