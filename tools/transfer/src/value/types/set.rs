//! Sets. A large one is read with SSCAN.

use dstore_rdb::{Element, Kind};

use super::ValueTypeTransferOps;
use crate::command::Key;
use crate::digest::Digest;
use crate::pages::PageReader;

pub(super) const TRANSFER_OPS: ValueTypeTransferOps = ValueTypeTransferOps {
    module: None,
    has_pages: true,
    digest_pages,
    digest_old: |value, digest| value.digest_elements(digest),
    small_bytes_max: None,
    payload: |value| value.run_read_command("DUMP", &[]),
    pieces: |value, to, directory, sink| value.emit_collection_commands(Kind::Set, to, directory, sink),
};

fn digest_pages(pages: &mut PageReader<'_>, _: &Key, digest: &mut Digest) -> anyhow::Result<()> {
    while let Some(members) = pages.next_scan_page("SSCAN")? {
        members.iter().for_each(|member| digest.add(Element::Member(member[..].into())));
    }
    Ok(())
}
