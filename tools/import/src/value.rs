//! [`PendingRdbValue`]: copies one value of any size from its encoded form into the cluster.

use std::path::Path;

use anyhow::bail;
use dstore_rdb::{
    ArrayReader, Element, Event, FileReader, Kind, ModuleName, ModuleParts, RdbError, StreamPart, VectorSetReader,
    seal_payload,
};
use dstore_transfer::command::{Command, Key};
use dstore_transfer::module_value;
use dstore_transfer::pieces::CommandBuilder;
use dstore_transfer::types::array::{ArrayCommands, ArrayDecoder, ArrayItem};
use dstore_transfer::types::vector_set::{VectorElementBatch, VectorSetDecoder};

use crate::applier::{CHECKPOINT_KEY, TransactionApplier};
use crate::counts::SkipReason;
use crate::deadlines::ExpiryPostponer;
use crate::progress::DoubtKind;

/// A value whose encoded or decoded size reaches this limit is created by ordinary write commands instead of one RESTORE.
const LARGE_VALUE_BYTES_MIN: usize = 4 << 20;
/// An upper bound on the bytes that one element of a collection takes in a RESTORE payload, not counting the element's strings.
const ELEMENT_OVERHEAD_BYTES: usize = 20;

/// A callback that feeds more input to an RDB reader.
pub(crate) type RdbFeeder<'a> = dyn FnMut(&mut FileReader) -> anyhow::Result<()> + 'a;

/// A sink for the commands that build a large value.
pub(crate) trait LargeValueSink {
    /// Returns the object through which the import writes to the cluster. It also provides the cluster's size limits and the
    /// `ImportReport`.
    fn applier(&self) -> &TransactionApplier;

    /// Accepts the next of the commands that build the large value. The command's first argument is the key.
    fn put(&mut self, command: Command) -> anyhow::Result<()>;

    /// Reports that the value, or the rest of it, cannot be copied.
    fn refuse(&mut self, key: &Key, why: &str);
}

impl LargeValueSink for TransactionApplier {
    fn applier(&self) -> &TransactionApplier {
        self
    }

    fn put(&mut self, command: Command) -> anyhow::Result<()> {
        TransactionApplier::queue_command(self, command)
    }

    fn refuse(&mut self, key: &Key, why: &str) {
        self.report().record_refused_command(&key.build_command("RESTORE", &[]), why);
    }
}

pub(crate) const UNSELECTED_SOURCE_MESSAGE: &str =
    "a rule fills a selected series from one that is not selected, so it may lack samples. Select both";

/// The key and metadata of the next value in an RDB, before its content is read.
pub(crate) struct PendingRdbValue<'a> {
    pub(crate) key: &'a Key,
    pub(crate) deadline_ms: Option<i64>,
    /// The RDB version of the value's encoding.
    pub(crate) version: u16,
    pub(crate) kind: Kind,
    pub(crate) deadlines: &'a ExpiryPostponer,
    pub(crate) directory: &'a Path,
}

