//! Carries out an [`Outage`], and surveys meanwhile which nodes, ranges and keys are healthy.

use std::collections::BTreeMap;

use dstore_node::{METADATA_RANGE, SYSTEM_RANGE};
use dstore_storage::RangeId;
use dstore_storage::layout::local;
use dstore_transaction::Locks;
use dstore_transaction::messages::Record;
use prost::Message as _;

use super::World;
use super::event::Event;
use crate::availability::{GRACE, HEALTHY_MIN, Need, Survey};
use crate::machine::{Death, Machine};
use crate::nemesis::{Fault, Kind};
use crate::network::Machine as MachineId;
use crate::outage::{Outage, SLOW_MACHINE, Trouble};
use crate::peers::machine_of;
use crate::process::Process;
use crate::time::{MILLI, Moment, SECOND};
use crate::workload::Probe;

/// The time between two surveys. A restart and an election take longer.
const SURVEY_INTERVAL: Moment = 200 * MILLI;

/// What an outage has struck.
#[derive(Debug, Default)]
struct Damage {
    lost: Vec<MachineId>,
    muted: Option<RangeId>,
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
        if outage.hits_library && !outage.trouble.is_slowness() {
            self.await_library_entries(outage.after_entries);
        }
        self.recorder.availability.began = self.now;
        let mut damage = self.begin_outage(outage);
        self.trace.note(self.now, format_args!("{outage:?} begins: {damage:?}"));
        if let Some(at) = outage.restart.filter(|at| at + SECOND < until) {
            self.survey_until(at, &damage);
            let machine = *self.nemesis.pick(&self.spared(&damage));
            self.strike(Fault::Crash { machine, death: Death::Kill, at: None }, at + 2 * SURVEY_INTERVAL);
            self.recorder.availability.faults.push(at);
            damage.slow_until = at + GRACE - HEALTHY_MIN;
        }
        self.survey_until(until, &damage);
        self.mute(None);
    }

    fn begin_outage(&mut self, outage: &Outage) -> Damage {
        let (key, until) = (self.nemesis.pick(&Vec::from_iter(Probe::keys())).1.clone(), self.temper.faults_until);
        let range = self.settings.ranges.iter().find(|(_, span)| span.as_ref().is_some_and(|it| it.contains(&key)));
        let range = range.filter(|_| !outage.hits_library).map_or(METADATA_RANGE, |(range, _)| *range);
        let members = self.machines.iter().find(|it| it.leads(range)).and_then(|leader| leader.members_of(range));
        let mut lost = members.map_or(self.members(), |it| it.voters().iter().map(|node| machine_of(node.0)).collect());
        while lost.len() > 2 {
            lost.remove(self.nemesis.below(lost.len() as u64) as usize);
        }
        if outage.begins_silently && !outage.trouble.is_slowness() {
            self.recorder.availability.faults.push(self.now);
            let silence = Damage { lost: Vec::new(), muted: Some(range), slow_until: Moment::MAX };
            self.survey_until(until.min(self.now + 2 * SURVEY_INTERVAL), &silence);
        }
        let slow_until = if outage.trouble.is_slowness() { Moment::MAX } else { self.now + GRACE - HEALTHY_MIN };
        let damage = Damage { lost, muted: None, slow_until };
        match outage.trouble {
            Trouble::LongWork => self.await_long_work(),
            Trouble::Stall | Trouble::SlowJobs => self.recorder.availability.has_slow_range = true,
            Trouble::Crash | Trouble::Pause | Trouble::Partition | Trouble::Mute => {
                self.recorder.availability.faults.push(self.now)
            }
        }
        for &machine in &damage.lost {
            let links = self.spared(&damage).into_iter().flat_map(|other| [(machine, other), (other, machine)]);
            let fault = match outage.trouble {
                Trouble::Crash => {
                    Fault::Crash { machine, death: *self.nemesis.pick(&[Death::Kill, Death::PowerCut]), at: None }
                }
                Trouble::Pause => Fault::Pause { machine, within_turn: false, deaf: false },
                Trouble::Partition => Fault::Partition(links.collect()),
                Trouble::Stall => Fault::Stall(machine),
                Trouble::Mute => return Damage { lost: Vec::new(), muted: Some(range), slow_until },
                Trouble::SlowJobs | Trouble::LongWork => {
                    self.machines[SLOW_MACHINE].jobs_wait_until = until;
                    return Damage { lost: vec![SLOW_MACHINE], muted: None, slow_until };
                }
            };
            self.strike(fault, until);
        }
        damage
    }

    /// Runs until some node has applied so many more entries of the metadata range, but for less than a second.
    fn await_library_entries(&mut self, count: u64) {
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

    fn mute(&mut self, range: Option<RangeId>) {
        for process in self.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
            process.mute(range);
        }
    }

    fn survey_until(&mut self, until: Moment, damage: &Damage) {
        while self.now < until && !self.has_failed() {
            self.mute(damage.muted);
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
        let (span, mut locks) = (local::transaction_span(range), Vec::new());
        for (key, value) in leaders[&range].records(&span.start[..]..&span.end[..]) {
            let ([node, incarnation, _], _) = key[span.start.len()..].as_chunks::<8>() else { continue };
            let coordinator = &self.machines[machine_of(u64::from_be_bytes(*node))];
            let lives = spared.contains(&coordinator.id) && coordinator.incarnation == u64::from_be_bytes(*incarnation);
            let Record { part, is_committed, .. } = Record::decode(value).expect("it is a transaction record");
            if !lives && !is_committed && part.participants.iter().any(|it| !leaders.contains_key(&it.range)) {
                locks.push(Locks::of(&part));
            }
        }
        locks
    }
}
