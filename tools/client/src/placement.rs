//! [`PlacementSummary`] summarizes where a cluster's replicas are: the load of each node, moving ranges and under-replicated
//! ranges.
//!
//! `dstore cluster status`, the web console and the metrics all use this summary, so they count in the same way.

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_config::identity::node_text;
use dstore_config::terminal::aligned;
use dstore_node::{PlacedNode, PlacedRange, PlacementOverview, Reason, reason_name};
use dstore_rpc::NodeId;
use indicatif::{HumanBytes, HumanCount, HumanDuration};
use serde::Serialize;

use crate::crossings::CrossRangeTraffic;
use crate::second_site::SecondSite;

/// Maximum number of ranges that the text output lists.
const LISTED_RANGES_MAX: usize = 12;

/// A summary of replica placement: the load of each node, and the ranges that are moving, under-replicated or
/// leaderless.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct PlacementSummary {
    /// Whether the placement planner, which splits, rebalances and repairs ranges, is paused.
    pub paused: bool,
    /// The number of voters that each range should have, given how many nodes the cluster has now.
    pub copies: u64,
    /// The configured replication factor. It exceeds `copies` if the cluster has too few nodes.
    pub replicas: u64,
    /// The number of ranges with user data; 0 in an unsplit cluster at feature level 20.
    pub ranges: u64,
    /// The number of ranges whose replicas are not yet on their assigned nodes.
    pub ranges_moving: u64,
    /// The number of under-replicated ranges: they have too few voters on live nodes.
    pub ranges_short: u64,
    /// The number of ranges without a known leader.
    pub ranges_leaderless: u64,
    /// The load of each node, ordered by node id.
    pub nodes: Vec<NodeLoad>,
    /// The ranges that are moving, under-replicated or leaderless, ordered by their number of live voters.
    pub notable: Vec<RangeHealth>,
    /// The ids of ranges that are not moving, and whose voters could be spread better over top-level failure domains,
    /// such as zones.
    pub crowded: Vec<u64>,
    /// Statistics of cross-range commands.
    pub crossings: CrossRangeTraffic,
    /// The state of the second site; none if the cluster has none.
    pub second_site: Option<SecondSite>,
}

/// The replicas, leaders, data size and traffic of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct NodeLoad {
    /// The node's id.
    pub node: String,
    /// The node's location labels, such as `zone=a`.
    pub place: Vec<String>,
    /// The total size of the node's replicas once all pending moves have finished.
    pub bytes: u64,
    /// The size that the node would hold in a perfectly balanced cluster; 0 if the node is dead or being removed.
    pub share_bytes: u64,
    /// The number of replicas on the node.
    pub replicas: u64,
    /// The number of ranges that the node leads.
    pub leaders: u64,
    /// The rate of reads and writes in the ranges that the node leads.
    pub commands_per_second: u64,
    /// The time until an unreachable node is declared dead and its replicas are replaced. None while the node is up.
    pub repair_in_ms: Option<u64>,
}

/// A range that is moving, under-replicated or leaderless.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct RangeHealth {
    /// The range's id.
    pub range: u64,
    /// The size of the range's data.
    pub bytes: u64,
    /// The number of the range's voters that are on live nodes.
    pub live_copies: u64,
    /// The number of the range's replicas without a vote on live nodes of the second site.
    pub live_far_copies: u64,
    /// Whether the range has a known leader.
    pub has_leader: bool,
    /// Why the range is being moved; none if it is not moving.
    pub reason: Option<&'static str>,
    /// The nodes that lose their replica of this range, or their vote in it, when the range moves.
    pub from: Vec<String>,
    /// The nodes that gain a replica of this range, or a vote in it, when the range moves.
    pub to: Vec<String>,
    /// Whether `bytes` is known. A node learns the size of another node's range from its leader.
    #[serde(skip)]
    is_size_known: bool,
    /// Whether an operator's manual move has left the range with too few voters.
    #[serde(skip)]
    is_manually_under_replicated: bool,
    /// Whether none of the range's voters is a known node of the cluster.
    #[serde(skip)]
    lacks_nodes: bool,
    /// Whether at least half of the range's voters are down, which prevents membership changes.
    #[serde(skip)]
    lacks_majority: bool,
}

