//! Invitations: how a node joins that does not know the cluster's secret.
//!
//! An operator draws a token, and the leader of the system range writes it down. From then on every node lets its holder connect as a
//! *guest*, who may ask to join and nothing else. The first node that does so has used the token: it is written down with its key, and
//! only it is told the cluster's secrets.
//!
//! An invitation is kept for a day after it has expired, so that a node that comes too late is told why.

use bytes::Bytes;
use dstore_rpc::{NodeId, Secret};
use dstore_storage::layout::system;
use dstore_storage::{Reader, WriteOp};
use dstore_wire::Now;
use dstore_wire::messages::{Invitation, Invite, Join, TOKEN_BYTES};
use prost::Message as _;

use super::admin::{Failure, refuse};
use crate::cluster::store::Store;
use crate::output::Output;
use crate::{NodeError, metadata};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// A token that is valid for longer is as good as a second secret.
const VALID_MS_MAX: u64 = 7 * DAY_MS;

/// Every greeting with an unknown secret is compared with each of them.
const INVITATIONS_MAX: usize = 64;

fn key_of(token: &[u8]) -> Option<Bytes> {
    let id = token.first_chunk().filter(|_| token.len() == TOKEN_BYTES)?;
    Some(system::invitation_key(u64::from_be_bytes(*id)))
}

/// The invitations in this node's copy of the system range. Only the leader of that range changes them.
#[derive(Default)]
pub(super) struct Invitations {
    all: Vec<Invitation>,
}

impl Invitations {
    /// Reads the invitations. Returns the output for the driver if they have changed.
    pub(super) fn refresh(&mut self, data: &dyn Reader) -> Result<Option<Output>, NodeError> {
        let found =
            metadata::scan(data, system::invitations_span(), usize::MAX, |_, value| Invitation::decode(value).ok())?;
        let before = std::mem::replace(&mut self.all, found);
        let secrets = self.all.iter().filter_map(|invitation| Secret::new(&invitation.token).ok());
        Ok((before != self.all).then(|| Output::Invitations(secrets.collect())))
    }

    /// Writes an invitation down. True once it is applied.
    pub(super) fn invite(&self, now: Now, invite: &Invite, ranges: &mut impl Store) -> Result<bool, Failure> {
        let Some(key) = key_of(&invite.token) else { return refuse("a token has another length") };
        if invite.valid_ms == 0 || invite.valid_ms > VALID_MS_MAX {
            return refuse("an invitation is valid for seven days at most");
        }
        if ranges.data().get(&key)?.is_some() {
            return Ok(true);
        }
        if self.all.len() >= INVITATIONS_MAX {
            return refuse("there are too many invitations: withdraw those that nobody needs");
        }
        let (token, expires_at_ms) = (invite.token.clone(), now.wall_ms() + invite.valid_ms);
        store(now, key, &Invitation { token, expires_at_ms, node: 0 }, ranges)?;
        Ok(false)
    }

    /// Withdraws the invitations that were not used, and counts them.
    pub(super) fn withdraw(&self, now: Now, ranges: &mut impl Store) -> usize {
        self.delete(now, ranges, |invitation| invitation.node == 0)
    }

    /// Deletes invitations that expired long ago.
    pub(super) fn expire(&self, now: Now, ranges: &mut impl Store) {
        self.delete(now, ranges, |invitation| invitation.expires_at_ms.saturating_add(DAY_MS) < now.wall_ms());
    }

    fn delete(&self, now: Now, ranges: &mut impl Store, which: impl Fn(&&Invitation) -> bool) -> usize {
        let keys: Vec<Bytes> = self.all.iter().filter(which).filter_map(|one| key_of(&one.token)).collect();
        keys.iter().cloned().for_each(|key| ranges.write_system(now, WriteOp::Delete { key }));
        keys.len()
    }
}

/// Checks the token of a node that asks to join, and records that the node has used it.
pub(super) fn redeem(now: Now, from: NodeId, join: &Join, ranges: &mut impl Store) -> Result<(), Failure> {
    let (node, token) = (join.node, &join.token[..]);
    let Some(key) = key_of(token) else { return refuse("its token has another length") };
    let invitation: Option<Invitation> = metadata::decode(ranges.read_system(&key)?);
    let Some(invitation) = invitation.filter(|invitation| invitation.token == token) else {
        return refuse("its token was withdrawn, or has expired long ago");
    };
    if from.0 != node {
        return refuse("a token is for the node that brings it");
    }
    match invitation.node {
        0 if now.wall_ms() >= invitation.expires_at_ms => refuse("its token has expired"),
        0 => Ok(store(now, key, &Invitation { node, ..invitation }, ranges)?),
        used if used == node => Ok(()),
        used => refuse(format!("its token was used by node {used:016x}")),
    }
}

fn store(now: Now, key: Bytes, invitation: &Invitation, ranges: &mut impl Store) -> Result<(), NodeError> {
    let value = Bytes::from(invitation.encode_to_vec());
    if ranges.read_system(&key)?.as_ref() != Some(&value) {
        let what = match invitation.node {
            0 => "a node".to_owned(),
            node => format!("{node:016x} has come"),
        };
        tracing::info!(target: "audit", event = "invited", what);
        ranges.write_system(now, WriteOp::Put { key, value });
    }
    Ok(())
}
