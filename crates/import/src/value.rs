//! [`Value`]: copies one value of any size from its encoded form into the cluster.

use std::path::Path;

use anyhow::bail;
use dstore_rdb::{Element, Event, FileReader, Kind, ModuleName, RdbError, StreamPart, seal_payload};

use crate::applier::{Applier, MARK};
use crate::command::{Command, Key};
use crate::deadlines::Deadlines;
use crate::module_value::ModuleValue;
use crate::pieces::Pieces;

/// Size of a value, encoded or not, from which on it is created piece by piece.
const LARGE_BYTES: usize = 4 << 20;
/// What an element takes in a payload besides its strings, at most.
const ELEMENT_OVERHEAD_BYTES: usize = 20;

/// Gives a reader its next bytes.
pub(crate) type Feed<'a> = dyn FnMut(&mut FileReader) -> anyhow::Result<()> + 'a;

/// A value that is about to be read.
pub(crate) struct Value<'a> {
    pub(crate) key: &'a Key,
    pub(crate) deadline_ms: Option<i64>,
    /// Of the RDB.
    pub(crate) version: u16,
    pub(crate) kind: Kind,
    pub(crate) deadlines: &'a Deadlines,
    pub(crate) directory: &'a Path,
}

impl Value<'_> {
    /// Reads the value to its end; `reader` must keep its bytes. Returns the RESTORE for a small value. A large one goes to `applier`.
    pub(crate) fn copy(
        &self,
        reader: &mut FileReader,
        feed: &mut Feed<'_>,
        applier: &mut Applier,
    ) -> anyhow::Result<Option<Command>> {
        let is_mark = self.key.database == 0 && self.key.name == MARK;
        if !is_mark && ModuleValue::may_begin(reader.value_bytes(), applier.string_bytes_max()) {
            return self.copy_of_module(reader, feed, applier);
        }
        if is_mark || self.kind == Kind::Module {
            return self.skip(reader, feed, applier).map(|()| None);
        }
        let large_bytes = LARGE_BYTES.min(applier.value_bytes_max() / 2);
        let (mut bytes, mut large, mut is_set) = (0, None, false);
        loop {
            match next(reader)? {
                None => feed(reader)?,
                Some(Event::Element(Element::String(text))) if text.text().len() >= large_bytes => {
                    let command = self.key.command("SET", &[&text.text()]);
                    *reader.value_bytes() = Vec::new();
                    applier.put(command)?;
                    is_set = true;
                }
                Some(Event::Element(element)) => bytes += size_of_element(element),
                Some(_) => break,
            }
            if self.kind != Kind::String && bytes.max(reader.value_bytes().len()) >= large_bytes {
                large = Some(self.take_pieces(large, reader, applier)?);
                bytes = 0;
            }
        }

        if large.is_some() {
            let (mut elements, pieces) = self.take_pieces(large, reader, applier)?;
            pieces.finish(elements.take_stream_extras(), &mut |command| applier.put(command))?;
        } else if !is_set {
            let command = self.restore(std::mem::take(reader.value_bytes()), applier)?;
            // Redis also leaves out a collection without elements.
            return Ok((bytes > 0).then_some(command));
        }
        if let Some(deadline) = self.deadline_ms.map(|ms| self.deadlines.of_key(ms).to_string()) {
            applier.put(self.key.command("PEXPIREAT", &[deadline.as_bytes()]))?;
        }
        Ok(None)
    }

    /// Reads the value of a module, which is copied only if it is a [`ModuleValue`].
    fn copy_of_module(
        &self,
        reader: &mut FileReader,
        feed: &mut Feed<'_>,
        applier: &Applier,
    ) -> anyhow::Result<Option<Command>> {
        let mut why = String::new();
        loop {
            match next(reader)? {
                None => {
                    if !ModuleValue::may_begin(reader.value_bytes(), applier.string_bytes_max()) {
                        return self.skip(reader, feed, applier).map(|()| None);
                    }
                    feed(reader)?;
                }
                Some(Event::Element(Element::Module(name))) => why = foreign(name),
                Some(_) => break,
            }
        }
        let payload = std::mem::take(reader.value_bytes());
        if ModuleValue::read(&payload, applier.string_bytes_max())?.is_some() {
            return self.restore(payload, applier).map(Some);
        }
        applier.report().refuse(&self.key.command("RESTORE", &[]), &why);
        Ok(None)
    }

    /// The RESTORE for the bytes of a value.
    fn restore(&self, mut payload: Vec<u8>, applier: &Applier) -> anyhow::Result<Command> {
        seal_payload(&mut payload, self.version);
        let payload = self.deadlines.of_payload(&payload, applier.value_bytes_max())?.unwrap_or(payload);
        let deadline = self.deadline_ms.map_or(0, |ms| self.deadlines.of_key(ms)).to_string();
        let mut command = self.key.command("RESTORE", &[deadline.as_bytes()]);
        command.args.extend([payload.into(), "REPLACE".into(), "ABSTTL".into()]);
        Ok(command)
    }

    fn skip(&self, reader: &mut FileReader, feed: &mut Feed<'_>, applier: &Applier) -> anyhow::Result<()> {
        let mut why = "the import uses this key itself".to_owned();
        loop {
            match next(reader)? {
                None => feed(reader)?,
                Some(Event::Element(Element::Module(name))) => why = foreign(name),
                Some(Event::Element(_)) => {}
                Some(_) => break,
            }
            reader.value_bytes().clear();
        }
        applier.report().refuse(&self.key.command("RESTORE", &[]), &why);
        Ok(())
    }

    /// Executes the commands for what `reader` has kept of a large collection. A second reader takes those bytes apart.
    fn take_pieces(
        &self,
        begun: Option<(FileReader, Pieces)>,
        reader: &mut FileReader,
        applier: &mut Applier,
    ) -> anyhow::Result<(FileReader, Pieces)> {
        let limit = applier.string_bytes_max();
        let (mut elements, mut pieces) = match (begun, std::mem::take(reader.value_bytes())) {
            (Some((mut elements, pieces)), bytes) => {
                elements.feed(&bytes);
                (elements, pieces)
            }
            (None, bytes) => {
                let mut elements = FileReader::of_value(self.version, &bytes, limit)?;
                elements.keep_stream_extras();
                (elements, Pieces::new(self.key, self.kind, self.directory, limit)?)
            }
        };
        while let Some(Event::Element(mut element)) = next(&mut elements)? {
            if let Element::Field { deadline_ms: Some(ms), .. } = &mut element {
                *ms = self.deadlines.of_field(ms.cast_signed()).cast_unsigned();
            }
            pieces.add(element, &mut |command| applier.put(command))?;
        }
        Ok((elements, pieces))
    }
}

fn foreign(name: ModuleName) -> String {
    match name {
        ModuleName::JSON => "it is JSON in an unknown binary encoding; copy it with JSON.GET and JSON.SET".to_owned(),
        ModuleName::SUGGESTIONS => "its suggestions are too many, or have an unknown encoding".to_owned(),
        _ => format!("the cluster has no values of the type {name}"),
    }
}

fn next(reader: &mut FileReader) -> anyhow::Result<Option<Event<'_>>> {
    match reader.next() {
        Err(RdbError::TooLong(bytes)) => {
            bail!("it has a string of {bytes} bytes: start the cluster's nodes with a larger --value-bytes-max")
        }
        event => Ok(event?),
    }
}

/// Its size without compression.
fn size_of_element(element: Element<'_>) -> usize {
    let strings = match element {
        Element::String(text) | Element::Item(text) | Element::Member(text) | Element::Scored { member: text, .. } => {
            text.text().len()
        }
        Element::Field { name, value, .. } => name.text().len() + value.text().len(),
        Element::Stream(StreamPart::Node(node)) => node.as_listpack().as_bytes().len(),
        Element::Stream(_) | Element::Module(_) => 0,
    };
    strings + ELEMENT_OVERHEAD_BYTES
}
