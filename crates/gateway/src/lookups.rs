//! [`Lookups`]: hits and misses by database.
//!
//! Redis counts one of them for each key that a command reads. A gateway sees only the command and its reply, which may come from another
//! node, so it infers from these whether the key was there. Where a missing key and a missing member give the same reply, it must guess.

use bytes::Bytes;
use dstore_kv::PerDatabase;
use dstore_resp::{CommandId, Reply, parse_i64};
use dstore_wire::Command;

use crate::reply::error_text;

/// At most so many items of a reply are looked at. The others are assumed to be alike.
const INSPECTED_ITEMS_MAX: u64 = 100_000;

/// Counters by database, since the start or the last reset.
#[derive(Clone, Debug, Default)]
pub struct Lookups {
    /// Keys that a read has found.
    pub hits: PerDatabase,
    /// Keys that a read has not found.
    pub misses: PerDatabase,
}

impl Lookups {
    /// Counts the keys of an answered command. GET and SET take the shortest way.
    #[inline]
    pub(crate) fn count(&mut self, command: &Command, reply: &Reply) {
        let db = command.db;
        match (command.spec.id, reply) {
            (CommandId::Get, Reply::Bulk(_)) => self.hits[db] += 1,
            (CommandId::Get, Reply::Null) => self.misses[db] += 1,
            (CommandId::Get, Reply::Encoded(bytes)) if matches!(bytes[..], [b'$', b'0'..=b'9', ..]) => {
                self.hits[db] += 1
            }
            (CommandId::Get, Reply::Encoded(bytes)) if matches!(bytes[..], [b'$' | b'_', ..]) => self.misses[db] += 1,
            (CommandId::Set, Reply::Simple(_)) => {}
            (CommandId::Set, Reply::Encoded(bytes)) if bytes.first() == Some(&b'+') => {}
            _ => self.count_by_evidence(db, command, reply),
        }
    }

    #[inline(never)]
    fn count_by_evidence(&mut self, db: u8, command: &Command, reply: &Reply) {
        let Some(evidence) = Evidence::of(command) else { return };
        if let Some(text) = error_text(reply) {
            // Such a key was found. Other errors mostly come before the lookup.
            self.hits[db] += u64::from(text.starts_with(b"WRONGTYPE"));
            return;
        }
        let keys = command.spec.keys(&command.args).count() as u64;
        let hits = evidence.hits(keys, reply).min(keys);
        self.hits[db] += hits;
        self.misses[db] += keys - hits;
    }

    pub(crate) fn add(&mut self, more: &Lookups) {
        self.hits.merge(&more.hits, u64::wrapping_add);
        self.misses.merge(&more.misses, u64::wrapping_add);
    }
}

/// How the reply of a command shows that its keys exist.
#[derive(Clone, Copy)]
enum Evidence {
    /// It is not null, an empty collection, or the type `none`.
    Something,
    /// It is not 0, and not the empty string.
    Length,
    /// It is not -2.
    Deadline,
    /// It is the number of keys that exist.
    Number,
    /// It has an item for each key, which is null for a missing one.
    ItemPerKey,
    /// It has an item for each member, and one of them is neither null nor -2.
    ItemPerMember,
    /// It is a cursor and some members.
    Page,
    /// It answers a question about members, whose answer is often no although the key exists. The key counts as found.
    Unknown,
}

impl Evidence {
    /// None for a command that counts no lookups.
    fn of(command: &Command) -> Option<Evidence> {
        use CommandId::*;
        Some(match command.spec.id {
            Set if command.args.iter().skip(3).any(|option| option.eq_ignore_ascii_case(b"GET")) => Evidence::Something,
            Sort if command.spec.keys(&command.args).count() == 1 => Evidence::Something,
            Get | GetEx | GetDel | GetSet | Digest | Dump | Type | SortRo => Evidence::Something,
            ObjectEncoding | ObjectFreq | ObjectIdleTime | ObjectRefCount => Evidence::Something,
            HGet | HGetAll | HKeys | HVals | HRandField | LIndex | LRange | LPos => Evidence::Something,
            SMembers | SRandMember | SInter | SUnion | SDiff | XRange | XRevRange => Evidence::Something,
            ZScore | ZRank | ZRevRank | ZRandMember | ZUnion | ZInter | ZDiff | ZRange | ZRevRange => {
                Evidence::Something
            }
            ZRangeByScore | ZRevRangeByScore | ZRangeByLex | ZRevRangeByLex => Evidence::Something,
            GeoDist | GeoSearch | GeoRadiusRo | GeoRadiusByMemberRo => Evidence::Something,
            StrLen | GetRange | SubStr | Lcs | BitCount | PfCount => Evidence::Length,
            HLen | HStrLen | LLen | SCard | SInterCard | ZCard | ZInterCard | XLen => Evidence::Length,
            Ttl | PTtl | ExpireTime | PExpireTime => Evidence::Deadline,
            Exists | Touch => Evidence::Number,
            MGet => Evidence::ItemPerKey,
            HMGet | HTtl | HPTtl | HExpireTime | HPExpireTime | ZMScore | GeoPos | GeoHash => Evidence::ItemPerMember,
            HScan | SScan | ZScan => Evidence::Page,
            HExists | SIsMember | SMIsMember | ZCount | ZLexCount | GetBit | BitPos | BitFieldRo => Evidence::Unknown,
            XRead | XPending | XInfoConsumers | XInfoGroups | XInfoStream => Evidence::Unknown,
            _ => return None,
        })
    }

