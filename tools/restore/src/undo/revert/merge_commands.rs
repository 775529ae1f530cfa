//! [`MergeCommands`]: the commands that add the elements of an old value to a key, as far as the key lacks them.
//!
//! The cluster checks each element as it adds it. So the commands overwrite nothing, need no WATCH, and can be repeated.

use anyhow::{Context as _, bail};
use bytes::Bytes;
use dstore_rdb::{Element, ElementId, ScoreText, StreamEntry, StreamId, StreamPart, TimeSeriesValue};
use dstore_resp_client::reply::{parse_array, parse_integer, parse_string};
use dstore_transfer::command::{Command, Key};
use dstore_transfer::pieces::CommandSink;
use dstore_transfer::types::time_series::{SeriesReader, reader_of_backup};

use super::UndoSource;
use super::series::OldSeries;

/// The limits of one SADD or ZADD.
const COMMAND_ARGS_MAX: usize = 1000;
const COMMAND_BYTES_MAX: usize = 128 << 10;
/// The number of pending entries that are read at a time.
const PENDING_PAGE: &[u8] = b"1000";
/// Added to the sequence number of an old entry whose id a newer entry has taken. No stream gets so many entries in one millisecond.
const SPARE_SEQUENCE_OFFSET: u64 = 1 << 32;

/// Generates the commands that merge one key.
pub(super) struct MergeCommands<'a> {
    source: &'a dyn UndoSource,
    key: &'a Key,
    /// The number of old elements that were left out, because applications have removed them since.
    pub(super) withheld: u64,
}

/// An old consumer group, with the id of the last entry that it had read.
type GroupPosition = (Bytes, StreamId);

fn text(value: impl ToString) -> Bytes {
    value.to_string().into()
}

fn parse_stream_id(text: &[u8]) -> Option<StreamId> {
    let (ms, seq) = str::from_utf8(text).ok()?.split_once('-')?;
    Some(StreamId { ms: ms.parse().ok()?, seq: seq.parse().ok()? })
}

