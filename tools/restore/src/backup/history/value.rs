//! [`KeyValue`]: reads a key as it was before or after a log entry. It runs a node's own commands on the records, so it knows no layout.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow, Range};

use bytes::Bytes;
use dstore_backup::KeyRecords;
use dstore_kv::{Bounds, Direction, Layer, View, ViewError, Visitor, scan_through};
use dstore_rdb::Element;
use dstore_resp::{CommandSpec, Reply};
use dstore_storage::layout::Stamp;
use dstore_storage::layout::head::{Head, Kind};

use crate::restore::with_read_context;

/// What a collection keeps under a name: that of a field, member or group, or the id of an entry.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Content {
    /// A member of a set.
    Nothing,
    Score(f64),
    Field {
        value: Bytes,
        deadline_ms: Option<u64>,
    },
    /// An element of a list or an array. Its name is its index.
    Element(Bytes),
    /// The fields and values of a stream's entry, in turns.
    Entry(Vec<Bytes>),
    Group {
        last_id: Bytes,
        consumers: i64,
        pending: i64,
    },
}

/// A part of a collection, with its name.
pub(super) type Item = (Bytes, Content);

/// The value of a key at one position of the log. A method returns `None` if the records cannot be read, as amid a write that takes several
/// log entries.
pub(super) struct KeyValue<'a> {
    pub(super) head: Head,
    db: u8,
    name: &'a [u8],
    view: RecordsView<'a>,
}

/// Records, seen through a layer of changed ones if there is one.
struct RecordsView<'a> {
    below: &'a BTreeMap<Bytes, Bytes>,
    above: Option<&'a BTreeMap<Bytes, Option<Bytes>>>,
}

/// Commands run at this time, so that nothing counts as expired before the log removes it.
fn reading_time() -> Stamp {
    Stamp::from_ms(1)
}

impl<'a> KeyValue<'a> {
    /// The value after the log entry that `records` has applied last.
    pub(super) fn after(db: u8, name: &'a [u8], head: Head, records: &'a KeyRecords) -> KeyValue<'a> {
        KeyValue { head, db, name, view: RecordsView { below: records.current(), above: None } }
    }

    /// The value before that entry.
    pub(super) fn before(db: u8, name: &'a [u8], head: Head, records: &'a KeyRecords) -> KeyValue<'a> {
        KeyValue { head, db, name, view: RecordsView { below: records.current(), above: Some(records.replaced()) } }
    }

    /// Runs `command`, which may have a subcommand, on the key.
    fn call(&self, command: &'static str, more: &[&[u8]]) -> Option<Reply> {
        let words = command.split(' ').map(str::as_bytes).chain([self.name]).chain(more.iter().copied());
        let args = Vec::from_iter(words.map(Bytes::copy_from_slice));
        let spec = CommandSpec::find(&args)?;
        let outcome = with_read_context(&self.view, self.db, reading_time(), |view, context| {
            dstore_kv::evaluate(spec, &args, view, context)
        });
        outcome.ok().map(|outcome| outcome.reply).filter(|reply| !matches!(reply, Reply::Error(_)))
    }

    /// A string, or the text of a JSON document.
    pub(super) fn text(&self) -> Option<Bytes> {
        bytes_of(&self.call(if self.head.kind == Kind::Json { "JSON.GET" } else { "GET" }, &[])?)
    }

    /// The number of a collection's items, without a stream's groups.
    pub(super) fn count(&self) -> Option<i64> {
        let command = match self.head.kind {
            Kind::Hash => "HLEN",
            Kind::Set => "SCARD",
            Kind::SortedSet => "ZCARD",
            Kind::List => "LLEN",
            Kind::Stream => "XLEN",
            Kind::Array => "ARCOUNT",
            Kind::String | Kind::Json | Kind::Suggestions | Kind::VectorSet => return None,
            Kind::BloomFilter | Kind::CuckooFilter | Kind::CountMin | Kind::TopK | Kind::TDigest => return None,
            Kind::TimeSeries => return None,
        };
        integer_of(&self.call(command, &[])?)
    }

    /// Up to `limit` items of a collection.
    pub(super) fn items(&self, limit: usize) -> Option<Vec<Item>> {
        if self.head.kind == Kind::Stream {
            return self.entries("XRANGE", [b"-", b"+"], limit);
        }
        if self.head.kind == Kind::Array {
            return self.array_elements(limit);
        }
        let mut items = Vec::new();
        let walked = with_read_context(&self.view, self.db, reading_time(), |view, context| {
            dstore_kv::each_element(self.name, view, context, &mut |element| {
                items.extend(item_of(element, items.len()));
                if items.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })
        });
        (walked.is_ok() && items.len() == limit.min(usize::try_from(self.count()?).ok()?)).then_some(items)
    }

    fn array_elements(&self, limit: usize) -> Option<Vec<Item>> {
        let (last, count) = ((u64::MAX - 1).to_string(), i64::try_from(limit).unwrap_or(i64::MAX).to_string());
        let item = |element: &Reply| {
            let (index, value) = match parts_of(element) {
                [Reply::Integer(index), value] => (index.to_string().into(), value),
                [Reply::BigNumber(index), value] => (index.clone(), value),
                _ => return None,
            };
            Some((index, Content::Element(bytes_of(value)?)))
        };
        parts_of(&self.call("ARSCAN", &[b"0", last.as_bytes(), b"LIMIT", count.as_bytes()])?).iter().map(item).collect()
    }

    /// Those of these fields or members that a hash, set or sorted set has.
    pub(super) fn members(&self, names: impl IntoIterator<Item = &'a [u8]>) -> Option<Vec<Item>> {
        let mut items = Vec::new();
        for name in names {
            let content = if self.head.kind == Kind::Hash {
                self.field(name)?
            } else if self.head.kind == Kind::Set {
                (integer_of(&self.call("SISMEMBER", &[name])?)? == 1).then_some(Content::Nothing)
            } else if let Reply::Double(score) = self.call("ZSCORE", &[name])? {
                Some(Content::Score(score))
            } else {
                None
            };
            items.extend(content.map(|content| (Bytes::copy_from_slice(name), content)));
        }
        Some(items)
    }

    fn field(&self, name: &[u8]) -> Option<Option<Content>> {
        let value = bytes_of(&self.call("HGET", &[name])?);
        let deadline = integer_of(parts_of(&self.call("HPEXPIRETIME", &[b"FIELDS", b"1", name])?).first()?)?;
        Some(value.map(|value| Content::Field { value, deadline_ms: u64::try_from(deadline).ok() }))
    }

    /// Up to `limit` entries of a stream, as XRANGE or XREVRANGE returns them between two bounds.
    pub(super) fn entries(&self, command: &'static str, [from, to]: [&[u8]; 2], limit: usize) -> Option<Vec<Item>> {
        let count = i64::try_from(limit).unwrap_or(i64::MAX).to_string();
        let entry = |entry: &Reply| {
            let [id, fields] = parts_of(entry) else { return None };
            Some((bytes_of(id)?, Content::Entry(parts_of(fields).iter().map(bytes_of).collect::<Option<_>>()?)))
        };
        parts_of(&self.call(command, &[from, to, b"COUNT", count.as_bytes()])?).iter().map(entry).collect()
    }

    /// The consumer groups of a stream.
    pub(super) fn groups(&self) -> Option<Vec<Item>> {
        let group = |group: &Reply| {
            let Reply::Map(fields) = group else { return None };
            let field = |name: &str| {
                fields.iter().find(|(own, _)| bytes_of(own).is_some_and(|own| own == name)).map(|(_, value)| value)
            };
            let content = Content::Group {
                last_id: bytes_of(field("last-delivered-id")?)?,
                consumers: integer_of(field("consumers")?)?,
                pending: integer_of(field("pending")?)?,
            };
            Some((bytes_of(field("name")?)?, content))
        };
        parts_of(&self.call("XINFO GROUPS", &[])?).iter().map(group).collect()
    }
}

