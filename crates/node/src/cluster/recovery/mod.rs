//! Recovers the ranges that have lost their majority for good, while the others serve. See `docs/internals/recovery.md`.
//!
//! Any node can direct it, since the system range may be among them. Each repetition of the operator's request evaluates one round of
//! [inspections](super::inspections), and begins the next. Every step follows from the reports, so an interrupted recovery can begin again.

mod diagnosis;
mod named;
mod preview;

use std::collections::BTreeMap;
use std::time::Duration;

use dstore_raft::{NodeId, Time};
use dstore_range::SYSTEM_RANGE;
use dstore_storage::RangeId;
use dstore_wire::Now;
use dstore_wire::operations::{Inspect, Recover, Revival};

use self::diagnosis::{Diagnosis, Finding};
use self::named::NamedNodes;
use super::Controller;
use super::admin::{Answer, Failure, done, pending, refuse};
use super::inspections::{CONTACT_AGE_MAX, Inspection};
use crate::cluster::store::Store;
use crate::metadata;
use crate::output::Outbox;

/// The time between two rounds. The reports of a round are not of one moment, so an order needs two rounds that agree on it.
const ROUND_INTERVAL: Duration = Duration::from_millis(300);

/// The request fails after this time. It can be made again.
const DURATION_MAX: Duration = Duration::from_secs(120);

/// A node that has joined at the address of a lost one gets so much time to start.
const START_WAIT: Duration = Duration::from_secs(15);

/// The recovery that this node directs.
#[derive(Debug, Default)]
pub(super) struct OnlineRecovery {
    deadline: Time,
    next_round: Time,
    /// The orders that followed from the last round.
    proposed: Vec<Revival>,
    /// Whether the last round had an objection. A refusal needs two such rounds.
    has_objected: bool,
    /// The request that waits for its nodes to fall silent, and since when.
    listening: Option<(u64, Time)>,
    /// The request that waits for a node to start, that node, and since when.
    starting: Option<((u64, NodeId), Time)>,
    /// Whether the metadata range continues without a change that other ranges know of.
    loses_metadata_change: bool,
}

impl Controller {
    /// Takes the next step of a recovery.
    pub(super) fn recover(&mut self, now: Now, wanted: &Recover, ranges: &mut impl Store, out: &mut Outbox) -> Answer {
        let candidates = self.find_named(wanted)?;
        if self.inspections.is_running(wanted.id) || now.mono < self.recovery.next_round {
            return Ok(pending(""));
        }
        let mut next = Inspect { wants_replicas: true, ..Inspect::default() };
        let Some(round) = self.inspections.take(wanted.id).filter(|round| round.request.wants_replicas) else {
            self.inspect_all(now, wanted.id, next, ranges, out)?;
            return Ok(pending(""));
        };
        let lost = candidates.lost(&round);
        if let Some(progress) = self.await_nodes(now.mono, &round, &candidates, &lost)? {
            self.inspect_all(now, wanted.id, Inspect { lost: round.request.lost, ..next }, ranges, out)?;
            return Ok(pending(progress));
        }
        let diagnosis = Diagnosis::new(&round.replies, &round.descriptors);
        let findings = diagnosis.findings();
        let objection = preview::objection(&diagnosis, &findings, &wanted.give_up);
        let has_objected = std::mem::replace(&mut self.recovery.has_objected, objection.is_some());
        if let Some(why) = objection {
            if has_objected {
                return refuse(why);
            }
            self.inspect_all(now, wanted.id, Inspect { lost: round.request.lost, ..next }, ranges, out)?;
            return Ok(pending(""));
        }
        let named = Vec::from_iter(lost.iter().map(|node| node.0));
        let mut progress = String::new();
        if round.request.lost == named && wanted.is_confirmed {
            let stored = metadata::nodes(ranges.data())?;
            let is_stored = lost.iter().all(|node| stored.iter().any(|it| it.node == node.0 && it.is_lost));
            let waiting = findings.iter().find(|(_, finding)| !matches!(finding, Finding::Led));
            self.recovery.loses_metadata_change |= diagnosis.loses_metadata_change();
            progress = match waiting {
                Some((id, _)) => format!("range {id} has no leader yet"),
                None if !is_stored => "the system range records the lost nodes".to_owned(),
                None if diagnosis.has_leader_with_old_metadata() => "the ranges agree on users and settings".to_owned(),
                None => return Ok(done(preview::result(self.recovery.loses_metadata_change))),
            };
            if now.mono >= self.recovery.deadline {
                return refuse(format!("the recovery has not ended ({progress}): run the command again"));
            }
            next.metadata_version = diagnosis.newest_metadata_version();
            next.revivals = self.recovery.confirm(findings, is_stored);
        } else {
            let is_needed = findings.values().any(|it| matches!(it, Finding::Recoverable(..) | Finding::Lost(..)));
            if !is_needed && !lost.iter().all(|node| self.registry().is_lost(*node)) {
                return refuse("every range has a majority without these nodes: use `dstore cluster remove`");
            } else if !is_needed && !wanted.is_confirmed {
                return Ok(done(
                    "these nodes are already removed, and every range has a majority: nothing more is lost",
                ));
            } else if !wanted.is_confirmed {
                let policy = ranges.descriptors().policy.as_ref();
                return Ok(done(preview::text(now, &diagnosis, &findings, &lost, self.registry(), policy)));
            }
            tracing::info!(target: "audit", event = "recovery begun", what = format!("without the nodes {named:016x?}"));
            self.recovery = OnlineRecovery { deadline: now.mono + DURATION_MAX, ..OnlineRecovery::default() };
        }
        self.recovery.next_round = now.mono + ROUND_INTERVAL;
        self.inspect_all(now, wanted.id, Inspect { lost: named, ..next }, ranges, out)?;
        Ok(pending(progress))
    }

