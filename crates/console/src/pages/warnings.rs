//! What is wrong with a cluster, in words, and what to do about it.
//!
//! A warning is shown only once its problem has [lasted](ProblemDebouncer), unless it says otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dstore_client::debounce::{PROBLEM_PERSISTENT_AFTER, ProblemDebouncer};
use dstore_client::info::VOTER_ROLE_NAME;
use dstore_client::placement::PlacementSummary;
use dstore_client::stalls::STUCK_REPLICA_TEXT_PREFIX;
use dstore_client::status::{ClusterStatus, HealthVerdict, NodeStatus};
use dstore_config::identity::node_text;
use dstore_node::{DatabaseOverview, Overview, QuotaOverview};
use serde::Serialize;

use super::slow_syncs::{Cause, SlowSyncs};

/// A quota that evicts nothing is nearly full from this percentage on, as for the alert `DstoreQuotaNearlyFull`.
const NEARLY_FULL_PERCENT: u64 = 90;

/// The share of commands across ranges is a mean of five seconds, so a short burst stays in it for that long.
const CROSSINGS_LAST_AFTER: Duration = Duration::from_secs(8);

/// A node that has just joined gets so much time to start.
const FIRST_START: Duration = Duration::from_secs(15);

/// While ranges change, each look may find other requests that wait for a moment.
const HELD_MS_MIN: u64 = 500;

/// A node that uses this percentage of its processor time is short of it by its own work.
const BUSY_PERCENT: u64 = 80;

/// A warning on the page.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Warning {
    /// Whether clients are affected, or soon will be.
    pub(super) is_urgent: bool,
    /// What is wrong.
    what: String,
    /// What to do.
    advice: String,
    /// The names of its problems. It is shown once one of them has lasted for `patience`.
    #[serde(skip)]
    problems: Vec<String>,
    #[serde(skip)]
    patience: Duration,
    /// Whether it is shown before that too, without its advice.
    #[serde(skip)]
    is_announced: bool,
}

impl Warning {
    /// Names its problems. By default the name is its text, which must then have no figures that change.
    fn about(self, problems: impl IntoIterator<Item = String>) -> Warning {
        Warning { problems: problems.into_iter().collect(), ..self }
    }

    /// For a problem that has lasted already, or does not pass by itself.
    pub(super) fn at_once(self) -> Warning {
        Warning { patience: Duration::ZERO, ..self }
    }

    pub(super) fn problems(&self) -> Vec<String> {
        self.problems.clone()
    }

    /// What the page shows of it now.
    pub(super) fn shown(self, lasting: &ProblemDebouncer) -> Option<Warning> {
        if self.problems.iter().any(|problem| lasting.age(problem) >= self.patience) {
            return Some(self);
        }
        self.is_announced.then(|| Warning { advice: String::new(), ..self })
    }
}

pub(super) fn urgent(what: impl Into<String>, advice: impl Into<String>) -> Warning {
    let what = what.into();
    Warning {
        is_urgent: true,
        problems: vec![what.clone()],
        what,
        advice: advice.into(),
        patience: PROBLEM_PERSISTENT_AFTER,
        is_announced: false,
    }
}

pub(super) fn mild(what: impl Into<String>, advice: impl Into<String>) -> Warning {
    Warning { is_urgent: false, ..urgent(what, advice) }
}

