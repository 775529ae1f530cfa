//! The identity of a data directory: its node, and its place in a cluster.
//!
//! A text file, `IDENTITY`:
//!
//! ```toml
//! format = 3
//! level = 20                                    # the feature level that a program needs; format 2 lacks it
//! standing = "member"                           # "new", "planned", "member", "joined", "recovering", "restoring", "expected" or "removed"
//! node_id = "4be1c97d0a6f3328"                  # random, drawn with the directory: another disk is another node
//! cluster_id = "9f0c2b7a51d84e63a7c1e05d2f3b8846"   # random, drawn by the first of the founders; absent when new
//!
//! [[founders]]                                  # every node of the cluster when it was founded; none when new
//! node_id = "4be1c97d0a6f3328"
//! address = "10.0.0.1:7101"                     # where peers reach it; "" in a cluster of one
//! ```
//!
//! For a node that joined, `contacts` replaces `founders`: the members at that time, including itself. The cluster's own
//! records have the current members; here only the node's own address is kept up to date. A removed node has neither.
//!
//! The server's `bootstrap` module describes the transitions between standings.

pub use dstore_driver::node_text;
use dstore_node::LEVEL_MAX;
use dstore_rpc::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

use crate::random;

/// The format of a data directory that needs this feature level. Format 2 names no level, which counts as 0.
pub fn format_for(level: u32) -> u32 {
    if level > 0 { 3 } else { 2 }
}

/// Creates the ids of a new node and a new cluster with only this founder.
///
/// # Errors
///
/// The system provides no random numbers.
pub fn plan_alone(address: &str) -> anyhow::Result<(NodeId, Plan)> {
    let node = NodeId(random::nonzero_u64()?);
    let cluster = ClusterId(random::nonzero_u128()?);
    Ok((node, Plan::alone(cluster, node, address)))
}

/// A node and its place in a cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Identity {
    /// The node's id. Never 0.
    pub node: NodeId,
    /// Its membership state.
    pub membership: Membership,
}

/// The membership state of a node.
#[derive(Clone, Debug, PartialEq)]
pub enum Membership {
    /// It has an id, which peers may have stored, but no cluster.
    New,
    /// It has stored the plan of this cluster. The other founders may not have done so yet.
    Planned(Plan),
    /// All founders have stored the plan: the cluster exists.
    Member(Plan),
    /// It joined this existing cluster, whose members were these, including itself.
    Joined(Plan),
    /// It was a member of this cluster, and `dstore debug recover` is turning it into the first node of another. Its
    /// data may belong to either.
    Recovering(Plan),
    /// `dstore restore` is filling it with a backup.
    Restoring,
    /// It has restored or recovered ranges of this cluster, and has yet to join it.
    Expected(ClusterId),
    /// It was removed from this cluster permanently.
    Removed(ClusterId),
}

/// The nodes of a cluster when it was founded, or when this node joined.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The cluster's id. Never 0.
    pub cluster: ClusterId,
    /// Its nodes; for a founding in the order of `--peers`. All ids are distinct.
    pub founders: Vec<Founder>,
}

/// A node of such a cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Founder {
    /// The node's id.
    pub node: NodeId,
    /// Its address for peers; empty in a single-node cluster.
    pub address: String,
}

impl Identity {
    /// Encodes the file of a directory that needs this feature level.
    pub fn encode(&self, level: u32) -> String {
        let (membership, plan, joined) = match &self.membership {
            Membership::New => (MembershipName::New, None, None),
            Membership::Planned(plan) => (MembershipName::Planned, Some(plan), None),
            Membership::Member(plan) => (MembershipName::Member, Some(plan), None),
            Membership::Joined(plan) => (MembershipName::Joined, None, Some(plan)),
            Membership::Recovering(plan) => (MembershipName::Recovering, Some(plan), None),
            Membership::Restoring => (MembershipName::Restoring, None, None),
            Membership::Expected(_) => (MembershipName::Expected, None, None),
            Membership::Removed(_) => (MembershipName::Removed, None, None),
        };
        let cluster = match &self.membership {
            Membership::Expected(cluster) | Membership::Removed(cluster) => Some(*cluster),
            _ => plan.or(joined).map(|plan| plan.cluster),
        };
        let forms = |plan: Option<&Plan>| {
            let nodes = plan.into_iter().flat_map(|plan| &plan.founders);
            nodes.map(|node| NodeForm { node_id: node_text(node.node), address: node.address.clone() }).collect()
        };
        let form = Form {
            format: format_for(level),
            level: (level > 0).then_some(level),
            membership,
            node_id: node_text(self.node),
            cluster_id: cluster.map(|cluster| cluster.to_string()),
            founders: forms(plan),
            contacts: forms(joined),
        };
        let table = toml::to_string(&form).expect("texts and numbers have a TOML form");
        format!("# What this directory is. Do not edit.\n{table}")
    }

