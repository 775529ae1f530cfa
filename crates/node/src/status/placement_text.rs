//! `INFO placement`: a [`PlacementOverview`] as text, and back. It names no key, because INFO needs no right to read any.

use std::collections::BTreeMap;

use dstore_wire::overview::{PlacedNode, PlacedRange, PlacementOverview, Share, SiteLag};
use dstore_wire::placement::{Assignment, Policy, Reason};
use dstore_wire::traffic::Traffic;

/// The name of a reason for operators.
pub fn reason_name(reason: Reason) -> &'static str {
    match reason {
        Reason::Copies => "copies",
        Reason::Repair => "repair",
        Reason::Drain => "drain",
        Reason::Place => "place",
        Reason::Balance => "balance",
        Reason::Load => "load",
        Reason::Size => "size",
        Reason::Merge => "merge",
        Reason::Operator => "operator",
    }
}

/// The ids of nodes as one field of a line.
pub(super) fn node_list(nodes: &[u64]) -> String {
    Vec::from_iter(nodes.iter().map(|node| format!("{node:016x}"))).join("+")
}

pub(super) fn lines(placement: &PlacementOverview) -> Vec<String> {
    let mut lines = vec![
        format!("placement_paused:{}", u8::from(placement.policy.is_paused)),
        format!("placement_repair_after_ms:{}", placement.policy.repair_after_ms),
        format!("placement_far_place:{}", placement.policy.far_place),
        format!("placement_preparing_switch:{}", u8::from(placement.policy.is_preparing_switch)),
        format!("placement_replicas:{}", placement.policy.replicas),
        format!("placement_copies:{}", placement.copies),
        format!("placement_system_index:{}", placement.system_index),
        format!("placement_commands_per_second:{}", placement.traffic.commands),
        format!("placement_crossing_per_second:{}", placement.traffic.crossing),
    ];
    if let Some(SiteLag { seconds, is_lower_bound }) = placement.far_lag {
        lines.push(format!("placement_far_lag_seconds:{seconds}"));
        lines.push(format!("placement_far_lag_is_lower_bound:{}", u8::from(is_lower_bound)));
    }
    for (at, PlacedNode { node, place, bytes, share_bytes, silent_ms }) in placement.nodes.iter().enumerate() {
        let (place, silent) = (place.join("+"), silent_ms.map(|ms| format!(",silent_ms={ms}")).unwrap_or_default());
        lines.push(format!(
            "placement_node{at}:id={node:016x},place={place},bytes={bytes},share_bytes={share_bytes}{silent}"
        ));
    }
    for (at, placed) in placement.ranges.iter().enumerate() {
        let PlacedRange { range, share, leader, voters, learners, reads, writes, state, .. } = placed;
        let (voters, learners, bytes) = (node_list(voters), node_list(learners), share.bytes.unwrap_or(0));
        let leader = if *leader == 0 { String::new() } else { node_list(&[*leader]) };
        let pinned = placed.assignment.as_ref().filter(|it| it.reason() == Reason::Operator);
        let to = placed.destination().or(pinned).map_or_else(String::new, |to| {
            let (voters, learners) = (node_list(&to.voters), node_list(&to.learners));
            format!(",to_voters={voters},to_learners={learners},reason={}", reason_name(to.reason()))
        });
        lines.push(format!(
            "placement_range{at}:id={range},state={state},leader={leader},voters={voters},learners={learners},\
             bytes={bytes},reads={reads},writes={writes}{to}"
        ));
    }
    lines
}

