//! Streams. A large one is read with XRANGE, and its groups with XINFO and XPENDING.

use anyhow::Context;
use dstore_rdb::{Element, Kind, StreamId, StreamPart};
use dstore_resp::Reply;

use super::Transfer;
use crate::command::{Command, Key};
use crate::digest::Digest;
use crate::pages::PageReader;
use crate::reply::{array, integer, named, string, strings};

pub(super) const TRANSFER: Transfer = Transfer {
    module: None,
    has_pages: true,
    digest_pages,
    digest_old: |value, digest| value.digest_elements(digest),
    small_bytes_max: None,
    payload: |value| value.ask("DUMP", &[]),
    pieces: |value, to, directory, sink| value.element_pieces(Kind::Stream, to, directory, sink),
};

/// Adds a stream to the digest. Fields that the digest ignores are passed as zero.
fn digest_pages(pages: &mut PageReader<'_>, key: &Key, digest: &mut Digest) -> anyhow::Result<()> {
    let zero = StreamId::default();
    each_by_id(
        pages,
        |from, count| key.command("XRANGE", &[from, b"+", b"COUNT", count]),
        |id, [_, fields]| {
            strings(fields)?.chunks_exact(2).for_each(|pair| digest.add_entry_field(id.to_bytes(), &pair[0], &pair[1]));
            Ok(())
        },
    )?;
    let mut add = |part: StreamPart<'_>| digest.add(Element::Stream(part));
    let about = pages.call(&Command::new(key.database, &[b"XINFO", b"STREAM", &key.name]))?;
    let last_id = id(named(&about, "last-generated-id")?)?;
    let added = integer(named(&about, "entries-added")?)?.cast_unsigned();
    add(StreamPart::Totals { entries: 0, last_id, first_id: zero, deleted_id: zero, added, groups: 0 });
    for group in array(&pages.call(&Command::new(key.database, &[b"XINFO", b"GROUPS", &key.name]))?)? {
        let (name, last_id) = (string(named(group, "name")?)?, id(named(group, "last-delivered-id")?)?);
        add(StreamPart::Group { name: name[..].into(), last_id, read: None, pending: 0 });
        each_by_id(
            pages,
            |from, count| key.command("XPENDING", &[&name, from, b"+", count]),
            |id, [_, consumer, _, deliveries]| {
                add(StreamPart::Pending { id, delivered_ms: 0, deliveries: integer(deliveries)?.cast_unsigned() });
                add(StreamPart::Consumer { name: string(consumer)?[..].into(), seen_ms: 0, active_ms: 0, pending: 0 });
                add(StreamPart::Owned(id));
                Ok(())
            },
        )?;
    }
    Ok(())
}

/// Pages through rows that begin with a stream id. `ask` makes the command for a start and a count.
fn each_by_id<const N: usize>(
    pages: &mut PageReader<'_>,
    ask: impl Fn(&[u8], &[u8]) -> Command,
    mut visit: impl FnMut(StreamId, &[Reply; N]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut from = "-".to_owned();
    while let rows @ [_, ..] = array(&pages.read(|count| ask(from.as_bytes(), count.to_string().as_bytes()))?)? {
        for row in rows {
            let row: &[Reply; N] = array(row)?.try_into()?;
            let id = id(&row[0])?;
            visit(id, row)?;
            from = format!("({id}");
        }
    }
    Ok(())
}

fn id(reply: &Reply) -> anyhow::Result<StreamId> {
    let text = string(reply)?;
    let (ms, seq) = str::from_utf8(&text)?.split_once('-').context("an id of a stream is invalid")?;
    Ok(StreamId { ms: ms.parse()?, seq: seq.parse()? })
}
