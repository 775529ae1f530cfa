//! Gives another DSTORE the receipts of KV.ONCE, so that it answers a repeated request instead of executing it again.

use dstore_transfer::command_file::CommandFile;

use super::copier::KeyCopier;
use super::writes::send_writes;

/// The receipts that are sent together take about this much memory.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Sends the commands that add receipts. Returns the reason if the target has not taken all.
pub(super) fn copy_receipts(sides: &mut KeyCopier, receipts: CommandFile) -> anyhow::Result<Option<String>> {
    let mut refusal = None;
    for batch in receipts.read_batches(usize::MAX, BATCH_BYTES_MAX) {
        let (database, batch) = batch?;
        refusal = if database < sides.capabilities.databases {
            send_writes(&mut sides.target, &batch)?.into_iter().flatten().next().or(refusal)
        } else {
            Some(format!("the target has no database {database}"))
        };
    }
    Ok(refusal)
}
