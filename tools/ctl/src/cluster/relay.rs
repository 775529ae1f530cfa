//! Sends administrative requests as the RESP command `KV.CLUSTER`, so that an operator needs only an ACL user and not
//! the cluster's secret. Any node forwards the command to the responsible leader.

use anyhow::{Context, bail};
use dstore_client::link::ClusterConnection;
use dstore_node::{Administer, Administered, PolicyChange};
use dstore_resp::Reply;
use prost::Message as _;

/// Whether the cluster completes the request even if the client stops polling.
pub(super) fn completes_without_polling(request: &Administer) -> bool {
    let is_switch = request.policy.as_ref().is_some_and(|change| change.main_site.is_some());
    let reads_policy = request.policy == Some(PolicyChange::default());
    let visits_ranges = request.check.is_some() || request.reset_time.is_some();
    !is_switch && !reads_policy && !visits_ranges && request.operations.is_none() && request.recover.is_none()
}

pub(super) fn send_admin_request(link: &mut ClusterConnection, request: &Administer) -> anyhow::Result<Administered> {
    let (operation, body) = match request {
        Administer { check: Some(it), .. } => ("CHECK", it.encode_to_vec()),
        Administer { invite: Some(it), .. } => ("INVITE", it.encode_to_vec()),
        Administer { relocate: Some(it), .. } => ("MOVE", it.encode_to_vec()),
        Administer { policy: Some(it), .. } => ("PLACEMENT", it.encode_to_vec()),
        Administer { remove: Some(it), .. } => ("REMOVE", it.encode_to_vec()),
        Administer { hand_over: Some(it), .. } => ("TRANSFER-LEADER", it.encode_to_vec()),
        Administer { operations: Some(it), .. } => ("OPERATIONS", it.encode_to_vec()),
        Administer { cancel: Some(it), .. } => ("CANCEL", it.encode_to_vec()),
        Administer { recover: Some(it), .. } => ("RECOVER", it.encode_to_vec()),
        Administer { reset_time: Some(it), .. } => ("RESET-TIME", it.encode_to_vec()),
        Administer { finalize: Some(it), .. } => ("UPGRADE", it.encode_to_vec()),
        _ => bail!("this request needs the cluster's secret"),
    };
    let reply =
        link.call_with_retries(&[b"KV.CLUSTER", operation.as_bytes(), &body], completes_without_polling(request))?;
    let parts = if let Reply::Array(parts) = &reply { &parts[..] } else { std::slice::from_ref(&reply) };
    let [Reply::Bulk(answer)] = parts else { bail!("the node has answered {reply:?}") };
    Administered::decode(&answer[..]).context("the node's answer is malformed")
}
