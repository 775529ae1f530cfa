//! Carries out an [`Outage`], and surveys meanwhile which nodes, ranges and keys are healthy.

use std::collections::BTreeMap;

use bytes::Bytes;
use dstore_node::{METADATA_RANGE, SYSTEM_RANGE, transaction_of};
use dstore_storage::RangeId;
use dstore_storage::layout::{key, local};
use dstore_transaction::messages::{Id, Part, Record, WireChange};
use dstore_transaction::{KeySet, Locks};
use prost::Message as _;

use super::World;
use super::event::Event;
use crate::availability::{GRACE, HEALTHY_MIN, Need, Survey};
use crate::machine::{Death, Machine};
use crate::nemesis::{Fault, Kind};
use crate::network::Machine as MachineId;
use crate::outage::{CHANGE_WAIT_MAX, Outage, SLOW_MACHINE, Trouble};
use crate::peers::{machine_of, node_of};
use crate::process::Process;
use crate::time::{MILLI, Moment, SECOND};
use crate::workload::{Probe, tenant};

/// The time between two surveys. A restart and an election take longer.
const SURVEY_INTERVAL: Moment = 200 * MILLI;

/// What an outage has struck.
#[derive(Debug, Default)]
struct Damage {
    lost: Vec<MachineId>,
    muted: Option<RangeId>,
    /// A range whose consensus messages do not reach the lost node.
    lagging: Option<RangeId>,
    /// From then on, [`Need::NoSlowRange`] is healthy. Requests are judged [`HEALTHY_MIN`] later.
    slow_until: Moment,
}

impl World {
    /// Runs until the faults end.
    pub(crate) fn run_outage(&mut self, outage: &Outage) {
        let until = self.temper.faults_until;
        for _ in self.settings.founders..self.settings.machines {
            self.push(SURVEY_INTERVAL, Event::Aimed(Kind::Join, Fault::Join, 0));
        }
        self.survey_until(outage.begins.min(until), &Damage::default());
        if outage.hits_metadata && !outage.trouble.is_slowness() {
            self.await_metadata_entries(outage.after_entries);
        }
        self.recorder.availability.began = self.now;
        let mut damage = match outage.trouble {
            Trouble::CoordinatorCrash => self.crash_coordinator(outage).unwrap_or_else(|| self.begin_outage(outage)),
            _ => self.begin_outage(outage),
        };
        self.trace.note(self.now, format_args!("{outage:?} begins: {damage:?}"));
        if let Some(at) = outage.restart.map(|at| at.max(self.now)).filter(|at| at + SECOND < until) {
            self.survey_until(at, &damage);
            let machine = *self.nemesis.pick(&self.spared(&damage));
            self.strike(Fault::Crash { machine, death: Death::Kill, at: None }, at + 2 * SURVEY_INTERVAL);
            self.recorder.availability.faults.push(at);
            damage.slow_until = at + GRACE - HEALTHY_MIN;
        }
        self.survey_until(until, &damage);
        self.mute(&Damage::default());
    }

    fn range_with(&self, key: &Bytes) -> RangeId {
        let found = self.settings.ranges.iter().find(|(_, span)| span.as_ref().is_some_and(|it| it.contains(key)));
        found.expect("the ranges cover all keys").0
    }

    /// The voters of a range; all members if it has no leader.
    fn voters_in(&self, range: RangeId) -> Vec<MachineId> {
        let members = self.machines.iter().find(|it| it.leads(range)).and_then(|leader| leader.members_of(range));
        members.map_or(self.members(), |it| it.voters().iter().map(|node| machine_of(node.0)).collect())
    }

    /// Chooses a follower of the range with the tenant's first keys; if possible, the leader of the range with its later ones.
    fn lagging_follower(&self) -> Damage {
        let [early, late] = tenant::GROUPS.map(|group| self.range_with(&key::encode(tenant::DB, group.as_bytes())));
        let followers = self.voters_in(early).into_iter().filter(|voter| !self.machines[*voter].leads(early));
        let lost = Vec::from_iter(followers.max_by_key(|follower| self.machines[*follower].leads(late)));
        Damage { lost, muted: None, lagging: Some(early), slow_until: Moment::MAX }
    }

