//! Splits a large value into several commands that create it. A small value needs only one RESTORE.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use bytes::Bytes;
use dstore_rdb::{
    Dialect, Element, Kind, Packing, ScoreText, Shape, StreamExtras, StreamId, StreamPart, ValueWriter, seal_payload,
};

use crate::command::{Command, Key};
use crate::command_file::CommandFile;

/// The limits on the argument count and the size of one generated command. Elements that do not fit go into the next command.
pub(crate) const COMMAND_ARGS_MAX: usize = 1000;
pub(crate) const COMMAND_BYTES_MAX: usize = 128 << 10;

/// A callback that receives the generated commands.
pub type CommandSink<'a> = dyn FnMut(Command) -> anyhow::Result<()> + 'a;

/// Turns the elements of one value into commands.
pub(crate) struct CommandBuilder {
    key: Key,
    directory: PathBuf,
    bytes_max: usize,
    /// The command that is being built, and can still take more of the value's elements. `open_bytes` is the size of the elements that it
    /// holds so far.
    open: Command,
    open_bytes: usize,
    stream: Option<StreamCommandBuilder>,
}

/// Builds the commands that create a large stream: a RESTORE of the consumer groups alone, then an XADD for each entry.
///
/// The groups need RESTORE, because no other command can recreate a pending entry for a deleted message. An RDB has the entries before the
/// groups, so the entries are buffered on disk.
struct StreamCommandBuilder {
    entries: CommandFile,
    writer: ValueWriter,
    groups: Vec<u8>,
    groups_bytes_max: usize,
}

impl CommandBuilder {
    /// Creates a builder for the commands that write one value to `key`. The first command is a DEL, which removes any existing value.
    pub(crate) fn new(key: &Key, directory: &Path, bytes_max: usize) -> CommandBuilder {
        let open = key.build_command("DEL", &[]);
        CommandBuilder {
            key: key.clone(),
            directory: directory.to_owned(),
            bytes_max,
            open,
            open_bytes: 0,
            stream: None,
        }
    }

    /// Adds an element of a collection.
    pub(crate) fn add(&mut self, element: Element<'_>, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        match element {
            Element::Item(item) => self.extend_or_begin_command("RPUSH", &[&item.text()], sink),
            Element::Member(member) => self.extend_or_begin_command("SADD", &[&member.text()], sink),
            Element::Scored { member, score } => {
                self.extend_or_begin_command("ZADD", &[&ScoreText::new(score), &member.text()], sink)
            }
            Element::Field { name, value, deadline_ms: None } => {
                self.extend_or_begin_command("HSET", &[&name.text(), &value.text()], sink)
            }
            Element::Field { name, value, deadline_ms: Some(ms) } => self.begin_command(
                "HSETEX",
                &[b"PXAT", ms.to_string().as_bytes(), b"FIELDS", b"1", &name.text(), &value.text()],
                sink,
            ),
            Element::Stream(part) => match &mut self.stream {
                Some(stream) => stream,
                None => self.stream.insert(StreamCommandBuilder::new(&self.directory, self.bytes_max)?),
            }
            .add(&self.key, part),
            Element::String(_) | Element::Module(_) => bail!("it is no collection"),
        }
    }

    /// Completes the value, and passes its remaining commands to `sink`.
    pub(crate) fn finish(self, extras: Option<StreamExtras>, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        sink(self.open)?;
        let Some(StreamCommandBuilder { entries, writer, mut groups, .. }) = self.stream else { return Ok(()) };
        let version = writer.finish(&mut groups);
        seal_payload(&mut groups, version);
        if let Some(extras) = extras {
            groups = extras.add_to(&groups)?;
        }
        sink(self.key.build_command("RESTORE", &[b"0", &groups]))?;
        entries.read().try_for_each(|command| sink(command?))
    }

    fn begin_command(&mut self, name: &str, args: &[&[u8]], sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        self.open_bytes = args.iter().map(|arg| arg.len()).sum();
        sink(std::mem::replace(&mut self.open, self.key.build_command(name, args)))
    }

    /// Appends `args` to the command that is being built, if that command is also `name` and has room for them. Otherwise passes that
    /// command to `sink`, and starts a new one.
    pub(crate) fn extend_or_begin_command(
        &mut self,
        name: &str,
        args: &[&[u8]],
        sink: &mut CommandSink<'_>,
    ) -> anyhow::Result<()> {
        self.open_bytes += args.iter().map(|arg| arg.len()).sum::<usize>();
        if !self.open.has_name_in(&[name])
            || self.open.args.len() >= COMMAND_ARGS_MAX
            || self.open_bytes > COMMAND_BYTES_MAX
        {
            return self.begin_command(name, args, sink);
        }
        self.open.args.extend(args.iter().map(|arg| Bytes::copy_from_slice(arg)));
        Ok(())
    }
}

