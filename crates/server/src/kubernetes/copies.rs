//! Whether the cluster can spare a node for a restart, judged from `/status` of all nodes.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

/// What matters here of a node's `/status`.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Status {
    node: String,
    incarnation: u64,
    leaving: bool,
    ranges: Vec<Replica>,
    members: Vec<Member>,
    placement: Option<Placement>,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Replica {
    range: u64,
    is_user: bool,
    is_in_use: bool,
    term: u64,
    leader: Option<String>,
    voters: Vec<String>,
    voters_behind: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Member {
    pub(super) node: String,
    pub(super) peer_address: String,
    pub(super) leaving: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Placement {
    copies: usize,
    ranges_leaderless: u64,
}

impl Status {
    /// Names this run of the node.
    pub(super) fn process(&self) -> String {
        format!("{}/{}", self.node, self.incarnation)
    }

    pub(super) fn members(&self) -> &[Member] {
        &self.members
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leaving
    }

    pub(super) fn knows_a_leader(&self) -> bool {
        self.ranges.iter().any(|replica| replica.leader.is_some())
    }

    pub(super) fn knows_system_leader(&self) -> bool {
        self.ranges.iter().any(|replica| !replica.is_user && replica.leader.is_some())
    }

    pub(super) fn leads_system_range(&self) -> bool {
        self.led().any(|replica| !replica.is_user)
    }

    fn led(&self) -> impl Iterator<Item = &Replica> {
        self.ranges.iter().filter(|replica| replica.leader.as_ref() == Some(&self.node))
    }
}

/// Why the node `own` must not stop yet. `all` are the nodes that have answered. The process `stopping` counts as stopped.
/// The cluster should have `members_min` nodes, and as many copies unless it has a policy.
pub(super) fn objection(own: &Status, all: &[Status], stopping: &str, members_min: usize) -> Option<String> {
    if let Some(member) = own.members.iter().find(|member| member.leaving) {
        return Some(format!("the node at {} is being removed", member.peer_address));
    } else if own.members.len() < members_min {
        return Some(format!("only {} of {members_min} nodes have joined", own.members.len()));
    } else if own.placement.as_ref().is_some_and(|placement| placement.ranges_leaderless > 0) {
        return Some("a range has no leader".to_owned());
    }
    let others = all.iter().filter(|status| status.node != own.node && status.process() != stopping);
    let live = Vec::from_iter(others.chain([own]));
    let replicas = live.iter().flat_map(|status| status.ranges.iter().map(move |it| ((&status.node, it.range), it)));
    let replicas = BTreeMap::from_iter(replicas);
    let copies = own.placement.as_ref().map_or(members_min, |placement| placement.copies);
    let mut led = BTreeSet::new();
    for leader in live.iter().flat_map(|status| status.led()) {
        let Replica { range, voters, .. } = leader;
        let follows = |voter: &String| {
            let replica = replicas.get(&(voter, *range)).filter(|_| !leader.voters_behind.contains(voter));
            replica.is_some_and(|replica| (replica.term, &replica.leader) == (leader.term, &leader.leader))
        };
        if let Some(voter) = voters.iter().find(|voter| **voter != own.node && !follows(voter)) {
            let member = own.members.iter().find(|member| member.node == *voter);
            return Some(format!("range {range} lacks its copy at {}", member.map_or(voter, |it| &it.peer_address)));
        } else if voters.len() < copies {
            return Some(format!("range {range} has {} of {copies} copies", voters.len()));
        }
        led.insert(*range);
    }
    let mut needed = own.ranges.iter().filter(|it| it.is_in_use || !it.is_user || it.voters.contains(&own.node));
    needed
        .find(|replica| !led.contains(&replica.range))
        .map(|it| format!("range {} has no leader that stays", it.range))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What keeps `a` from stopping, after a change to three healthy nodes that `b` leads.
    fn judge(stopping: &str, change: fn(&mut Vec<Status>)) -> String {
        let names = ["a", "b", "c"].map(str::to_owned);
        let members = names.clone().map(|node| Member { peer_address: format!("{node}:1"), node, leaving: false });
        let replica = Replica { leader: Some("b".to_owned()), voters: names.to_vec(), ..Replica::default() };
        let status = Status { incarnation: 2, ranges: vec![replica], members: members.to_vec(), ..Status::default() };
        let mut all = names.map(|node| Status { node, ..status.clone() }).to_vec();
        change(&mut all);
        objection(&all[0], &all, stopping, 3).unwrap_or_default()
    }

    #[test]
    fn a_node_stops_only_while_all_other_copies_follow_their_leader() {
        let lacks_c = "range 0 lacks its copy at c:1";
        assert_eq!(judge("", |_| {}), "");
        assert_eq!(judge("", |all| all.truncate(2)), lacks_c);
        assert_eq!(judge("", |all| all[2].ranges[0].leader = None), lacks_c);
        assert_eq!(judge("", |all| all[2].node = "new".to_owned()), lacks_c);
        assert_eq!(judge("", |all| all[1].ranges[0].voters_behind.push("c".to_owned())), lacks_c);
        assert_eq!(judge("", |all| all[1].ranges[0].voters_behind.push("a".to_owned())), "");
    }

    #[test]
    fn a_process_that_may_stop_counts_as_stopped_until_its_next_start() {
        assert_eq!(judge("c/2", |_| {}), "range 0 lacks its copy at c:1");
        assert_eq!(judge("b/2", |_| {}), "range 0 has no leader that stays");
        assert_eq!(judge("c/1", |_| {}), "");
        assert_eq!(judge("a/2", |_| {}), "", "the answer to its own write was lost");
    }

    #[test]
    fn no_node_stops_at_any_stage_of_a_replacement() {
        assert_eq!(judge("", |all| all[0].members[2].leaving = true), "the node at c:1 is being removed");
        assert_eq!(judge("", |all| all[0].members.truncate(2)), "only 2 of 3 nodes have joined");
        assert_eq!(judge("", |all| all[1].ranges[0].voters.truncate(2)), "range 0 has 2 of 3 copies");
    }

    #[test]
    fn the_status_of_a_node_is_understood() {
        let status: Status = serde_json::from_value(serde_json::json!(dstore_console::sample())).unwrap();
        assert!(status.knows_a_leader() && !status.leads_system_range());
    }
}
