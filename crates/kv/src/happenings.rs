//! The keyspace events of a command, derived from its changes. So the commands themselves need no code for them.

use bytes::Bytes;
use dstore_resp::{CommandId, Group};
use dstore_storage::layout::{Head, Stamp, key};

use crate::change::Change;
use crate::evaluation::Command;
use crate::events::Happening;
use crate::stream::groups::is_new_consumer;

/// A key changed by a command.
struct Changed<'a> {
    data_key: &'a Bytes,
    record: Option<&'a Bytes>,
    /// Whether it existed for clients before.
    was_there: bool,
    /// Whether it existed but had expired.
    had_expired: bool,
}

/// The events caused by a command's changes, in an entry at `stamp`. `ordinal` is the number of versions that others used before it.
pub(crate) fn of_command(command: Command<'_>, changes: &[Change], (stamp, ordinal): (Stamp, u64)) -> Vec<Happening> {
    if command.spec.group == Group::Scripting {
        // The commands called by the script have already reported their events.
        return Vec::new();
    }
    let changed: Vec<Changed<'_>> = changes.iter().filter_map(|change| Changed::of(change, stamp)).collect();
    let mut happened = Vec::new();
    if let Some(steps) = steps(command) {
        // RENAME and MOVE create the new key first, as Redis does.
        let is_early = steps[1].1 == b'g';
        for one in changed.iter().filter(|one| is_early && one.is(command, false)) {
            one.push(b'n', "new", &mut happened);
        }
        for (of_first, kind, name) in steps {
            changed.iter().filter(|one| one.is(command, of_first)).for_each(|one| one.tell(kind, name, &mut happened));
        }
        return happened;
    }
    if changed.is_empty() && command.spec.group == Group::Stream {
        // Groups have records of their own.
        happened.extend(changes.iter().find_map(|change| of_group(command, change)));
    }
    if matches!(command.spec.id, CommandId::XReadGroup | CommandId::XClaim | CommandId::XAutoClaim) {
        happened.extend(changes.iter().filter_map(|change| new_consumer(change, stamp.as_u64() + ordinal)));
    }
    let sets_deadline = sets_deadline(command);
    for one in &changed {
        match verb(command, one) {
            Some((kind, name)) => one.tell(kind, name, &mut happened),
            None if one.record.is_none() => one.tell(b'g', "del", &mut happened),
            None => {}
        }
        if sets_deadline && one.expires() {
            one.push(b'g', "expire", &mut happened);
        }
    }
    happened
}

/// What has happened to a stream of which a group has changed, and nothing else.
fn of_group(command: Command<'_>, change: &Change) -> Option<Happening> {
    let Change::Sub { key: data_key, .. } = change else { return None };
    let head = Bytes::copy_from_slice(key::head(data_key).ok()?);
    let changed = Changed { data_key: &head, record: Some(&head), was_there: true, had_expired: false };
    let (kind, name) = verb(command, &changed)?;
    Some(Happening { kind, name, data_key: head.clone() })
}

/// These commands create the consumer that they name if it does not exist.
fn new_consumer(change: &Change, first_version: u64) -> Option<Happening> {
    let Change::Sub { key: data_key, record: Some(record) } = change else { return None };
    let data_key = key::head(data_key).ok().filter(|_| is_new_consumer(data_key, record, first_version))?;
    Some(Happening { kind: b't', name: "xgroup-createconsumer", data_key: Bytes::copy_from_slice(data_key) })
}

/// A key was evicted.
pub(crate) fn evicted(data_key: &[u8]) -> Happening {
    Happening { kind: b'e', name: "evicted", data_key: Bytes::copy_from_slice(data_key) }
}

/// The events of a sweep: expired keys, and hashes with expired fields.
pub(crate) fn of_sweep(changes: &[Change], stamp: Stamp) -> Vec<Happening> {
    let mut happened = Vec::new();
    for changed in changes.iter().filter_map(|change| Changed::of(change, stamp)) {
        if changed.had_expired {
            changed.push(b'x', "expired", &mut happened);
        } else {
            changed.tell(b'h', "hexpired", &mut happened);
        }
    }
    happened
}