impl<'a> MergeCommands<'a> {
    pub(super) fn new(source: &'a dyn UndoSource, key: &'a Key) -> MergeCommands<'a> {
        MergeCommands { source, key, withheld: 0 }
    }

    fn was_removed(&self, element: ElementId<'_>) -> anyhow::Result<bool> {
        self.source.was_removed(self.key, element)
    }

    /// Whether an old element is to come back. Counts those that are not.
    fn admit(&mut self, element: ElementId<'_>) -> anyhow::Result<bool> {
        let is_removed = self.was_removed(element)?;
        self.withheld += u64::from(is_removed);
        Ok(!is_removed)
    }

    /// Emits the commands for a hash, set or sorted set.
    pub(super) fn emit_members(&mut self, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        let (source, key) = (self.source, self.key);
        let (mut open, mut open_bytes) = (None::<Command>, 0);
        source.each_element(key.database, &key.name, &mut |element| {
            let (Element::Member(name) | Element::Scored { member: name, .. } | Element::Field { name, .. }) = element
            else {
                bail!("it has no members")
            };
            let name = name.text();
            if !self.admit(ElementId::Member(&name))? {
                return Ok(());
            }
            let command = match element {
                Element::Field { value, deadline_ms, .. } => {
                    return sink(field_command(key, &name, &value.text(), deadline_ms));
                }
                Element::Scored { score, .. } => {
                    let command = open.get_or_insert_with(|| key.build_command("ZADD", &[b"NX"]));
                    command.args.push(Bytes::copy_from_slice(&ScoreText::new(score)));
                    command
                }
                _ => open.get_or_insert_with(|| key.build_command("SADD", &[])),
            };
            command.args.push(Bytes::copy_from_slice(&name));
            open_bytes += name.len();
            if command.args.len() < COMMAND_ARGS_MAX && open_bytes < COMMAND_BYTES_MAX {
                return Ok(());
            }
            open_bytes = 0;
            open.take().map_or(Ok(()), &mut *sink)
        })?;
        open.map_or(Ok(()), sink)
    }

    /// Emits the commands for a time series. Only one that `is_new` gets the old labels and links: any other has lost them on purpose.
    pub(super) fn emit_series(&mut self, is_new: bool, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        let (key, old) = (self.key, OldSeries::read(self.source, self.key)?);
        let mut emit = |part: &TimeSeriesValue| sink(key.build_command("KV.TSMERGE", &[&old.end, &part.dump()]));
        let mut unlinked = old.definition.without_samples();
        (unlinked.source, unlinked.rules) = Default::default();
        if !is_new {
            unlinked.labels.clear();
        }
        emit(&unlinked)?;
        let mut reader = SeriesReader::new(reader_of_backup(self.source), key);
        while let Some(part) = reader.next_part()? {
            let mut part = self.admit_samples(part)?;
            part.options.retention_ms = old.definition.options.retention_ms;
            emit(&part)?;
        }
        // The links come last, so that the rules do not aggregate buckets that are still incomplete.
        let has_links = old.definition.source.is_some() || !old.definition.rules.is_empty();
        if is_new && has_links { emit(&old.definition) } else { Ok(()) }
    }

    /// Those of these old samples that are to come back.
    fn admit_samples(&mut self, part: TimeSeriesValue) -> anyhow::Result<TimeSeriesValue> {
        if !self.source.later_changes(self.key)?.has_removals {
            return Ok(part);
        }
        let mut admitted = TimeSeriesValue::default();
        for sample in part.samples() {
            if self.admit(ElementId::Member(&sample.time_ms.to_be_bytes()))? {
                admitted.push(sample);
            }
        }
        Ok(admitted)
    }

    /// Emits the commands for a stream. The first one checks that the streams can be merged, and must succeed before the others are sent.
    pub(super) fn emit_stream(&mut self, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        let (source, key) = (self.source, self.key);
        let mut groups = Vec::new();
        source.each_element(key.database, &key.name, &mut |element| match element {
            Element::Stream(StreamPart::Totals { entries, last_id, added, .. }) => {
                let removed = added.saturating_sub(entries).min(i64::MAX.cast_unsigned());
                let force = self.may_be_reused(last_id).then(|| text("FORCE"));
                sink(self.xmerge("STREAM", [text(last_id), text(removed)].into_iter().chain(force)))
            }
            Element::Stream(StreamPart::Group { name, last_id, .. }) => {
                let name = Bytes::copy_from_slice(&name.text());
                if self.admit(ElementId::Group(&name))? {
                    sink(self.xmerge("POSITION", [name.clone(), text(last_id)]))?;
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
                node.entries().try_for_each(|entry| self.emit_entry(entry, &groups, sink))
            }
            Element::Stream(StreamPart::Group { name, last_id, .. }) => {
                group = groups.iter().map(|(name, _)| name).find(|wanted| name.is(wanted));
                group.map_or(Ok(()), |name| sink(self.xmerge("GROUP", [name.clone(), text(last_id)])))
            }
            Element::Stream(StreamPart::Consumer { name, seen_ms, active_ms, .. }) => {
                let name = Bytes::copy_from_slice(&name.text());
                match group {
                    Some(group) if self.admit(ElementId::Consumer(group, &name))? => {
                        sink(self.xmerge("CONSUMER", [group.clone(), name, text(seen_ms), text(active_ms)]))
                    }
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        })?;
        groups.iter().try_for_each(|(name, _)| self.emit_pending_entries(name, sink))
    }

    fn xmerge(&self, part: &str, args: impl IntoIterator<Item = Bytes>) -> Command {
        let mut command = self.key.build_command("KV.XMERGE", &[part.as_bytes()]);
        command.args.extend(args);
        command
    }

    /// Whether an id is of the millisecond of the mistake. A stream that is created again within that millisecond gives out the same ids.
    fn may_be_reused(&self, id: StreamId) -> bool {
        matches!(id.ms.checked_sub(self.source.cutoff_ms()), Some(0 | 1))
    }

    fn emit_entry(
        &mut self,
        entry: StreamEntry<'_>,
        groups: &[GroupPosition],
        sink: &mut CommandSink<'_>,
    ) -> anyhow::Result<()> {
        let id = entry.id;
        let spare_seq = id.seq.checked_add(SPARE_SEQUENCE_OFFSET).filter(|_| self.may_be_reused(id));
        let spare_id = spare_seq.map(|seq| StreamId { seq, ..id });
        if !self.admit(ElementId::Entry(id))? {
            return Ok(());
        }
        let mut args = vec![text(id)];
        if let Some(spare_id) = spare_id
            && !self.was_removed(ElementId::Entry(spare_id))?
        {
            args.extend([text("SPARE"), text(spare_id)]);
        }
        for (name, _) in groups.iter().filter(|(_, last_id)| *last_id < id) {
            if !self.was_removed(ElementId::Pending(name, id))? {
                args.extend([text("UNREAD"), name.clone()]);
            }
        }
        args.push(text("FIELDS"));
        args.extend(entry.fields.flat_map(|(name, value)| [name, value]).map(|it| Bytes::copy_from_slice(&it.text())));
        sink(self.xmerge("ENTRY", args))
    }

    /// Reads the pending entries with XPENDING, which names each one's consumer. A DUMP payload would have to be held whole for that.
    fn emit_pending_entries(&mut self, group: &Bytes, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        let mut from = b"-".to_vec();
        loop {
            let command = self.key.build_command("XPENDING", &[group, &from, b"+", PENDING_PAGE]);
            let page = self.source.call(self.key.database, &command.args)?;
            if parse_array(&page)?.is_empty() {
                return Ok(());
            }
            for row in parse_array(&page)? {
                let [id, consumer, idle_ms, deliveries] = parse_array(row)? else {
                    bail!("a pending entry is invalid")
                };
                let (id, idle_ms) = (parse_string(id)?, u64::try_from(parse_integer(idle_ms)?).ok());
                from = [b"(", &id[..]].concat();
                if self.admit(ElementId::Pending(group, parse_stream_id(&id).context("an id is invalid")?))? {
                    // An entry that XNACK has released has no idle time and no consumer.
                    let delivered_ms = idle_ms.map_or(0, |idle_ms| self.source.now_ms().saturating_sub(idle_ms));
                    let args = [group.clone(), id, text(delivered_ms), text(parse_integer(deliveries)?)];
                    sink(self.xmerge("PENDING", args.into_iter().chain(idle_ms.and(Some(parse_string(consumer)?)))))?;
                }
            }
        }
    }
}

/// The command that adds a field to a hash that lacks it.
fn field_command(key: &Key, name: &[u8], value: &[u8], deadline_ms: Option<u64>) -> Command {
    match deadline_ms {
        Some(ms) => key.build_command("HSETEX", &[b"FNX", b"PXAT", &text(ms), b"FIELDS", b"1", name, value]),
        None => key.build_command("HSETNX", &[name, value]),
    }
}
