//! Connects to a node, parses its replies to `KV.BACKUP`, and tells permanent errors from errors that a retry may fix.

use std::time::Duration;

use anyhow::bail;
use dstore_resp::Reply;
use dstore_resp_client::{Client, ErrorReply, Target, is_auth_error};
use dstore_storage::EngineError;

use crate::error::StoreError;

/// Timeout for connecting to a node, and for each reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for a node to catch up with the leader's log.
pub(crate) const NODE_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// The error of work that its owner has cancelled.
#[derive(Debug, thiserror::Error)]
#[error("it was cancelled")]
pub(crate) struct Cancelled;

pub(crate) fn dial(target: &Target, address: &str) -> anyhow::Result<Client> {
    target.connect_to(address, REPLY_TIMEOUT)
}

pub(crate) fn parse_u64_reply(reply: &Reply) -> anyhow::Result<u64> {
    let Reply::Bulk(text) = reply else { bail!("{reply:?} is no number") };
    Ok(std::str::from_utf8(text)?.parse()?)
}

pub(crate) fn parse_u64_array_reply<const N: usize>(reply: Reply) -> anyhow::Result<[u64; N]> {
    let Reply::Array(parts) = reply else { bail!("{reply:?} is no list of numbers") };
    let numbers = parts.iter().map(parse_u64_reply).collect::<anyhow::Result<Vec<u64>>>()?;
    numbers.try_into().map_err(|other| anyhow::anyhow!("{other:?} are not {N} numbers"))
}

/// A node's clock, in milliseconds since the Unix epoch.
pub(crate) fn node_time_ms(client: &mut Client) -> anyhow::Result<u64> {
    let Reply::Array(parts) = client.call(&["TIME"])? else { bail!("the time is no list") };
    match &parts[..] {
        [seconds, micros] => Ok(parse_u64_reply(seconds)? * 1000 + parse_u64_reply(micros)? / 1000),
        other => bail!("the time is described by {other:?}"),
    }
}

/// The error that a node would send if it had noticed the same, so that callers handle both alike.
pub(crate) fn error_with_code(code: &str, why: impl std::fmt::Display) -> ErrorReply {
    ErrorReply::new(format!("{code} {why}"))
}

/// Whether an error is permanent: neither a retry nor another node will help.
pub(crate) fn is_permanent_error(error: &anyhow::Error) -> bool {
    let is_unknown_command = ErrorReply::of(error).is_some_and(|reply| reply.text().starts_with("ERR unknown command"));
    is_destination_error(error) || error.is::<Cancelled>() || is_auth_error(error) || is_unknown_command
}

/// Whether the place that gets the records has failed, and not the node that sends them.
pub(crate) fn is_destination_error(error: &anyhow::Error) -> bool {
    error.is::<StoreError>() || error.is::<EngineError>()
}
