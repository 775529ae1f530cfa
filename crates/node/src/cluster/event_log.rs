//! Log lines about the cluster: who leads, whether a quorum answers, who is a member. Every node that sees an event
//! logs one line, with addresses. (The driver logs lost and restored connections: it knows the reason.)

use std::collections::{BTreeMap, BTreeSet};

use dstore_raft::{Configuration, NodeId, Time};
use dstore_storage::{RangeId, Term};
use dstore_wire::Now;

use super::membership::{Membership, Registry};
use crate::cluster::store::Store;

/// A missing leader is logged only after this many election timeouts: a repeated election is normal.
const GRACE_ELECTIONS: u32 = 3;

/// What was logged last, so that nothing is logged twice.
#[derive(Debug, Default)]
pub(super) struct EventLog {
    /// The leader of each range and its term.
    leaders: BTreeMap<RangeId, (NodeId, Term)>,
    /// Ranges without a known leader, and since when.
    leaderless: BTreeMap<RangeId, Time>,
    /// Whether the loss of a quorum was logged.
    quorum_lost: bool,
}

impl EventLog {
    /// The ranges without a leader, once the loss of a quorum was logged.
    pub(super) fn ranges_without_quorum(&self) -> Vec<RangeId> {
        self.leaderless.keys().copied().filter(|_| self.quorum_lost).collect()
    }

    /// Logs a range's leader, if it has changed.
    pub(super) fn log_leader(&mut self, now: Now, range: RangeId, registry: &Registry, ranges: &impl Store) {
        let Some(replica) = ranges.status(range).filter(|_| ranges.is_in_use(range)) else { return };
        let Some((leader, term)) = replica.leader else {
            // A node that joins does not vote yet and hears of the leader later.
            if !replica.members.is_empty() {
                self.leaderless.entry(range).or_insert(now.mono);
            }
            return;
        };
        self.leaderless.remove(&range);
        if self.leaders.insert(range, (leader, term)) != Some((leader, term)) {
            let who = if leader == ranges.me() { "this node".to_owned() } else { registry.name(leader) };
            tracing::info!("range {range}: {who} leads in term {}", term.0);
        }
        if self.leaderless.is_empty() && std::mem::take(&mut self.quorum_lost) {
            tracing::info!("quorum regained: every range has a leader");
        }
    }

    /// Logs that a quorum is missing, once a range has had no leader for longer than elections take.
    pub(super) fn log_lost_quorum(
        &mut self,
        now: Now,
        connected: &BTreeSet<NodeId>,
        membership: &Membership,
        ranges: &impl Store,
    ) {
        let registry = membership.registry();
        self.leaders.retain(|range, _| ranges.status(*range).is_some());
        self.leaderless.retain(|range, _| ranges.is_in_use(*range));
        // A start without a leader raises no event, so check here too.
        ranges.ids().for_each(|range| self.log_leader(now, range, registry, ranges));
        let grace = ranges.limits().election_timeout * GRACE_ELECTIONS;
        let longest = self.leaderless.iter().max_by_key(|(_, since)| now.mono.since(**since));
        let Some((range, since)) = longest.filter(|(_, since)| now.mono.since(**since) >= grace) else { return };
        if membership.is_leaving() || self.quorum_lost {
            return;
        }
        let voters = ranges.status(*range).map(|replica| replica.members.voters().to_vec()).unwrap_or_default();
        let answers = |node: NodeId| node == ranges.me() || connected.contains(&node);
        let (up, away): (Vec<NodeId>, Vec<NodeId>) = voters.iter().copied().partition(|node| answers(*node));
        let ranges: Vec<String> = self.leaderless.keys().map(RangeId::to_string).collect();
        tracing::warn!(
            "quorum lost: nobody has led range {} for {} ms; {} of {} voters answer, {} are needed{}{}",
            ranges.join(", "),
            now.mono.since(*since).as_millis(),
            up.len(),
            voters.len(),
            voters.len() / 2 + 1,
            if away.is_empty() { "" } else { "; away: " },
            away.iter().map(|node| registry.name(*node)).collect::<Vec<_>>().join(", "),
        );
        self.quorum_lost = true;
    }
}

/// Logs a committed change to the members of a range.
pub(crate) fn log_members(range: RangeId, before: &Configuration, after: &Configuration, registry: &Registry) {
    let mut changes = Vec::new();
    for node in BTreeSet::from_iter(before.members().into_iter().chain(after.members())) {
        let becomes = match (after.is_voter(node), after.is_member(node)) {
            (true, _) if !before.is_voter(node) => "votes",
            (false, true) if before.is_voter(node) || !before.is_member(node) => "learns",
            (false, false) => "has left",
            _ => continue,
        };
        changes.push(format!("{} {becomes}", registry.name(node)));
    }
    if !changes.is_empty() {
        let (changes, voters, learners) = (changes.join(", "), after.voters().len(), after.learners().len());
        tracing::info!("range {range}: members changed: {changes}; now {voters} voters, {learners} learners");
    }
}
