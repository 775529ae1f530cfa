//! Strings. A long one is read with GETRANGE, and written with APPEND.

use std::path::Path;

use dstore_rdb::Element;

use super::Transfer;
use crate::command::Key;
use crate::digest::Digest;
use crate::old_value::OldValue;
use crate::pages::{PAGE_BYTES, PageReader, index_range};
use crate::pieces::Sink;
use crate::reply::string;

/// The size of the pieces of a long string.
const PIECE_BYTES: usize = 256 << 10;

pub(super) const TRANSFER: Transfer = Transfer {
    module: None,
    has_pages: true,
    digest_pages,
    digest_old,
    small_bytes_max: None,
    payload: |value| value.ask("DUMP", &[]),
    pieces,
};

fn digest_pages(pages: &mut PageReader<'_>, key: &Key, digest: &mut Digest) -> anyhow::Result<()> {
    let mut text = Vec::new();
    while let piece @ [_, ..] = &string(&pages.call(&index_range(key, "GETRANGE", text.len(), PAGE_BYTES))?)?[..] {
        text.extend_from_slice(piece);
    }
    digest.add(Element::String(text[..].into()));
    Ok(())
}

fn digest_old(value: &OldValue<'_>, digest: &mut Digest) -> anyhow::Result<()> {
    if let Some(text) = value.ask("GET", &[])? {
        digest.add(Element::String(text[..].into()));
    }
    Ok(())
}

fn pieces(value: &OldValue<'_>, to: &Key, _: &Path, sink: &mut Sink<'_>) -> anyhow::Result<()> {
    let text = value.ask("GET", &[])?.unwrap_or_default();
    sink(to.command("APPEND", &[b""]))?;
    text.chunks(PIECE_BYTES).try_for_each(|piece| sink(to.command("APPEND", &[piece])))
}