impl PlacementSummary {
    /// Summarizes the placement overview that a node has reported.
    pub fn from_overview(overview: &PlacementOverview) -> PlacementSummary {
        let node_load = |node: &PlacedNode| NodeLoad {
            node: node_text(NodeId(node.node)),
            place: node.place.clone(),
            bytes: node.bytes,
            share_bytes: node.share_bytes,
            repair_in_ms: node.silent_ms.map(|ms| overview.policy.repair_after_ms.saturating_sub(ms)),
            ..NodeLoad::default()
        };
        let mut nodes: BTreeMap<u64, NodeLoad> =
            overview.nodes.iter().map(|node| (node.node, node_load(node))).collect();
        for range in &overview.ranges {
            for member in range.members() {
                nodes.entry(member).and_modify(|node| node.replicas += 1);
            }
            if let Some(leader) = nodes.get_mut(&range.leader) {
                leader.leaders += 1;
                leader.commands_per_second =
                    leader.commands_per_second.saturating_add(range.reads).saturating_add(range.writes);
            }
        }
        let mut notable =
            Vec::from_iter(overview.ranges.iter().map(|range| RangeHealth::from_placed_range(range, &nodes, overview)));
        notable.retain(|range| range.reason.is_some() || range.live_copies < overview.copies || !range.has_leader);
        notable.sort_by_key(|range| (range.live_copies, range.reason.is_none()));
        PlacementSummary {
            paused: overview.policy.is_paused,
            copies: overview.copies,
            replicas: overview.policy.replicas.into(),
            ranges: overview.ranges.len() as u64,
            ranges_moving: notable.iter().filter(|range| range.reason.is_some()).count() as u64,
            ranges_short: notable.iter().filter(|range| range.live_copies < overview.copies).count() as u64,
            ranges_leaderless: notable.iter().filter(|range| !range.has_leader).count() as u64,
            nodes: nodes.into_values().collect(),
            notable,
            crowded: overview
                .ranges
                .iter()
                .filter(|it| can_improve_zone_spread(it, overview))
                .map(|it| it.range)
                .collect(),
            crossings: CrossRangeTraffic::from_traffic(&overview.traffic),
            second_site: SecondSite::from_overview(overview),
        }
    }

    /// The load of the node with this id.
    pub fn node(&self, id: &str) -> Option<&NodeLoad> {
        self.nodes.iter().find(|node| node.node == id)
    }

    /// A message that counts the under-replicated ranges; none if there are no such ranges.
    pub fn under_replication_warning(&self) -> Option<String> {
        let PlacementSummary { ranges, ranges_short, copies, .. } = *self;
        let have = if ranges_short == 1 { "has" } else { "have" };
        // The copies at a second site do not count here, so the text must not deny them.
        let kind = if self.second_site.is_some() { "live voting" } else { "live" };
        let few = if copies == 1 { format!("no {kind} copy") } else { format!("fewer than {copies} {kind} copies") };
        (ranges_short > 0).then(|| format!("{ranges_short} of {ranges} ranges {have} {few}"))
    }

    /// A note for the operator if the cluster has fewer nodes than its replication factor.
    pub(crate) fn too_few_nodes_note(&self) -> Option<String> {
        let PlacementSummary { copies, replicas, .. } = *self;
        (copies < replicas)
            .then(|| format!("\nnote: the data has only {copies} of {replicas} voting copies: let a node join\n"))
    }