impl<'a> Changed<'a> {
    fn of(change: &'a Change, stamp: Stamp) -> Option<Changed<'a>> {
        let Change::Key { key, record, was } = change else { return None };
        let had_expired = was.is_some_and(|head| head.expired_at(stamp.ms()));
        Some(Changed { data_key: key, record: record.as_ref(), was_there: was.is_some() && !had_expired, had_expired })
    }

    /// Whether this is the first (or second) key of a command with two keys.
    fn is(&self, command: Command<'_>, first: bool) -> bool {
        let Ok(name) = key::decode(self.data_key) else { return false };
        match command.spec.id {
            CommandId::Move => self.record.is_none() == first,
            _ => command.args[if first { 1 } else { 2 }] == name.key,
        }
    }

    fn push(&self, kind: u8, name: &'static str, happened: &mut Vec<Happening>) {
        happened.push(Happening { kind, name, data_key: self.data_key.clone() });
    }

    /// Adds the event, and related events before and after it.
    fn tell(&self, kind: u8, name: &'static str, happened: &mut Vec<Happening>) {
        if self.had_expired {
            self.push(b'x', "expired", happened);
        }
        // COPY removes what it replaces first; RENAME and MOVE have said it already.
        let is_new = match name {
            "copy_to" => true,
            "rename_to" | "move_to" => false,
            _ => self.record.is_some() && !self.was_there,
        };
        if is_new {
            self.push(b'n', "new", happened);
        }
        if self.record.is_some() || self.was_there {
            self.push(kind, name, happened);
        }
        // The last element was removed, and with it the key.
        if self.record.is_none() && self.was_there && kind != b'g' {
            self.push(b'g', "del", happened);
        }
    }

    fn expires(&self) -> bool {
        self.record.and_then(|record| Head::decode(record).ok()).is_some_and(|head| head.expires_at_ms.is_some())
    }
}

/// The events of a command with different effects on its two keys: (whether it is the first key, kind, name).
fn steps(command: Command<'_>) -> Option<[(bool, u8, &'static str); 2]> {
    let ends = |from: &[u8], to: &[u8]| {
        let is_left = |end: &[u8]| end.eq_ignore_ascii_case(b"left");
        let push = if is_left(to) { "lpush" } else { "rpush" };
        Some([(false, b'l', push), (true, b'l', if is_left(from) { "lpop" } else { "rpop" })])
    };
    match command.spec.id {
        CommandId::LMove | CommandId::BLMove => ends(&command.args[3], &command.args[4]),
        CommandId::RPopLPush | CommandId::BRPopLPush => ends(b"right", b"left"),
        CommandId::SMove => Some([(true, b's', "srem"), (false, b's', "sadd")]),
        CommandId::Rename | CommandId::RenameNx => Some([(true, b'g', "rename_from"), (false, b'g', "rename_to")]),
        CommandId::Move => Some([(true, b'g', "move_from"), (false, b'g', "move_to")]),
        _ => None,
    }
}

