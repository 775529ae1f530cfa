//! [`RecoveryAdvice`]: leads an operator from ranges without a quorum to their surviving copies, and to the command that uses them.

use std::fmt::Write as _;

use dstore_config::shell;
use dstore_node::{METADATA_RANGE, SYSTEM_RANGE};
use dstore_storage::date::time;
use serde::Serialize;

use super::{ClusterStatus, NodeStatus, level_20};
use crate::info::NodeInfo;

/// The second site's lag is rounded down to seconds, was sampled up to a second earlier, and may be two seconds old.
const LAG_ERROR_S_MAX: u64 = 4;

/// What is left of the ranges without a quorum, if the nodes that do not answer are lost.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RecoveryAdvice {
    /// The ids of the nodes that do not answer.
    pub silent_nodes: Vec<String>,
    /// The addresses of the nodes that answer, and have a copy of a range without a quorum.
    pub survivors: Vec<String>,
    /// The addresses of the nodes that do not vote, because their data directory is a copy that not all nodes have vouched for.
    pub copied_nodes: Vec<String>,
    /// The ranges of which no node that answers has a copy.
    pub ranges_without_copy: Vec<u64>,
    /// The number of the second site's nodes that are down.
    pub far_nodes_down: u64,
    /// The second site has every write that was acknowledged before this date, in milliseconds since the Unix epoch. None if unknown.
    pub complete_before_ms: Option<u64>,
    /// The command that previews the recovery, and asks before it changes anything.
    pub command: String,
    /// The address of the node on whose machine the command finds the secret's file. None if no node has named its file.
    pub run_at: Option<String>,
}

impl ClusterStatus {
    /// Formats the list of ranges without a quorum, with advice on recovery. Empty if all ranges have a quorum.
    pub(super) fn outage_text(&self) -> String {
        if self.down.is_empty() {
            return String::new();
        }
        let name = |range: &u64| match *range {
            id if id == SYSTEM_RANGE.0 => format!("{id} (the lists of nodes and ranges)"),
            id if id == METADATA_RANGE.0 => format!("{id} (users, scripts and settings)"),
            id => id.to_string(),
        };
        let ranges = Vec::from_iter(self.down.iter().map(name)).join(", ");
        let advice = self.recovery.as_ref().map(RecoveryAdvice::format_report).unwrap_or_default();
        format!("\nranges without a quorum: {ranges}\n{advice}")
    }
}

impl RecoveryAdvice {
    /// None unless some range has no quorum, and some node does not answer.
    pub(super) fn of(status: &ClusterStatus, now_ms: u64) -> Option<RecoveryAdvice> {
        let (answering, silent): (Vec<_>, Vec<_>) = status.nodes.iter().partition(|node| node.info.is_some());
        if status.down.is_empty() || silent.is_empty() {
            return None;
        }
        let holds = |node: &NodeStatus, range: u64| node.info.as_ref().is_some_and(|info| has_copy(info, range));
        let survivors = answering.iter().filter(|node| status.down.iter().any(|range| holds(node, *range)));
        let without_copy = status.down.iter().filter(|range| !answering.iter().any(|node| holds(node, **range)));
        // The lag is that of the best far copy, which may be on any far node.
        let site = status.placement.as_ref().and_then(|it| it.second_site.as_ref());
        let lag_s = site
            .filter(|site| site.nodes > 0 && site.nodes_down == 0 && !site.lag_is_lower_bound)
            .and_then(|site| site.lag_seconds);

        // Without a quorum no node can check a user's rights, so the command needs the secret, and the port for peers.
        let secret_file = |node: &NodeStatus| node.info.as_ref().and_then(|info| info.cluster_secret_file.clone());
        let director = answering.iter().min_by_key(|node| (secret_file(node).is_none(), &node.address))?;
        let address = if director.peer_address.is_empty() { &director.address } else { &director.peer_address };
        let silent_nodes = Vec::from_iter(silent.iter().map(|node| node.node.clone()));
        let command = format!(
            "dstore cluster recover {} --connect {} --cluster-secret-file {}",
            Vec::from_iter(silent_nodes.iter().map(shell::quote)).join(" "),
            shell::quote(address),
            shell::quote(secret_file(director).as_deref().unwrap_or("FILE")),
        );
        let mut survivors = Vec::from_iter(survivors.map(|node| node.address.clone()));
        survivors.sort();
        let copied = answering.iter().filter(|node| node.info.as_ref().is_some_and(|info| info.is_unconfirmed_copy));
        Some(RecoveryAdvice {
            silent_nodes,
            survivors,
            copied_nodes: copied.map(|node| node.address.clone()).collect(),
            ranges_without_copy: without_copy.copied().collect(),
            far_nodes_down: site.map_or(0, |site| site.nodes_down),
            complete_before_ms: lag_s
                .map(|lag_s| now_ms.saturating_sub(lag_s.saturating_add(LAG_ERROR_S_MAX).saturating_mul(1000))),
            command,
            run_at: secret_file(director).map(|_| director.address.clone()),
        })
    }

    /// Some lines for `dstore cluster status`.
    pub(super) fn format_report(&self) -> String {
        let mut text = String::new();
        // Writing to a String cannot fail.
        if !self.survivors.is_empty() {
            let _ = writeln!(text, "copies of them survive on {}", self.survivors.join(", "));
        }
        if !self.ranges_without_copy.is_empty() {
            let ids = Vec::from_iter(self.ranges_without_copy.iter().map(u64::to_string)).join(", ");
            let _ = writeln!(text, "ranges with no copy on a node that answers: {ids}");
        }
        if self.far_nodes_down > 0 {
            text += "start all nodes of the second site before a recovery, if you can: each may have the only far copy of a range\n";
        }
        if let Some(ms) = self.complete_before_ms {
            let _ =
                writeln!(text, "the second site has all writes from before {} UTC; it may lack later ones", time(ms));
        }
        text += "if you can bring the other nodes back, nothing is lost; if they are only cut off from here, they may still serve\n";
        if !self.copied_nodes.is_empty() {
            let _ = writeln!(
                text,
                "the data directory of {} is a copy, so it does not vote without them; if that copy was made after the node had last \
                 stopped, delete the file COPIED in it: that may give a quorum, and loses nothing",
                self.copied_nodes.join(", ")
            );
        }
        text + "if they are lost for good, " + &self.format_command()
    }

    /// The command, with where to run it and what it does.
    pub fn format_command(&self) -> String {
        let how = match &self.run_at {
            Some(address) => format!("run this on the machine of {address}"),
            None => "run this with the file of the cluster's secret as FILE".to_owned(),
        };
        format!("{how}; it shows what would be lost, and asks first:\n  {}\n", self.command)
    }
}

/// Whether a node has data of a range. INFO does not list the system range, which every node has.
fn has_copy(info: &NodeInfo, range: u64) -> bool {
    match info.ranges.iter().find(|replica| replica.range == range) {
        Some(replica) => replica.applied > 0,
        None if range == SYSTEM_RANGE.0 => true,
        None => level_20::has_unlisted_copy(info, range),
    }
}