    /// Describes the repair of under-replicated ranges: whether it is running, when it begins, or what blocks it.
    pub fn describe_replica_repair(&self) -> String {
        let down = self.nodes.iter().filter(|node| node.replicas > 0).filter_map(|node| node.repair_in_ms);
        let up = self.nodes.iter().filter(|node| node.repair_in_ms.is_none()).count() as u64;
        let short = || self.notable.iter().filter(|range| range.live_copies < self.copies);
        if let Some(range) = short().find(|range| range.lacks_nodes) {
            return format!("the nodes of range {} have not joined, or are unknown", range.range);
        }
        if short().all(|range| range.lacks_majority || !range.has_leader) {
            return "repair needs a majority of a range's copies".to_owned();
        }
        let repair = match down.min() {
            _ if short().any(|range| range.reason.is_some() && !range.lacks_majority) => {
                "copies are being made".to_owned()
            }
            _ if self.paused => "the planner is paused, and makes no copies".to_owned(),
            Some(ms @ 1..) if up >= self.copies => {
                format!("repair begins in {}", HumanDuration(Duration::from_millis(ms)))
            }
            _ if up >= self.copies && short().any(|range| range.is_manually_under_replicated) => {
                "a range that was moved by hand keeps its nodes for ten minutes".to_owned()
            }
            _ => "repair needs another node with room".to_owned(),
        };
        match short().filter(|range| range.lacks_majority).count() {
            0 => repair,
            lost => format!(
                "{lost} of them cannot be repaired until a majority of their copies is back; for the others, {repair}"
            ),
        }
    }

    /// Formats the node and range tables for the terminal. A cluster whose only range is at rest shows just its location labels, if any.
    pub fn format_tables(&self) -> String {
        let is_plain = match self.ranges {
            0 => true,
            1 => self.notable.is_empty() && self.crowded.is_empty() && !self.paused,
            _ => false,
        };
        if is_plain && self.nodes.iter().all(|node| node.place.is_empty()) {
            return String::new();
        }
        let head = ["node", "place", "replicas", "leads", "commands/s", "size", "of its share"].map(str::to_owned);
        let rows = Vec::from_iter([head].into_iter().chain(self.nodes.iter().map(NodeLoad::table_row)));
        if is_plain {
            return format!("\n{}", aligned(&Vec::from_iter(rows.into_iter().map(|[node, place, ..]| [node, place]))));
        }
        let paused = if self.paused { "; the planner is paused" } else { "" };
        let mut text =
            format!("\n{}\nranges: {}, moving: {}{paused}\n", aligned(&rows), self.ranges, self.ranges_moving);
        text.extend(
            self.under_replication_warning()
                .map(|shortage| format!("{shortage}; {}\n", self.describe_replica_repair())),
        );
        if !self.crowded.is_empty() {
            let ids = Vec::from_iter(self.crowded.iter().take(LISTED_RANGES_MAX).map(u64::to_string)).join(", ");
            let more = if self.crowded.len() > LISTED_RANGES_MAX { ", ..." } else { "" };
            text += &format!("ranges whose voters share a place although there is a choice: {ids}{more}\n");
        }
        if !self.notable.is_empty() {
            let head = ["range", "size", "live copies", "moves from", "to", "reason"].map(str::to_owned);
            let rows = self.notable.iter().take(LISTED_RANGES_MAX).map(RangeHealth::table_row);
            text += &format!("\n{}", aligned(&Vec::from_iter([head].into_iter().chain(rows))));
        }
        if self.notable.len() > LISTED_RANGES_MAX {
            text += &format!("and {} more: see --json\n", self.notable.len() - LISTED_RANGES_MAX);
        }
        text + &self.crossings.format_report()
    }
}

impl NodeLoad {
    fn table_row(&self) -> [String; 7] {
        let percent = self.bytes.saturating_mul(100).checked_div(self.share_bytes);
        // Without a leader of the system range, nobody computes the sizes and shares of nodes.
        let is_size_known = self.bytes > 0 || self.share_bytes > 0 || self.replicas == 0;
        [
            self.node.clone(),
            if self.place.is_empty() { "-".to_owned() } else { self.place.join(",") },
            self.replicas.to_string(),
            self.leaders.to_string(),
            HumanCount(self.commands_per_second).to_string(),
            format_size(is_size_known.then_some(self.bytes)),
            percent.map_or("-".to_owned(), |percent| format!("{percent} %")),
        ]
    }
}