    /// Parses the file. Also returns the feature level that the directory needs; 0 in format 2.
    ///
    /// # Errors
    ///
    /// It has another format or too high a level, or was not written by [`Identity::encode`].
    pub fn decode(text: &str) -> Result<(Identity, u32), IdentityError> {
        let damaged = |why: &str| IdentityError::Damaged(why.to_owned());
        let table: toml::Table = toml::from_str(text).map_err(|error| damaged(error.message()))?;
        // Check the format and the level first: a newer file may have fields that this version does not know.
        let number = |name: &str| table.get(name).and_then(toml::Value::as_integer);
        match (number("format"), number("level")) {
            (Some(3), Some(level)) if level > i64::from(LEVEL_MAX) => return Err(IdentityError::Level(level)),
            (Some(2), None) | (Some(3), Some(_)) => {}
            (Some(2 | 3), _) => return Err(damaged("format and level contradict each other")),
            (Some(format), _) => return Err(IdentityError::Format(format)),
            (None, _) => return Err(damaged("it names no format")),
        }
        let form: Form = table.try_into().map_err(|error: toml::de::Error| damaged(error.message()))?;
        let node = node_of(&form.node_id)?;
        let cluster = form.cluster_id.as_deref().map(cluster_of).transpose()?;
        let plan = |nodes: &[NodeForm]| match cluster {
            Some(cluster) => Plan::of(cluster, node, nodes),
            None => Err(damaged("nodes without a cluster")),
        };
        let membership = match (form.membership, &form.founders[..], &form.contacts[..]) {
            (MembershipName::New, [], []) if cluster.is_none() => Membership::New,
            (MembershipName::Restoring, [], []) if cluster.is_none() => Membership::Restoring,
            (MembershipName::Planned, founders, []) => Membership::Planned(plan(founders)?),
            (MembershipName::Member, founders, []) => Membership::Member(plan(founders)?),
            (MembershipName::Recovering, founders, []) => Membership::Recovering(plan(founders)?),
            (MembershipName::Joined, [], contacts) => Membership::Joined(plan(contacts)?),
            (MembershipName::Expected, [], []) => {
                Membership::Expected(cluster.ok_or_else(|| damaged("expected by no cluster"))?)
            }
            (MembershipName::Removed, [], []) => {
                Membership::Removed(cluster.ok_or_else(|| damaged("removed from no cluster"))?)
            }
            _ => return Err(damaged("standing, cluster and nodes contradict each other")),
        };
        Ok((Identity { node, membership }, form.level.unwrap_or(0)))
    }
}

impl Plan {
    /// That of a cluster with one founder.
    pub fn alone(cluster: ClusterId, node: NodeId, address: &str) -> Plan {
        Plan { cluster, founders: vec![Founder { node, address: address.to_owned() }] }
    }

    /// The index of `node` among the founders.
    pub fn place_of(&self, node: NodeId) -> Option<usize> {
        self.founders.iter().position(|founder| founder.node == node)
    }

    /// The address of a node; empty if it has none or is not in the plan.
    pub fn address_of(&self, node: NodeId) -> &str {
        self.place_of(node).map_or("", |place| &self.founders[place].address)
    }

    fn of(cluster: ClusterId, own: NodeId, nodes: &[NodeForm]) -> Result<Plan, IdentityError> {
        let founder = |form: &NodeForm| Ok(Founder { node: node_of(&form.node_id)?, address: form.address.clone() });
        let founders = nodes.iter().map(founder).collect::<Result<Vec<_>, _>>()?;
        let plan = Plan { cluster, founders };
        if let Some(node) = plan.twice() {
            return Err(IdentityError::Damaged(format!("node {} is there twice", node_text(node))));
        }
        match plan.place_of(own) {
            Some(_) => Ok(plan),
            None => Err(IdentityError::Damaged("the node is not among those of its cluster".to_owned())),
        }
    }

