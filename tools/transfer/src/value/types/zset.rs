//! Sorted sets. A large one is read with ZSCAN.

use anyhow::Context;
use dstore_rdb::{Element, Kind};
use dstore_resp_client::reply::parse_number;

use super::ValueTypeTransferOps;
use crate::command::Key;
use crate::old_value::ElementSink;
use crate::pages::PageReader;

pub(super) const TRANSFER_OPS: ValueTypeTransferOps = ValueTypeTransferOps {
    module: None,
    has_pages: true,
    digest_pages: |pages, _, digest| pages.digest_elements(read_elements, digest),
    copy_pages: |pages, _, to| pages.copy_elements(read_elements, Kind::SortedSet, to),
    digest_old: |value, digest| value.digest_elements(digest),
    small_bytes_max: None,
    payload: |value| value.run_read_command("DUMP", &[]),
    pieces: |value, to, directory, sink| value.emit_collection_commands(Kind::SortedSet, to, directory, sink),
};

fn read_elements(pages: &mut PageReader<'_>, _: &Key, sink: &mut ElementSink<'_>) -> anyhow::Result<()> {
    while let Some(pairs) = pages.next_scan_page("ZSCAN")? {
        for pair in pairs.as_chunks::<2>().0 {
            let score = parse_number(&pair[1]).context("a score is no number")?;
            sink(Element::Scored { member: pair[0][..].into(), score })?;
        }
    }
    Ok(())
}
