//! What becomes of a node whose disk went back in time: it leaves its cluster, and joins again as a new member.
//!
//! ```text
//! [member], [joined] --a peer knows better--> OUTDATED --the cluster has removed the old id--> [expected] --> [joined]
//! ```
//!
//! The file `OUTDATED` keeps every later start from using the old id. The removal is never forced, so it is complete only when the
//! other nodes have all data, or when `dstore cluster recover` declares the node lost. Until then the directory stays as it is.
//!
//! The data of a lost node may be the newest copy of a range, so it is never deleted, and `dstore debug recover` can use it. A lost node
//! that returns with its present disk gets the file `OUTDATED` too. Only a pod then joins again by itself.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use dstore_config::data_dir::{DataDir, DataDirError, write_beside};
use dstore_config::identity::{Identity, Membership, node_text};
use dstore_config::non_member::NonMember;
use dstore_config::{ClusterConfig, PeerAddress, random};
use dstore_driver::Fatal;
use dstore_node::{Administer, Remove, RolledBack};
use dstore_rpc::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

use super::bootstrapped::Bootstrapped;
use super::joining::{self, Step, Way};
use super::place::read_secrets;
use super::report::Report;

const OUTDATED: &str = "OUTDATED";

const MAY_BE_NEWEST: &str =
    "This data may have writes that the cluster has lost: `dstore debug recover` makes a separate cluster of it";

/// Interval between requests for the removal.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// A node that has lost its disk or runs on an old copy of it, and cannot join again by itself.
#[derive(Debug, thiserror::Error)]
#[error("{finding}. {obstacle}")]
pub struct CannotRejoin {
    pub(super) finding: String,
    pub(super) obstacle: String,
}

/// The content of `OUTDATED`.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Outdated {
    cluster_id: String,
    node_id: String,
    finding: String,
    /// Why the node must not replace itself, and what the operator can do.
    obstacle: Option<String>,
    peer_address: String,
    contacts: Vec<String>,
    /// Whether the cluster has already gone on without the node.
    #[serde(default)]
    is_lost: bool,
}

/// Durably marks the directory of a node that went back in time.
///
/// # Errors
///
/// The write failed, or the node cannot join again by itself: then the error is a [`CannotRejoin`].
pub fn note_rollback(dir: &DataDir, identity: dstore_rpc::Identity, finding: &RolledBack) -> anyhow::Result<()> {
    let outdated = Outdated {
        cluster_id: identity.cluster.to_string(),
        node_id: node_text(identity.node),
        finding: Fatal::RolledBack(Box::new(finding.clone())).to_string(),
        obstacle: obstacle(identity.node, finding),
        peer_address: finding.peer_address.clone(),
        contacts: finding.contacts.clone(),
        is_lost: false,
    };
    outdated.write(dir.path())?;
    Ok(outdated.check()?)
}

/// Durably marks the directory of a node that a recovery has declared lost. Its identity stays, for `dstore debug recover`.
///
/// # Errors
///
/// The write failed.
pub fn note_lost(dir: &DataDir, cluster: ClusterId) -> anyhow::Result<()> {
    let node = dir.identity().context("a member has an identity")?.node;
    Outdated::lost(node_text(node), cluster).write(dir.path())
}

/// Makes the directory of a lost node that of a new node without a cluster, and keeps the old data in it.
///
/// # Errors
///
/// The directory cannot be read or changed.
pub fn set_aside_if_lost(dir: &mut DataDir) -> anyhow::Result<()> {
    if let Some((outdated, cluster)) = Outdated::read(dir)?.filter(|(outdated, _)| outdated.is_lost) {
        outdated.set_aside(dir, cluster, false)?;
        dir.draw_node()?;
        remove_mark(dir.path())?;
    }
    Ok(())
}

fn obstacle(node: NodeId, finding: &RolledBack) -> Option<String> {
    if finding.known_at != finding.peer_address {
        return Some(format!(
            "The cluster knows this node at {}, so the original may still run there. If it is gone, run `dstore cluster remove {}`. \
             Then join with an empty directory, or make another cluster of this one with `dstore debug recover`",
            finding.known_at,
            node_text(node)
        ));
    }
    finding.needed_by.map(|range| {
        format!(
            "Range {range} has fewer than three voters, so the other nodes cannot go on without this one. Put the newest copy of the \
             directory back, restore a backup, or accept the loss of writes with `dstore debug recover`"
        )
    })
}

impl Outdated {
    fn lost(node_id: String, cluster: ClusterId) -> Outdated {
        Outdated {
            cluster_id: cluster.to_string(),
            node_id,
            finding: format!(
                "this node was removed from cluster {cluster}; to join again it needs a new data directory"
            ),
            obstacle: Some(MAY_BE_NEWEST.to_owned()),
            is_lost: true,
            ..Outdated::default()
        }
    }

    fn write(&self, dir: &Path) -> anyhow::Result<()> {
        let text =
            format!("# This directory must not start under its old id. Do not edit.\n{}", toml::to_string(self)?);
        let failed = |error| DataDirError::Io { path: dir.join(OUTDATED), error };
        write_beside(dir, OUTDATED, text).map_err(failed).with_context(|| self.finding.clone())
    }