    /// Kills the coordinator of the next change of the library, and another voter of one of its ranges. None if no change comes in time.
    fn crash_coordinator(&mut self, outage: &Outage) -> Option<Damage> {
        let until = self.temper.faults_until;
        let deadline = until.min(outage.begins + CHANGE_WAIT_MAX);
        let coordinator = loop {
            if self.now >= deadline || self.has_failed() {
                return None;
            }
            self.await_metadata_entries(1);
            let survey = self.survey(&Damage::default());
            self.recorder.availability.surveys.push(survey);
            let leaders = self.machines.iter().filter(|machine| machine.leads(METADATA_RANGE));
            let mut prepared = leaders.flat_map(|leader| prepared_parts(leader, METADATA_RANGE));
            if let Some((id, _)) = prepared.find(|(_, part)| part.assumptions.changes_metadata) {
                break machine_of(id.node.0);
            }
        };
        let ranges = self.settings.ranges.iter().filter(|(_, span)| span.is_some());
        let groups = ranges.map(|(range, _)| self.voters_in(*range));
        let groups = groups.filter(|voters| voters.len() == 3 && voters.contains(&coordinator));
        let partners = Vec::from_iter(groups.flatten().filter(|voter| *voter != coordinator));
        let partner = (!partners.is_empty()).then(|| *self.nemesis.pick(&partners));
        let lost = Vec::from_iter(partner.into_iter().chain([coordinator]));
        self.recorder.availability.faults.push(self.now);
        for &machine in &lost {
            self.strike(Fault::Crash { machine, death: Death::Kill, at: None }, until);
        }
        Some(Damage { lost, slow_until: self.now + GRACE - HEALTHY_MIN, ..Damage::default() })
    }

    fn begin_outage(&mut self, outage: &Outage) -> Damage {
        let (key, until) = (self.nemesis.pick(&Vec::from_iter(Probe::keys())).1.clone(), self.temper.faults_until);
        let range = if outage.hits_metadata { METADATA_RANGE } else { self.range_with(&key) };
        let mut lost = self.voters_in(range);
        while lost.len() > 2 {
            lost.remove(self.nemesis.below(lost.len() as u64) as usize);
        }
        if outage.begins_silently && !outage.trouble.is_slowness() {
            self.recorder.availability.faults.push(self.now);
            let silence = Damage { muted: Some(range), slow_until: Moment::MAX, ..Damage::default() };
            self.survey_until(until.min(self.now + 2 * SURVEY_INTERVAL), &silence);
        }
        let slow_until = if outage.trouble.is_slowness() { Moment::MAX } else { self.now + GRACE - HEALTHY_MIN };
        let damage = Damage { lost, slow_until, ..Damage::default() };
        match outage.trouble {
            Trouble::LongWork => self.await_long_work(),
            Trouble::Stall | Trouble::Lag | Trouble::SlowJobs => self.recorder.availability.has_slow_range = true,
            Trouble::Crash | Trouble::CoordinatorCrash | Trouble::Pause | Trouble::Partition | Trouble::Mute => {
                self.recorder.availability.faults.push(self.now)
            }
        }
        for &machine in &damage.lost {
            let links = self.spared(&damage).into_iter().flat_map(|other| [(machine, other), (other, machine)]);
            let fault = match outage.trouble {
                Trouble::Lag => return self.lagging_follower(),
                Trouble::Crash | Trouble::CoordinatorCrash => {
                    Fault::Crash { machine, death: *self.nemesis.pick(&[Death::Kill, Death::PowerCut]), at: None }
                }
                Trouble::Pause => Fault::Pause { machine, within_turn: false, deaf: false },
                Trouble::Partition => Fault::Partition(links.collect()),
                Trouble::Stall => Fault::Stall(machine),
                Trouble::Mute => return Damage { muted: Some(range), slow_until, ..Damage::default() },
                Trouble::SlowJobs | Trouble::LongWork => {
                    self.machines[SLOW_MACHINE].jobs_wait_until = until;
                    return Damage { lost: vec![SLOW_MACHINE], slow_until, ..Damage::default() };
                }
            };
            self.strike(fault, until);
        }
        damage
    }

    /// Runs until some node has applied so many more entries of the metadata range, but for less than a second.
    fn await_metadata_entries(&mut self, count: u64) {
        let last = |world: &World| {
            let cores = world.machines.iter().filter_map(|machine| machine.process.as_ref()).map(Process::core);
            cores.filter_map(|core| core.applied(METADATA_RANGE)).map(|at| at.position.index.0).max().unwrap_or(0)
        };
        let goal = last(self) + count;
        self.run(self.temper.faults_until.min(self.now + 3 * SURVEY_INTERVAL), |world| last(world) >= goal);
    }

    /// Sends the other clients away from the slow node, and runs until a job evaluates its transaction again. Only that evaluation has locks.
    fn await_long_work(&mut self) {
        let others = Vec::from_iter(self.members().into_iter().filter(|machine| *machine != SLOW_MACHINE));
        for connected in &mut self.clients {
            connected.client.set_nodes(&others);
        }
        let conflicts = |process: &Process| Some(process.core().status().ok()?.transactions?.counts.conflicts);
        let before = self.machines[SLOW_MACHINE].process.as_ref().and_then(conflicts);
        self.run(self.temper.faults_until.min(self.now + 2 * SECOND), |world| {
            world.machines[SLOW_MACHINE].process.as_ref().is_some_and(|it| it.fetches() && conflicts(it) > before)
        });
    }

