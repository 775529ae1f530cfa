//! KV.CLUSTER: an operator's requests about nodes and replicas, for `dstore cluster`. The node answers them.
//!
//! ```text
//!  KV.CLUSTER CANCEL|CHECK|INVITE|MOVE|OPERATIONS|PLACEMENT|RECOVER|REMOVE|RESET-TIME|TRANSFER-LEADER|UPGRADE request
//! ```
//!
//! The request is the part of [`Administer`] that the word names, so a rule such as `+kv.cluster|check` allows just that. The reply is an
//! `Administered`: as a string if the work is done, otherwise in an array.

use bytes::Bytes;
use dstore_wire::Command;
use dstore_wire::messages::Administer;
use dstore_wire::placement::PolicyChange;

use crate::auth::audit;
use crate::reply::{OrError, SYNTAX, fail};
use crate::session::Session;

/// A request has a few names, or the key at a cut.
const REQUEST_BYTES_MAX: usize = 8 << 10;

/// Checks the command and the user's rights.
pub(crate) fn parse(session: &Session, Command { spec, args, .. }: &Command) -> OrError<Box<Administer>> {
    if !session.user().may_read_all(spec, args) {
        return fail("NOPERM replicas hold any keys, and this user may not read all of them");
    }
    let mut request = Box::<Administer>::default();
    match args[1].to_ascii_uppercase().as_slice() {
        b"CANCEL" => request.cancel = Some(decode(&args[2])?),
        b"CHECK" => request.check = Some(decode(&args[2])?),
        b"INVITE" if !session.user().is_unrestricted() => {
            return fail(
                "NOPERM an invited node gets all data and the cluster's secret, so this takes a user with all rights",
            );
        }
        b"INVITE" => request.invite = Some(decode(&args[2])?),
        b"MOVE" => request.relocate = Some(decode(&args[2])?),
        b"OPERATIONS" => request.operations = Some(decode(&args[2])?),
        b"PLACEMENT" => request.policy = Some(decode(&args[2])?),
        b"RECOVER" => request.recover = Some(decode(&args[2])?),
        b"REMOVE" => request.remove = Some(decode(&args[2])?),
        b"RESET-TIME" => request.reset_time = Some(decode(&args[2])?),
        b"TRANSFER-LEADER" => request.hand_over = Some(decode(&args[2])?),
        b"UPGRADE" => request.finalize = Some(decode(&args[2])?),
        _ => return fail(SYNTAX),
    }
    if describe_change(&request).is_some() && !session.user().may_write_all(spec, args) {
        return fail("NOPERM a change of the cluster takes a user that may write all keys (~* +set)");
    }
    if session.user().takes_any_password() && request.invite.as_ref().is_some_and(|invite| !invite.token.is_empty()) {
        return fail(
            "NOPERM an invited node gets the cluster's secret: give this user a password, or use --cluster-secret-file",
        );
    }
    Ok(request)
}

/// Audits a change before the node sees it, since the call that makes it may answer "pending", or never. Polls are left out.
pub(crate) fn audit_once(session: &mut Session, request: &Administer) {
    if let Some(what) = describe_change(request)
        && session.begin_operation(request)
    {
        audit(session, "requested", || format!("KV.CLUSTER {what}"));
    }
}

/// The request in words, without the token of an invitation. None if it changes nothing.
fn describe_change(request: &Administer) -> Option<String> {
    Some(match request {
        Administer { invite: Some(invite), .. } if invite.token.is_empty() => "INVITE, withdrawn".to_owned(),
        Administer { invite: Some(_), .. } => "INVITE".to_owned(),
        Administer { relocate: Some(wanted), .. } => format!("MOVE range {}", wanted.range),
        Administer { policy: Some(PolicyChange { main_site: Some(_), .. }), .. } => {
            "PLACEMENT, switch of sites".to_owned()
        }
        Administer { policy: Some(change), .. } if *change != PolicyChange::default() => "PLACEMENT".to_owned(),
        Administer { remove: Some(wanted), .. } => {
            let node = if wanted.node == 0 { wanted.names.join(" ") } else { format!("{:016x}", wanted.node) };
            format!("REMOVE {node}{}", if wanted.force { ", forced" } else { "" })
        }
        Administer { cancel: Some(wanted), .. } => match &wanted.node {
            Some(node) => format!("CANCEL node {}", node.names.join(" ")),
            None => format!("CANCEL range {}", wanted.range),
        },
        Administer { recover: Some(wanted), .. } if wanted.is_confirmed => {
            let nodes = Vec::from_iter(wanted.nodes.iter().filter_map(|node| node.names.first().cloned()));
            format!("RECOVER without {}, may give up the ranges {:?}", nodes.join(" "), wanted.give_up)
        }
        Administer { reset_time: Some(_), .. } => "RESET-TIME".to_owned(),
        Administer { hand_over: Some(_), .. } => "TRANSFER-LEADER".to_owned(),
        Administer { finalize: Some(wanted), .. } => match wanted.delay_ms {
            _ if wanted.is_immediate => "UPGRADE, final now".to_owned(),
            Some(delay_ms) => format!("UPGRADE, final after {} s", delay_ms / 1000),
            None => "UPGRADE, kept open".to_owned(),
        },
        _ => return None,
    })
}

fn decode<T: prost::Message + Default>(bytes: &Bytes) -> OrError<T> {
    let request = (bytes.len() <= REQUEST_BYTES_MAX).then(|| T::decode(&bytes[..]).ok()).flatten();
    request.map_or_else(|| fail("ERR the request is malformed; `dstore cluster` sends this command"), Ok)
}