/// The warnings about a cluster. `nodes` are those that have answered.
pub(super) fn warnings(
    status: &ClusterStatus,
    nodes: &[(String, &Overview)],
    databases: &[DatabaseOverview],
    slow_syncs: &[SlowSyncs<'_>],
) -> Vec<Warning> {
    let mut all = Vec::new();
    if status.verdict == HealthVerdict::NoQuorum {
        let is_cut = status.placement.as_ref().is_some_and(|placement| placement.ranges > 1);
        let served = if is_cut { "all keys" } else { "clients" };
        let what = format!("The cluster does not serve {served}. {}.", sentence(&status.summary));
        let advice = "Start the nodes that do not answer, or repair the network between them: then nothing is lost. If they are \
                      lost for good, `dstore cluster status` shows the surviving copies, and how to recover from them.";
        all.push(urgent(what, advice).about(status.quorum_loss_problems()));
    }
    all.extend(of_replicas(nodes));
    all.extend(silent(status));
    all.extend(stuck(status));
    all.extend(slow_syncs.iter().filter_map(|slow| of_slow_syncs(slow, status)));
    all.extend(of_databases(databases));
    nodes.iter().for_each(|(name, overview)| all.extend(of_node(name, overview)));
    all.extend(status.placement.iter().flat_map(|placement| of_placement(placement, status)));
    all.extend(of_members(status));
    all.extend(of_versions(nodes));
    all.extend(status.unfinished_upgrade().map(|upgrade| mild(upgrade.summary(), upgrade.advice().join(" "))));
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
        let mut advice = "Start it again: it catches up by itself.".to_owned();
        // A removal needs a quorum.
        if status.verdict != HealthVerdict::NoQuorum {
            let id = &node.node[..8];
            advice += &format!(
                " If its disk is lost, remove it with `dstore cluster remove {id}`, and then let a new node join."
            );
        }
        let warning = urgent(format!("Node {} does not answer.", name_of(node)), advice);
        // A node tells its address for clients at the end of its first start.
        let patience = if node.address == node.peer_address { FIRST_START } else { PROBLEM_PERSISTENT_AFTER };
        Warning { is_announced: true, patience, ..warning.about([format!("node {} is silent", node.node)]) }
    })
}

fn stuck(status: &ClusterStatus) -> impl Iterator<Item = Warning> {
    let advice =
        "It is behind and does not catch up. Look at its log, and at the network between it and the range's leader.";
    let stuck = status.nodes.iter().filter(|node| node.state.starts_with(STUCK_REPLICA_TEXT_PREFIX));
    stuck.map(move |node| urgent(format!("Node {} {}.", name_of(node), node.state), advice).at_once())
}

/// The cause of a node's slow syncs, and its remedy.
fn diagnosis(slow: &SlowSyncs<'_>, node: &NodeStatus) -> (String, String) {
    let (name, ms) = (name_of(node), slow.us / 1000);
    let others = slow.others_us.map(|us| format!(", and {:.1} ms on the other nodes", us as f64 / 1000.0));
    let others = others.unwrap_or_default();
    match slow.cause {
        Cause::Disk => (
            format!("The disk of node {name} is slow: a sync in {} takes {ms} ms{others}.", slow.overview.data_dir),
            format!(
                "Look at what else uses the disk, and run `dstore doctor` on that machine. To replace the node, let a \
                 new one join, and then run `dstore cluster remove {}`.",
                &node.node[..8]
            ),
        ),
        Cause::Processor => (
            format!("Node {name} lacks processor time: a sync of its log waits {ms} ms for a core{others}."),
            processor_advice(slow.overview).to_owned(),
        ),
    }
}

/// A node that uses most of its cores needs more. Otherwise other programs take them, or a quota is used up in bursts.
fn processor_advice(overview: &Overview) -> &'static str {
    let cores = overview.used_millicores.zip(overview.allowed_millicores);
    if cores.is_some_and(|(used, allowed)| used.saturating_mul(100) / BUSY_PERCENT >= allowed) {
        "It uses nearly all the processor time that it may. Give it more cores, raise the CPU limit of its container or \
         service, or let more nodes join."
    } else {
        "Look at what else runs on that machine (`top`), and at the CPU limit of the node's container or service."
    }
}

fn of_slow_syncs(slow: &SlowSyncs<'_>, status: &ClusterStatus) -> Option<Warning> {
    let node = status.nodes.iter().find(|node| node.node == node_text(slow.node))?;
    let (what, repair) = diagnosis(slow, node);
    if !slow.is_awaited {
        return Some(mild(what, format!("Writes hardly wait for it at the moment. {repair}")).at_once());
    }
    let copies = status.placement.as_ref().filter(|it| it.ranges > 1).map_or(status.nodes.len() as u64, |it| it.copies);
    let reason = match copies {
        1 => ", because the data has only one copy",
        2 => ", because the data has only two copies",
        _ => "",
    };
    let relief = if status.nodes.iter().any(|node| node.info.is_none()) {
        "Start the nodes that do not answer: writes then have a majority without this node."
    } else if status.nodes.len() < 3 {
        "With three nodes, writes have a majority without this node: `dstore start --join`."
    } else if status.placement.as_ref().is_some_and(|placement| placement.replicas < 3) {
        "With three copies, writes have a majority without this node: `dstore cluster placement --replicas 3`."
    } else {
        "They need it while another copy is slow too, far away, or still catching up."
    };
    Some(urgent(format!("{what} Writes wait for it{reason}."), format!("{relief} {repair}")).at_once())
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
    is_near.then(|| {
        mild(format!("{name} is {percent} % full, and evicts nothing."), advice)
            .about([format!("{name} is nearly full")])
    })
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
        urgent(format!("Replicas of range {range} differ. Suspect nodes: {}.", names.join(", ")), advice).at_once()
    })
}