    /// The running nodes that the outage has not struck.
    fn spared(&self, damage: &Damage) -> Vec<MachineId> {
        self.members().into_iter().filter(|it| self.machines[*it].is_up() && !damage.lost.contains(it)).collect()
    }

    fn mute(&mut self, damage: &Damage) {
        let to = damage.lagging.and(damage.lost.first()).map(|machine| node_of(*machine));
        for process in self.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
            process.mute(damage.muted.or(damage.lagging), to);
        }
    }

    fn survey_until(&mut self, until: Moment, damage: &Damage) {
        while self.now < until && !self.has_failed() {
            self.mute(damage);
            let survey = self.survey(damage);
            if self.recorder.availability.surveys.last().is_none_or(|last| last.healthy != survey.healthy) {
                self.trace.note(self.now, format_args!("{survey:?}"));
            }
            self.recorder.availability.surveys.push(survey);
            self.run(until.min(self.now + SURVEY_INTERVAL), |_| false);
        }
    }

    /// The ranges whose leader and a majority of whose voters are spared, each with that leader.
    fn healthy_ranges(&self, spared: &[MachineId], muted: Option<RangeId>) -> BTreeMap<RangeId, &Machine> {
        let mut leaders = BTreeMap::new();
        for machine in spared.iter().map(|machine| &self.machines[*machine]) {
            machine.write_back();
            let status = machine.process.as_ref().and_then(|process| process.core().status().ok());
            for range in status.into_iter().flat_map(|status| status.ranges) {
                let votes = range.voters.iter().filter(|voter| spared.contains(&machine_of(**voter))).count();
                if range.is_serving && 2 * votes > range.voters.len() && muted != Some(range.range) {
                    leaders.insert(range.range, machine);
                }
            }
        }
        leaders
    }

    fn survey(&self, damage: &Damage) -> Survey {
        let spared = self.spared(damage);
        let leaders = self.healthy_ranges(&spared, damage.muted);
        let mut survey = Survey { at: self.now, ..Survey::default() };
        survey.healthy.extend(spared.iter().copied().map(Need::Node));
        survey.healthy.extend((self.now >= damage.slow_until).then_some(Need::NoSlowRange));
        // While no range has a leader, all requests wait.
        if damage.slow_until < Moment::MAX && leaders.keys().any(|range| *range != SYSTEM_RANGE) {
            survey.down.extend(Probe::keys().map(|(need, _)| need).chain([Need::Library]));
        }
        for (range, leader) in &leaders {
            let doubts = self.locks_in_doubt(*range, &leaders, &spared);
            if *range == METADATA_RANGE {
                survey.down.remove(&Need::Library);
                survey.healthy.extend(doubts.is_empty().then_some(Need::Library));
            }
            let Some(shape) = leader.shape(*range) else { continue };
            for (need, key) in Probe::keys().filter(|(_, key)| shape.span.contains(key)) {
                survey.down.remove(&need);
                if !doubts.iter().any(|locks| locks.reads.has(&key) || locks.writes.has(&key)) {
                    survey.healthy.insert(need);
                }
            }
        }
        survey
    }

    /// The locks in a healthy range of the transactions that have lost both their coordinator and one of their ranges.
    fn locks_in_doubt(
        &self,
        range: RangeId,
        leaders: &BTreeMap<RangeId, &Machine>,
        spared: &[MachineId],
    ) -> Vec<Locks> {
        let mut locks = Vec::new();
        for (id, part) in prepared_parts(leaders[&range], range) {
            let coordinator = &self.machines[machine_of(id.node.0)];
            let lives = spared.contains(&coordinator.id) && coordinator.incarnation == id.incarnation.0;
            if !lives && part.participants.iter().any(|it| !leaders.contains_key(&it.range)) {
                locks.push(used_keys(&part));
            }
        }
        locks
    }
}

fn prepared_parts(machine: &Machine, range: RangeId) -> impl Iterator<Item = (Id, Part)> {
    let span = local::transaction_span(range);
    machine.records(&span.start[..]..&span.end[..]).into_iter().filter_map(|(key, value)| {
        let Record { part, is_committed, .. } = Record::decode(value).expect("it is a transaction record");
        transaction_of(&key).filter(|_| !is_committed).zip(Some(part))
    })
}

/// The keys that a part reads or changes. A change of the library may keep no others locked, whatever its record says.
fn used_keys(part: &Part) -> Locks {
    let mut locks = Locks::of(part);
    if part.assumptions.changes_metadata {
        locks.writes = KeySet::default();
        for change in part.changes.iter().filter_map(WireChange::to_change) {
            locks.writes.add_change(&change);
        }
    }
    locks
}
