//! [`Filter`]: selects connections for CLIENT LIST and CLIENT KILL, by the conditions of Redis and Valkey.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dstore_resp::{CommandId, parse_i64};
use dstore_wire::{Now, SessionId};

use crate::auth::Auth;
use crate::reply::{OrError, SYNTAX, either, fail, one_line};
use crate::session::Session;

/// The letters that Valkey has for flags of clients.
const FLAGS: &[u8] = b"OSMPxbtRBdcuAUreTIiEN";

enum Condition {
    Ids(BTreeSet<i64>),
    /// Whether it has subscriptions; none for the types of replication, which no client has.
    Type(Option<bool>),
    Address(Bytes),
    LocalAddress(Bytes),
    Ip(Bytes),
    User(Bytes),
    Name(Bytes),
    LibName(Bytes),
    LibVersion(Bytes),
    Db(i64),
    /// At least so many seconds.
    Age(u64),
    Idle(u64),
    Flags(BTreeSet<u8>),
    TakesRedirects,
}

impl Condition {
    /// `option` is in upper case, and may begin with `NOT-`.
    fn parse(option: &str, value: &Bytes, auth: &Auth) -> OrError<Condition> {
        let number = |name: &str| {
            parse_i64(value).map_or_else(|| fail(format!("ERR {name} is not an integer or out of range")), Ok)
        };
        let seconds = |name: &str| match number(name)? {
            seconds @ 1.. => Ok(seconds.cast_unsigned()),
            _ => fail(format!("ERR {name} should be greater than 0")),
        };
        let negated = option.strip_prefix("NOT-");
        Ok(match negated.unwrap_or(option) {
            "TYPE" => Condition::Type(match value.to_ascii_lowercase().as_slice() {
                b"normal" => Some(false),
                b"pubsub" => Some(true),
                b"master" | b"primary" | b"replica" | b"slave" => None,
                _ => return fail(format!("ERR Unknown client type '{}'", one_line(value))),
            }),
            "ADDR" => Condition::Address(value.clone()),
            "LADDR" => Condition::LocalAddress(value.clone()),
            "IP" => Condition::Ip(value.clone()),
            "USER" if auth.user(value).is_some() => Condition::User(value.clone()),
            "USER" => return fail(format!("ERR No such user '{}'", one_line(value))),
            "NAME" => Condition::Name(value.clone()),
            "LIB-NAME" => Condition::LibName(value.clone()),
            "LIB-VER" => Condition::LibVersion(value.clone()),
            "DB" => match number(option)? {
                db if auth.databases().database(db).is_some() => Condition::Db(db),
                _ => return fail(format!("ERR {option} number should be between 0 and {}", auth.databases().last())),
            },
            "MAXAGE" if negated.is_none() => Condition::Age(seconds("maxage")?),
            "IDLE" if negated.is_none() => Condition::Idle(seconds("idle")?),
            "FLAGS" if value.iter().all(|flag| FLAGS.contains(flag)) => {
                Condition::Flags(value.iter().copied().collect())
            }
            "CAPA" if value.iter().all(|capa| *capa == b'r') => Condition::TakesRedirects,
            name @ ("FLAGS" | "CAPA") => {
                let (name, filter) = (name.to_ascii_lowercase(), negated.map_or("provided", |_| option));
                return fail(format!("ERR Unknown {name} found in the {filter} filter: {}", one_line(value)));
            }
            _ => return fail(SYNTAX),
        })
    }

    fn holds(&self, now: Now, session: &Session, flags: &str) -> bool {
        let (client, seconds_since) = (&session.client, |then| now.wall_us.saturating_sub(then) / 1_000_000);
        match self {
            Condition::Ids(ids) => ids.contains(&session.id().client().cast_signed()),
            Condition::Type(listens) => *listens == Some(flags.contains('P')),
            Condition::Address(address) => *address == client.address.remote,
            Condition::LocalAddress(address) => *address == client.address.local,
            Condition::Ip(ip) => {
                client.address.remote.rsplit_once(':').is_some_and(|(host, _)| ip == host.trim_matches(['[', ']']))
            }
            Condition::User(user) => user == session.user().name(),
            Condition::Name(name) => !name.is_empty() && *name == client.name,
            Condition::LibName(name) => !name.is_empty() && *name == client.lib_name,
            Condition::LibVersion(version) => !version.is_empty() && *version == client.lib_version,
            Condition::Db(db) => *db == i64::from(client.db),
            Condition::Age(seconds) => seconds_since(client.connected_us) >= *seconds,
            Condition::Idle(seconds) => seconds_since(client.active_us) >= *seconds,
            Condition::Flags(wanted) => wanted.iter().all(|flag| flags.as_bytes().contains(flag)),
            Condition::TakesRedirects => client.takes_redirects,
        }
    }
}

/// See the [module](self).
pub(super) struct Filter {
    /// By their option. One that is given twice counts as given last.
    conditions: BTreeMap<String, Condition>,
    skipped: Option<SessionId>,
}

impl Filter {
    /// Parses the arguments behind the subcommand. `asker` is the calling client, if it is connected here.
    pub(super) fn parse(
        command: CommandId,
        mut args: &[Bytes],
        asker: Option<SessionId>,
        auth: &Auth,
    ) -> OrError<Filter> {
        let kills = command == CommandId::ClientKill;
        let (mut conditions, mut skips_asker) = (BTreeMap::new(), kills);
        if kills && let [address] = args {
            conditions.insert("ADDR".to_owned(), Condition::Address(address.clone()));
            return Ok(Filter { conditions, skipped: None });
        }
        while !args.is_empty() {
            let [option, value, ..] = args else { return fail(SYNTAX) };
            let (option, mut used) = (one_line(option).to_ascii_uppercase(), 2);
            if option == "SKIPME" {
                skips_asker = either(value, "yes", "no")?;
            } else if option == "ID" || option == "NOT-ID" {
                let ids: Vec<i64> = args[1..].iter().map_while(|id| parse_i64(id)).collect();
                used = 1 + ids.len();
                if kills && ids.iter().min().is_none_or(|id| *id < 1) {
                    return fail("ERR client-id should be greater than 0");
                } else if !kills && (ids.is_empty() || args.len() == used + 1) {
                    return fail("ERR Invalid client ID");
                }
                conditions.insert(option, Condition::Ids(ids.into_iter().collect()));
            } else {
                let condition = Condition::parse(&option, value, auth)?;
                conditions.insert(option, condition);
            }
            args = &args[used..];
        }
        Ok(Filter { conditions, skipped: asker.filter(|_| skips_asker) })
    }

    /// Whether it selects a session, which has these flags in CLIENT LIST.
    pub(super) fn keeps(&self, now: Now, session: &Session, flags: &str) -> bool {
        Some(session.id()) != self.skipped
            && self.conditions.iter().all(|(option, it)| it.holds(now, session, flags) != option.starts_with("NOT-"))
    }
}