impl StreamCommandBuilder {
    fn new(directory: &Path, groups_bytes_max: usize) -> anyhow::Result<StreamCommandBuilder> {
        let mut groups = Vec::new();
        let writer = ValueWriter::new(Shape::new(Kind::Stream, 0), Dialect::Common, Packing::default(), &mut groups)?;
        Ok(StreamCommandBuilder { entries: CommandFile::new(directory)?, writer, groups, groups_bytes_max })
    }

    fn add(&mut self, key: &Key, mut part: StreamPart<'_>) -> anyhow::Result<()> {
        if let StreamPart::Node(node) = part {
            for entry in node.entries() {
                let mut command = key.build_command("XADD", &[entry.id.to_string().as_bytes()]);
                for (name, value) in entry.fields {
                    command.args.extend([name, value].map(|text| Bytes::copy_from_slice(&text.text())));
                    ensure!(
                        command.args.len() * size_of::<Bytes>() <= self.groups_bytes_max,
                        "an entry has too many fields"
                    );
                }
                self.entries.push(&command)?;
            }
            return Ok(());
        }
        if let StreamPart::Totals { last_id, deleted_id, added, groups, .. } = part {
            let (last, deleted, added) = (last_id.to_string(), deleted_id.to_string(), added.to_string());
            let about = [last.as_bytes(), b"ENTRIESADDED", added.as_bytes(), b"MAXDELETEDID", deleted.as_bytes()];
            self.entries.push(&key.build_command("XSETID", &about))?;
            let zero = StreamId::default();
            part = StreamPart::Totals { entries: 0, last_id: zero, first_id: zero, deleted_id: zero, added: 0, groups };
        }
        self.writer.push(Element::Stream(part), &mut self.groups);
        ensure!(
            self.groups.len() <= self.groups_bytes_max,
            "its groups have too many pending entries: start the cluster's nodes with a larger --value-bytes-max"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dstore_rdb::PayloadReader;

    use super::*;

    fn commands(elements: &[Element<'_>]) -> Vec<Command> {
        let mut commands = Vec::new();
        let mut sink = |command| {
            commands.push(command);
            Ok(())
        };
        let mut pieces = CommandBuilder::new(&Key { database: 0, name: "k".into() }, &std::env::temp_dir(), 1 << 20);
        elements.iter().for_each(|element| pieces.add(*element, &mut sink).unwrap());
        pieces.finish(None, &mut sink).unwrap();
        commands
    }

    fn shown(commands: &[Command]) -> Vec<String> {
        commands.iter().map(|command| String::from_utf8(command.args.join(&b' ')).unwrap()).collect()
    }

    #[test]
    fn elements_share_commands() {
        let items = ["a", "b"].map(|item| Element::Item(item.into()));
        assert_eq!(shown(&commands(&items)), ["DEL k", "RPUSH k a b"]);
        let scored =
            [("m", 0.5), ("n", f64::INFINITY)].map(|(member, score)| Element::Scored { member: member.into(), score });
        assert_eq!(shown(&commands(&scored)), ["DEL k", "ZADD k 0.5 m inf n"]);
        let field =
            |name: &'static str, deadline_ms| Element::Field { name: name.into(), value: "1".into(), deadline_ms };
        let fields = [field("f", Some(7)), field("g", None)];
        assert_eq!(shown(&commands(&fields)), ["DEL k", "HSETEX k PXAT 7 FIELDS 1 f 1", "HSET k g 1"]);
        let long = vec![0; COMMAND_BYTES_MAX];
        assert_eq!(commands(&[Element::Item(long[..].into()); 3]).len(), 4);
    }

    #[test]
    fn groups_keep_what_is_pending() {
        let id = StreamId { ms: 5, seq: 1 };
        let parts = [
            StreamPart::Totals { entries: 0, last_id: id, first_id: id, deleted_id: id, added: 9, groups: 1 },
            StreamPart::Group { name: "g".into(), last_id: id, read: Some(3), pending: 1 },
            StreamPart::Pending { id, delivered_ms: 77, deliveries: 2 },
            StreamPart::Consumers(1),
            StreamPart::Consumer { name: "c".into(), seen_ms: 1, active_ms: 1, pending: 1 },
            StreamPart::Owned(id),
        ]
        .map(Element::Stream);
        let commands = commands(&parts);
        assert_eq!(shown(&commands[2..]), ["XSETID k 5-1 ENTRIESADDED 9 MAXDELETEDID 5-1"]);
        let mut restored = PayloadReader::new(&commands[1].args[3], 100).unwrap();
        restored.next().unwrap();
        parts[1..].iter().for_each(|part| assert_eq!(restored.next().unwrap(), Some(*part)));
    }
}
