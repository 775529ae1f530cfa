//! [`SlotMap`]: which node of a Redis Cluster serves which slot, from the answers of several nodes to CLUSTER NODES.
//!
//! ```text
//! id ip:port@bus[,hostname] flags primary ping pong epoch link slots ... [slot->-target]
//! ```
//!
//! The replies can disagree, because nodes learn of changes at different times. What a node says about itself overrides what others say
//! about it. If two nodes claim a slot, the one with the higher config epoch wins, as in Redis Cluster itself.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use dstore_resp::HASH_SLOTS;
use dstore_resp_client::Unusable;

use crate::slots::parse_range;

/// One node's parsed reply to CLUSTER NODES.
pub(crate) struct ClusterNodesReply {
    /// The id of the node that sent this CLUSTER NODES reply.
    pub(crate) id: String,
    lines: Vec<ClusterNodesLine>,
}

#[derive(Clone)]
struct ClusterNodesLine {
    id: String,
    /// The node's addresses as `host:port`: first by hostname, then by IP address.
    addresses: Vec<String>,
    is_own: bool,
    is_live_primary: bool,
    epoch: u64,
    slots: Vec<RangeInclusive<u16>>,
    /// The hash slots that are migrating away from this node, each with the id of the receiving node. CLUSTER NODES lists them only for the
    /// node that replies.
    migrating: Vec<(u16, String)>,
}

/// The slot map of a Redis Cluster, merged from the views of several nodes.
#[derive(Clone)]
pub(crate) struct SlotMap {
    lines: Vec<ClusterNodesLine>,
    /// For each slot, the index of its owner in `lines`.
    owners: Vec<Option<usize>>,
    /// The id of the target node of each migrating slot.
    targets: BTreeMap<u16, String>,
}

impl ClusterNodesReply {
    pub(crate) fn parse(text: &str) -> anyhow::Result<ClusterNodesReply> {
        let malformed = || Unusable::new("CLUSTER NODES was answered in an unknown form");
        let lines: Option<Vec<ClusterNodesLine>> =
            text.lines().filter(|line| !line.trim().is_empty()).map(ClusterNodesLine::parse).collect();
        let lines = lines.ok_or_else(malformed)?;
        let id = lines.iter().find(|line| line.is_own).ok_or_else(malformed)?.id.clone();
        Ok(ClusterNodesReply { id, lines })
    }
}

impl ClusterNodesLine {
    fn parse(text: &str) -> Option<ClusterNodesLine> {
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let [id, endpoint, flags, _, _, _, epoch, _, slots @ ..] = &words[..] else { return None };
        let mut endpoint = endpoint.split(',');
        let (ip, port) = endpoint.next()?.split('@').next()?.rsplit_once(':')?;
        let hosts = [endpoint.next().unwrap_or_default(), ip].into_iter().filter(|host| !host.is_empty());
        let address =
            |host: &str| if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let has = |flag: &str| flags.split(',').any(|found| found == flag);
        let migration = |word: &&str| {
            let (slot, target) = word.trim_matches(['[', ']']).split_once("->-")?;
            Some((*parse_range(slot)?.start(), target.to_owned()))
        };
        Some(ClusterNodesLine {
            id: (*id).to_owned(),
            addresses: hosts.map(address).collect(),
            is_own: has("myself"),
            is_live_primary: has("master") && !has("fail"),
            epoch: epoch.parse().ok()?,
            slots: slots
                .iter()
                .copied()
                .filter(|word| !word.starts_with('['))
                .map(parse_range)
                .collect::<Option<_>>()?,
            migrating: slots.iter().filter_map(migration).collect(),
        })
    }
}

impl SlotMap {
    pub(crate) fn merge(views: &[ClusterNodesReply]) -> SlotMap {
        let was_asked = |id: &str| views.iter().any(|view| view.id == id);
        let lines = views.iter().flat_map(|view| &view.lines).filter(|line| line.is_own || !was_asked(&line.id));
        let mut lines: Vec<ClusterNodesLine> = lines.cloned().collect();
        lines.sort_by_key(|line| (line.epoch, line.is_own));
        let mut owners = vec![None; HASH_SLOTS.into()];
        for (at, line) in lines.iter().enumerate() {
            for slots in &line.slots {
                owners[usize::from(*slots.start())..=usize::from(*slots.end())].fill(Some(at));
            }
        }
        let mut targets = BTreeMap::new();
        for (at, line) in lines.iter().enumerate() {
            for (slot, target) in &line.migrating {
                let is_there = lines.iter().any(|line| line.id == *target && line.is_live_primary);
                if owners[usize::from(*slot)] == Some(at) && is_there {
                    targets.insert(*slot, target.clone());
                }
            }
        }
        SlotMap { lines, owners, targets }
    }

    /// The nodes that clients write to: those that have slots, or are getting one.
    pub(crate) fn primaries(&self) -> BTreeSet<&str> {
        let owners = self.owners.chunk_by(|one, next| one == next).filter_map(|run| run[0]);
        owners.map(|at| &self.lines[at].id[..]).chain(self.targets.values().map(String::as_str)).collect()
    }

    /// Returns the ids of all nodes of the Redis Cluster, including replicas.
    pub(crate) fn nodes(&self) -> BTreeSet<&str> {
        self.lines.iter().map(|line| &line.id[..]).collect()
    }

    pub(crate) fn addresses(&self, id: &str) -> &[String] {
        self.lines.iter().rfind(|line| line.id == id).map_or(&[], |line| &line.addresses[..])
    }

    pub(crate) fn owner(&self, slot: u16) -> Option<&str> {
        self.owners[usize::from(slot)].map(|at| &self.lines[at].id[..])
    }

    /// Returns the id of the node to which a hash slot is migrating. That node holds the slot's keys that have already moved.
    pub(crate) fn migration_target(&self, slot: u16) -> Option<&str> {
        self.targets.get(&slot).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_speaks_for_itself_and_the_higher_epoch_wins() {
        let views = [
            "a :1@2 myself,master - 0 0 1 connected 0-9 [5->-n] [20-<-b]\n\
             b 10.0.0.2:1@2 master - 0 0 2 connected 10-29\n\
             c 10.0.0.3:1@2 master - 0 0 3 connected 30\n\
             n ::1:7@8,new.example,shard-id=1 master - 0 0 0 connected\n",
            "b 10.0.0.2:1@2 myself,master - 0 0 2 connected 9-19\r\n\
             r 10.0.0.4:1 master - 0 0 4 connected 30\r\n",
        ];
        let layout = SlotMap::merge(&views.map(|text| ClusterNodesReply::parse(text).unwrap()));
        assert_eq!([0, 9, 20, 30].map(|slot| layout.owner(slot)), [Some("a"), Some("b"), None, Some("r")]);
        assert_eq!([5, 20].map(|slot| layout.migration_target(slot)), [Some("n"), None]);
        assert_eq!(layout.primaries(), ["a", "b", "n", "r"].into());
        assert_eq!(layout.addresses("n"), ["new.example:7", "[::1]:7"]);
        for wrong in ["", "a :1@2 myself", "a :1@2 myself,master - 0 0 1 connected 0-16384"] {
            assert!(ClusterNodesReply::parse(wrong).is_err(), "{wrong}");
        }
    }
}
