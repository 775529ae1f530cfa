//! [`UpgradeProgress`] summarizes a rolling upgrade, for the status, the web console and `dstore cluster upgrade`.
//!
//! The *feature level* is the cluster-wide version of the data formats. An upgrade is *open* while some node's binary supports a higher
//! level than the cluster uses, and nodes can still be downgraded. *Finalizing* the upgrade raises the level, and cannot be undone.

use std::time::Duration;

use dstore_node::{UpgradeState, UpgradeStatus};
use indicatif::HumanDuration;
use serde::{Serialize, Serializer};

use crate::info::NodeQueryResult;

/// The progress of a cluster's upgrade to a new feature level.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct UpgradeProgress {
    /// The phase of the upgrade.
    #[serde(serialize_with = "serialize_state_name")]
    state: UpgradeState,
    /// The cluster's active feature level: the version of the data formats that it writes.
    feature_level: u32,
    /// The newest version of the data formats (feature level) that at least one node's binary supports.
    feature_level_max: u32,
    /// The time left until automatic finalization; none unless `--finalize-after` was given.
    finalizes_in_seconds: Option<u64>,
    /// The addresses of the nodes that must still be upgraded, because their release lacks the features that finalizing the upgrade will
    /// enable.
    older_nodes: Vec<String>,
    /// The addresses of the nodes that do not answer.
    silent_nodes: Vec<String>,
}

fn serialize_state_name<S: Serializer>(state: &UpgradeState, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(state.name())
}

impl UpgradeProgress {
    /// Builds the upgrade's state from the most up-to-date reply. None if all reachable nodes are too old to report
    /// upgrades.
    pub fn from_replies(nodes: &[&NodeQueryResult]) -> Option<UpgradeProgress> {
        let reports = nodes.iter().flat_map(|node| &node.answer).filter_map(|info| Some((info.upgrade?, info)));
        let (newest, _) =
            reports.max_by_key(|(it, info)| (it.level_max, it.level, it.state, info.term, info.applied))?;
        let is_older = |status: Option<UpgradeStatus>| status.is_none_or(|status| status.level_max < newest.level_max);
        let older = nodes.iter().filter(|node| node.answer.as_ref().is_ok_and(|info| is_older(info.upgrade)));
        let silent = nodes.iter().filter(|node| node.answer.is_err());
        Some(UpgradeProgress {
            state: newest.state(),
            feature_level: newest.level,
            feature_level_max: newest.level_max,
            finalizes_in_seconds: newest.finalizes_in_s,
            older_nodes: older.map(|node| node.address.clone()).collect(),
            silent_nodes: silent.map(|node| node.address.clone()).collect(),
        })
    }

    /// Whether an upgrade has begun and is not final yet.
    pub(crate) fn is_unfinished(&self) -> bool {
        self.state != UpgradeState::None
    }

    /// Describes the upgrade's state in one sentence.
    pub fn summary(&self) -> String {
        let UpgradeProgress { feature_level: level, feature_level_max: level_max, .. } = self;
        match self.state {
            UpgradeState::None if level < level_max => "The nodes have yet to learn their feature level.".to_owned(),
            UpgradeState::None => format!("No upgrade is open: the cluster is at feature level {level}."),
            UpgradeState::Open => format!(
                "An upgrade is open: the cluster is at feature level {level} of {level_max}, so nodes can go back to a release with level {level}."
            ),
            UpgradeState::Finalizing => format!("The upgrade to feature level {level_max} is being finalized."),
        }
    }

    /// The steps that remain to finish the upgrade, one sentence for each.
    pub fn advice(&self) -> Vec<String> {
        let last = match (self.state, self.finalizes_in_seconds) {
            (UpgradeState::None, _) => return Vec::new(),
            (UpgradeState::Finalizing, _) => "It ends once each node has recorded the level on its disk.".to_owned(),
            (UpgradeState::Open, None) => "To make it final, run `dstore cluster upgrade --finalize`.".to_owned(),
            (UpgradeState::Open, Some(seconds)) => format!(
                "It becomes final when all nodes have run the new version for {} more, or by `dstore cluster upgrade --finalize`.",
                HumanDuration(Duration::from_secs(seconds))
            ),
        };
        let lists = [("Upgrade", &self.older_nodes), ("Start or remove", &self.silent_nodes)];
        let lists = lists.into_iter().filter(|(_, nodes)| !nodes.is_empty());
        lists.map(|(verb, nodes)| format!("{verb} these nodes: {}.", nodes.join(", "))).chain([last]).collect()
    }

    /// Formats the summary and the advice, one sentence per line.
    pub fn format_report(&self) -> String {
        [vec![self.summary()], self.advice()].concat().join("\n")
    }
}
