//! Arrays of any size. They are decoded by [`ArrayDecoder`] or read with ARSCAN, and written with ARMSET and ARSEEK.

use std::path::Path;

use dstore_rdb::{ArrayPart, ArrayReader, Kind, RdbError};
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_array, parse_number, parse_string, unexpected_reply_error};

use super::ValueTypeTransferOps;
use crate::command::{Command, Key};
use crate::digest::Digest;
use crate::old_value::{BackedUpValue, STRING_BYTES_MAX};
use crate::pages::{PageReader, PageSource};
use crate::pieces::{CommandBuilder, CommandSink};

/// The highest index of an array.
const INDEX_MAX: u64 = u64::MAX - 1;

pub(super) const TRANSFER_OPS: ValueTypeTransferOps = ValueTypeTransferOps {
    module: None,
    has_pages: true,
    digest_pages,
    copy_pages: |pages, key, to| copy_pages(pages, key, to.key, to.directory, to.sink),
    digest_old: |value, digest| digest_pages(&mut PageReader::new(&mut Backup(value), value.key), value.key, digest),
    // A payload has up to 18 bytes for an element that is stored in 3.
    small_bytes_max: Some(128 << 10),
    payload: |value| value.run_read_command("DUMP", &[]),
    pieces: |value, to, directory, sink| {
        copy_pages(&mut PageReader::new(&mut Backup(value), value.key), value.key, to, directory, sink)
    },
};

/// What makes up an array.
#[derive(Clone, Copy, Hash)]
pub enum ArrayItem<'a> {
    /// The index that ARINSERT writes next.
    Cursor(u64),
    /// An index and its value.
    Element(u64, &'a [u8]),
}

/// Decodes the RDB value of an array, which may come in pieces of any size.
pub struct ArrayDecoder {
    reader: ArrayReader,
    /// The beginning of a part whose end has not come yet.
    unread: Vec<u8>,
}

impl ArrayDecoder {
    /// A decoder that takes values of so many bytes.
    pub fn new(string_bytes_max: usize) -> ArrayDecoder {
        ArrayDecoder { reader: ArrayReader::new(string_bytes_max), unread: Vec::new() }
    }

    /// Passes the items that these bytes complete to `sink`. The first bytes begin with the type.
    pub fn feed<E: From<RdbError>>(
        &mut self,
        bytes: &[u8],
        sink: &mut dyn FnMut(ArrayItem<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.unread.extend_from_slice(bytes);
        let mut rest = &self.unread[..];
        while let Some(part) = self.reader.next(&mut rest)? {
            sink(match part {
                ArrayPart::Header(header) => ArrayItem::Cursor(header.cursor),
                ArrayPart::Element { index, value } => ArrayItem::Element(index, value),
            })?;
        }
        self.unread.drain(..self.unread.len() - rest.len());
        Ok(())
    }

    /// Whether the last element has been decoded.
    pub fn is_complete(&self) -> bool {
        self.reader.is_complete()
    }
}

/// Turns the items of an array into the commands that create it.
pub struct ArrayCommands {
    key: Key,
    builder: CommandBuilder,
    cursor: u64,
}

impl ArrayCommands {
    /// The first command is a DEL, which removes any existing value.
    pub fn new(key: &Key, directory: &Path) -> anyhow::Result<ArrayCommands> {
        let builder = CommandBuilder::new(key, Kind::Module, directory, STRING_BYTES_MAX)?;
        Ok(ArrayCommands { key: key.clone(), builder, cursor: 0 })
    }

    /// Adds an item.
    pub fn add(&mut self, item: ArrayItem<'_>, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        match item {
            ArrayItem::Cursor(cursor) => self.cursor = cursor,
            ArrayItem::Element(index, value) => {
                self.builder.extend_or_begin_command("ARMSET", &[index.to_string().as_bytes(), value], sink)?;
            }
        }
        Ok(())
    }

    /// Passes the remaining commands to `sink`. The cursor comes last, since ARSEEK needs the key.
    pub fn finish(self, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        self.builder.finish(None, sink)?;
        if self.cursor == 0 {
            Ok(())
        } else {
            sink(self.key.build_command("ARSEEK", &[self.cursor.to_string().as_bytes()]))
        }
    }
}

/// Answers the reads of a [`PageReader`] from a backup.
struct Backup<'a, 'v>(&'a BackedUpValue<'v>);

impl PageSource for Backup<'_, '_> {
    fn call(&mut self, command: &Command) -> anyhow::Result<Reply> {
        self.0.past.call(command.database, &command.args)
    }

    fn call_unchecked(&mut self, command: &Command) -> anyhow::Result<Reply> {
        Ok(self.call(command).unwrap_or_else(|error| Reply::error(error.to_string())))
    }
}

fn digest_pages(pages: &mut PageReader<'_>, key: &Key, digest: &mut Digest) -> anyhow::Result<()> {
    read_items(pages, key, &mut |item| {
        digest.add_module_value_part(item);
        Ok(())
    })
}

fn copy_pages(
    pages: &mut PageReader<'_>,
    key: &Key,
    to: &Key,
    directory: &Path,
    sink: &mut CommandSink<'_>,
) -> anyhow::Result<()> {
    let mut commands = ArrayCommands::new(to, directory)?;
    read_items(pages, key, &mut |item| commands.add(item, sink))?;
    commands.finish(sink)
}

/// An index beyond 63 bits is a big number, or in RESP2 a string.
fn parse_index(reply: &Reply) -> anyhow::Result<u64> {
    let index = match reply {
        Reply::Integer(index) => u64::try_from(*index).ok(),
        Reply::BigNumber(digits) | Reply::Bulk(digits) => parse_number(digits),
        _ => None,
    };
    index.ok_or_else(|| unexpected_reply_error(reply))
}

fn read_items(
    pages: &mut PageReader<'_>,
    key: &Key,
    sink: &mut dyn FnMut(ArrayItem<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let cursor = pages.run_unpaged_command(&key.build_command("ARNEXT", &[]))?;
    sink(ArrayItem::Cursor(if cursor == Reply::Null { u64::MAX } else { parse_index(&cursor)? }))?;
    let mut from = 0;
    while from <= INDEX_MAX {
        let page = pages.read_page(|count| {
            let [from, to, count] = [from, INDEX_MAX, count as u64].map(|number| number.to_string());
            key.build_command("ARSCAN", &[from.as_bytes(), to.as_bytes(), b"LIMIT", count.as_bytes()])
        })?;
        from = u64::MAX;
        for element in parse_array(&page)? {
            let [index, value] = parse_array(element)? else { return Err(unexpected_reply_error(element)) };
            let index = parse_index(index)?;
            sink(ArrayItem::Element(index, &parse_string(value)?))?;
            from = index.saturating_add(1);
        }
    }
    Ok(())
}