    /// Moves the old data into a data directory of its own, on which no node starts until it is recovered.
    fn set_aside(&self, dir: &mut DataDir, cluster: ClusterId, is_redundant: bool) -> anyhow::Result<()> {
        let aside = dir.set_data_aside(&format!("outdated-{}", self.node_id))?;
        Outdated::lost(self.node_id.clone(), cluster).write(&aside)?;
        let advice = if is_redundant { "Delete it when you like" } else { MAY_BE_NEWEST };
        tracing::warn!("the old data is in {}, and is no longer used. {advice}", aside.display());
        Ok(())
    }

    /// The mark of a directory, unless the directory has got another node or cluster since.
    pub(super) fn read(dir: &DataDir) -> anyhow::Result<Option<(Outdated, ClusterId)>> {
        let path = dir.path().join(OUTDATED);
        if !path.exists() {
            return Ok(None);
        }
        let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let outdated: Outdated = toml::from_str(&text).with_context(|| format!("{} is damaged", path.display()))?;
        let cluster = match dir.identity() {
            Some(Identity { membership: Membership::Expected(cluster), .. }) => Some(*cluster),
            Some(Identity { node, membership: Membership::Member(plan) | Membership::Joined(plan) }) => {
                (node_text(*node) == outdated.node_id).then_some(plan.cluster)
            }
            _ => return Ok(None),
        };
        match cluster.filter(|cluster| cluster.to_string() == outdated.cluster_id) {
            Some(cluster) => Ok(Some((outdated, cluster))),
            None => remove_mark(dir.path()).map(|()| None),
        }
    }

    fn check(&self) -> Result<(), CannotRejoin> {
        self.obstacle.clone().map_or(Ok(()), |obstacle| Err(CannotRejoin { finding: self.finding.clone(), obstacle }))
    }

    /// Has the old id removed, and joins with a new one. Waits without limit for the other nodes.
    pub(super) fn rejoin(
        self,
        mut dir: DataDir,
        cluster: ClusterId,
        config: &ClusterConfig,
    ) -> anyhow::Result<(DataDir, Bootstrapped)> {
        self.check()?;
        let peer_listen = Some(config.peer_listen.clone().map_or_else(|| self.peer_address.parse(), Ok)?);
        let join = self.contacts.iter().filter_map(|address| address.parse().ok()).collect();
        let config = ClusterConfig { join, peer_listen, peers: Vec::new(), ..config.clone() };
        if let Some(old) = dir.identity().map(|it| it.node).filter(|node| node_text(*node) == self.node_id) {
            tracing::warn!(
                "{}. It asks the cluster to remove it, and then joins as a new member. For that, each of its ranges needs a \
                 majority of its replicas on other nodes. If there is none for good, run `dstore cluster recover` with {} and the \
                 addresses of the other lost nodes. This node then keeps its old data",
                self.finding,
                self.peer_address
            );
            let is_redundant = await_removal(old, cluster, &config)?;
            if is_redundant && config.pod.is_some() {
                // Nobody would clear a pod's volume of the old data.
                dir.delete_data()?;
            } else {
                self.set_aside(&mut dir, cluster, is_redundant)?;
            }
            let node = NodeId(random::nonzero_u64()?);
            dir.set_identity(Identity { node, membership: Membership::Expected(cluster) })?;
        }
        let joined = joining::join(dir, &config, Some(cluster))?;
        remove_mark(joined.0.path())?;
        Ok(joined)
    }
}

fn remove_mark(dir: &Path) -> anyhow::Result<()> {
    std::fs::remove_file(dir.join(OUTDATED)).with_context(|| format!("cannot remove {OUTDATED} in {}", dir.display()))
}

/// Asks for the removal of a node until it is complete. A refusal means to wait: the cluster cannot spare the node yet.
/// Returns whether the other nodes are known to have all of its writes.
fn await_removal(node: NodeId, cluster: ClusterId, config: &ClusterConfig) -> anyhow::Result<bool> {
    anyhow::ensure!(!config.join.is_empty(), "{OUTDATED} names no other node");
    let request = Administer { remove: Some(Remove { node: node.0, ..Remove::default() }), ..Administer::default() };
    let mut non_member = NonMember::new(read_secrets(config)?)?;
    let mut way = Way::new(&config.join);
    let mut report = Report::new("waiting for the removal of this node's old id");
    loop {
        let peer: PeerAddress = way.next();
        let mut answer = joining::ask(&mut non_member, (&peer, Some(cluster)), &request)?;
        if let Ok((_, refusal)) = &mut answer
            && refusal.peer_address.is_empty()
            && !refusal.error.is_empty()
        {
            (refusal.pending, refusal.done) = (true, std::mem::take(&mut refusal.error));
        }
        let is_redundant = answer.as_ref().is_ok_and(|(_, answer)| answer.is_data_redundant);
        match way.judge(&peer, answer)? {
            Step::Ask => {}
            Step::Wait(why) => report.say(why),
            Step::Taken { .. } => return Ok(is_redundant),
        }
        std::thread::sleep(ASK_AGAIN);
    }
}
