//! One page of a key's value. It is read with the commands that a client would use, so the user needs the rights for them.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_driver::node_text;
use dstore_storage::layout::head::Kind;
use serde::{Deserialize, Serialize};

use super::client::{Client, Failure, checked, command};
use super::excerpt::{Excerpt, Limits, TEXT_BYTES_MAX};
use super::indent::indent_from;
use super::table::{Cell, Table, cells, next_offset, offset};
use super::walk::kind_of;
use super::{groups, sketches, time_series};
use crate::pages::text::{Text, whole_characters};

/// Members on a page.
const MEMBERS_MAX: u64 = 50;
/// A page has fewer members if their average size would make it larger than this.
const PAGE_BYTES: u64 = 256 << 10;
/// Later pages of a JSON document stay compact: indenting a page needs a copy of the text before it.
const INDENTED_BYTES_MAX: usize = 1 << 20;
/// Components that are shown of a vector.
const COMPONENTS_MAX: usize = 8;

const NOTHING: &str = "There is nothing at this place.";

/// Which page of which key.
#[derive(Deserialize)]
pub(super) struct Wanted {
    key: Text,
    /// The `next` of the page before.
    #[serde(default)]
    from: Text,
    /// A field of a hash, an index of a list, a path in a JSON document, or the beginning of suggestions.
    part: Option<Text>,
    /// What to show of a stream instead of its entries; and for which group and consumer.
    list: Option<groups::List>,
    #[serde(default)]
    group: Text,
    consumer: Option<Text>,
}

/// A key with a page of its value.
#[derive(Serialize)]
pub(super) struct Value {
    #[serde(rename = "type")]
    kind: &'static str,
    bytes: Option<u64>,
    /// Members of a collection, or bytes of a string or a document.
    len: Option<u64>,
    /// In milliseconds since 1970; negative if there is none.
    deadline: Cell,
    range: u64,
    leader: Option<String>,
    #[serde(flatten)]
    content: Content,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Content {
    Table(Table),
    Series(time_series::SeriesPage),
    /// The bytes from `start` to `end` of a text.
    Text {
        text: Text,
        start: u64,
        end: u64,
        next: Option<Text>,
    },
    Refused {
        refusal: String,
    },
}

pub(super) fn read(client: &Client, wanted: &Wanted) -> Result<Value, Failure> {
    let key = &wanted.key[..];
    let fact = |request| client.read(key, request, Limits::PAGE);
    let kind = kind_of(&checked(fact(command(&[b"TYPE", key]))?)?);
    let kind = kind.ok_or_else(|| Failure::new(404, "There is no such key. It may have expired, or been deleted."))?;
    let bytes = fact(command(&[b"MEMORY", b"USAGE", key]))?.number();
    let (request, field) = length_command(kind, key);
    let reply = fact(request)?;
    let len = field.map_or(&reply, |name| reply.field(name)).number();
    let deadline = Cell::of(&fact(command(&[b"PEXPIRETIME", key]))?);
    let member_bytes = bytes.zip(len).map_or(0, |(bytes, len)| bytes / len.max(1));
    let count = (PAGE_BYTES / member_bytes.max(1)).clamp(1, MEMBERS_MAX);
    let pager = Pager { client, key, from: &wanted.from, count, len: len.unwrap_or(u64::MAX) };
    let content = match wanted.list.filter(|_| kind == Kind::Stream) {
        Some(list) => {
            let (group, consumer) = (&wanted.group[..], wanted.consumer.as_deref());
            groups::Page { client, key, group, consumer, from: &wanted.from }.read(list).map(Content::Table)
        }
        None => pager.read(kind, wanted.part.as_deref()),
    };
    let content = match content {
        Err(Failure(400 | 403 | 404, refusal)) => Content::Refused { refusal },
        content => content?,
    };
    let location = client.locate(key)?;
    let (range, leader) = (location.range.0, location.leader.map(node_text));
    Ok(Value { kind: kind.name(), bytes, len, deadline, range, leader, content })
}

/// The words that the browser shows for one type.
#[derive(Serialize)]
pub(super) struct Labels {
    /// The type's name on its badge.
    name: &'static str,
    /// The unit of a value's length.
    length: &'static str,
    /// The order of a value's rows, if it needs an explanation.
    order: Option<&'static str>,
    /// The placeholder of the input that selects a part of a value. None if the type has no such input.
    part: Option<&'static str>,
}

/// The labels of all types, by the name that TYPE answers.
pub(super) fn labels_by_type() -> BTreeMap<&'static str, Labels> {
    Kind::ALL.iter().map(|kind| (kind.name(), labels(*kind))).collect()
}

