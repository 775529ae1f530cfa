//! Streams. A large one is read with XRANGE, and its groups with XINFO and XPENDING.

mod merge;

use std::collections::BTreeMap;

use anyhow::Context;
use bytes::Bytes;
use dstore_rdb::{Element, StreamExtras, StreamId, StreamNodeBuf, StreamPart};
use dstore_resp::Reply;
use dstore_resp_client::reply::{
    find_named_field, parse_array, parse_integer, parse_number, parse_string, parse_strings, unexpected_reply_error,
};

use super::{Pages, ValueType, WHOLE};
use crate::command::{Command, Key};
use crate::differences::{Content, Item};
use crate::digest::Digest;
use crate::listing::{ItemListing, ListedValue, Listing, count_argument};
use crate::old_value::{ElementSink, STRING_BYTES_MAX};
use crate::pages::{CopyDestination, PageReader};
use crate::pieces::CommandBuilder;

/// `IDMP-DURATION` and `IDMP-MAXSIZE` of a stream whose payload does not name them.
const DEFAULT_IDMP_DURATION_S: u64 = 100;
const DEFAULT_IDMP_MESSAGES_MAX: u64 = 100;

pub(super) const TYPE: ValueType = ValueType {
    has_groups: true,
    outlives_its_elements: true,
    merge_begins_with_check: true,
    pages: Pages::Own { digest: digest_pages, copy: copy_pages },
    is_collection: true,
    merge: Some(merge::emit_stream),
    listing: Listing::Items(ItemListing {
        first: |stream, limit| list_entries(stream, "XRANGE", [b"-", b"+"], limit),
        changed: Some(|values, _| changed_entries(values)),
        groups: list_groups,
        ..ItemListing::of_collection("XLEN")
    }),
    ..WHOLE
};

/// Reads a stream from the cluster page by page, and adds it to the digest. Zeros stand in for the stream metadata that the digest ignores.
fn digest_pages(pages: &mut PageReader<'_>, key: &Key, digest: &mut Digest) -> anyhow::Result<()> {
    let zero = StreamId::default();
    for_each_row_by_stream_id(
        pages,
        |from, count| key.build_command("XRANGE", &[from, b"+", b"COUNT", count]),
        |id, [_, fields]| {
            parse_strings(fields)?
                .as_chunks::<2>()
                .0
                .iter()
                .for_each(|pair| digest.add_stream_entry_field(id.to_bytes(), &pair[0], &pair[1]));
            Ok(())
        },
    )?;
    let mut add = |part: StreamPart<'_>| digest.add(Element::Stream(part));
    let about = pages.run_unpaged_command(&Command::new(key.database, &[b"XINFO", b"STREAM", &key.name]))?;
    let last_id = parse_stream_id(find_named_field(&about, "last-generated-id")?)?;
    let added = parse_integer(find_named_field(&about, "entries-added")?)?.cast_unsigned();
    add(StreamPart::Totals { entries: 0, last_id, first_id: zero, deleted_id: zero, added, groups: 0 });
    for group in
        parse_array(&pages.run_unpaged_command(&Command::new(key.database, &[b"XINFO", b"GROUPS", &key.name]))?)?
    {
        let (name, last_id) = (
            parse_string(find_named_field(group, "name")?)?,
            parse_stream_id(find_named_field(group, "last-delivered-id")?)?,
        );
        add(StreamPart::Group { name: name[..].into(), last_id, read: None, pending: 0 });
        for_each_row_by_stream_id(
            pages,
            |from, count| key.build_command("XPENDING", &[&name, from, b"+", count]),
            |id, [_, consumer, _, deliveries]| {
                add(StreamPart::Pending {
                    id,
                    delivered_ms: 0,
                    deliveries: parse_integer(deliveries)?.cast_unsigned(),
                });
                add(StreamPart::Consumer {
                    name: parse_string(consumer)?[..].into(),
                    seen_ms: 0,
                    active_ms: 0,
                    pending: 0,
                });
                add(StreamPart::Owned(id));
                Ok(())
            },
        )?;
    }
    Ok(())
}

/// Makes the commands that create a stream. They need Redis 8.8 only if the stream has used XNACK or idempotent XADD.
fn copy_pages(pages: &mut PageReader<'_>, key: &Key, to: CopyDestination<'_, '_>) -> anyhow::Result<()> {
    let mut pieces = CommandBuilder::new(to.key, to.directory, STRING_BYTES_MAX);
    let extras = read_elements(pages, key, &mut |element| pieces.add(element, to.sink))?;
    let unused = StreamExtras {
        duration_s: DEFAULT_IDMP_DURATION_S,
        messages_max: DEFAULT_IDMP_MESSAGES_MAX,
        ..StreamExtras::default()
    };
    pieces.finish((extras != unused).then_some(extras), to.sink)
}

