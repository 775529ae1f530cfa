//! Transfers Redis hashes. For a large hash, HSCAN reads the fields, and HPEXPIRETIME reads their expiry times.

use bytes::Bytes;
use dstore_rdb::{Element, Kind};
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_array, parse_integer};

use super::ValueTypeTransferOps;
use crate::command::{Command, Key};
use crate::old_value::ElementSink;
use crate::pages::PageReader;

pub(super) const TRANSFER_OPS: ValueTypeTransferOps = ValueTypeTransferOps {
    module: None,
    has_pages: true,
    digest_pages: |pages, _, digest| pages.digest_elements(read_elements, digest),
    copy_pages: |pages, _, to| pages.copy_elements(read_elements, Kind::Hash, to),
    digest_old: |value, digest| value.digest_elements(digest),
    small_bytes_max: None,
    payload: |value| value.run_read_command("DUMP", &[]),
    pieces: |value, to, directory, sink| value.emit_collection_commands(Kind::Hash, to, directory, sink),
};

fn read_elements(pages: &mut PageReader<'_>, key: &Key, sink: &mut ElementSink<'_>) -> anyhow::Result<()> {
    while let Some(pairs) = pages.next_scan_page("HSCAN")? {
        // A server without HPEXPIRETIME has no fields that expire.
        let none = || Reply::Array(vec![Reply::Integer(-1); pairs.len() / 2]);
        let deadlines = pages.run_if_known(&field_expiry_command(key, &pairs))?.unwrap_or_else(none);
        for (pair, deadline) in pairs.as_chunks::<2>().0.iter().zip(parse_array(&deadlines)?) {
            // HPEXPIRETIME returns -1 for a field without a TTL, and -2 for a field that has expired since the HSCAN.
            let deadline_ms = Some(parse_integer(deadline)?).filter(|ms| *ms != -1).map(|ms| ms.max(1).cast_unsigned());
            sink(Element::Field { name: pair[0][..].into(), value: pair[1][..].into(), deadline_ms })?;
        }
    }
    Ok(())
}

/// Builds the HPEXPIRETIME command that reads the expiry times of the fields in `pairs`, one page of an HSCAN reply.
pub fn field_expiry_command(key: &Key, pairs: &[Bytes]) -> Command {
    let mut command = key.build_command("HPEXPIRETIME", &[b"FIELDS", (pairs.len() / 2).to_string().as_bytes()]);
    command.args.extend(pairs.iter().step_by(2).cloned());
    command
}
