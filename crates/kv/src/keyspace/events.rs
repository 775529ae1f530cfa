//! The keyspace events of a command, derived from its changes. So most commands need no code for them.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_resp::{Categories, CommandId, CommandSpec, Group};
use dstore_storage::layout::head::Head;
use dstore_storage::layout::{Stamp, key};

use crate::eval::change::Change;
use crate::eval::evaluation::Command;
use crate::eval::events::KeyspaceEvent;
use crate::types::stream::groups::is_new_consumer;
use crate::types::zset::bounds::parse_score;

/// A key changed by a command.
struct Changed<'a> {
    data_key: &'a Bytes,
    record: Option<&'a Bytes>,
    /// Whether it existed for clients before.
    was_there: bool,
    /// Whether it existed but had expired.
    had_expired: bool,
    /// Whether the new value has another type than the old one.
    has_new_type: bool,
}

/// The events caused by a command's changes, in an entry at `stamp`. `ordinal` is the number of versions that others used before it.
pub(crate) fn of_command(
    command: Command<'_>,
    changes: &[Change],
    (stamp, ordinal): (Stamp, u64),
) -> Vec<KeyspaceEvent> {
    if command.spec.group == Group::Scripting || command.spec.id == CommandId::SwapDb {
        // The commands called by a script have already reported their events. SWAPDB has none.
        return Vec::new();
    }
    let changed: Vec<Changed<'_>> = changes.iter().filter_map(|change| Changed::of(change, stamp)).collect();
    if matches!(command.spec.id, CommandId::MSet | CommandId::MSetNx | CommandId::MSetEx) {
        return of_several_strings(command, changed);
    }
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
    if changed.is_empty() && command.spec.full_name.starts_with("xgroup") {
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
            None if !one.was_there && (command.spec.id == CommandId::VAdd || command.spec.is_of_sketches()) => {
                if one.had_expired {
                    one.push(b'x', "expired", &mut happened);
                }
                one.push(b'n', "new", &mut happened);
            }
            None => {}
        }
        if sets_deadline && one.expires() {
            one.push(b'g', "expire", &mut happened);
        }
    }
    happened
}

/// Completes the events that a command has reported about its one key.
pub(crate) fn around(told: Vec<KeyspaceEvent>, changes: &[Change], stamp: Stamp) -> Vec<KeyspaceEvent> {
    let mut happened = Vec::new();
    let data_key = told[0].data_key.clone();
    let changed = match changes.iter().find_map(|change| Changed::of(change, stamp)) {
        Some(changed) => changed,
        // HSETEX has created a hash whose fields were due at once.
        None if told[0].name == "hset" => {
            Changed { data_key: &data_key, record: None, was_there: false, had_expired: false, has_new_type: false }
        }
        None => return told,
    };
    if changed.had_expired {
        changed.push(b'x', "expired", &mut happened);
    }
    if !changed.was_there {
        changed.push(b'n', "new", &mut happened);
    }
    happened.extend(told);
    if changed.record.is_none() {
        changed.push(b'g', "del", &mut happened);
    }
    happened
}

/// MSET and similar commands change a repeated key once, but report each time that it is named.
fn of_several_strings(command: Command<'_>, changed: Vec<Changed<'_>>) -> Vec<KeyspaceEvent> {
    let mut changed: BTreeMap<_, _> =
        changed.into_iter().filter_map(|one| Some((key::decode(one.data_key).ok()?.key, one))).collect();
    let (mut happened, sets_deadline) = (Vec::new(), sets_deadline(command));
    for name in command.spec.keys(command.args) {
        let Some(one) = changed.get_mut(&name[..]) else { continue };
        match one.record {
            Some(_) => one.tell(b'$', "set", &mut happened),
            None => one.tell(b'g', "del", &mut happened),
        }
        if sets_deadline && one.expires() {
            happened.insert(happened.len() - 1, KeyspaceEvent::new(b'g', "expire", one.data_key.clone()));
        }
        (one.was_there, one.had_expired, one.has_new_type) = (one.record.is_some(), false, false);
    }
    happened
}

/// What has happened to a stream of which a group has changed, and nothing else.
fn of_group(command: Command<'_>, change: &Change) -> Option<KeyspaceEvent> {
    let Change::Sub { key: data_key, .. } = change else { return None };
    let head = Bytes::copy_from_slice(key::head(data_key).ok()?);
    let changed =
        Changed { data_key: &head, record: Some(&head), was_there: true, had_expired: false, has_new_type: false };
    let (kind, name) = verb(command, &changed)?;
    Some(KeyspaceEvent::new(kind, name, head.clone()))
}

