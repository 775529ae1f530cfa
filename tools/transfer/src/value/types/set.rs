//! Sets. A large one is read with SSCAN.

use dstore_rdb::{Element, Kind};

use super::ValueTypeTransferOps;
use crate::command::Key;
use crate::old_value::ElementSink;
use crate::pages::PageReader;

pub(super) const TRANSFER_OPS: ValueTypeTransferOps = ValueTypeTransferOps {
    module: None,
    has_pages: true,
    digest_pages: |pages, _, digest| pages.digest_elements(read_elements, digest),
    copy_pages: |pages, _, to| pages.copy_elements(read_elements, Kind::Set, to),
    digest_old: |value, digest| value.digest_elements(digest),
    small_bytes_max: None,
    payload: |value| value.run_read_command("DUMP", &[]),
    pieces: |value, to, directory, sink| value.emit_collection_commands(Kind::Set, to, directory, sink),
};

fn read_elements(pages: &mut PageReader<'_>, _: &Key, sink: &mut ElementSink<'_>) -> anyhow::Result<()> {
    while let Some(members) = pages.next_scan_page("SSCAN")? {
        members.iter().try_for_each(|member| sink(Element::Member(member[..].into())))?;
    }
    Ok(())
}
