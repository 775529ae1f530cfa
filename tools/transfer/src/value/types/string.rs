//! Strings. A long one is read with GETRANGE, and written with APPEND.

use dstore_rdb::Element;
use dstore_resp_client::reply::parse_string;

use super::{Pages, ValueType, WHOLE};
use crate::command::Key;
use crate::differences::Differences;
use crate::digest::Digest;
use crate::listing::Listing;
use crate::pages::{CopyDestination, PAGE_BYTES, PageReader, index_range_command};
use crate::pieces::CommandSink;

/// The size of the chunks in which a long string is copied.
const CHUNK_BYTES: usize = 256 << 10;

pub(super) const TYPE: ValueType = ValueType {
    pages: Pages::Own { digest: digest_pages, copy: copy_pages },
    listing: Listing::Text { read: "GET", compare: Differences::texts, stored_from: 0 },
    ..WHOLE
};

fn digest_pages(pages: &mut PageReader<'_>, key: &Key, digest: &mut Digest) -> anyhow::Result<()> {
    let mut text = Vec::new();
    while let piece @ [_, ..] =
        &parse_string(&pages.run_unpaged_command(&index_range_command(key, "GETRANGE", text.len(), PAGE_BYTES))?)?[..]
    {
        text.extend_from_slice(piece);
    }
    digest.add(Element::String(text[..].into()));
    Ok(())
}

fn copy_pages(pages: &mut PageReader<'_>, key: &Key, to: CopyDestination<'_, '_>) -> anyhow::Result<()> {
    emit_append_commands(b"", to.key, to.sink)?;
    let mut from = 0;
    loop {
        let piece =
            parse_string(&pages.run_unpaged_command(&index_range_command(key, "GETRANGE", from, CHUNK_BYTES))?)?;
        if !piece.is_empty() {
            (to.sink)(to.key.build_command("APPEND", &[&piece]))?;
        }
        if piece.len() < CHUNK_BYTES {
            return Ok(());
        }
        from += piece.len();
    }
}

/// Makes the commands that create a string of any length as the new key `to`.
pub(crate) fn emit_append_commands(text: &[u8], to: &Key, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
    sink(to.build_command("APPEND", &[b""]))?;
    text.chunks(CHUNK_BYTES).try_for_each(|piece| sink(to.build_command("APPEND", &[piece])))
}