impl RangeHealth {
    fn from_placed_range(
        range: &PlacedRange,
        nodes: &BTreeMap<u64, NodeLoad>,
        overview: &PlacementOverview,
    ) -> RangeHealth {
        let is_live = |voter: &&u64| nodes.get(voter).is_some_and(|node| node.repair_in_ms.is_none());
        let is_far = |learner: &&u64| nodes.get(learner).is_some_and(|node| overview.policy.is_far(&node.place));
        let (mut from, mut to) = (Vec::new(), Vec::new());
        if let Some(wanted) = range.destination() {
            from.extend(range.voters.iter().filter(|node| !wanted.voters.contains(node)));
            from.extend(range.learners.iter().filter(|node| !wanted.has(dstore_rpc::NodeId(**node))));
            to.extend(wanted.voters.iter().filter(|node| !range.voters.contains(node)));
            to.extend(wanted.learners.iter().filter(|node| !range.members().contains(node)));
        }
        let names = |nodes: Vec<u64>| nodes.into_iter().map(NodeId).map(node_text).collect();
        let live_copies = range.voters.iter().filter(is_live).count() as u64;
        RangeHealth {
            range: range.range,
            bytes: range.share.bytes.unwrap_or(0),
            live_copies,
            live_far_copies: range.learners.iter().filter(is_live).filter(is_far).count() as u64,
            has_leader: range.leader != 0,
            reason: range.destination().map(|wanted| reason_name(wanted.reason())),
            from: names(from),
            to: names(to),
            is_size_known: range.share.bytes.is_some(),
            is_manually_under_replicated: (range.voters.len() as u64) < overview.copies
                && range.assignment.as_ref().is_some_and(|it| it.reason() == Reason::Operator),
            lacks_nodes: !range.voters.iter().any(|voter| nodes.contains_key(voter)),
            lacks_majority: 2 * live_copies <= range.voters.len() as u64,
        }
    }

    fn table_row(&self) -> [String; 6] {
        let copies = match self.live_far_copies {
            0 => self.live_copies.to_string(),
            far => format!("{} voting, {far} far", self.live_copies),
        };
        [
            self.range.to_string(),
            format_size(self.is_size_known.then_some(self.bytes)),
            format!("{copies}{}", if self.has_leader { "" } else { ", no leader" }),
            abbreviate_node_ids(&self.from),
            abbreviate_node_ids(&self.to),
            self.reason.unwrap_or("-").to_owned(),
        ]
    }
}

/// An unknown size is a dash, because "0 B" would look like lost data.
fn format_size(bytes: Option<u64>) -> String {
    bytes.map_or("-".to_owned(), |bytes| HumanBytes(bytes).to_string())
}

/// Whether moving one voter would spread a range better over top-level failure domains, such as zones. False while the
/// range is moving.
fn can_improve_zone_spread(range: &PlacedRange, overview: &PlacementOverview) -> bool {
    let labelled = overview.nodes.iter().filter(|node| !node.place.is_empty());
    let (voters, others): (Vec<_>, Vec<_>) = labelled.partition(|node| range.voters.contains(&node.node));
    let beside = |node: &PlacedNode| voters.iter().filter(|voter| voter.place.first() == node.place.first()).count();
    let most = voters.iter().copied().map(beside).max().unwrap_or(0);
    let may_vote =
        |node: &PlacedNode| node.silent_ms.is_none() && node.share_bytes > 0 && !overview.policy.is_far(&node.place);
    range.destination().is_none() && others.iter().any(|node| may_vote(node) && beside(node) + 1 < most)
}

/// Formats node ids for a table cell: the first four digits of each, separated by commas.
pub fn abbreviate_node_ids(nodes: &[String]) -> String {
    let names = Vec::from_iter(nodes.iter().map(|node| node.get(..4).unwrap_or(node)));
    if names.is_empty() { "-".to_owned() } else { names.join(",") }
}

#[cfg(test)]
mod tests {
    use dstore_node::Assignment;

    use super::*;

