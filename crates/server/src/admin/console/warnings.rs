//! What is wrong with a cluster, in words, and what to do about it.

use std::collections::{BTreeMap, BTreeSet};

use dstore_node::{DatabaseOverview, Overview, QuotaOverview};
use serde::Serialize;

use crate::cluster::info::VOTER;
use crate::cluster::placement::Placement;
use crate::cluster::stalls::STUCK;
use crate::cluster::status::{ClusterStatus, NodeStatus, Verdict};

/// A quota that evicts nothing is nearly full from this percentage on, as for the alert `DstoreQuotaNearlyFull`.
const NEARLY_FULL_PERCENT: u64 = 90;

/// A warning on the page.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Warning {
    /// Whether clients are affected, or soon will be.
    is_urgent: bool,
    /// What is wrong.
    what: String,
    /// What to do.
    advice: String,
}

fn urgent(what: impl Into<String>, advice: impl Into<String>) -> Warning {
    Warning { is_urgent: true, what: what.into(), advice: advice.into() }
}

fn mild(what: impl Into<String>, advice: impl Into<String>) -> Warning {
    Warning { is_urgent: false, ..urgent(what, advice) }
}

/// The warnings about a cluster, urgent ones first. `nodes` are those that have answered.
pub(super) fn warnings(
    status: &ClusterStatus,
    nodes: &[(String, &Overview)],
    databases: &[DatabaseOverview],
) -> Vec<Warning> {
    let mut all = Vec::new();
    if status.verdict == Verdict::NoQuorum {
        let is_cut = status.placement.as_ref().is_some_and(|placement| placement.ranges > 1);
        let served = if is_cut { "all keys" } else { "clients" };
        let what = format!("The cluster does not serve {served}. {}.", sentence(&status.summary));
        all.push(urgent(
            what,
            "Start the nodes that do not answer, or repair the network between them. Nothing is lost.",
        ));
    }
    all.extend(of_replicas(nodes));
    all.extend(silent(status));
    all.extend(stuck(status));
    all.extend(of_databases(databases));
    nodes.iter().for_each(|(name, overview)| all.extend(of_node(name, overview)));
    all.extend(status.placement.iter().flat_map(of_placement));
    all.extend(of_members(status));
    all.extend(of_versions(nodes));
    all.sort_by_key(|warning| !warning.is_urgent);
    all
}

/// Makes the summary of `dstore cluster status` a sentence.
fn sentence(summary: &str) -> String {
    let text = summary.split_once(": ").map_or(summary, |(_, rest)| rest);
    text[..1].to_uppercase() + &text[1..]
}

fn name_of(node: &NodeStatus) -> String {
    format!("{} ({})", &node.node[..4], node.address)
}

fn silent(status: &ClusterStatus) -> impl Iterator<Item = Warning> {
    let silent = status.nodes.iter().filter(|node| node.info.is_none());
    silent.map(|node| {
        let advice = format!(
            "Start it again: it catches up by itself. If its disk is lost, remove it with `dstore cluster remove {}`, \
             and then let a new node join.",
            &node.node[..8]
        );
        urgent(format!("Node {} does not answer.", name_of(node)), advice)
    })
}

fn stuck(status: &ClusterStatus) -> impl Iterator<Item = Warning> {
    let advice =
        "It is behind and does not catch up. Look at its log, and at the network between it and the range's leader.";
    let stuck = status.nodes.iter().filter(|node| node.state.starts_with(STUCK));
    stuck.map(move |node| urgent(format!("Node {} {}.", name_of(node), node.state), advice))
}

fn of_databases(databases: &[DatabaseOverview]) -> Vec<Warning> {
    let mut all = Vec::new();
    for database in databases.iter().filter(|database| !database.is_shared) {
        all.extend(of_quota(&format!("Database {}", database.db), "maxmemory-db", &database.quota));
    }
    if let Some(database) = databases.iter().find(|database| database.is_shared) {
        all.extend(of_quota("The space that databases share", "maxmemory", &database.quota));
    }
    for database in databases.iter().filter(|database| database.evicts_keys_in_use) {
        let setting = if database.is_shared { "maxmemory" } else { "maxmemory-db" };
        let advice = format!("They were read within the last minute. Raise `{setting}`, or cache less.");
        all.push(mild(format!("Database {} evicts keys that are in use.", database.db), advice));
    }
    all
}