/// These commands create the consumer that they name if it does not exist.
fn new_consumer(change: &Change, first_version: u64) -> Option<KeyspaceEvent> {
    let Change::Sub { key: data_key, record: Some(record) } = change else { return None };
    let data_key = key::head(data_key).ok().filter(|_| is_new_consumer(data_key, record, first_version))?;
    Some(KeyspaceEvent::new(b't', "xgroup-createconsumer", Bytes::copy_from_slice(data_key)))
}

/// A key was evicted.
pub(crate) fn evicted(data_key: &[u8]) -> KeyspaceEvent {
    KeyspaceEvent::new(b'e', "evicted", Bytes::copy_from_slice(data_key))
}

/// The events of a sweep: expired keys, and hashes with expired fields.
pub(crate) fn of_sweep(
    changes: &[Change],
    mut fields: BTreeMap<Bytes, Vec<Bytes>>,
    stamp: Stamp,
) -> Vec<KeyspaceEvent> {
    let mut happened = Vec::new();
    for changed in changes.iter().filter_map(|change| Changed::of(change, stamp)) {
        if changed.had_expired {
            changed.push(b'x', "expired", &mut happened);
        } else if let Some(fields) = fields.remove(changed.data_key).filter(|fields| !fields.is_empty()) {
            happened.push(KeyspaceEvent { fields, ..KeyspaceEvent::new(b'h', "hexpired", changed.data_key.clone()) });
            if changed.record.is_none() {
                changed.push(b'g', "del", &mut happened);
            }
        }
    }
    happened
}