    /// How many of a command's keys were found.
    fn hits(self, keys: u64, reply: &Reply) -> u64 {
        let are_found = match (self, Gist::of(reply)) {
            (Evidence::Number, Gist::Integer(found)) => return u64::try_from(found).unwrap_or(0),
            (Evidence::ItemPerKey, _) => {
                return count_items(reply, |item| item != Gist::Null) * keys / keys.clamp(1, INSPECTED_ITEMS_MAX);
            }
            (Evidence::Something, gist) => !matches!(gist, Gist::Null | Gist::Items(0)),
            (Evidence::Length, gist) => !matches!(gist, Gist::Integer(0) | Gist::Text(0)),
            (Evidence::Deadline, gist) => gist != Gist::Integer(-2),
            (Evidence::ItemPerMember, _) => count_items(reply, |it| !matches!(it, Gist::Null | Gist::Integer(-2))) > 0,
            (Evidence::Page, _) => count_items(reply, |item| matches!(item, Gist::Text(2..) | Gist::Items(1..))) > 0,
            (Evidence::Number | Evidence::Unknown, _) => true,
        };
        if are_found { keys } else { 0 }
    }
}

/// What matters here about a reply, whether it is encoded already or not.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gist {
    /// Also the type `none`.
    Null,
    Integer(i64),
    /// A string of this length.
    Text(usize),
    /// A collection with so many items or pairs.
    Items(usize),
    Other,
}

impl Gist {
    fn of(reply: &Reply) -> Gist {
        match reply {
            Reply::Null | Reply::NullArray | Reply::Simple("none") => Gist::Null,
            Reply::Integer(number) => Gist::Integer(*number),
            Reply::Bulk(text) => Gist::Text(text.len()),
            Reply::Array(items) | Reply::Set(items) => Gist::Items(items.len()),
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Named(pairs) => Gist::Items(pairs.len()),
            _ => Gist::read(&mut encoded(reply)).unwrap_or(Gist::Other),
        }
    }

    /// Reads one line of the protocol.
    fn read(bytes: &mut impl Iterator<Item = u8>) -> Option<Gist> {
        // The longest line that matters has a number of 64 bits with its sign.
        let (kind, mut line, mut length) = (bytes.next()?, [0; 20], 0);
        for byte in bytes.by_ref().take_while(|byte| *byte != b'\n').filter(|byte| *byte != b'\r') {
            if let Some(place) = line.get_mut(length) {
                *place = byte;
                length += 1;
            }
        }
        let (line, size) = (&line[..length], |number| usize::try_from(number).ok());
        Some(match kind {
            b'_' => Gist::Null,
            b'+' if line == b"none" => Gist::Null,
            b':' => Gist::Integer(parse_i64(line)?),
            b'$' => size(parse_i64(line)?).map_or(Gist::Null, Gist::Text),
            b'*' | b'~' | b'%' => size(parse_i64(line)?).map_or(Gist::Null, Gist::Items),
            _ => Gist::Other,
        })
    }
}

/// The bytes of a reply that is encoded already; none for any other.
fn encoded(reply: &Reply) -> impl Iterator<Item = u8> {
    let pieces: &[Bytes] = match reply {
        Reply::Encoded(bytes) => std::slice::from_ref(bytes),
        Reply::Pieces(pieces) => pieces,
        _ => &[],
    };
    pieces.iter().flat_map(|piece| piece.iter().copied())
}

/// Counts those of an array's first items that pass a test. In an encoded one, it skips the strings, and ends with the first nested collection.
fn count_items(reply: &Reply, passes: impl Fn(Gist) -> bool) -> u64 {
    if let Reply::Array(items) = reply {
        return items.iter().take(INSPECTED_ITEMS_MAX as usize).filter(|item| passes(Gist::of(item))).count() as u64;
    }
    let (mut bytes, mut count) = (encoded(reply), 0);
    Gist::read(&mut bytes);
    for _ in 0..INSPECTED_ITEMS_MAX {
        let Some(item) = Gist::read(&mut bytes) else { break };
        count += u64::from(passes(item));
        match item {
            Gist::Text(length) => _ = bytes.nth(length.saturating_add(1)),
            Gist::Items(_) => break,
            Gist::Null | Gist::Integer(_) | Gist::Other => {}
        }
    }
    count
}
