//! Merges an old stream into a newer one with KV.XMERGE: its entries, groups, consumers and pending entries.

use bytes::Bytes;
use dstore_rdb::{Element, ElementId, StreamEntry, StreamId, StreamPart};
use dstore_resp_client::reply::{parse_integer, parse_string};

use super::for_each_row_by_stream_id;
use crate::command::{Command, Key};
use crate::merge::Merge;
use crate::old_value::BackupPages;
use crate::pages::PageReader;
use crate::pieces::CommandSink;

/// Added to the sequence number of an old entry whose id a newer entry has taken. No stream gets so many entries in one millisecond.
const SPARE_SEQUENCE_OFFSET: u64 = 1 << 32;

/// An old consumer group, with the id of the last entry that it had read.
type GroupPosition = (Bytes, StreamId);

fn text(value: impl ToString) -> Bytes {
    value.to_string().into()
}

/// Emits the commands for a stream. The first one checks that the streams can be merged, and must succeed before the others are sent.
pub(super) fn emit_stream(merge: &mut Merge<'_>, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
    let (source, key) = (merge.source, merge.key);
    let mut groups = Vec::new();
    source.each_element(key.database, &key.name, &mut |element| match element {
        Element::Stream(StreamPart::Totals { entries, last_id, added, .. }) => {
            let removed = added.saturating_sub(entries).min(i64::MAX.cast_unsigned());
            let force = may_be_reused(merge, last_id).then(|| text("FORCE"));
            sink(xmerge(merge.key, "STREAM", [text(last_id), text(removed)].into_iter().chain(force)))
        }
        Element::Stream(StreamPart::Group { name, last_id, .. }) => {
            let name = Bytes::copy_from_slice(&name.text());
            if merge.admit(ElementId::Group(&name))? {
                sink(xmerge(merge.key, "POSITION", [name.clone(), text(last_id)]))?;
                groups.push((name, last_id));
            }
            Ok(())
        }
        _ => Ok(()),
    })?;
    // A missing group comes after the entries. Its consumers could otherwise read past entries that are still to come.
    let mut group = None;
    source.each_element(key.database, &key.name, &mut |element| match element {
        Element::Stream(StreamPart::Node(node)) => {
            node.entries().try_for_each(|entry| emit_entry(merge, entry, &groups, sink))
        }
        Element::Stream(StreamPart::Group { name, last_id, .. }) => {
            group = groups.iter().map(|(name, _)| name).find(|wanted| name.is(wanted));
            group.map_or(Ok(()), |name| sink(xmerge(merge.key, "GROUP", [name.clone(), text(last_id)])))
        }
        Element::Stream(StreamPart::Consumer { name, seen_ms, active_ms, .. }) => {
            let name = Bytes::copy_from_slice(&name.text());
            match group {
                Some(group) if merge.admit(ElementId::Consumer(group, &name))? => {
                    sink(xmerge(merge.key, "CONSUMER", [group.clone(), name, text(seen_ms), text(active_ms)]))
                }
                _ => Ok(()),
            }
        }
        _ => Ok(()),
    })?;
    groups.iter().try_for_each(|(name, _)| emit_pending_entries(merge, name, sink))
}

fn xmerge(key: &Key, part: &str, args: impl IntoIterator<Item = Bytes>) -> Command {
    let mut command = key.build_command("KV.XMERGE", &[part.as_bytes()]);
    command.args.extend(args);
    command
}

/// Whether an id is of the millisecond of the mistake. A stream that is created again within that millisecond gives out the same ids.
fn may_be_reused(merge: &Merge<'_>, id: StreamId) -> bool {
    matches!(id.ms.checked_sub(merge.source.cutoff_ms()), Some(0 | 1))
}

fn emit_entry(
    merge: &mut Merge<'_>,
    entry: StreamEntry<'_>,
    groups: &[GroupPosition],
    sink: &mut CommandSink<'_>,
) -> anyhow::Result<()> {
    let id = entry.id;
    let spare_seq = id.seq.checked_add(SPARE_SEQUENCE_OFFSET).filter(|_| may_be_reused(merge, id));
    let spare_id = spare_seq.map(|seq| StreamId { seq, ..id });
    if !merge.admit(ElementId::Entry(id))? {
        return Ok(());
    }
    let mut args = vec![text(id)];
    if let Some(spare_id) = spare_id
        && !merge.was_removed(ElementId::Entry(spare_id))?
    {
        args.extend([text("SPARE"), text(spare_id)]);
    }
    for (name, _) in groups.iter().filter(|(_, last_id)| *last_id < id) {
        if !merge.was_removed(ElementId::Pending(name, id))? {
            args.extend([text("UNREAD"), name.clone()]);
        }
    }
    args.push(text("FIELDS"));
    args.extend(entry.fields.flat_map(|(name, value)| [name, value]).map(|it| Bytes::copy_from_slice(&it.text())));
    sink(xmerge(merge.key, "ENTRY", args))
}

/// Reads the pending entries with XPENDING, which names each one's consumer. A DUMP payload would have to be held whole for that.
fn emit_pending_entries(merge: &mut Merge<'_>, group: &Bytes, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
    let (source, key) = (merge.source, merge.key);
    for_each_row_by_stream_id(
        &mut PageReader::new(&mut BackupPages(source), key),
        |from, count| key.build_command("XPENDING", &[group, from, b"+", count]),
        |id, [_, consumer, idle_ms, deliveries]| {
            if !merge.admit(ElementId::Pending(group, id))? {
                return Ok(());
            }
            // An entry that XNACK has released has no idle time and no consumer.
            let idle_ms = u64::try_from(parse_integer(idle_ms)?).ok();
            let delivered_ms = idle_ms.map_or(0, |idle_ms| source.now_ms().saturating_sub(idle_ms));
            let args = [group.clone(), text(id), text(delivered_ms), text(parse_integer(deliveries)?)];
            sink(xmerge(key, "PENDING", args.into_iter().chain(idle_ms.and(Some(parse_string(consumer)?)))))
        },
    )
}