fn labels(kind: Kind) -> Labels {
    let plain = |name, length| Labels { name, length, order: None, part: None };
    match kind {
        Kind::String => plain("string", "Bytes"),
        Kind::Hash => Labels { part: Some("Name of a field"), ..plain("hash", "Fields") },
        Kind::List => Labels { part: Some("Index, such as 0 or -1"), ..plain("list", "Elements") },
        Kind::Set => plain("set", "Members"),
        Kind::SortedSet => Labels { order: Some("lowest score first"), ..plain("sorted set", "Members") },
        Kind::Stream => Labels { order: Some("newest first"), ..plain("stream", "Entries") },
        Kind::Json => Labels { part: Some("Path, such as $.items[0]"), ..plain("JSON", "Bytes") },
        Kind::Suggestions => Labels {
            order: Some("the best ones"),
            part: Some("Beginning of a suggestion"),
            ..plain("suggestions", "Suggestions")
        },
        Kind::VectorSet => plain("vector set", "Elements"),
        Kind::BloomFilter => Labels { part: Some("Item to look for"), ..plain("Bloom filter", "Items") },
        Kind::CuckooFilter => Labels { part: Some("Item to look for"), ..plain("cuckoo filter", "Items") },
        Kind::CountMin => Labels { part: Some("Item to count"), ..plain("count-min sketch", "Total count") },
        Kind::TopK => Labels { order: Some("most frequent first"), ..plain("top-k", "k") },
        Kind::TDigest => plain("t-digest", "Observations"),
        Kind::Array => Labels { part: Some("Index"), ..plain("array", "Elements") },
        Kind::TimeSeries => Labels { order: Some("newest first"), ..plain("time series", "Samples") },
    }
}

/// The command that tells a value's length, and the field of its reply if that is more than a number.
fn length_command(kind: Kind, key: &[u8]) -> (Vec<Bytes>, Option<&'static str>) {
    let info = |name: &str, field| (command(&[name.as_bytes(), key]), Some(field));
    let name = match kind {
        Kind::String => "STRLEN",
        Kind::Hash => "HLEN",
        Kind::List => "LLEN",
        Kind::Set => "SCARD",
        Kind::SortedSet => "ZCARD",
        Kind::Stream => "XLEN",
        Kind::Suggestions => "FT.SUGLEN",
        Kind::VectorSet => "VCARD",
        Kind::Array => "ARCOUNT",
        Kind::BloomFilter => "BF.CARD",
        Kind::CuckooFilter => return info("CF.INFO", "Number of items inserted"),
        Kind::CountMin => return info("CMS.INFO", "count"),
        Kind::TopK => return info("TOPK.INFO", "k"),
        Kind::TDigest => return info("TDIGEST.INFO", "Observations"),
        Kind::TimeSeries => return info("TS.INFO", "totalSamples"),
        Kind::Json => return (command(&[b"JSON.DEBUG", b"MEMORY", key]), None),
    };
    (command(&[name.as_bytes(), key]), None)
}

fn digits(number: u64) -> Vec<u8> {
    number.to_string().into_bytes()
}

/// Reads one page.
struct Pager<'a> {
    client: &'a Client,
    key: &'a [u8],
    from: &'a [u8],
    /// Members on the page, and in the collection.
    count: u64,
    len: u64,
}