/// Reads what the text of INFO tells of placement; all else has its default. None if the section is missing or malformed.
pub fn parse_placement(info: &str) -> Option<PlacementOverview> {
    let all = Fields(info.lines().filter_map(|line| line.strip_prefix("placement_")?.split_once(':')).collect());
    let (is_paused, repair_after_ms) = (all.number("paused")? == 1, all.number("repair_after_ms")?);
    let far_place = all.text("far_place").unwrap_or_default().to_owned();
    let is_preparing_switch = all.number("preparing_switch") == Some(1);
    let is_lower_bound = all.number("far_lag_is_lower_bound") == Some(1);
    let replicas = all.number("replicas").and_then(|count| count.try_into().ok()).unwrap_or(Policy::default().replicas);
    Some(PlacementOverview {
        policy: Policy { replicas, is_paused, repair_after_ms, far_place, is_preparing_switch, ..Policy::default() },
        far_lag: all.number("far_lag_seconds").map(|seconds| SiteLag { seconds, is_lower_bound }),
        nodes: all.rows("node", parse_node)?,
        ranges: all.rows("range", parse_range)?,
        copies: all.number("copies")?,
        system_index: all.number("system_index")?,
        traffic: Traffic {
            commands: all.number("commands_per_second").unwrap_or(0),
            crossing: all.number("crossing_per_second").unwrap_or(0),
            ..Traffic::default()
        },
    })
}

fn parse_node(row: &Fields<'_>) -> Option<PlacedNode> {
    Some(PlacedNode {
        node: *row.nodes("id")?.first()?,
        place: row.text("place")?.split_terminator('+').map(str::to_owned).collect(),
        bytes: row.number("bytes")?,
        share_bytes: row.number("share_bytes")?,
        silent_ms: row.number("silent_ms"),
    })
}

fn parse_range(row: &Fields<'_>) -> Option<PlacedRange> {
    let mut reasons = (0..).map_while(|number| Reason::try_from(number).ok());
    let reason = reasons.find(|reason| row.text("reason") == Some(reason_name(*reason))).unwrap_or_default().into();
    let to = row.nodes("to_voters").zip(row.nodes("to_learners"));
    Some(PlacedRange {
        range: row.number("id")?,
        share: Share { bytes: row.number("bytes"), ..Share::default() },
        leader: row.nodes("leader")?.first().copied().unwrap_or(0),
        voters: row.nodes("voters")?,
        learners: row.nodes("learners")?,
        assignment: to.map(|(voters, learners)| Assignment { voters, learners, reason, ..Assignment::default() }),
        reads: row.number("reads")?,
        writes: row.number("writes")?,
        state: row.text("state")?.to_owned(),
    })
}

/// The lines of the section, or the fields of a line.
struct Fields<'a>(BTreeMap<&'a str, &'a str>);

impl Fields<'_> {
    fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).copied()
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.text(name)?.parse().ok()
    }

    fn nodes(&self, name: &str) -> Option<Vec<u64>> {
        self.text(name)?.split_terminator('+').map(|id| u64::from_str_radix(id, 16).ok()).collect()
    }

    fn rows<T>(&self, name: &str, parse: fn(&Fields<'_>) -> Option<T>) -> Option<Vec<T>> {
        let lines = (0..).map_while(|at| self.text(&format!("{name}{at}")));
        lines.map(|line| parse(&Fields(line.split(',').filter_map(|field| field.split_once('=')).collect()))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_read_as_it_was_written() {
        let place = vec!["zone=a".to_owned(), "host=m1".to_owned()];
        let node = PlacedNode { node: 0xab, place, bytes: 5, share_bytes: 6, silent_ms: Some(7) };
        let bare = PlacedRange { share: Share { bytes: Some(9), ..Share::default() }, ..PlacedRange::default() };
        let to = Assignment { voters: vec![1, 0xab], reason: Reason::Operator.into(), ..Assignment::default() };
        let moving =
            PlacedRange { range: 4, leader: 1, voters: vec![1, 2], assignment: Some(to), reads: 3, ..bare.clone() };
        let pinned = PlacedRange { voters: vec![1, 0xab], ..moving.clone() };
        let (nodes, ranges) = (vec![node, PlacedNode::default()], vec![moving, pinned, bare]);
        let traffic = Traffic { commands: 10, crossing: 4, ..Traffic::default() };
        let policy = Policy { replicas: 5, far_place: "site=b".into(), is_preparing_switch: true, ..Policy::default() };
        let placement = PlacementOverview {
            policy,
            nodes,
            ranges,
            copies: 2,
            system_index: 8,
            traffic,
            far_lag: Some(SiteLag { seconds: 11, is_lower_bound: true }),
        };
        assert_eq!(parse_placement(&lines(&placement).join("\r\n")), Some(placement));
        assert_eq!(parse_placement("# Placement\r\n"), None);
    }
}