impl PendingRdbValue<'_> {
    /// Reads the value from `reader`, which must be set to retain the value's raw bytes. For a small value, returns a RESTORE command. For
    /// a large value, sends the commands that build it to `output` instead. Reports what the RDB holds about the key and the cluster lacks.
    pub(crate) fn convert_to_write_commands(
        &self,
        reader: &mut FileReader,
        feed: &mut RdbFeeder<'_>,
        output: &mut dyn LargeValueSink,
    ) -> anyhow::Result<Option<Command>> {
        let command = self.convert_value(reader, feed, output)?;
        for omission in reader.omissions() {
            output
                .applier()
                .report()
                .report_uncopied_data(&format!("{}: the cluster cannot keep {omission}", self.key));
        }
        Ok(command)
    }

    fn convert_value(
        &self,
        reader: &mut FileReader,
        feed: &mut RdbFeeder<'_>,
        output: &mut dyn LargeValueSink,
    ) -> anyhow::Result<Option<Command>> {
        let is_mark = self.key.database == 0 && self.key.name == CHECKPOINT_KEY;
        if !is_mark
            && module_value::starts_supported_module_value(reader.value_bytes(), output.applier().string_bytes_max())
        {
            return self.copy_module_value(reader, feed, output);
        }
        if !is_mark && ArrayReader::recognizes(reader.value_bytes()) {
            return self.copy_array(reader, feed, output);
        }
        if is_mark || self.kind == Kind::Module {
            return self.skip_value_and_report("the import uses this key itself".to_owned(), reader, feed, output);
        }
        let large_bytes = large_value_bytes(output);
        let (mut bytes, mut large, mut is_set) = (0, None, false);
        loop {
            match next_rdb_event(reader)? {
                None => feed(reader)?,
                Some(Event::Element(Element::String(text))) if text.text().len() >= large_bytes => {
                    let command = self.key.build_command("SET", &[&text.text()]);
                    *reader.value_bytes() = Vec::new();
                    output.put(command)?;
                    is_set = true;
                }
                Some(Event::Element(Element::Module(name))) => {
                    return self.skip_value_and_report(unsupported_module_message(name), reader, feed, output);
                }
                Some(Event::Element(element)) => bytes += size_of_element(element),
                Some(_) => break,
            }
            if self.kind != Kind::String && bytes.max(reader.value_bytes().len()) >= large_bytes {
                large = Some(self.emit_buffered_elements(large, reader, output)?);
                bytes = 0;
            }
        }

        if large.is_some() {
            let (mut elements, pieces) = self.emit_buffered_elements(large, reader, output)?;
            pieces.finish(elements.take_stream_extras(), &mut |command| output.put(command))?;
        } else if !is_set {
            let command = self.restore_command_for_rdb_value(std::mem::take(reader.value_bytes()), output)?;
            // Redis also leaves out a collection without elements.
            if bytes == 0 {
                output.applier().report().record_skipped_key(SkipReason::Empty);
            }
            return Ok((bytes > 0).then_some(command));
        }
        self.emit_key_expiry_command(output).map(|()| None)
    }

    fn emit_key_expiry_command(&self, output: &mut dyn LargeValueSink) -> anyhow::Result<()> {
        let Some(deadline_ms) = self.deadline_ms else { return Ok(()) };
        output.put(
            self.key.build_command(
                "PEXPIREAT",
                &[self.deadlines.key_deadline_to_write(deadline_ms).to_string().as_bytes()],
            ),
        )
    }

    /// Reads the value of a module, which is copied only if it is a [`module_value::ModuleValue`] or a vector set.
    fn copy_module_value(
        &self,
        reader: &mut FileReader,
        feed: &mut RdbFeeder<'_>,
        output: &mut dyn LargeValueSink,
    ) -> anyhow::Result<Option<Command>> {
        let mut why = String::new();
        loop {
            match next_rdb_event(reader)? {
                None => {
                    if VectorSetReader::recognizes(reader.value_bytes()) {
                        return self.copy_vector_set(reader, feed, output);
                    }
                    if !module_value::starts_supported_module_value(
                        reader.value_bytes(),
                        output.applier().string_bytes_max(),
                    ) {
                        return self.skip_value_and_report(why, reader, feed, output);
                    }
                    feed(reader)?;
                }
                Some(Event::Element(Element::Module(ModuleName::VECTOR_SET))) => {
                    return self.copy_vector_set(reader, feed, output);
                }
                Some(Event::Element(Element::Module(name))) => why = unsupported_module_message(name),
                Some(_) => break,
            }
        }
        let payload = std::mem::take(reader.value_bytes());
        let decoded = module_value::decode(&payload, output.applier().string_bytes_max())?;
        let is_selected = |name| output.applier().selection().at_destination().selects(self.key.database, name);
        if decoded.as_ref().and_then(|value| value.fed_by()).is_some_and(|name| !is_selected(name)) {
            output.applier().report().record_doubt(DoubtKind::Outdated, UNSELECTED_SOURCE_MESSAGE);
        }
        match decoded {
            Some(value) if value.needs_pieces(large_value_bytes(output)) => {
                drop(payload);
                output.put(self.key.build_command("DEL", &[]))?;
                value.pieces(self.key, &mut |command| output.put(command))?;
                self.emit_key_expiry_command(output).map(|()| None)
            }
            Some(_) => self.restore_command_for_rdb_value(payload, output).map(Some),
            None => {
                if module_value::starts_supported_module_value(&payload, output.applier().string_bytes_max()) {
                    why = format!("{why}: it has {}", ModuleParts::of_value(&payload, 0)?.encoding());
                }
                output.refuse(self.key, &why);
                Ok(None)
            }
        }
    }

    /// Copies an array: a small one with RESTORE, and a large one with ARMSET and ARSEEK while it is read.
    fn copy_array(
        &self,
        reader: &mut FileReader,
        feed: &mut RdbFeeder<'_>,
        output: &mut dyn LargeValueSink,
    ) -> anyhow::Result<Option<Command>> {
        let limit = output.applier().string_bytes_max();
        // The values may be compressed, so only a decoder can tell their size.
        let (mut measured, mut measured_len, mut bytes) = (ArrayDecoder::new(limit), 0, 0);
        let (mut large, mut is_over) = (None, false);
        while !is_over {
            match next_rdb_event(reader)? {
                None => feed(reader)?,
                Some(Event::Element(_)) => {}
                Some(_) => is_over = true,
            }
            let kept = reader.value_bytes();
            if large.is_none() {
                measured.feed(&kept[std::mem::replace(&mut measured_len, kept.len())..], &mut |item| {
                    if let ArrayItem::Element(_, value) = item {
                        bytes += value.len() + ELEMENT_OVERHEAD_BYTES;
                    }
                    anyhow::Ok(())
                })?;
                if bytes.max(kept.len()) >= large_value_bytes(output) {
                    large = Some((ArrayDecoder::new(limit), ArrayCommands::new(self.key, self.directory)?));
                }
            }
            if let Some((decoder, commands)) = &mut large {
                decoder
                    .feed(&std::mem::take(kept), &mut |item| commands.add(item, &mut |command| output.put(command)))?;
            }
        }
        let Some((_, commands)) = large else {
            return self.restore_command_for_rdb_value(std::mem::take(reader.value_bytes()), output).map(Some);
        };
        commands.finish(&mut |command| output.put(command))?;
        self.emit_key_expiry_command(output).map(|()| None)
    }

    /// Copies a vector set without its HNSW graph. RESTORE creates it, and KV.VRESTORE adds the other elements of a large one.
    fn copy_vector_set(
        &self,
        reader: &mut FileReader,
        feed: &mut RdbFeeder<'_>,
        output: &mut dyn LargeValueSink,
    ) -> anyhow::Result<Option<Command>> {
        let mut elements = VectorSetDecoder::new(output.applier().string_bytes_max());
        let (mut batch, mut is_created) = (None, false);
        output.applier().report().record_vector_set_seen();
        elements.feed(reader.value_bytes());
        loop {
            let (header, element) = match elements.next_element() {
                Ok(Some(found)) => found,
                Ok(None) => {
                    match next_rdb_event(reader)? {
                        None => feed(reader)?,
                        Some(Event::Element(_)) => {}
                        Some(_) => break,
                    }
                    elements.feed(reader.value_bytes());
                    continue;
                }
                Err(_) => {
                    return self.skip_value_and_report(
                        unsupported_module_message(ModuleName::VECTOR_SET),
                        reader,
                        feed,
                        output,
                    );
                }
            };
            match batch
                .get_or_insert_with(|| VectorElementBatch::new(header, self.key, output.applier().value_bytes_max()))
                .add(element)
            {
                Some(payload) if is_created => output.put(self.key.build_command("KV.VRESTORE", &[&payload]))?,
                Some(payload) => {
                    // Delete first, so that a failed RESTORE leaves no old set to append to.
                    output.put(self.key.build_command("DEL", &[]))?;
                    output.put(self.key.build_command("RESTORE", &[b"0", &payload]))?;
                    is_created = true;
                }
                None => {}
            }
        }
        let Some(payload) = batch.as_mut().map(VectorElementBatch::take_payload) else { return Ok(None) };
        if !is_created {
            return Ok(Some(self.restore_command_for_dump(payload)));
        }
        output.put(self.key.build_command("KV.VRESTORE", &[&payload]))?;
        self.emit_key_expiry_command(output).map(|()| None)
    }

    /// Builds the RESTORE command for an RDB-encoded value.
    fn restore_command_for_rdb_value(
        &self,
        mut payload: Vec<u8>,
        output: &dyn LargeValueSink,
    ) -> anyhow::Result<Command> {
        seal_payload(&mut payload, self.version);
        let payload = self
            .deadlines
            .postpone_dump_field_deadlines(&payload, output.applier().value_bytes_max())?
            .unwrap_or(payload);
        Ok(self.restore_command_for_dump(payload))
    }

    fn restore_command_for_dump(&self, payload: Vec<u8>) -> Command {
        let deadline = self.deadline_ms.map_or(0, |ms| self.deadlines.key_deadline_to_write(ms)).to_string();
        let mut command = self.key.build_command("RESTORE", &[deadline.as_bytes()]);
        command.args.extend([payload.into(), "REPLACE".into(), "ABSTTL".into()]);
        command
    }

    /// Reads past a value that cannot be copied, and reports it with the reason `why`. If the value turns out to belong to a module,
    /// reports the unsupported module type as the reason instead.
    fn skip_value_and_report(
        &self,
        mut why: String,
        reader: &mut FileReader,
        feed: &mut RdbFeeder<'_>,
        output: &mut dyn LargeValueSink,
    ) -> anyhow::Result<Option<Command>> {
        loop {
            match next_rdb_event(reader)? {
                None => feed(reader)?,
                Some(Event::Element(Element::Module(name))) if name != ModuleName::ARRAY => {
                    why = unsupported_module_message(name);
                }
                Some(Event::Element(_)) => {}
                Some(_) => break,
            }
            reader.value_bytes().clear();
        }
        output.refuse(self.key, &why);
        Ok(None)
    }

    /// Sends `output` the commands that write the collection elements buffered in `reader`. Returns the decoding state, to pass as `begun`
    /// in the next call.
    fn emit_buffered_elements(
        &self,
        begun: Option<(FileReader, CommandBuilder)>,
        reader: &mut FileReader,
        output: &mut dyn LargeValueSink,
    ) -> anyhow::Result<(FileReader, CommandBuilder)> {
        let limit = output.applier().string_bytes_max();
        let (mut elements, mut pieces) = match (begun, std::mem::take(reader.value_bytes())) {
            (Some((mut elements, pieces)), bytes) => {
                elements.feed(&bytes);
                (elements, pieces)
            }
            (None, bytes) => {
                let mut elements = FileReader::of_value(self.version, &bytes, limit)?;
                elements.keep_stream_extras();
                (elements, CommandBuilder::new(self.key, self.kind, self.directory, limit)?)
            }
        };
        while let Some(Event::Element(mut element)) = next_rdb_event(&mut elements)? {
            if let Element::Field { deadline_ms: Some(ms), .. } = &mut element {
                *ms = self.deadlines.field_deadline_to_write(ms.cast_signed()).cast_unsigned();
            }
            pieces.add(element, &mut |command| output.put(command))?;
        }
        Ok((elements, pieces))
    }
}

