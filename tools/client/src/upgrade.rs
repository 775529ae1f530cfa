//! [`Upgrade`]: the state of a cluster's upgrade, for the status, the console and `dstore cluster upgrade`.

use std::time::Duration;

use dstore_node::{UpgradeState, UpgradeStatus};
use indicatif::HumanDuration;
use serde::{Serialize, Serializer};

use crate::info::Asked;

/// The progress of a cluster's upgrade to a new feature level.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Upgrade {
    /// How far it is.
    #[serde(serialize_with = "by_name")]
    state: UpgradeState,
    /// The cluster's feature level.
    feature_level: u32,
    /// The highest level that any node supports.
    feature_level_max: u32,
    /// What is left of the operator's delay; none if no delay is set.
    finalizes_in_seconds: Option<u64>,
    /// The addresses of the nodes that do not support the highest level.
    older_nodes: Vec<String>,
    /// The addresses of the nodes that do not answer.
    silent_nodes: Vec<String>,
}

fn by_name<S: Serializer>(state: &UpgradeState, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(state.name())
}

impl Upgrade {
    /// The upgrade according to the node that is furthest. None if all nodes that answer are too old to report one.
    pub fn of(nodes: &[&Asked]) -> Option<Upgrade> {
        let reports = nodes.iter().flat_map(|node| &node.answer).filter_map(|info| Some((info.upgrade?, info)));
        let (newest, _) =
            reports.max_by_key(|(it, info)| (it.level_max, it.level, it.state, info.term, info.applied))?;
        let is_older = |status: Option<UpgradeStatus>| status.is_none_or(|status| status.level_max < newest.level_max);
        let older = nodes.iter().filter(|node| node.answer.as_ref().is_ok_and(|info| is_older(info.upgrade)));
        let silent = nodes.iter().filter(|node| node.answer.is_err());
        Some(Upgrade {
            state: newest.state(),
            feature_level: newest.level,
            feature_level_max: newest.level_max,
            finalizes_in_seconds: newest.finalizes_in_s,
            older_nodes: older.map(|node| node.address.clone()).collect(),
            silent_nodes: silent.map(|node| node.address.clone()).collect(),
        })
    }

    /// Whether the cluster is below the level of its newest program.
    pub(crate) fn is_unfinished(&self) -> bool {
        self.state != UpgradeState::None
    }

    /// The state, in a sentence.
    pub fn summary(&self) -> String {
        let Upgrade { feature_level: level, feature_level_max: level_max, .. } = self;
        match self.state {
            UpgradeState::None if level < level_max => "The nodes have yet to learn their feature level.".to_owned(),
            UpgradeState::None => format!("No upgrade is open: the cluster is at feature level {level}."),
            UpgradeState::Open => format!(
                "An upgrade is open: the cluster is at feature level {level} of {level_max}, so nodes can go back to a release with level {level}."
            ),
            UpgradeState::Finalizing => format!("The upgrade to feature level {level_max} is being finalized."),
        }
    }

    /// What remains to do, a sentence each.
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

    /// The summary and the advice, a sentence to a line.
    pub fn text(&self) -> String {
        [vec![self.summary()], self.advice()].concat().join("\n")
    }
}
