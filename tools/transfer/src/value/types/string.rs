//! Strings. A long one is read with GETRANGE, and written with APPEND.

use std::path::Path;

use dstore_rdb::Element;
use dstore_resp_client::reply::parse_string;

use super::ValueTypeTransferOps;
use crate::command::Key;
use crate::digest::Digest;
use crate::old_value::BackedUpValue;
use crate::pages::{CopyDestination, PAGE_BYTES, PageReader, index_range_command};
use crate::pieces::CommandSink;

/// The size of the chunks in which a long string is copied.
const CHUNK_BYTES: usize = 256 << 10;

pub(super) const TRANSFER_OPS: ValueTypeTransferOps = ValueTypeTransferOps {
    module: None,
    has_pages: true,
    digest_pages,
    copy_pages,
    digest_old: digest_old_value,
    small_bytes_max: None,
    payload: |value| value.run_read_command("DUMP", &[]),
    pieces: emit_create_commands,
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
    let mut from = 0;
    loop {
        let piece =
            parse_string(&pages.run_unpaged_command(&index_range_command(key, "GETRANGE", from, CHUNK_BYTES))?)?;
        (to.sink)(to.key.build_command("APPEND", &[&piece]))?;
        if piece.len() < CHUNK_BYTES {
            return Ok(());
        }
        from += piece.len();
    }
}

fn digest_old_value(value: &BackedUpValue<'_>, digest: &mut Digest) -> anyhow::Result<()> {
    if let Some(text) = value.run_read_command("GET", &[])? {
        digest.add(Element::String(text[..].into()));
    }
    Ok(())
}

fn emit_create_commands(
    value: &BackedUpValue<'_>,
    to: &Key,
    _: &Path,
    sink: &mut CommandSink<'_>,
) -> anyhow::Result<()> {
    emit_append_commands(&value.run_read_command("GET", &[])?.unwrap_or_default(), to, sink)
}

/// Makes the commands that create a string of any length as the new key `to`.
pub fn emit_append_commands(text: &[u8], to: &Key, sink: &mut CommandSink<'_>) -> anyhow::Result<()> {
    sink(to.build_command("APPEND", &[b""]))?;
    text.chunks(CHUNK_BYTES).try_for_each(|piece| sink(to.build_command("APPEND", &[piece])))
}
