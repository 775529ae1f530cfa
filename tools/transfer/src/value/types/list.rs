//! Lists. A large one is read with LRANGE.

use dstore_rdb::{Element, Kind};
use dstore_resp_client::reply::parse_strings;

use super::ValueTypeTransferOps;
use crate::command::Key;
use crate::old_value::ElementSink;
use crate::pages::{PageReader, index_range_command};

pub(super) const TRANSFER_OPS: ValueTypeTransferOps = ValueTypeTransferOps {
    module: None,
    has_pages: true,
    digest_pages: |pages, _, digest| pages.digest_elements(read_elements, digest),
    copy_pages: |pages, _, to| pages.copy_elements(read_elements, Kind::List, to),
    digest_old: |value, digest| value.digest_elements(digest),
    small_bytes_max: None,
    payload: |value| value.run_read_command("DUMP", &[]),
    pieces: |value, to, directory, sink| value.emit_collection_commands(Kind::List, to, directory, sink),
};

fn read_elements(pages: &mut PageReader<'_>, key: &Key, sink: &mut ElementSink<'_>) -> anyhow::Result<()> {
    let mut from = 0;
    while let items @ [_, ..] =
        &parse_strings(&pages.read_page(|count| index_range_command(key, "LRANGE", from, count))?)?[..]
    {
        items.iter().try_for_each(|item| sink(Element::Item(item[..].into())))?;
        from += items.len();
    }
    Ok(())
}