impl Pager<'_> {
    fn read(&self, kind: Kind, part: Option<&[u8]>) -> Result<Content, Failure> {
        let key = self.key;
        let table = match (kind, part) {
            (Kind::String, _) => return self.string(),
            (Kind::Hash, Some(field)) => return self.window(&[b"HGET", key, field]),
            (Kind::List, Some(index)) => return self.window(&[b"LINDEX", key, index]),
            (Kind::Array, Some(index)) => return self.window(&[b"ARGET", key, index]),
            (Kind::Json, path) => return self.document(path.unwrap_or(b".")),
            (Kind::TimeSeries, _) => {
                return time_series::page(self.client, key, self.from, self.count).map(Content::Series);
            }
            (Kind::Hash, None) => self.hash(),
            (Kind::List, None) => self.by_index(b"LRANGE", &[], &["Index", "Value"]),
            (Kind::SortedSet, _) => self.by_index(b"ZRANGE", &[b"WITHSCORES"], &["Rank", "Member", "Score"]),
            (Kind::Array, None) => self.array(),
            (Kind::Set, _) => self.set(),
            (Kind::Stream, _) => self.stream(),
            (Kind::VectorSet, _) => self.vector_set(),
            (Kind::Suggestions, beginning) => self.suggestions(beginning.unwrap_or_default()),
            (Kind::BloomFilter, Some(item)) => sketches::look_up(self.client, b"BF.MEXISTS", key, item),
            (Kind::CuckooFilter, Some(item)) => sketches::look_up(self.client, b"CF.MEXISTS", key, item),
            (Kind::CountMin, Some(item)) => sketches::look_up(self.client, b"CMS.QUERY", key, item),
            (Kind::BloomFilter, None) => sketches::parameters(self.client, b"BF.INFO", key),
            (Kind::CuckooFilter, None) => sketches::parameters(self.client, b"CF.INFO", key),
            (Kind::CountMin, None) => sketches::parameters(self.client, b"CMS.INFO", key),
            (Kind::TopK, _) => sketches::top_items(self.client, key),
            (Kind::TDigest, _) => sketches::quantiles(self.client, key),
        };
        table.map(Content::Table)
    }

    fn call(&self, words: &[&[u8]], limits: Limits) -> Result<Excerpt, Failure> {
        checked(self.client.read(self.key, command(words), limits)?)
    }

    fn string(&self) -> Result<Content, Failure> {
        // One byte more than a page tells whether another page follows.
        let (first, last) = (offset(self.from), offset(self.from) + TEXT_BYTES_MAX as u64);
        self.text(&self.call(&[b"GETRANGE", self.key, &digits(first), &digits(last)], Limits::PAGE)?, first)
    }

    /// A page of a text that no command reads in parts.
    fn window(&self, words: &[&[u8]]) -> Result<Content, Failure> {
        self.text(&self.call(words, Limits { skipped_bytes: offset(self.from) as usize, ..Limits::PAGE })?, 0)
    }

    /// A page of a JSON document. Its positions are those of the compact text.
    fn document(&self, path: &[u8]) -> Result<Content, Failure> {
        let words: [&[u8]; 3] = [b"JSON.GET", self.key, path];
        let start = offset(self.from) as usize;
        if start >= INDENTED_BYTES_MAX {
            return self.window(&words);
        }
        let reply = self.call(&words, Limits { text_bytes: start + TEXT_BYTES_MAX, ..Limits::NONE })?;
        let Excerpt::Text(compact, len) = reply else { return Err(Failure::new(404, NOTHING)) };
        let compact = whole_characters(&compact);
        let (text, end) = (Text(indent_from(compact, start).into()), compact.len().max(start) as u64);
        Ok(Content::Text { text, start: start as u64, end, next: next_offset(end, len as u64) })
    }

    /// The page of a reply that began at the byte `first` of its text.
    fn text(&self, reply: &Excerpt, first: u64) -> Result<Content, Failure> {
        let Excerpt::Text(text, len) = reply else { return Err(Failure::new(404, NOTHING)) };
        let (start, len) = (offset(self.from), first + *len as u64);
        let text = if start + (text.len() as u64) < len { whole_characters(text) } else { text };
        let end = start + text.len() as u64;
        Ok(Content::Text { text: Text::of(text), start, end, next: next_offset(end, len) })
    }

    /// The reply of HSCAN or SSCAN, and its cursor unless that is the end.
    fn scan(&self, name: &[u8]) -> Result<(Excerpt, Option<Text>), Failure> {
        let (cursor, count) = (digits(offset(self.from)), digits(self.count));
        let reply = self.call(&[name, self.key, &cursor, b"COUNT", &count], Limits::PAGE)?;
        let next = reply.item(0).whole().filter(|cursor| *cursor != "0").cloned().map(Text);
        Ok((reply, next))
    }

    fn set(&self) -> Result<Table, Failure> {
        let (reply, next) = self.scan(b"SSCAN")?;
        Ok(Table { columns: &["Member"], rows: reply.item(1).items().chunks(1).map(cells).collect(), next })
    }

    fn hash(&self) -> Result<Table, Failure> {
        let (reply, next) = self.scan(b"HSCAN")?;
        let pairs = reply.item(1).items().as_chunks::<2>().0.iter();
        let mut ask = command(&[b"HPEXPIRETIME", self.key, b"FIELDS", &digits(pairs.len() as u64)]);
        ask.extend(pairs.clone().map(|pair| pair[0].whole().cloned().unwrap_or_default()));
        let deadlines = self.client.read(self.key, ask, Limits::PAGE)?;
        let row = |(at, pair): (usize, &[Excerpt; 2])| {
            let deadline = match &deadlines {
                _ if pair[0].whole().is_none() => Cell::Unknown { error: "The name is too long.".to_owned() },
                refusal @ Excerpt::Error(_) => Cell::of(refusal),
                all => Cell::of(all.item(at)),
            };
            vec![Cell::of(&pair[0]), Cell::of(&pair[1]), deadline]
        };
        Ok(Table { columns: &["Field", "Value", "Expires"], rows: pairs.enumerate().map(row).collect(), next })
    }

    fn by_index(&self, name: &[u8], options: &[&[u8]], columns: &'static [&'static str]) -> Result<Table, Failure> {
        let first = offset(self.from);
        let ends = [digits(first), digits(first + self.count - 1)];
        let reply = self.call(&[&[name, self.key, &ends[0], &ends[1]], options].concat(), Limits::PAGE)?;
        let mut rows = Vec::from_iter(reply.items().chunks_exact(columns.len() - 1).map(cells));
        for (row, index) in rows.iter_mut().zip(first..) {
            row.insert(0, Cell::Number(index.cast_signed()));
        }
        let next = next_offset(first + self.count, self.len).filter(|_| rows.len() as u64 == self.count);
        Ok(Table { columns, rows, next })
    }

    /// The indexes are shown as text, because JavaScript's numbers have only 53 bits.
    fn array(&self) -> Result<Table, Failure> {
        let (from, last) = (if self.from.is_empty() { b"0" } else { self.from }, digits(u64::MAX - 1));
        let reply = self.call(&[b"ARSCAN", self.key, from, &last, b"LIMIT", &digits(self.count + 1)], Limits::PAGE)?;
        let index = |element: &Excerpt| match element.item(0) {
            Excerpt::Integer(index) => Some(Bytes::from(index.to_string())),
            other => other.whole().cloned(),
        };
        let row = |element: &Excerpt| {
            let index = index(element).unwrap_or_default();
            vec![Cell::of(&Excerpt::Text(index.clone(), index.len())), Cell::of(element.item(1))]
        };
        let rows = reply.items().iter().take(self.count as usize).map(row).collect();
        Ok(Table { columns: &["Index", "Value"], rows, next: index(reply.item(self.count as usize)).map(Text) })
    }

    /// The newest entries come first.
    fn stream(&self) -> Result<Table, Failure> {
        let from = if self.from.is_empty() { b"+" } else { self.from };
        let reply =
            self.call(&[b"XREVRANGE", self.key, from, b"-", b"COUNT", &digits(self.count + 1)], Limits::PAGE)?;
        let rows = reply.items().iter().take(self.count as usize).map(|entry| cells(entry.items())).collect();
        let next = reply.item(self.count as usize).item(0).whole().cloned().map(Text);
        Ok(Table { columns: &["ID", "Fields"], rows, next })
    }

    fn vector_set(&self) -> Result<Table, Failure> {
        let from = if self.from.is_empty() { b"-".to_vec() } else { [b"[", self.from].concat() };
        let reply = self.call(&[b"VRANGE", self.key, &from, b"+", &digits(self.count + 1)], Limits::NONE)?;
        let mut rows = Vec::new();
        // One call for each element keeps long vectors from adding up in one turn of the node's loop.
        for name in reply.items().iter().take(self.count as usize) {
            let element = name.whole().map_or(&[][..], |name| name);
            let asks = vec![command(&[b"VEMB", self.key, element]), command(&[b"VGETATTR", self.key, element])];
            let details = self.client.call_all(asks, Limits { items: [COMPONENTS_MAX, 0, 0], ..Limits::PAGE })?;
            rows.push([name, details.item(0), details.item(1)].map(Cell::of).into());
        }
        let next = reply.item(self.count as usize).whole().cloned().map(Text);
        Ok(Table { columns: &["Element", "Vector", "Attributes"], rows, next })
    }

    /// No command pages through suggestions, so these are the best ones with a beginning.
    fn suggestions(&self, beginning: &[u8]) -> Result<Table, Failure> {
        let count = digits(self.count);
        let words: [&[u8]; 7] = [b"FT.SUGGET", self.key, beginning, b"MAX", &count, b"WITHSCORES", b"WITHPAYLOADS"];
        let rows = self.call(&words, Limits::PAGE)?.items().as_chunks::<3>().0.iter().map(|row| cells(row)).collect();
        Ok(Table { columns: &["Suggestion", "Score", "Payload"], rows, next: None })
    }
}
