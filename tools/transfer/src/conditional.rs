//! Compare-and-set writes to the target cluster, which succeed only if their keys are unchanged. If a write's outcome is unknown, this
//! module tells the caller instead of retrying.

use std::time::Instant;

use anyhow::anyhow;
use bytes::Bytes;
use dstore_resp::Reply;
use dstore_resp_client::reply::{parse_number, parse_string};
use dstore_resp_client::{
    Client, Connection, ErrorReply, RETRY_INTERVAL, RETRY_TIMEOUT, Unusable, is_permanent_error_reply,
};

use crate::command::Command;

/// The outcome of a conditional write.
#[derive(Clone, Debug, PartialEq)]
pub enum ConditionalWriteOutcome {
    /// The write was executed.
    Executed,
    /// Nothing was written. The caller must read the key again to decide what to do.
    NotExecuted,
    /// The write may have been executed: its reply was lost or inconclusive.
    Unknown,
    /// The server refuses the write, for this reason.
    Refused(String),
}

impl ConditionalWriteOutcome {
    /// Classifies the reply to a write; `None` stands for a lost reply. Fails on an OOM error.
    pub fn from_reply(reply: Option<&Reply>) -> anyhow::Result<ConditionalWriteOutcome> {
        let error = match reply {
            None => return Ok(ConditionalWriteOutcome::Unknown),
            Some(Reply::Null | Reply::NullArray | Reply::Integer(0)) => {
                return Ok(ConditionalWriteOutcome::NotExecuted);
            }
            Some(Reply::Error(error)) => String::from_utf8_lossy(error),
            Some(_) => return Ok(ConditionalWriteOutcome::Executed),
        };
        // EXECABORT names its cause behind a colon.
        if let Some(at) = if error.starts_with("OOM ") { Some(0) } else { error.find(": OOM ").map(|at| at + 2) } {
            return Err(anyhow!(ErrorReply::new(&error[at..])).context("the cluster is full"));
        }
        Ok(if error.starts_with("BUSYKEY ") || error == "ERR no such key" {
            ConditionalWriteOutcome::NotExecuted
        } else if is_permanent_error_reply(error.as_bytes()) || error.starts_with("EXECABORT ") {
            ConditionalWriteOutcome::Refused(error.into_owned())
        } else {
            ConditionalWriteOutcome::Unknown
        })
    }
}

/// Runs the commands of `dialogue` on the target cluster at most once, because they are not idempotent. Returns `None` if the connection
/// was lost.
fn run_without_retries<T>(
    cluster: &mut Connection,
    database: u64,
    dialogue: impl FnOnce(&mut Client) -> anyhow::Result<T>,
) -> anyhow::Result<Option<T>> {
    let mut dialogue = Some(dialogue);
    cluster.run_with_retries(database, |client| dialogue.take().map(|dialogue| dialogue(client)).transpose())
}

/// Reads each key's version, the number that conditional writes compare; 0 for a missing key.
pub fn read_key_versions(client: &mut Client, names: &[&Bytes]) -> anyhow::Result<Vec<u64>> {
    // KV.ORDER only speeds up these reads, so ignore its error if the cluster is too old or the user lacks permission.
    client.queue_command(&["KV.ORDER", "KEY"]);
    for name in names {
        client.queue_command(&[&b"KV.VERSION"[..], name]);
    }
    client.read_reply()?;
    names
        .iter()
        .map(|_| {
            Ok(parse_number(&parse_string(&client.read_reply()?)?)
                .ok_or_else(|| Unusable::new("a version is no number"))?)
        })
        .collect()
}

/// Sends commands that only create keys, such as RESTORE without REPLACE, and so need no WATCH.
pub fn create_keys_if_absent(
    cluster: &mut Connection,
    commands: &[Command],
) -> anyhow::Result<Vec<ConditionalWriteOutcome>> {
    let Some(first) = commands.first() else { return Ok(Vec::new()) };
    let mut replies = Vec::new();
    run_without_retries(cluster, first.database, |client| {
        for command in commands {
            client.queue_command(&command.args);
        }
        commands.iter().try_for_each(|_| client.read_reply().map(|reply| replies.push(reply)))
    })?;
    (0..commands.len()).map(|at| ConditionalWriteOutcome::from_reply(replies.get(at))).collect()
}

/// Executes each command only if its key is unchanged. `seen[i]` is the version that the key of `commands[i]` must still have.
pub fn write_if_versions_match(
    cluster: &mut Connection,
    commands: &[Command],
    seen: &[u64],
) -> anyhow::Result<Vec<ConditionalWriteOutcome>> {
    if commands.is_empty() {
        return Ok(Vec::new());
    }
    let names = Vec::from_iter(commands.iter().map(|command| &command.args[1]));
    match run_watched_transaction(cluster, (&names, seen), commands)? {
        Ok(replies) => (0..commands.len()).map(|at| ConditionalWriteOutcome::from_reply(replies.get(at))).collect(),
        Err(ConditionalWriteOutcome::NotExecuted | ConditionalWriteOutcome::Refused(_)) if commands.len() > 1 => {
            let half = commands.len() / 2;
            Ok([
                write_if_versions_match(cluster, &commands[..half], &seen[..half])?,
                write_if_versions_match(cluster, &commands[half..], &seen[half..])?,
            ]
            .concat())
        }
        Err(written) => Ok(vec![written; commands.len()]),
    }
}

/// Runs commands in one MULTI, on the condition that the watched keys still have their expected versions. Returns the replies, or the
/// reason why there are none.
pub fn run_watched_transaction(
    cluster: &mut Connection,
    (names, seen): (&[&Bytes], &[u64]),
    commands: &[Command],
) -> anyhow::Result<Result<Vec<Reply>, ConditionalWriteOutcome>> {
    let dialogue = |client: &mut Client| {
        if !names.is_empty() {
            client.call(&[&[&Bytes::from_static(b"WATCH")], names].concat())?;
            if read_key_versions(client, names)? != seen {
                return client.call(&["UNWATCH"]).map(|_| Reply::Null);
            }
        }
        // Wait for the reply to MULTI: if it were refused, pipelined commands would run without their condition.
        client.call(&["MULTI"])?;
        for command in commands {
            client.queue_command(&command.args);
        }
        client.queue_command(&["EXEC"]);
        let queued = commands.iter().map(|_| client.read_reply()).collect::<anyhow::Result<Vec<_>>>()?;
        Ok(queued.into_iter().find(|reply| matches!(reply, Reply::Error(_))).unwrap_or(client.read_reply()?))
    };
    let began = Instant::now();
    loop {
        match run_without_retries(cluster, commands[0].database, dialogue)? {
            Some(Reply::Array(replies)) => return Ok(Ok(replies)),
            Some(Reply::Error(text))
                if text.starts_with(b"NOQUORUM not executed") && began.elapsed() < RETRY_TIMEOUT =>
            {
                std::thread::sleep(RETRY_INTERVAL)
            }
            other => return ConditionalWriteOutcome::from_reply(other.as_ref()).map(Err),
        }
    }
}