    /// A node that is listed twice, if any.
    pub fn twice(&self) -> Option<NodeId> {
        let is_twice = |(place, founder): (usize, &Founder)| self.place_of(founder.node) != Some(place);
        self.founders.iter().enumerate().find(|entry| is_twice(*entry)).map(|(_, founder)| founder.node)
    }
}

/// Parses a cluster's id.
pub fn cluster_of(text: &str) -> Result<ClusterId, IdentityError> {
    let id = u128::from_str_radix(text, 16).ok().filter(|id| *id != 0 && text.len() == 32);
    id.map(ClusterId).ok_or_else(|| IdentityError::Damaged("cluster_id is no cluster's id".to_owned()))
}

/// Parses a node's id.
pub fn node_of(text: &str) -> Result<NodeId, IdentityError> {
    let id = u64::from_str_radix(text, 16).ok().filter(|id| *id != 0 && text.len() == 16);
    id.map(NodeId).ok_or_else(|| IdentityError::Damaged(format!("`{text}` is no node's id")))
}

/// Why a file is not a valid identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// It has an unknown format.
    #[error("format {0}")]
    Format(i64),
    /// It needs a higher feature level than this program supports.
    #[error("level {0}")]
    Level(i64),
    /// It is damaged.
    #[error("{0}")]
    Damaged(String),
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Form {
    format: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    level: Option<u32>,
    #[serde(rename = "standing")]
    membership: MembershipName,
    node_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_id: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    founders: Vec<NodeForm>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    contacts: Vec<NodeForm>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum MembershipName {
    New,
    Planned,
    Member,
    Joined,
    Recovering,
    Restoring,
    Expected,
    Removed,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct NodeForm {
    node_id: String,
    address: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> Plan {
        let founder = |node, address: &str| Founder { node: NodeId(node), address: address.to_owned() };
        Plan { cluster: ClusterId(u128::MAX - 7), founders: vec![founder(1, "a:1"), founder(u64::MAX, "[::1]:2")] }
    }

    #[test]
    fn what_is_written_is_read() {
        let removed = Membership::Removed(ClusterId(9));
        let with_plan = [Membership::Planned, Membership::Member, Membership::Joined, Membership::Recovering];
        let memberships = with_plan.map(|membership| membership(plan())).into_iter().chain([
            Membership::New,
            Membership::Restoring,
            Membership::Expected(ClusterId(9)),
            removed,
        ]);
        for membership in memberships {
            let identity = Identity { node: NodeId(1), membership };
            for level in [0, LEVEL_MAX] {
                let text = identity.encode(level);
                assert_eq!(Identity::decode(&text), Ok((identity.clone(), level)), "{text}");
            }
        }
    }

    #[test]
    fn another_format_is_told_from_damage() {
        assert_eq!(Identity::decode("format = 1\nnode_id = \"x\""), Err(IdentityError::Format(1)));
        assert_eq!(Identity::decode("format = 99\nmore = 1"), Err(IdentityError::Format(99)));
    }

    #[test]
    fn contradictions_are_damage() {
        let sound = Identity { node: NodeId(1), membership: Membership::Member(plan()) }.encode(0);
        let twice = sound.replace("ffffffffffffffff", "0000000000000001");
        let non_member = sound.replacen("0000000000000001", "0000000000000003", 1);
        let zero = sound.replace("0000000000000001", "0000000000000000");
        let short = sound.replace("0000000000000001", "1");
        let new = sound.replace("\"member\"", "\"new\"");
        let more = format!("{sound}\nmore = 1");
        let joined = sound.replace("\"member\"", "\"joined\"");
        let removed = sound.replace("\"member\"", "\"removed\"");
        for damaged in ["form", "format = 2", &twice, &non_member, &zero, &short, &new, &more, &joined, &removed] {
            assert!(matches!(Identity::decode(damaged), Err(IdentityError::Damaged(_))), "{damaged}");
        }
    }
}
