//! Gives another DSTORE the receipts of KV.ONCE, so that it answers a repeated request instead of executing it again.

use dstore_transfer::command::Command;
use dstore_transfer::command_file::CommandFile;

use super::copier::KeyCopier;
use super::writes::send_writes;

/// The receipts that are sent together take about this much memory.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Sends the commands that add receipts. Returns the reason if the target has not taken all.
pub(super) fn copy_receipts(sides: &mut KeyCopier, receipts: CommandFile) -> anyhow::Result<Option<String>> {
    let (mut commands, mut refusal) = (receipts.read().peekable(), None);
    while let Some(first) = commands.next().transpose()? {
        let (database, mut bytes) = (first.database, first.memory_bytes());
        let mut batch: Vec<Command> = vec![first];
        while bytes < BATCH_BYTES_MAX
            && let Some(Ok(next)) = commands.next_if(|next| next.as_ref().is_ok_and(|next| next.database == database))
        {
            bytes += next.memory_bytes();
            batch.push(next);
        }
        refusal = if database < sides.capabilities.databases {
            send_writes(&mut sides.target, &batch)?.into_iter().flatten().next().or(refusal)
        } else {
            Some(format!("the target has no database {database}"))
        };
    }
    Ok(refusal)
}