fn of_node(name: &str, overview: &Overview) -> Vec<Warning> {
    let mut all = Vec::new();
    let free = overview.disk_free_bytes.map(|bytes| format!(" {} MB are free.", bytes / 1_000_000)).unwrap_or_default();
    let make_room = "Enlarge its filesystem, or delete keys or other files. It recovers by itself.";
    match &*overview.disk_space {
        "low" => all.push(mild(format!("The disk of node {name} is nearly full.{free}"), make_room).at_once()),
        "critical" => all.push(urgent(format!("The disk of node {name} is full.{free}"), make_room).at_once()),
        _ => {}
    }
    if overview.is_writer_starved {
        let what = format!("Node {name} lacks processor time: writes to its log stand still.");
        all.push(urgent(what, processor_advice(overview)));
    } else if overview.disk_stalled {
        let advice =
            "Look at the machine's kernel log and at what else uses the disk. The other nodes go on meanwhile.";
        all.push(urgent(format!("The disk of node {name} does not respond."), advice));
    }
    if !overview.growth_refused.is_empty() {
        let what = format!("Writes that add data are refused: {}.", overview.growth_refused);
        all.push(urgent(what, "Make room on the disks. Reading and deleting work.").at_once());
    }
    if overview.requests_held > 0 && overview.held_ms.is_none_or(|ms| ms >= HELD_MS_MIN) {
        let what = format!("{} requests at node {name} wait for a leader.", overview.requests_held);
        all.push(
            urgent(
                what,
                "An election takes a moment. If this stays, a majority of some range's replicas does not answer.",
            )
            .about([format!("node {name} holds requests")]),
        );
    }
    all
}

fn of_placement(placement: &PlacementSummary, status: &ClusterStatus) -> Vec<Warning> {
    let shortage = placement.under_replication_warning().map(|what| {
        urgent(what + ".", sentence(&placement.describe_replica_repair()) + ".")
            .about(status.under_replication_problems())
    });
    let advice = "It repairs and balances nothing until `dstore cluster placement --resume`.";
    let crossings = Some(&placement.crossings).filter(|it| it.needs_warning()).map(|it| Warning {
        patience: CROSSINGS_LAST_AFTER,
        ..mild(it.summary(), it.advice()).about(["commands cross ranges".to_owned()])
    });
    shortage
        .into_iter()
        .chain(placement.paused.then(|| mild("The planner is paused.", advice)))
        .chain(crossings)
        .collect()
}

fn of_members(status: &ClusterStatus) -> Option<Warning> {
    let nodes = status.nodes.iter().filter(|node| node.state != "removed").count();
    // Not `part`: it leaves out a node until that votes in all ranges that every node holds.
    let voters = status.nodes.iter().filter(|node| node.overall_part == VOTER_ROLE_NAME).count();
    // The only range of keys has as many voters as the cluster, whatever the policy says.
    if let Some(placement) = status.placement.as_ref().filter(|it| it.ranges > 1 && it.copies < 3 && voters >= 3) {
        let what = format!(
            "A range stops when one of its nodes fails: the number of its copies is only {}.",
            placement.copies
        );
        return Some(mild(what, "Keep three copies: `dstore cluster placement --replicas 3`."));
    }
    let advice = "Let nodes join until there are three: `dstore start --join`.";
    match voters {
        1 | 2 if nodes >= 3 => Some(mild(
            format!("Only {voters} of {nodes} nodes vote, so one failure can stop the cluster."),
            "A node that joins votes once it has caught up. If none is catching up, see `dstore cluster placement`.",
        )),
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
