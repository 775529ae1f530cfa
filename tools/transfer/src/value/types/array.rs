//! Arrays of any size. They are decoded by [`ArrayDecoder`] or read with ARSCAN, and written with ARMSET and ARSEEK.

use std::path::Path;

use bytes::Bytes;
use dstore_rdb::{ArrayPart, ArrayReader, RdbError};
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_array, parse_number, parse_string, unexpected_reply_error};

use super::{Availability, Pages, ValueType, WHOLE};
use crate::command::{Command, Key};
use crate::differences::{Content, Item};
use crate::digest::Digest;
use crate::encoded::{ELEMENT_OVERHEAD_BYTES, EncodedValue, ValueConverter, ValueForm};
use crate::listing::{ItemListing, ListedValue, Listing, count_argument};
use crate::old_value::STRING_BYTES_MAX;
use crate::pages::{CopyDestination, PageReader};
use crate::pieces::{CommandBuilder, CommandSink};
use crate::rdb_format::RdbFormat;
use crate::target::PROBE_KEY;

/// The highest index of an array.
const INDEX_MAX: u64 = u64::MAX - 1;

pub(super) const TYPE: ValueType = ValueType {
    has_independent_pieces: true,
    pages: Pages::Own { digest: digest_pages, copy: copy_pages },
    // A payload has up to 18 bytes for an element that is stored in 3.
    small_bytes_max: Some(128 << 10),
    listing: Listing::Items(ItemListing { first: first_items, ..ItemListing::of_collection("ARCOUNT") }),
    availability: Some(Availability {
        plural: "arrays",
        probe: &["ARLEN", PROBE_KEY],
        format: RdbFormat::Redis88,
        needs_search: false,
        left_out: "they hold arrays (--for redis)",
        loaded_by: None,
    }),
    ..WHOLE
};

/// What makes up an array.
#[derive(Clone, Copy, Hash)]
pub(crate) enum ArrayItem<'a> {
    /// The index that ARINSERT writes next.
    Cursor(u64),
    /// An index and its value.
    Element(u64, &'a [u8]),
}

/// Decodes the RDB value of an array, which may come in pieces of any size.
pub(crate) struct ArrayDecoder {
    reader: ArrayReader,
    /// The beginning of a part whose end has not come yet.
    unread: Vec<u8>,
}

impl ArrayDecoder {
    /// A decoder that takes values of so many bytes.
    pub(crate) fn new(string_bytes_max: usize) -> ArrayDecoder {
        ArrayDecoder { reader: ArrayReader::new(string_bytes_max), unread: Vec::new() }
    }

    /// Passes the items that these bytes complete to `sink`. The first bytes begin with the type.
    pub(crate) fn feed<E: From<RdbError>>(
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
}

/// Turns the items of an array into the commands that create it.
struct ArrayCommands {
    key: Key,
    builder: CommandBuilder,
    cursor: u64,
}

impl ArrayCommands {
    /// The first command is a DEL, which removes any existing value.
    fn new(key: &Key, directory: &Path) -> ArrayCommands {
        ArrayCommands { key: key.clone(), builder: CommandBuilder::new(key, directory, STRING_BYTES_MAX), cursor: 0 }
    }

    /// Adds an item.
    fn add(&mut self, item: ArrayItem<'_>, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        match item {
            ArrayItem::Cursor(cursor) => self.cursor = cursor,
            ArrayItem::Element(index, value) => {
                self.builder.extend_or_begin_command("ARMSET", &[index.to_string().as_bytes(), value], sink)?;
            }
        }
        Ok(())
    }

    /// Passes the remaining commands to `sink`. The cursor comes last, since ARSEEK needs the key.
    fn finish(self, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
        self.builder.finish(None, sink)?;
        if self.cursor == 0 {
            Ok(())
        } else {
            sink(self.key.build_command("ARSEEK", &[self.cursor.to_string().as_bytes()]))
        }
    }
}

/// Converts an encoded array: a small one to a payload, and a large one to commands while it is read.
pub(crate) fn convert(
    to: &ValueConverter<'_>,
    value: &mut EncodedValue<'_, '_>,
    sink: &mut CommandSink<'_>,
) -> anyhow::Result<ValueForm> {
    // The values may be compressed, so only a decoder can tell their size.
    let (mut measured, mut measured_len, mut bytes) = (ArrayDecoder::new(to.string_bytes_max), 0, 0);
    let (mut large, mut has_more) = (None, true);
    while has_more {
        has_more = value.advance()?;
        let kept = value.reader.value_bytes();
        if large.is_none() {
            measured.feed(&kept[std::mem::replace(&mut measured_len, kept.len())..], &mut |item| {
                if let ArrayItem::Element(_, value) = item {
                    bytes += value.len() + ELEMENT_OVERHEAD_BYTES;
                }
                anyhow::Ok(())
            })?;
            if bytes.max(kept.len()) >= to.large_bytes {
                large = Some((ArrayDecoder::new(to.string_bytes_max), ArrayCommands::new(to.key, to.directory)));
            }
        }
        if let Some((decoder, commands)) = &mut large {
            decoder.feed(&std::mem::take(kept), &mut |item| commands.add(item, sink))?;
        }
    }
    match large {
        Some((_, commands)) => commands.finish(sink).map(|()| ValueForm::Pieces),
        None => Ok(value.take_payload()),
    }
}

fn digest_pages(pages: &mut PageReader<'_>, key: &Key, digest: &mut Digest) -> anyhow::Result<()> {
    read_items(pages, key, &mut |item| {
        digest.add_module_value_part(item);
        Ok(())
    })
}

fn copy_pages(pages: &mut PageReader<'_>, key: &Key, to: CopyDestination<'_, '_>) -> anyhow::Result<()> {
    let mut commands = ArrayCommands::new(to.key, to.directory);
    read_items(pages, key, &mut |item| commands.add(item, to.sink))?;
    commands.finish(to.sink)
}

fn first_items(array: &ListedValue<'_>, limit: usize) -> anyhow::Result<Vec<Item>> {
    let page = array.past.call(array.key.database, &scan_command(array.key, 0, limit).args)?;
    let item =
        |row| parse_row(row).map(|(index, value)| -> Item { (index.to_string().into(), Content::Element(value)) });
    parse_array(&page)?.iter().map(item).collect()
}

fn scan_command(key: &Key, from: u64, count: usize) -> Command {
    let [from, to] = [from, INDEX_MAX].map(|number| number.to_string());
    key.build_command("ARSCAN", &[from.as_bytes(), to.as_bytes(), b"LIMIT", &count_argument(count)])
}

fn parse_row(row: &Reply) -> anyhow::Result<(u64, Bytes)> {
    let [index, value] = parse_array(row)? else { return Err(unexpected_reply_error(row)) };
    Ok((parse_index(index)?, parse_string(value)?))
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
        let page = pages.read_page(|count| scan_command(key, from, count))?;
        from = u64::MAX;
        for row in parse_array(&page)? {
            let (index, value) = parse_row(row)?;
            sink(ArrayItem::Element(index, &value))?;
            from = index.saturating_add(1);
        }
    }
    Ok(())
}