impl<'a> Changed<'a> {
    fn of(change: &'a Change, stamp: Stamp) -> Option<Changed<'a>> {
        let Change::Key { key, record, was } = change else { return None };
        let had_expired = was.is_some_and(|head| head.expired_at(stamp.ms()));
        let is = record.as_ref().and_then(|record| Head::decode(record).ok());
        let has_new_type = was.zip(is).is_some_and(|(was, is)| was.kind != is.kind);
        Some(Changed {
            data_key: key,
            record: record.as_ref(),
            was_there: was.is_some() && !had_expired,
            had_expired,
            has_new_type,
        })
    }

    /// Whether this is the first (or second) key of a command with two keys.
    fn is(&self, command: Command<'_>, first: bool) -> bool {
        let Ok(name) = key::decode(self.data_key) else { return false };
        match command.spec.id {
            CommandId::Move => self.record.is_none() == first,
            _ => command.args[if first { 1 } else { 2 }] == name.key,
        }
    }

    fn push(&self, kind: u8, name: &'static str, happened: &mut Vec<KeyspaceEvent>) {
        happened.push(KeyspaceEvent::new(kind, name, self.data_key.clone()));
    }

    /// Adds the event, and related events before and after it.
    fn tell(&self, kind: u8, name: &'static str, happened: &mut Vec<KeyspaceEvent>) {
        if self.had_expired {
            self.push(b'x', "expired", happened);
        }
        // COPY and RESTORE remove what they replace first; RENAME and MOVE have said it already.
        let is_new = match name {
            "copy_to" | "restore" => true,
            "rename_to" | "move_to" => false,
            _ => self.record.is_some() && !self.was_there,
        };
        if is_new {
            self.push(b'n', "new", happened);
        }
        let replaces_last = matches!(name, "copy_to" | "rename_to" | "restore");
        if !replaces_last && (name == "set" || name.ends_with("store")) {
            self.tell_replaced(happened);
        }
        if self.record.is_some() || self.was_there {
            self.push(kind, name, happened);
        }
        if replaces_last {
            self.tell_replaced(happened);
        }
        // The last element was removed, and with it the key.
        if self.record.is_none() && self.was_there && !matches!(kind, b'g' | b'd') {
            self.push(b'g', "del", happened);
        }
    }

    fn tell_replaced(&self, happened: &mut Vec<KeyspaceEvent>) {
        if self.was_there {
            self.push(b'o', "overwritten", happened);
            if self.has_new_type {
                self.push(b'c', "type_changed", happened);
            }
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

/// The letter of the events of a command.
fn kind_of(spec: &CommandSpec) -> u8 {
    match spec.group {
        Group::String | Group::Bitmap | Group::HyperLogLog => b'$',
        Group::List => b'l',
        Group::Set => b's',
        Group::Hash => b'h',
        Group::SortedSet | Group::Geo => b'z',
        Group::Stream => b't',
        _ if spec.own_categories.has(Categories::ARRAY) => b'a',
        _ if spec.own_categories.has(Categories::JSON) => b'd',
        _ => b'g',
    }
}

/// The event for a key changed by a command. None: the key was deleted, or there is no event.
fn verb(command: Command<'_>, changed: &Changed<'_>) -> Option<(u8, &'static str)> {
    let Command { spec, args } = command;
    let has = |word: &[u8]| args[2..].iter().any(|arg| arg.eq_ignore_ascii_case(word));
    let is_store = spec.full_name.ends_with("store") || spec.full_name.starts_with("georadius");
    let kind = kind_of(spec);
    // If these commands leave no key, it was deleted instead. Sketches have no events.
    if spec.is_of_sketches() || (changed.record.is_none() && (matches!(kind, b'$' | b'g') || is_store)) {
        return None;
    }
    let name = match spec.id {
        CommandId::Set | CommandId::SetNx | CommandId::SetEx | CommandId::PSetEx | CommandId::GetSet => "set",
        CommandId::BitOp | CommandId::KvCas => "set",
        CommandId::BitField => "setbit",
        CommandId::Incr | CommandId::Decr | CommandId::IncrBy | CommandId::DecrBy => "incrby",
        CommandId::PfMerge => "pfadd",
        CommandId::GetEx if has(b"persist") => return Some((b'g', "persist")),
        CommandId::GetEx => return Some((b'g', "expire")),
        CommandId::PExpire | CommandId::ExpireAt | CommandId::PExpireAt => "expire",
        CommandId::Copy => "copy_to",
        CommandId::FtAdd => return Some((b'h', "hset")),
        CommandId::JsonForget => "json.del",
        CommandId::RestoreAsking => "restore",
        CommandId::Sort => return Some((b'l', "sortstore")),
        CommandId::LPushX => "lpush",
        CommandId::RPushX => "rpush",
        CommandId::BLPop => "lpop",
        CommandId::BRPop => "rpop",
        CommandId::LMPop | CommandId::BLMPop => where_from(args, ["lpop", "rpop"]),
        // These report their own events, unless they have only removed expired fields.
        CommandId::HDel | CommandId::HGetDel => "hexpired",
        CommandId::ZAdd
            if args[2..]
                .iter()
                .take_while(|arg| parse_score(arg).is_none())
                .any(|arg| arg.eq_ignore_ascii_case(b"incr")) =>
        {
            "zincr"
        }
        CommandId::ZIncrBy => "zincr",
        CommandId::GeoAdd => "zadd",
        CommandId::GeoRadius | CommandId::GeoRadiusByMember => "georadiusstore",
        CommandId::BZPopMin => "zpopmin",
        CommandId::BZPopMax => "zpopmax",
        CommandId::ZMPop | CommandId::BZMPop => where_from(args, ["zpopmin", "zpopmax"]),
        CommandId::XDelEx | CommandId::XAckDel => "xdel",
        CommandId::XGroupCreate => "xgroup-create",
        CommandId::XGroupSetId => "xgroup-setid",
        CommandId::XGroupDestroy => "xgroup-destroy",
        CommandId::XGroupCreateConsumer => "xgroup-createconsumer",
        CommandId::XGroupDelConsumer => "xgroup-delconsumer",
        CommandId::PfCount
        | CommandId::FtSugAdd
        | CommandId::FtSugDel
        | CommandId::VAdd
        | CommandId::VRem
        | CommandId::VSetAttr
        | CommandId::KvVRestore
        | CommandId::PfDebug
        | CommandId::XReadGroup
        | CommandId::XAck
        | CommandId::XCfgSet
        | CommandId::XIdmpRecord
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
    // The value of a condition may look like an option, but no number follows it.
    let is_deadline = |pair: &[Bytes]| {
        options.iter().any(|option| pair[0].eq_ignore_ascii_case(option))
            && pair[1].first().is_some_and(u8::is_ascii_digit)
    };
    match spec.id {
        CommandId::SetEx | CommandId::PSetEx => true,
        CommandId::Set | CommandId::KvCas => args.windows(2).skip(3).any(is_deadline),
        CommandId::MSetEx => args.windows(2).skip(2 + 2 * spec.keys(args).count()).any(is_deadline),
        _ => false,
    }
}