/// Reads a stream with its groups, in the order of a DUMP payload. The totals are read after the entries, so that they cover all of these
/// even if the stream grows meanwhile.
///
/// No command shows the ids of idempotent XADDs, so `pages` records their loss. Neither does one show the order in which XNACK has
/// released entries: the returned ones are in the order of their ids.
fn read_elements(pages: &mut PageReader<'_>, key: &Key, sink: &mut ElementSink<'_>) -> anyhow::Result<StreamExtras> {
    let zero = StreamId::default();
    for_each_row_by_stream_id(
        pages,
        |from, count| key.build_command("XRANGE", &[from, b"+", b"COUNT", count]),
        |id, [_, fields]| {
            let fields = parse_strings(fields)?;
            let pairs = fields.as_chunks::<2>().0.iter().map(|pair| (&pair[0][..], &pair[1][..]));
            let mut node = StreamNodeBuf::new(id, pairs.clone().map(|(name, _)| name.into()));
            node.push(id, pairs);
            sink(Element::Stream(StreamPart::Node(node.as_node())))
        },
    )?;
    let groups = pages.run_unpaged_command(&Command::new(key.database, &[b"XINFO", b"GROUPS", &key.name]))?;
    let about = pages.run_unpaged_command(&Command::new(key.database, &[b"XINFO", b"STREAM", &key.name]))?;
    sink(Element::Stream(StreamPart::Totals {
        entries: 0,
        last_id: parse_stream_id(find_named_field(&about, "last-generated-id")?)?,
        first_id: zero,
        deleted_id: parse_stream_id(find_named_field(&about, "max-deleted-entry-id")?)?,
        added: parse_integer(find_named_field(&about, "entries-added")?)?.cast_unsigned(),
        groups: parse_array(&groups)?.len() as u64,
    }))?;
    let mut released = Vec::new();
    for (position, group) in parse_array(&groups)?.iter().enumerate() {
        released.extend(read_group(pages, key, group, sink)?.into_iter().map(|id| (position, id)));
    }
    // Only a server with idempotent XADD has these fields.
    let number = |name, default| {
        find_named_field(&about, name).map_or(Ok(default), |reply| parse_integer(reply).map(i64::cast_unsigned))
    };
    pages.loss = (number("iids-tracked", 0)? > 0).then_some("only DUMP shows the ids of its idempotent XADDs");
    Ok(StreamExtras {
        released,
        duration_s: number("idmp-duration", DEFAULT_IDMP_DURATION_S)?,
        messages_max: number("idmp-maxsize", DEFAULT_IDMP_MESSAGES_MAX)?,
        producers: Vec::new(),
        added: number("iids-added", 0)?,
        duplicates: number("iids-duplicates", 0)?,
    })
}

/// A consumer of a group, as XINFO CONSUMERS and XPENDING show it.
#[derive(Default)]
struct Consumer {
    seen_ms: i64,
    active_ms: i64,
    pending: Vec<StreamId>,
}

/// Reads the pending entries and the consumers of one group. `group` is its row of XINFO GROUPS. Returns the entries that XNACK has
/// released, which have no consumer.
fn read_group(
    pages: &mut PageReader<'_>,
    key: &Key,
    group: &Reply,
    sink: &mut ElementSink<'_>,
) -> anyhow::Result<Vec<StreamId>> {
    let name = parse_string(find_named_field(group, "name")?)?;
    let time = parse_strings(&pages.run_unpaged_command(&Command::new(key.database, &[b"TIME"]))?)?;
    let now_ms = time.first().and_then(|seconds| parse_number::<i64>(seconds)).context("the time is no number")? * 1000;
    // A negative age means "never".
    let time_of = |age: &Reply| parse_integer(age).map(|age_ms| if age_ms < 0 { -1 } else { now_ms - age_ms });
    let (mut consumers, mut pending) = (BTreeMap::<Bytes, Consumer>::new(), Vec::new());
    let mut released = Vec::new();
    let ask = Command::new(key.database, &[b"XINFO", b"CONSUMERS", &key.name, &name]);
    for row in parse_array(&pages.run_unpaged_command(&ask)?)? {
        let consumer = consumers.entry(parse_string(find_named_field(row, "name")?)?).or_default();
        consumer.seen_ms = time_of(find_named_field(row, "idle")?)?;
        consumer.active_ms = find_named_field(row, "inactive").map_or(Ok(consumer.seen_ms), time_of)?;
    }
    for_each_row_by_stream_id(
        pages,
        |from, count| key.build_command("XPENDING", &[&name, from, b"+", count]),
        |id, [_, consumer, age, deliveries]| {
            let (delivered_ms, deliveries) = (time_of(age)?.max(0), parse_integer(deliveries)?.cast_unsigned());
            pending.push(StreamPart::Pending { id, delivered_ms, deliveries });
            if parse_integer(age)? < 0 {
                released.push(id);
            } else {
                consumers.entry(parse_string(consumer)?).or_default().pending.push(id);
            }
            Ok(())
        },
    )?;
    let mut add = |part: StreamPart<'_>| sink(Element::Stream(part));
    add(StreamPart::Group {
        name: name[..].into(),
        last_id: parse_stream_id(find_named_field(group, "last-delivered-id")?)?,
        read: parse_integer(find_named_field(group, "entries-read")?).ok().map(i64::cast_unsigned),
        pending: pending.len() as u64,
    })?;
    pending.into_iter().try_for_each(&mut add)?;
    add(StreamPart::Consumers(consumers.len() as u64))?;
    for (name, Consumer { seen_ms, active_ms, pending }) in consumers {
        add(StreamPart::Consumer { name: name[..].into(), seen_ms, active_ms, pending: pending.len() as u64 })?;
        pending.into_iter().try_for_each(|id| add(StreamPart::Owned(id)))?;
    }
    Ok(released)
}