    #[test]
    fn a_move_by_hand_may_leave_a_range_crowded_or_short() {
        let node = |(node, zone)| PlacedNode {
            node,
            place: vec![format!("zone={zone}")],
            share_bytes: 1,
            ..PlacedNode::default()
        };
        let voters = vec![1, 2, 3];
        let assignment =
            Some(Assignment { voters: voters.clone(), reason: Reason::Operator.into(), ..Assignment::default() });
        let ranges = vec![PlacedRange { range: 7, leader: 1, voters, assignment, ..PlacedRange::default() }];
        let nodes = (1..).zip("aabc".chars()).map(node).collect();
        let mut overview = PlacementOverview { nodes, ranges, copies: 4, ..PlacementOverview::default() };
        let text = PlacementSummary::from_overview(&overview).format_tables();
        assert!(text.contains("moved by hand") && text.contains("there is a choice: 7\n"), "{text}");
        overview.policy.far_place = "zone=c".to_owned();
        assert!(PlacementSummary::from_overview(&overview).crowded.is_empty());
    }

    #[test]
    fn an_only_range_gets_tables_once_it_lacks_a_copy() {
        let nodes = (1..=3).map(|node| PlacedNode { node, ..PlacedNode::default() }).collect();
        let ranges = vec![PlacedRange { range: 1, leader: 1, voters: vec![1, 2, 3], ..PlacedRange::default() }];
        let mut overview = PlacementOverview { nodes, ranges, copies: 3, ..PlacementOverview::default() };
        assert_eq!(PlacementSummary::from_overview(&overview).format_tables(), "");
        overview.nodes[2].silent_ms = Some(0);
        let text = PlacementSummary::from_overview(&overview).format_tables();
        assert!(text.contains("1 of 1 ranges has fewer than 3 live copies"), "{text}");
    }

    #[test]
    fn no_repair_is_promised_for_a_range_without_a_majority() {
        let node = |node: u64| PlacedNode { node, silent_ms: (node > 3).then_some(0), ..PlacedNode::default() };
        let range =
            |range, voters: [u64; 3]| PlacedRange { range, leader: 1, voters: voters.into(), ..PlacedRange::default() };
        let (nodes, ranges) = ((1..=5).map(node).collect(), vec![range(1, [1, 4, 5])]);
        let mut overview = PlacementOverview { nodes, ranges, copies: 3, ..PlacementOverview::default() };
        assert_eq!(
            PlacementSummary::from_overview(&overview).describe_replica_repair(),
            "repair needs a majority of a range's copies"
        );
        overview.ranges.push(range(3, [1, 2, 4]));
        let expected = "1 of them cannot be repaired until a majority of their copies is back; for the others, repair begins in 5 minutes";
        assert_eq!(PlacementSummary::from_overview(&overview).describe_replica_repair(), expected);
    }

    #[test]
    fn the_copies_of_a_silent_node_are_missing_until_they_have_moved() {
        let ids = |nodes: [u64; 3]| nodes.map(|node| node << 48).to_vec();
        let node =
            |id: u64| PlacedNode { node: id << 48, silent_ms: (id == 3).then_some(270_000), ..PlacedNode::default() };
        let range =
            |range, voters| PlacedRange { range, leader: 1 << 48, voters: ids(voters), ..PlacedRange::default() };
        let (nodes, ranges) = ((1..=4).map(node).collect(), vec![range(1, [1, 2, 3]), range(3, [1, 2, 4])]);
        let mut overview = PlacementOverview { nodes, ranges, copies: 3, ..PlacementOverview::default() };
        let text = PlacementSummary::from_overview(&overview).format_tables();
        assert!(text.contains("1 of 2 ranges has fewer than 3 live copies; repair begins in 30 seconds"), "{text}");
        overview.ranges[0].assignment =
            Some(Assignment { voters: ids([1, 2, 4]), reason: Reason::Repair.into(), ..Assignment::default() });
        overview.ranges[0].learners = vec![4 << 48];
        assert_eq!(
            PlacementSummary::from_overview(&overview).notable[0].table_row(),
            ["1", "-", "2", "0003", "0004", "repair"]
        );
        overview.ranges[0].share.bytes = Some(0);
        let placement = PlacementSummary::from_overview(&overview);
        assert_eq!([&placement.notable[0].table_row()[1], &placement.nodes[0].table_row()[5]], ["0 B", "-"]);
        overview.ranges[0] = range(1, [1, 2, 4]);
        let placement = PlacementSummary::from_overview(&overview);
        assert_eq!(
            (placement.under_replication_warning(), placement.notable.len(), placement.nodes[0].leaders),
            (None, 0, 2)
        );
    }
}