fn item_of(element: Element<'_>, index: usize) -> Option<Item> {
    let copy = |entry: dstore_rdb::Entry<'_>| Bytes::copy_from_slice(&entry.text());
    Some(match element {
        Element::Item(item) => (index.to_string().into(), Content::Element(copy(item))),
        Element::Member(member) => (copy(member), Content::Nothing),
        Element::Scored { member, score } => (copy(member), Content::Score(score)),
        Element::Field { name, value, deadline_ms } => (copy(name), Content::Field { value: copy(value), deadline_ms }),
        Element::String(_) | Element::Stream(_) | Element::Module(_) => return None,
    })
}

fn bytes_of(reply: &Reply) -> Option<Bytes> {
    match reply {
        Reply::Bulk(bytes) => Some(bytes.clone()),
        Reply::Parts(parts) => Some(parts.concat().into()),
        _ => None,
    }
}

fn integer_of(reply: &Reply) -> Option<i64> {
    if let Reply::Integer(number) = reply { Some(*number) } else { None }
}

fn parts_of(reply: &Reply) -> &[Reply] {
    if let Reply::Array(parts) = reply { parts } else { &[] }
}

impl Layer for RecordsView<'_> {
    fn nearest(&self, bounds: Bounds<'_>, direction: Direction) -> Option<(&Bytes, Option<&Bytes>)> {
        let mut records = self.above?.range::<[u8], _>(bounds);
        let (key, record) = if direction == Direction::Forward { records.next() } else { records.next_back() }?;
        Some((key, record.as_ref()))
    }

    fn hides(&self, _: &[u8]) -> bool {
        false
    }
}

impl View for RecordsView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        Ok(self.above.and_then(|above| above.get(key)).map_or_else(|| self.below.get(key).cloned(), Clone::clone))
    }

    fn scan(&self, span: Range<&[u8]>, direction: Direction, visit: &mut Visitor<'_>) -> Result<(), ViewError> {
        let bounds = (Bound::Included(span.start), Bound::Excluded(span.end));
        scan_through(self, span, direction, visit, |visit| {
            let mut records = self.below.range::<[u8], _>(bounds);
            let next = || if direction == Direction::Forward { records.next() } else { records.next_back() };
            _ = std::iter::from_fn(next).try_for_each(|(key, value)| visit(key, value));
            Ok(())
        })
    }

    fn key_count(&self, _: u8) -> Result<u64, ViewError> {
        Ok(1)
    }
}