/// Reads all pages of a command such as XRANGE, whose reply rows begin with a stream id, and calls `visit` for each row. `ask` builds the
/// command for one page from a start id and a row count.
fn for_each_row_by_stream_id<const N: usize>(
    pages: &mut PageReader<'_>,
    ask: impl Fn(&[u8], &[u8]) -> Command,
    mut visit: impl FnMut(StreamId, &[Reply; N]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut from = "-".to_owned();
    while let rows @ [_, ..] =
        parse_array(&pages.read_page(|count| ask(from.as_bytes(), count.to_string().as_bytes()))?)?
    {
        for row in rows {
            let row: &[Reply; N] = parse_array(row)?.try_into()?;
            let id = parse_stream_id(&row[0])?;
            visit(id, row)?;
            // Not every server knows exclusive ranges.
            let Some(next) = u128::from_be_bytes(id.to_bytes()).checked_add(1) else { return Ok(()) };
            from = format!("{}-{}", next >> 64, next as u64);
        }
    }
    Ok(())
}

fn parse_stream_id(reply: &Reply) -> anyhow::Result<StreamId> {
    let text = parse_string(reply)?;
    let (ms, seq) = str::from_utf8(&text)?.split_once('-').context("an id of a stream is invalid")?;
    Ok(StreamId { ms: ms.parse()?, seq: seq.parse()? })
}

/// Up to `limit` entries, as XRANGE or XREVRANGE returns them between two bounds.
fn list_entries(
    stream: &ListedValue<'_>,
    command: &str,
    [from, to]: [&[u8]; 2],
    limit: usize,
) -> anyhow::Result<Vec<Item>> {
    let entry = |entry: &Reply| {
        let [id, fields] = parse_array(entry)? else { return Err(unexpected_reply_error(entry)) };
        Ok((parse_string(id)?, Content::Entry(parse_strings(fields)?)))
    };
    parse_array(&stream.call(command, &[from, to, b"COUNT", &count_argument(limit)])?)?.iter().map(entry).collect()
}

/// The entries that are trimmed from the start, and those that are added at the end.
fn changed_entries([old, new]: [&ListedValue<'_>; 2]) -> anyhow::Result<[Vec<Item>; 2]> {
    let beyond = |end: Vec<Item>, all: &str| end.first().map_or(all.into(), |(id, _)| [b"(", &id[..]].concat());
    let after_last = beyond(list_entries(old, "XREVRANGE", [b"+", b"-"], 1)?, "-");
    let before_first = beyond(list_entries(new, "XRANGE", [b"-", b"+"], 1)?, "+");
    Ok([
        list_entries(old, "XRANGE", [b"-", &before_first], usize::MAX)?,
        list_entries(new, "XRANGE", [&after_last, b"+"], usize::MAX)?,
    ])
}

fn list_groups(stream: &ListedValue<'_>) -> anyhow::Result<Vec<Item>> {
    let group = |group: &Reply| {
        let content = Content::Group {
            last_id: parse_string(find_named_field(group, "last-delivered-id")?)?,
            consumers: parse_integer(find_named_field(group, "consumers")?)?,
            pending: parse_integer(find_named_field(group, "pending")?)?,
        };
        Ok((parse_string(find_named_field(group, "name")?)?, content))
    };
    let groups = stream.past.call(stream.key.database, &["XINFO".into(), "GROUPS".into(), stream.key.name.clone()])?;
    parse_array(&groups)?.iter().map(group).collect()
}
