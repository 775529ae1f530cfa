//! The keys of a request, and what else it names: channels, and the ends of spans.

use std::ops::Range;

use bytes::Bytes;

use super::flags::{KeyFlags, Traits};
use super::key_positions::KeyPositions;
use super::table::{CommandId, CommandSpec};

/// The options of SET and DELEX that look at the value.
const CONDITIONS: &[&[u8]] = &[b"ifeq", b"ifne", b"ifdeq", b"ifdne"];

/// The keys of a request. Most have one, which is found without a look at everything else.
enum Keys<'a, I> {
    One(Option<&'a Bytes>),
    More(I),
}

impl<'a, I: Iterator<Item = &'a Bytes>> Iterator for Keys<'a, I> {
    type Item = &'a Bytes;

    #[inline]
    fn next(&mut self) -> Option<&'a Bytes> {
        match self {
            Keys::One(key) => key.take(),
            Keys::More(keys) => keys.next(),
        }
    }
}

impl CommandSpec {
    /// The keys of a request for this command, in order.
    pub fn keys<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        if self.has_one_key() { Keys::One(args.get(1)) } else { Keys::More(self.all_keys(args)) }
    }

    fn all_keys<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        let [first, more, counted] = self.keys.map(|keys| if keys.are_any() { keys } else { KeyPositions::NONE });
        let [first, more, counted] = [first, more, counted].map(|keys| keys.select(args));
        let positions = first.chain(more).chain(counted).chain(self.store_key(args)).chain(self.stream_keys(args));
        positions.map(|at| &args[at])
    }

    /// The position of each key of a request, and what the command does to that key.
    pub fn key_uses<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = (usize, KeyFlags)> + use<'a> {
        let [first, more, counted] = self.keys.map(|keys| if keys.are_any() { keys } else { KeyPositions::NONE });
        let uses = |keys: KeyPositions, flags: KeyFlags| keys.select(args).map(move |at| (at, flags));
        let reads = |at| (at, KeyFlags::RO.with(KeyFlags::ACCESS));
        let stores = |at| (at, KeyFlags::OW.with(KeyFlags::UPDATE));
        let first_flags = if first.first == 0 { KeyFlags::NONE } else { self.key_flags(args) };
        let listed = uses(first, first_flags).chain(uses(more, more.flags)).chain(uses(counted, counted.flags));
        listed.chain(self.stream_keys(args).map(reads)).chain(self.store_key(args).map(stores))
    }

    /// The positions of the channels that a request publishes to or subscribes to, or of the patterns of PSUBSCRIBE.
    pub fn channels(&self, args: &[Bytes]) -> Range<usize> {
        if self.traits.has(Traits::PUBLISHES) {
            1..args.len().min(2)
        } else if self.traits.has(Traits::SUBSCRIBES) {
            1..args.len()
        } else {
            0..0
        }
    }

    /// Whether [`CommandSpec::channels`] are patterns.
    pub fn takes_patterns(&self) -> bool {
        self.id == CommandId::PSubscribe
    }

    /// The arguments that enclose the keys a request reads without naming them, such as the ends of a span. Each key between
    /// them has every prefix that they share.
    pub fn span_ends<'a>(&self, args: &'a [Bytes]) -> &'a [Bytes] {
        let end = usize::from(self.arity.unsigned_abs()).min(args.len());
        if self.traits.has(Traits::SPANS) { &args[1..end] } else { &[] }
    }

    /// The positions of the keys of XREAD and XREADGROUP: the first half of the arguments after STREAMS.
    fn stream_keys(&self, args: &[Bytes]) -> Range<usize> {
        // As in Redis, the values of other options are skipped, so that none is mistaken for the keyword.
        let mut at = 1;
        if !matches!(self.id, CommandId::XRead | CommandId::XReadGroup) {
            return 0..0;
        }
        while let Some(option) = args.get(at) {
            at += match option.to_ascii_lowercase().as_slice() {
                b"block" | b"count" | b"claim" => 2,
                b"group" => 3,
                b"noack" => 1,
                b"streams" => {
                    let behind = args.len() - at - 1;
                    return if behind.is_multiple_of(2) { at + 1..at + 1 + behind / 2 } else { 0..0 };
                }
                _ => return 0..0,
            };
        }
        0..0
    }

    /// Whether it always has exactly one key, its first argument.
    pub fn has_one_key(&self) -> bool {
        let [KeyPositions { first: 1, last: 1, .. }, more, counted] = self.keys else { return false };
        self.keys[0].are_any() && more.first == 0 && counted.first == 0 && self.options_from().is_none()
    }

    /// Where the options begin of a command that may have one with a destination key.
    fn options_from(&self) -> Option<usize> {
        match self.id {
            CommandId::Sort => Some(2),
            CommandId::GeoRadius => Some(6),
            CommandId::GeoRadiusByMember => Some(5),
            _ => None,
        }
    }

    /// The position of the destination key of SORT or GEORADIUS: the argument after the last STORE. As in Redis, the other options are not parsed.
    fn store_key(&self, args: &[Bytes]) -> Option<usize> {
        let (mut found, mut at) = (None, self.options_from()?);
        while let Some(option) = args.get(at) {
            at += match option.to_ascii_lowercase().as_slice() {
                b"store" | b"storedist" if self.id != CommandId::Sort => {
                    found = (at + 1 < args.len()).then_some(at + 1).or(found);
                    2
                }
                _ if self.id != CommandId::Sort => 1,
                b"limit" => 3,
                b"get" | b"by" => 2,
                b"store" => {
                    found = (at + 1 < args.len()).then_some(at + 1).or(found);
                    1
                }
                _ => 1,
            };
        }
        found
    }

    /// The option of SORT that makes this request read keys whose names come from the data: `BY` or `GET`.
    pub fn option_with_any_key(&self, args: &[Bytes]) -> Option<&'static str> {
        if !matches!(self.id, CommandId::Sort | CommandId::SortRo) {
            return None;
        }
        let mut at = 2;
        while let Some(option) = args.get(at) {
            let value = args.get(at + 1);
            at += match (option.to_ascii_lowercase().as_slice(), value) {
                // Without a `*` every element has the same weight, and no key is read.
                (b"by", Some(pattern)) if pattern.contains(&b'*') => return Some("BY"),
                (b"get", Some(_)) => return Some("GET"),
                (b"limit", _) => 3,
                (b"by" | b"store", _) => 2,
                (b"asc" | b"desc" | b"alpha", _) => 1,
                _ => return None,
            };
        }
        None
    }

    /// What this request does to its first group of keys: [`KeyPositions::flags`], refined where they depend on other
    /// arguments.
    pub fn key_flags(&self, args: &[Bytes]) -> KeyFlags {
        let flags = self.keys[0].flags;
        if !flags.has(KeyFlags::VARIABLE_FLAGS) {
            return flags;
        }
        let given = |words: &[&[u8]], from: usize| {
            args.iter().skip(from).any(|arg| words.iter().any(|word| arg.eq_ignore_ascii_case(word)))
        };
        match self.id {
            CommandId::Set if given(&[b"get"], 3) => KeyFlags::RW.with(KeyFlags::ACCESS).with(KeyFlags::UPDATE),
            CommandId::Set if given(CONDITIONS, 3) => KeyFlags::RW.with(KeyFlags::UPDATE),
            CommandId::DelEx if given(CONDITIONS, 2) => KeyFlags::RW.with(KeyFlags::DELETE),
            CommandId::DelEx => KeyFlags::RM.with(KeyFlags::DELETE),
            CommandId::Set => KeyFlags::OW.with(KeyFlags::UPDATE),
            CommandId::BitField if bitfield_only_reads(args) => KeyFlags::RO.with(KeyFlags::ACCESS),
            CommandId::BitField => KeyFlags::RW.with(KeyFlags::ACCESS).with(KeyFlags::UPDATE),
            other => unreachable!("{other:?} has no flags that vary"),
        }
    }
}

/// Whether every operation of this BITFIELD is a GET. Assumes valid syntax.
fn bitfield_only_reads(args: &[Bytes]) -> bool {
    let mut at = 2;
    while let Some(operation) = args.get(at) {
        let words = match operation.to_ascii_lowercase().as_slice() {
            b"get" => 3,
            b"overflow" => 2,
            _ => return false,
        };
        at += words;
        if at > args.len() {
            return false;
        }
    }
    true
}
