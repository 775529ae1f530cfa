//! [`Record`]: what the pods of a StatefulSet keep outside of their volumes, in a ConfigMap. Every change is a compare-and-swap.
//!
//! | key | value |
//! |---|---|
//! | `cluster` | the cluster's id. Once it is there, neither it nor any pod's entry changes |
//! | `pod-N-level-L` | before that: the id on the new volume of pod N. Afterwards: that of a founder |
//! | `stopping` | the process that was last allowed to stop |

use std::collections::BTreeMap;

use dstore_config::identity::{IdentityError, cluster_of, node_of, node_text};
use dstore_node::LEVEL_MAX;
use dstore_rpc::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

const CLUSTER: &str = "cluster";
const STOPPING: &str = "stopping";

/// See the [module](self).
#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(transparent)]
pub(super) struct Record(BTreeMap<String, String>);

/// A pod whose node has never run.
pub(super) struct Newcomer {
    pub(super) ordinal: usize,
    /// Durable on its volume.
    pub(super) node: NodeId,
    pub(super) replicas: usize,
    pub(super) founders_max: usize,
    /// A random id, in case this pod completes the record.
    pub(super) fresh: ClusterId,
}

/// What it does next.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    /// Read again later; with the reason for people.
    Wait(String),
    /// Try to swap the record for this one, and read again.
    Write(Record),
    /// Start as one of these founders, which are in the order of their pods.
    Bootstrap(ClusterId, Vec<NodeId>),
    Join(ClusterId),
}

impl Record {
    /// The record of a cluster that exists already: every new node joins.
    pub(super) fn of(cluster: ClusterId) -> Record {
        Record::default().with(CLUSTER, cluster.to_string())
    }

    pub(super) fn cluster(&self) -> Result<Option<ClusterId>, IdentityError> {
        self.0.get(CLUSTER).map(|text| cluster_of(text)).transpose()
    }

    pub(super) fn stopping(&self) -> &str {
        self.0.get(STOPPING).map_or("", String::as_str)
    }

    pub(super) fn with_stopping(self, process: String) -> Record {
        self.with(STOPPING, process)
    }

    /// Fails only if the record was edited by hand.
    pub(super) fn step(&self, pod: &Newcomer) -> Result<Step, IdentityError> {
        let entries = (0..).map_while(|ordinal| self.0.get(&pod_key(ordinal)));
        let nodes = entries.map(|text| node_of(text)).collect::<Result<Vec<_>, _>>()?;
        let (key, own) = (pod_key(pod.ordinal), node_text(pod.node));
        Ok(match self.cluster()? {
            Some(cluster) if nodes.get(pod.ordinal) == Some(&pod.node) => Step::Bootstrap(cluster, nodes),
            _ if pod.ordinal >= pod.replicas => Step::Wait(format!("the StatefulSet has only {} pods", pod.replicas)),
            Some(_) if self.0.values().any(|node| *node == own) => Step::Wait(
                "another version has made this pod a founder: start that version once, and then upgrade".to_owned(),
            ),
            Some(cluster) => Step::Join(cluster),
            None if self.0.get(&key) != Some(&own) => Step::Write(self.clone().with(&key, own)),
            // Not only the founders: if the record was deleted, any pod may still have a cluster on its volume.
            None if nodes.len() < pod.replicas => {
                Step::Wait(format!("a new cluster needs all pods, and pod {} has not started", nodes.len()))
            }
            None => {
                let founders = nodes.into_iter().take(pod.replicas.min(pod.founders_max)).enumerate();
                let add = |record: Record, (ordinal, node)| record.with(&pod_key(ordinal), node_text(node));
                Step::Write(founders.fold(Record::of(pod.fresh), add))
            }
        })
    }

    fn with(mut self, key: &str, value: String) -> Record {
        self.0.insert(key.to_owned(), value);
        self
    }
}

/// The level decides a new cluster's first ranges. So pods of different levels do not see each other's entries, and found nothing together.
fn pod_key(ordinal: usize) -> String {
    format!("pod-{ordinal}-level-{LEVEL_MAX}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn step(record: &Record, ordinal: usize, node: u64, replicas: usize) -> Step {
        let pod = Newcomer { ordinal, node: NodeId(node), replicas, founders_max: 3, fresh: ClusterId(node.into()) };
        record.step(&pod).unwrap()
    }

    #[test]
    fn a_founder_of_another_version_does_not_join_as_a_stranger() {
        let record = Record::of(ClusterId(9)).with("pod-0", node_text(NodeId(7)));
        assert!(matches!(step(&record, 0, 7, 3), Step::Wait(_)));
        assert_eq!(step(&record, 0, 8, 3), Step::Join(ClusterId(9)));
    }

    /// Any pod may act at any time, with any of its volumes and any belief of `replicas`. That includes every order of starts,
    /// lost volumes, old processes behind a partition, and late writes: a swap succeeds only on the record that it was made from.
    #[test]
    fn no_order_of_starts_and_lost_volumes_bootstraps_a_second_cluster() {
        let volumes = (0..4).flat_map(|ordinal| [1, 2].map(|volume| (ordinal, 10 * ordinal as u64 + volume)));
        let (mut seen, mut next, mut bootstrapped) = (BTreeSet::new(), vec![Record::default()], 0);
        while let Some(record) = next.pop() {
            let (cluster, mut founders, mut plans) = (record.cluster().unwrap(), BTreeSet::new(), BTreeSet::new());
            for ((ordinal, node), replicas) in volumes.clone().flat_map(|volume| (0..=4).map(move |n| (volume, n))) {
                match step(&record, ordinal, node, replicas) {
                    Step::Wait(_) => assert!(cluster.is_none() || ordinal >= replicas, "{record:?}"),
                    Step::Write(new) => {
                        assert_eq!(cluster, None, "{record:?} becomes {new:?}");
                        next.extend(seen.insert(new.clone()).then_some(new));
                    }
                    Step::Join(joined) => assert_eq!(Some(joined), cluster),
                    Step::Bootstrap(id, plan) => {
                        assert_eq!(Some(id), cluster);
                        founders.insert(NodeId(node));
                        plans.insert(plan);
                    }
                }
            }
            if cluster.is_some() {
                assert_eq!(plans, BTreeSet::from([Vec::from_iter(founders)]), "exactly the founders found");
                bootstrapped += 1;
            }
        }
        assert_eq!(bootstrapped, 2 + 4 * 2 + 8 * 5);
    }

    #[test]
    fn without_a_record_one_silent_pod_prevents_a_new_cluster() {
        let mut record = Record::default();
        for ordinal in (0..5).chain(0..5) {
            if let Step::Write(new) = step(&record, ordinal, ordinal as u64 + 1, 6) {
                record = new;
            }
        }
        assert!(matches!(step(&record, 0, 1, 6), Step::Wait(why) if why.contains("pod 5")));
        assert_eq!(step(&Record::of(ClusterId(9)), 0, 1, 6), Step::Join(ClusterId(9)));
    }

    #[test]
    fn a_damaged_id_is_not_taken_for_a_missing_one() {
        assert!(Record::default().with(CLUSTER, String::new()).cluster().is_err());
    }
}
