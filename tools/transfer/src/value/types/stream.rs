//! Streams. A large one is read with XRANGE, and its groups with XINFO and XPENDING.

use std::collections::BTreeMap;

use anyhow::Context;
use bytes::Bytes;
use dstore_rdb::{Element, Kind, StreamExtras, StreamId, StreamNodeBuf, StreamPart};
use dstore_resp::Reply;
use dstore_resp_client::reply::{
    find_named_field, parse_array, parse_integer, parse_number, parse_string, parse_strings,
};

use super::ValueTypeTransferOps;
use crate::command::{Command, Key};
use crate::digest::Digest;
use crate::old_value::{ElementSink, STRING_BYTES_MAX};
use crate::pages::{CopyDestination, PageReader};
use crate::pieces::CommandBuilder;

/// `IDMP-DURATION` and `IDMP-MAXSIZE` of a stream whose payload does not name them.
const DEFAULT_IDMP_DURATION_S: u64 = 100;
const DEFAULT_IDMP_MESSAGES_MAX: u64 = 100;

pub(super) const TRANSFER_OPS: ValueTypeTransferOps = ValueTypeTransferOps {
    module: None,
    has_pages: true,
    digest_pages,
    copy_pages,
    digest_old: |value, digest| value.digest_elements(digest),
    small_bytes_max: None,
    payload: |value| value.run_read_command("DUMP", &[]),
    pieces: |value, to, directory, sink| value.emit_collection_commands(Kind::Stream, to, directory, sink),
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
    let mut pieces = CommandBuilder::new(to.key, Kind::Stream, to.directory, STRING_BYTES_MAX)?;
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
    pages.losses.has_idempotent_ids = number("iids-tracked", 0)? > 0;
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
