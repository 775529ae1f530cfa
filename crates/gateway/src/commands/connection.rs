//! Connection commands: PING, HELLO, AUTH, SELECT. None of them reads data.

use bytes::Bytes;
use dstore_kv::ArgumentReader;
use dstore_resp::{CommandId, CommandSpec, ProtocolVersion, Reply, parse_i64};
use dstore_wire::Command;

use crate::auth::{Auth, Refusal, audit, brings_password};
use crate::env::Env;
use crate::reply::{OrError, SYNTAX, fail, one_line};
use crate::session::Session;

/// The Redis version whose behaviour we reproduce, as reported by HELLO and INFO.
pub const REDIS_VERSION: &str = dstore_resp::REDIS_VERSION;
/// The error for a wrong password.
const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";
/// Maximum length of a client's name, which every CLIENT LIST shows.
const NAME_BYTES_MAX: usize = 1024;

/// The version that JSON, search, the sketches and time series have in Redis 8.8.
const MODULE_VERSION: i64 = 80_800;

/// The modules of Redis whose commands work, with their versions. Libraries look for them before they use JSON or search.
fn modules() -> impl Iterator<Item = (&'static str, i64)> {
    let all = [
        (CommandId::FtSearch, MODULE_VERSION),
        (CommandId::JsonSet, MODULE_VERSION),
        (CommandId::BfAdd, MODULE_VERSION),
        (CommandId::TsAdd, MODULE_VERSION),
        (CommandId::VAdd, 1),
    ];
    all.into_iter().filter_map(|(id, version)| Some((CommandSpec::of(id).module()?, version)))
}

/// MODULE LIST
pub(crate) fn module_list() -> Reply {
    let describe = |(name, version)| {
        let fields = [
            ("name", Reply::bulk_static(name)),
            ("ver", Reply::Integer(version)),
            ("path", Reply::bulk_static("")),
            ("args", Reply::Array(Vec::new())),
        ];
        Reply::Map(fields.map(|(field, value)| (Reply::bulk_static(field), value)).into())
    };
    Reply::Array(modules().map(describe).collect())
}

/// The section Modules of INFO.
pub(crate) fn module_lines() -> Vec<String> {
    modules()
        .map(|(name, version)| {
            format!("module:name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]")
        })
        .collect()
}

/// PING [message]
pub(crate) fn ping(args: &[Bytes], takes_only_messages: bool) -> Reply {
    match args {
        [_, message @ ..] if message.len() < 2 && takes_only_messages => {
            let message = message.first().cloned().unwrap_or_default();
            Reply::Array(vec![Reply::bulk_static("pong"), Reply::Bulk(message)])
        }
        [_] => Reply::Simple("PONG"),
        [_, message] => Reply::Bulk(message.clone()),
        _ => dstore_resp::CommandSpec::of(CommandId::Ping).arity_error(),
    }
}

/// AUTH [username] password, and HELLO. Also returns the refusal for ACL LOG if the password is wrong.
pub(crate) fn authenticate(
    env: Env<'_>,
    session: &mut Session,
    auth: &mut Auth,
    command: &Command,
    is_replica: bool,
    zone: &str,
) -> (OrError, Option<Refusal>) {
    let (args, default, mut refusal) = (&command.args[..], auth.default_user().clone(), None);
    let needs_no_password = default.takes_any_password() && !auth.is_in_doubt(env.now.mono);
    let mut log_in = |session: &mut Session, name: &Bytes, given: &Bytes| {
        if !auth.log_in(env.now.mono, session, name, given)? {
            let context = if session.transaction.is_open() { "multi" } else { "toplevel" };
            refusal = Some(Refusal { reason: "auth", context, object: args[0].clone(), user: name.clone() });
            return fail(WRONG_PASSWORD);
        }
        Ok(Reply::OK)
    };
    let reply = match args {
        _ if command.spec.id == CommandId::Hello => hello(session, args, is_replica, zone, log_in),
        [_, _] if needs_no_password => fail(
            "ERR AUTH <password> called without any password configured for the default user. \
             Are you sure your configuration is correct?",
        ),
        [_, given] => log_in(session, default.name(), given),
        [_, name, given] => log_in(session, name, given),
        _ => fail(SYNTAX),
    };
    if reply.is_ok() && brings_password(command.spec.id, args) {
        audit(session, "login", String::new);
    }
    (reply, refusal)
}

/// HELLO [version [AUTH user password] [SETNAME name]]
fn hello(
    session: &mut Session,
    args: &[Bytes],
    is_replica: bool,
    zone: &str,
    mut log_in: impl FnMut(&mut Session, &Bytes, &Bytes) -> OrError,
) -> OrError {
    let mut wanted = session.client.resp;
    if let Some(version) = args.get(1) {
        wanted = match parse_i64(version) {
            None => return fail("ERR Protocol version is not an integer or out of range"),
            Some(2) => ProtocolVersion::Resp2,
            Some(3) => ProtocolVersion::Resp3,
            Some(_) => return fail("NOPROTO unsupported protocol version"),
        };
    }
    let mut name = None;
    let mut rest = ArgumentReader::new(args.get(2..).unwrap_or_default());
    while let Some(option) = rest.peek() {
        if let Some([user, password]) = rest.accept_with::<2>("AUTH") {
            log_in(session, user, password)?;
        } else if let Some([given]) = rest.accept_with::<1>("SETNAME") {
            name = Some(valid_name(given, "Client names")?);
        } else {
            let option = one_line(option);
            return fail(format!("ERR Syntax error in HELLO option '{option}'"));
        }
    }
    if !session.is_authenticated() {
        return fail(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
             <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the \
             same time",
        );
    }
    session.client.name = name.unwrap_or_else(|| session.client.name.clone());
    session.client.resp = wanted;
    // StackExchange.Redis tells its name only after HELLO. Without INFO it would keep this role, and send no writes to a replica.
    let is_replica = is_replica && session.may_see_info();
    let field = |name: &'static str, value: Reply| (Reply::bulk_static(name), value);
    let mut fields = vec![
        field("server", Reply::bulk_static("redis")),
        field("version", Reply::bulk_static(REDIS_VERSION)),
        field("proto", Reply::Integer(if wanted == ProtocolVersion::Resp3 { 3 } else { 2 })),
        field("id", Reply::Integer(session.id().client().cast_signed())),
        field("mode", Reply::bulk_static("standalone")),
        field("role", Reply::bulk_static(if is_replica { "replica" } else { "master" })),
        field("modules", module_list()),
    ];
    if !zone.is_empty() {
        fields.push(field("availability_zone", Reply::Bulk(zone.to_owned().into())));
    }
    Ok(Reply::Map(fields))
}

pub(crate) fn check_name_size(name: &[u8], what: &str) -> OrError<()> {
    if name.len() > NAME_BYTES_MAX {
        return fail(format!("ERR {what} may have {NAME_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// Validates and copies a name. Names appear in CLIENT LIST, which separates fields by spaces and lines by newlines.
pub(super) fn valid_name(name: &[u8], what: &str) -> OrError<Bytes> {
    check_name_size(name, what)?;
    let printable = name.iter().all(|byte| (b'!'..=b'~').contains(byte));
    let refusal = || Reply::error(format!("ERR {what} cannot contain spaces, newlines or special characters."));
    printable.then(|| Bytes::copy_from_slice(name)).ok_or_else(refusal)
}