fn of_quota(name: &str, setting: &str, quota: &QuotaOverview) -> Option<Warning> {
    let percent = quota.bytes?.saturating_mul(100).checked_div(quota.bytes_max)?;
    let advice = format!("Raise `{setting}`, or delete keys.");
    if quota.is_full {
        return Some(urgent(format!("{name} is full: writes that add data are refused."), advice));
    }
    let is_near = quota.policy == "noeviction" && percent >= NEARLY_FULL_PERCENT;
    is_near.then(|| mild(format!("{name} is {percent} % full, and evicts nothing."), advice))
}

/// One warning for each range whose replicas differ, however many nodes report it.
fn of_replicas(nodes: &[(String, &Overview)]) -> impl Iterator<Item = Warning> {
    let mut ranges: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    for range in nodes.iter().flat_map(|(_, overview)| &overview.ranges).filter(|range| !range.suspects.is_empty()) {
        ranges.entry(range.range).or_default().extend(&range.suspects);
    }
    ranges.into_iter().map(|(range, suspects)| {
        let names: Vec<String> = suspects.iter().map(|node| format!("{node:016x}")).collect();
        let advice = "Run `dstore cluster check` while all nodes are up. If a majority agrees, remove each node that differs from it, \
                      keep its directory, and then let a new node join. If not, copy all directories before you change anything.";
        urgent(format!("Replicas of range {range} differ. Suspect nodes: {}.", names.join(", ")), advice)
    })
}

fn of_node(name: &str, overview: &Overview) -> Vec<Warning> {
    let mut all = Vec::new();
    let free = overview.disk_free_bytes.map(|bytes| format!(" {} MB are free.", bytes / 1_000_000)).unwrap_or_default();
    let make_room = "Enlarge its filesystem, or delete keys or other files. It recovers by itself.";
    match &*overview.disk_space {
        "low" => all.push(mild(format!("The disk of node {name} is nearly full.{free}"), make_room)),
        "critical" => all.push(urgent(format!("The disk of node {name} is full.{free}"), make_room)),
        _ => {}
    }
    if overview.disk_stalled {
        let advice =
            "Look at the machine's kernel log and at what else uses the disk. The other nodes go on meanwhile.";
        all.push(urgent(format!("The disk of node {name} does not respond."), advice));
    }
    if !overview.growth_refused.is_empty() {
        let what = format!("Writes that add data are refused: {}.", overview.growth_refused);
        all.push(urgent(what, "Make room on the disks. Reading and deleting work."));
    }
    if overview.requests_held > 0 {
        let what = format!("{} requests at node {name} wait for a leader.", overview.requests_held);
        all.push(urgent(
            what,
            "An election takes a moment. If this stays, a majority of some range's replicas does not answer.",
        ));
    }
    all
}

fn of_placement(placement: &Placement) -> Vec<Warning> {
    let shortage = placement.shortage().map(|what| urgent(what + ".", sentence(&placement.repair()) + "."));
    let advice = "It repairs and balances nothing until `dstore cluster placement --resume`.";
    let crossings = Some(&placement.crossings).filter(|it| it.are_notable()).map(|it| mild(it.summary(), it.advice()));
    shortage
        .into_iter()
        .chain(placement.paused.then(|| mild("The planner is paused.", advice)))
        .chain(crossings)
        .collect()
}

fn of_members(status: &ClusterStatus) -> Option<Warning> {
    let voters = status.nodes.iter().filter(|node| node.part == VOTER).count();
    if let Some(placement) = status.placement.as_ref().filter(|it| it.ranges > 0 && it.copies < 3 && voters >= 3) {
        let what = format!("A range stops when one of its nodes fails: it has only {}.", placement.copies);
        return Some(mild(what, "Keep three copies: `dstore cluster placement --replicas 3`."));
    }
    let advice = "Let nodes join until there are three: `dstore start --join`.";
    match voters {
        1 => Some(mild("There is one copy of the data.", advice)),
        2 => Some(mild("With two nodes, the cluster stops when either fails.", advice)),
        _ => None,
    }
}

fn of_versions(nodes: &[(String, &Overview)]) -> Option<Warning> {
    let mut versions: Vec<&str> = nodes.iter().map(|(_, overview)| &*overview.version).collect();
    versions.sort_unstable();
    versions.dedup();
    let what = format!("The nodes run different versions: {}.", versions.join(", "));
    (versions.len() > 1).then(|| mild(what, "Finish the upgrade, one node at a time. New features wait for it."))
}