/// The event for a key changed by a command. None: the key was deleted, or there is no event.
fn verb(command: Command<'_>, changed: &Changed<'_>) -> Option<(u8, &'static str)> {
    let Command { spec, args } = command;
    let has = |word: &[u8]| args[2..].iter().any(|arg| arg.eq_ignore_ascii_case(word));
    let is_store = spec.full_name.ends_with("store") || spec.full_name.starts_with("georadius");
    let kind = match spec.group {
        Group::String | Group::Bitmap | Group::HyperLogLog => b'$',
        Group::List => b'l',
        Group::Set => b's',
        Group::Hash => b'h',
        Group::SortedSet | Group::Geo => b'z',
        Group::Stream => b't',
        _ => b'g',
    };
    // If these commands leave no key, it was deleted instead.
    if changed.record.is_none() && (matches!(kind, b'$' | b'g') || is_store) {
        return None;
    }
    let name = match spec.id {
        CommandId::Set | CommandId::SetNx | CommandId::SetEx | CommandId::PSetEx | CommandId::GetSet => "set",
        CommandId::MSet | CommandId::MSetNx | CommandId::MSetEx | CommandId::BitOp | CommandId::KvCas => "set",
        CommandId::BitField => "setbit",
        CommandId::Incr | CommandId::Decr | CommandId::IncrBy | CommandId::DecrBy => "incrby",
        CommandId::PfMerge => "pfadd",
        CommandId::GetEx if has(b"persist") => return Some((b'g', "persist")),
        CommandId::GetEx => return Some((b'g', "expire")),
        CommandId::PExpire | CommandId::ExpireAt | CommandId::PExpireAt => "expire",
        CommandId::Copy => "copy_to",
        CommandId::Sort => return Some((b'l', "sortstore")),
        CommandId::LPushX => "lpush",
        CommandId::RPushX => "rpush",
        CommandId::BLPop => "lpop",
        CommandId::BRPop => "rpop",
        CommandId::LMPop | CommandId::BLMPop => where_from(args, ["lpop", "rpop"]),
        CommandId::HMSet | CommandId::HSetNx | CommandId::HSetEx => "hset",
        CommandId::HGetDel => "hdel",
        CommandId::HGetEx if has(b"persist") => "hpersist",
        CommandId::HGetEx | CommandId::HPExpire | CommandId::HExpireAt | CommandId::HPExpireAt => "hexpire",
        CommandId::ZAdd if has(b"incr") => "zincr",
        CommandId::ZIncrBy => "zincr",
        CommandId::GeoAdd => "zadd",
        CommandId::GeoRadius | CommandId::GeoRadiusByMember => "georadiusstore",
        CommandId::BZPopMin => "zpopmin",
        CommandId::BZPopMax => "zpopmax",
        CommandId::ZMPop | CommandId::BZMPop => where_from(args, ["zpopmin", "zpopmax"]),
        CommandId::XGroupCreate => "xgroup-create",
        CommandId::XGroupSetId => "xgroup-setid",
        CommandId::XGroupDestroy => "xgroup-destroy",
        CommandId::XGroupCreateConsumer => "xgroup-createconsumer",
        CommandId::XGroupDelConsumer => "xgroup-delconsumer",
        CommandId::PfCount
        | CommandId::PfDebug
        | CommandId::XReadGroup
        | CommandId::XAck
        | CommandId::XClaim
        | CommandId::XAutoClaim => {
            return None;
        }
        _ => spec.full_name,
    };
    Some((kind, name))
}

/// Which end LMPOP, ZMPOP and similar commands take from: the word after their keys tells.
fn where_from(args: &[Bytes], [first, last]: [&'static str; 2]) -> &'static str {
    let is_last = |arg: &Bytes| arg.eq_ignore_ascii_case(b"right") || arg.eq_ignore_ascii_case(b"max");
    let options = args
        .iter()
        .rev()
        .find(|arg| is_last(arg) || arg.eq_ignore_ascii_case(b"left") || arg.eq_ignore_ascii_case(b"min"));
    if options.is_some_and(is_last) { last } else { first }
}

/// Whether a command may set an expiry on strings, which causes a second event.
fn sets_deadline(Command { spec, args }: Command<'_>) -> bool {
    let options: [&[u8]; 4] = [b"ex", b"px", b"exat", b"pxat"];
    match spec.id {
        CommandId::SetEx | CommandId::PSetEx => true,
        CommandId::Set | CommandId::MSetEx | CommandId::KvCas => {
            args[3..].iter().any(|arg| options.iter().any(|option| arg.eq_ignore_ascii_case(option)))
        }
        _ => false,
    }
}
