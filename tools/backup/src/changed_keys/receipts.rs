//! Reads the receipts of KV.ONCE that a cluster has stored, for a live export. No command lists them, so they come as a backup's records do.

use anyhow::{bail, ensure};
use bytes::Bytes;
use dstore_resp::Reply;
use dstore_resp_client::{Client, ErrorReply};
use dstore_storage::layout::receipt;
use dstore_storage::snapshot::records_in;
use dstore_transfer::changes::{ChangeSink, LoggedChange, Receipt, StoredReceipts};
use dstore_transfer::command::Key;

use super::Nodes;
use super::level_20::freeze_only_range;
use crate::connection::parse_u64_array_reply;
use crate::log_source::call_backup_subcommand;
use crate::take::request_restore_point;

/// The change that a stored record stands for, if it is a receipt.
pub(super) fn as_receipt(key: &[u8], record: &[u8]) -> Option<LoggedChange> {
    let name = receipt::decode_name(receipt::name_of(key)?)?;
    let [id, user, record] = [name.id, name.user, record].map(Bytes::copy_from_slice);
    Some(LoggedChange::Receipt(Receipt {
        key: Key { database: name.db.into(), name: name.key.into() },
        id,
        user,
        record,
    }))
}

impl StoredReceipts for Nodes {
    fn read(&mut self, sink: &mut ChangeSink<'_>, count: &mut dyn FnMut(u64)) -> anyhow::Result<()> {
        let read = self.connect().and_then(|mut client| read_stored_receipts(&mut client, sink, count));
        read.inspect_err(|_| self.failures += 1)
    }
}

fn read_stored_receipts(
    client: &mut Client,
    sink: &mut ChangeSink<'_>,
    count: &mut dyn FnMut(u64),
) -> anyhow::Result<()> {
    if freeze_only_range(client)? {
        while read_chunk(client, sink, count)? {}
    } else {
        let [node, connection] = parse_u64_array_reply(call_backup_subcommand(client, "OPEN", &[])?)?;
        for (range, index) in request_restore_point(client)?.0.indexes {
            select_range(client, [node, connection, range, index])?;
            while read_chunk(client, sink, count)? {
                // This keeps the other ranges frozen.
                call_backup_subcommand(client, "OPEN", &[])?;
            }
        }
    }
    call_backup_subcommand(client, "END", &[]).map(drop)
}

/// Makes the next chunks those of a frozen range.
fn select_range(client: &mut Client, frozen @ [.., range, index]: [u64; 4]) -> anyhow::Result<()> {
    let reply = match call_backup_subcommand(client, "RECEIPTS", &frozen) {
        // A node of the last release hands out only all records.
        Err(error) if ErrorReply::of(&error).is_some_and(|reply| reply.text() == "ERR syntax error") => {
            call_backup_subcommand(client, "READ", &frozen)
        }
        reply => reply,
    };
    let [frozen_at, _, _] = parse_u64_array_reply(reply?)?;
    ensure!(frozen_at == index, "range {range} is frozen at another moment than the others");
    Ok(())
}

/// Returns false behind the last chunk.
fn read_chunk(client: &mut Client, sink: &mut ChangeSink<'_>, count: &mut dyn FnMut(u64)) -> anyhow::Result<bool> {
    let chunk = match call_backup_subcommand(client, "NEXT", &[])? {
        Reply::Bulk(chunk) => chunk,
        Reply::Null => return Ok(false),
        other => bail!("records are described by {other:?}"),
    };
    records_in(&chunk)?.into_iter().flatten().filter_map(|(key, record)| as_receipt(key, record)).for_each(sink);
    count(chunk.len() as u64);
    Ok(true)
}