    /// The nodes that a request may mean.
    fn find_named(&self, wanted: &Recover) -> Result<NamedNodes, Failure> {
        NamedNodes::find(wanted, self.registry()).map_err(Failure::Refused)
    }

    /// The progress to report if the round must be repeated, because a node has yet to start or to fall silent.
    fn await_nodes(
        &mut self,
        now: Time,
        round: &Inspection,
        named: &NamedNodes,
        lost: &[NodeId],
    ) -> Result<Option<String>, Failure> {
        if let Some(node) = named.silent_successor(round) {
            let wait = (round.id, node);
            let since = self.recovery.starting.filter(|(other, _)| *other == wait).map_or(now, |(_, since)| since);
            self.recovery.starting = Some((wait, since));
            if round.began_at < since + START_WAIT {
                return Ok(Some(format!(
                    "waiting for {}, which has replaced a removed node",
                    self.registry().name_for_operators(node)
                )));
            }
        }
        self.check_attendance(round, lost)?;
        Ok((!self.are_silent_everywhere(now, round, lost)?).then(String::new))
    }

    /// Exactly the lost nodes must be silent. Any other node may have a better replica, and must learn to ignore them.
    fn check_attendance(&self, round: &Inspection, lost: &[NodeId]) -> Result<(), Failure> {
        if let Some(node) = lost.iter().find(|node| round.replies.contains_key(node)) {
            return refuse(format!("{} answers, so it is not lost", self.registry().name_for_operators(*node)));
        }
        match round
            .silent
            .iter()
            .find(|node| !lost.contains(node))
            .map(|node| self.registry().name_for_operators(*node))
        {
            Some(node) => refuse(format!("{node} does not answer: bring it back, or name it as lost too")),
            None => Ok(()),
        }
    }

    /// Whether no survivor has heard a named node lately. One that has only just died is waited for; one that goes on talking is refused.
    fn are_silent_everywhere(&mut self, now: Time, round: &Inspection, lost: &[NodeId]) -> Result<bool, Failure> {
        let since = self.recovery.listening.take().filter(|(id, _)| *id == round.id).map_or(now, |(_, since)| since);
        for (survivor, reply) in &round.replies {
            let Some(node) = lost.iter().find(|node| reply.contacts.contains(&node.0)) else { continue };
            if round.began_at > since + CONTACT_AGE_MAX {
                let [survivor, node] = [survivor, node].map(|it| self.registry().name_for_operators(*it));
                return refuse(format!(
                    "{survivor} still hears {node}, so that is not lost: repair the network, or stop it"
                ));
            }
            self.recovery.listening = Some((round.id, since));
            return Ok(false);
        }
        Ok(true)
    }
}

impl OnlineRecovery {
    /// The orders on which this round agrees with the last. Only the system range gets one until the lost nodes are stored: before that,
    /// a restart could admit them again, and the descriptors may be outdated.
    fn confirm(&mut self, findings: BTreeMap<RangeId, Finding>, are_lost_stored: bool) -> Vec<Revival> {
        let due = findings.into_iter().filter(|(id, _)| are_lost_stored || *id == SYSTEM_RANGE);
        let orders = due.filter_map(|(_, finding)| match finding {
            Finding::Recoverable(order, _) | Finding::Lost(order, _) => Some(order),
            Finding::Led | Finding::Electing | Finding::Unborn => None,
        });
        let mut confirmed = std::mem::replace(&mut self.proposed, orders.collect());
        confirmed.retain(|order| self.proposed.contains(order));
        confirmed
    }
}