/// The size from which a value is written in pieces.
fn large_value_bytes(output: &dyn LargeValueSink) -> usize {
    LARGE_VALUE_BYTES_MIN.min(output.applier().value_bytes_max() / 2)
}

fn unsupported_module_message(name: ModuleName) -> String {
    match name {
        ModuleName::JSON => "it is JSON in an unknown binary encoding; copy it with JSON.GET and JSON.SET".to_owned(),
        ModuleName::SUGGESTIONS => "its suggestions are too many, or have an unknown encoding".to_owned(),
        ModuleName::VECTOR_SET => "it is a vector set in an unknown encoding".to_owned(),
        ModuleName::TIME_SERIES => "it is a time series that is too large, or has an unknown encoding".to_owned(),
        ModuleName::BITMAP => "it is a bitmap that is longer than a string may be".to_owned(),
        _ if name.is_sketch() => {
            format!("it is a sketch of the type {name} that is too large, or has an unknown encoding")
        }
        _ => format!("the cluster has no values of the type {name}"),
    }
}

fn next_rdb_event(reader: &mut FileReader) -> anyhow::Result<Option<Event<'_>>> {
    match reader.next() {
        Err(RdbError::TooLong(bytes)) => {
            bail!("it has a string of {bytes} bytes: start the cluster's nodes with a larger --value-bytes-max")
        }
        event => Ok(event?),
    }
}

/// Returns an upper estimate of the bytes that one element of a collection takes in an uncompressed RESTORE payload.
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
