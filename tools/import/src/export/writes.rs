//! Sends writes to the target of an export, and tells the refusal of one value from a failure of the whole target.

use anyhow::{anyhow, bail};
use dstore_resp::Reply;
use dstore_resp_client::{Connection, ErrorReply, is_transient_error_reply};
use dstore_transfer::command::Command;

/// Sends commands of one database together, and returns the target's refusal of each, if any. After a failure all of them are sent again.
pub(super) fn send_writes(target: &mut Connection, commands: &[Command]) -> anyhow::Result<Vec<Option<String>>> {
    let Some(first) = commands.first() else { return Ok(Vec::new()) };
    let refusals: Vec<Option<String>> = target.run_with_retries(first.database, |client| {
        commands.iter().for_each(|command| client.queue_command(&command.args));
        let read = |_| match client.read_reply()? {
            Reply::Error(text) if is_transient_error_reply(&text) => bail!(ErrorReply::new(text)),
            Reply::Error(text) => Ok(Some(String::from_utf8_lossy(&text).replace(char::is_control, " "))),
            _ => Ok(None),
        };
        commands.iter().map(read).collect()
    })?;
    match refusals.iter().flatten().find_map(|refusal| as_failure_of_target(refusal)) {
        Some(failure) => Err(failure),
        None => Ok(refusals),
    }
}

/// Sends one command, and returns the target's refusal, if any.
pub(super) fn try_write(target: &mut Connection, command: &Command) -> anyhow::Result<Option<String>> {
    Ok(send_writes(target, std::slice::from_ref(command))?.pop().flatten())
}

/// Sends a command that the target must not refuse.
pub(super) fn send_write(target: &mut Connection, command: &Command) -> anyhow::Result<()> {
    try_write(target, command)?.map_or(Ok(()), |refusal| Err(anyhow!("the target refuses {command}: {refusal}")))
}

/// The error that ends the export, if this error reply means that the target takes no more writes.
pub(super) fn as_failure_of_target(reply: &str) -> Option<anyhow::Error> {
    match reply.split(' ').next() {
        // The receipts of KV.ONCE have a budget of their own, and keys still fit.
        Some("OOM") if reply.contains("'receipts-max-bytes'") => None,
        Some("OOM") => Some(anyhow!("the target is full: raise its maxmemory, and start again ({reply})")),
        Some("READONLY") => Some(anyhow!("the target has become a replica: start again with its primary")),
        _ => None,
    }
}
